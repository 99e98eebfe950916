//! `weft debug watch`: who talks to whom on this host's network, and whether it is answered.
//!
//! Frames are captured as they enter the host's bridges, from containers and from other hosts, so each is seen once,
//! whichever path it takes. The capture is outside the router's data path, and streams cost nothing.

mod flows;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::bail;
use clap::Args;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use weft_api::Client;
use weft_api::policy::TestPolicies;
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::{micros, ms, with_causes};

use crate::commands::capture::frames::{Detail, Frames};
use crate::commands::{ping, policy};
use crate::lookup::{Names, Resolved, host_instead_of_container_message};
use flows::{Flow, FlowKind, Flows, Verdict};

/// Show connections of this host's containers as they begin, and why any fail
///
/// Prints each connection, datagram and ping once it is answered or refused, or after three seconds without an
/// answer.
#[derive(Debug, Clone, Default, Args)]
#[command(after_help = "\
Examples:
  weft debug watch                everything on this host, until Ctrl-C
  weft debug watch --dropped db   what db does not answer, and why")]
pub struct WatchArgs {
    /// Show only traffic to or from these containers, services or addresses
    #[arg(value_name = "NAME|IP")]
    pub who: Vec<String>,
    /// Show only traffic to this port
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,
    /// Show only traffic that was refused or got no answer
    #[arg(long)]
    pub dropped: bool,
}

pub(super) async fn run(caller: &mut Caller, args: &WatchArgs) -> CommandResult {
    let output = &mut caller.output;
    watch(&caller.client, args, |seen| output.line(seen).is_ok()).await
}

/// A flow and its outcome: one line of `weft debug watch`.
#[derive(Debug, Clone, Serialize)]
pub struct FlowRecord {
    /// Unix time in milliseconds.
    time_ms: u64,
    from: String,
    to: String,
    /// The destination port; `None` for a ping and for address resolution.
    port: Option<u16>,
    protocol: FlowKind,
    /// `answered`, `refused` or `unanswered`.
    verdict: &'static str,
    /// Time until the reply, in microseconds.
    answer_us: Option<u64>,
    /// The reason why there was no reply.
    why: Option<String>,
}

impl FlowRecord {
    /// Returns whether the flow is a query that weft's resolver has answered.
    pub fn is_answered_query(&self) -> bool {
        self.to == RESOLVER && self.verdict == ANSWERED
    }
}

impl std::fmt::Display for FlowRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = self.time_ms / 1000 % 86_400;
        let hours = seconds / 3600;
        let minutes = seconds / 60 % 60;
        let what = match (self.protocol, self.port) {
            (FlowKind::Tcp, Some(port)) => format!("{}:{port}/tcp", self.to),
            (FlowKind::Udp, Some(port)) => format!("{}:{port}/udp", self.to),
            (FlowKind::Arp, _) => self.to.clone(),
            (_, _) => format!("{} ping", self.to),
        };
        write!(f, "{hours:02}:{minutes:02}:{:02}Z ", seconds % 60)?;
        write!(f, "{:<15} -> {what:<26} {}", self.from, self.verdict)?;
        if let Some(answer) = self.answer_us {
            write!(f, " in {}", ms(answer))?;
        }
        match &self.why {
            Some(why) => write!(f, ": {why}"),
            None => Ok(()),
        }
    }
}

/// Reports every new flow, until `show` signals that the reader is gone.
///
/// # Errors
/// The router does not answer, a name in `args` is unknown, or the bridges' ports cannot be captured.
pub async fn watch(client: &Client, args: &WatchArgs, mut show: impl FnMut(&FlowRecord) -> bool) -> anyhow::Result<()> {
    let mut known = Arc::new(Names::read(client).await?);
    let mut names = DisplayNames::of(&known);
    let mut who = addresses_of(&known, &args.who).await?;
    let mut frames = Frames::open(Detail::FlowHeaders, &known.report).await?;
    let mut flows = Flows::default();
    let mut diagnoses = JoinSet::new();

    let mut timeouts = interval(POLL_INTERVAL);
    timeouts.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut refresh = interval(NAMES_REFRESH_INTERVAL);
    refresh.set_missed_tick_behavior(MissedTickBehavior::Delay);
    refresh.reset();

    loop {
        let mut seen: Vec<FlowRecord> = Vec::new();
        tokio::select! {
            Some(frame) = frames.next() => {
                let found = flows
                    .handle(&frame.bytes, Instant::now())
                    .filter(|(flow, _)| is_wanted(flow, &who, args.port));
                seen.extend(found.map(|(flow, verdict)| names.record(&flow, verdict)));
            }
            Some(explained) = diagnoses.join_next() => seen.extend(explained),
            _ = refresh.tick() => {
                // A restarting router is back soon; keep using its last report until then.
                if let Ok(newer) = Names::read(client).await {
                    known = Arc::new(newer);
                    names = DisplayNames::of(&known);
                    // Containers get new addresses when they restart.
                    who = addresses_of(&known, &args.who).await.unwrap_or(who);
                    frames.update_ports(&known.report).await?;
                }
            }
            // On a busy host each wake-up takes a processor from the router.
            _ = timeouts.tick(), if !flows.is_empty() => {
                let timed_out = flows.handle_timeout(Instant::now());
                for flow in timed_out.iter().filter(|flow| is_wanted(flow, &who, args.port)) {
                    let unanswered = names.record(flow, Verdict::Unanswered);
                    // Cap the diagnoses, so that an address scan does not make the router explain every address.
                    if diagnoses.len() < MAX_CONCURRENT_DIAGNOSES {
                        diagnoses.spawn(explain(client.clone(), known.clone(), *flow, unanswered));
                    } else {
                        seen.push(unanswered);
                    }
                }
            }
        }
        if !seen.iter().filter(|record| !args.dropped || record.verdict != ANSWERED).all(&mut show) {
            return Ok(());
        }
    }
}

