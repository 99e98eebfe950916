//! The metrics of this host's problems, and of its containers' traffic.

use std::collections::BTreeMap;

use weft_api::monitoring::{ContainerTraffic, Problem};

use super::Page;

pub(super) fn problems(page: &mut Page, problems: &[Problem]) {
    let mut onsets = BTreeMap::<&str, Vec<u64>>::new();
    for problem in problems {
        onsets.entry(&problem.code).or_default().extend(problem.since);
    }
    page.gauges(
        "problems",
        "Problems that `weft status` lists",
        "code",
        onsets.iter().map(|(code, times)| (code, times.len())),
    );
    page.gauges(
        "problem_start_time_seconds",
        "Unix time at which the oldest such problem began",
        "code",
        onsets.iter().filter_map(|(code, times)| Some((code, *times.iter().min()?))),
    );
}

pub(super) fn traffic(page: &mut Page, all: &[ContainerTraffic]) {
    counter(page, all, "container_sent_bytes", "Bytes that a local container has sent", |totals| totals.sent_bytes);
    counter(page, all, "container_sent_packets", "Packets that it has sent", |totals| totals.sent_packets);
    counter(page, all, "container_received_bytes", "Bytes that it has received", |totals| totals.received_bytes);
    counter(page, all, "container_received_packets", "Packets that it has received", |totals| totals.received_packets);
}

fn counter(page: &mut Page, all: &[ContainerTraffic], name: &str, help: &str, value: fn(&ContainerTraffic) -> u64) {
    let series = all.iter().map(|totals| {
        let address = totals.addresses.first().map_or_default(ToString::to_string);
        (vec![("name", totals.name.clone()), ("address", address)], value(totals))
    });
    page.labelled_counters(name, help, series);
}
