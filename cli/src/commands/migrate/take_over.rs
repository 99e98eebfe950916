//! Replaces Weave Net with weft on this host.
//!
//! Weave Net's bridge is renamed and kept for the way back, along with its router's port. All other ports move to
//! weft's bridge, which takes over the name. Frames and names come first, since containers wait for them; the
//! bookkeeping follows while they flow.
//!
//! Invariant: each action does only what is still missing, so [`run`] completes a run that ended at any point.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::Client;
use weft_api::report::{ConnectionState, Router};
use weft_api::types::Connect;
use weft_attach::docker_client::Docker;
use weft_attach::expose::{Masquerade, expose};
use weft_attach::{AddressSpec, HOST_PREFIX};
use weft_docker::adopt::adopt;
use weft_linux::container::ports;
use weft_linux::switch::bridge::remove_address;
use weft_linux::switch::ownership;
use weft_linux::{Netlink, NetlinkError};
use weft_terminal::caller::Caller;
use weft_terminal::output::with_causes;
use weft_weave::programs;

use super::boot::Boot;
use super::installation::Installation;
use super::record::{Journal, WeaveNetRecord};
use super::settings::Settings;
use super::snapshot::WeaveSnapshot;
use super::{BRIDGE, OLD_BRIDGE, addresses, first_host, names, router};
use crate::commands::launch::greeting::{is_named, not_naming, wait_for_report};
use crate::commands::setup::weave::set_up_docker;

/// Name prefixes of the ports that stay on the old bridge: its router's, and those of joined bridges.
const ROUTER_PORTS: [&str; 2] = ["vethwe-", "vethweb"];
/// The name prefix of all ports that Weave Net has created.
pub(super) const WEAVE_PORT_PREFIX: &str = "vethw";
/// Seconds that Weave Net's router gets to stop gracefully.
const WEAVE_STOP_TIMEOUT_SECS: i32 = 1;
/// The time that weft may take to connect to another host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The time that the first host may take to dial back, if it has named this one.
const NAMING_TIMEOUT: Duration = Duration::from_secs(5);

/// The refusal of a first host without a password that has not named this host, or has done so before it went back.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NotNamed(String);

/// The result of a move.
#[derive(Debug, Default)]
pub(super) struct MoveResult {
    /// The names of the running containers that weft has taken over.
    pub(super) containers: Vec<String>,
    /// A sentence for each thing that worked under Weave Net and does not now.
    pub(super) faults: Vec<String>,
}

/// Writes weft's settings, the record and the journal while Weave Net still runs.
pub(super) async fn prepare(
    caller: &mut Caller,
    installation: &Installation,
    settings: &Settings,
    first_host: Option<String>,
) -> anyhow::Result<(WeaveNetRecord, WeaveSnapshot)> {
    settings.write()?;
    if let Err(error) = set_up_docker(caller).await {
        caller.output.note(&format!(
            "new containers get their interface a moment after they start, until `weft setup docker` succeeds: {}",
            with_causes(&error)
        ));
    }
    let record = WeaveNetRecord {
        container: installation.container.clone(),
        restart: installation.service.restart.clone(),
        exposed: installation.exposed.clone(),
        unmasqueraded: installation.unmasqueraded.clone().unwrap_or_default(),
        boot: Boot::plan(&installation.service.restart).0,
        programs: programs::installed(),
        is_first_host: first_host.is_none(),
    };
    // The snapshot is taken as late as possible, since containers come and go.
    let snapshot = WeaveSnapshot::take(installation, settings, first_host).await?;
    record.write()?;
    Journal::TakeOver(snapshot.clone()).write()?;
    Ok((record, snapshot))
}

