//! Returns a host to Weave Net, with the containers and names that it has now.
//!
//! Invariant: each action does only what is still missing, so [`run`] completes a run that ended at any point.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::time::{Instant, sleep};
use weft_api::Client;
use weft_attach::HOST_PREFIX;
use weft_attach::docker_client::Docker;
use weft_docker::adopt::redirect_resolvers;
use weft_docker::driver::host_end;
use weft_linux::Netlink;
use weft_linux::container::ports;
use weft_linux::switch::ownership;
use weft_terminal::caller::Caller;
use weft_terminal::output::{Output, with_causes};
use weft_weave::{programs, to_weave_holder};

use super::record::{Journal, WeaveNetRecord};
use super::router::reset_args;
use super::snapshot::WeftSnapshot;
use super::take_over::{WEAVE_PORT_PREFIX, plug_into};
use super::weave_net::{Report, WeaveNet};
use super::{BRIDGE, OLD_BRIDGE, SECOND_BRIDGE, settings};
use crate::commands::reset::{hand_over_and_stop, reset};

/// The name prefix of Weave Net's ports for attached containers, and how many characters follow it.
const ATTACHED_PREFIX: &str = "vethwepl";
const ATTACHED_SUFFIX_LEN: usize = 7;
/// The name prefix of Weave Net's ports for containers of its Docker plugin.
const PLUGIN_PREFIX: &str = "vethwl";
/// The time that Weave Net may take to start.
const WEAVE_START_TIMEOUT: Duration = Duration::from_secs(30);

/// Removes the router that runs beside Weave Net.
pub(super) async fn undo_start(caller: &mut Caller) -> anyhow::Result<()> {
    caller.output.note("removing weft");
    reset(&caller.client, &mut caller.output, &reset_args(SECOND_BRIDGE)?).await?;
    // A `finish` that ended before it had stopped anything may have written the settings.
    settings::remove()
}

/// Replaces weft with Weave Net, or completes an interrupted attempt. Returns a sentence for each thing not restored.
pub(super) async fn run(
    caller: &mut Caller,
    docker: &Docker,
    record: &WeaveNetRecord,
    mut snapshot: WeftSnapshot,
) -> anyhow::Result<Vec<String>> {
    let Caller { client, output } = caller;
    let links = Netlink::new()?;
    let name = &record.container;
    let service = docker.container_settings(name).await?.with_context(|| {
        format!("Docker has no container {name} any more: launch Weave Net with `weave.before-weft launch`")
    })?;
    snapshot.residents.forget_ended(docker).await?;

    if !snapshot.is_weft_removed {
        remove_weft(client, output, docker, &links).await?;
        snapshot.is_weft_removed = true;
        Journal::Back(snapshot.clone()).write()?;
    }
    settings::remove()?;

    output.note("restoring Weave Net's programs and its start at boot");
    let restored = record.programs.iter().map(|path| programs::restore(path).map(drop));
    let errors = restored.chain([record.boot.undo()]).filter_map(Result::err);
    let mut faults: Vec<String> = errors.map(|error| with_causes(&error)).collect();

    output.note("starting Weave Net");
    // At its start Weave Net masquerades each address that it finds on its bridge, so the others are added later.
    if links.exists(BRIDGE).await? {
        for cidr in snapshot.exposed.iter().filter(|cidr| !record.unmasqueraded.contains(cidr)) {
            links.add_address(BRIDGE, *cidr).await?;
        }
    }
    docker.set_restart(name, &record.restart).await?;
    docker.start(name).await?;
    let weave = WeaveNet::of(&service);
    let report = first_report(&weave)
        .await
        .map_err(|_| anyhow!("weft is removed, but Weave Net has not come up: `docker logs {name}` says why"))?;

    output.note("restoring the containers' ports and the host's addresses");
    // After a reboot the bridge exists only now.
    let ports = weave_ports(&links).await?;
    plug_into(&links, BRIDGE, &ports).await?;
    let mtu = match snapshot.mtu {
        Some(mtu) => mtu,
        None => links.mtu(BRIDGE).await?,
    };
    ports::adapt_to_bridge(&links, &ports, mtu).await?;
    let present = links.list_addresses(BRIDGE).await?;
    for cidr in snapshot.exposed.iter().filter(|cidr| !present.contains(cidr)) {
        if let Err(error) = weave.expose(*cidr, !record.unmasqueraded.contains(cidr)).await {
            output.note(&format!("{cidr} may lack its firewall rules: run `weave expose` for it ({error})"));
            links.add_address(BRIDGE, *cidr).await?;
        }
    }

    output.note("restoring the names");
    if let Some(dns) = &report.dns {
        restore_names(output, &weave, &snapshot).await?;
        if let (Some(ours), Ok(theirs)) = (snapshot.resolver, dns.address.parse::<SocketAddr>()) {
            for name in redirect_resolvers(docker, ours, theirs.ip()).await? {
                output.note(&format!(
                    "{name} was created for weft, and asks Weave Net for names until it stops: create it anew then"
                ));
            }
        }
    }

    output.note("checking the result");
    faults.extend(snapshot.residents.without_interface(docker).await?);
    Ok(faults)
}

