//! `weft check`: finds problems between the hosts of a network, from the status that each reports.
//!
//! `findings` is a pure function of the survey. One finding is one line: where, what, and what to do.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use weft_api::report::{Connection, ConnectionState};
use weft_api::survey::{Host, Silence, Survey};
use weft_settings::parse::{MIN_IPV6_MTU, duration, peer_name};

use crate::caller::{Caller, Done, Missing, verdict};
use crate::commands::launch::greeting::OPEN;
use crate::output::{Paint, count, joined, lines};

/// Check all hosts and their connections for problems
///
/// Asks every host for its connections, MTU, clock, names and warnings. Prints each problem on one line, with
/// its remedy. The exit code is 1 if there is any.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft check
  weft check --host host2             only what concerns host2
  weft check || mail -s weft admin    from cron")]
pub struct CheckArgs {
    /// Show only what concerns this host
    #[arg(long, value_name = "HOST")]
    pub host: Option<String>,
    /// Ask no other host: print this host's warnings, except that there is no password
    #[arg(long, conflicts_with_all = ["host", "every"])]
    pub local: bool,
    /// Repeat the check at this interval, such as 30s
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub every: Option<Duration>,
}

pub(super) async fn run(caller: &mut Caller, args: &CheckArgs) -> Done {
    if args.local {
        return local(caller).await;
    }
    loop {
        let mut outcome = survey(caller, args).await?;
        if !outcome.findings.is_empty() {
            // Let transient problems clear.
            tokio::time::sleep(RECHECK_DELAY).await;
            let before = std::mem::replace(&mut outcome, survey(caller, args).await?);
            outcome.findings.retain(|finding| before.findings.iter().any(|old| finding.is_again(old)));
        }
        caller.output.show(&outcome, Outcome::text)?;
        match args.every {
            Some(pause) => tokio::time::sleep(pause).await,
            None => return verdict(outcome.findings.is_empty()),
        }
    }
}

/// Prints this host's warnings.
pub(super) async fn local(caller: &mut Caller) -> Done {
    let mut warnings = caller.client.status().await?.warnings;
    warnings.retain(|warning| warning != OPEN);
    caller.show(&warnings, |warnings| lines(warnings))?;
    verdict(warnings.is_empty())
}

async fn survey(caller: &Caller, args: &CheckArgs) -> anyhow::Result<Outcome> {
    let survey = caller.client.survey().await?;
    let Some(host) = &args.host else {
        return Ok(Outcome::new(survey));
    };
    let missing = || {
        let text = format!("no host is called {host}: `weft host list` lists all hosts");
        Missing(text).into()
    };
    Outcome::about(survey, host).ok_or_else(missing)
}

/// One problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    /// The affected hosts.
    pub hosts: Vec<String>,
    /// What it is, and what to do about it.
    pub problem: String,
}

/// What was checked, and what was found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Outcome {
    /// How many hosts answered.
    pub hosts: usize,
    /// How many connections between them carry frames.
    pub links: usize,
    /// How many hosts run each version.
    pub versions: BTreeMap<String, usize>,
    /// The problems found.
    pub findings: Vec<Finding>,
}

impl Finding {
    /// Whether another check found the same problem, ignoring numbers such as times and sizes.
    pub(super) fn is_again(&self, other: &Self) -> bool {
        let words = |problem: &str| problem.replace(|c: char| c.is_ascii_digit(), "");
        self.hosts == other.hosts && words(&self.problem) == words(&other.problem)
    }
}

impl Outcome {
    /// Analyses a survey.
    pub(super) fn new(mut survey: Survey) -> Self {
        // Hosts answer in any order; sort them so that two checks can be compared.
        survey.hosts.sort_by(|a, b| (&a.nickname, a.name).cmp(&(&b.nickname, b.name)));
        let mut versions = BTreeMap::new();
        for host in &survey.hosts {
            *versions.entry(host.version.clone()).or_default() += 1;
        }
        Self {
            hosts: survey.hosts.len(),
            links: pairs(&survey.hosts).filter(|(a, b)| is_up(a, b)).count(),
            versions,
            findings: findings(&survey),
        }
    }