/// Carries out a prepared move, or the rest of it.
pub(super) async fn run(
    caller: &mut Caller,
    docker: &Docker,
    record: &WeaveNetRecord,
    mut snapshot: WeaveSnapshot,
) -> anyhow::Result<MoveResult> {
    let Caller { client, output } = caller;
    let links = Netlink::new()?;
    let is_first_host = snapshot.first_host.is_none();
    let mut faults = Vec::new();
    snapshot.residents.forget_ended(docker).await?;

    output.note("stopping Weave Net");
    docker.set_restart(&record.container, "no").await?;
    // From here on frames to other hosts wait.
    stop_routers(client, docker, record, is_first_host).await?;

    output.note("setting its bridge aside");
    set_aside(&links, record, snapshot.port).await?;

    output.note("starting weft");
    let launching = router::launch(client, &mut router::launch_command(client)).await?;

    output.note("moving the containers' ports and names");
    connect(client, snapshot.first_host.as_slice(), false).await?;
    let ((), refused, ()) = tokio::try_join!(
        plug_in(client, &links),
        async { Ok(names::register(client, &snapshot.residents.names).await?) },
        ensure_named(client, is_first_host),
    )?;
    faults.extend(refused);

    output.note("taking over this host's part of the range");
    if !is_first_host && !addresses::acquire(client, &snapshot.blocks).await {
        output.note("this host has not got all its part of the range, and may run out of addresses while others move");
    }
    expose_again(client, record).await?;

    output.note("taking over the containers' addresses");
    let adopted = adopt(client, docker, snapshot.multicast_route).await?;
    faults.extend(adopted.failed);
    faults.extend(addresses::claim_foreign(client, &snapshot.foreign).await?);
    launching.finish()?;

    output.note("giving out addresses again");
    router::begin_to_allocate(client).await?;
    connect(client, &snapshot.peers, true).await?;
    if is_first_host {
        first_host::mediator_ended(client).await;
        names::forget(client).await?;
    }

    output.note("replacing Weave Net's programs and its start at boot");
    let replaced = record.programs.iter().map(|path| programs::replace(path).map(drop));
    let errors = replaced.chain([record.boot.apply()]).filter_map(Result::err);
    faults.extend(errors.map(|error| with_causes(&error)));

    output.note("checking the result");
    faults.extend(verify(client, &links, !snapshot.peers.is_empty()).await?);
    faults.extend(snapshot.residents.without_interface(docker).await?);
    if !faults.is_empty() {
        // The user cannot fix a name or a foreign address that weft has refused, so those fail only this run.
        snapshot.residents.names.clear();
        snapshot.foreign.clear();
        Journal::TakeOver(snapshot).write()?;
    }
    Ok(MoveResult { containers: adopted.containers, faults })
}

async fn stop_routers(
    client: &Client,
    docker: &Docker,
    record: &WeaveNetRecord,
    is_first_host: bool,
) -> anyhow::Result<()> {
    let stop_weft = async { if is_first_host { first_host::leave(client).await } else { Ok(()) } };
    let (weave_stopped, weft_stopped) =
        tokio::join!(docker.stop(&record.container, WEAVE_STOP_TIMEOUT_SECS), stop_weft);
    weave_stopped?;
    weft_stopped
}

/// Frees what weft needs: the name and the addresses of Weave Net's bridge, and the port of its fast datapath.
async fn set_aside(links: &Netlink, record: &WeaveNetRecord, port: u16) -> anyhow::Result<()> {
    if ownership::is_ours(links, BRIDGE).await? == Some(false) {
        for cidr in &record.exposed {
            remove_address(links, BRIDGE, cidr.addr()).await?;
        }
        links.rename(BRIDGE, OLD_BRIDGE).await?;
    }
    // Weave Net creates the device again when it starts. If it stays, `weft status` names it.
    let _ = links.del_link(&vxlan(port)).await;
    Ok(())
}

/// Returns the name of the VXLAN device of a Weave Net with this port.
pub(super) fn vxlan(port: u16) -> String {
    format!("vxlan-{}", u32::from(port) + 1)
}

