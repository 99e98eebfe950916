//! Adds the containers that run on this host to a state that lacks them: an older, new or foreign one.
//!
//! This is done to the state before the router is built from it, so it never runs without them. Their addresses count
//! as restored allocations: the allocator claims those that another peer owns before it gives out any.
//!
//! Invariant: a state that agrees with the host is not changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tracing::info;
use weft_api::policy::LABELS_LOST;
use weft_ipam::{Addr, Allocation, ContainerId, SavedPool, Subnet};
use weft_wire::PeerName;

use super::{BindingState, Links, PoolState, RingError, State};

/// A running container's interface that only the kernel knows of.
#[derive(Debug)]
pub(crate) struct RecoveredContainer {
    pub(crate) binding: BindingState,
    /// The links of its network; none for the default one.
    pub(crate) links: Option<Links>,
    /// The interface's addresses, each with its holder.
    pub(crate) allocations: Vec<Allocation>,
    /// Whether Docker's engine will report its labels again.
    pub(crate) has_engine: bool,
}

/// A state that is being completed, with its pools unpacked.
#[derive(Debug)]
pub(crate) struct Recovery<'a> {
    pub(crate) state: &'a mut State,
    us: PeerName,
    /// The configured pools, the default one first.
    ranges: Vec<Subnet>,
    pools: Vec<SavedPool>,
    /// The pools whose allocations have changed.
    dirty: BTreeSet<Subnet>,
}

impl<'a> Recovery<'a> {
    /// Starts the recovery with the state of the peer `us`, which has these configured pools.
    ///
    /// # Errors
    /// A pool of the state is damaged.
    pub(crate) fn new(state: &'a mut State, us: PeerName, ranges: Vec<Subnet>) -> Result<Self, RingError> {
        let pools = state.pools.values().map(PoolState::saved);
        Ok(Self { pools: pools.collect::<Result<_, _>>()?, state, us, ranges, dirty: BTreeSet::new() })
    }

    /// Takes from the last run's copy the containers whose `ports` exist, and the exposed addresses that the host has.
    pub(crate) fn merge(&mut self, copy: &State, ports: &BTreeSet<String>, host: &BTreeSet<IpAddr>) {
        let running: Vec<&BindingState> =
            copy.bindings.iter().filter(|binding| ports.contains(&binding.port)).collect();
        let exposed: BTreeMap<_, _> = copy
            .exposed
            .iter()
            .filter_map(|exposed| {
                let addr = exposed.cidr.parse::<weft_api::Cidr>().ok()?.addr();
                host.contains(&addr).then_some((addr, exposed))
            })
            .collect();
        let addresses = running.iter().flat_map(|binding| &binding.addresses).chain(exposed.keys());
        let addresses: BTreeSet<Addr> = addresses.map(|addr| Addr::from(*addr)).collect();
        let containers: BTreeSet<&str> = running.iter().map(|binding| binding.container.as_str()).collect();
        self.merge_allocations(copy, |held| {
            addresses.contains(&held.addr) || containers.contains(held.container.as_str())
        });
        for entry in exposed.into_values() {
            if !self.state.exposed.contains(entry) {
                self.state.exposed.retain(|other| other.cidr != entry.cidr);
                self.state.exposed.push(entry.clone());
            }
        }
        for binding in &running {
            self.merge_container(copy, binding);
        }

        if running.is_empty() {
            return;
        }
        // Without the policies these containers would be open until a peer sends them again, if there is a peer. A
        // removal is not copied: to undo one may be why the state was restored.
        for (id, policy) in &copy.policies {
            let is_newer = self.state.policies.get(id).is_none_or(|old| old.since < policy.since);
            if is_newer && policy.manifest.is_some() {
                self.state.policies.insert(id.clone(), policy.clone());
            }
        }
    }

    /// Replaces the allocations that are `in_use` with those of the copy.
    fn merge_allocations(&mut self, copy: &State, in_use: impl Fn(&Allocation) -> bool) {
        let mut wanted = BTreeMap::new();
        for saved in copy.pools.values().filter_map(|pool| pool.saved().ok()) {
            for held in saved.allocations.into_iter().filter(&in_use) {
                wanted.insert((held.addr, held.container.clone()), (held, saved.pool));
            }
        }
        self.release(|held| in_use(held) && !wanted.contains_key(&(held.addr, held.container.clone())));
        for held in self.pools.iter().flat_map(|saved| &saved.allocations) {
            wanted.remove(&(held.addr, held.container.clone()));
        }
        for (held, pool) in wanted.into_values() {
            self.hold(held, Some(pool));
        }
    }

    fn merge_container(&mut self, copy: &State, binding: &BindingState) {
        let state = &mut *self.state;
        let id = &binding.container;
        copy_entry(&copy.operator_labels, &mut state.operator_labels, id);
        copy_entry(&copy.engine_labels, &mut state.engine_labels, id);
        copy_entry(&copy.attachments, &mut state.attachments, id);
        if let Some(network) = copy.networks.get(&binding.network) {
            let ours = state.networks.entry(binding.network.clone()).or_default();
            ours.links.clone_from(&network.links);
            ours.users.extend(network.users.clone());
        }
        if state.bindings.contains(binding) {
            return;
        }
        state.suspended_names.retain(|name| name.container != *id);
        for name in copy.names.iter().filter(|name| binding.addresses.contains(&name.addr)) {
            if !state.names.contains(name) {
                state.names.push(name.clone());
            }
        }
        self.bind(binding.clone());
    }

