//! The MACs of this host, and which of them are published so that other peers need not flood frames for them.
//!
//! ```text
//!            register                              forget
//!   ───────────────────────▶ registered: published ──────▶
//!
//!   seen here        after the publish delay, if its port has capacity    gone, or seen elsewhere
//!   ─────────▶ waiting ───────────────────────────────────▶ published ────────────────────▶
//!                 ▲  │ no capacity, or at no port
//!                 └──┘ after the retry delay
//! ```
//!
//! A MAC that is *registered*, by whatever attached its container, is published at once, with its addresses. One that
//! is merely *learned* waits a little, because some senders live for one frame only, and is published without
//! addresses, since nothing confirms them. Only the host knows which bridge port a learned MAC is behind
//! ([`LocalMacs::is_due`], [`LocalMacs::next_lookups`], [`LocalMacs::handle_port`]); it is asked about few MACs at a
//! time, because a container can make up as many as it likes.
//!
//! Invariants: at most [`MAX_REGISTERED`] MACs are registered, and [`MAX_LEARNED`] learned ones published, of which
//! [`MAX_LEARNED_PER_PORT`] behind one port; [`LocalMacs::poll_event`] reports every MAC published or withdrawn.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use thiserror::Error;
use weft_wire::{MacAddr, Network};

use crate::frames::macs::table::{ClaimKind, Location, count_of, decrement};

/// The time that a learned MAC waits before it is published, because some senders live for one frame only.
pub const LEARNED_MAC_PUBLISH_DELAY: Duration = Duration::from_secs(2);
/// The shortest time between two lookups of bridge ports, each for at most [`MAX_PORT_LOOKUPS`] MACs.
pub const PORT_LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// The most MACs in one lookup.
pub const MAX_PORT_LOOKUPS: usize = 64;
/// The time until a learned MAC is tried again if it was at no bridge port, or a limit was reached.
pub const LEARNED_MAC_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The most registered MACs: a container at each port of a Linux bridge (`BR_MAX_PORTS`).
pub const MAX_REGISTERED: usize = 1024;
/// The most learned MACs that are published.
pub const MAX_LEARNED: usize = 1024;
/// The most learned MACs behind one port, so that one misbehaving container cannot use up the limit.
pub const MAX_LEARNED_PER_PORT: usize = 64;

/// A MAC in a network.
pub type Key = (Network, MacAddr);

/// A port of a bridge of this host, by the number the kernel has for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Port(pub u32);

/// A change to the MACs that this host publishes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The MAC is on this host. This replaces any earlier publication of it.
    Publish {
        /// The network and the MAC to publish.
        key: Key,
        /// The origin of the MAC: registered or learned.
        kind: ClaimKind,
        /// The addresses that are registered for the MAC; empty if it was learned.
        addresses: Vec<IpAddr>,
    },
    /// The MAC is not on this host any more.
    Withdraw {
        /// The network and the MAC to withdraw.
        key: Key,
    },
}

/// The error that the limit on registered MACs is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{MAX_REGISTERED} containers have registered their MACs already")]
pub struct TooManyMacs;

/// The MACs of this host, and the state of their publication.
#[derive(Debug, Default)]
pub struct LocalMacs {
    registered: BTreeMap<Key, Vec<IpAddr>>,
    learned: BTreeMap<Key, LearnedState>,
    published_per_port: BTreeMap<Port, usize>,
    /// The earliest time of the next lookup of bridge ports.
    next_lookup_at: Option<Instant>,
    events: VecDeque<Event>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LearnedState {
    Waiting { until: Instant },
    Published { port: Port },
}

impl LocalMacs {
    /// Registers a container's MAC with its addresses, which replace those it had.
    ///
    /// # Errors
    /// [`TooManyMacs`] if the limit is reached. Frames for the MAC are then flooded until it has sent one.
    pub fn register(&mut self, key: Key, addresses: Vec<IpAddr>) -> Result<(), TooManyMacs> {
        if self.registered.get(&key) == Some(&addresses) {
            return Ok(());
        }
        if !self.registered.contains_key(&key) && self.registered.len() >= MAX_REGISTERED {
            return Err(TooManyMacs);
        }
        // The new publication replaces that of a learned MAC, so no withdrawal is needed.
        self.unlearn(key);
        self.registered.insert(key, addresses.clone());
        self.events.push_back(Event::Publish { key, kind: ClaimKind::Registered, addresses });
        Ok(())
    }

