//! Prometheus metrics: every metric's name, help and labels in one table.
//!
//! Values are read at scrape time, from the report that `weft status` shows and from the data plane's counters. Nothing
//! is counted twice, and the hot path does not depend on this file.

mod activity;
mod denials;
mod format;
mod weave;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};
use weft_api::Report;
use weft_api::gateway::GatewayInfo;
use weft_api::monitoring::ContainerTraffic;
use weft_api::report::{ConnectionState, Known, Overlay, Owner, Reach};
use weft_api::roster::{HostRole, Roster};
use weft_api::service::ServiceStatus;
use weft_api::trust::Trust;
use weft_dataplane::{Counters, PerWorker, Traffic};
use weft_peer::DatapathChanges;
use weft_rules::Tracker;
use weft_wire::PeerName;

pub(crate) use self::denials::{Denials, Totals};
pub(crate) use self::format::Format;
use crate::resolver::Outcome;

/// The most neighbours that get series of their own. With `--conn-limit 0` there may be thousands.
const MAX_PEER_SERIES: usize = 256;

type Labels = Vec<(&'static str, String)>;

/// Counters that are not part of the report.
pub(crate) struct Counts<'a> {
    pub(crate) data: &'a PerWorker<Counters>,
    /// The totals of each connection.
    pub(crate) traffic: Vec<(PeerName, Traffic)>,
    /// Connections that ended after they were established.
    pub(crate) terminations: u64,
    /// Pieces of relayed connections that neighbours sent too many of.
    pub(crate) relayed_dropped: u64,
    /// Connections closed before their handshake was done, because too many came.
    pub(crate) rejected_handshakes: u64,
    /// The longest turn of the event loop lately.
    pub(crate) longest_turn: Duration,
    pub(crate) gossip: weft_gossip::Counters,
    /// The peers and peer entries that were ignored because a limit was reached, by limit.
    pub(crate) left_out: [(&'static str, u64); 3],
    /// The number of times that frames to a peer changed their datapath.
    pub(crate) datapath_changes: DatapathChanges,
    /// The usage of the tables of tracked flows, in percent.
    pub(crate) tracking: [(Tracker, u8); 2],
    /// Whether `/ready` succeeds.
    pub(crate) is_ready: bool,
    /// Admins, revocations and invitations.
    pub(crate) trust: Trust,
    pub(crate) roster: Roster,
    /// The number of DNS queries by outcome; empty without a resolver.
    pub(crate) queries: Vec<(Outcome, u64)>,
}

/// The services, gateways and policy counters, which are collected outside the event loop.
pub(crate) struct Deployed {
    pub(crate) services: Vec<ServiceStatus>,
    pub(crate) gateways: Vec<GatewayInfo>,
    pub(crate) denied: Totals,
    pub(crate) traffic: Vec<ContainerTraffic>,
}

/// Renders all metrics as OpenMetrics text.
pub(crate) fn render(report: &Report, counts: &Counts<'_>, deployed: &Deployed) -> String {
    let mut page = Page::new("weft");
    page.gauges("build_info", "The router's version", "version", [(&report.version, 1)]);
    objects(&mut page, report, deployed);
    activity::problems(&mut page, &report.problems);
    activity::traffic(&mut page, &deployed.traffic);
    neighbours(&mut page, report, &counts.traffic);
    mesh(&mut page, report, counts.terminations);
    page.gauge(
        "ready",
        "1 while containers get addresses and reach other hosts, as /ready says",
        usize::from(counts.is_ready),
    );
    page.counter(
        "relayed_dropped",
        "Relayed messages and control data dropped because of overload",
        counts.relayed_dropped,
    );
    page.counter(
        "connections_turned_away",
        "Control connections closed during their handshake because of overload",
        counts.rejected_handshakes,
    );
    page.0.register_with_unit(
        "event_loop_longest_turn",
        "The longest turn of the event loop in the last minute or two",
        Unit::Seconds,
        ConstGauge::new(counts.longest_turn.as_secs_f64()),
    );
    tracking(&mut page, counts.tracking);
    gossip(&mut page, &counts.gossip, counts.left_out);
    fastdp(&mut page, report, counts.datapath_changes);
    data_path(&mut page, counts.data);
    if report.all_pools().next().is_some() {
        ipam(&mut page, report);
    }
    if counts.trust.network.is_some() {
        certificates(&mut page, &counts.trust, &counts.roster);
    }
    if let Some(own) = own_names(report) {
        page.gauge("dns_entries", "Names of containers of this host", own);
    }
    page.counters(
        "dns_queries",
        "DNS queries, by how they ended",
        "outcome",
        counts.queries.iter().map(|(outcome, n)| (outcome.label(), *n)),
    );
    if let Some(kubernetes) = &report.kubernetes {
        let current = kubernetes.current.iter();
        page.gauges(
            "kubernetes_current",
            "Whether the watch of these Kubernetes objects is up to date",
            "kind",
            current.map(|(kind, is_current)| (kind, usize::from(*is_current))),
        );
    }
    if let Some(bytes) = resident() {
        page.gauge("process_resident_memory_bytes", "Memory in use", bytes);
    }
    let mut text = page.text();
    if weft_settings::weave::uses_weave_names(&report.network.bridge) {
        let weave_page = weave::page(report, counts.terminations);
        text = text.trim_end_matches(END).to_owned() + &weave_page.text();
    }
    text
}

/// The last line of a page.
const END: &str = "# EOF\n";

fn certificates(page: &mut Page, trust: &Trust, roster: &Roster) {
    let by_role = HostRole::ALL.map(|role| (role, roster.hosts.iter().filter(|host| host.role == role).count()));
    page.gauges("roster_hosts", "Hosts that may connect, up or down", "role", by_role);
    let holders = roster.hosts.iter().filter(|host| host.holds_key).count();
    page.gauge("roster_key_holders", "Hosts that have saved the network key", holders);
    page.gauge("roster_revoked", "Hosts that an operator has revoked", trust.revoked.len());
    page.gauge("invitations_open", "Invitations that can be redeemed", trust.invitations.len());
    page.gauge("network_keys", "Network keys that this host trusts", roster.network_keys.len());
}

fn objects(page: &mut Page, report: &Report, deployed: &Deployed) {
    page.gauges(
        "service_backends",
        "Healthy containers that a service sends connections to",
        "service",
        deployed.services.iter().map(|status| (&status.service.name, status.backend_count())),
    );
    let active_hosts =
        deployed.gateways.iter().map(|info| (&info.gateway.name, info.carrier.as_ref().map(|host| host.peer)));
    page.gauges(
        "gateway_active",
        "1 while a gateway has an active host",
        "gateway",
        active_hosts.clone().map(|(name, host)| (name, u8::from(host.is_some()))),
    );
    page.gauges(
        "gateway_local",
        "1 while this host is the active host of a gateway",
        "gateway",
        active_hosts.map(|(name, host)| (name, u8::from(host == Some(report.router.name)))),
    );
    page.gauge("policies", "Network policies in force", report.policies);
    let denied = deployed.denied.iter().map(|((policy, direction), packets)| {
        (vec![("policy", policy.clone()), ("direction", direction.clone())], *packets)
    });
    page.labelled_counters(
        "policy_denied_packets",
        "Packets that this host dropped, for each policy that isolates the container",
        denied,
    );
}

fn neighbours(page: &mut Page, report: &Report, traffic: &[(PeerName, Traffic)]) {
    let router = &report.router;
    let labels = |peer: PeerName| vec![("peer", router.host_name(peer)), ("id", peer.to_string())];
    let traffic: Vec<_> = traffic.iter().take(MAX_PEER_SERIES).map(|(peer, totals)| (labels(*peer), totals)).collect();
    let mut counter = |name, help, value: fn(&Traffic) -> u64| {
        let series = traffic.iter();
        page.labelled_counters(name, help, series.map(|(labels, totals)| (labels.clone(), value(totals))));
    };
    counter("peer_sent_bytes", "Encrypted bytes sent to a neighbour", |totals| totals.sent_bytes);
    counter("peer_received_bytes", "Encrypted bytes received from a neighbour", |totals| totals.received_bytes);
    counter("peer_received_packets", "Encrypted packets received from a neighbour", |totals| totals.received_packets);
    counter("peer_lost_packets", "Encrypted packets of a neighbour that did not arrive", |totals| totals.lost_packets);
    let round_trips = Family::<Labels, Gauge<f64, AtomicU64>>::default();
    let measured = router.connections.iter().filter_map(|connection| connection.peer.zip(connection.rtt_us));
    for (peer, micros) in measured.take(MAX_PEER_SERIES) {
        round_trips.get_or_create(&labels(peer)).set(micros as f64 / 1e6);
    }
    page.0.register("peer_rtt_seconds", "Round trip of the last heartbeat to a neighbour", round_trips);
}

fn mesh(page: &mut Page, report: &Report, terminations: u64) {
    let router = &report.router;

    page.gauges(
        "connections",
        "Connections to other peers by state",
        "state",
        ConnectionState::ALL
            .map(|state| (state, router.connections.iter().filter(|connection| connection.state == state).count())),
    );
    page.counter("connection_terminations", "Connections that ended after they were established", terminations);
    let lost = router.hosts().filter(|(.., reach)| *reach == Reach::Unreachable).count();
    let reached = router.hosts().count() - lost;
    page.gauges(
        "peers",
        "Hosts of the network, this one included",
        "state",
        [("reachable", reached), ("unreachable", lost)],
    );

    page.gauges(
        "macs",
        "Entries of the MAC table, by how they are known",
        "known",
        Known::ALL.map(|known| (known, router.macs.iter().filter(|mac| mac.known == known).count())),
    );
    page.gauge("warnings", "Warnings that `weft status` lists", report.warnings.len());
}

fn tracking(page: &mut Page, usage: [(Tracker, u8); 2]) {
    let shares = Family::<Labels, Gauge<f64, AtomicU64>>::default();
    for (tracker, percent) in usage {
        let labels = vec![("of", tracker.label().to_owned())];
        shares.get_or_create(&labels).set(f64::from(percent) / 100.0);
    }
    page.0.register(
        "conntrack_usage_ratio",
        "How full the table of tracked flows is, of the host and of its fullest container",
        shares,
    );
}

fn gossip(page: &mut Page, counters: &weft_gossip::Counters, over_limit: [(&'static str, u64); 3]) {
    page.counter("gossip_sent_bytes", "Bytes of gossip messages to neighbours", counters.bytes);
    page.counters(
        "gossip_messages",
        "Gossip messages, by outcome",
        "outcome",
        [
            ("sent", counters.sent),
            ("received", counters.received),
            ("throttled", counters.throttled),
            ("undecodable", counters.undecodable),
        ],
    );
    let left_out = [("refused", counters.refused), ("ignored", counters.ignored)];
    page.counters(
        "gossip_entries_left_out",
        "Gossip entries rejected, by reason",
        "reason",
        left_out.into_iter().chain(over_limit),
    );
}

fn fastdp(page: &mut Page, report: &Report, changes: DatapathChanges) {
    let connections = report.router.connections.iter();
    let by_kernel = connections.filter(|connection| connection.overlay == Some(Overlay::Fastdp));
    page.gauge("fastdp_connections", "Connections whose frames the kernel carries", by_kernel.count());
    page.counters(
        "carrier_changes",
        "Switches between the fast and the encrypted datapath, by new datapath",
        "carrier",
        [("fastdp", changes.to_kernel), ("sealed", changes.to_router)],
    );
}

fn data_path(page: &mut Page, counters: &PerWorker<Counters>) {
    for (name, help, value) in [
        ("frames_captured", "Frames taken from local containers", counters.total(|all| &all.frames_captured)),
        ("frames_injected", "Frames given to local containers", counters.total(|all| &all.frames_injected)),
        (
            "frames_flooded",
            "Broadcast and multicast frames, sent or received",
            counters.total(|all| &all.frames_flooded),
        ),
        ("frames_relayed", "Frames passed on for other peers", counters.total(|all| &all.frames_relayed)),
        (
            "questions_answered",
            "ARP requests and neighbour solicitations answered for containers of other hosts",
            counters.total(|all| &all.arp_replies),
        ),
        ("datagrams_sent", "Sealed datagrams sent", counters.total(|all| &all.datagrams_sent)),
        ("datagrams_received", "Datagrams received, valid or not", counters.total(|all| &all.datagrams_received)),
        (
            "frames_split",
            "Frames fragmented because they were too long for a path",
            counters.total(|all| &all.frames_fragmented),
        ),
        ("frames_joined", "Frames reassembled from fragments", counters.total(|all| &all.frames_reassembled)),
        ("pieces_repaired", "Lost datagrams that were rebuilt from parity", counters.total(|all| &all.pieces_repaired)),
        (
            "big_tcp_packets",
            "Packets that were delivered to containers in place of several TCP super-frames",
            counters.total(|all| &all.big_tcp_packets),
        ),
        (
            "trains_refused",
            "Times datagrams meant for one system call had to be sent one by one",
            counters.total(|all| &all.gso_fallbacks),
        ),
    ] {
        page.counter(name, help, value);
    }
    for (name, help, value) in [
        ("captured", "Bytes of frames taken from local containers", counters.total(|all| &all.bytes_captured)),
        ("injected", "Bytes of frames given to local containers", counters.total(|all| &all.bytes_injected)),
    ] {
        let bytes = ConstCounter::new(value);
        page.0.register_with_unit(name, help, Unit::Bytes, bytes);
    }
    page.counters(
        "drops",
        "Frames and datagrams dropped, by reason",
        "reason",
        counters.drops().map(|(reason, n)| (reason.label(), n)),
    );
    let by_worker = counters.workers().enumerate().flat_map(|(worker, own)| {
        [("captured", &own.frames_captured), ("injected", &own.frames_injected)].map(|(direction, frames)| {
            (vec![("worker", worker.to_string()), ("direction", direction.to_owned())], frames.load(Ordering::Relaxed))
        })
    });
    page.labelled_counters(
        "worker_frames",
        "Frames of local containers, by the thread that moved them",
        by_worker.filter(|(_, frames)| *frames > 0),
    );
}

fn ipam(page: &mut Page, report: &Report) {
    page.gauge(
        "ipam_active_addresses",
        "Addresses given to containers of this host",
        report.all_pools().map(|pool| pool.active).sum::<u64>(),
    );
    page.gauge(
        "ipam_pending_requests",
        "Address requests that wait",
        report.all_pools().flat_map(|pool| &pool.pending).count(),
    );
    page.gauge(
        "ipam_conflicts",
        "Containers cut off because another holds their address",
        report.all_pools().flat_map(|pool| &pool.conflicts).count(),
    );
    let owners = report.all_pools().flat_map(|pool| &pool.owners);
    let unreachable: Vec<_> = owners.filter(|owner| !owner.reachable).collect();
    page.gauge(
        "ipam_unreachable_addresses",
        "Addresses owned by peers that cannot be reached",
        addresses(unreachable.iter().copied()),
    );
    let unreachable: BTreeSet<_> = unreachable.iter().map(|owner| owner.peer).collect();
    page.gauge("ipam_unreachable_owners", "Peers that own addresses and cannot be reached", unreachable.len());
}

/// Returns the number of names of this host's containers, or `None` without DNS.
fn own_names(report: &Report) -> Option<usize> {
    let entries = report.dns.as_ref()?.entries.iter();
    Some(entries.filter(|entry| entry.origin == report.router.name).count())
}

/// Returns the resident memory in bytes. The kernel counts it in kilobytes whatever the page size.
fn resident() -> Option<usize> {
    let kilobytes = procfs::process::Process::myself().ok()?.status().ok()?.vmrss?;
    usize::try_from(kilobytes * 1024).ok()
}

/// Metrics whose names have one prefix.
struct Page(Registry);

impl Page {
    fn new(prefix: &str) -> Self {
        Self(Registry::with_prefix(prefix))
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        self.0.register(name, help, ConstGauge::new(number(value)));
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.0.register(name, help, ConstCounter::new(value));
    }

    /// Registers one gauge for each value of one label.
    fn gauges(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        counts: impl IntoIterator<Item = (impl ToString, impl TryInto<i64>)>,
    ) {
        let family = Family::<Labels, Gauge>::default();
        for (value, count) in counts {
            let labels = vec![(label, value.to_string())];
            family.get_or_create(&labels).set(number(count));
        }
        self.0.register(name, help, family);
    }

    /// Registers one counter for each value of one label.
    fn counters<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        counts: impl IntoIterator<Item = (&'a str, u64)>,
    ) {
        let series = counts.into_iter().map(|(value, count)| (vec![(label, value.to_owned())], count));
        self.labelled_counters(name, help, series);
    }

    /// Registers one counter for each set of labels.
    fn labelled_counters(&mut self, name: &str, help: &str, series: impl Iterator<Item = (Labels, u64)>) {
        let family = Family::<Labels, Counter>::default();
        for (labels, count) in series {
            family.get_or_create(&labels).inc_by(count);
        }
        self.0.register(name, help, family);
    }

    fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a `String` does not fail. Should it ever, an empty page is better than half of one.
        match encode(&mut text, &self.0) {
            Ok(()) => text,
            Err(_) => END.to_owned(),
        }
    }
}

/// Returns the number of addresses that these peers own together. One peer's share of an IPv6 pool alone can fill 64
/// bits.
fn addresses<'a>(owners: impl Iterator<Item = &'a Owner>) -> u128 {
    owners.map(|owner| u128::from(owner.addresses)).sum()
}

fn number(value: impl TryInto<i64>) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_of_large_pools_add_up_without_overflow() {
        let owner = Owner {
            peer: weft_wire::PeerName::from_bytes([2; 6]),
            nickname: String::new(),
            addresses: u64::MAX,
            permille: 500,
            reachable: false,
        };
        assert_eq!(number(addresses([&owner, &owner].into_iter())), i64::MAX);
    }

    #[test]
    fn special_characters_in_a_label_are_escaped() {
        let mut page = Page::new("weft");
        page.gauges("x", "Help", "peer", [("a\"\\\nb", 1)]);
        assert!(page.text().contains(r#"weft_x{peer="a\"\\\nb"} 1"#), "{}", page.text());
    }

    #[test]
    fn memory_is_counted_without_knowing_the_size_of_a_page() {
        assert!(resident().unwrap() > 1 << 20);
    }
}
