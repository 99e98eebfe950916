//! The text of `weft status` and its parts: pure functions of the report.
//!
//! Labels, columns and wording follow Weave Net where it has them, since scripts parse them. Anything that weft adds
//! goes on separate lines or in trailing columns.
#![forbid(unsafe_code)]

mod lines;
pub mod terminal;
#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod testing;

use std::collections::BTreeSet;
use std::fmt::{Display, Write};

use weft_api::ContainerId;
use weft_api::endpoint::Owner;
use weft_api::report::{
    Connection, ConnectionState, Dns, Encryption, Ipam, Link, Mac, Peer, Reach, Reclaim, Report, Router,
};
use weft_attach::Target;
use weft_terminal::output::{self, Paint, joined, lines};
use weft_wire::PeerName;

pub use self::lines::Lines;

/// Formats the output of `weft status` for a pipe: a one-line summary, then each section.
pub fn overview(report: &Report, paint: Paint) -> String {
    let mut text = Lines::default();
    text.0.push_str(&headline(report, paint));
    text.blank();
    text.line("Version", &report.version);
    router(&mut text, &report.router, paint);
    for ipam in report.all_pools() {
        ipam_section(&mut text, ipam, paint);
    }
    if let Some(dns) = &report.dns {
        dns_section(&mut text, dns);
    }
    text.service("network");
    text.line("Bridge", &report.network.bridge);
    text.line("MTU", report.network.mtu);
    if let Some(kubernetes) = &report.kubernetes {
        text.service("kubernetes");
        text.line("Server", &kubernetes.server);
        text.line("Node", format!("{}, one of {}", kubernetes.node, kubernetes.nodes));
        text.line("Policies", kubernetes.policies);
    }
    if !report.warnings.is_empty() {
        text.blank();
    }
    for warning in &report.warnings {
        text.line("Warning", paint.fair(warning));
    }
    text.blank();
    text.0
}

/// Counts the containers that hold addresses on this host.
fn container_count(report: &Report) -> usize {
    let containers: BTreeSet<&ContainerId> = report
        .holders()
        .map(|holder| &holder.container)
        // The host itself and gateways hold addresses, too.
        .filter(|id| !id.as_str().starts_with("weft:") && Owner::of(id.as_str()) != Owner::DockerReserved)
        .collect();
    containers.len()
}

/// Formats the summary line, with the numbers of connected peers and of containers.
fn headline(report: &Report, paint: Paint) -> String {
    let others: Vec<Reach> =
        report.router.hosts().map(|(.., reach)| reach).filter(|reach| *reach != Reach::Us).collect();
    let known = others.len();
    let reached = others.iter().filter(|reach| **reach != Reach::Unreachable).count();

    let peers = match known {
        0 => "no other peers".to_owned(),
        known => format!("{reached} of {known} peers connected"),
    };
    let containers = output::count(container_count(report), "container");
    let line = format!("weft is up: {peers}, {containers}");
    let line = if reached == known { paint.good(&line) } else { paint.fair(&line) };
    line + "\n"
}

/// Formats the addresses that the router dials, one per line, as the operator gave them.
pub fn targets(targets: &[String]) -> String {
    lines(targets)
}

/// Formats the connections, one per line.
pub fn connections(connections: &[Connection], paint: Paint) -> String {
    lines(connections.iter().map(|c| connection(c, paint)))
}

/// Formats each peer, with its links indented below it.
pub fn peers(peers: &[Peer], paint: Paint) -> String {
    let mut text = String::new();
    for peer in peers {
        text += &lines([peer_line(peer, peers, paint)]);
        text += &lines(peer.links.iter().map(|link| format!("   {}", link_line(link))));
    }
    text
}

/// Formats the MAC table, one entry per line: MAC, host, source of the entry, age in seconds and IP addresses.
pub fn macs(macs: &[Mac]) -> String {
    lines(macs.iter().map(|entry| {
        let who = name_and_nickname(&entry.peer, &entry.nickname);
        let age = format!("{}s", entry.age_s);
        let addresses = joined(&entry.addresses, " ");
        let line = format!("{} {who:<37} {:<10} {age:>5} {addresses}", entry.mac, entry.known);
        line.trim_end().to_owned()
    }))
}

