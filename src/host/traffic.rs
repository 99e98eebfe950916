//! The traffic of local containers, as the kernel counts it on their ports.

use std::collections::BTreeMap;

use weft_api::directory::Container;
use weft_api::monitoring::ContainerTraffic;

/// Returns the totals of those containers whose ports exist.
pub(crate) fn read(containers: &[Container]) -> Vec<ContainerTraffic> {
    let table = std::fs::read("/proc/thread-self/net/dev").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let lines: BTreeMap<&str, &str> = table.lines().filter_map(|line| line.trim_start().split_once(':')).collect();
    containers.iter().filter_map(|container| totals(container, lines.get(container.port.as_deref()?)?)).collect()
}

/// Parses a port's line, which has eight columns for each direction. What the port receives, the container has sent.
fn totals(container: &Container, line: &str) -> Option<ContainerTraffic> {
    let columns: Vec<u64> = line.split_whitespace().map_while(|column| column.parse().ok()).collect();
    let (sent, received) = columns.split_at_checked(8)?;
    let mut traffic = ContainerTraffic::default();
    traffic.name.clone_from(&container.name);
    traffic.addresses.clone_from(&container.addresses);
    [traffic.sent_bytes, traffic.sent_packets] = *sent.first_chunk()?;
    [traffic.received_bytes, traffic.received_packets] = *received.first_chunk()?;
    Some(traffic)
}
