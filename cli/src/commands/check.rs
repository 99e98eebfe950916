//! `weft check`: finds problems between the hosts of a network, from the status that each reports.
//!
//! `findings` is a pure function of the survey. One finding is one line: where, what, and what to do.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use weft_api::codes::{Code, Diagnosis, SurveyWithCodes, WithCodes};
use weft_api::report::{Connection, ConnectionState};
use weft_api::survey::Silence;
use weft_settings::parse::{MIN_IPV6_MTU, duration, peer_name};

use crate::caller::{Caller, CommandResult, NotFoundError, fail_silently_unless};
use crate::output::{Paint, count, joined, lines};

type Host = WithCodes<weft_api::survey::Host>;

/// The words that end the advice to remove a host with the released spelling, which scripts take from the output. A
/// terminal does not show them.
const FOR_SCRIPTS: &str = "; for scripts: weft rmpeer";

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

pub(super) async fn run(caller: &mut Caller, args: &CheckArgs) -> CommandResult {
    if args.local {
        return local(caller).await;
    }
    loop {
        let mut outcome = survey(caller, args).await?;
        if !outcome.findings.is_empty() {
            // Let transient problems clear.
            tokio::time::sleep(RECHECK_DELAY).await;
            let before = std::mem::replace(&mut outcome, survey(caller, args).await?);
            outcome.findings.retain(|finding| before.findings.iter().any(|old| finding.is_same_problem(old)));
        }
        let is_terminal = caller.output.is_terminal();
        caller.output.show(&outcome, |outcome, paint| {
            let text = outcome.text(paint);
            if is_terminal { without_advice_for_scripts(&text) } else { text }
        })?;
        match args.every {
            Some(pause) => tokio::time::sleep(pause).await,
            None => return fail_silently_unless(outcome.findings.is_empty()),
        }
    }
}

fn without_advice_for_scripts(text: &str) -> String {
    lines(text.lines().map(|line| line.split_once(FOR_SCRIPTS).map_or(line, |(advice, _)| advice)))
}

/// Prints this host's warnings.
pub(super) async fn local(caller: &mut Caller) -> CommandResult {
    let report = caller.client.status_with_codes().await?;
    let warnings = report.diagnosed_warnings().filter(|(_, diagnosis)| diagnosis.code != Code::NoPassword);
    let warnings: Vec<String> = warnings.map(|(text, _)| text.to_owned()).collect();
    caller.show(&warnings, |warnings| lines(warnings))?;
    fail_silently_unless(warnings.is_empty())
}

async fn survey(caller: &Caller, args: &CheckArgs) -> anyhow::Result<CheckResult> {
    let survey = caller.client.survey_with_codes().await?;
    let Some(host) = &args.host else {
        return Ok(CheckResult::new(survey));
    };
    CheckResult::about(survey, host)
        .ok_or_else(|| NotFoundError(format!("no host is called {host}: `weft host list` lists all hosts")).into())
}

/// A problem that `weft check` has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    /// The affected hosts.
    pub hosts: Vec<String>,
    /// A description of the problem, with its remedy.
    pub problem: String,
    /// The code of the host's reason or warning that the finding repeats, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<Code>,
}

/// The result of `weft check`: the size of the network, and its problems.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct CheckResult {
    /// The number of hosts that answered.
    pub hosts: usize,
    /// The number of established links between the hosts that answered.
    pub links: usize,
    /// The number of hosts that run each version.
    pub versions: BTreeMap<String, usize>,
    /// The problems found.
    pub findings: Vec<Finding>,
}

impl Finding {
    /// Returns whether another check found the same problem, ignoring numbers such as times and sizes.
    pub(super) fn is_same_problem(&self, other: &Self) -> bool {
        self.hosts == other.hosts && without_digits(&self.problem) == without_digits(&other.problem)
    }
}

fn without_digits(text: &str) -> String {
    text.replace(|c: char| c.is_ascii_digit(), "")
}

