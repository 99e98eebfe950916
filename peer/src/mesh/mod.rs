//! The mesh: router, address allocator, gossip, names and MACs, and the wiring between them.
//!
//! These state machines never call each other. `dispatch` passes on the events of router and allocator, `changes` what
//! gossip brings, and `containers` the names and MACs of this host; the rest of the peer gets an [`Event`]. The other
//! modules are parts with state of their own: `links` has the topology, `names` and `macs` the containers, `runs` the
//! case where another peer has our name, `absent` the hosts that are down, and `barrier` decides when a connection may
//! carry frames.

mod absent;
mod barrier;
mod changes;
mod containers;
mod dispatch;
mod event;
mod hosts;
mod links;
mod macs;
mod names;
mod runs;
mod targets;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use weft_api::Cidr;
use weft_dns::NameTable;
use weft_gossip::{Entry, Gossip, Groups, HandedGossip, MAX_ENTRIES, PeerInfo, StartError, Topic};
use weft_ipam::Pools;
use weft_router::routing::groups::GroupHops;
use weft_router::{Psk, Router, Target};
use weft_rules::InterfaceAddresses;
use weft_trust::Member;
use weft_wire::{MacAddr, PeerName, Subnet};

use crate::MeshConfig;
use crate::scope::Scopes;

pub(crate) use event::{Event, MeshError};
pub use links::Links;
pub use macs::{Key, Macs};
pub(crate) use names::Names;
pub use runs::Duplicate;

/// The most gossip events that [`Mesh::poll_event`] handles before it yields. They come in bursts, which must not
/// starve other input.
const MAX_GOSSIP_EVENTS_PER_TURN: usize = 512;
/// The entries of a host that neither names nor objects may take, so that its links and MACs have room.
const RESERVED_ENTRIES: usize = 1000;

/// A peer's startup settings.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// The peer's name.
    pub name: PeerName,
    /// The information that the peer publishes about itself.
    pub info: PeerInfo,
    /// True if peers gossip their MACs.
    pub mac_gossip: bool,
    /// The number of this run, greater than that of any run before.
    pub generation: u64,
}

/// The change counts of the parts of the mesh.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Changes of routes, keys, MACs and registered addresses: all that the data plane forwards by.
    pub(crate) forwarding: u64,
    /// Changes of the names of all containers.
    pub(crate) names: u64,
    /// Changes of the names of this host's containers.
    pub(crate) own_names: u64,
    /// Changes of the address pools, with their rings and conflicts.
    pub(crate) pools: u64,
    /// Changes of the router's targets.
    pub(crate) targets: u64,
    /// Changes of the certificates and grants that other peers publish.
    pub(crate) certificates: u64,
    /// Changes of the scopes of hosts.
    pub(crate) scopes: u64,
    /// Changes of which host may use which address.
    pub(crate) owners: u64,
}

/// The state machines that make peers one network.
pub struct Mesh {
    pub(crate) router: Router,
    pub(crate) ipam: Pools,
    settings: Settings,
    /// The entries of the rest of the peer, to republish if gossip restarts.
    published: BTreeMap<Topic, Entry>,
    gossip: Gossip,
    /// The key and certificate that gossip signs its entries with, in a network with certificates.
    member: Option<Arc<Member>>,
    /// The ephemeral hosts, which are never shown as down.
    ephemeral: BTreeSet<PeerName>,
    scopes: Scopes,
    /// True if scopes limit nicknames and gateways. They do unless the simulation breaks that rule.
    limits_hosts: bool,
    names: Names,
    macs: Macs,
    links: Links,
    /// The multicast groups of each peer that does not need all.
    groups: BTreeMap<PeerName, BTreeSet<MacAddr>>,
    absent: absent::AbsentPeers,
    barriers: barrier::Barriers,
    targets: targets::TargetCount,
    runs: runs::Runs,
    /// The change counts that the mesh keeps itself. [`Mesh::changes`] adds those of names and MACs.
    changes: Changes,
    /// The number of gossip events that were handled since [`Self::end_turn`].
    gossip_events_this_turn: usize,
    events: VecDeque<Event>,
}

