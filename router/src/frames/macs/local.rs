//! The MACs of this host, and which of them are published so that other peers need not flood frames for them.
//!
//! ```text
//!            register                              forget
//!   ───────────────────────▶ registered: published ──────▶
//!
//!   seen here        PUBLISH_DELAY later, room at its port         gone, or seen elsewhere
//!   ─────────▶ waiting ───────────────────────────────────▶ published ────────────────────▶
//!                 ▲  │ no room, or at no port
//!                 └──┘ RETRY_DELAY later
//! ```
//!
//! A MAC that is *registered*, by whatever attached its container, is published at once, with its addresses. One that
//! is merely *learned* waits a little, because some senders live for one frame only, and is published without
//! addresses, since nothing confirms them. Only the host knows which bridge port a learned MAC is behind
//! ([`LocalMacs::is_due`], [`LocalMacs::next_lookups`], [`LocalMacs::handle_port`]); it is asked for few MACs at a
//! time, because a container can make up as many as it likes.
//!
//! Invariants: at most [`MAX_REGISTERED`] MACs are registered, and [`MAX_LEARNED`] learned ones published, of which
//! [`MAX_LEARNED_PER_PORT`] behind one port; [`LocalMacs::poll_event`] tells of every MAC published or withdrawn.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use thiserror::Error;
use weft_wire::{MacAddr, Network};

use crate::frames::macs::table::{Kind, Location, count_of, take_one};

/// How long a learned MAC waits before it is published.
pub const PUBLISH_DELAY: Duration = Duration::from_secs(2);
/// The shortest time between two lookups of bridge ports, each for at most [`MAX_LOOKUPS`] MACs.
pub const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// The most MACs in one lookup.
pub const MAX_LOOKUPS: usize = 64;
/// How long a learned MAC waits again if there was no room for it.
pub const RETRY_DELAY: Duration = Duration::from_secs(60);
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

/// What to publish or withdraw.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The MAC is on this host; replaces what was published of it before.
    Publish {
        /// The MAC.
        key: Key,
        /// How that is known.
        kind: Kind,
        /// The addresses it has for sure.
        addresses: Vec<IpAddr>,
    },
    /// The MAC is not on this host any more.
    Withdraw {
        /// The MAC.
        key: Key,
    },
}

/// There is no room for another registered MAC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{MAX_REGISTERED} containers have registered their MACs already")]
pub struct Full;

/// The MACs of this host, and what of them is published.
#[derive(Debug, Default)]
pub struct LocalMacs {
    registered: BTreeMap<Key, Vec<IpAddr>>,
    learned: BTreeMap<Key, Learned>,
    published_at: BTreeMap<Port, usize>,
    /// When the host may be asked again.
    next: Option<Instant>,
    events: VecDeque<Event>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Learned {
    Waiting { until: Instant },
    Published { port: Port },
}

impl LocalMacs {
    /// Registers a container's MAC with its addresses, which replace those it had.
    ///
    /// # Errors
    /// [`Full`]; then frames for it are flooded until it has spoken.
    pub fn register(&mut self, key: Key, addresses: Vec<IpAddr>) -> Result<(), Full> {
        if self.registered.get(&key) == Some(&addresses) {
            return Ok(());
        }
        if !self.registered.contains_key(&key) && self.registered.len() >= MAX_REGISTERED {
            return Err(Full);
        }
        // What was learned is said anew, so it is not withdrawn.
        self.unlearn(key);
        self.registered.insert(key, addresses.clone());
        self.events.push_back(Event::Publish { key, kind: Kind::Registered, addresses });
        Ok(())
    }

    /// Removes a registered MAC.
    pub fn forget(&mut self, key: Key) {
        if self.registered.remove(&key).is_some() {
            self.events.push_back(Event::Withdraw { key });
        }
    }

    /// The MAC table has moved a MAC to another location.
    pub fn handle_placed(&mut self, key: Key, at: Option<Location>, now: Instant) {
        let is_here = at == Some(Location::Local) && !self.registered.contains_key(&key);
        if is_here {
            let until = now + PUBLISH_DELAY;
            self.learned.entry(key).or_insert(Learned::Waiting { until });
        } else if let Some(Learned::Published { .. }) = self.unlearn(key) {
            self.events.push_back(Event::Withdraw { key });
        }
    }

