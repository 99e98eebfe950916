//! The paths to and from a local container besides its interfaces on weft: its other links, and the ports that Docker
//! publishes for it. Policies and gateways hold on these too.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::Cidr;
use weft_api::docker_ports::{DOCKER_PORTS_LABEL, PortRange};
use weft_api::endpoint::Owner;
use weft_api::policy::UNFILTERED_LABEL;
use weft_rules::OtherLink;
use weft_rules::policy::closed_links::ClosedLinks;
use weft_rules::policy::{Direction, Interface as PolicyInterface, Labels, Namespaces, PolicyContainer};
use weft_rules::tables::docker_bridges::DOCKER_PORT_PREFIX;
use weft_rules::tables::gate::Gate;

use super::{Containers, Selectors};
use crate::endpoints::Interface;
use crate::gateways;

/// The keys of the labels by which a router describes these paths to other hosts. No engine or operator may set them.
pub(crate) const PATH_LABELS: [&str; 2] = [DOCKER_PORTS_LABEL, UNFILTERED_LABEL];
/// The most ranges of published ports that other hosts are told of, so that a container's gossip entry stays short.
const MAX_TOLD_RANGES: usize = 32;

impl Containers {
    pub(crate) fn set_other_links(&mut self, links: BTreeMap<String, Vec<OtherLink>>) {
        let changed = self
            .endpoints
            .interfaces()
            .filter(|interface| links.get(&interface.port) != self.other_links.get(&interface.port));
        self.changed.extend(changed.map(|interface| interface.container.to_string()));
        self.other_links = links;
    }

    /// Returns the other links of the container that has this interface.
    pub(super) fn other_links(&self, interface: &Interface) -> impl Iterator<Item = &OtherLink> {
        self.other_links.get(&interface.port).into_iter().flatten()
    }

    /// Sets the [`PATH_LABELS`] of the container that has this interface.
    pub(super) fn label_paths(&self, interface: &Interface, labels: &mut Labels) {
        labels.retain(|key, _| !PATH_LABELS.contains(&key.as_str()));
        if let Some(link) = self.other_links(interface).find(|link| !link.is_bridged) {
            labels.insert(UNFILTERED_LABEL.to_owned(), link.name.clone());
        }
        let ranges = self.endpoints.docker_ports_of(&interface.container);
        if !ranges.is_empty() {
            let told = Vec::from_iter(ranges.iter().take(MAX_TOLD_RANGES));
            labels.insert(DOCKER_PORTS_LABEL.to_owned(), serde_json::json!(told).to_string());
        }
    }

    /// Returns the ports that local containers have on other bridges, each as an interface and as a container.
    pub(crate) fn on_other_bridges(&self) -> (Vec<PolicyInterface>, Vec<Arc<PolicyContainer>>) {
        let mut links = BTreeMap::new();
        for interface in self.endpoints.interfaces() {
            for link in self.other_links(interface).filter(|link| link.is_bridged) {
                links.entry(&link.name).or_insert((link, &interface.container));
            }
        }
        if links.is_empty() {
            return Default::default();
        }
        // The kernel's report may still list a port that weft has adopted since.
        for interface in self.endpoints.interfaces() {
            links.remove(&interface.port);
        }

        // A container can give itself any address, so one that another has too counts for neither.
        let mut holders = BTreeMap::<IpAddr, usize>::new();
        let all = self.all();
        let of_others = links.values().flat_map(|(link, _)| &link.addresses);
        for addr in all.iter().flat_map(|container| &container.addresses).chain(of_others) {
            *holders.entry(*addr).or_default() += 1;
        }
        let found = links.into_values().map(|(link, id)| {
            let addresses = Vec::from_iter(link.addresses.iter().copied().filter(|addr| holders.get(addr) == Some(&1)));
            let port = link.name.clone();
            let container =
                PolicyContainer { labels: self.labels(id), addresses: addresses.clone(), port: Some(port.clone()) };
            (
                PolicyInterface { container: id.to_string(), port, mac: None, addresses, is_up: true },
                Arc::new(container),
            )
        });
        found.unzip()
    }

