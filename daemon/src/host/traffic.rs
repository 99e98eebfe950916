//! The traffic of local containers, as the kernel counts it on their ports.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::directory::DirectoryContainer;
use weft_api::monitoring::ContainerTraffic;
use weft_linux::container::inside::ports_by_namespace;
use weft_linux::system::executor::block_on;

/// Returns the totals of those containers whose ports exist. A container's first interface on weft also stands for
/// those to other networks, such as Docker's gateway bridge.
pub(crate) fn read(containers: &[DirectoryContainer]) -> Vec<ContainerTraffic> {
    let table = std::fs::read("/proc/thread-self/net/dev").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    let lines: BTreeMap<&str, &str> = table.lines().filter_map(|line| line.trim_start().split_once(':')).collect();
    let mut all = Vec::new();
    let mut namespaces = block_on(ports_by_namespace()).ok().flatten().unwrap_or_default();
    let on_weft: BTreeSet<&String> = containers.iter().flat_map(|container| &container.port).collect();
    for container in containers {
        let Some(port) = container.port.as_ref().filter(|port| lines.contains_key(port.as_str())) else {
            continue;
        };
        let beside = namespaces.iter_mut().find(|ports| ports.contains(port)).map(std::mem::take).unwrap_or_default();
        let mut traffic = ContainerTraffic::default();
        traffic.name.clone_from(&container.name);
        traffic.addresses.clone_from(&container.addresses);
        let ports = beside.iter().filter(|other| !on_weft.contains(other)).chain([port]);
        for line in ports.filter_map(|port| lines.get(port.as_str())) {
            add(&mut traffic, line);
        }
        all.push(traffic);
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
