//! The traffic of local containers, as the kernel counts it on their ports.

use std::collections::BTreeMap;

use weft_api::directory::Container;
use weft_api::monitoring::ContainerTraffic;

/// Returns the totals of those containers whose ports exist.
pub(crate) fn read(containers: &[(Container, Vec<String>)]) -> Vec<ContainerTraffic> {
    let table = std::fs::read("/proc/thread-self/net/dev").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let lines: BTreeMap<&str, &str> = table.lines().filter_map(|line| line.trim_start().split_once(':')).collect();
    let mut all = Vec::new();
    for (container, ports) in containers {
        let mut traffic = ContainerTraffic::default();
        traffic.name.clone_from(&container.name);
        traffic.addresses.clone_from(&container.addresses);
        let existing: Vec<_> = ports.iter().filter_map(|port| lines.get(port.as_str())).collect();
        for line in &existing {
            add(&mut traffic, line);
        }
        if !existing.is_empty() {
            all.push(traffic);
        }
    }
    all
}

/// Adds a port's line, which has eight columns for each direction. What the port receives, the container has sent.
fn add(traffic: &mut ContainerTraffic, line: &str) {
    let columns: Vec<u64> = line.split_whitespace().map_while(|column| column.parse().ok()).collect();
    if let [sent_bytes, sent_packets, _, _, _, _, _, _, received_bytes, received_packets, ..] = columns[..] {
        traffic.sent_bytes += sent_bytes;
        traffic.sent_packets += sent_packets;
        traffic.received_bytes += received_bytes;
        traffic.received_packets += received_packets;
    }
}