    /// The findings for one host, given by nickname or peer name; none if there is no such host.
    pub(super) fn about(survey: Survey, host: &str) -> Option<Self> {
        let silent = survey.silent.iter().map(|h| (h.name, &h.nickname));
        let known = survey.hosts.iter().map(|h| (h.name, &h.nickname));
        let name = peer_name(host).ok();
        let mut meant: Vec<String> = known
            .chain(silent)
            .filter(|(peer, nickname)| Some(*peer) == name || nickname.to_lowercase() == host.to_lowercase())
            .map(|(_, nickname)| nickname.clone())
            .collect();
        let is_known = !meant.is_empty();
        // Findings name hosts that never answered as well.
        meant.push(host.to_owned());
        let mut outcome = Self::new(survey);
        let is_about = |finding: &Finding| finding.hosts.iter().any(|host| meant.contains(host));
        outcome.findings.retain(is_about);
        (is_known || !outcome.findings.is_empty()).then_some(outcome)
    }

    /// The findings, a line each, and a last line that sums up.
    pub(super) fn text(&self, paint: Paint) -> String {
        let mut text = String::new();
        for Finding { hosts, problem } in &self.findings {
            text.push_str(&format!("{}: {problem}\n", paint.bad(&hosts.join(", "))));
        }
        let version = |(version, hosts)| match self.versions.len() {
            1 => format!("weft {version}"),
            _ => format!("weft {version} on {hosts}"),
        };
        let versions = joined(self.versions.iter().map(version), ", ");
        let (hosts, links) = (count(self.hosts, "host"), count(self.links, "link"));
        let seen = format!("{hosts}, {links}, {versions}");
        text + &match self.findings.len() {
            0 => format!("{}: {seen}\n", paint.good("all is well")),
            found => format!("{}: {seen}\n", paint.bad(&count(found, "problem"))),
        }
    }
}

/// All problems, the most serious first.
fn findings(survey: &Survey) -> Vec<Finding> {
    let hosts = &survey.hosts;
    let lost: Vec<Finding> = hosts.iter().flat_map(lost_targets).collect();
    let mut findings = Vec::new();
    // An isolated host that already reports why need not list every other host as missing.
    if hosts.len() > 1 || lost.is_empty() {
        let port = most(hosts.iter().map(|host| host.port)).unwrap_or_default();
        findings.extend(survey.silent.iter().map(|host| silent(host, port)));
    }
    if !survey.silent.is_empty() {
        findings.extend(turned_away(hosts));
    }
    findings.extend(pairs(hosts).filter_map(|(a, b)| between(a, b)));
    findings.extend(lost);
    findings.extend(mtus(hosts));
    findings.extend(clocks(hosts));
    findings.extend(names(hosts));
    findings.extend(hosts.iter().flat_map(waiting));
    findings.extend(warnings(hosts));
    findings
}

/// `port` is the port that the other hosts listen on.
fn silent(host: &weft_api::survey::Silent, port: u16) -> Finding {
    let name = match host.nickname.as_str() {
        "" => host.name.to_string(),
        nickname => nickname.to_owned(),
    };
    let problem = match host.why {
        // Scripts take the command from this line, so it keeps its spelling.
        Silence::Unreachable => format!(
            "unreachable: is weft running on it, and does its firewall let TCP and UDP port {port} in? If it is permanently gone: weft rmpeer {name}"
        ),
        Silence::TooOld => "its version does not support this query: upgrade weft there".to_owned(),
        Silence::NoAnswer => "connected, but it does not answer: look at its log".to_owned(),
    };
    let hosts = vec![name];
    Finding { hosts, problem }
}

/// Peers that tried to join and were refused: they may be among the missing hosts.
fn turned_away(hosts: &[Host]) -> impl Iterator<Item = Finding> {
    let mut refused = BTreeMap::<(IpAddr, &str), Vec<String>>::new();
    for host in hosts {
        let strangers = host
            .connections
            .iter()
            .filter(|c| c.state == ConnectionState::Failed && !c.outbound && c.peer.is_none() && !c.info.is_empty());
        for stranger in strangers {
            if let Ok(from) = stranger.address.parse::<SocketAddr>() {
                let by = refused.entry((from.ip(), &stranger.info)).or_default();
                if !by.contains(&host.nickname) {
                    by.push(host.nickname.clone());
                }
            }
        }
    }
    refused.into_iter().map(|((from, why), mut hosts)| {
        hosts.push(from.to_string());
        let problem = format!("{from} was refused: {why}");
        Finding { hosts, problem }
    })
}

