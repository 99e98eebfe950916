//! The problems of hosts that are missing, and of the links between the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use weft_api::codes::{Code, Diagnosis};
use weft_api::monitoring::{Problem, SubjectKind};
use weft_api::report::{Connection, ConnectionState};
use weft_api::survey::{Silence, Silent, Survey};
use weft_wire::PeerName;

use super::{Host, most_common, problem};
use crate::warning::MAX_NAMED;

/// The least MTU with which IPv6 works (RFC 8200).
const MIN_IPV6_MTU: u16 = 1280;
/// The codes with which a host that runs turns another away.
const REFUSALS: [Code; 7] = [
    Code::NotNamed,
    Code::Certificate,
    Code::WrongPassword,
    Code::PasswordOnOneSide,
    Code::OtherCluster,
    Code::Version,
    Code::RangeOverlap,
];
/// The codes of faults that a full line can feign.
const OF_FULL_LINES: [Code; 3] = [Code::Lossy, Code::UdpBlocked, Code::HeartbeatLost];

pub(super) fn problems(hosts: &[&Host], survey: &Survey) -> Vec<Problem> {
    if let [only] = hosts
        && only.diagnosed_warnings().any(|(_, diagnosis)| diagnosis.code == Code::InvalidCertificate)
    {
        return Vec::new();
    }
    let surveyed = hosts.iter().map(|host| host.name).chain(survey.silent.iter().map(|host| host.name));
    let known: BTreeSet<PeerName> = surveyed.chain(survey.remedies.keys().copied()).collect();
    let lost: Vec<Problem> = hosts.iter().flat_map(|host| lost_targets(host, &known, survey)).collect();
    let mut problems = Vec::new();
    // An isolated host that already reports why need not list every other host as missing.
    if hosts.len() > 1 || lost.is_empty() {
        let port = most_common(hosts.iter().map(|host| host.port)).unwrap_or_default();
        problems.extend(survey.silent.iter().map(|host| silent_host(host, survey, port)));
        problems.sort_by(|a, b| a.hosts.cmp(&b.hosts));
    }
    if !survey.silent.is_empty() {
        problems.extend(refused_peers(hosts));
    }
    problems.extend(pairs(hosts).filter_map(|(a, b)| between(a, b)));
    problems.extend(lost);
    problems
}

/// Describes a host that has not answered the survey. `port` is the port that the other hosts listen on.
fn silent_host(host: &Silent, survey: &Survey, port: u16) -> Problem {
    let name = if host.nickname.is_empty() { host.name.to_string() } else { host.nickname.clone() };
    let remedy = survey.remedies.get(&host.name).map_or_else(
        || format!("If it is permanently gone: weft host remove {name}"),
        |remedy| remedy.replacen("if", "If", 1),
    );
    let (code, text) = match host.why {
        Silence::Unreachable => (
            Code::HostDown,
            format!(
                "unreachable: is weft running on it, and does its firewall let TCP and UDP port {port} in? {}{}{remedy}",
                affected(host.name, survey),
                tried_addresses(host.name, survey)
            ),
        ),
        Silence::TooOld => (Code::Version, format!("it {}", weft_router::TOO_OLD)),
        Silence::NoAnswer => {
            let cause = full_line(survey.hosts.first()).unwrap_or_default();
            (
                Code::NoAnswer,
                format!("it does not answer: {cause}it may be overloaded, or have just lost its power or its network"),
            )
        }
    };
    problem(code, SubjectKind::Host.named(host.name), vec![name], text)
}

/// Returns a sentence about the services and gateways that miss a host, if any do.
fn affected(host: PeerName, survey: &Survey) -> String {
    let warnings = survey.hosts.iter().flat_map(|host| host.diagnosed_warnings());
    let caused = warnings.filter(|(_, diagnosis)| diagnosis.caused_by == Some(host));
    let objects: BTreeSet<String> = caused.filter_map(|(_, diagnosis)| Some(diagnosis.subject?.name)).collect();
    if objects.is_empty() {
        return String::new();
    }
    format!("This affects the {}. ", Vec::from_iter(objects.into_iter().take(MAX_NAMED)).join(", the "))
}

/// Returns a sentence about the addresses at which a host is tried, if any are known.
fn tried_addresses(host: PeerName, survey: &Survey) -> String {
    let addresses: Vec<_> = survey.addresses.get(&host).into_iter().flatten().map(|at| at.ip().to_string()).collect();
    if addresses.is_empty() {
        return String::new();
    }
    format!("If it is no longer at {}, run `weft host connect ADDRESS`. ", addresses.join(" or "))
}

/// Names the load of the busiest of these hosts as the first of two causes, if it could fill a line.
fn full_line<'a>(hosts: impl IntoIterator<Item = &'a Host>) -> Option<String> {
    let loads = hosts.into_iter().filter_map(|host| Some((&host.nickname, host.codes.load?)));
    let (host, load) = loads.max_by_key(|(_, load)| load.mbits).filter(|(_, load)| load.mbits > 0)?;
    Some(format!(
        "the link may be full, since {host} carries {} Mbit/s with {} % of the frames flooded, and `weft ps --traffic` there names the container; or else ",
        load.mbits, load.flooded_percent
    ))
}

