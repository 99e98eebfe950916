//! `weft host`: the hosts of the network.

use anyhow::bail;
use clap::{Args, Subcommand};
use serde::Serialize;
use weft_api::report::{Connection, ConnectionState, Overlay, Reach, Router};
use weft_api::roster::{HostRole, ListedHost};
use weft_api::types::Connect;
use weft_wire::PeerName;

use super::host_paths::{self, PathsArgs};
use super::revoke::{self, RevokeArgs};
use crate::caller::{Caller, Done};
use crate::commands::launch::greeting::{is_named, outcomes};
use crate::commands::weave;
use crate::output::{lines, ms};
use crate::status;
use crate::table::{Table, or_dash};

/// List, connect and remove hosts
#[derive(Debug, Clone, Subcommand)]
#[command(after_help = "\
To take a host out of the network, run `weft reset` on it.

Examples:
  weft host list            all hosts, and how each is reached
  weft host paths host2     why frames to host2 take the way that they do
  weft host connect host3
  weft host remove host3    host3 is permanently gone")]
pub enum HostCommand {
    /// List all hosts, including those that are down
    ///
    /// With certificates these are all hosts that may connect, each with its role, whether it holds the network key, and
    /// the invitation that it came by.
    #[command(visible_alias = "ls")]
    List,
    /// Show all ways to a host, what each costs, and why frames take the one that they do
    ///
    /// A cost is a round trip in milliseconds, with a surcharge for loss and for TCP. A route pays 30 more for each hop.
    Paths(PathsArgs),
    /// Connect to more hosts
    ///
    /// Waits up to 3 seconds and prints the outcome. The router keeps trying until they answer, also after a restart.
    #[command(alias = "add")]
    Connect(ConnectArgs),
    /// Undo `connect`; open connections stay up
    Forget(ForgetArgs),
    /// Remove hosts that are permanently gone, and take over their addresses
    ///
    /// Use this only if the host's containers and state directory will never come back. If they do, its containers
    /// lose the addresses that were given out again. Without this command, a dead host is removed after a day.
    /// Its certificate still counts: `weft host revoke` ends that too.
    #[command(visible_alias = "rm", alias = "delete")]
    Remove(RemoveArgs),
    Revoke(RevokeArgs),
}

/// Arguments of `host connect`.
#[derive(Debug, Clone, Args)]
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

pub(super) async fn run(caller: &mut Caller, what: HostCommand) -> Done {
    match what {
        HostCommand::List => list(caller).await,
        HostCommand::Paths(args) => host_paths::show(caller, &args).await,
        HostCommand::Connect(args) => connect(caller, args).await,
        HostCommand::Forget(args) => forget(caller, args).await,
        HostCommand::Remove(args) => remove(caller, &args).await,
        HostCommand::Revoke(args) => revoke::run(caller, args).await,
    }
}

/// A host, or an address at which one is expected.
#[derive(Debug, Default, Serialize)]
struct Host {
    name: String,
    /// None if it has never answered.
    id: Option<PeerName>,
    /// `self`, `up`, `down` or `connecting`.
    state: &'static str,
    address: Option<String>,
    /// `encrypted`, `encrypted over TCP`, `fastdp` or `via HOST`.
    transport: Option<String>,
    rtt_us: Option<u64>,
    mtu: Option<u16>,
    version: Option<String>,
    /// What is wrong with the connection.
    note: Option<String>,
    /// None unless the roster lists it.
    #[serde(flatten)]
    record: Option<Record>,
}

/// What the roster says of a host.
#[derive(Debug, Serialize)]
struct Record {
    role: HostRole,
    holds_key: bool,
    invitation: Option<String>,
    /// Its scope; empty if it has none.
    namespaces: Vec<String>,
}

pub(super) async fn list(caller: &mut Caller) -> Done {
    let mut hosts = hosts(&caller.client.status().await?.router);
    add_roster(&mut hosts, caller.client.roster().await?.hosts);
    caller.list(&hosts, &table(&hosts))
}

