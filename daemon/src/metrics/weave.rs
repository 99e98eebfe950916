//! The metrics under Weave Net's names, for existing dashboards, when the router was launched as `weave`.

use std::collections::BTreeMap;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use weft_api::report::Overlay;
use weft_api::{Cidr, Report};

use super::{Labels, Page, addresses, number, own_names};

/// Returns the metrics under Weave Net's names, on a page of their own because their prefix differs.
pub(super) fn page(report: &Report, terminations: u64) -> Page {
    let mut page = Page::new("weave");
    connections(&mut page, report);
    page.counter("connection_terminations", "Number of peer connections terminated", terminations);
    if let Some(own) = own_names(report) {
        page.gauge("dns_entries", "Number of DNS entries of this host", own);
    }
    let Some(ipam) = &report.ipam else {
        return page;
    };
    let used = [("local-used", ipam.active)];
    page.gauges("ips", "Number of IP addresses", "state", used);
    let all = ipam.range.size() as f64;
    let size = ipam.range.size().min(i64::MAX as u128);
    page.gauge("max_ips", "Size of the range of addresses", size);
    let unreachable = addresses(ipam.owners.iter().filter(|owner| !owner.reachable));
    page.gauge("ipam_unreachable_count", "Number of addresses owned by unreachable peers", unreachable);
    page.0.register(
        "ipam_unreachable_percentage",
        "Percentage of all addresses owned by unreachable peers",
        ConstGauge::new(unreachable as f64 / all * 100.0),
    );
    let claims = ipam.pending.iter().filter(|pending| pending.wants.parse::<Cidr>().is_ok()).count();
    page.gauge("ipam_pending_allocates", "Number of pending address requests", ipam.pending.len() - claims);
    page.gauge("ipam_pending_claims", "Number of pending claims to an address", claims);
    page
}

fn connections(page: &mut Page, report: &Report) {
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
        // Sorted, as in Weave Net, for scripts that match whole lines.
        let labels =
            vec![("encryption", encryption.to_owned()), ("state", state.to_string()), ("type", datapath.to_owned())];
        family.get_or_create(&labels).set(number(count));
    }
    let help = "Number of peer-to-peer connections";
    page.0.register("connections", help, family);
}
