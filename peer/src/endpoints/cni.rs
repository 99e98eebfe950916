//! The port mappings and ignored settings of containers that are attached by CNI or by podman's driver.

use std::collections::BTreeSet;

use weft_api::Cidr;
use weft_api::cni::PortMapping;
use weft_rules::HostPort;

use super::Endpoints;

/// Returns the host ports that are mapped to containers in the subnets where this host has one of the `exposed`
/// addresses.
pub(crate) fn host_ports(endpoints: &Endpoints, exposed: &BTreeSet<Cidr>) -> Vec<HostPort> {
    let mut host_ports = Vec::new();
    for record in endpoints.iter().filter(|record| !record.cni.ports.is_empty()) {
        let interfaces = record.interfaces.iter().filter(|interface| interface.is_on_default_network());
        for addr in interfaces.flat_map(|interface| &interface.addresses) {
            if let Some(host) = exposed.iter().find(|host| host.contains(*addr)) {
                let target = Cidr::of(*addr, host.prefix());
                let ports = record.cni.ports.iter().flat_map(|mapping| expand_mapping(target, *mapping));
                host_ports.extend(ports.take(PortMapping::MAX_PORTS));
            }
        }
    }
    host_ports
}

/// Expands a mapping into one entry for each port that leads to `target`; none if the mapping is for the other address
/// family.
fn expand_mapping(target: Cidr, mapping: PortMapping) -> Vec<HostPort> {
    if mapping.host_addr.is_some_and(|addr| addr.is_ipv4() != target.addr().is_ipv4()) {
        return Vec::new();
    }
    let addr = mapping.host_addr.filter(|addr| !addr.is_unspecified());
    let ports = mapping.ports().take(PortMapping::MAX_PORTS);
    ports.map(|(port, target_port)| HostPort { protocol: mapping.protocol, addr, port, target, target_port }).collect()
}

/// Returns the CNI networks with running containers for which configuration keys were ignored, each with those keys.
pub(crate) fn ignored_keys(endpoints: &Endpoints) -> BTreeSet<(&str, &str)> {
    let running =
        endpoints.iter().filter(|record| !record.interfaces.is_empty() && !record.cni.ignored_keys.is_empty());
    running
        .filter_map(|record| Some((record.id.as_str().split(':').nth(1)?, record.cni.ignored_keys.as_str())))
        .collect()
}