    /// Returns the local containers for which Docker publishes ports, each with the addresses of all its interfaces.
    pub(crate) fn with_docker_ports(&self) -> Vec<(PolicyContainer, Vec<PortRange>)> {
        let mut found = Vec::new();
        for ports in self.endpoints.docker_ports.iter().flatten() {
            let interfaces = ports.records.iter().flat_map(|id| self.endpoints.interfaces_of(id.as_str()));
            let interfaces: Vec<&Interface> = interfaces.collect();
            let Some(first) = interfaces.first() else {
                continue;
            };
            let mut addresses = Vec::from_iter(interfaces.iter().flat_map(|interface| &interface.addresses).copied());
            addresses.extend(self.other_links(first).flat_map(|link| &link.addresses));
            let container =
                PolicyContainer { labels: self.labels(&first.container), addresses, port: Some(first.port.clone()) };
            found.push((container, ports.ranges.clone()));
        }
        found
    }

    /// Returns the links to close in the container that has this interface; `None` if policies can filter all its links.
    pub(crate) fn closed_links(
        &self,
        interface: &Interface,
        selectors: &Selectors,
        namespaces: &Namespaces,
    ) -> Option<ClosedLinks> {
        let unfiltered = Vec::from_iter(self.other_links(interface).filter(|link| !link.is_bridged));
        if unfiltered.is_empty() {
            return None;
        }
        let isolated = selectors.isolated_directions(self.labels(&interface.container).as_ref(), namespaces);
        let closed = isolated
            .into_iter()
            .flat_map(|direction| unfiltered.iter().map(move |link| (link.name.clone(), direction)));
        Some(closed.collect())
    }

    /// Returns the engines' ports of the starting containers that are isolated for ingress, and the gate if any starting
    /// container needs one.
    pub(crate) fn starting(&self, selectors: &Selectors, namespaces: &Namespaces) -> (BTreeSet<String>, Option<Gate>) {
        let mut starting = BTreeSet::new();
        let mut unrouted = BTreeSet::new();
        let has_rules = !selectors.policies.is_empty() || !selectors.gateways.is_empty();
        let mut needs_gate = has_rules && self.endpoints.awaits_adoption();
        for interface in self.endpoints.starting() {
            let labels = self.labels(&interface.container);
            let isolated = selectors.isolated_directions(labels.as_ref(), namespaces);
            needs_gate |= !isolated.is_empty();
            if isolated.contains(&Direction::Ingress) {
                starting.extend(self.engine_ports(interface));
            }
            if !selectors.gateways.is_empty()
                && (self.endpoints.awaits_labels(&interface.container)
                    || !gateways::routes(&selectors.gateways, labels.as_ref(), &interface.addresses).is_empty())
            {
                unrouted.insert(interface.port.clone());
                unrouted.extend(self.engine_ports(interface));
            }
        }
        if !needs_gate && unrouted.is_empty() {
            return (starting, None);
        }

        let mut known = self.endpoints.settled_ports();
        known.extend(self.endpoints.interfaces().flat_map(|interface| self.engine_ports(interface)));
        // What a container sends by one of weft's own ports leaves by a gateway, or not at all.
        unrouted.retain(|port| port.starts_with(DOCKER_PORT_PREFIX));
        let destinations = selectors.gateways.iter().flat_map(|gateway| &gateway.spec().to).copied().collect();
        (starting, Some(Gate { known, unrouted, destinations }))
    }

    /// Returns whether the plugin has yet to report the ports of a container that weft's runtime has attached. Its labels
    /// come with the attach, but a starting dockerd answers no questions.
    pub(crate) fn awaits_docker_ports(&self, interface: &Interface, docker_subnets: &[Cidr]) -> bool {
        let mut addresses = self.other_links(interface).flat_map(|link| &link.addresses);
        Owner::of(interface.container.as_str()) == Owner::Docker
            && !self.endpoints.knows_docker_ports(&interface.container)
            && addresses.any(|addr| docker_subnets.iter().any(|subnet| subnet.contains(*addr)))
    }

    /// Returns the ports that an engine has created for the container that has this interface.
    fn engine_ports<'a>(&'a self, interface: &'a Interface) -> impl Iterator<Item = String> {
        let others = self.other_links(interface).filter(|link| link.is_bridged).map(|link| &link.name);
        others.chain([&interface.port]).filter(|port| port.starts_with(DOCKER_PORT_PREFIX)).cloned()
    }
}
