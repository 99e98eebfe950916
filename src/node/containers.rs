//! The containers of all hosts, with the labels and addresses that other hosts need.
//!
//! Only labels used by some selector are published, so none are without policies or similar objects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use weft_api::bypass::{Bypass, OTHER_NETWORKS_LABEL, OtherNetwork};
use weft_api::policy::{FormerLabels, SetLabels};
use weft_api::{Cidr, ContainerId};
use weft_desired::policy::{Container, Direction, Labels, NegatedKeys};
use weft_gossip::{ContainerEntry, Entry};
use weft_linux::attach::OtherLink;
use weft_wire::PeerName;

use super::Node;
use super::labels::KnownLabels;
use super::shared::Published;
use crate::state::{BindingState, State};

/// How many containers are named in warnings of one kind.
const MAX_WARNINGS: usize = 8;

/// Containers and their labels.
#[derive(Debug)]
pub(crate) struct Containers {
    pub(super) labels: KnownLabels,
    /// The containers that other peers publish.
    others: BTreeMap<(PeerName, String), ContainerEntry>,
    /// The interfaces of local containers to networks that are not weft's, by the containers' ports.
    other_links: BTreeMap<String, Vec<OtherLink>>,
    published: Published,
    /// Whatever rests on containers or shared objects has to be updated.
    pub(super) has_changed: bool,
}

impl Containers {
    /// Restores the state of the last run.
    pub(crate) fn at_start(state: &State) -> Self {
        Self {
            labels: KnownLabels::at_start(state, Instant::now()),
            others: BTreeMap::new(),
            other_links: BTreeMap::new(),
            published: Published::default(),
            // Rules may be left over for things that disappeared while no router ran.
            has_changed: true,
        }
    }

    /// Labels, addresses or ports have changed.
    pub(super) fn note_change(&mut self) {
        self.has_changed = true;
    }

    /// A peer is gone, and its containers with it.
    pub(super) fn forget(&mut self, peer: PeerName) {
        let before = self.others.len();
        self.others.retain(|(of, _), _| *of != peer);
        self.has_changed |= self.others.len() != before;
    }
}

impl Node {
    /// Local containers whose engine has not reported their labels yet.
    pub(super) fn unlabelled(&self) -> Vec<String> {
        let bindings = self.persisted.state.bindings.iter();
        let unlabelled =
            bindings.filter(|binding| self.containers.labels.of(&binding.container).is_none());
        unlabelled
            .map(|binding| binding.container.clone())
            .collect()
    }

    /// Warnings about local containers that selectors cannot match as their labels were written.
    pub(super) fn label_warnings(&self) -> Vec<String> {
        if !self.policies.has_any()
            && !self.gateways.shared.has_any()
            && !self.services.shared.has_any()
        {
            return Vec::new();
        }
        let bindings = self.persisted.state.bindings.iter();
        let warnings = bindings.filter_map(|binding| {
            let trouble = self.containers.labels.trouble(&binding.container)?;
            let address = binding.addresses.first()?;
            Some(format!("the container at {address} {trouble}"))
        });
        warnings.take(MAX_WARNINGS).collect()
    }

    /// Warnings about local containers that have a way round their policies.
    pub(super) fn bypass_warnings(&self) -> Vec<String> {
        let bindings = self.persisted.state.bindings.iter();
        let warnings = bindings.filter_map(|binding| {
            self.containers.other_links.get(&binding.port)?;
            let labels = &self.own_labels(binding)?;
            let selecting = self
                .policies
                .all()
                .filter(|policy| policy.isolates() && policy.selects(labels));
            let egress = selecting.map(|policy| policy.restricts(Direction::Egress));
            Some(
                Bypass::of(&binding.addresses, labels)?
                    .round(egress.max()?)?
                    .to_string(),
            )
        });
        warnings.take(MAX_WARNINGS).collect()
    }

    /// Takes note of the other networks that local containers have joined or left.
    pub(super) fn follow_other_links(&mut self) {
        if let Some(links) = self.host.changed_other_links() {
            self.containers.other_links = links;
            self.containers.has_changed |= self.policies.has_any();
        }
    }

    /// The labels of a local container, with the one for its other networks.
    fn own_labels(&self, binding: &BindingState) -> Option<Labels> {
        let mut labels = self.containers.labels.of(&binding.container)?;
        // An image has no say in it.
        labels.remove(OTHER_NETWORKS_LABEL);
        if let Some(links) = self.containers.other_links.get(&binding.port) {
            let network = |link: &OtherLink| {
                let (addr, prefix) = link.address;
                OtherNetwork::new(link.network.clone(), Cidr::of(addr, prefix))
            };
            let networks: Vec<OtherNetwork> = links.iter().map(network).collect();
            let json = serde_json::to_string(&networks).unwrap_or_default();
            labels.insert(OTHER_NETWORKS_LABEL.to_owned(), json);
        }
        Some(labels)
    }