impl Mesh {
    pub(crate) fn new(
        settings: Settings,
        router: Router,
        ipam: Pools,
        names: Names,
        now: Instant,
    ) -> Result<Self, StartError> {
        let published = BTreeMap::new();
        let macs = Macs::default();
        let gossip = start_gossip(&settings, &published, &names, &macs, now)?;
        Ok(Self {
            router,
            ipam,
            runs: runs::Runs::new(now),
            settings,
            published,
            gossip,
            member: None,
            ephemeral: BTreeSet::new(),
            scopes: Scopes::default(),
            limits_hosts: true,
            names,
            macs,
            links: Links::default(),
            groups: BTreeMap::new(),
            absent: absent::AbsentPeers::new(now),
            barriers: barrier::Barriers::default(),
            targets: targets::TargetCount::default(),
            changes: Changes::default(),
            gossip_events_this_turn: 0,
            events: VecDeque::new(),
        })
    }

    /// Returns the next event; `None` when there are none left or it is time to yield ([`Self::has_events`]).
    pub(crate) fn poll_event(&mut self, now: Instant) -> Option<Event> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            } else if let Some(event) = self.ipam.poll_event() {
                // Before router events, so that a peer's request is answered before its next one is handled.
                self.on_ipam(event, now);
            } else if let Some(event) = self.router.poll_event() {
                self.on_router(event, now);
            } else if let Some(event) = self.macs.local.poll_event() {
                self.on_local_macs(event, now);
            } else if let Some(event) = self.next_gossip_event() {
                self.on_gossip(event, now);
            } else if !self.links.update_router(self.settings.name, &mut self.router, now) {
                self.links.warn_of_limits(self.left_out());
                return None;
            }
        }
    }

    /// Ends a turn, so that [`Self::poll_event`] handles further gossip events.
    pub(crate) fn end_turn(&mut self) {
        self.gossip_events_this_turn = 0;
    }

    /// Returns the next event of gossip, unless it is time to yield.
    fn next_gossip_event(&mut self) -> Option<weft_gossip::Event> {
        if self.gossip_events_this_turn >= MAX_GOSSIP_EVENTS_PER_TURN {
            return None;
        }
        let event = self.gossip.poll_event()?;
        self.gossip_events_this_turn += 1;
        Some(event)
    }

    /// Returns whether the mesh or gossip has events waiting.
    pub fn has_events(&self) -> bool {
        !self.events.is_empty() || self.gossip.has_events()
    }

    /// Runs the timers that are due.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        self.router.handle_timeout(now);
        self.ipam.handle_timeout(now);
        self.gossip.handle_timeout(now);
        self.macs.find_ports(&mut self.events, now);
    }

    /// Returns the time at which [`Self::handle_timeout`] is due, and the reason.
    pub(crate) fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let all = [
            self.router.poll_timeout(),
            self.ipam.poll_timeout(),
            self.gossip.poll_timeout(),
            self.macs.local.poll_timeout(),
        ];
        all.into_iter().flatten().min()
    }

    /// Expires stale MACs and peers. Call every few seconds.
    pub(crate) fn maintain(&mut self, now: Instant) {
        self.macs.expire(&mut self.events, now);
        for peer in self.runs.take_departed(now) {
            self.on_dead(peer, now);
        }
        if let Some(generation) = self.runs.expire_duplicate(self.settings.name, now) {
            self.restart_gossip(generation, now);
        }
        self.router.disconnect_muted(now);
        let metered = self.router.metered_neighbours().collect();
        self.gossip.set_metered(&metered);
        self.ipam.set_metered(&metered);
        self.count_targets(now);
        let owners = self.address_owners();
        self.absent.update(&owners, &self.links, self.router.routes(), self.names.table(), now);
        self.dismiss_departed();
    }

    /// Records that the kernel enforces all that was published before an [`Event::CaughtUp`] for this peer, which may
    /// let frames flow on its connection.
    pub(crate) fn handle_enforced(&mut self, peer: PeerName, now: Instant) {
        if self.barriers.handle_enforced(peer) {
            self.router.set_synced(peer, now);
        }
    }

    /// Starts dialling the `added` targets, and stops dialling the `removed` ones.
    pub(crate) fn change_targets(&mut self, added: &[Target], removed: &[Target], now: Instant) {
        if !added.is_empty() {
            self.router.connect(added, false, now);
        }
        if !removed.is_empty() {
            self.router.forget(removed, now);
        }
    }

    /// Sets all addresses of this host. Peers in their subnets are dialled there first.
    pub(crate) fn set_own_addresses(&mut self, addresses: &[Cidr]) {
        self.links.set_own_addresses(addresses);
    }

    /// Sets the subnets over which frames may go in clear. Addresses in them are preferred.
    pub(crate) fn set_trusted(&mut self, subnets: Vec<Subnet>, now: Instant) {
        self.router.set_trusted(subnets, now);
        self.links.rank_addresses_again(&self.router);
    }

    /// Publishes the multicast groups that have listeners on this host; `None` asks for all.
    pub(crate) fn set_own_groups(&mut self, groups: Option<BTreeSet<MacAddr>>, now: Instant) {
        match groups.filter(|groups| groups.len() <= Groups::MAX) {
            Some(groups) => self.publish(Entry::Groups(Groups(groups)), now),
            None => self.withdraw(&Topic::Groups, now),
        }
    }

    /// Returns the neighbours that need each multicast group.
    pub fn group_hops(&self) -> GroupHops {
        GroupHops::new(self.router.routes(), &self.groups)
    }

    /// Publishes the addresses of this host's network interfaces, or only the one that the router `listens_at`.
    pub(crate) fn set_network_interfaces(
        &mut self,
        cards: InterfaceAddresses,
        listens_at: Option<IpAddr>,
        now: Instant,
    ) {
        self.links.set_interfaces(cards.clone(), &mut self.router);
        self.changes.forwarding += 1;
        let usable = cards
            .underlay
            .into_iter()
            .filter(|address| listens_at.is_none_or(|only| only == *address))
            .take(PeerInfo::MAX_INTERFACE_ADDRESSES)
            .collect();
        self.update_info(|info| info.interface_addresses = usable, now);
    }

    /// Sets the highest run number that any peer can have by now. Higher ones are rejected.
    pub(crate) fn set_max_generation(&mut self, generation: u64) {
        self.runs.latest = generation;
        self.gossip.set_max_generation(generation);
    }

    /// Stops using and publishing passwords, because this host has got a certificate. Handshakes use `psks` from now
    /// on.
    pub(crate) fn switch_to_certificates(&mut self, psks: Vec<Psk>, now: Instant) {
        self.router.set_passwords(psks);
        self.router.settings_mut().adoptable.clear();
        self.withdraw_where(|topic| matches!(topic, Topic::Password(_)), now);
        self.update_info(|info| info.subject = None, now);
    }

    /// Sets the keys with which the router and gossip sign and check signatures. The two differ only where the
    /// simulation breaks a rule.
    pub(crate) fn set_member(&mut self, for_router: Arc<Member>, for_gossip: Arc<Member>, now: Instant) {
        self.forget_targets(&for_router.authority, now);
        self.router.set_member(for_router, now);
        self.gossip.set_member(for_gossip.clone(), now);
        self.member = Some(for_gossip);
        self.dismiss_departed();
    }

    /// Returns the settings that a host needs to be part of this network, by the names of their flags.
    pub(crate) fn network_settings(&self, config: &MeshConfig) -> BTreeMap<String, String> {
        let mut settings = self.router.settings().values.clone();
        settings.insert("cluster".to_owned(), config.cluster.clone());
        settings.insert("port".to_owned(), config.port.to_string());
        settings
    }

    /// Makes gossip report all objects that peers publish once more.
    pub(crate) fn repeat_objects(&mut self) {
        self.gossip.repeat_objects();
    }

    /// Announces that all initial entries are published, so that other peers may drop those of the last run.
    pub(crate) fn complete_start(&mut self, now: Instant) {
        self.gossip.complete_start(now);
    }

    /// Returns the gossip entries of other peers, for a handover.
    pub(crate) fn hand_over_gossip(&self, now: Instant) -> HandedGossip {
        self.gossip.hand_over(now)
    }

    /// Restores the gossip entries of other peers from a handover.
    pub(crate) fn resume_gossip(&mut self, handed: &HandedGossip, now: Instant) {
        let neighbours = self.router.connected().into_iter().collect();
        self.gossip.resume(handed, &neighbours, now);
    }

    /// Announces that this peer is leaving. Call before closing the connections.
    pub(crate) fn withdraw_all(&mut self, now: Instant) {
        self.gossip.withdraw_all(now);
    }

    /// Publishes an entry of this host, such as a network or a password. It replaces the entry on the same topic.
    pub fn publish(&mut self, entry: Entry, now: Instant) {
        let topic = entry.topic();
        if self.published.get(&topic) != Some(&entry) {
            self.gossip_entry(&entry, now);
            self.published.insert(topic, entry);
        }
    }

    /// Returns whether this host publishes an entry on a topic.
    pub(crate) fn publishes(&self, topic: &Topic) -> bool {
        self.published.contains_key(topic)
    }

    /// Returns the most objects that this host could publish beside its own entries, as it must when it is alone.
    pub(crate) fn room_for_objects(&self) -> usize {
        let objects = self.published.keys().filter(|topic| matches!(topic, Topic::Shared(..))).count();
        (MAX_ENTRIES - RESERVED_ENTRIES + objects).saturating_sub(self.gossip.own_entries())
    }

    /// Withdraws the entry that [`Self::publish`] made on a topic.
    pub(crate) fn withdraw(&mut self, topic: &Topic, now: Instant) {
        if self.published.remove(topic).is_some() {
            self.gossip.withdraw(topic, now);
        }
    }

    /// Withdraws the entries on some topics.
    pub(crate) fn withdraw_where(&mut self, is_withdrawn: impl Fn(&Topic) -> bool, now: Instant) {
        let topics: Vec<Topic> = self.published.keys().filter(|topic| is_withdrawn(topic)).cloned().collect();
        for topic in &topics {
            self.withdraw(topic, now);
        }
    }

    /// Updates the information that this peer publishes about itself.
    pub(crate) fn update_info(&mut self, update: impl FnOnce(&mut PeerInfo), now: Instant) {
        update(&mut self.settings.info);
        self.gossip_entry(&Entry::Peer(self.settings.info.clone()), now);
    }

    /// Returns the counts of the mesh's changes.
    pub(crate) fn changes(&self) -> Changes {
        Changes {
            forwarding: self.changes.forwarding + self.macs.changes(),
            owners: self.macs.owner_changes(),
            names: self.names.changes(),
            own_names: self.names.own_changes(),
            ..self.changes
        }
    }

    /// Returns this peer's name.
    pub fn name(&self) -> PeerName {
        self.settings.name
    }

    /// Returns the information that this peer publishes about itself.
    pub fn info(&self) -> &PeerInfo {
        &self.settings.info
    }

    /// Returns the number of this run.
    pub fn generation(&self) -> u64 {
        self.settings.generation
    }

    /// Returns the router, which has the connections, keys and routes.
    pub fn router(&self) -> &Router {
        &self.router
    }

    /// Returns the router for changes, for the simulation's member that breaks the rules.
    pub fn router_mut(&mut self) -> &mut Router {
        &mut self.router
    }

    /// Returns the address allocator.
    pub fn ipam(&self) -> &Pools {
        &self.ipam
    }

    /// Returns the table of the names of all containers.
    pub fn names(&self) -> &NameTable {
        self.names.table()
    }

    /// Returns the MAC table, with the addresses and owners of MACs.
    pub fn macs(&self) -> &Macs {
        &self.macs
    }

    /// Returns the peer information and connections that other peers publish.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Returns the other router that has this peer's name, if there is one.
    pub fn duplicate(&self) -> Option<&Duplicate> {
        self.runs.duplicate()
    }

    /// Returns how often data from other peers was ignored because of a limit, by consequence.
    pub fn left_out(&self) -> [(&'static str, u64); 3] {
        [
            ("unrouted", self.router.topology().ignored_updates()),
            ("undialled", self.router.peers_ignored_by_discovery()),
            ("unshown", self.ipam.unrecorded_conflicts()),
        ]
    }

    /// Returns the counters of what gossip has sent, received and dropped.
    pub fn gossip_counters(&self) -> weft_gossip::Counters {
        self.gossip.counters()
    }

    /// Returns the peers that control messages currently reach, excluding this one.
    pub fn reachable(&self) -> BTreeSet<PeerName> {
        self.router.routes().control.keys().copied().collect()
    }

    fn gossip_entry(&mut self, entry: &Entry, now: Instant) {
        if let Err(error) = self.gossip.publish(entry, now) {
            self.events.push_back(MeshError::from(error).into());
        }
    }
}

/// Starts gossip with all of this peer's entries already published.
fn start_gossip(
    settings: &Settings,
    published: &BTreeMap<Topic, Entry>,
    names: &Names,
    macs: &Macs,
    now: Instant,
) -> Result<Gossip, StartError> {
    let mut entries = vec![Entry::Peer(settings.info.clone())];
    entries.extend(names.entries());
    entries.extend(published.values().cloned());
    if settings.mac_gossip {
        entries.extend(macs.entries());
    }
    Gossip::new(settings.name, settings.generation, entries, now)
}