impl CheckResult {
    /// Analyses a survey.
    pub(super) fn new(mut survey: SurveyWithCodes) -> Self {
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

    /// Analyses a survey and keeps the findings for one host, given by nickname or peer name; none if there is no such host.
    pub(super) fn about(survey: SurveyWithCodes, host: &str) -> Option<Self> {
        let silent = survey.silent.iter().map(|h| (h.name, &h.nickname));
        let known = survey.hosts.iter().map(|h| (h.name, &h.nickname));
        let name = peer_name(host).ok();
        let mut nicknames: Vec<String> = known
            .chain(silent)
            .filter(|(peer, nickname)| Some(*peer) == name || nickname.to_lowercase() == host.to_lowercase())
            .map(|(_, nickname)| nickname.clone())
            .collect();
        let is_known = !nicknames.is_empty();
        // Findings name hosts that never answered as well.
        nicknames.push(host.to_owned());
        let mut outcome = Self::new(survey);
        outcome.findings.retain(|finding| finding.hosts.iter().any(|host| nicknames.contains(host)));
        (is_known || !outcome.findings.is_empty()).then_some(outcome)
    }

    /// Formats the findings, one per line, followed by a summary line.
    pub(super) fn text(&self, paint: Paint) -> String {
        let mut text = String::new();
        for Finding { hosts, problem, .. } in &self.findings {
            text.push_str(&format!("{}: {problem}\n", paint.bad(&hosts.join(", "))));
        }
        let versions = self.versions.iter().map(|(version, hosts)| match self.versions.len() {
            1 => format!("weft {version}"),
            _ => format!("weft {version} on {hosts}"),
        });
        let totals =
            format!("{}, {}, {}", count(self.hosts, "host"), count(self.links, "link"), joined(versions, ", "));
        text + &match self.findings.len() {
            0 => format!("{}: {totals}\n", paint.good("all is well")),
            found => format!("{}: {totals}\n", paint.bad(&count(found, "problem"))),
        }
    }
}

/// Returns all problems that a survey shows, the most serious first.
fn findings(survey: &SurveyWithCodes) -> Vec<Finding> {
    let hosts = &survey.hosts;
    let lost: Vec<Finding> = hosts.iter().flat_map(|host| lost_targets(host, survey)).collect();
    let mut findings = Vec::new();
    // An isolated host that already reports why need not list every other host as missing.
    if hosts.len() > 1 || lost.is_empty() {
        let port = most_common(hosts.iter().map(|host| host.port)).unwrap_or_default();
        findings.extend(survey.silent.iter().map(|host| silent_host(host, survey.remedies.get(&host.name), port)));
    }
    if !survey.silent.is_empty() {
        findings.extend(refused_peers(hosts));
    }
    findings.extend(pairs(hosts).filter_map(|(a, b)| between(a, b)));
    findings.extend(lost);
    findings.extend(mtu_mismatch(hosts));
    findings.extend(clock_skews(hosts));
    findings.extend(dns_mismatch(hosts));
    findings.extend(object_mismatch(hosts));
    findings.extend(hosts.iter().flat_map(pending_allocations));
    findings.extend(warnings(hosts));
    findings
}

/// Describes a host that has not answered the survey. `port` is the port that the other hosts listen on.
fn silent_host(host: &weft_api::survey::Silent, remedy: Option<&String>, port: u16) -> Finding {
    let name = match host.nickname.as_str() {
        "" => host.name.to_string(),
        nickname => nickname.to_owned(),
    };
    let remedy = remedy.map_or_else(
        || format!("If it is permanently gone: weft host remove {name}"),
        |remedy| remedy.replacen("if", "If", 1),
    );
    let problem = match host.why {
        Silence::Unreachable => format!(
            "unreachable: is weft running on it, and does its firewall let TCP and UDP port {port} in? {remedy}{FOR_SCRIPTS} {name}"
        ),
        Silence::TooOld => "its version does not support this query: upgrade weft there".to_owned(),
        Silence::NoAnswer => "connected, but it does not answer: look at its log".to_owned(),
    };
    Finding { hosts: vec![name], problem, code: None }
}

/// Reports peers that tried to join and were refused: they may be among the missing hosts.
fn refused_peers(hosts: &[Host]) -> impl Iterator<Item = Finding> {
    let mut refused = BTreeMap::<(IpAddr, &str), Finding>::new();
    for host in hosts {
        let unknown_peers = host
            .diagnosed_connections()
            .filter(|(c, _)| c.state == ConnectionState::Failed && !c.outbound && c.peer.is_none());
        for (connection, diagnosis) in unknown_peers {
            let Ok(from) = connection.address.parse::<SocketAddr>() else {
                continue;
            };
            let finding = refused.entry((from.ip(), &connection.info)).or_insert_with(|| Finding {
                hosts: Vec::new(),
                problem: format!("{} was refused: {}", from.ip(), connection.info),
                code: Some(diagnosis.code),
            });
            if !finding.hosts.contains(&host.nickname) {
                finding.hosts.push(host.nickname.clone());
            }
        }
    }
    refused.into_iter().map(|((from, _), mut finding)| {
        finding.hosts.push(from.to_string());
        finding
    })
}

/// Returns each pair of hosts once.
fn pairs(hosts: &[Host]) -> impl Iterator<Item = (&Host, &Host)> {
    hosts.iter().enumerate().flat_map(|(index, a)| hosts.iter().skip(index + 1).map(move |b| (a, b)))
}

/// Returns the connections and connection attempts from one host to another that have a diagnosis.
fn reasons<'a>(from: &'a Host, to: &Host) -> impl Iterator<Item = (&'a Connection, Diagnosis)> + use<'a> {
    let to = to.name;
    from.diagnosed_connections().filter(move |(c, _)| c.peer == Some(to))
}

fn established<'a>(from: &'a Host, to: &Host) -> Option<&'a Connection> {
    from.connections.iter().find(|c| c.peer == Some(to.name) && c.state == ConnectionState::Established)
}