/// Formats the DNS records, one per line: name without the domain, address, container, origin.
pub fn names(dns: &Dns) -> String {
    let domain = format!(".{}", dns.domain);
    lines(dns.entries.iter().map(|entry| {
        let name = entry.name.strip_suffix(&domain).unwrap_or(&entry.name);
        let address = entry.address.to_string();
        let container = weft_settings::weave::displayed_id(entry.container.short());
        format!("{name:<12} {address:<15} {container:<12} {}", entry.origin)
    }))
}

/// Formats each pool's owners and pending requests; every pool but the default one gets a heading.
pub fn pools(report: &Report, paint: Paint) -> String {
    let mut text = String::new();
    for ipam in report.all_pools() {
        if report.ipam.as_ref() != Some(ipam) {
            let _ = writeln!(text, "{}: {}", ipam.range, ipam.status);
        }
        text.push_str(&addresses(ipam, paint));
    }
    text
}

/// Returns a line for each peer that owns a share of the pool.
pub fn owners(ipam: &Ipam, paint: Paint) -> impl Iterator<Item = String> {
    ipam.owners.iter().enumerate().map(move |(i, owner)| {
        let who = name_and_nickname(&owner.peer, &owner.nickname);
        let share = percent(owner.permille);
        let info = match (i, owner.reachable) {
            (0, _) => format!("({} active)", ipam.active),
            (_, true) => String::new(),
            (_, false) => paint.bad("- unreachable!"),
        };
        let count = count(owner.addresses);
        let line = format!("{who:<37} {count:>8} IPs ({share} of total) {info}");
        line.trim_end().to_owned()
    })
}

/// Formats one pool: each owner's share, then pending requests, then conflicts.
pub fn addresses(ipam: &Ipam, paint: Paint) -> String {
    let notes = pool_notes(ipam, paint, &|peer, nickname| name_and_nickname(peer, nickname));
    lines(owners(ipam, paint).chain(notes))
}

/// A function that formats a peer, given its name and nickname.
type PeerFormatter<'a> = &'a dyn Fn(&PeerName, &str) -> String;

/// Returns the lines about a pool's pending requests, conflicts, electors and takeovers.
pub fn pool_notes(ipam: &Ipam, paint: Paint, format_peer: PeerFormatter<'_>) -> Vec<String> {
    let pending = ipam.pending.iter().map(|pending| {
        let label = paint.fair("pending:");
        let who = pending.container.short();
        format!("{label} {who} wants {}: {}", pending.wants, pending.waits_for)
    });
    let conflicts = ipam.conflicts.iter().map(|conflict| {
        let label = paint.bad("conflict:");
        let who = conflict.container.short();
        let cidr = conflict.cidr;
        let holder = format_peer(&conflict.holder, &conflict.nickname);
        let remedy = new_address(&conflict.container, &cidr);
        format!("{label} {who} is cut off, its address {cidr} belongs to a container at {holder}: {remedy}")
    });
    let reclaims = ipam.reclaims.iter();
    pending
        .chain(conflicts)
        .chain(electors(ipam, paint, format_peer))
        .chain(reclaims.map(|gone| reclaim(gone, paint, format_peer)))
        .collect()
}

/// Returns a line that lists the electors, and a warning line if this peer has no lease.
fn electors(ipam: &Ipam, paint: Paint, format_peer: PeerFormatter<'_>) -> Vec<String> {
    if ipam.electors.is_empty() {
        return Vec::new();
    }
    let electors = ipam.electors.iter().map(|elector| {
        let who = format_peer(&elector.peer, &elector.nickname);
        match (elector.reachable, elector.refuses, elector.acked_s) {
            (false, _, _) => format!("{who} {}", paint.bad("unreachable")),
            (true, true, _) => format!("{who} {}", paint.bad("refuses")),
            (true, false, Some(age)) => format!("{who} acknowledged {} ago", span(age)),
            (true, false, None) => who,
        }
    });
    let mut text = vec![format!("electors: {}", joined(electors, ", "))];
    if ipam.fenced {
        let warning = "no lease: too few electors acknowledged what this peer owns, so it gives out no new \
                     address (`weft host remove` for electors that are gone for good)";
        text.push(paint.fair(warning));
    }
    text
}

