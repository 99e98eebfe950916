//! Finds the policies that block a service's published ports.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_api::policy::OUTSIDE_LABEL;
use weft_rules::policy::{Outside, Packet, PolicyContainer, PolicyId, PolicyProtocol, Verdict, Verdicts, compile};
use weft_rules::service::Service;

use super::Status;

/// The maximum number of backends, and of ingress addresses, that are checked. The check runs in the event loop.
const MAX_CHECKED_ADDRESSES: usize = 16;
/// Addresses that stand for any client on the internet (RFC 5737, RFC 3849).
const INTERNET_CLIENTS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

impl Status<'_> {
    /// Returns the ingress addresses and ranges that distinguish outside clients from containers.
    pub(crate) fn outside(&self) -> Outside {
        let ingress = self.services.all_ingress(&self.derived.selectors.services, self.mesh);
        Outside {
            ingress: ingress.into_iter().map(|(_, addr)| addr).collect(),
            ranges: self.kernel.desired.ranges.to_vec(),
        }
    }

    /// Returns a message that names the policies by which a backend denies all clients of a published port, if one
    /// does.
    pub(super) fn blocked_port_error(&self, service: &Service) -> Option<String> {
        let publication = service.publication()?;
        let policies = &self.derived.selectors.policies;
        if policies.is_empty() {
            return None;
        }

        let backends = self.sample_backends(service);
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
        let groups: Vec<Vec<IpAddr>> = if service.spec().publish_local {
            let admitted = service.spec().publish_from.iter().map(|subnet| subnet.addr());
            let clients = admitted.chain(INTERNET_CLIENTS).chain(verdicts.named_addresses());
            vec![clients.filter(|client| service.admits(*client)).collect()]
        } else {
            publishers.take(MAX_CHECKED_ADDRESSES).map(|(_, addr)| vec![addr]).collect()
        };

        for port in service.published_ports() {
            let protocol = PolicyProtocol::from(port.protocol);
            for to in backends.iter().flat_map(|backend| &backend.addresses) {
                if let Some(policies) =
                    groups.iter().find_map(|group| denying_policies(&verdicts, group, *to, (protocol, port.target)))
                {
                    let backend = self.name_or_address(*to);
                    return Some(format!(
                        "its published port {}/{} is shut by the policy {policies} at the backend {backend}: if its port {} is the right one, admit clients from outside by a rule `from: [podSelector: {{matchLabels: {{{OUTSIDE_LABEL}: \"true\"}}}}]`",
                        port.port, port.protocol, port.target
                    ));
                }
            }
        }
        None
    }

    /// Returns the first few backends of a service, with the addresses that they serve at, as if they were on this
    /// host.
    fn sample_backends(&self, service: &Service) -> Vec<PolicyContainer> {
        let all = self.containers.local().chain(self.containers.remote().map(|(_, container)| container));
        let backends = all.filter_map(|container| {
            let addresses: Vec<IpAddr> = service.backends(container.labels.as_ref()?, &container.addresses).collect();
            if addresses.is_empty() {
                return None;
            }
            Some(PolicyContainer { labels: container.labels.clone(), addresses, port: Some(String::new()) })
        });
        backends.take(MAX_CHECKED_ADDRESSES).collect()
    }
}

/// Returns the names of the policies that deny connections to a backend, if they deny all `sources` of its IP version.
fn denying_policies(
    verdicts: &Verdicts,
    sources: &[IpAddr],
    to: IpAddr,
    port: (PolicyProtocol, u16),
) -> Option<String> {
    let mut policies = BTreeSet::new();
    for from in sources.iter().copied().filter(|from| from.is_ipv4() == to.is_ipv4()) {
        let Verdict::Denied(denied) = verdicts.judge(&Packet { from, to, port: Some(port) }) else {
            return None;
        };
        policies.extend(denied.iter().flat_map(|end| &end.policies).map(PolicyId::to_string));
    }
    if policies.is_empty() { None } else { Some(Vec::from_iter(policies).join(", ")) }
}
