//! The traffic of local containers, as the kernel counts it on their ports.

use std::collections::BTreeSet;

use procfs::FromBufRead;
use procfs::net::InterfaceDeviceStatus;
use weft_api::directory::DirectoryContainer;
use weft_api::monitoring::ContainerTraffic;
use weft_linux::container::inside::ports_by_namespace;
use weft_linux::system::executor::block_on;

/// Returns the totals of those containers whose ports exist. A container's first interface on weft also stands for
/// those to other networks, such as Docker's gateway bridge.
pub(crate) fn read(containers: &[DirectoryContainer]) -> Vec<ContainerTraffic> {
    let table = std::fs::read("/proc/thread-self/net/dev").unwrap_or_default();
    // The name of a link need not be UTF-8.
    let table = String::from_utf8_lossy(&table);
    let Ok(InterfaceDeviceStatus(links)) = InterfaceDeviceStatus::from_buf_read(table.as_bytes()) else {
        return Vec::new();
    };
    let mut all = Vec::new();
    let mut namespaces = block_on(ports_by_namespace()).ok().flatten().unwrap_or_default();
    let on_weft: BTreeSet<&String> = containers.iter().flat_map(|container| &container.port).collect();
    for container in containers {
        let Some(port) = container.port.as_ref().filter(|port| links.contains_key(port.as_str())) else {
            continue;
        };
        let beside = namespaces.iter_mut().find(|ports| ports.contains(port)).map(std::mem::take).unwrap_or_default();
        let mut traffic = ContainerTraffic::default();
        traffic.name.clone_from(&container.name);
        traffic.addresses.clone_from(&container.addresses);
        let ports = beside.iter().filter(|other| !on_weft.contains(other)).chain([port]);
        // What a port receives, the container has sent.
        for link in ports.filter_map(|port| links.get(port)) {
            traffic.sent_bytes += link.recv_bytes;
            traffic.sent_packets += link.recv_packets;
            traffic.received_bytes += link.sent_bytes;
            traffic.received_packets += link.sent_packets;
        }
        all.push(traffic);
    }
    all
}
