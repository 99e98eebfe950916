//! `weft host`: the hosts of the network.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::bail;
use clap::{Args, Subcommand};
use serde::Serialize;
use weft_api::report::{Connection, ConnectionState, Overlay, Reach, Report, Router};
use weft_api::roster::{HostRole, ListedHost};
use weft_api::types::Connect;
use weft_status as status;
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::{lines, ms};
use weft_terminal::table::{Table, or_dash};
use weft_weave as weave;
use weft_wire::{NetworkKey, PeerName};

use super::admin::span;
use super::host_paths::{self, PathsArgs};
use super::network;
use super::revoke::{self, RevokeArgs};
use crate::commands::launch::greeting::{is_named, outcomes};

/// List, connect and remove hosts
#[derive(Debug, Clone, Subcommand)]
#[command(after_help = "\
To take a host out of the network, run `weft reset` on it.

Examples:
  weft host list            all hosts, and how each is reached
  weft host paths host2     why frames to host2 take their current path
  weft host connect host3
  weft host revoke host3    host3 is permanently gone, and was invited
  weft host remove host3    the same in a network with a password")]
pub enum HostCommand {
    /// List all hosts, including those that are down
    ///
    /// With certificates these are all hosts that may connect, each with its role, whether it holds the network key, and
    /// the invitation that it joined with.
    #[command(visible_alias = "ls")]
    List,
    /// Show all paths to a host, their costs, and why the current one was chosen
    ///
    /// A cost is a round trip in milliseconds, with a surcharge for loss and for TCP. A route pays 30 more for each hop.
    Paths(PathsArgs),
    #[command(alias = "add")]
    Connect(ConnectArgs),
    /// Undo `connect`; open connections stay up
    Forget(ForgetArgs),
    /// Take over the addresses of hosts that are gone, without banning them
    ///
    /// Use this only if the host's containers and state directory will never come back. If they do, its containers
    /// lose the addresses that were given out again. The host's certificate stays valid unless you use
    /// `weft host revoke`.
    #[command(visible_alias = "rm", alias = "delete")]
    Remove(RemoveArgs),
    Revoke(RevokeArgs),
}

/// Connect to more hosts
///
/// Without a password or an invitation, two hosts join when each has named the other, here or in `weft launch`. A name
/// admits the first host that answers to it, and another one only after this command is run again.
///
/// Waits up to 3 seconds and prints the outcome. The router keeps trying until they answer, also after a restart.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft connect host2   on host1, after `weft launch host1` on host2")]
pub struct ConnectArgs {
    /// Forget all hosts that were given before
    #[arg(long)]
    pub replace: bool,
    /// Hosts, as NAME or ADDRESS, with :PORT if that differs from this host's
    #[arg(value_name = "HOST", required = true, value_delimiter = ',')]
    pub peers: Vec<String>,
}

/// Arguments of `host forget`.
#[derive(Debug, Clone, Args)]
pub struct ForgetArgs {
    /// Hosts, as they were given to `launch` or `connect`
    #[arg(value_name = "HOST", required = true, value_delimiter = ',')]
    peers: Vec<String>,
}

/// Arguments of `host remove`.
#[derive(Debug, Clone, Args)]
pub struct RemoveArgs {
    /// Names or ids of hosts that are down
    #[arg(value_name = "HOST", required = true)]
    peers: Vec<String>,
}

pub(super) async fn run(caller: &mut Caller, command: HostCommand) -> CommandResult {
    match command {
        HostCommand::List => list(caller).await,
        HostCommand::Paths(args) => host_paths::show(caller, &args).await,
        HostCommand::Connect(args) => connect(caller, args).await,
        HostCommand::Forget(args) => forget(caller, args).await,
        HostCommand::Remove(args) => remove(caller, &args).await,
        HostCommand::Revoke(args) => revoke::run(caller, args).await,
    }
}

/// The name of the fast datapath as a transport.
const FASTDP: &str = "fastdp";

/// A row of `weft host list`: a host, or a target that has not answered yet.
#[derive(Debug, Default, Serialize)]
pub(super) struct Host {
    name: String,
    /// The host's peer name; `None` if the target has never answered.
    id: Option<PeerName>,
    /// The host's state: `self`, `up`, `down` or `connecting`.
    state: &'static str,
    address: Option<String>,
    /// The transport of frames to the host: `encrypted`, `encrypted over TCP`, `fastdp` or `via HOST`.
    transport: Option<String>,
    /// The networks that take the fast datapath to the host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    fastdp_networks: Vec<String>,
    /// The networks of both hosts that stay encrypted beside the fast datapath.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    encrypted_networks: Vec<String>,
    rtt_us: Option<u64>,
    mtu: Option<u16>,
    version: Option<String>,
    /// The fault of the connection, if any.
    note: Option<String>,
    /// The host's roster record, if the roster lists the host.
    #[serde(flatten)]
    record: Option<ShownRosterRecord>,
}

/// The fields of a host's roster record that `weft host list` shows.
#[derive(Debug, Serialize)]
struct ShownRosterRecord {
    role: HostRole,
    holds_key: bool,
    invitation: Option<String>,
    /// The host's scope; empty if it has none.
    namespaces: Vec<String>,
    /// The time since which the host has been down, in Unix seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    down_since: Option<u64>,
}