/// Moves the containers' ports to weft's bridge, and announces their addresses once another host is connected.
async fn plug_in(client: &Client, links: &Netlink) -> anyhow::Result<()> {
    let mut moved = ports_left_behind(links).await?;
    // An earlier run may have moved some ports without announcing them.
    let mut present = links.list_ports(BRIDGE).await?;
    present.retain(|port| port.starts_with(WEAVE_PORT_PREFIX) || port.starts_with(HOST_PREFIX));
    plug_into(links, BRIDGE, &moved).await?;
    moved.extend(present);

    let report =
        wait_for_report(client, CONNECT_TIMEOUT, |router| router.targets.is_empty() || is_connected(router)).await?;
    Ok(ports::adapt_to_bridge(links, &moved, report.network.mtu.into()).await?)
}

/// Returns the containers' ports on Weave Net's old bridge, which does not survive a reboot.
async fn ports_left_behind(links: &Netlink) -> Result<BTreeSet<String>, NetlinkError> {
    if !links.exists(OLD_BRIDGE).await? {
        return Ok(BTreeSet::new());
    }
    let mut ports = links.list_ports(OLD_BRIDGE).await?;
    ports.retain(|port| !ROUTER_PORTS.iter().any(|prefix| port.starts_with(prefix)));
    Ok(ports)
}

/// Makes these links ports of a bridge.
pub(super) async fn plug_into(links: &Netlink, bridge: &str, ports: &BTreeSet<String>) -> Result<(), NetlinkError> {
    for port in ports {
        match links.set_master(port, bridge).await {
            // The port's container has ended.
            Err(_) if !links.exists(port).await? => {}
            done => done?,
        }
    }
    Ok(())
}

/// Gives the host its addresses on weft's bridge, masqueraded as they were under Weave Net.
async fn expose_again(client: &Client, record: &WeaveNetRecord) -> anyhow::Result<()> {
    for cidr in &record.exposed {
        let masquerade = if record.unmasqueraded.contains(cidr) { Masquerade::Nobody } else { Masquerade::Everybody };
        expose(client, &[AddressSpec::Exact(*cidr)], None, masquerade).await?;
    }
    Ok(())
}

/// Fails with [`NotNamed`] if the first host does not admit this one.
async fn ensure_named(client: &Client, is_first_host: bool) -> anyhow::Result<()> {
    let report = wait_for_report(client, NAMING_TIMEOUT, |router| is_first_host || is_connected(router)).await?;
    let refusing = not_naming(&report);
    match report.router.target_status.iter().find(|target| is_named(target, &refusing)) {
        Some(target) if !is_first_host && !is_connected(&report.router) => Err(NotNamed(target.info.clone()).into()),
        Some(_) | None => Ok(()),
    }
}

fn is_connected(router: &Router) -> bool {
    router.connections.iter().any(|connection| connection.state == ConnectionState::Established)
}

async fn connect(client: &Client, targets: &[String], replace: bool) -> anyhow::Result<()> {
    if !targets.is_empty() {
        client.connect(&Connect { targets: targets.to_vec(), replace }).await?;
    }
    Ok(())
}

/// Returns a sentence for each fault of the router and the bridges after a move.
async fn verify(client: &Client, links: &Netlink, has_peers: bool) -> anyhow::Result<Vec<String>> {
    let report = wait_for_report(client, CONNECT_TIMEOUT, |router| !has_peers || is_connected(router)).await?;
    let mut faults = Vec::new();
    if has_peers && !is_connected(&report.router) {
        faults.push("no other host is connected: `weft host list` says why".to_owned());
    }
    for conflict in report.all_pools().flat_map(|pool| &pool.conflicts) {
        faults.push(format!("{} is also in use on {}", conflict.cidr, conflict.nickname));
    }
    for port in ports_left_behind(links).await? {
        faults.push(format!("{port} is still on Weave Net's bridge"));
    }
    Ok(faults)
}
