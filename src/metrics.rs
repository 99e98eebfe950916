//! What Prometheus is told: every metric's name, help and labels in one table.
//!
//! The numbers are read when somebody asks, from the same report that `weft status` shows and from
//! the data plane's counters; nothing is counted twice, and the hot path knows nothing of this file.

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
use weft_api::report::{ConnectionState, Ipam, Known, Overlay, Reach};

use crate::resolver::Outcome;
use weft_dataplane::Counters;

/// How often frames to some peer changed their datapath.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Changes {
    pub(crate) to_kernel: u64,
    pub(crate) to_router: u64,
}

type Labels = Vec<(&'static str, String)>;

/// What is counted outside of the report.
pub(crate) struct Counts<'a> {
    pub(crate) data: &'a Counters,
    /// Connections that ended after they were established.
    pub(crate) terminations: u64,
    /// Pieces of relayed connections that neighbours sent too many of.
    pub(crate) relayed_dropped: u64,
    /// Connections closed before their handshake was done, because too many came.
    pub(crate) turned_away: u64,
    /// The longest turn of the event loop lately.
    pub(crate) longest_turn: Duration,
    pub(crate) gossip: weft_gossip::Counters,
    /// Peers and words of theirs that there was no room for, by which bound.
    pub(crate) left_out: [(&'static str, u64); 3],
    /// How often frames to a peer changed their datapath.
    pub(crate) datapath_changes: Changes,
    /// Whether `/ready` says so.
    pub(crate) is_ready: bool,
    /// How DNS queries ended; none without a resolver.
    pub(crate) queries: Vec<(Outcome, u64)>,
}

/// All metrics in OpenMetrics text.
pub(crate) fn render(report: &Report, counts: &Counts<'_>) -> String {
    let mut registry = Registry::with_prefix("weft");
    mesh(&mut registry, report, counts.terminations);
    gauge(
        &mut registry,
        "ready",
        "1 while containers get addresses and reach other hosts, as /ready says",
        usize::from(counts.is_ready),
    );
    counter(
        &mut registry,
        "relayed_dropped",
        "Messages between peers, and pieces of control connections between them, that were dropped because too many came",
        counts.relayed_dropped,
    );
    counter(
        &mut registry,
        "connections_turned_away",
        "Control connections that were closed before their handshake was done, because too many came",
        counts.turned_away,
    );
    registry.register_with_unit(
        "event_loop_longest_turn",
        "How long neighbours, names and commands had to wait for the router at most, in the last minute or two",
        Unit::Seconds,
        ConstGauge::new(counts.longest_turn.as_secs_f64()),
    );
    gossip(&mut registry, &counts.gossip, counts.left_out);
    fastdp(&mut registry, report, counts.datapath_changes);
    data_path(&mut registry, counts.data);
    services(&mut registry, report);
    let queries = counts
        .queries
        .iter()
        .map(|(outcome, count)| (outcome.label(), *count));
    by_label(
        &mut registry,
        "dns_queries",
        "DNS queries, by how they ended",
        "outcome",
        queries,
    );
    if let Some(kubernetes) = &report.kubernetes {
        let current = Family::<Labels, Gauge>::default();
        for (kind, is_current) in &kubernetes.current {
            let kind = vec![("kind", kind.clone())];
            current.get_or_create(&kind).set((*is_current).into());
        }
        registry.register(
            "kubernetes_current",
            "Whether what is known of these objects of the Kubernetes API server is how they are now",
            current,
        );
    }
    process(&mut registry);
    let mut text = written(&registry);
    if weft_cli::weave_name::is_heir(&report.network.bridge) {
        let theirs = weave::registry(report, counts.terminations);
        text = text.trim_end_matches(END).to_owned() + &written(&theirs);
    }
    text
}

/// The last line of a page.
const END: &str = "# EOF\n";

fn written(registry: &Registry) -> String {
    let mut text = String::new();
    // Writing to a String does not fail; should it ever, say so rather than show half a page.
    match encode(&mut text, registry) {
        Ok(()) => text,
        Err(_) => END.to_owned(),
    }
}

fn mesh(registry: &mut Registry, report: &Report, terminations: u64) {
    let connections = Family::<Labels, Gauge>::default();
    for state in ConnectionState::ALL {
        let count = report
            .router
            .connections
            .iter()
            .filter(|c| c.state == state)
            .count();
        connections
            .get_or_create(&vec![("state", state.to_string())])
            .set(number(count));
    }
    registry.register(
        "connections",
        "Connections to other peers by state",
        connections,
    );
    counter(
        registry,
        "connection_terminations",
        "Connections that ended after they were established",
        terminations,
    );
    let peers = Family::<Labels, Gauge>::default();
    for (label, reachable) in [("reachable", true), ("unreachable", false)] {
        let is = |reach: Reach| (reach != Reach::Unreachable) == reachable;
        let count = report
            .router
            .peers
            .iter()
            .filter(|p| is(p.reachable))
            .count();
        peers
            .get_or_create(&vec![("state", label.to_owned())])
            .set(number(count));
    }
    registry.register("peers", "Known peers, ourselves among them", peers);
    let macs = Family::<Labels, Gauge>::default();
    for known in Known::ALL {
        let count = report.router.macs.iter().filter(|m| m.known == known);
        macs.get_or_create(&vec![("known", known.to_string())])
            .set(number(count.count()));
    }
    registry.register(
        "macs",
        "Entries of the MAC table, by how they are known",
        macs,
    );
    gauge(
        registry,
        "warnings",
        "Things somebody should look at, as `weft status` lists them",
        report.warnings.len(),
    );
}

fn gossip(
    registry: &mut Registry,
    counters: &weft_gossip::Counters,
    beyond: [(&'static str, u64); 3],
) {
    counter(
        registry,
        "gossip_sent_bytes",
        "Bytes of gossip messages to neighbours",
        counters.bytes,
    );
    let messages = [
        ("sent", counters.sent),
        ("received", counters.received),
        ("throttled", counters.throttled),
        ("undecodable", counters.undecodable),
    ];
    by_label(
        registry,
        "gossip_messages",
        "Gossip messages, by what became of them",
        "outcome",
        messages.into_iter(),
    );
    let left_out = [("refused", counters.refused), ("ignored", counters.ignored)];
    by_label(
        registry,
        "gossip_entries_left_out",
        "Parts of gossip not taken over, by why",
        "reason",
        left_out.into_iter().chain(beyond),
    );
}

fn fastdp(registry: &mut Registry, report: &Report, changes: Changes) {
    let connections = report.router.connections.iter();
    gauge(
        registry,
        "fastdp_connections",
        "Connections whose frames the kernel carries",
        connections
            .filter(|c| c.overlay == Some(Overlay::Fastdp))
            .count(),
    );
    by_label(
        registry,
        "carrier_changes",
        "Times that frames to a peer began to go by the kernel, or sealed again, by which of the two",
        "carrier",
        [("fastdp", changes.to_kernel), ("sealed", changes.to_router)].into_iter(),
    );
}

fn data_path(registry: &mut Registry, counters: &Counters) {
    let read = |value: &AtomicU64| value.load(Ordering::Relaxed);
    for (name, help, value) in [
        (
            "frames_captured",
            "Frames taken from local containers",
            &counters.frames_captured,
        ),
        (
            "frames_injected",
            "Frames given to local containers",
            &counters.frames_injected,
        ),
        (
            "frames_relayed",
            "Frames passed on for other peers",
            &counters.frames_relayed,
        ),
        (
            "questions_answered",
            "ARP requests and neighbour solicitations answered for containers of other hosts",
            &counters.arp_replies,
        ),
        (
            "datagrams_sent",
            "Sealed datagrams sent",
            &counters.datagrams_sent,
        ),
        (
            "datagrams_received",
            "Datagrams received, whatever was in them",
            &counters.datagrams_received,
        ),
        (
            "frames_split",
            "Frames that went in pieces, being too long for a path",
            &counters.frames_fragmented,
        ),
        (
            "frames_joined",
            "Frames that came in pieces",
            &counters.frames_reassembled,
        ),
        (
            "pieces_repaired",
            "Lost datagrams that were rebuilt from parity",
            &counters.pieces_repaired,
        ),
        (
            "trains_refused",
            "Times datagrams meant for one system call had to be sent one by one",
            &counters.gso_fallbacks,
        ),
    ] {
        counter(registry, name, help, read(value));
    }
    for (name, help, value) in [
        (
            "captured",
            "Bytes of frames taken from local containers",
            &counters.bytes_captured,
        ),
        (
            "injected",
            "Bytes of frames given to local containers",
            &counters.bytes_injected,
        ),
    ] {
        registry.register_with_unit(name, help, Unit::Bytes, ConstCounter::new(read(value)));
    }
    let drops = counters
        .drops()
        .map(|(reason, count)| (reason.label(), count));
    by_label(
        registry,
        "drops",
        "Frames and datagrams dropped, by reason",
        "reason",
        drops,
    );
}

/// One counter for each value of one label.
fn by_label<'a>(
    registry: &mut Registry,
    name: &str,
    help: &str,
    label: &'static str,
    counts: impl Iterator<Item = (&'a str, u64)>,
) {
    let family = Family::<Labels, Counter>::default();
    for (value, count) in counts {
        family
            .get_or_create(&vec![(label, value.to_owned())])
            .inc_by(count);
    }
    registry.register(name, help, family);
}

fn services(registry: &mut Registry, report: &Report) {
    if report.all_pools().next().is_some() {
        let sum = |of: fn(&Ipam) -> u64| {
            let all = report.all_pools().map(of).sum::<u64>();
            usize::try_from(all).unwrap_or(usize::MAX)
        };
        gauge(
            registry,
            "ipam_active_addresses",
            "Addresses given to containers of this host",
            sum(|ipam| ipam.active),
        );
        gauge(
            registry,
            "ipam_pending_requests",
            "Address requests that wait",
            sum(|ipam| ipam.pending.len() as u64),
        );
        gauge(
            registry,
            "ipam_conflicts",
            "Containers cut off because another holds their address",
            sum(|ipam| ipam.conflicts.len() as u64),
        );
        gauge(
            registry,
            "ipam_unreachable_addresses",
            "Addresses owned by peers that cannot be reached",
            sum(|ipam| {
                let gone = ipam.owners.iter().filter(|owner| !owner.reachable);
                gone.map(|owner| owner.addresses).sum()
            }),
        );
        let owners = report.all_pools().flat_map(|ipam| &ipam.owners);
        let gone = owners.filter(|owner| !owner.reachable);
        let gone: BTreeSet<_> = gone.map(|owner| owner.peer).collect();
        gauge(
            registry,
            "ipam_unreachable_owners",
            "Peers that own addresses and cannot be reached",
            gone.len(),
        );
    }
    if let Some(dns) = &report.dns {
        let own = dns
            .entries
            .iter()
            .filter(|e| e.origin == report.router.name)
            .count();
        gauge(
            registry,
            "dns_entries",
            "Names of containers of this host",
            own,
        );
    }
}

/// What the kernel says of this process; absent where it says nothing.
fn process(registry: &mut Registry) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    if let Some(bytes) = resident(&status) {
        gauge(
            registry,
            "process_resident_memory_bytes",
            "Memory in use",
            bytes,
        );
    }
}

/// Memory in use, of a file that counts it in kilobytes whatever size the kernel's pages have.
fn resident(status: &str) -> Option<usize> {
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kilobytes: usize = line.trim().strip_suffix("kB")?.trim_end().parse().ok()?;
    Some(kilobytes * 1024)
}

fn gauge(registry: &mut Registry, name: &str, help: &str, value: usize) {
    let gauge: Gauge = Gauge::default();
    gauge.set(number(value));
    registry.register(name, help, gauge);
}

fn counter(registry: &mut Registry, name: &str, help: &str, value: u64) {
    registry.register(name, help, ConstCounter::new(value));
}

fn number(value: usize) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_counted_without_knowing_the_size_of_a_page() {
        let status = "Name:\tweft\nVmHWM:\t   30000 kB\nVmRSS:\t   20480 kB\nThreads:\t7\n";
        assert_eq!(resident(status), Some(20 << 20));
        assert_eq!(resident("Name:\tweft\n"), None);
        let own = std::fs::read_to_string("/proc/self/status").unwrap();
        assert!(resident(&own).unwrap() > 1 << 20);
    }
}