fn is_up(a: &Host, b: &Host) -> bool {
    established(a, b).is_some() || established(b, a).is_some()
}

/// Returns the problem between two hosts, if any. In a large mesh it is normal for most pairs to have no connection.
fn between(a: &Host, b: &Host) -> Option<Finding> {
    let (problem, code) = problem_between(a, b)?;
    Some(Finding { hosts: vec![a.nickname.clone(), b.nickname.clone()], problem, code })
}

fn problem_between(a: &Host, b: &Host) -> Option<(String, Option<Code>)> {
    let mut reasons = reasons(a, b).chain(reasons(b, a));
    let (connection, diagnosis) = if is_up(a, b) {
        if let Some(problem) = small_path_mtu(a, b) {
            return Some((problem, None));
        }
        reasons.find(|(connection, _)| connection.state == ConnectionState::Established)?
    } else {
        // These connections are absent on purpose.
        let faults = reasons.filter(|(_, diagnosis)| !matches!(diagnosis.code, Code::Unneeded | Code::Limit));
        // The connection that got furthest is the most informative.
        faults.min_by_key(|(connection, _)| connection.state)?
    };
    Some((with_remedy(&connection.info, &diagnosis, b.port), Some(diagnosis.code)))
}

fn small_path_mtu(a: &Host, b: &Host) -> Option<String> {
    let up = [established(a, b), established(b, a)];
    let mtu = up.iter().flatten().filter_map(|c| c.mtu).min().filter(|mtu| *mtu < a.mtu.min(b.mtu))?;
    let caveat = if mtu < MIN_IPV6_MTU { " unless containers use IPv6" } else { "" };
    Some(format!(
        "packets of more than {mtu} bytes are split between them, because the path carries no longer ones: \
         fix its MTU, or restart all hosts with --mtu {mtu}{caveat}"
    ))
}

/// Adds a remedy to a connection's `info`, for the two states that a single host cannot recognise as faults.
fn with_remedy(info: &str, diagnosis: &Diagnosis, port: u16) -> String {
    match (diagnosis.code, &diagnosis.host) {
        (Code::AwaitingHeartbeat, _) => format!("{info}: open UDP between them, both ways"),
        (Code::Relayed, Some(via)) => format!(
            "neither can connect to the other by TCP, so they do it over {via}; frames go directly. Open TCP port {port} on one of them, unless both are behind a NAT"
        ),
        _ => info.to_owned(),
    }
}