    /// Updates the labels of a local container; returns its previous operator labels.
    pub(super) fn set_labels(&mut self, container: &ContainerId, told: SetLabels) -> FormerLabels {
        let operator = self.containers.labels.of_operator(container.as_str());
        if self.containers.labels.set(container, told, Instant::now()) {
            self.containers.note_change();
        }
        FormerLabels { operator }
    }

    /// Forgets the labels of a container that has no interface and no address any more: it is detached.
    pub(super) fn forget_labels_if_bare(&mut self, container: &ContainerId) {
        let mut bindings = self.persisted.state.bindings.iter();
        let is_bound = bindings.any(|binding| binding.container == container.as_str());
        if !is_bound && !self.has_address(container.as_str()) {
            self.containers.labels.forget(container.as_str());
            self.containers.note_change();
        }
    }

    pub(super) fn has_address(&self, container: &str) -> bool {
        let id = weft_ipam::ContainerId::new(container);
        !self.peer.ipam.lookup(&id).is_empty()
    }

    /// Handles another peer's entry for a container.
    pub(super) fn on_container(
        &mut self,
        peer: PeerName,
        id: String,
        entry: Option<ContainerEntry>,
    ) {
        match entry {
            Some(entry) => self.containers.others.insert((peer, id), entry),
            None => self.containers.others.remove(&(peer, id)),
        };
        self.containers.note_change();
    }

    /// All containers, those of this host with their ports.
    pub(super) fn all_containers(&self) -> Vec<Container> {
        self.containers_of(|_| true)
    }

    /// The containers of this host and of the peers that `counts` accepts.
    pub(super) fn containers_of(&self, counts: impl Fn(PeerName) -> bool) -> Vec<Container> {
        let own = self.persisted.state.bindings.iter();
        let own = own.map(|binding| Container {
            labels: self.own_labels(binding),
            addresses: binding.addresses.clone(),
            port: Some(binding.port.clone()),
        });
        let others = self.containers.others.iter();
        let others = others.filter(|((peer, _), _)| counts(*peer));
        let others = others.map(|(_, entry)| Container {
            labels: Some(entry.labels.clone()),
            addresses: entry.addresses.clone(),
            port: None,
        });
        own.chain(others).collect()
    }

    /// Forgets labels of containers that are gone; whether there were any.
    pub(super) fn drop_old_labels(&mut self, now: Instant) -> bool {
        let bindings = self.persisted.state.bindings.iter();
        let bound: BTreeSet<&str> = bindings.map(|b| b.container.as_str()).collect();
        let mut labels = std::mem::take(&mut self.containers.labels);
        let is_there = |id: &str| bound.contains(id) || self.has_address(id);
        let has_changed = labels.retain(now, is_there);
        self.containers.labels = labels;
        has_changed
    }

    /// Publishes the data about local containers that selectors need; nothing if there are no selectors.
    pub(super) fn publish_containers(&mut self, now: Instant) {
        let mut keys = weft_desired::policy::label_keys(self.policies.all().map(AsRef::as_ref));
        keys.extend(self.policies.has_any().then_some(OTHER_NETWORKS_LABEL));
        keys.extend(self.gateways.label_keys());
        keys.extend(self.services.label_keys());
        // A gateway for all containers asks for no label, but for their addresses.
        let is_asked = !keys.is_empty() || self.gateways.shared.has_any();
        let containers = is_asked.then(|| self.own_containers(&keys));
        let entries = containers.into_iter().flatten();
        let entries = entries.map(|(id, entry)| Entry::Container(id, entry));
        self.containers
            .published
            .replace(entries, &mut self.peer, now);
    }

    /// The gossip entries for local containers.
    fn own_containers(&self, keys: &BTreeSet<&str>) -> BTreeMap<String, ContainerEntry> {
        let negated = NegatedKeys::of(self.policies.all().map(AsRef::as_ref));
        let mut containers: BTreeMap<String, ContainerEntry> = BTreeMap::new();
        for binding in &self.persisted.state.bindings {
            let Some(mut labels) = self.own_labels(binding) else {
                continue;
            };
            labels.retain(|key, _| keys.contains(key.as_str()));
            negated.note_absent(&mut labels);
            let entry = containers.entry(binding.container.clone());
            let addresses = Vec::new();
            let entry = entry.or_insert(ContainerEntry { labels, addresses });
            entry.addresses.extend(&binding.addresses);
            entry
                .addresses
                .truncate(weft_gossip::Binding::MAX_ADDRESSES);
        }
        containers
    }
}