/// Adds to the hosts that the router knows of what the roster says of them, and the other hosts that it lists.
fn add_roster(hosts: &mut Vec<Host>, roster: Vec<ListedHost>) {
    for listed in roster {
        let record = Some(Record {
            role: listed.role,
            holds_key: listed.holds_key,
            invitation: listed.invitation,
            namespaces: listed.namespaces,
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
    let targets = router.target_status.iter();
    let strangers =
        targets.filter(|target| !target.ourselves && !router.hosts().any(|(id, ..)| Some(id) == target.peer));
    let strangers = strangers.map(|target| Host {
        name: target.target.clone(),
        state: "connecting",
        note: Some(target.info.clone()).filter(|info| !info.is_empty()),
        ..Host::default()
    });
    let known = router.hosts().map(|(id, _, reach)| host(router, id, reach));
    let mut hosts: Vec<Host> = known.chain(strangers).collect();
    hosts.sort_by(|a, b| a.name.cmp(&b.name));
    hosts
}

fn host(router: &Router, id: PeerName, reach: Reach) -> Host {
    let connections = router.connections.iter();
    let best = connections.filter(|connection| connection.peer == Some(id)).min_by_key(|connection| connection.state);
    let live = best.filter(|connection| connection.state == ConnectionState::Established);
    let (state, transport) = match reach {
        Reach::Us => ("self", None),
        Reach::Direct => ("up", live.map(|live| transport(live).to_owned())),
        Reach::Via(hop) => ("up", Some(format!("via {}", router.host_name(hop)))),
        Reach::Unreachable => ("down", None),
    };
    // The port of an inbound connection is not the one that the host listens on.
    let ip = |connection: &Connection| match connection.address.parse::<std::net::SocketAddr>() {
        Ok(address) => address.ip().to_string(),
        Err(_) => connection.address.clone(),
    };
    Host {
        name: router.host_name(id),
        id: Some(id),
        state,
        address: best.map(ip),
        transport,
        rtt_us: live.and_then(|live| live.rtt_us),
        mtu: live.and_then(|live| live.mtu),
        version: router.peers.iter().find(|peer| peer.name == id).and_then(|peer| peer.version.clone()),
        note: best.map(|connection| connection.info.clone()).filter(|info| !info.is_empty()),
        record: None,
    }
}

/// What carries the traffic of an established connection.
pub(super) fn transport(connection: &Connection) -> &'static str {
    match connection.overlay {
        Some(Overlay::Fastdp) => "fastdp",
        Some(Overlay::Udp) | None if connection.over_tcp => "encrypted over TCP",
        Some(Overlay::Udp) | None => "encrypted",
    }
}

fn table(hosts: &[Host]) -> Table {
    let has_roster = hosts.iter().any(|host| host.record.is_some());
    let has_scopes = hosts.iter().flat_map(|host| &host.record).any(|record| !record.namespaces.is_empty());
    let row = |host: &Host| {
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
        (cells, Vec::from_iter(host.note.clone()))
    };
    const HEADINGS: &[&str] =
        &["NAME", "STATE", "ADDRESS", "TRANSPORT", "RTT", "MTU", "VERSION", "ROLE", "KEY", "INVITATION", "SCOPE"];
    let columns = if has_scopes {
        11
    } else if has_roster {
        10
    } else {
        7
    };
    Table::with_notes(&HEADINGS[..columns], hosts.iter().map(row))
}

/// Makes the router dial peers, and reports whether they answer.
pub(super) async fn connect(caller: &mut Caller, args: ConnectArgs) -> Done {
    let (targets, replace) = (args.peers.clone(), args.replace);
    caller.client.connect(&Connect { targets, replace }).await?;
    let outcomes = outcomes(&caller.client, &args.peers).await?;
    caller.explain(&outcomes);
    Ok(())
}

pub(super) async fn forget(caller: &mut Caller, ForgetArgs { peers }: ForgetArgs) -> Done {
    let known = caller.client.status().await?.router.target_status;
    for peer in &peers {
        let named = std::slice::from_ref(peer);
        if !known.iter().any(|target| is_named(target, named)) {
            let note = format!("{peer} was not among the hosts to connect to: `weft debug connections` lists them");
            caller.output.note(&note);
        }
    }
    Ok(caller.client.forget(peers).await?)
}

/// Tries every peer, even if an earlier one fails.
pub(super) async fn remove(caller: &mut Caller, RemoveArgs { peers }: &RemoveArgs) -> Done {
    #[derive(Serialize)]
    struct TakenOver<'a> {
        peer: &'a str,
        addresses: u64,
    }
    let mut taken = Vec::new();
    for peer in peers {
        match caller.client.take_over(peer).await {
            Ok(answer) => taken.push(TakenOver { peer, addresses: answer.addresses }),
            Err(error) if weave::is_called() && error.is_not_found() => {
                taken.push(TakenOver { peer, addresses: 0 });
            }
            Err(error) if peers.len() == 1 => return Err(error.into()),
            Err(error) => caller.output.error(&error.to_string(), error.hint()),
        }
    }
    let line = |taken: &TakenOver<'_>| {
        let count = status::count(taken.addresses);
        format!("{count} IPs taken over from {}", taken.peer)
    };
    caller.show(&taken, |taken| lines(taken.iter().map(line)))?;
    let listed = caller.client.roster().await?.hosts;
    for TakenOver { peer, .. } in &taken {
        let mut named = listed.iter().filter(|host| host.nickname == *peer || peer.parse() == Ok(host.name));
        if named.any(|host| host.role != HostRole::Ephemeral) {
            caller.output.note(&format!("the certificate of {peer} still counts: `weft host revoke {peer}` ends it"));
        }
    }
    let (failed, asked) = (peers.len() - taken.len(), peers.len());
    if failed > 0 {
        bail!("{failed} of {asked} peers could not be taken over");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_snapshot, busy};

    #[test]
    fn each_host_is_one_line_with_what_is_wrong_below_it() {
        assert_snapshot("host-list.txt", &table(&hosts(&busy().router)).text(true));
    }
}
