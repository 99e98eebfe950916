//! `weft trace`: finds out why one container cannot reach another, step by step and host by host.
//!
//! ```text
//!   interface ─▶ policies of the sender ─▶ way to the host ─▶ policies of the receiver ─▶ container ─▶ port
//! ```
//!
//! Finally the sender connects from its own network namespace, so that anything that blocks it shows up.

use std::collections::BTreeMap;
use std::convert::identity;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use serde::Serialize;
use weft_api::policy::TestPolicies;
use weft_api::report::Reach;
use weft_api::survey::Place;
use weft_api::{Client, Report};
use weft_engines::docker_client::Docker;
use weft_engines::{Container, Target};
use weft_linux::attach::inspect;
use weft_linux::netns::{NetNs, run_in};

use crate::caller::{self, Caller, Done};
use crate::commands::ping::{self, addresses, addresses_for, container, nobody, unknown};
use crate::commands::policy::{Destination, bypass, destination, verdict};
use crate::output::ms;
use crate::with_causes;

/// Find out why a container cannot reach a name or a port
///
/// Tries what the container FROM would try, and stops at the first step that fails; the exit code is 1 then. Run it on
/// the host of FROM. Without FROM, checks the path from this host to a container, service or host.
#[derive(Debug, Clone, Args)]
#[command(override_usage = "weft trace [OPTIONS] [FROM] <TO[:PORT[/udp]]>")]
#[command(after_help = "\
Arguments:
  [FROM]  A container of this host: any of its names, its address, or as for `weft attach`
  <TO>    A name or address, as the container would use it

Examples:
  weft trace web db:5432   why web does not reach db
  weft trace db            whether this host reaches db, and by which path")]
pub struct TraceArgs {
    /// The container, or else the destination.
    #[arg(value_name = "TO", hide = true)]
    pub first: String,
    /// The destination.
    #[arg(value_name = "TO[:PORT[/udp]]", value_parser = destination, hide = true)]
    pub to: Option<Destination>,
}

pub(super) async fn run(caller: &mut Caller, args: &TraceArgs) -> Done {
    let Some(to) = &args.to else {
        return ping::run(caller, &args.first).await;
    };
    let trace = trace(&caller.client, &args.first, to).await?;
    caller.show(&trace, Trace::text)?;
    caller::verdict(trace.passes())
}

/// What was found out on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Step {
    /// The host's nickname.
    pub host: String,
    /// The result, or the problem.
    pub found: String,
    /// Whether traffic passes this step.
    pub passes: bool,
}

/// All steps, up to the first that does not pass.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub(crate) struct Trace {
    pub steps: Vec<Step>,
}

impl Trace {
    fn add(&mut self, host: &str, passes: bool, found: impl ToString) -> bool {
        let (host, found) = (host.to_owned(), found.to_string());
        self.steps.push(Step {
            host,
            found,
            passes,
        });
        passes
    }

    /// Whether the last step was reached.
    pub(crate) fn passes(&self) -> bool {
        self.steps.iter().all(|step| step.passes)
    }

    /// A tree of hosts with their steps.
    pub(crate) fn text(&self) -> String {
        let by_host = self.steps.chunk_by(|one, next| one.host == next.host);
        let branch = |steps: &[Step]| {
            let last = steps.len().saturating_sub(1);
            let lines = steps.iter().enumerate().map(|(at, step)| {
                let twig = if at == last { "└" } else { "├" };
                let mark = if step.passes { "" } else { "✗ " };
                format!("{twig} {mark}{}\n", step.found)
            });
            let host = steps.first().map_or("", |step| &step.host);
            format!("{host}\n{}", lines.collect::<String>())
        };
        by_host.map(branch).collect()
    }
}

/// Follows what a container of this host would send.
///
/// # Errors
/// Either end is not found, or the router does not answer.
pub(crate) async fn trace(client: &Client, from: &str, to: &Destination) -> anyhow::Result<Trace> {
    let report = client.status().await?;
    let us = report.router.nickname.clone();
    let mut trace = Trace::default();
    let ns = namespace(&report, from).await?;
    // Engines choose their own interface names, so identify ours by the addresses that the router knows.
    let all = inspect(&ns, "").await?;
    let all = all.iter().flat_map(|view| &view.addresses);
    let is_held = |addr: &IpAddr| report.holders().any(|holder| holder.cidr.addr() == *addr);
    let has: Vec<IpAddr> = all.map(|(addr, _)| *addr).filter(is_held).collect();
    let target = addresses_for(&report, &has, &to.target)?;
    let mut pairs = has
        .iter()
        .flat_map(|own| target.iter().map(move |other| (*own, *other)))
        .filter(|(own, other)| own.is_ipv4() == other.is_ipv4());
    let Some((own, other)) = pairs.next() else {
        let found = if has.is_empty() {
            format!("{from} is not on the network: `weft attach` puts it there")
        } else {
            format!("{from} and {} have no address family in common", to.target)
        };
        trace.add(&us, false, found);
        return Ok(trace);
    };
    trace.add(&us, true, format!("{from} has {own}"));
    if let Err(why) = check_route(&ns, &has, other) {
        trace.add(&us, false, why);
        return Ok(trace);
    }
    let request = TestPolicies {
        from: own,
        to: other,
        port: to.port.clone(),
    };
    let denied = denials(client, &request).await?;
    if !policies(&mut trace, &us, &denied, "egress") {
        return Ok(trace);
    }
    let Some(place) = client.locate(other).await?.places.into_iter().next() else {
        trace.add(&us, false, nobody(other));
        return Ok(trace);
    };
    follow(&mut trace, &report, (&place, &denied), (&ns, to)).await;
    Ok(trace)
}