/// Reports a host's unconnected targets that have never answered, or that belong to a host that was removed.
fn lost_targets(host: &Host, survey: &SurveyWithCodes) -> Vec<Finding> {
    let surveyed: BTreeSet<_> =
        survey.hosts.iter().map(|host| host.name).chain(survey.silent.iter().map(|host| host.name)).collect();
    let mut findings = Vec::new();
    for (target, diagnosis) in host.diagnosed_targets().filter(|(target, _)| !target.connected && !target.ourselves) {
        let problem = match target.peer {
            None => target.info.clone(),
            Some(peer) if surveyed.contains(&peer) || survey.remedies.contains_key(&peer) => continue,
            Some(_) => format!(
                "{}; that host is gone, so run `weft host forget {}` on {}",
                target.info, target.target, host.nickname
            ),
        };
        findings.push(Finding {
            hosts: vec![host.nickname.clone(), target.target.clone()],
            problem,
            code: Some(diagnosis.code),
        });
    }
    findings
}

fn mtu_mismatch(hosts: &[Host]) -> Option<Finding> {
    let usual = most_common(hosts.iter().map(|host| host.mtu))?;
    let others: Vec<&Host> = hosts.iter().filter(|host| host.mtu != usual).collect();
    let mtu = others.first()?.mtu;
    Some(Finding {
        hosts: others.iter().map(|host| host.nickname.clone()).collect(),
        problem: format!(
            "--mtu is {mtu} there and {usual} on the other hosts: large frames are lost; give all the same"
        ),
        code: Some(Code::MtuDiffers),
    })
}

/// Reports the hosts whose clocks differ too much from the median.
fn clock_skews(hosts: &[Host]) -> impl Iterator<Item = Finding> {
    let mut ahead: Vec<i64> = hosts.iter().map(|host| host.ahead_ms).collect();
    ahead.sort_unstable();
    let median = ahead.get(ahead.len() / 2).copied().unwrap_or_default();
    hosts.iter().filter_map(move |host| {
        let skew_ms = host.ahead_ms - median;
        if skew_ms.abs() <= MAX_CLOCK_SKEW_MS {
            return None;
        }
        let side = if skew_ms > 0 { "ahead of" } else { "behind" };
        Some(Finding {
            hosts: vec![host.nickname.clone()],
            problem: format!(
                "its clock is {} s {side} the others: synchronise it, for example with chrony",
                skew_ms.abs() / 1000
            ),
            code: None,
        })
    })
}

/// Reports the hosts whose DNS entries differ from those of most hosts.
fn dns_mismatch(hosts: &[Host]) -> Option<Finding> {
    let usual = most_common(hosts.iter().map(|host| host.names.as_str()))?;
    let others: Vec<String> =
        hosts.iter().filter(|host| host.names != usual).map(|host| host.nickname.clone()).collect();
    if others.is_empty() {
        return None;
    }
    Some(Finding {
        hosts: others,
        problem: "other names are known there than on the other hosts: compare `weft dns list`".to_owned(),
        code: None,
    })
}

/// Reports the hosts whose policies, services or gateways differ from those of most hosts.
fn object_mismatch(hosts: &[Host]) -> Option<Finding> {
    let known = hosts.iter().filter_map(|host| Some((&host.nickname, host.codes.as_ref()?.objects.as_ref()?)));
    let usual = most_common(known.clone().map(|(_, checksum)| checksum))?;
    let others: Vec<String> = known.filter(|(_, checksum)| *checksum != usual).map(|(host, _)| host.clone()).collect();
    let problem = "other policies, services or gateways are in force there than on the other hosts: compare `weft policy list`, and apply what is missing again";
    (!others.is_empty()).then(|| Finding {
        hosts: others,
        problem: problem.to_owned(),
        code: Some(Code::ObjectMissing),
    })
}

/// Returns the most common value.
fn most_common<T: Ord + Copy>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut counts = BTreeMap::<T, usize>::new();
    for value in values {
        *counts.entry(value).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(value, _)| value)
}

fn pending_allocations(host: &Host) -> impl Iterator<Item = Finding> {
    host.pending.iter().map(|pending| Finding {
        hosts: vec![host.nickname.clone()],
        problem: format!("{} waits for {}: {}", pending.container.short(), pending.wants, pending.waits_for),
        code: None,
    })
}

