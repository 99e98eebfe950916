//! Replaces Weave Net with weft on this host.
//!
//! Weave Net's bridge is renamed and kept for the way back, along with its router's port. All other ports move to
//! weft's bridge, which takes over the name. Frames and names come first, since containers wait for them; the
//! bookkeeping follows while they flow.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::Client;
use weft_api::report::{ConnectionState, Router};
use weft_api::types::Connect;
use weft_engines::AddressSpec;
use weft_engines::attach::expose::{Masquerade, expose};
use weft_engines::docker::adopt::adopt;
use weft_linux::container::ports;
use weft_linux::switch::bridge::remove_address;
use weft_linux::{Netlink, NetlinkError};

use super::boot::Boot;
use super::found::{Found, container_ids, members};
use super::record::Record;
use super::settings::Settings;
use super::{BRIDGE, OLD_BRIDGE, addresses, first_host, names, router};
use crate::commands::launch::greeting::until;
use crate::commands::weave::programs;
use crate::commands::weave::setup::set_up_docker;
use crate::with_causes;

/// Name prefixes of the ports that stay on the old bridge: its router's, and those of joined bridges.
const ROUTER_PORTS: [&str; 2] = ["vethwe-", "vethweb"];
/// Seconds that Weave Net's router gets to stop gracefully.
const STOP_TIMEOUT: i32 = 1;
/// How long weft may take to reach another host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Which host of a migration this is.
pub(super) enum Role {
    /// The one that was in both networks.
    First,
    /// Any other, with the first one's `HOST:PORT`.
    Other { first: String },
}

/// The result of a move.
#[derive(Debug, Default)]
pub(super) struct Moved {
    /// The names of the running containers that weft has taken over.
    pub(super) containers: Vec<String>,
    /// What worked under Weave Net and does not now.
    pub(super) faults: Vec<String>,
    pub(super) notes: Vec<String>,
}

pub(super) async fn run(client: &Client, found: &Found, settings: &Settings, role: &Role) -> anyhow::Result<Moved> {
    let (links, docker, mut moved) = (Netlink::new()?, &found.docker, Moved::default());
    // Weave Net may still have the addresses of one that is removed from here on.
    let mut dockers = container_ids(docker).await?;
    let record = prepare(found, &links).await?;
    if let Err(error) = set_up_docker(client).await {
        moved.notes.push(format!(
            "new containers get their interface a moment after they start, until `weft setup docker` succeeds: {}",
            with_causes(&error)
        ));
    }
    let subnets = addresses::other_subnets(&found.report, &members(docker).await?);
    docker.set_restart(&record.container, "no").await?;
    // As late as possible, since containers come and go.
    let report = found.weave.report().await?;
    let mut foreign = found.weave.owned(&report).await?;
    dockers.extend(container_ids(docker).await?);
    foreign.retain(|owned| addresses::is_foreign(owned, &dockers));

    // From here on frames to other hosts wait.
    stop_routers(client, found, role).await?;
    set_aside(&links, &record, report.router.port).await?;
    let launching = router::launch(client, &mut router::launch_command(client)).await?;
    if let Role::Other { first } = role {
        connect(client, vec![first.clone()], false).await?;
    }
    let own_names = names::own(&report);
    let (plugged, refused) = tokio::join!(plug_in(client, &links), names::bring(client, &own_names));
    plugged?;
    moved.faults.extend(refused);

    let blocks = addresses::own_blocks(&report, &subnets);
    if matches!(role, Role::Other { .. }) && !addresses::acquire(client, &blocks).await {
        let note = "this host has not got all its part of the range, and may run out of addresses until `finish`";
        moved.notes.push(note.to_owned());
    }
    if !record.exposed.is_empty() {
        let exposed = Vec::from_iter(record.exposed.iter().copied().map(AddressSpec::Exact));
        expose(client, &exposed, None, Masquerade::Everybody).await?;
    }
    let adopted = adopt(client, docker, settings.routes_multicast()).await?;
    moved.containers = adopted.containers;
    moved.faults.extend(adopted.left);
    moved.faults.extend(addresses::claim_foreign(client, &foreign).await);
    launching.finish()?;
    router::begin_to_allocate(client)?;

    connect(client, settings.peers().to_vec(), true).await?;
    if matches!(role, Role::First) && report.dns.is_some() {
        first_host::mediator_ended(client).await;
        names::forget(client).await?;
    }
    let replaced = record.programs.iter().map(|path| programs::replace(path));
    let failed = replaced.chain([record.boot.apply()]).filter_map(Result::err);
    moved.faults.extend(failed.map(|error| with_causes(&error)));
    moved.faults.extend(verify(client, &links, settings).await?);
    Ok(moved)
}

