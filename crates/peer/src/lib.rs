//! A complete peer without its host: router, address allocator, names, MACs and gossip, and the wiring between them.
//!
//! ```text
//!   bytes of peers,      ┌───────────────────────────────────────────────┐   Effect: sockets, disk,
//!   time, requests ─────▶│ router ⇄ gossip ⇄ allocator, names, MACs      │──▶ bridges, data plane
//!                        └───────────────────────────────────────────────┘
//! ```
//!
//! The state machines never call each other; this crate passes events between them. Work for the host comes out as an
//! [`Effect`]. The router program carries effects out on a real host and the cluster simulation (`tests/cluster`) on a
//! simulated one, so both run the same code.
//!
//! Nothing here opens a socket, reads a clock or waits.
//!
//! Start with [`Peer::poll_effect`], then `events.rs` for router and allocator events. `changes.rs` handles gossip from
//! other peers, `links.rs` the topology, `names.rs` and `macs.rs` the containers, and `runs.rs` the case where another
//! peer has our name. `barrier.rs` decides when a connection may carry frames.
#![forbid(unsafe_code)]

mod barrier;
mod changes;
mod effect;
mod events;
mod links;
mod macs;
mod names;
pub mod objects;
mod revocation;
mod runs;
mod targets;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use weft_dns::{Domain, NameTable};
use weft_gossip::{Entry, Gossip, PeerInfo, StartError, Topic};
use weft_ipam::Pools;
use weft_router::Router;
use weft_wire::PeerName;

pub use effect::{Effect, Trouble};
pub use events::HOST_MESSAGE;
pub use links::Links;
pub use macs::{Key, Macs};
pub use revocation::REVOCATION;
pub use runs::Duplicate;

/// Changes from other peers to process before [`Peer::poll_effect`] yields, since they come in bursts.
const MAX_CHANGES: usize = 64;

/// A peer's startup settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The peer's name.
    pub name: PeerName,
    /// The information it publishes about itself.
    pub info: PeerInfo,
    /// The domain of containers' names; none without DNS.
    pub domain: Option<Domain>,
    /// Whether peers gossip their MACs.
    pub mac_gossip: bool,
    /// The number of this run, greater than that of any run before.
    pub generation: u64,
    /// Additional entries that the host publishes: its networks.
    pub said: Vec<Entry>,
}

/// A complete peer, without its host.
pub struct Peer {
    /// The router. Call [`Peer::poll_effect`] after every call to it.
    pub router: Router,
    /// The address allocator; the same rule applies.
    pub ipam: Pools,
    settings: Settings,
    /// The host's entries, to republish if gossip restarts.
    said: BTreeMap<Topic, Entry>,
    gossip: Gossip,
    names: NameTable,
    are_names_new: bool,
    macs: Macs,
    links: Links,
    /// The connections that carry no frames yet.
    barriers: BTreeMap<PeerName, barrier::Barrier>,
    targets: targets::TargetCount,
    runs: runs::Runs,
    is_forwarding_old: bool,
    /// Changes taken in during this turn.
    changes: usize,
    effects: VecDeque<Effect>,
}

impl Peer {
    /// Creates a peer.
    ///
    /// # Errors
    /// This peer's entries exceed what gossip can carry.
    pub fn new(
        mut settings: Settings,
        (router, ipam): (Router, Pools),
        names: NameTable,
        macs: Macs,
        now: Instant,
    ) -> Result<Self, StartError> {
        let said = std::mem::take(&mut settings.said).into_iter();
        let said = said.map(|entry| (entry.topic(), entry)).collect();
        let gossip = begin_gossip(&settings, &said, &names, &macs, now)?;
        Ok(Self {
            router,
            ipam,
            runs: runs::Runs::new(now),
            settings,
            said,
            gossip,
            names,
            are_names_new: false,
            macs,
            links: Links::default(),
            barriers: BTreeMap::new(),
            targets: targets::TargetCount::default(),
            is_forwarding_old: true,
            changes: 0,
            effects: VecDeque::new(),
        })
    }