/// Each pair of hosts once.
fn pairs(hosts: &[Host]) -> impl Iterator<Item = (&Host, &Host)> {
    hosts.iter().enumerate().flat_map(|(at, one)| hosts.iter().skip(at + 1).map(move |other| (one, other)))
}

/// The connections that one host has, or wants, with another.
fn links<'a>(from: &'a Host, to: &Host) -> impl Iterator<Item = &'a Connection> {
    let to = to.name;
    from.connections.iter().filter(move |c| c.peer == Some(to))
}

fn established<'a>(from: &'a Host, to: &Host) -> Option<&'a Connection> {
    links(from, to).find(|c| c.state == ConnectionState::Established)
}

fn is_up(a: &Host, b: &Host) -> bool {
    established(a, b).is_some() || established(b, a).is_some()
}

/// The problem between two hosts, if any. In a large mesh it is normal for most pairs to have no connection.
fn between(a: &Host, b: &Host) -> Option<Finding> {
    let problem = problem_between(a, b)?;
    let hosts = vec![a.nickname.clone(), b.nickname.clone()];
    Some(Finding { hosts, problem })
}

fn problem_between(a: &Host, b: &Host) -> Option<String> {
    if !is_up(a, b) {
        let all = links(a, b).chain(links(b, a));
        // The connection that got furthest is the most informative.
        let message =
            all.filter(|c| !c.info.is_empty() && !is_meant(&c.info)).min_by_key(|connection| connection.state)?;
        return Some(with_remedy(&message.info, b.port));
    }
    let up = [established(a, b), established(b, a)];
    let up = || up.iter().flatten();
    let wanted = a.mtu.min(b.mtu);
    if let Some(mtu) = up().filter_map(|c| c.mtu).min().filter(|mtu| *mtu < wanted) {
        let caveat = if mtu < MIN_IPV6_MTU { " unless containers use IPv6" } else { "" };
        return Some(format!(
            "packets of more than {mtu} bytes are split between them, because the path carries no longer ones: \
             fix its MTU, or launch all hosts with --mtu {mtu}{caveat}"
        ));
    }
    let info = up().map(|c| &c.info).find(|info| !info.is_empty())?;
    Some(with_remedy(info, b.port))
}

/// A connection's status text, with a remedy added if it lacks one.
fn with_remedy(info: &str, port: u16) -> String {
    if info.starts_with("waiting for a UDP heartbeat") {
        return format!("{info}: open UDP between them, both ways");
    }
    match info.strip_prefix("control over ") {
        Some(via) => format!(
            "neither can connect to the other by TCP, so they do it over {via}; frames go directly. Open TCP port {port} on one of them, unless both are behind a NAT"
        ),
        None => info.to_owned(),
    }
}

/// Whether a connection is absent on purpose.
fn is_meant(info: &str) -> bool {
    ["not needed any more", "connection limit reached"].iter().any(|meant| info.contains(meant))
}

/// A host's unconnected targets that lead to no known peer.
fn lost_targets(host: &Host) -> impl Iterator<Item = Finding> {
    host.targets
        .iter()
        .filter(|target| !target.connected && !target.ourselves && target.peer.is_none() && !target.info.is_empty())
        .map(|target| Finding {
            hosts: vec![host.nickname.clone(), target.target.clone()],
            problem: target.info.clone(),
        })
}

fn mtus(hosts: &[Host]) -> Option<Finding> {
    let usual = most(hosts.iter().map(|host| host.mtu))?;
    let others: Vec<&Host> = hosts.iter().filter(|host| host.mtu != usual).collect();
    let mtu = others.first()?.mtu;
    Some(Finding {
        hosts: others.iter().map(|host| host.nickname.clone()).collect(),
        problem: format!(
            "--mtu is {mtu} there and {usual} on the other hosts: large frames are lost; give all the same"
        ),
    })
}

