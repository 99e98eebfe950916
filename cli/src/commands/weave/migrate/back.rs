//! Returns a host to Weave Net, with the containers and names that it has now.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::time::{Instant, sleep};
use weft_api::report::Name;
use weft_api::types::{ENDPOINT_PREFIX, is_engine_id};
use weft_api::{Cidr, Client, ContainerId};
use weft_engines::attach::HOST_PREFIX;
use weft_engines::docker::adopt::redirect_resolvers;
use weft_engines::docker::driver::host_end;
use weft_engines::docker_client::Docker;
use weft_linux::Netlink;
use weft_linux::container::ports;

use super::found::members;
use super::record::Record;
use super::router::reset_args;
use super::take_over::plug_over;
use super::weave_net::{Report, WeaveNet};
use super::{BRIDGE, OLD_BRIDGE, SECOND_BRIDGE, settings};
use crate::commands::env::DOCKER_SOCKET;
use crate::commands::reset::{end_router, reset};
use crate::commands::weave;
use crate::commands::weave::programs;
use crate::with_causes;

/// The name prefixes of Weave Net's ports: for attached containers, with the number of characters that follow, and for
/// the plugin's.
const ATTACHED: (&str, usize) = ("vethwepl", 7);
const OF_PLUGIN: &str = "vethwl";
/// How long Weave Net may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Removes the router that runs beside Weave Net.
pub(super) async fn from_beside(client: &Client) -> anyhow::Result<()> {
    reset(client, &reset_args(SECOND_BRIDGE)?).await.map(drop)
}

/// Replaces weft with Weave Net; `here` is the report of weft's router, if that runs. Returns notes for the user.
pub(super) async fn run(
    client: &Client,
    record: &Record,
    here: Option<&weft_api::Report>,
) -> anyhow::Result<Vec<String>> {
    let (docker, links) = (Docker::open_at(DOCKER_SOCKET.as_ref()).await?, Netlink::new()?);
    let name = &record.container;
    let service = docker.service(name).await?.with_context(|| {
        format!("Docker has no container {name} any more: run `weft reset`, and launch Weave Net anew")
    })?;
    let members = members(&docker).await?;
    // A bridge may take on the MTU of the ports that come back.
    let mtu = links.mtu(OLD_BRIDGE).await.ok();
    // A move that has failed halfway may not have come to them.
    let exposed = here.map(exposed).filter(|now| !now.is_empty());
    let exposed = exposed.unwrap_or_else(|| record.exposed.clone());
    let moved = release(client, &docker, &links, &exposed).await?;
    settings::remove()?;
    docker.set_restart(name, &record.restart).await?;
    docker.start(name).await?;
    let restored = record.programs.iter().map(|path| programs::restore(path));
    let failed = restored.chain([record.boot.undo()]).filter_map(Result::err);
    let mut notes: Vec<String> = failed.map(|error| with_causes(&error)).collect();
    record.remove()?;

    let weave = WeaveNet::of(&service);
    let there = answer(&weave)
        .await
        .map_err(|_| anyhow!("weft is removed, but Weave Net has not come up: `docker logs {name}` says why"))?;
    if let Some(mtu) = mtu {
        ports::refit(&links, &moved, mtu).await?;
    }
    let Some((here, dns)) = here.zip(there.dns.as_ref()) else {
        return Ok(notes);
    };
    let containers = members.iter().flat_map(|it| it.addresses().iter().map(|cidr| (cidr.addr(), it.id.as_str())));
    let containers: BTreeMap<IpAddr, &str> = containers.collect();
    for name in own_names(here) {
        let holder = match name.container.as_str() {
            id if id.starts_with(ENDPOINT_PREFIX) => containers.get(&name.address).unwrap_or(&id),
            id => weave::their_holder(id),
        };
        if let Err(error) = weave.name("PUT", holder, (&name.name, name.address)).await {
            notes.push(format!("the name {} is lost: {error}", name.name));
        }
    }
    if let (Some(ours), Ok(theirs)) = (here.network.dns, dns.address.parse::<SocketAddr>()) {
        let asking = redirect_resolvers(&docker, ours.into(), theirs.ip()).await?;
        notes.extend(asking.iter().map(|name| {
            format!("{name} was created for weft, and asks Weave Net for names until it stops: create it anew then")
        }));
    }
    Ok(notes)
}

/// The names of this host that Weave Net can have.
pub(super) fn own_names(report: &weft_api::Report) -> impl Iterator<Item = &Name> {
    let names = report.dns.iter().flat_map(|dns| &dns.entries);
    names.filter(|name| {
        let holder = name.container.as_str();
        let is_record = is_engine_id(holder) || holder.starts_with(ENDPOINT_PREFIX) || holder.starts_with("weft:");
        is_record && name.origin == report.router.name && name.address.is_ipv4()
    })
}

/// The host's own addresses on the network, which may have changed since the move.
fn exposed(report: &weft_api::Report) -> Vec<Cidr> {
    let own = report.holders().filter(|it| it.container == ContainerId::expose());
    own.map(|it| it.cidr).filter(|cidr| cidr.addr().is_ipv4()).collect()
}

/// Weave Net's report, once it has started.
async fn answer(weave: &WeaveNet) -> anyhow::Result<Report> {
    let begin = Instant::now();
    loop {
        match weave.report().await {
            Err(_) if begin.elapsed() < START_TIMEOUT => sleep(Duration::from_millis(100)).await,
            done => return done,
        }
    }
}

/// Restores Weave Net's bridge with all containers, and removes weft from this host. Returns the containers' ports.
async fn release(
    client: &Client,
    docker: &Docker,
    links: &Netlink,
    exposed: &[Cidr],
) -> anyhow::Result<BTreeSet<String>> {
    let is_aside = links.exists(OLD_BRIDGE).await?;
    let args = reset_args(if is_aside { BRIDGE } else { SECOND_BRIDGE })?;
    let endpoints = docker.containers().await?.into_iter().flat_map(|it| it.endpoints);
    let of_plugin: BTreeSet<String> = endpoints.filter_map(|it| host_end(&it.id)).collect();
    // A running router would restore the names and the bridge of its ports.
    end_router(client, &args).await?;
    let mut moved = BTreeSet::new();
    if is_aside && links.exists(BRIDGE).await? {
        // Ports with weft's prefix would be removed along with weft.
        for port in links.list_ports(BRIDGE).await? {
            if let Some(digits) = port.strip_prefix(HOST_PREFIX) {
                let theirs = if of_plugin.contains(&port) {
                    format!("{OF_PLUGIN}{digits}")
                } else {
                    format!("{}{}", ATTACHED.0, digits.get(..ATTACHED.1).unwrap_or(digits))
                };
                links.rename(&port, &theirs).await?;
            }
        }
        moved = plug_over(links, BRIDGE, OLD_BRIDGE, |port| port.starts_with("vethw")).await?;
    }
    reset(client, &args).await?;
    if is_aside {
        links.rename(OLD_BRIDGE, BRIDGE).await?;
    }
    for cidr in exposed {
        links.add_address(BRIDGE, *cidr).await?;
    }
    Ok(moved)
}