/// Returns one finding for each distinct warning, with all hosts that report it.
fn warnings(hosts: &[Host]) -> Vec<Finding> {
    let mut by_text = BTreeMap::<&str, (Code, BTreeSet<&str>)>::new();
    for host in hosts {
        for (text, diagnosis) in host.diagnosed_warnings() {
            // An open network may be intentional, and `weft status` reports it; `mtu_mismatch` covers the MTU warnings.
            if !matches!(diagnosis.code, Code::NoPassword | Code::MtuDiffers) {
                let (code, hosts) = by_text.entry(text).or_insert((diagnosis.code, BTreeSet::new()));
                // `Other` is the last code, and the only one that a host of an earlier release may have for this text.
                *code = diagnosis.code.min(*code);
                hosts.insert(&host.nickname);
            }
        }
    }
    let findings = by_text.into_iter().map(|(text, (code, hosts))| Finding {
        hosts: hosts.into_iter().map(str::to_owned).collect(),
        problem: text.to_owned(),
        code: Some(code),
    });
    findings.collect()
}

/// The tolerated clock skew: slow responses can look like this much skew.
const MAX_CLOCK_SKEW_MS: i64 = 5000;

/// The delay before the second survey. Only problems that both surveys show are reported.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use weft_api::report::{Overlay, TargetStatus};
    use weft_api::survey::{Host, Silent, Survey};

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

    fn three() -> SurveyWithCodes {
        Survey { hosts: vec![host(1, &[2, 3]), host(2, &[1, 3]), host(3, &[1, 2])], silent: Vec::new() }.into()
    }

    #[test]
    fn a_terminal_gets_no_advice_for_scripts() {
        let host = Silent { name: peer(9), nickname: "host9".to_owned(), why: Silence::Unreachable };
        let text =
            without_advice_for_scripts(&format!("{}\nanother problem\n", silent_host(&host, None, 7000).problem));
        assert!(text.ends_with("gone: weft host remove host9\nanother problem\n"), "{text}");
    }

    #[test]
    fn a_network_without_faults_is_one_line() {
        let outcome = CheckResult::new(three());
        let expected = "all is well: 3 hosts, 3 links, weft 0.2.0\n";
        assert_eq!(outcome.text(Paint::Plain), expected);
    }

    /// A test case: a fault to inject into a survey, the hosts that the finding must name, and a part of its text.
    type Case = (fn(&mut SurveyWithCodes), &'static [&'static str], &'static str);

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
                "port 7000 in? If it is permanently gone: weft host remove host9; for scripts: weft rmpeer host9",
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
            let about = |host| Some(CheckResult::about(survey.clone(), host)?.findings.len());
            assert_eq!((about(hosts[0]), about("host8")), (Some(1), None));
        }
        for called in ["host1", "HOST1", &peer(1).to_string()] {
            let mut survey = three();
            survey.hosts[0].mtu = 1300;
            let outcome = CheckResult::about(survey, called).unwrap();
            assert_eq!(outcome.findings.len(), 1, "{called}");
        }
    }

    #[test]
    fn findings_do_not_depend_on_the_order_of_answers() {
        let mut survey = three();
        for (host, to) in [(0, 1), (1, 0)] {
            let connection = survey.hosts[host].connections.iter_mut().find(|c| c.peer == Some(peer(to + 1))).unwrap();
            connection.state = ConnectionState::Pending;
            connection.info = format!("UDP heartbeat lost {to} s ago");
        }
        let one = CheckResult::new(survey.clone()).findings;
        survey.hosts.reverse();
        let other = CheckResult::new(survey).findings;
        assert_eq!(one.len(), 1);
        assert!(one[0].is_same_problem(&other[0]), "{one:?} {other:?}");
    }

    #[test]
    fn refused_peer_is_reported_only_while_a_host_is_missing() {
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
    fn findings_use_diagnosis_codes_rather_than_message_texts() {
        let mut survey = three();
        let mut codes = weft_api::codes::Codes::default();
        codes.warnings = vec![Code::NoPassword.into(), Code::StateUnwritable.into()];
        codes.connections = vec![Some(Diagnosis::about(Code::Relayed, "host3")), None];
        survey.hosts[0].codes = Some(codes);
        survey.hosts[0].warnings = vec!["reworded".to_owned(), "the disk has MTU trouble".to_owned()];
        survey.hosts[0].connections[0].info = "reworded".to_owned();
        let found = findings(&survey);
        let codes: Vec<_> = found.iter().map(|finding| finding.code).collect();
        assert_eq!(codes, [Some(Code::Relayed), Some(Code::StateUnwritable)]);
        assert!(found[0].problem.contains("over host3"), "{found:?}");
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