    /// Removes a registered MAC.
    pub fn forget(&mut self, key: Key) {
        if self.registered.remove(&key).is_some() {
            self.events.push_back(Event::Withdraw { key });
        }
    }

    /// Handles a MAC's new location in the MAC table: a learned MAC starts to wait if it is here, and is withdrawn if
    /// not.
    pub fn handle_location_change(&mut self, key: Key, location: Option<Location>, now: Instant) {
        let is_here = location == Some(Location::Local) && !self.registered.contains_key(&key);
        if is_here {
            let until = now + LEARNED_MAC_PUBLISH_DELAY;
            self.learned.entry(key).or_insert(LearnedState::Waiting { until });
        } else if let Some(LearnedState::Published { .. }) = self.unlearn(key) {
            self.events.push_back(Event::Withdraw { key });
        }
    }

    /// Returns when the next lookup of bridge ports is due, and why.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let first = self.waiting().map(|(until, _)| until).min()?;
        let first = self.next_lookup_at.map_or(first, |next| first.max(next));
        Some((first, "learned MACs are to be published"))
    }

    /// Returns whether it is time to call [`Self::next_lookups`].
    pub fn is_due(&self, now: Instant) -> bool {
        self.poll_timeout().is_some_and(|(at, _)| at <= now)
    }

    /// Returns the MACs whose bridge ports are to be looked up now, the longest waiting first. The caller must call
    /// [`Self::handle_port`] for each.
    pub fn next_lookups(&mut self, now: Instant) -> Vec<Key> {
        self.next_lookup_at = Some(now + PORT_LOOKUP_INTERVAL);
        let mut due: Vec<(Instant, Key)> = self.waiting().filter(|(at, _)| *at <= now).collect();
        due.sort_unstable();
        due.into_iter().take(MAX_PORT_LOOKUPS).map(|(_, key)| key).collect()
    }

    /// Publishes a MAC that has waited long enough, if it is behind one of the host's ports.
    pub fn handle_port(&mut self, key: Key, port: Option<Port>, now: Instant) {
        let is_due = matches!(self.learned.get(&key), Some(LearnedState::Waiting { until }) if *until <= now);
        if !is_due {
            return;
        }
        let next = match port.filter(|port| self.has_capacity(*port)) {
            Some(port) => {
                *self.published_per_port.entry(port).or_default() += 1;
                self.events.push_back(Event::Publish { key, kind: ClaimKind::Learned, addresses: Vec::new() });
                LearnedState::Published { port }
            }
            None => LearnedState::Waiting { until: now + LEARNED_MAC_RETRY_DELAY },
        };
        self.learned.insert(key, next);
    }

    /// Returns the next MAC to publish or withdraw.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Returns all published MACs, each with the fields of its [`Event::Publish`].
    pub fn published(&self) -> impl Iterator<Item = (Key, ClaimKind, &[IpAddr])> {
        let registered =
            self.registered.iter().map(|(key, addresses)| (*key, ClaimKind::Registered, addresses.as_slice()));
        let learned = self.learned.iter().filter_map(|(key, state)| match state {
            LearnedState::Published { .. } => Some((*key, ClaimKind::Learned, &[] as &[IpAddr])),
            LearnedState::Waiting { .. } => None,
        });
        registered.chain(learned)
    }

    fn waiting(&self) -> impl Iterator<Item = (Instant, Key)> {
        self.learned.iter().filter_map(|(key, learned)| match learned {
            LearnedState::Waiting { until } => Some((*until, *key)),
            LearnedState::Published { .. } => None,
        })
    }

    fn has_capacity(&self, port: Port) -> bool {
        let here = count_of(&self.published_per_port, port);
        let all: usize = self.published_per_port.values().sum();
        here < MAX_LEARNED_PER_PORT && all < MAX_LEARNED
    }