    /// When [`Self::is_due`] will hold, and why.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let first = self.waiting().map(|(until, _)| until).min()?;
        let first = self.next.map_or(first, |next| first.max(next));
        Some((first, "learned MACs are to be published"))
    }

    /// Whether it is time to [`Self::next_lookups`].
    pub fn is_due(&self, now: Instant) -> bool {
        self.poll_timeout().is_some_and(|(at, _)| at <= now)
    }

    /// The MACs whose ports are to be found out now, those that have waited longest. For each of them
    /// [`Self::handle_port`] is to be called.
    pub fn next_lookups(&mut self, now: Instant) -> Vec<Key> {
        self.next = Some(now + LOOKUP_INTERVAL);
        let mut due: Vec<(Instant, Key)> = self.waiting().filter(|(at, _)| *at <= now).collect();
        due.sort_unstable();
        due.into_iter().take(MAX_LOOKUPS).map(|(_, key)| key).collect()
    }

    /// Publishes a MAC that has waited long enough, if it is behind one of the host's ports.
    pub fn handle_port(&mut self, key: Key, port: Option<Port>, now: Instant) {
        let is_due = |learned: &Learned| matches!(learned, Learned::Waiting { until } if *until <= now);
        if !self.learned.get(&key).is_some_and(is_due) {
            return;
        }
        let next = match port.filter(|port| self.has_room(*port)) {
            Some(port) => {
                *self.published_at.entry(port).or_default() += 1;
                self.events.push_back(Event::Publish { key, kind: Kind::Learned, addresses: Vec::new() });
                Learned::Published { port }
            }
            None => Learned::Waiting { until: now + RETRY_DELAY },
        };
        self.learned.insert(key, next);
    }

    /// The next MAC to publish or withdraw.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// All that is published, in the words of [`Event::Publish`].
    pub fn published(&self) -> impl Iterator<Item = (Key, Kind, &[IpAddr])> {
        let registered = self.registered.iter();
        let registered = registered.map(|(key, addresses)| (*key, Kind::Registered, addresses.as_slice()));
        let learned = self.learned.iter().filter_map(|(key, learned)| {
            let published = matches!(learned, Learned::Published { .. });
            published.then_some((*key, Kind::Learned, &[] as &[IpAddr]))
        });
        registered.chain(learned)
    }

    fn waiting(&self) -> impl Iterator<Item = (Instant, Key)> {
        self.learned.iter().filter_map(|(key, learned)| match learned {
            Learned::Waiting { until } => Some((*until, *key)),
            Learned::Published { .. } => None,
        })
    }

    fn has_room(&self, port: Port) -> bool {
        let here = count_of(&self.published_at, port);
        let all: usize = self.published_at.values().sum();
        here < MAX_LEARNED_PER_PORT && all < MAX_LEARNED
    }

    /// Forgets a learned MAC; returns its previous state.
    fn unlearn(&mut self, key: Key) -> Option<Learned> {
        let was = self.learned.remove(&key)?;
        if let Learned::Published { port } = was {
            take_one(&mut self.published_at, port);
        }
        Some(was)
    }