fn reclaim(reclaim: &Reclaim, paint: Paint, format_peer: PeerFormatter<'_>) -> String {
    let who = format_peer(&reclaim.peer, &reclaim.nickname);
    let label = paint.fair("reclaim:");
    let silent = span(reclaim.silent_s);
    let when = match (reclaim.quorum, reclaim.left_s) {
        (true, 0) => "its addresses are being taken over".to_owned(),
        (true, left) => format!("its addresses are taken over in {}", span(left)),
        (false, _) => "too few electors are here to take it over: `weft host remove` if it is gone for good".to_owned(),
    };
    format!("{label} {who} silent for {silent}, {when}")
}

/// Formats a duration in its two largest units, such as `3m20s`.
pub fn span(seconds: u64) -> String {
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    match (hours, minutes) {
        (0, 0) => format!("{seconds}s"),
        (0, _) => format!("{minutes}m{}s", seconds % 60),
        (_, _) => format!("{hours}h{}m", minutes % 60),
    }
}

fn router(text: &mut Lines, router: &Router, paint: Paint) {
    let encryption = match router.encryption {
        Encryption::Enabled if router.certificates => "enabled (certificates)".to_owned(),
        Encryption::Enabled => router.encryption.to_string(),
        Encryption::Open => paint.bad(&router.encryption.to_string()),
    };
    text.service("router");
    text.line("Protocol", &router.protocol);
    text.line("Name", name_and_nickname(&router.name, &router.nickname));
    text.line("Encryption", encryption);
    text.line("Cluster", &router.cluster);
    mesh_lines(text, router);
}

/// Appends the end of the router's section, which `weave status` has too.
pub fn mesh_lines(text: &mut Lines, router: &Router) {
    text.line("PeerDiscovery", enabled(router.discovery));
    text.line("Targets", router.targets.len());
    text.line("Connections", counted_connections(&router.connections));
    text.line("Peers", counted_peers(&router.peers));
    text.line("TrustedSubnets", or_none(&router.trusted_subnets));
}

/// Returns Weave Net's word for a feature that is on or off.
pub const fn enabled(is_on: bool) -> &'static str {
    if is_on { "enabled" } else { "disabled" }
}

/// Appends the beginning of a pool's section, which `weave status` has too.
pub fn pool_lines(text: &mut Lines, ipam: &Ipam) {
    text.service("ipam");
    text.line("Status", &ipam.status);
    text.line("Range", ipam.range);
    text.line("DefaultSubnet", ipam.default_subnet);
}

fn ipam_section(text: &mut Lines, ipam: &Ipam, paint: Paint) {
    pool_lines(text, ipam);
    if !ipam.pending.is_empty() {
        let pending = format!("{} (see `weft network ranges`)", ipam.pending.len());
        text.line("Pending", paint.fair(&pending));
    }
    if !ipam.conflicts.is_empty() {
        let conflicts = format!("{} (see `weft network ranges`)", ipam.conflicts.len());
        text.line("Conflicts", paint.bad(&conflicts));
    }
}

fn dns_section(text: &mut Lines, dns: &Dns) {
    text.service("dns");
    text.line("Domain", &dns.domain);
    text.line("Address", or_none(&dns.addresses));
    resolver_lines(text, dns);
}

/// Appends the end of the DNS section, which `weave status` has too.
pub fn resolver_lines(text: &mut Lines, dns: &Dns) {
    let upstream: Vec<String> = dns.upstream.iter().map(server).collect();
    text.line("Upstream", or_none(&upstream));
    text.line("TTL", dns.ttl);
    text.line("Entries", dns.entries.len());
}

/// Formats a server, omitting the default port.
fn server(addr: &std::net::SocketAddr) -> String {
    if addr.port() == 53 { addr.ip().to_string() } else { addr.to_string() }
}

/// Counts connections by state, as in `3 (2 established, 1 failed)`. Zero counts are omitted.
fn counted_connections(connections: &[Connection]) -> String {
    let mut counts = Vec::new();
    for state in ConnectionState::ALL {
        let count = connections.iter().filter(|connection| connection.state == state).count();
        if count > 0 {
            counts.push(format!("{count} {state}"));
        }
    }
    if counts.is_empty() {
        return "0".to_owned();
    }
    format!("{} ({})", connections.len(), counts.join(", "))
}