/// Checks that the sender's traffic leaves by an interface with one of these addresses. Nothing is sent: connecting a
/// UDP socket only looks up the route.
fn check_route(ns: &NetNs, own: &[IpAddr], to: IpAddr) -> Result<(), String> {
    let any: IpAddr = match to {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let ask = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect((to, DISCARD))?;
        socket.local_addr()
    };
    match run_in(ns, ask).and_then(identity) {
        Ok(from) if own.contains(&from.ip()) => Ok(()),
        Ok(from) => Err(format!(
            "what it sends to {to} leaves by another interface, from {}: `ip route get {to}` in the container shows which",
            from.ip()
        )),
        Err(error) => Err(format!(
            "it has no route to {to} ({error}): `ip address` in the container shows whether its interface is up; weft brings it up again within seconds"
        )),
    }
}

/// The remaining steps, once the other container has been located.
async fn follow(
    trace: &mut Trace,
    report: &Report,
    (place, denied): (&Place, &Denials),
    (ns, to): (&NetNs, &Destination),
) {
    let (us, host, other) = (&report.router.nickname, &place.nickname, place.address);
    let pong = match container(report, place).await {
        Ok(pong) => pong,
        Err(error) => {
            let is_way = place.reachable == Reach::Unreachable;
            trace.add(if is_way { us } else { host }, false, with_causes(&error));
            return;
        }
    };
    trace.add(us, true, format!("path to {host}: {}", pong.way));
    if !policies(trace, host, denied, "ingress") {
        return;
    }
    let answer = ms(pong.answer_us.unwrap_or_default());
    let found = format!("{} has {other} and answers in {answer}", to.target);
    trace.add(host, true, found);
    if let Some((_, port)) = to.port.as_ref().filter(|(protocol, _)| protocol == "tcp") {
        let (passes, found) = connect(ns, (other, *port).into());
        trace.add(host, passes, found);
    }
}

/// What denies a connection and what goes round that, by the direction of the policies.
type Denials = BTreeMap<String, String>;

async fn denials(client: &Client, request: &TestPolicies) -> anyhow::Result<Denials> {
    let denied = client.test_policies(request).await?.denied;
    let bypasses = client.bypasses().await?;
    let denials = denied.iter().map(|by| {
        let verdict = verdict(std::slice::from_ref(by));
        let why = match bypass(&bypasses, by, request) {
            Some(bypass) => format!("{verdict} on weft's network, but {bypass}"),
            None => verdict,
        };
        (by.direction.clone(), why)
    });
    Ok(denials.collect())
}

/// Adds what one end's policies say.
fn policies(trace: &mut Trace, host: &str, denied: &Denials, direction: &str) -> bool {
    match denied.get(direction) {
        None => trace.add(host, true, format!("no {direction} policy denies it")),
        Some(why) => trace.add(host, false, why),
    }
}

/// Connects from the sender's namespace.
fn connect(ns: &NetNs, to: SocketAddr) -> (bool, String) {
    let port = to.port();
    let connected =
        run_in(ns, || TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)).and_then(identity);
    let found = match &connected {
        Ok(_) => format!("TCP port {port} accepts connections"),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
            format!("nothing listens on TCP port {port} at this address")
        }
        Err(error) => {
            format!("TCP port {port} does not answer ({error}): check the container's own firewall")
        }
    };
    (connected.is_ok(), found)
}

/// The network namespace of a container of this host, by its name on the network or by what `weft attach` takes.
async fn namespace(report: &Report, from: &str) -> anyhow::Result<NetNs> {
    let addresses = addresses(report, from).unwrap_or_default();
    let docker = Docker::open().await.ok();
    let holds = report
        .holders()
        .find(|holder| addresses.contains(&holder.cidr.addr()));
    let held = match holds {
        Some(holder) => Container::of_id(&holder.container, docker.as_ref()).await,
        None => None,
    };
    let found = match (held, from.parse::<Target>()) {
        (Some(found), _) => Some(found),
        (None, Ok(target)) => Container::find(&target).await.ok(),
        (None, Err(_)) => None,
    };
    found.and_then(|found| found.ns).ok_or_else(|| {
        if addresses.is_empty() {
            unknown(from)
        } else {
            anyhow!("{from} does not run on this host: trace from the host it is on (`weft trace {from}` says which)")
        }
    })
}

/// How long a connection may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A port that nothing needs to listen on.
const DISCARD: u16 = 9;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sender_whose_interface_is_down_has_no_way() {
        if !weft_linux::has_net_admin() {
            return;
        }
        // Loopback is down in a fresh one, and there is nothing else.
        let ns = NetNs::create().unwrap();
        let own = IpAddr::from([127, 0, 0, 1]);
        let why = check_route(&ns, &[own], own).unwrap_err();
        assert!(why.contains("no route"), "{why}");
        assert_eq!(check_route(&NetNs::current().unwrap(), &[own], own), Ok(()));
    }

    #[test]
    fn steps_are_a_tree_of_hosts() {
        let mut trace = Trace::default();
        assert!(trace.add("host1", true, "a has 10.0.0.1") && trace.passes());
        trace.add("host2", true, "one");
        assert!(!trace.add("host2", false, "two") && !trace.passes());
        assert_eq!(
            trace.text(),
            "host1\n└ a has 10.0.0.1\nhost2\n├ one\n└ ✗ two\n"
        );
    }
}
