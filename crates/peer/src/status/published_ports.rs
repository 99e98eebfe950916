//! Finds the policies that shut a service's published ports.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_api::policy::OUTSIDE_LABEL;
use weft_api::service::Protocol;
use weft_desired::policy::{Container, Outside, Packet, PolicyId, PolicyProtocol, Verdict, Verdicts, compile};
use weft_desired::service::Service;

use super::Status;

/// How many backends, and how many ingress addresses, are tried. This runs in the event loop.
const MAX_TRIED: usize = 16;
/// Addresses that stand for any client on the internet (RFC 5737, RFC 3849).
const STRANGERS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

impl Status<'_> {
    /// What tells the clients from outside from containers.
    pub(super) fn outside(&self) -> Outside {
        let ingress = self.services.all_ingress(&self.derived.selectors.services, self.mesh);
        Outside {
            ingress: ingress.into_iter().map(|(_, addr)| addr).collect(),
            ranges: self.kernel.desired.ranges.to_vec(),
        }
    }

    /// Names the policies by which a backend denies all clients of one of a service's published ports, if any does.
    pub(super) fn shut_port(&self, service: &Service) -> Option<String> {
        let publication = service.publication()?;
        let policies = &self.derived.selectors.policies;
        if policies.is_empty() {
            return None;
        }
        let backends = self.some_backends(service);
        let namespaces = self.cluster.namespaces();
        let selecting = policies.iter().map(AsRef::as_ref).filter(|policy| {
            backends
                .iter()
                .filter_map(|backend| backend.labels.as_ref())
                .any(|labels| policy.selects(labels, &namespaces))
        });
        let verdicts = compile(selecting, &backends, &namespaces).with_outside(self.outside());
        let ingress = self.services.all_ingress(&self.derived.selectors.services, self.mesh);
        let publishers = ingress.into_iter().filter(|(host, _)| self.mesh.rank(&publication.hosts, *host).is_some());
        // In each group, one source that passes is enough.
        let groups: Vec<Vec<IpAddr>> = if service.options().publish_local {
            let admitted = service.options().publish_from.iter().map(|subnet| subnet.addr());
            let clients = admitted.chain(STRANGERS).chain(verdicts.named_addresses());
            vec![clients.filter(|client| service.admits(*client)).collect()]
        } else {
            publishers.take(MAX_TRIED).map(|(_, addr)| vec![addr]).collect()
        };
        for port in service.published_ports() {
            let protocol = match port.protocol {
                Protocol::Tcp => PolicyProtocol::Tcp,
                Protocol::Udp => PolicyProtocol::Udp,
            };
            for to in backends.iter().flat_map(|backend| &backend.addresses) {
                if let Some(policies) =
                    groups.iter().find_map(|group| denying(&verdicts, group, *to, (protocol, port.target)))
                {
                    return Some(format!(
                        "its published port {}/{} is shut by the policy {policies} at the backend {to}: admit clients from outside by a rule `from: [podSelector: {{matchLabels: {{{OUTSIDE_LABEL}: \"true\"}}}}]`",
                        port.port, port.protocol
                    ));
                }
            }
        }
        None
    }

    /// The first backends of a service, with the addresses that they serve at, as if they were on this host.
    fn some_backends(&self, service: &Service) -> Vec<Container> {
        let all = self.containers.local().chain(self.containers.remote().map(|(_, container)| container));
        let backends = all.filter_map(|container| {
            let addresses: Vec<IpAddr> = service.backends(container.labels.as_ref()?, &container.addresses).collect();
            (!addresses.is_empty()).then(|| Container {
                labels: container.labels.clone(),
                addresses,
                port: Some(String::new()),
            })
        });
        backends.take(MAX_TRIED).collect()
    }
}

/// The policies that deny the connections to a backend, if they deny those of all `sources` of its IP version.
fn denying(verdicts: &Verdicts, sources: &[IpAddr], to: IpAddr, port: (PolicyProtocol, u16)) -> Option<String> {
    let mut policies = BTreeSet::new();
    for from in sources.iter().copied().filter(|from| from.is_ipv4() == to.is_ipv4()) {
        let Verdict::Denied(denied) = verdicts.judge(&Packet { from, to, port: Some(port) }) else {
            return None;
        };
        policies.extend(denied.iter().flat_map(|end| &end.policies).map(PolicyId::to_string));
    }
    (!policies.is_empty()).then(|| Vec::from_iter(policies).join(", "))
}