    /// Forgets a learned MAC; returns its previous state.
    fn unlearn(&mut self, key: Key) -> Option<LearnedState> {
        let state = self.learned.remove(&key)?;
        if let LearnedState::Published { port } = state {
            decrement(&mut self.published_per_port, port);
        }
        Some(state)
    }

    /// Asserts the invariants of the module.
    #[cfg(test)]
    fn check(&self) {
        assert!(self.registered.len() <= MAX_REGISTERED);
        let mut published_per_port = BTreeMap::new();
        for (key, learned) in &self.learned {
            assert!(!self.registered.contains_key(key));
            if let LearnedState::Published { port } = learned {
                *published_per_port.entry(*port).or_default() += 1;
            }
        }
        assert_eq!(published_per_port, self.published_per_port);
        assert!(published_per_port.values().all(|n| *n <= MAX_LEARNED_PER_PORT));
        assert!(published_per_port.values().sum::<usize>() <= MAX_LEARNED);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use weft_wire::PeerName;

    use super::*;

    #[test]
    fn a_registered_mac_is_published_immediately_and_only_once() {
        let mut local_macs = LocalMacs::default();
        local_macs.register(key(1), vec![ip(1)]).unwrap();
        local_macs.register(key(1), vec![ip(1)]).unwrap();
        local_macs.handle_location_change(key(1), Some(Location::Local), start());
        assert_eq!(drain_events(&mut local_macs), [publish(1, ClaimKind::Registered, &[ip(1)])]);
        assert_eq!(local_macs.poll_timeout(), None);
        local_macs.register(key(1), vec![ip(1), ip(2)]).unwrap();
        let both = publish(1, ClaimKind::Registered, &[ip(1), ip(2)]);
        assert_eq!(drain_events(&mut local_macs), [both]);
        local_macs.forget(key(1));
        local_macs.forget(key(1));
        assert_eq!(drain_events(&mut local_macs), [withdraw(1)]);
    }

    #[test]
    fn a_learned_mac_is_published_when_it_has_lived_for_a_while() {
        let mut local_macs = LocalMacs::default();
        local_macs.handle_location_change(key(1), Some(Location::Local), start());
        assert!(!local_macs.is_due(start() + LEARNED_MAC_PUBLISH_DELAY / 2));
        answer_lookups(&mut local_macs, &ports(&[(1, 7)]), start() + LEARNED_MAC_PUBLISH_DELAY / 2);
        assert_eq!(drain_events(&mut local_macs), []);
        assert!(local_macs.is_due(start() + LEARNED_MAC_PUBLISH_DELAY));
        answer_lookups(&mut local_macs, &ports(&[(1, 7)]), start() + LEARNED_MAC_PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs), [publish(1, ClaimKind::Learned, &[])]);
        assert_eq!(local_macs.poll_timeout(), None);
        local_macs.handle_location_change(key(1), None, start() + LEARNED_MAC_PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs), [withdraw(1)]);
        local_macs.check();
    }

    #[test]
    fn a_mac_that_leaves_before_the_delay_is_never_published() {
        let mut local_macs = LocalMacs::default();
        local_macs.handle_location_change(key(1), Some(Location::Local), start());
        local_macs.handle_location_change(key(1), Some(elsewhere()), start() + LEARNED_MAC_PUBLISH_DELAY / 2);
        assert!(!local_macs.is_due(start() + LEARNED_MAC_PUBLISH_DELAY));
        answer_lookups(&mut local_macs, &ports(&[(1, 7)]), start() + LEARNED_MAC_PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs), []);
    }

    #[test]
    fn a_mac_at_no_bridge_port_is_retried_later() {
        let mut local_macs = LocalMacs::default();
        local_macs.handle_location_change(key(1), Some(Location::Local), start());
        answer_lookups(&mut local_macs, &ports(&[(2, 7)]), start() + LEARNED_MAC_PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs), []);
        let again = start() + LEARNED_MAC_PUBLISH_DELAY + LEARNED_MAC_RETRY_DELAY;
        assert_eq!(local_macs.poll_timeout().unwrap().0, again);
        answer_lookups(&mut local_macs, &ports(&[(1, 7)]), again);
        assert_eq!(drain_events(&mut local_macs), [publish(1, ClaimKind::Learned, &[])]);
    }

    #[test]
    fn registering_a_learned_mac_republishes_it_without_a_withdrawal() {
        let mut local_macs = LocalMacs::default();
        local_macs.handle_location_change(key(1), Some(Location::Local), start());
        answer_lookups(&mut local_macs, &ports(&[(1, 7)]), start() + LEARNED_MAC_PUBLISH_DELAY);
        local_macs.register(key(1), vec![ip(1)]).unwrap();
        let expected = [publish(1, ClaimKind::Learned, &[]), publish(1, ClaimKind::Registered, &[ip(1)])];
        assert_eq!(drain_events(&mut local_macs), expected);
        local_macs.check();
    }

    #[test]
    fn a_mac_that_moves_to_another_peer_is_withdrawn_unless_registered_here() {
        let mut local_macs = LocalMacs::default();
        local_macs.handle_location_change(key(1), Some(Location::Local), start());
        answer_lookups(&mut local_macs, &ports(&[(1, 7)]), start() + LEARNED_MAC_PUBLISH_DELAY);
        drain_events(&mut local_macs);
        local_macs.handle_location_change(key(1), Some(elsewhere()), start() + LEARNED_MAC_PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs), [withdraw(1)]);
        // A MAC that is registered here stays published, wherever the table has it.
        local_macs.register(key(2), Vec::new()).unwrap();
        drain_events(&mut local_macs);
        local_macs.handle_location_change(key(2), Some(elsewhere()), start() + LEARNED_MAC_PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs), []);
    }

    #[test]
    fn learned_macs_are_limited_per_port() {
        let mut local_macs = LocalMacs::default();
        let count = MAX_LEARNED_PER_PORT + 1;
        for n in 0..count {
            local_macs.handle_location_change(key(n), Some(Location::Local), start());
        }
        let mut at: Vec<_> = (0..count).map(|n| (n, 7)).collect();
        answer_lookups(&mut local_macs, &ports(&at), start() + LEARNED_MAC_PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs).len(), MAX_LEARNED_PER_PORT);
        local_macs.check();
        local_macs.handle_location_change(key(count), Some(Location::Local), start());
        at.push((count, 8));
        answer_lookups(&mut local_macs, &ports(&at), start() + LEARNED_MAC_PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs).len(), 1, "another port has room");
        local_macs.handle_location_change(key(0), None, start() + LEARNED_MAC_PUBLISH_DELAY);
        answer_lookups(&mut local_macs, &ports(&at), start() + LEARNED_MAC_PUBLISH_DELAY + LEARNED_MAC_RETRY_DELAY);
        assert_eq!(drain_events(&mut local_macs).len(), 2, "one MAC is withdrawn, and one published");
        local_macs.check();
    }

    #[test]
    fn learned_and_registered_macs_are_limited_in_total() {
        let mut local_macs = LocalMacs::default();
        let count = MAX_LEARNED + 1;
        for n in 0..count {
            local_macs.handle_location_change(key(n), Some(Location::Local), start());
        }
        let at: Vec<_> = (0..count).map(|n| (n, n as u32)).collect();
        answer_lookups(&mut local_macs, &ports(&at), start() + LEARNED_MAC_PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs).len(), MAX_LEARNED);
        for n in 0..MAX_REGISTERED {
            local_macs.register(key(n), Vec::new()).unwrap();
        }
        assert_eq!(local_macs.register(key(MAX_REGISTERED), Vec::new()), Err(TooManyMacs));
        local_macs.register(key(0), vec![ip(1)]).unwrap();
        local_macs.check();
    }

    #[test]
    fn port_lookups_are_batched_and_cover_all_macs() {
        let mut local_macs = LocalMacs::default();
        for n in 0..MAX_PORT_LOOKUPS * 3 {
            local_macs.handle_location_change(key(n), Some(Location::Local), start());
        }
        let mut now = start() + LEARNED_MAC_PUBLISH_DELAY;
        for round in 0..3 {
            assert!(local_macs.is_due(now));
            let lookups = local_macs.next_lookups(now);
            assert_eq!(lookups.len(), MAX_PORT_LOOKUPS);
            assert!(!local_macs.is_due(now), "not twice in a row");
            for key in lookups {
                local_macs.handle_port(key, Some(Port(round)), now);
            }
            assert_eq!(drain_events(&mut local_macs).len(), MAX_LEARNED_PER_PORT.min(MAX_PORT_LOOKUPS));
            now += PORT_LOOKUP_INTERVAL;
        }
        assert!(!local_macs.is_due(now));
        local_macs.check();
    }

    /// Answers all port lookups that are due, ignoring the interval between lookups.
    fn answer_lookups(local_macs: &mut LocalMacs, ports: &BTreeMap<Key, Port>, now: Instant) {
        loop {
            let lookups = local_macs.next_lookups(now);
            if lookups.is_empty() {
                local_macs.next_lookup_at = None;
                return;
            }
            for key in lookups {
                local_macs.handle_port(key, ports.get(&key).copied(), now);
            }
        }
    }

    proptest! {
        #[test]
        fn the_events_add_up_to_the_published_macs(steps in prop::collection::vec(step(), 0..80)) {
            let mut local_macs = LocalMacs::default();
            let mut now = start();
            let mut others = BTreeMap::new();
            for step in steps {
                match step {
                    Step::Register(n, addresses) => {
                        local_macs.register(key(n), addresses.into_iter().map(ip).collect()).unwrap();
                    }
                    Step::Forget(n) => local_macs.forget(key(n)),
                    Step::Placed(n, at) => local_macs.handle_location_change(key(n), at, now),
                    Step::Ports(seconds) => {
                        now += Duration::from_secs(seconds);
                        answer_lookups(&mut local_macs, &ports(&[(0, 1), (1, 1), (2, 2)]), now);
                    }
                }
                for event in drain_events(&mut local_macs) {
                    match event {
                        Event::Publish { key, kind, addresses } => {
                            others.insert(key, (kind, addresses));
                        }
                        Event::Withdraw { key } => prop_assert!(others.remove(&key).is_some()),
                    }
                }
                local_macs.check();
                let published: BTreeMap<_, _> =
                    local_macs.published().map(|(key, kind, addresses)| (key, (kind, addresses.to_vec()))).collect();
                prop_assert_eq!(&published, &others);
            }
        }
    }

    #[derive(Debug, Clone)]
    enum Step {
        Register(usize, Vec<usize>),
        Forget(usize),
        Placed(usize, Option<Location>),
        Ports(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let at = prop_oneof![
            4 => Just(Some(Location::Local)),
            1 => Just(Some(elsewhere())),
            1 => Just(None),
        ];
        let addresses = prop::collection::vec(0..4_usize, 0..3);
        prop_oneof![
            2 => (0..4_usize, addresses).prop_map(|(n, addresses)| Step::Register(n, addresses)),
            1 => (0..4_usize).prop_map(Step::Forget),
            4 => (0..4_usize, at).prop_map(|(n, at)| Step::Placed(n, at)),
            2 => (0..90_u64).prop_map(Step::Ports),
        ]
    }

    fn drain_events(local_macs: &mut LocalMacs) -> Vec<Event> {
        std::iter::from_fn(|| local_macs.poll_event()).collect()
    }

    fn publish(n: usize, kind: ClaimKind, addresses: &[IpAddr]) -> Event {
        Event::Publish { key: key(n), kind, addresses: addresses.to_vec() }
    }

    fn withdraw(n: usize) -> Event {
        Event::Withdraw { key: key(n) }
    }

    fn ports(at: &[(usize, u32)]) -> BTreeMap<Key, Port> {
        at.iter().map(|(n, port)| (key(*n), Port(*port))).collect()
    }

    fn key(n: usize) -> Key {
        let mac = MacAddr::from_bytes([2, 0, 0, (n >> 16) as u8, (n >> 8) as u8, n as u8]);
        (Network::DEFAULT, mac)
    }

    fn ip(n: usize) -> IpAddr {
        IpAddr::from([10, 32, (n >> 8) as u8, n as u8])
    }

    fn elsewhere() -> Location {
        Location::Peer(PeerName::from_bytes([2, 1, 0, 0, 0, 1]))
    }

    fn start() -> Instant {
        static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
        *START.get_or_init(crate::clock::start)
    }
}