    /// Asserts the invariants of the module.
    #[cfg(test)]
    fn check(&self) {
        assert!(self.registered.len() <= MAX_REGISTERED);
        let mut published_at = BTreeMap::new();
        for (key, learned) in &self.learned {
            assert!(!self.registered.contains_key(key));
            if let Learned::Published { port } = learned {
                *published_at.entry(*port).or_default() += 1;
            }
        }
        assert_eq!(published_at, self.published_at);
        assert!(published_at.values().all(|n| *n <= MAX_LEARNED_PER_PORT));
        assert!(published_at.values().sum::<usize>() <= MAX_LEARNED);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use weft_wire::PeerName;

    use super::*;

    #[test]
    fn a_registered_mac_is_published_at_once_and_once() {
        let mut local_macs = LocalMacs::default();
        local_macs.register(key(1), vec![ip(1)]).unwrap();
        local_macs.register(key(1), vec![ip(1)]).unwrap();
        local_macs.handle_placed(key(1), Some(Location::Local), start());
        assert_eq!(drain_events(&mut local_macs), [publish(1, Kind::Registered, &[ip(1)])]);
        assert_eq!(local_macs.poll_timeout(), None);
        local_macs.register(key(1), vec![ip(1), ip(2)]).unwrap();
        let both = publish(1, Kind::Registered, &[ip(1), ip(2)]);
        assert_eq!(drain_events(&mut local_macs), [both]);
        local_macs.forget(key(1));
        local_macs.forget(key(1));
        assert_eq!(drain_events(&mut local_macs), [withdraw(1)]);
    }

    #[test]
    fn a_learned_mac_is_published_when_it_has_lived_for_a_while() {
        let mut local_macs = LocalMacs::default();
        local_macs.handle_placed(key(1), Some(Location::Local), start());
        assert!(!local_macs.is_due(start() + PUBLISH_DELAY / 2));
        answer(&mut local_macs, &ports(&[(1, 7)]), start() + PUBLISH_DELAY / 2);
        assert_eq!(drain_events(&mut local_macs), []);
        assert!(local_macs.is_due(start() + PUBLISH_DELAY));
        answer(&mut local_macs, &ports(&[(1, 7)]), start() + PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs), [publish(1, Kind::Learned, &[])]);
        assert_eq!(local_macs.poll_timeout(), None);
        local_macs.handle_placed(key(1), None, start() + PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs), [withdraw(1)]);
        local_macs.check();
    }

    #[test]
    fn a_mac_that_is_gone_before_its_time_is_never_mentioned() {
        let mut local_macs = LocalMacs::default();
        local_macs.handle_placed(key(1), Some(Location::Local), start());
        local_macs.handle_placed(key(1), Some(elsewhere()), start() + PUBLISH_DELAY / 2);
        assert!(!local_macs.is_due(start() + PUBLISH_DELAY));
        answer(&mut local_macs, &ports(&[(1, 7)]), start() + PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs), []);
    }

    #[test]
    fn a_mac_at_no_port_waits_on() {
        let mut local_macs = LocalMacs::default();
        local_macs.handle_placed(key(1), Some(Location::Local), start());
        answer(&mut local_macs, &ports(&[(2, 7)]), start() + PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs), []);
        let again = start() + PUBLISH_DELAY + RETRY_DELAY;
        assert_eq!(local_macs.poll_timeout().unwrap().0, again);
        answer(&mut local_macs, &ports(&[(1, 7)]), again);
        assert_eq!(drain_events(&mut local_macs), [publish(1, Kind::Learned, &[])]);
    }

    #[test]
    fn a_learned_mac_that_is_registered_is_said_anew_and_not_withdrawn() {
        let mut local_macs = LocalMacs::default();
        local_macs.handle_placed(key(1), Some(Location::Local), start());
        answer(&mut local_macs, &ports(&[(1, 7)]), start() + PUBLISH_DELAY);
        local_macs.register(key(1), vec![ip(1)]).unwrap();
        let expected = [publish(1, Kind::Learned, &[]), publish(1, Kind::Registered, &[ip(1)])];
        assert_eq!(drain_events(&mut local_macs), expected);
        local_macs.check();
    }

    #[test]
    fn a_mac_that_another_peer_registers_is_not_ours_to_tell_any_more() {
        let mut local_macs = LocalMacs::default();
        local_macs.handle_placed(key(1), Some(Location::Local), start());
        answer(&mut local_macs, &ports(&[(1, 7)]), start() + PUBLISH_DELAY);
        drain_events(&mut local_macs);
        local_macs.handle_placed(key(1), Some(elsewhere()), start() + PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs), [withdraw(1)]);
        // What we registered ourselves stays said, wherever the table has it.
        local_macs.register(key(2), Vec::new()).unwrap();
        drain_events(&mut local_macs);
        local_macs.handle_placed(key(2), Some(elsewhere()), start() + PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs), []);
    }

    #[test]
    fn one_port_cannot_use_all_room_up() {
        let mut local_macs = LocalMacs::default();
        let count = MAX_LEARNED_PER_PORT + 1;
        for n in 0..count {
            local_macs.handle_placed(key(n), Some(Location::Local), start());
        }
        let mut at: Vec<_> = (0..count).map(|n| (n, 7)).collect();
        answer(&mut local_macs, &ports(&at), start() + PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs).len(), MAX_LEARNED_PER_PORT);
        local_macs.check();
        local_macs.handle_placed(key(count), Some(Location::Local), start());
        at.push((count, 8));
        answer(&mut local_macs, &ports(&at), start() + PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs).len(), 1, "another port has room");
        local_macs.handle_placed(key(0), None, start() + PUBLISH_DELAY);
        answer(&mut local_macs, &ports(&at), start() + PUBLISH_DELAY + RETRY_DELAY);
        assert_eq!(drain_events(&mut local_macs).len(), 2, "one goes, one comes");
        local_macs.check();
    }

    #[test]
    fn all_ports_together_are_bounded_and_so_is_what_is_registered() {
        let mut local_macs = LocalMacs::default();
        let count = MAX_LEARNED + 1;
        for n in 0..count {
            local_macs.handle_placed(key(n), Some(Location::Local), start());
        }
        let at: Vec<_> = (0..count).map(|n| (n, n as u32)).collect();
        answer(&mut local_macs, &ports(&at), start() + PUBLISH_DELAY);
        assert_eq!(drain_events(&mut local_macs).len(), MAX_LEARNED);
        for n in 0..MAX_REGISTERED {
            local_macs.register(key(n), Vec::new()).unwrap();
        }
        assert_eq!(local_macs.register(key(MAX_REGISTERED), Vec::new()), Err(Full));
        local_macs.register(key(0), vec![ip(1)]).unwrap();
        local_macs.check();
    }

    #[test]
    fn the_host_is_asked_for_few_at_a_time_and_all_have_their_turn() {
        let mut local_macs = LocalMacs::default();
        for n in 0..MAX_LOOKUPS * 3 {
            local_macs.handle_placed(key(n), Some(Location::Local), start());
        }
        let mut now = start() + PUBLISH_DELAY;
        for round in 0..3 {
            assert!(local_macs.is_due(now));
            let asked = local_macs.next_lookups(now);
            assert_eq!(asked.len(), MAX_LOOKUPS);
            assert!(!local_macs.is_due(now), "not twice in a row");
            for key in asked {
                local_macs.handle_port(key, Some(Port(round)), now);
            }
            assert_eq!(drain_events(&mut local_macs).len(), MAX_LEARNED_PER_PORT.min(MAX_LOOKUPS));
            now += LOOKUP_INTERVAL;
        }
        assert!(!local_macs.is_due(now));
        local_macs.check();
    }

    /// Lets the host answer whatever is due, at any pace.
    fn answer(local_macs: &mut LocalMacs, ports: &BTreeMap<Key, Port>, now: Instant) {
        loop {
            let asked = local_macs.next_lookups(now);
            if asked.is_empty() {
                local_macs.next = None;
                return;
            }
            for key in asked {
                local_macs.handle_port(key, ports.get(&key).copied(), now);
            }
        }
    }

    proptest! {
        #[test]
        fn what_others_were_told_is_what_is_published(steps in prop::collection::vec(step(), 0..80)) {
            let mut local_macs = LocalMacs::default();
            let mut now = start();
            let mut others = BTreeMap::new();
            for step in steps {
                match step {
                    Step::Register(n, addresses) => {
                        local_macs.register(key(n), addresses.into_iter().map(ip).collect()).unwrap();
                    }
                    Step::Forget(n) => local_macs.forget(key(n)),
                    Step::Placed(n, at) => local_macs.handle_placed(key(n), at, now),
                    Step::Ports(seconds) => {
                        now += Duration::from_secs(seconds);
                        answer(&mut local_macs, &ports(&[(0, 1), (1, 1), (2, 2)]), now);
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
                let published = local_macs.published();
                let published: BTreeMap<_, _> =
                    published.map(|(key, kind, addresses)| (key, (kind, addresses.to_vec()))).collect();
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

    fn publish(n: usize, kind: Kind, addresses: &[IpAddr]) -> Event {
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

    #[expect(clippy::disallowed_methods, reason = "an Instant comes from nowhere else")]
    fn start() -> Instant {
        static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
        *START.get_or_init(Instant::now)
    }
}
