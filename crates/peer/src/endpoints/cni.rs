//! What attachments by CNI and by podman's driver ask of the host.

use std::collections::BTreeSet;

use weft_api::Cidr;
use weft_api::cni::PortMapping;
use weft_desired::HostPort;

use super::Endpoints;

/// The host's ports that lead to attachments in subnets where it has the `exposed` addresses.
pub(crate) fn host_ports(endpoints: &Endpoints, exposed: &BTreeSet<Cidr>) -> Vec<HostPort> {
    let mut all = Vec::new();
    for record in endpoints.iter().filter(|record| !record.cni.ports.is_empty()) {
        let interfaces = record.interfaces.iter().filter(|interface| interface.is_on_default_network());
        for addr in interfaces.flat_map(|interface| &interface.addresses) {
            if let Some(host) = exposed.iter().find(|host| host.contains(*addr)) {
                let target = Cidr::of(*addr, host.prefix());
                let ports = record.cni.ports.iter().flat_map(|mapping| leading_to(target, *mapping));
                all.extend(ports.take(PortMapping::MAX_PORTS));
            }
        }
    }
    all
}

/// The ports of a mapping that lead to an address; none if the mapping is for the other family.
fn leading_to(target: Cidr, mapping: PortMapping) -> Vec<HostPort> {
    if mapping.host_addr.is_some_and(|addr| addr.is_ipv4() != target.addr().is_ipv4()) {
        return Vec::new();
    }
    let addr = mapping.host_addr.filter(|addr| !addr.is_unspecified());
    let ports = mapping.ports().take(PortMapping::MAX_PORTS);
    ports.map(|(port, target_port)| HostPort { protocol: mapping.protocol, addr, port, target, target_port }).collect()
}

/// The CNI networks whose running containers did not get all that the configuration says, each with the ignored keys.
pub(crate) fn ignored_keys(endpoints: &Endpoints) -> BTreeSet<(&str, &str)> {
    let running =
        endpoints.iter().filter(|record| !record.interfaces.is_empty() && !record.cni.ignored_keys.is_empty());
    running
        .filter_map(|record| Some((record.id.as_str().split(':').nth(1)?, record.cni.ignored_keys.as_str())))
        .collect()
}