/// Counts peers and the links that they report, as in `3 (with 6 established, 1 pending connections)`.
fn counted_peers(peers: &[Peer]) -> String {
    let mut counts = Vec::new();
    for (established, label) in [(true, "established"), (false, "pending")] {
        let count = peers.iter().flat_map(|peer| &peer.links).filter(|link| link.established == established).count();
        if count > 0 {
            counts.push(format!("{count} {label}"));
        }
    }
    if counts.is_empty() {
        return peers.len().to_string();
    }
    format!("{} (with {} connections)", peers.len(), counts.join(", "))
}

fn connection(connection: &Connection, paint: Paint) -> String {
    let arrow = arrow(connection.outbound);
    let padded = format!("{:<11}", connection.state);
    let state = match connection.state {
        ConnectionState::Established => paint.good(&padded),
        ConnectionState::Pending | ConnectionState::Connecting => paint.fair(&padded),
        ConnectionState::Failed | ConnectionState::Retrying => paint.bad(&padded),
    };
    let line = format!("{arrow} {:<21} {state} {}", connection.address, info(connection));
    line.trim_end().to_owned()
}

/// Formats the details of a connection, besides its state.
pub fn info(connection: &Connection) -> String {
    match connection.state {
        ConnectionState::Established | ConnectionState::Pending => open_connection_info(connection),
        ConnectionState::Failed | ConnectionState::Retrying => closed_connection_info(connection),
        ConnectionState::Connecting => connection.info.clone(),
    }
}

/// Describes an open connection: `encrypted   udp    name(nickname) mtu=1376 rtt=0.4ms cipher=aegis-256`
fn open_connection_info(connection: &Connection) -> String {
    let mut text = String::new();
    // Encryption and overlay are unknown until there are keys.
    let has_keys = connection.state == ConnectionState::Established || connection.encrypted.is_some();
    let overlay = if has_keys { connection.overlay } else { None };
    if let Some(overlay) = overlay {
        let sealed = if connection.encrypted.is_some() { "encrypted" } else { "unencrypted" };
        let overlay = if connection.over_tcp { "tcp" } else { overlay.label() };
        text.push_str(&format!("{sealed:<11} {overlay:<6} "));
    }
    text.extend(other_end(connection));
    if let Some(mtu) = connection.mtu {
        text.push_str(&format!(" mtu={mtu}"));
    }
    if let Some(rtt) = connection.rtt_us {
        text.push_str(&format!(" rtt={}.{:03}ms", rtt / 1000, rtt % 1000));
    }
    if let Some(cipher) = &connection.cipher {
        text.push_str(&format!(" cipher={cipher}"));
    }
    if !connection.info.is_empty() {
        text.push_str(&format!(" {}", connection.info));
    }
    text.trim_start().to_owned()
}

/// Describes a closed connection: its peer, the reason, and the time of the next attempt.
fn closed_connection_info(connection: &Connection) -> String {
    let retry = match (connection.retry_in_s, connection.outbound, connection.state) {
        (Some(seconds), _, _) => format!(", retry: in {seconds}s"),
        (None, true, ConnectionState::Failed) => ", retry: never".to_owned(),
        // The peer is being dialled right now.
        (None, true, _) => ", retry: now".to_owned(),
        // The peer that dialled us may reconnect; we do not know its address.
        (None, false, _) => String::new(),
    };
    let peer = other_end(connection).map_or_default(|peer| peer + " ");
    format!("{peer}{}{retry}", connection.info)
}

fn other_end(connection: &Connection) -> Option<String> {
    let nickname = connection.nickname.as_deref().unwrap_or_default();
    connection.peer.map(|peer| name_and_nickname(&peer, nickname))
}

fn peer_line(peer: &Peer, peers: &[Peer], paint: Paint) -> String {
    let who = name_and_nickname(&peer.name, &peer.nickname);
    match peer.reachable {
        Reach::Us | Reach::Direct => who,
        Reach::Via(hop) => {
            let known = peers.iter().find(|peer| peer.name == hop);
            let nickname = known.map_or_default(|peer| peer.nickname.as_str());
            format!("{who} via {}", name_and_nickname(&hop, nickname))
        }
        Reach::Unreachable => format!("{who} {}", paint.bad("unreachable")),
    }
}

fn link_line(link: &Link) -> String {
    let arrow = arrow(link.outbound);
    let who = name_and_nickname(&link.peer, &link.nickname);
    let state = if link.established { "established" } else { "pending" };
    format!("{arrow} {:<21} {who:<37} {state}", link.address)
}