    /// The next effect for the host; `None` when there are none left or it is time to yield ([`Self::has_effects`]).
    pub fn poll_effect(&mut self, now: Instant) -> Option<Effect> {
        loop {
            if let Some(effect) = self.effects.pop_front() {
                return Some(effect);
            } else if let Some(event) = self.ipam.poll_event() {
                // Before router events, so that a peer's request is answered before its next one is handled.
                self.on_ipam(event, now);
            } else if let Some(event) = self.router.poll_event() {
                self.on_router(event, now);
            } else if let Some(event) = self.macs.local.poll_event() {
                self.on_local_macs(event, now);
            } else if let Some(event) = self.next_change() {
                self.on_gossip(event, now);
            } else if !self.tell_router(now) {
                self.changes = 0;
                return None;
            }
        }
    }

    /// The next event of gossip, unless it is time to yield.
    fn next_change(&mut self) -> Option<weft_gossip::Event> {
        if self.changes >= MAX_CHANGES {
            return None;
        }
        self.gossip.poll_event().inspect(|_| self.changes += 1)
    }

    /// Whether [`Self::poll_effect`] has more to do at once.
    pub fn has_effects(&self) -> bool {
        !self.effects.is_empty() || self.gossip.has_events()
    }

    /// Runs the timers that are due.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.router.handle_timeout(now);
        self.ipam.handle_timeout(now);
        self.gossip.handle_timeout(now);
        self.find_ports(now);
    }

    /// When [`Self::handle_timeout`] is due, and why.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let all = [
            self.router.poll_timeout(),
            self.ipam.poll_timeout(),
            self.gossip.poll_timeout(),
            self.macs.local.poll_timeout(),
        ];
        all.into_iter().flatten().min()
    }

    /// Expires stale MACs and peers. Call every few seconds.
    pub fn maintain(&mut self, now: Instant) {
        self.age_macs(now);
        self.drop_unconfirmed(now);
        self.end_duplicate(now);
        self.router.dismiss_muted(now);
        self.count_targets(now);
    }

    /// Announces that this peer is leaving. Call before closing the connections.
    pub fn say_farewell(&mut self, now: Instant) {
        self.gossip.withdraw_all(now);
    }

    /// Publishes an entry of this host, such as a network or a password. It replaces the entry on the same topic.
    pub fn publish(&mut self, entry: Entry, now: Instant) {
        self.tell(&entry, now);
        self.said.insert(entry.topic(), entry);
    }

    /// Withdraws the entry that [`Self::publish`] made on a topic.
    pub fn withdraw(&mut self, topic: &Topic, now: Instant) {
        self.said.remove(topic);
        self.gossip.withdraw(topic, now);
    }

    /// Updates what this peer publishes of itself.
    pub fn set_info(&mut self, info: PeerInfo, now: Instant) {
        self.tell(&Entry::Peer(info.clone()), now);
        self.settings.info = info;
    }

    /// Whether forwarding has changed since the last call.
    pub fn take_forwarding_change(&mut self) -> bool {
        std::mem::take(&mut self.is_forwarding_old)
    }

    /// Whether a name was added or removed since the last call.
    pub fn take_name_change(&mut self) -> bool {
        std::mem::take(&mut self.are_names_new)
    }

    /// The names of all containers.
    pub fn names(&self) -> &NameTable {
        &self.names
    }

    /// The MAC state.
    pub fn macs(&self) -> &Macs {
        &self.macs
    }

    /// The peer information and connections that other peers publish.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// What gossip has sent, received and dropped.
    pub fn gossip_counters(&self) -> weft_gossip::Counters {
        self.gossip.counters()
    }

    /// The peers that control messages currently reach, excluding this one.
    pub fn reachable(&self) -> BTreeSet<PeerName> {
        self.router.routes().control.keys().copied().collect()
    }

    fn tell(&mut self, entry: &Entry, now: Instant) {
        if let Err(error) = self.gossip.publish(entry, now) {
            self.effects.push_back(Trouble::from(error).into());
        }
    }
}

/// Starts gossip with all of this peer's entries already published.
fn begin_gossip(
    settings: &Settings,
    said: &BTreeMap<Topic, Entry>,
    names: &NameTable,
    macs: &Macs,
    now: Instant,
) -> Result<Gossip, StartError> {
    let own = [Entry::Peer(settings.info.clone())].into_iter();
    let names = names.own().map(names::entry);
    let macs = settings.mac_gossip.then(|| macs.entries());
    let all = own.chain(names).chain(said.values().cloned());
    let all = all.chain(macs.into_iter().flatten()).collect();
    Gossip::new(settings.name, settings.generation, all, now)
}