/// Clocks that differ from the median.
fn clocks(hosts: &[Host]) -> impl Iterator<Item = Finding> {
    let mut ahead: Vec<i64> = hosts.iter().map(|host| host.ahead_ms).collect();
    ahead.sort_unstable();
    let middle = ahead.get(ahead.len() / 2).copied().unwrap_or_default();
    hosts.iter().filter_map(move |host| {
        let off = host.ahead_ms - middle;
        let side = if off > 0 { "ahead of" } else { "behind" };
        (off.abs() > MAX_SKEW_MS).then(|| Finding {
            hosts: vec![host.nickname.clone()],
            problem: format!(
                "its clock is {} s {side} the others: synchronise it, for example with chrony",
                off.abs() / 1000
            ),
        })
    })
}

fn names(hosts: &[Host]) -> Option<Finding> {
    let usual = most(hosts.iter().map(|host| host.names.as_str()))?;
    let others: Vec<String> =
        hosts.iter().filter(|host| host.names != usual).map(|host| host.nickname.clone()).collect();
    (!others.is_empty()).then(|| Finding {
        hosts: others,
        problem: "other names are known there than on the other hosts: compare `weft dns list`".to_owned(),
    })
}

/// The most common value.
fn most<T: Ord + Copy>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut counts = BTreeMap::<T, usize>::new();
    for value in values {
        *counts.entry(value).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(value, _)| value)
}

fn waiting(host: &Host) -> impl Iterator<Item = Finding> {
    host.pending.iter().map(|pending| Finding {
        hosts: vec![host.nickname.clone()],
        problem: format!("{} waits for {}: {}", pending.container.short(), pending.wants, pending.waits_for),
    })
}

/// The hosts' warnings, deduplicated.
fn warnings(hosts: &[Host]) -> Vec<Finding> {
    let mut message = BTreeMap::<&str, BTreeSet<&str>>::new();
    // An open network may be intentional, and `weft status` reports it; `mtus` covers the MTU warnings.
    let is_new = |warning: &&String| *warning != OPEN && !warning.contains(" has MTU ");
    for host in hosts {
        for warning in host.warnings.iter().filter(is_new) {
            message.entry(warning).or_default().insert(&host.nickname);
        }
    }
    message
        .into_iter()
        .map(|(warning, hosts)| Finding {
            hosts: hosts.into_iter().map(str::to_owned).collect(),
            problem: warning.to_owned(),
        })
        .collect()
}

/// The tolerated clock skew: slow responses can look like this much skew.
const MAX_SKEW_MS: i64 = 5000;