async fn list(caller: &mut Caller) -> CommandResult {
    let hosts = with_roster(&caller.client, &caller.client.status().await?).await?;
    caller.list(&hosts, &table(&hosts))
}

/// Returns a row for each host that the router knows or the roster lists.
pub(super) async fn with_roster(client: &weft_api::Client, report: &Report) -> anyhow::Result<Vec<Host>> {
    let mut hosts = hosts(&report.router);
    for host in &mut hosts {
        if let Some(id) = host.id
            && host.transport.as_deref() == Some(FASTDP)
        {
            let in_clear = fastdp_networks(client, id).await;
            let shared = report.networks.iter().filter(|found| found.bridge.is_some() && found.peers.contains(&id));
            let encrypted = shared.map(|found| &found.key).filter(|key| !in_clear.contains(key));
            host.encrypted_networks = encrypted.map(network::name).collect();
            host.fastdp_networks = in_clear.iter().map(network::name).collect();
        }
    }
    add_roster(&mut hosts, client.roster().await?.hosts);
    Ok(hosts)
}

/// Returns the networks that take the fast datapath to a host which is reached that way. If the router names
/// none, that is the default network alone.
pub(super) async fn fastdp_networks(client: &weft_api::Client, host: PeerName) -> Vec<NetworkKey> {
    let told = client.paths(&host.to_string()).await.map(|paths| paths.fastdp_networks);
    told.ok().filter(|networks| !networks.is_empty()).unwrap_or_else(|| vec![NetworkKey::Default])
}

/// Adds each host's roster record to its row, and adds a row for each host that only the roster lists.
fn add_roster(hosts: &mut Vec<Host>, roster: Vec<ListedHost>) {
    for listed in roster {
        let record = Some(ShownRosterRecord {
            role: listed.role,
            holds_key: listed.holds_key,
            invitation: listed.invitation,
            namespaces: listed.namespaces,
            down_since: listed.down_since,
        });
        match hosts.iter_mut().find(|host| host.id == Some(listed.name)) {
            Some(host) => host.record = record,
            None => hosts.push(Host {
                name: listed.nickname,
                id: Some(listed.name),
                state: "down",
                record,
                ..Host::default()
            }),
        }
    }
    hosts.sort_by(|a, b| a.name.cmp(&b.name));
}

fn hosts(router: &Router) -> Vec<Host> {
    let unanswered = router
        .target_status
        .iter()
        .filter(|target| !target.ourselves && !router.hosts().any(|(id, ..)| Some(id) == target.peer))
        .map(|target| Host {
            name: target.target.clone(),
            state: "connecting",
            note: Some(target.info.clone()).filter(|info| !info.is_empty()),
            ..Host::default()
        });
    let known = router.hosts().map(|(id, _, reach)| host(router, id, reach));
    let mut hosts: Vec<Host> = known.chain(unanswered).collect();
    hosts.sort_by(|a, b| a.name.cmp(&b.name));
    hosts
}

fn host(router: &Router, id: PeerName, reach: Reach) -> Host {
    let best = router
        .connections
        .iter()
        .filter(|connection| connection.peer == Some(id))
        .min_by_key(|connection| connection.state);
    let live = best.filter(|connection| connection.state == ConnectionState::Established);
    let (state, transport) = match reach {
        Reach::Us => ("self", None),
        Reach::Direct => ("up", live.map(|live| transport(live).to_owned())),
        Reach::Via(hop) => ("up", Some(format!("via {}", router.host_name(hop)))),
        Reach::Unreachable => ("down", None),
    };
    // The port of an inbound connection is not the one that the host listens on.
    let address = best.map(|connection| match connection.address.parse::<std::net::SocketAddr>() {
        Ok(address) => address.ip().to_string(),
        Err(_) => connection.address.clone(),
    });
    Host {
        name: router.host_name(id),
        id: Some(id),
        state,
        address,
        transport,
        rtt_us: live.and_then(|live| live.rtt_us),
        mtu: live.and_then(|live| live.mtu),
        version: router.peers.iter().find(|peer| peer.name == id).and_then(|peer| peer.version.clone()),
        note: best.map(|connection| connection.info.clone()).filter(|info| !info.is_empty()),
        ..Host::default()
    }
}

/// Returns the name of the transport of an established connection.
pub(super) fn transport(connection: &Connection) -> &'static str {
    match connection.overlay {
        Some(Overlay::Fastdp) => FASTDP,
        Some(Overlay::Udp) | None if connection.over_tcp => "encrypted over TCP",
        Some(Overlay::Udp) | None => "encrypted",
    }
}