/// Takes the containers' ports off weft's bridge, removes weft, and gives Weave Net's bridge its name again.
async fn remove_weft(client: &Client, output: &mut Output, docker: &Docker, links: &Netlink) -> anyhow::Result<()> {
    let has_old_bridge = links.exists(OLD_BRIDGE).await?;
    let has_weft_bridge = ownership::is_ours(links, BRIDGE).await? == Some(true);
    // A `finish` that ended early has left weft beside Weave Net.
    let args = reset_args(if has_old_bridge || has_weft_bridge { BRIDGE } else { SECOND_BRIDGE })?;

    // A running router would restore the names and the bridge of its ports.
    output.note("stopping weft");
    hand_over_and_stop(client, &args).await?;

    output.note("moving the containers' ports");
    if has_weft_bridge {
        rename_ports(docker, links).await?;
        if has_old_bridge {
            let mut ports = links.list_ports(BRIDGE).await?;
            ports.retain(|port| port.starts_with(WEAVE_PORT_PREFIX));
            plug_into(links, OLD_BRIDGE, &ports).await?;
        }
    }

    output.note("removing weft");
    reset(client, output, &args).await?;
    if has_old_bridge {
        links.rename(OLD_BRIDGE, BRIDGE).await?;
    }
    Ok(())
}

/// Gives weft's ports the names that Weave Net would use. With weft's prefix they would be removed along with weft.
async fn rename_ports(docker: &Docker, links: &Netlink) -> anyhow::Result<()> {
    let endpoints = docker.containers().await?.into_iter().flat_map(|container| container.endpoints);
    let plugin_ports: BTreeSet<String> = endpoints.filter_map(|endpoint| host_end(&endpoint.id)).collect();
    for port in links.list_ports(BRIDGE).await? {
        let Some(digits) = port.strip_prefix(HOST_PREFIX) else {
            continue;
        };
        let name = if plugin_ports.contains(&port) {
            format!("{PLUGIN_PREFIX}{digits}")
        } else {
            format!("{ATTACHED_PREFIX}{}", digits.get(..ATTACHED_SUFFIX_LEN).unwrap_or(digits))
        };
        links.rename(&port, &name).await?;
    }
    Ok(())
}

/// Returns the links that are named as Weave Net names its containers' ports.
async fn weave_ports(links: &Netlink) -> anyhow::Result<BTreeSet<String>> {
    let mut ports = BTreeSet::new();
    for prefix in [ATTACHED_PREFIX, PLUGIN_PREFIX] {
        ports.extend(links.list_links(prefix).await?);
    }
    Ok(ports)
}

/// Registers this host's names with Weave Net, and reports those that it refuses.
async fn restore_names(output: &mut Output, weave: &WeaveNet, snapshot: &WeftSnapshot) -> anyhow::Result<()> {
    for record in &snapshot.residents.names {
        let holder = to_weave_holder(record.container.as_str());
        if let Err(error) = weave.name("PUT", holder, (&record.name, record.addr)).await {
            // If Weave Net has gone again, the name is not lost: the next run registers it.
            weave.report().await?;
            output.note(&format!("the name {} is lost: {error}", record.name));
        }
    }
    Ok(())
}

/// Waits until Weave Net has started, and returns its report.
async fn first_report(weave: &WeaveNet) -> anyhow::Result<Report> {
    let started = Instant::now();
    loop {
        match weave.report().await {
            Err(_) if started.elapsed() < WEAVE_START_TIMEOUT => sleep(Duration::from_millis(100)).await,
            done => return done,
        }
    }
}
