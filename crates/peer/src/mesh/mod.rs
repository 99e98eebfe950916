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
use weft_desired::Cards;
use weft_dns::NameTable;
use weft_gossip::{Entry, Gossip, HandedGossip, PeerInfo, StartError, Topic};
use weft_ipam::Pools;
use weft_router::{Psk, Router, Target};
use weft_trust::Member;
use weft_wire::PeerName;

use crate::MeshConfig;
use crate::scope::Scopes;

pub(crate) use event::{Event, Trouble};
pub use links::Links;
pub use macs::{Key, Macs};
pub(crate) use names::Names;
pub use runs::Duplicate;

/// Changes from other peers to process before [`Mesh::poll_event`] yields, since they come in bursts.
const MAX_CHANGES: usize = 64;

/// A peer's startup settings.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// The peer's name.
    pub name: PeerName,
    /// The information it publishes about itself.
    pub info: PeerInfo,
    /// Whether peers gossip their MACs.
    pub mac_gossip: bool,
    /// The number of this run, greater than that of any run before.
    pub generation: u64,
}

/// How often each subject of the mesh has changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Routes, keys, MACs and registered addresses: all that the data plane forwards by.
    pub(crate) forwarding: u64,
    /// The names of all containers.
    pub(crate) names: u64,
    /// The names of this host's containers.
    pub(crate) own_names: u64,
    /// The address pools, with their rings and conflicts.
    pub(crate) pools: u64,
    /// The router's targets.
    pub(crate) targets: u64,
    /// The certificates and grants that other peers publish.
    pub(crate) certificates: u64,
    /// The scopes of hosts.
    pub(crate) scopes: u64,
    /// The owners of addresses.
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
    /// What gossip seals with, in a network with certificates.
    member: Option<Arc<Member>>,
    /// The hosts that come and go, and that nobody misses.
    ephemeral: BTreeSet<PeerName>,
    scopes: Scopes,
    /// Whether scopes limit nicknames and gateways. They do unless the simulation breaks that rule.
    limits_hosts: bool,
    names: Names,
    macs: Macs,
    links: Links,
    absent: absent::Absent,
    barriers: barrier::Barriers,
    targets: targets::TargetCount,
    runs: runs::Runs,
    /// The changes that the wiring counts. [`Mesh::changes`] adds those of names and MACs.
    changes: Changes,
    /// Events of gossip taken in during this turn.
    taken_in: usize,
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
        let (published, macs) = (BTreeMap::new(), Macs::default());
        let gossip = begin_gossip(&settings, &published, &names, &macs, now)?;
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
            absent: absent::Absent::new(now),
            barriers: barrier::Barriers::default(),
            targets: targets::TargetCount::default(),
            changes: Changes::default(),
            taken_in: 0,
            events: VecDeque::new(),
        })
    }

    /// The next event; `None` when there are none left or it is time to yield ([`Self::has_events`]).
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
            } else if let Some(event) = self.next_change() {
                self.on_gossip(event, now);
            } else if !self.links.update_router(self.settings.name, &mut self.router, now) {
                self.links.warn_of_bounds(self.left_out());
                return None;
            }
        }
    }

    /// Lets [`Self::poll_event`] take in more changes.
    pub(crate) fn end_turn(&mut self) {
        self.taken_in = 0;
    }

    /// The next event of gossip, unless it is time to yield.
    fn next_change(&mut self) -> Option<weft_gossip::Event> {
        if self.taken_in >= MAX_CHANGES {
            return None;
        }
        self.gossip.poll_event().inspect(|_| self.taken_in += 1)
    }

    /// Whether there is more to do at once.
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

    /// When [`Self::handle_timeout`] is due, and why.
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
            self.renew(generation, now);
        }
        self.router.dismiss_muted(now);
        let metered = self.router.metered_neighbours().collect();
        self.gossip.set_metered(&metered);
        self.ipam.set_metered(&metered);
        self.count_targets(now);
        let owners = self.address_owners();
        self.absent.review(&owners, &self.links, self.router.routes(), self.names.table(), now);
        self.dismiss_departed();
    }

    /// Answers [`Event::CaughtUp`]: the kernel enforces what was published before it.
    pub(crate) fn handle_enforced(&mut self, peer: PeerName, now: Instant) {
        if self.barriers.handle_enforced(peer) {
            self.router.set_synced(peer, now);
        }
    }

    /// Dials some targets from now on, and others no more.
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

    /// Publishes the addresses of this host's network cards, or the one that the router `listens_at`.
    pub(crate) fn set_cards(&mut self, cards: Cards, listens_at: Option<IpAddr>, now: Instant) {
        self.links.set_overlay_addresses(cards.overlay);
        let usable = cards.underlay.into_iter().filter(|card| listens_at.is_none_or(|only| only == *card));
        let usable = usable.take(PeerInfo::MAX_CARDS).collect();
        self.update_info(|info| info.cards = Some(usable), now);
    }

    /// Sets the highest run number that any peer can have by now. Higher ones are rejected.
    pub(crate) fn set_latest(&mut self, generation: u64) {
        self.runs.latest = generation;
        self.gossip.set_latest(generation);
    }

    /// This host has got a certificate, and its handshakes have these keys for good.
    pub(crate) fn leave_passwords(&mut self, psks: Vec<Psk>, now: Instant) {
        self.router.set_passwords(psks);
        self.router.settings_mut().adoptable.clear();
        self.withdraw_where(|topic| matches!(topic, Topic::Password(_)), now);
        self.update_info(|info| info.subject = None, now);
    }

    /// Sets what router and gossip sign with and judge by. The two differ only where the simulation breaks a rule.
    pub(crate) fn set_member(&mut self, of_router: Arc<Member>, of_gossip: Arc<Member>, now: Instant) {
        self.forget_targets(&of_router.authority, now);
        self.router.set_member(of_router, now);
        self.gossip.set_member(of_gossip.clone(), now);
        self.member = Some(of_gossip);
        self.dismiss_departed();
    }

    /// The settings that a host needs to be part of this network, by the names of their flags.
    pub(crate) fn network_settings(&self, config: &MeshConfig) -> BTreeMap<String, String> {
        let mut settings = self.router.settings().values.clone();
        settings.insert("cluster".to_owned(), config.cluster.clone());
        settings.insert("port".to_owned(), config.port.to_string());
        settings
    }

    /// Has gossip report all objects that peers publish once more.
    pub(crate) fn repeat_objects(&mut self) {
        self.gossip.repeat_objects();
    }

    /// All of the first entries are published, so other peers may drop those of the last run.
    pub(crate) fn complete_start(&mut self, now: Instant) {
        self.gossip.complete_start(now);
    }

    /// What is known of other peers, for a successor.
    pub(crate) fn hand_over_gossip(&self, now: Instant) -> HandedGossip {
        self.gossip.hand_over(now)
    }

    /// Takes over what a predecessor knew of other peers.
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

    /// Updates what this peer publishes of itself.
    pub(crate) fn update_info(&mut self, update: impl FnOnce(&mut PeerInfo), now: Instant) {
        update(&mut self.settings.info);
        self.gossip_entry(&Entry::Peer(self.settings.info.clone()), now);
    }

    /// The counts of the mesh's changes.
    pub(crate) fn changes(&self) -> Changes {
        Changes {
            forwarding: self.changes.forwarding + self.macs.changes(),
            owners: self.macs.rulings(),
            names: self.names.changes(),
            own_names: self.names.own_changes(),
            ..self.changes
        }
    }

    /// This peer's name.
    pub fn name(&self) -> PeerName {
        self.settings.name
    }

    /// What this peer publishes of itself.
    pub fn info(&self) -> &PeerInfo {
        &self.settings.info
    }

    /// The number of this run.
    pub fn generation(&self) -> u64 {
        self.settings.generation
    }

    /// Connections, keys and routes.
    pub fn router(&self) -> &Router {
        &self.router
    }

    /// The same, for the simulation's member that breaks the rules.
    pub fn router_mut(&mut self) -> &mut Router {
        &mut self.router
    }

    /// The address allocator.
    pub fn ipam(&self) -> &Pools {
        &self.ipam
    }

    /// The names of all containers.
    pub fn names(&self) -> &NameTable {
        self.names.table()
    }

    /// The MAC state.
    pub fn macs(&self) -> &Macs {
        &self.macs
    }

    /// The peer information and connections that other peers publish.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// The other router with our name, if there is one.
    pub fn duplicate(&self) -> Option<&Duplicate> {
        self.runs.duplicate()
    }

    /// How often data from other peers was ignored because of a limit, by consequence.
    pub fn left_out(&self) -> [(&'static str, u64); 3] {
        [
            ("unrouted", self.router.topology().left_out()),
            ("undialled", self.router.undialled()),
            ("unshown", self.ipam.left_out()),
        ]
    }

    /// What gossip has sent, received and dropped.
    pub fn gossip_counters(&self) -> weft_gossip::Counters {
        self.gossip.counters()
    }

    /// The peers that control messages currently reach, excluding this one.
    pub fn reachable(&self) -> BTreeSet<PeerName> {
        self.router.routes().control.keys().copied().collect()
    }

    fn gossip_entry(&mut self, entry: &Entry, now: Instant) {
        if let Err(error) = self.gossip.publish(entry, now) {
            self.events.push_back(Trouble::from(error).into());
        }
    }
}

/// Starts gossip with all of this peer's entries already published.
fn begin_gossip(
    settings: &Settings,
    published: &BTreeMap<Topic, Entry>,
    names: &Names,
    macs: &Macs,
    now: Instant,
) -> Result<Gossip, StartError> {
    let own = [Entry::Peer(settings.info.clone())].into_iter();
    let macs = settings.mac_gossip.then(|| macs.entries());
    let all = own.chain(names.entries()).chain(published.values().cloned());
    let all = all.chain(macs.into_iter().flatten()).collect();
    Gossip::new(settings.name, settings.generation, all, now)
}