pub(super) fn table(hosts: &[Host]) -> Table {
    let has_roster = hosts.iter().any(|host| host.record.is_some());
    let has_scopes = hosts.iter().flat_map(|host| &host.record).any(|record| !record.namespaces.is_empty());
    let rows = hosts.iter().map(|host| {
        let mut cells = vec![
            host.name.clone(),
            host.state.to_owned(),
            or_dash(host.address.as_ref()),
            or_dash(host.transport.as_ref()),
            or_dash(host.rtt_us.map(|rtt| ms(rtt).replace(' ', ""))),
            or_dash(host.mtu),
            or_dash(host.version.as_ref()),
        ];
        if has_roster {
            let record = host.record.as_ref();
            cells.push(or_dash(record.map(|record| record.role)));
            cells.push(or_dash(record.filter(|record| record.holds_key).map(|_| "yes")));
            cells.push(or_dash(record.and_then(|record| record.invitation.as_ref())));
        }
        if has_scopes {
            let scope = host.record.as_ref().map(|record| record.namespaces.join(","));
            cells.push(or_dash(scope.filter(|scope| !scope.is_empty())));
        }
        (cells, [absence(host), networks_in_clear(host), host.note.clone()].into_iter().flatten().collect())
    });

    const HEADINGS: &[&str] =
        &["NAME", "STATE", "ADDRESS", "TRANSPORT", "RTT", "MTU", "VERSION", "ROLE", "KEY", "INVITATION", "SCOPE"];
    let columns = if has_scopes {
        11
    } else if has_roster {
        10
    } else {
        7
    };
    Table::with_notes(&HEADINGS[..columns], rows)
}

/// Says which networks take the fast datapath to a host, unless the two hosts share only the default one.
fn networks_in_clear(host: &Host) -> Option<String> {
    let in_clear = format!("unencrypted: {}", host.fastdp_networks.join(", "));
    if host.encrypted_networks.is_empty() {
        return (host.fastdp_networks.len() > 1).then_some(in_clear);
    }
    Some(format!(
        "{in_clear}; encrypted: {} (not in --fastdp-networks of both hosts)",
        host.encrypted_networks.join(", ")
    ))
}

/// Says for how long a host of the roster has been down, with its id, which tells it from a namesake.
fn absence(host: &Host) -> Option<String> {
    let since = UNIX_EPOCH.checked_add(Duration::from_secs(host.record.as_ref()?.down_since?))?;
    Some(format!("{} has been down for {}", host.id?, span(since.elapsed().unwrap_or_default().as_secs())))
}

/// Makes the router dial peers, and reports whether they answer.
pub(super) async fn connect(caller: &mut Caller, args: ConnectArgs) -> CommandResult {
    caller.client.connect(&Connect { targets: args.peers.clone(), replace: args.replace }).await?;
    let outcomes = outcomes(&caller.client, &args.peers).await?;
    caller.print_notes(&outcomes);
    Ok(())
}

pub(super) async fn forget(caller: &mut Caller, ForgetArgs { peers }: ForgetArgs) -> CommandResult {
    let router = caller.client.status().await?.router;
    let mut targets = Vec::new();
    for peer in peers {
        // An invitation's address has a port, which nobody types.
        let spellings = [format!("{peer}:{}", router.port), peer.clone()];
        let known = router.target_status.iter().filter(|target| is_named(target, &spellings));
        if known.clone().next().is_none() {
            caller
                .output
                .note(&format!("{peer} was not among the hosts to connect to: `weft debug connections` lists them"));
        }
        targets.extend(known.map(|target| target.target.clone()).filter(|target| *target != peer));
        targets.push(peer);
    }
    Ok(caller.client.forget(targets).await?)
}

/// Takes over the addresses of dead hosts. Tries every host, even if an earlier one fails.
pub(super) async fn remove(caller: &mut Caller, RemoveArgs { peers }: &RemoveArgs) -> CommandResult {
    #[derive(Serialize)]
    struct TakenOver<'a> {
        peer: &'a str,
        addresses: u64,
    }
    let mut taken = Vec::new();
    for peer in peers {
        match caller.client.take_over(peer).await {
            Ok(answer) => taken.push(TakenOver { peer, addresses: answer.addresses }),
            Err(error) if weave::is_called_as_weave() && error.is_not_found() => {
                taken.push(TakenOver { peer, addresses: 0 });
            }
            Err(error) if peers.len() == 1 => return Err(error.into()),
            Err(error) => caller.output.error(&error.to_string(), error.hint()),
        }
    }
    let text =
        lines(taken.iter().map(|host| format!("{} IPs taken over from {}", status::count(host.addresses), host.peer)));
    caller.show(&taken, |_| text)?;

    let listed = caller.client.roster().await?.hosts;
    for TakenOver { peer, .. } in &taken {
        let mut named = listed.iter().filter(|host| host.nickname == *peer || peer.parse() == Ok(host.name));
        if named.any(|host| host.role != HostRole::Ephemeral) {
            caller
                .output
                .note(&format!("the certificate of {peer} is still valid: revoke it with `weft host revoke {peer}`"));
        }
    }
    let failed = peers.len() - taken.len();
    if failed > 0 {
        bail!("{failed} of {} peers could not be taken over", peers.len());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use weft_status::testing::{assert_snapshot, busy};

    use super::*;

    #[test]
    fn host_list_shows_one_row_per_host_with_faults_below() {
        assert_snapshot("host-list.txt", &table(&hosts(&busy().router)).text(true));
    }
}