    /// Adds an interface that is missing from the copy too, or completes the addresses of one that the state has.
    /// `ports` are those that exist.
    pub(crate) fn adopt(&mut self, recovered: RecoveredContainer, ports: &BTreeSet<String>) {
        let RecoveredContainer { mut binding, links, allocations, has_engine } = recovered;
        let before = self.state.bindings.iter().find(|known| known.port == binding.port).cloned();
        let same = before.as_ref().filter(|known| known.mac == binding.mac);
        let known = same.map_or_default(|known| known.addresses.clone());
        if let Some(same) = same {
            if binding.addresses.iter().all(|addr| known.contains(addr)) {
                return;
            }
            binding.container.clone_from(&same.container);
        } else {
            // The container was attached after the state was written, perhaps with other labels.
            self.state.operator_labels.remove(&binding.container);
            self.state.engine_labels.remove(&binding.container);
            if !has_engine {
                let lost = BTreeMap::from([(LABELS_LOST.to_owned(), String::new())]);
                self.state.engine_labels.insert(binding.container.clone(), lost);
            }
        }

        let gone = before.into_iter().flat_map(|before| before.addresses);
        for addr in gone.filter(|addr| !binding.addresses.contains(addr)) {
            self.release(|held| held.addr == Addr::from(addr) && held.container.as_str() == binding.container);
        }
        let others =
            self.state.bindings.iter().filter(|other| other.port != binding.port && ports.contains(&other.port));
        // An address that a container has put on its interface is not taken from another running container.
        let taken = others.flat_map(|other| &other.addresses).chain(&known);
        let taken: BTreeSet<Addr> = taken.map(|addr| Addr::from(*addr)).collect();
        for held in allocations.into_iter().filter(|held| !taken.contains(&held.addr)) {
            self.hold(held, None);
        }

        if links.is_some() {
            let network = self.state.networks.entry(binding.network.clone()).or_default();
            network.links = links;
            // An endpoint's network has a Docker network as its user, which the plugin registers again.
            if !binding.container.starts_with(weft_attach::docker_client::ENDPOINT_PREFIX) {
                let user = super::UserState { multicast: true };
                network.users.entry(binding.container.clone()).or_insert(user);
            }
        }
        self.bind(binding);
    }

    fn bind(&mut self, binding: BindingState) {
        info!(container = binding.container, "a running container is missing from the state: it is added");
        let bindings = &mut self.state.bindings;
        bindings.retain(|other| other.port != binding.port && other.mac != binding.mac);
        bindings.push(binding);
    }

    /// Gives an address to its holder, and takes it from any other. `former` is the pool that it was in, if known.
    pub(crate) fn hold(&mut self, held: Allocation, former: Option<Subnet>) {
        let saved = self.pools.iter().map(|saved| saved.pool);
        let mut known = self.ranges.iter().copied().chain(saved).chain(former);
        let around = known.find(|pool| pool.contains(held.addr));
        // An address outside of all pools is recorded in the default one, and may have several holders.
        let Some(pool) = around.or(self.ranges.first().copied()) else {
            return;
        };
        // The allocator would refuse to start.
        if Subnet::containing(held.addr, held.prefix).is_none() {
            return;
        }
        if around.is_some() {
            self.release(|other| other.addr == held.addr && other.container != held.container);
        }
        let mut all = self.pools.iter().flat_map(|saved| &saved.allocations);
        if all.any(|other| other.addr == held.addr && other.container == held.container) {
            return;
        }
        self.dirty.insert(pool);
        match self.pools.iter_mut().find(|saved| saved.pool == pool) {
            Some(saved) => saved.allocations.push(held),
            None => self.pools.push(SavedPool {
                us: self.us,
                pool,
                ring: None,
                allocations: vec![held],
                acceptor: Default::default(),
                votes: Default::default(),
                quarantines: Vec::new(),
            }),
        }
    }

    /// Removes the allocations that are `stale`, with the names and the exposure that rest on them.
    fn release(&mut self, stale: impl Fn(&Allocation) -> bool) {
        for saved in &mut self.pools {
            for held in saved.allocations.iter().filter(|held| stale(held)) {
                let is_released = |container: &str, addr: IpAddr| {
                    container == held.container.as_str() && Addr::from(addr) == held.addr
                };
                let state = &mut *self.state;
                for names in [&mut state.names, &mut state.suspended_names] {
                    names.retain(|name| !is_released(&name.container, name.addr));
                }
                state.exposed.retain(|exposed| {
                    let cidr = exposed.cidr.parse::<weft_api::Cidr>();
                    !cidr.is_ok_and(|cidr| is_released(ContainerId::EXPOSE, cidr.addr()))
                });
                self.dirty.insert(saved.pool);
            }
            saved.allocations.retain(|held| !stale(held));
        }
    }

    /// Packs the pools that have changed back into the state.
    pub(crate) fn finish(self) {
        for saved in self.pools.iter().filter(|saved| self.dirty.contains(&saved.pool)) {
            self.state.pools.insert(saved.pool.to_string(), PoolState::new(saved));
        }
    }
}

/// Copies one entry of a map to another, or removes it there if the source lacks it.
fn copy_entry<T: Clone>(from: &BTreeMap<String, T>, to: &mut BTreeMap<String, T>, key: &str) {
    match from.get(key) {
        Some(value) => to.insert(key.to_owned(), value.clone()),
        None => to.remove(key),
    };
}