/// Finds out why there is no answer, as far as that can be done without sending anything as the container.
async fn explain(client: Client, names: Arc<Names>, flow: Flow, mut seen: FlowRecord) -> FlowRecord {
    let (from, _) = flow.from;
    let (to, _) = flow.to;
    let port = match flow.protocol {
        FlowKind::Tcp => Some(("tcp".to_owned(), flow.to.1)),
        FlowKind::Udp => Some(("udp".to_owned(), flow.to.1)),
        FlowKind::Ping | FlowKind::Arp => None,
    };
    let tested = client.test_policies(&TestPolicies { from, to, port }).await;
    let denied = tested.map_or_default(|tested| tested.denied);
    let is_inside = names.report.all_pools().any(|pool| pool.range.contains(to));
    seen.why = Some(if !denied.is_empty() && flow.protocol != FlowKind::Arp {
        policy::verdict(&denied)
    } else if !is_inside && names.container_at(to).is_none() {
        "it is not a container's address".to_owned()
    } else {
        match ping::address(&client, &names, to).await {
            Ok(_) => "the container is up and no policy denies it; `weft trace` finds where it is lost".to_owned(),
            Err(error) => with_causes(&error),
        }
    });
    seen
}

/// Returns the addresses of the named containers and services, including the backends of each service.
async fn addresses_of(names: &Names, who: &[String]) -> anyhow::Result<Vec<IpAddr>> {
    let mut all = Vec::new();
    for who in who {
        if who == RESOLVER
            && let Some(resolver) = names.report.network.dns
        {
            all.push(resolver.into());
            continue;
        }
        match names.find(&[], who).await? {
            Resolved::Addresses(addresses) => all.extend(addresses),
            Resolved::Service(service) => {
                all.extend(service.service.addresses.iter().map(|cidr| cidr.addr()));
                all.extend(&service.backends);
            }
            Resolved::Host(..) => bail!(host_instead_of_container_message(who)),
        }
    }
    Ok(all)
}

/// Returns whether a flow involves one of these addresses (any, if there are none) and this port.
fn is_wanted(flow: &Flow, who: &[IpAddr], port: Option<u16>) -> bool {
    let has_address = who.is_empty() || who.contains(&flow.from.0) || who.contains(&flow.to.0);
    has_address && port.is_none_or(|port| port == flow.to.1)
}

/// The name by which each address is shown.
#[derive(Debug, Default)]
struct DisplayNames(HashMap<IpAddr, String>);

impl DisplayNames {
    fn of(names: &Names) -> Self {
        // Later insertions win: the first DNS name of an address, then its container's name.
        let entries = names.report.dns.iter().flat_map(|dns| dns.entries.iter().rev());
        let mut display_names: HashMap<_, _> =
            entries.map(|entry| (entry.address, names.short_name(&entry.name))).collect();
        for container in names.containers.iter().filter(|container| !container.down && !container.names.is_empty()) {
            display_names.extend(container.addresses.iter().map(|addr| (*addr, container.name.clone())));
        }
        display_names.extend(names.report.network.dns.map(|dns| (dns.into(), RESOLVER.to_owned())));
        Self(display_names)
    }

    fn name_of(&self, addr: IpAddr) -> String {
        self.0.get(&addr).cloned().unwrap_or_else(|| addr.to_string())
    }

    fn record(&self, flow: &Flow, verdict: Verdict) -> FlowRecord {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let (verdict, answer_us) = match verdict {
            Verdict::Answered(after) => (ANSWERED, Some(micros(after))),
            Verdict::Refused => ("refused", None),
            Verdict::Unanswered => ("unanswered", None),
        };
        FlowRecord {
            time_ms: micros(now.unwrap_or_default()) / 1000,
            from: self.name_of(flow.from.0),
            to: self.name_of(flow.to.0),
            port: matches!(flow.protocol, FlowKind::Tcp | FlowKind::Udp).then_some(flow.to.1),
            protocol: flow.protocol,
            verdict,
            answer_us,
            why: None,
        }
    }
}

const ANSWERED: &str = "answered";
/// The display name of the resolver's address.
const RESOLVER: &str = "resolver";
/// The interval at which flows are checked for a missing reply.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval at which names and bridge ports are read again.
const NAMES_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of concurrent diagnoses.
const MAX_CONCURRENT_DIAGNOSES: usize = 8;

#[cfg(test)]
mod tests {
    use weft_status::testing::busy;

    use super::*;

    #[tokio::test]
    async fn a_container_to_watch_is_found_by_any_name_and_an_unknown_name_is_refused() {
        let mut report = busy();
        let dns = report.dns.as_mut().unwrap();
        let mut second = dns.entries[0].clone();
        second.name = format!("second.{}", dns.domain);
        let address = second.address;
        dns.entries.push(second);
        let names = Names { report, containers: Vec::new(), nodes: Default::default(), services: Vec::new() };
        for typed in ["second", "SECOND", "second.weft.local", &address.to_string()] {
            let found = addresses_of(&names, &[typed.to_owned()]).await.unwrap();
            assert!(found.contains(&address), "{typed}");
        }
        assert!(addresses_of(&names, &["no such".to_owned()]).await.is_err());
    }
}