/// A problem counts only if it persists this long.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use weft_api::report::{Overlay, TargetStatus};
    use weft_api::survey::Silent;

    use super::*;
    use crate::testing::peer;

    fn host(n: u8, others: &[u8]) -> Host {
        Host {
            name: peer(n),
            nickname: format!("host{n}"),
            version: "0.2.0".to_owned(),
            time_ms: 0,
            ahead_ms: i64::from(n),
            mtu: 1376,
            port: 7000,
            connections: others.iter().map(|to| link(*to)).collect(),
            targets: Vec::new(),
            names: "00".to_owned(),
            pending: Vec::new(),
            warnings: Vec::new(),
        }
    }

    fn link(to: u8) -> Connection {
        Connection {
            outbound: true,
            address: format!("10.0.0.{to}:6783"),
            state: ConnectionState::Established,
            peer: Some(peer(to)),
            nickname: Some(format!("host{to}")),
            overlay: Some(Overlay::Udp),
            over_tcp: false,
            encrypted: None,
            cipher: None,
            rtt_us: Some(400),
            mtu: Some(1376),
            info: String::new(),
            retry_in_s: None,
        }
    }

    fn three() -> Survey {
        Survey { hosts: vec![host(1, &[2, 3]), host(2, &[1, 3]), host(3, &[1, 2])], silent: Vec::new() }
    }

    #[test]
    fn a_network_without_faults_is_one_line() {
        let outcome = Outcome::new(three());
        let expected = "all is well: 3 hosts, 3 links, weft 0.2.0\n";
        assert_eq!(outcome.text(Paint::Plain), expected);
    }

    /// What was done to a survey, the hosts that are named, and a word of the remedy.
    type Case = (fn(&mut Survey), &'static [&'static str], &'static str);

    #[test]
    fn each_fault_is_named_once_with_its_remedy() {
        let cases: &[Case] = &[
            (
                |s| {
                    s.hosts[0].connections[1].state = ConnectionState::Pending;
                    s.hosts[0].connections[1].info = "no UDP: open port 6783".to_owned();
                    s.hosts[2].connections.remove(0);
                },
                &["host1", "host3"],
                "open port 6783",
            ),
            (
                |s| s.hosts[1].connections[0].info = "control over host3".to_owned(),
                &["host1", "host2"],
                "Open TCP port 7000",
            ),
            (|s| s.hosts[1].connections[0].mtu = Some(900), &["host1", "host2"], "--mtu 900"),
            (|s| s.hosts[2].mtu = 1300, &["host3"], "--mtu is 1300"),
            (|s| s.hosts[0].ahead_ms = 95_003, &["host1"], "95 s ahead"),
            (|s| s.hosts[0].ahead_ms = -7_000, &["host1"], "7 s behind"),
            (|s| s.hosts[1].names = "01".to_owned(), &["host2"], "weft dns list"),
            (
                |s| {
                    for host in &mut s.hosts[1..] {
                        host.warnings.push("the disk is full".to_owned());
                    }
                },
                &["host2", "host3"],
                "the disk is full",
            ),
            (
                |s| {
                    s.silent.push(Silent { name: peer(9), nickname: "host9".to_owned(), why: Silence::Unreachable });
                },
                &["host9"],
                "port 7000 in? If it is permanently gone: weft rmpeer host9",
            ),
            (
                |s| {
                    s.hosts[0].targets.push(TargetStatus {
                        target: "h7".to_owned(),
                        connected: false,
                        dialling: false,
                        ourselves: false,
                        peer: None,
                        info: "the two passwords differ".to_owned(),
                    });
                },
                &["host1", "h7"],
                "passwords differ",
            ),
        ];
        for (fault, hosts, remedy) in cases {
            let mut survey = three();
            fault(&mut survey);
            let findings = findings(&survey);
            assert_eq!(findings.len(), 1, "{findings:?}");
            assert_eq!(findings[0].hosts, *hosts);
            assert!(findings[0].problem.contains(remedy), "{findings:?}");
            let about = |host| Some(Outcome::about(survey.clone(), host)?.findings.len());
            assert_eq!((about(hosts[0]), about("host8")), (Some(1), None));
        }
        for called in ["host1", "HOST1", &peer(1).to_string()] {
            let mut survey = three();
            survey.hosts[0].mtu = 1300;
            let outcome = Outcome::about(survey, called).unwrap();
            assert_eq!(outcome.findings.len(), 1, "{called}");
        }
    }

    #[test]
    fn a_second_look_finds_the_same_whoever_answers_first() {
        let mut survey = three();
        for (host, to) in [(0, 1), (1, 0)] {
            let connection = &mut survey.hosts[host].connections;
            let connection = connection.iter_mut().find(|c| c.peer == Some(peer(to + 1)));
            let connection = connection.unwrap();
            connection.state = ConnectionState::Pending;
            connection.info = format!("UDP heartbeat lost {to} s ago");
        }
        let one = Outcome::new(survey.clone()).findings;
        survey.hosts.reverse();
        let other = Outcome::new(survey).findings;
        assert_eq!(one.len(), 1);
        assert!(one[0].is_again(&other[0]), "{one:?} {other:?}");
    }

    #[test]
    fn who_was_refused_is_named_while_somebody_is_missed() {
        let mut survey = three();
        survey.hosts[0].connections.push(Connection {
            outbound: false,
            address: "10.0.0.9:40000".to_owned(),
            state: ConnectionState::Failed,
            peer: None,
            info: "wrong password".to_owned(),
            ..link(9)
        });
        assert_eq!(findings(&survey), []);
        survey.silent.push(Silent { name: peer(9), nickname: "host9".to_owned(), why: Silence::Unreachable });
        let found = findings(&survey);
        assert_eq!(found.len(), 2, "{found:?}");
        assert_eq!(found[1].problem, "10.0.0.9 was refused: wrong password");
    }

    #[test]
    fn hosts_without_a_connection_are_no_fault_in_a_large_mesh() {
        let mut survey = three();
        survey.hosts[0].connections.remove(1);
        survey.hosts[2].connections[0].state = ConnectionState::Failed;
        survey.hosts[2].connections[0].info = "not needed any more".to_owned();
        assert_eq!(findings(&survey), []);
    }
}