const fn arrow(outbound: bool) -> &'static str {
    if outbound { "->" } else { "<-" }
}

fn name_and_nickname(peer: &impl Display, nickname: &str) -> String {
    format!("{peer}({nickname})")
}

/// Returns the commands that give a new address to a container that lost its own.
fn new_address(container: &ContainerId, cidr: &impl Display) -> String {
    if container.as_str() == ContainerId::EXPOSE {
        return format!("weft detach --host {cidr}; weft attach --host");
    }
    match Target::of_id(container) {
        Some(target) => format!("weft attach {target}; weft detach {cidr} {target}"),
        None if Owner::of(container.as_str()) == Owner::DockerAddress => {
            "docker restart NAME (the container with that address)".to_owned()
        }
        None => "recreate the container".to_owned(),
    }
}

/// Formats a percentage with one decimal, as Weave Net printed it: `05.3%`.
fn percent(permille: u16) -> String {
    format!("{:02}.{}%", permille / 10, permille % 10)
}

/// Formats a number of addresses, in scientific notation if it is huge, as in IPv6 ranges. The router's counts saturate
/// at 64 bits.
pub fn count(addresses: u64) -> String {
    match addresses {
        u64::MAX => "2^64+".to_owned(),
        0..1_000_000_000_000 => addresses.to_string(),
        _ => format!("{:.2e}", addresses as f64),
    }
}

fn or_none<T: Display>(items: &[T]) -> String {
    if items.is_empty() {
        return "none".to_owned();
    }
    joined(items, ", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_snapshot, busy, fresh};

    #[test]
    fn overview_of_a_fresh_router_matches_its_snapshot() {
        assert_snapshot("status-fresh.txt", &overview(&fresh(), Paint::Plain));
    }

    #[test]
    fn overview_of_a_busy_router_matches_its_snapshot() {
        assert_snapshot("status-busy.txt", &overview(&busy(), Paint::Plain));
    }

    #[test]
    fn status_sections_of_a_busy_router_match_their_snapshots() {
        let Report { router, ipam, dns, .. } = busy();
        assert_snapshot("status-targets.txt", &targets(&router.targets));
        let shown = connections(&router.connections, Paint::Plain);
        assert_snapshot("status-connections.txt", &shown);
        assert_snapshot("status-peers.txt", &peers(&router.peers, Paint::Plain));
        assert_snapshot("status-macs.txt", &macs(&router.macs));
        assert_snapshot("status-ipam.txt", &addresses(&ipam.unwrap(), Paint::Plain));
        assert_snapshot("status-dns.txt", &names(&dns.unwrap()));
    }

    #[test]
    fn coloured_status_differs_only_by_escape_codes() {
        let report = busy();
        let coloured = overview(&report, Paint::Colour)
            + &connections(&report.router.connections, Paint::Colour)
            + &peers(&report.router.peers, Paint::Colour);
        let plain = overview(&report, Paint::Plain)
            + &connections(&report.router.connections, Paint::Plain)
            + &peers(&report.router.peers, Paint::Plain);
        assert_ne!(coloured, plain);
        let mut bare = coloured;
        for mark in ["\x1b[31m", "\x1b[32m", "\x1b[33m", "\x1b[0m"] {
            bare = bare.replace(mark, "");
        }
        assert_eq!(bare, plain);
    }

    #[test]
    fn address_conflict_remedy_fits_the_kind_of_container() {
        for (container, remedy) in [
            ("weft:expose", "weft detach --host 10.32.0.9/12; weft attach --host"),
            ("netns:/run/netns/c1", "weft attach netns:c1; weft detach 10.32.0.9/12 netns:c1"),
            ("docker:5be1c07d", "docker restart NAME (the container with that address)"),
        ] {
            let container = ContainerId::new(container).unwrap();
            assert_eq!(new_address(&container, &"10.32.0.9/12"), remedy);
        }
    }

    #[test]
    fn percentages_have_one_decimal_and_huge_counts_use_exponents() {
        assert_eq!(percent(333), "33.3%");
        assert_eq!(percent(1000), "100.0%");
        assert_eq!(percent(50), "05.0%");
        assert_eq!(percent(0), "00.0%");
        assert_eq!(count(1 << 32), "4294967296");
        assert_eq!(count(1 << 63), "9.22e18");
        assert_eq!(count(u64::MAX), "2^64+");
    }
}
