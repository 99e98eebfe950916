//! The metrics under Weave Net's names, for dashboards that were made for it: where the router was launched as `weave`.

use std::collections::BTreeMap;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use weft_api::Report;
use weft_api::report::Overlay;

use super::{Labels, counter, gauge, number};

/// All of them, in a registry of their own: their names begin otherwise.
pub(super) fn registry(report: &Report, terminations: u64) -> Registry {
    let mut registry = Registry::with_prefix("weave");
    connections(&mut registry, report);
    counter(
        &mut registry,
        "connection_terminations",
        "Number of peer connections terminated",
        terminations,
    );
    if let Some(dns) = &report.dns {
        let own = dns.entries.iter();
        let own = own.filter(|entry| entry.origin == report.router.name);
        gauge(
            &mut registry,
            "dns_entries",
            "Number of DNS entries of this host",
            own.count(),
        );
    }
    let Some(ipam) = &report.ipam else {
        return registry;
    };
    let used = Family::<Labels, Gauge>::default();
    let label = vec![("state", "local-used".to_owned())];
    let active = i64::try_from(ipam.active).unwrap_or(i64::MAX);
    used.get_or_create(&label).set(active);
    registry.register("ips", "Number of IP addresses", used);
    let all = ipam.range.size() as f64;
    registry.register(
        "max_ips",
        "Size of the range of addresses",
        ConstGauge::new(all),
    );
    let gone = ipam.owners.iter().filter(|owner| !owner.reachable);
    let gone: u64 = gone.map(|owner| owner.addresses).sum();
    registry.register(
        "ipam_unreachable_count",
        "Number of addresses owned by unreachable peers",
        ConstGauge::new(gone as f64),
    );
    registry.register(
        "ipam_unreachable_percentage",
        "Percentage of all addresses owned by unreachable peers",
        ConstGauge::new(gone as f64 / all * 100.0),
    );
    gauge(
        &mut registry,
        "ipam_pending_allocates",
        "Number of requests for an address that wait",
        ipam.pending.len(),
    );
    registry
}

fn connections(registry: &mut Registry, report: &Report) {
    let mut counts = BTreeMap::new();
    for connection in &report.router.connections {
        let datapath = match connection.overlay {
            Some(Overlay::Fastdp) => "fastdp",
            Some(Overlay::Udp) => "sleeve",
            None => "unknown",
        };
        let sealed = connection.encrypted.is_some();
        // Both values are always there, so that a sum over one of them is zero and not nothing.
        for encryption in [true, false] {
            let key = (connection.state, datapath, encryption);
            *counts.entry(key).or_insert(0) += usize::from(sealed == encryption);
        }
    }
    let family = Family::<Labels, Gauge>::default();
    for ((state, datapath, encryption), count) in counts {
        let encryption = if encryption { "yes" } else { "" };
        let labels = vec![
            ("state", state.to_string()),
            ("type", datapath.to_owned()),
            ("encryption", encryption.to_owned()),
        ];
        family.get_or_create(&labels).set(number(count));
    }
    registry.register("connections", "Number of peer-to-peer connections", family);
}