/// Reports peers that tried to join and were refused: they may be among the missing hosts.
fn refused_peers(hosts: &[&Host]) -> Vec<Problem> {
    let mut refused = BTreeMap::new();
    for host in hosts {
        for (connection, diagnosis) in host.diagnosed_connections() {
            if connection.state != ConnectionState::Failed || connection.outbound || connection.peer.is_some() {
                continue;
            }
            let Ok(from) = connection.address.parse().map(|from: SocketAddr| from.ip().to_string()) else { continue };
            let text = format!("{from} was refused: {}", connection.info);
            let found = refused
                .entry((from.clone(), diagnosis.code))
                .or_insert_with(|| problem(diagnosis.code, SubjectKind::Address.named(&from), vec![from], text));
            if !found.hosts.contains(&host.nickname) {
                found.hosts.insert(found.hosts.len() - 1, host.nickname.clone());
            }
        }
    }
    refused.into_values().collect()
}

/// Returns each pair of hosts once, if either has a connection to the other or attempts one.
fn pairs<'a>(hosts: &[&'a Host]) -> impl Iterator<Item = (&'a Host, &'a Host)> + use<'a> {
    let by_name: BTreeMap<_, _> = hosts.iter().enumerate().map(|(index, host)| (host.name, (index, *host))).collect();
    let mut pairs = BTreeMap::new();
    for &(from, a) in by_name.values() {
        for &(to, b) in a.connections.iter().filter_map(|connection| by_name.get(&connection.peer?)) {
            if from != to {
                pairs.insert((from.min(to), from.max(to)), if from < to { (a, b) } else { (b, a) });
            }
        }
    }
    pairs.into_values()
}

/// Returns the connections and connection attempts from one host to another that have a diagnosis.
fn reasons<'a>(from: &'a Host, to: &Host) -> impl Iterator<Item = (&'a Connection, Diagnosis)> + use<'a> {
    let to = to.name;
    from.diagnosed_connections().filter(move |(c, _)| c.peer == Some(to))
}

fn established<'a>(from: &'a Host, to: &Host) -> Option<&'a Connection> {
    from.connections.iter().find(|c| c.peer == Some(to.name) && c.state == ConnectionState::Established)
}

/// Returns the problem between two hosts, if any.
fn between(a: &Host, b: &Host) -> Option<Problem> {
    let (code, text) = small_path_mtu(a, b).map(|text| (Code::PathMtu, text)).or_else(|| fault_between(a, b))?;
    let link = SubjectKind::Link.named(format!("{} {}", a.name, b.name));
    Some(problem(code, link, vec![a.nickname.clone(), b.nickname.clone()], text))
}

fn fault_between(a: &Host, b: &Host) -> Option<(Code, String)> {
    let mut reasons = reasons(a, b).chain(reasons(b, a));
    let (connection, diagnosis) = if established(a, b).or(established(b, a)).is_some() {
        reasons.find(|(connection, _)| connection.state == ConnectionState::Established)?
    } else {
        // These connections are absent on purpose.
        let faults = reasons.filter(|(_, diagnosis)| !matches!(diagnosis.code, Code::Unneeded | Code::Limit));
        // The connection that got furthest is the most informative.
        faults.min_by_key(|(connection, _)| connection.state)?
    };
    let cause = if OF_FULL_LINES.contains(&diagnosis.code) { full_line([a, b]) } else { None };
    Some((diagnosis.code, cause.unwrap_or_default() + &with_remedy(&connection.info, &diagnosis, b.port)))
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

/// Reports a host's targets that have never answered, that belong to no `known` host, or that keep it out.
fn lost_targets(host: &Host, known: &BTreeSet<PeerName>, survey: &Survey) -> Vec<Problem> {
    let is_alone = survey.hosts.len() == 1;
    let mut problems = Vec::new();
    for (target, diagnosis) in host.diagnosed_targets().filter(|(target, _)| !target.connected && !target.ourselves) {
        let text = match target.peer {
            None if REFUSALS.contains(&diagnosis.exact()) => target.info.clone(),
            // It may be the only way to the hosts of the roster, which are named as down.
            None if is_alone && !survey.remedies.is_empty() => continue,
            None => format!("{}; if no host is there: weft host forget {}", target.info, target.target),
            Some(_) if is_alone && REFUSALS.contains(&diagnosis.exact()) => target.info.clone(),
            Some(peer) if known.contains(&peer) => continue,
            Some(_) => format!(
                "{}; that host is gone, so run `weft host forget {}` on {}",
                target.info, target.target, host.nickname
            ),
        };
        let hosts = vec![host.nickname.clone(), target.target.clone()];
        let link = SubjectKind::Link.named(format!("{} {}", host.name, target.target));
        problems.push(problem(diagnosis.exact(), link, hosts, text));
    }
    problems
}