/// Writes down what the way back needs, before anything is changed.
async fn prepare(found: &Found, links: &Netlink) -> anyhow::Result<Record> {
    let exposed = links.list_addresses(BRIDGE).await?;
    let record = Record {
        container: found.container.clone(),
        restart: found.service.restart.clone(),
        exposed,
        boot: Boot::plan(&found.service.restart).0,
        programs: programs::installed(),
    };
    record.write()?;
    Ok(record)
}

async fn stop_routers(client: &Client, found: &Found, role: &Role) -> anyhow::Result<()> {
    let ours = async {
        match role {
            Role::First => first_host::leave(client).await,
            Role::Other { .. } => Ok(()),
        }
    };
    let (theirs, ours) = tokio::join!(found.docker.stop(&found.container, STOP_TIMEOUT), ours);
    theirs?;
    ours
}

/// Clears what Weave Net has left of weft's way: the bridge's name and addresses, and the port of the fast datapath.
async fn set_aside(links: &Netlink, record: &Record, port: u16) -> anyhow::Result<()> {
    for cidr in &record.exposed {
        remove_address(links, BRIDGE, cidr.addr()).await?;
    }
    links.rename(BRIDGE, OLD_BRIDGE).await?;
    // Weave Net makes it anew when it starts. If it stays, `weft status` names it.
    let _ = links.del_link(&vxlan(port)).await;
    Ok(())
}

/// The VXLAN device of a Weave Net with this port.
pub(super) fn vxlan(port: u16) -> String {
    format!("vxlan-{}", u32::from(port) + 1)
}

/// Moves the containers' ports to weft's bridge, and tells the other hosts where they are once one is connected.
async fn plug_in(client: &Client, links: &Netlink) -> anyhow::Result<()> {
    let is_container = |port: &str| !ROUTER_PORTS.iter().any(|prefix| port.starts_with(prefix));
    let moved = plug_over(links, OLD_BRIDGE, BRIDGE, is_container).await?;
    let report = until(client, CONNECT_TIMEOUT, |router| router.targets.is_empty() || is_connected(router));
    Ok(ports::refit(links, &moved, report.await?.network.mtu.into()).await?)
}

/// Moves ports from one bridge to another, and returns them.
pub(super) async fn plug_over(
    links: &Netlink,
    from: &str,
    to: &str,
    which: impl Fn(&str) -> bool,
) -> Result<BTreeSet<String>, NetlinkError> {
    let mut ports = links.list_ports(from).await?;
    ports.retain(|port| which(port));
    for port in &ports {
        match links.set_master(port, to).await {
            // Its container has ended.
            Err(_) if !links.exists(port).await? => {}
            done => done?,
        }
    }
    Ok(ports)
}

fn is_connected(router: &Router) -> bool {
    let mut connections = router.connections.iter();
    connections.any(|connection| connection.state == ConnectionState::Established)
}

async fn connect(client: &Client, targets: Vec<String>, replace: bool) -> anyhow::Result<()> {
    if !targets.is_empty() {
        client.connect(&Connect { targets, replace }).await?;
    }
    Ok(())
}

/// What is amiss after a move.
async fn verify(client: &Client, links: &Netlink, settings: &Settings) -> anyhow::Result<Vec<String>> {
    let is_ready = |router: &Router| settings.peers().is_empty() || is_connected(router);
    let report = until(client, CONNECT_TIMEOUT, is_ready).await?;
    let mut faults = Vec::new();
    if !is_ready(&report.router) {
        faults.push("no other host is connected: `weft host list` says why".to_owned());
    }
    let conflicts = report.all_pools().flat_map(|pool| &pool.conflicts);
    faults.extend(conflicts.map(|it| format!("{} is also in use on {}", it.cidr, it.nickname)));
    let mut left = links.list_ports(OLD_BRIDGE).await?;
    left.retain(|port| !ROUTER_PORTS.iter().any(|prefix| port.starts_with(prefix)));
    faults.extend(left.iter().map(|port| format!("{port} is still on Weave Net's bridge")));
    Ok(faults)
}
