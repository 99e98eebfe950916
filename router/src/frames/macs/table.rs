//! Where each MAC address is: the table the control side owns, and the view the threads read.
//!
//! The router learns from the source addresses of frames, as a bridge does. A frame whose source is
//! where the table has it, nearly every frame, must cost next to nothing and write to nothing that
//! threads share; so learning is split in two:
//!
//! * [`MacView`] is an immutable copy. A thread looks up where a frame is to go, and asks whether its
//!   source is news ([`MacView::is_news`]). That leaves a mark at the entry, one relaxed flag that is
//!   written only if it is not set.
//! * [`MacTable`] takes the news, hands out new views, and collects the marks when it ages entries
//!   out ([`MacTable::age_out`]), so no thread needs a clock. What was marked counts as seen when
//!   the mark is collected: an entry is as exact in time as that is called often.
//!
//! A view shares its map with the table until the table changes, so taking one costs nothing, and a
//! change after that one copy of the map.
//!
//! Besides being seen, a MAC may be *claimed* for a place, by whoever attached the container it belongs
//! to ([`Kind::Registered`]), or by a peer that saw it locally ([`Kind::Learned`]). Where it is then:
//!
//! * where it was registered, whatever is seen elsewhere; if in several places, the last of these that
//!   registered it or sent from it;
//! * otherwise, where it was last seen;
//! * otherwise, where a peer claims to have learned it.
//!
//! Invariants: at most [`MAX_MACS`] entries, of which in one place [`MAX_MACS_PER_LOCATION`] were only
//! seen, and [`MAX_CLAIMS_PER_LOCATION`] are claimed for it; no group addresses; a claimed MAC has an
//! entry; the table and its newest view have the same entries in the same places.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use foldhash::fast::RandomState;
use weft_wire::{MacAddr, Network, PeerName};

/// Where a MAC address is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Location {
    /// On a bridge of this host.
    Local,
    /// On a bridge of another peer's host.
    Peer(PeerName),
}

impl Location {
    /// The other peer; `None` for this host.
    pub fn peer(self) -> Option<PeerName> {
        match self {
            Self::Local => None,
            Self::Peer(peer) => Some(peer),
        }
    }
}

/// How a MAC's location is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// It was seen to send from there.
    Learned,
    /// A container with it was attached there.
    Registered,
}

/// The result of learning or claiming a MAC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Learned {
    /// It is where it was.
    Known,
    /// It was not in the table.
    New,
    /// It was somewhere else.
    Moved {
        /// Where it was.
        from: Location,
    },
    /// It keeps its current location, which takes precedence.
    Kept {
        /// Where it is.
        at: Location,
    },
    /// The table, or this location's quota, is full; frames for this MAC are flooded.
    Full,
    /// It is a group address, which no sender has.
    Group,
}

/// One entry of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MacEntry {
    /// The network the address is used in.
    pub network: Network,
    /// The address.
    pub mac: MacAddr,
    /// Where it is.
    pub location: Location,
    /// The kind of claim for this location; `None` if the MAC was only seen there.
    pub claim: Option<Kind>,
    /// When it was last seen to send, or claimed; see the module about how exact this is.
    pub last_seen: Instant,
}

/// A MAC is elsewhere now, or nowhere.
pub type Placed = (Network, MacAddr, Option<Location>);

type Key = (Network, MacAddr);

/// Looked at for each frame, which is why the hash is a fast one; it is seeded, and the map bounded.
type Places = HashMap<Key, Place, RandomState>;

/// Where each MAC is, bounded and ageing.
#[derive(Debug, Default)]
pub struct MacTable {
    last_seen: BTreeMap<Key, Instant>,
    places: Arc<Places>,
    claims: BTreeMap<Key, BTreeMap<Location, Kind>>,
    claimed: BTreeMap<Location, usize>,
    /// Entries in a place that are not claimed for it.
    count: BTreeMap<Location, usize>,
}

/// What the views know of one MAC.
#[derive(Debug, Clone)]
struct Place {
    location: Location,
    /// It was registered here and nowhere else, so what is seen elsewhere is no news.
    settled: bool,
    /// Set by whoever sees the MAC here, cleared by the table.
    seen: Arc<AtomicBool>,
}

impl MacTable {
    /// Notes that `mac` has sent from `location`.
    pub fn learn(&mut self, network: Network, mac: MacAddr, location: Location, now: Instant) -> Learned {
        if mac.is_multicast() {
            return Learned::Group;
        }
        let key = (network, mac);
        let before = self.lookup(network, mac);
        if before == Some(location) {
            self.last_seen.insert(key, now);
            return Learned::Known;
        }
        let claim = self.claim_of(key, location);
        if let Some(at) = before {
            if claim != Some(Kind::Registered) && self.registered_at(key).next().is_some() {
                return Learned::Kept { at };
            }
        }
        let crowded = claim.is_none() && count_of(&self.count, location) >= MAX_MACS_PER_LOCATION;
        if crowded || before.is_none() && self.len() >= MAX_MACS {
            return Learned::Full;
        }
        self.place(key, location, now);
        before.map_or(Learned::New, |from| Learned::Moved { from })
    }

    /// Records a claim that `mac` is at `location`, replacing any earlier claim for that pair. The
    /// claim lasts until [`Self::withdraw`].
    pub fn claim(&mut self, network: Network, mac: MacAddr, location: Location, kind: Kind, now: Instant) -> Learned {
        if mac.is_multicast() {
            return Learned::Group;
        }
        let key = (network, mac);
        let before = self.lookup(network, mac);
        let known = self.claim_of(key, location);
        let crowded = known.is_none() && count_of(&self.claimed, location) >= MAX_CLAIMS_PER_LOCATION;
        if crowded || before.is_none() && self.len() >= MAX_MACS {
            return Learned::Full;
        }
        // The entry is counted by whether its place is claimed, so it is put back after that changed.
        let last_seen = self.last_seen.get(&key).copied().unwrap_or(now);
        self.unplace(key);
        self.claims.entry(key).or_default().insert(location, kind);
        if known.is_none() {
            *self.claimed.entry(location).or_default() += 1;
        }
        let moves = kind == Kind::Registered && known != Some(kind);
        let at = self.choose(key, if moves { Some(location) } else { before });
        self.place(key, at.unwrap_or(location), last_seen);
        match (before, at) {
            (None, _) => Learned::New,
            (Some(from), Some(at)) if from != at => Learned::Moved { from },
            (Some(at), _) if at != location => Learned::Kept { at },
            (Some(_), _) => Learned::Known,
        }
    }

    /// Withdraws the claim that `mac` is at `location`. Returns its new location if that changes
    /// it.
    pub fn withdraw(&mut self, network: Network, mac: MacAddr, location: Location) -> Option<Placed> {
        let key = (network, mac);
        self.claim_of(key, location)?;
        let was = self.places.get(&key)?.location;
        let last_seen = self.unplace(key)?;
        self.unclaim(key, location);
        let stays = Some(was).filter(|was| *was != location);
        let at = self.choose(key, stays);
        if let Some(at) = at {
            self.place(key, at, last_seen);
        }
        (at != Some(was)).then_some((network, mac, at))
    }

    /// Where `mac` is, as far as is known.
    pub fn lookup(&self, network: Network, mac: MacAddr) -> Option<Location> {
        Some(self.places.get(&(network, mac))?.location)
    }

    /// Removes all MACs and claims of `peer`; returns their new locations, in order.
    pub fn remove_peer(&mut self, peer: PeerName) -> Vec<Placed> {
        let gone = Location::Peer(peer);
        let claimed: Vec<Key> =
            self.claims.iter().filter(|(_, claims)| claims.contains_key(&gone)).map(|(key, _)| *key).collect();
        let mut placed: BTreeMap<Key, Option<Location>> = claimed
            .into_iter()
            .filter_map(|(network, mac)| self.withdraw(network, mac, gone))
            .map(|(network, mac, at)| ((network, mac), at))
            .collect();
        for key in self.keys_of(|_, place, _| place.location == gone) {
            placed.insert(key, self.leave(key));
        }
        placed.into_iter().map(|((network, mac), at)| (network, mac, at)).collect()
    }

    /// Collects what the views have seen since the last call, and removes what nobody has seen for
    /// [`MAX_AGE`] nor claims; returns that in order.
    pub fn age_out(&mut self, now: Instant) -> Vec<Placed> {
        for (key, last_seen) in &mut self.last_seen {
            let place = self.places.get(key);
            if place.is_some_and(|place| place.seen.swap(false, Ordering::Relaxed)) {
                *last_seen = now;
            }
        }
        self.keys_of(|key, place, seen| {
            now.saturating_duration_since(seen) >= MAX_AGE && self.claim_of(key, place.location).is_none()
        })
        .into_iter()
        .map(|key| (key.0, key.1, self.leave(key)))
        .collect()
    }

    /// Whether `mac` was registered where it is, so that no frame moves it.
    pub fn is_registered(&self, network: Network, mac: MacAddr) -> bool {
        self.registered_at((network, mac)).next().is_some()
    }

    /// MACs that are registered in several places, and these places: of the containers that have one, only the last
    /// to be registered gets frames from other hosts.
    pub fn contested(&self) -> impl Iterator<Item = (Network, MacAddr, Vec<Location>)> {
        self.claims.keys().filter_map(|key| {
            let places: Vec<Location> = self.registered_at(*key).collect();
            (places.len() > 1).then_some((key.0, key.1, places))
        })
    }

    /// All entries, by network and MAC.
    pub fn iter(&self) -> impl Iterator<Item = MacEntry> + '_ {
        self.last_seen.iter().filter_map(|(key, last_seen)| {
            let location = self.places.get(key)?.location;
            Some(MacEntry {
                network: key.0,
                mac: key.1,
                location,
                claim: self.claim_of(*key, location),
                last_seen: *last_seen,
            })
        })
    }

    /// The table as it is now, for the threads.
    pub fn view(&self) -> MacView {
        MacView { places: self.places.clone() }
    }

    fn len(&self) -> usize {
        self.places.len()
    }

    fn claim_of(&self, key: Key, location: Location) -> Option<Kind> {
        self.claims.get(&key)?.get(&location).copied()
    }

    fn registered_at(&self, key: Key) -> impl Iterator<Item = Location> {
        let claims = self.claims.get(&key).into_iter().flatten();
        claims.filter(|(_, kind)| **kind == Kind::Registered).map(|(location, _)| *location)
    }

    /// Where a MAC is by what is claimed, if nothing counts more than that it was, or is said to be,
    /// at `hint`.
    fn choose(&self, key: Key, hint: Option<Location>) -> Option<Location> {
        let mut registered = self.registered_at(key).peekable();
        if let Some(first) = registered.peek().copied() {
            return hint.filter(|hint| registered.any(|at| at == *hint)).or(Some(first));
        }
        let claimed = || self.claims.get(&key)?.keys().next().copied();
        hint.or_else(claimed)
    }

    fn keys_of(&self, wanted: impl Fn(Key, &Place, Instant) -> bool) -> Vec<Key> {
        self.last_seen
            .iter()
            .filter(|(key, last_seen)| self.places.get(key).is_some_and(|place| wanted(**key, place, **last_seen)))
            .map(|(key, _)| *key)
            .collect()
    }

    /// Takes a MAC from where it was only seen; it goes where it is said to be, if anywhere.
    fn leave(&mut self, key: Key) -> Option<Location> {
        let last_seen = self.unplace(key)?;
        let at = self.choose(key, None)?;
        self.place(key, at, last_seen);
        Some(at)
    }

    /// Puts a MAC in a place, wherever it was before.
    fn place(&mut self, key: Key, location: Location, last_seen: Instant) {
        self.unplace(key);
        self.last_seen.insert(key, last_seen);
        if self.claim_of(key, location).is_none() {
            *self.count.entry(location).or_default() += 1;
        }
        let mut registered = self.registered_at(key);
        let settled = registered.next() == Some(location) && registered.next().is_none();
        drop(registered);
        let place = Place { location, settled, seen: Arc::default() };
        Arc::make_mut(&mut self.places).insert(key, place);
    }

    /// Removes an entry but keeps its claims. Returns when it was last seen.
    fn unplace(&mut self, key: Key) -> Option<Instant> {
        let location = Arc::make_mut(&mut self.places).remove(&key)?.location;
        if self.claim_of(key, location).is_none() {
            take_one(&mut self.count, location);
        }
        self.last_seen.remove(&key)
    }

    fn unclaim(&mut self, key: Key, location: Location) {
        if let Some(claims) = self.claims.get_mut(&key) {
            if claims.remove(&location).is_some() {
                if claims.is_empty() {
                    self.claims.remove(&key);
                }
                take_one(&mut self.claimed, location);
            }
        }
    }

    /// Asserts the invariants of the module.
    #[cfg(test)]
    fn check(&self) {
        assert!(self.len() <= MAX_MACS);
        assert!(self.last_seen.keys().eq(self.places_in_order().iter()));
        let mut count = BTreeMap::new();
        for entry in self.iter() {
            let key = (entry.network, entry.mac);
            if self.claim_of(key, entry.location).is_none() {
                *count.entry(entry.location).or_default() += 1;
            }
            assert!(!entry.mac.is_multicast());
            let registered = entry.claim == Some(Kind::Registered);
            assert!(registered || self.registered_at(key).next().is_none());
        }
        assert_eq!(count, self.count);
        assert!(count.values().all(|n| *n <= MAX_MACS_PER_LOCATION));
        let mut claimed = BTreeMap::new();
        for (key, claims) in &self.claims {
            assert!(self.places.contains_key(key) && !claims.is_empty());
            for location in claims.keys() {
                *claimed.entry(*location).or_default() += 1;
            }
        }
        assert_eq!(claimed, self.claimed);
        assert!(claimed.values().all(|n| *n <= MAX_CLAIMS_PER_LOCATION));
    }

    #[cfg(test)]
    fn places_in_order(&self) -> std::collections::BTreeSet<Key> {
        self.places.keys().copied().collect()
    }
}

/// Decrements a count, and removes it at zero.
pub(super) fn take_one<K: Ord>(counts: &mut BTreeMap<K, usize>, of: K) {
    if let Some(count) = counts.get_mut(&of) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&of);
        }
    }
}

/// The count of a key, which is zero if it is absent.
pub(super) fn count_of<K: Ord>(counts: &BTreeMap<K, usize>, of: K) -> usize {
    counts.get(&of).copied().unwrap_or(0)
}

/// The MAC table as it was at one moment, shared by the threads that forward frames.
#[derive(Debug, Clone, Default)]
pub struct MacView {
    places: Arc<Places>,
}

impl MacView {
    /// Where `mac` is, as far as is known.
    pub fn lookup(&self, network: Network, mac: MacAddr) -> Option<Location> {
        Some(self.places.get(&(network, mac))?.location)
    }

    /// Where `mac` is registered, if that is in one place.
    pub fn registered_at(&self, network: Network, mac: MacAddr) -> Option<Location> {
        self.places.get(&(network, mac)).filter(|place| place.settled).map(|place| place.location)
    }

    /// Whether the table should be told ([`MacTable::learn`]) that `mac` has sent from `location`:
    /// it is not known there, and not only there for sure. If it is known there, that it was seen again
    /// is noted here.
    ///
    /// Group addresses are never news.
    pub fn is_news(&self, network: Network, mac: MacAddr, location: Location) -> bool {
        match self.places.get(&(network, mac)) {
            Some(place) if place.location == location => {
                // Reading first keeps the cache line shared among threads.
                if !place.seen.load(Ordering::Relaxed) {
                    place.seen.store(true, Ordering::Relaxed);
                }
                false
            }
            Some(place) => !place.settled,
            None => !mac.is_multicast(),
        }
    }
}

/// The most entries in all; it bounds the memory (about 10 MB) and what copying the map costs.
pub const MAX_MACS: usize = 65_536;
/// The most entries in one place that were only seen there, so that one misbehaving host cannot fill
/// the table: as many as a Linux bridge has ports (`BR_MAX_PORTS`).
pub const MAX_MACS_PER_LOCATION: usize = 1024;
/// The most MACs that may be claimed for one place: a container at each port of a bridge, and as many
/// that were learned.
pub const MAX_CLAIMS_PER_LOCATION: usize = 2 * MAX_MACS_PER_LOCATION;
/// An entry nobody has seen for so long is removed. Twice what a Linux bridge waits, because a host
/// may be silent longer than the ARP entries of those who talk to it live.
pub const MAX_AGE: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_mac_is_new_then_known_then_moved() {
        let mut table = MacTable::default();
        let now = start();
        assert_eq!(table.learn(NET, mac(1), at(1), now), Learned::New);
        assert_eq!(table.learn(NET, mac(1), at(1), now), Learned::Known);
        let moved = Learned::Moved { from: at(1) };
        assert_eq!(table.learn(NET, mac(1), Location::Local, now), moved);
        assert_eq!(table.lookup(NET, mac(1)), Some(Location::Local));
        table.check();
    }

    #[test]
    fn a_mac_that_is_registered_in_two_places_is_contested_until_one_is_withdrawn() {
        let (mut table, now) = (MacTable::default(), start());
        table.claim(NET, mac(1), at(1), Kind::Registered, now);
        table.claim(NET, mac(1), at(2), Kind::Learned, now);
        assert!(table.is_registered(NET, mac(1)) && !table.is_registered(NET, mac(2)));
        assert_eq!(table.contested().count(), 0);
        table.claim(NET, mac(1), Location::Local, Kind::Registered, now);
        let contested: Vec<_> = table.contested().collect();
        assert_eq!(contested, [(NET, mac(1), vec![Location::Local, at(1)])]);
        table.withdraw(NET, mac(1), at(1));
        assert_eq!(table.contested().count(), 0);
    }

    #[test]
    fn networks_are_apart() {
        let mut table = MacTable::default();
        let other = Network::from_bytes([0, 0, 1]);
        table.learn(NET, mac(1), at(1), start());
        assert_eq!(table.lookup(other, mac(1)), None);
        assert_eq!(table.learn(other, mac(1), at(2), start()), Learned::New);
        assert_eq!(table.lookup(NET, mac(1)), Some(at(1)));
    }

    #[test]
    fn group_addresses_are_never_learned_nor_news() {
        let mut table = MacTable::default();
        let group = MacAddr::BROADCAST;
        assert_eq!(table.learn(NET, group, at(1), start()), Learned::Group);
        assert!(!table.view().is_news(NET, group, at(1)));
        table.check();
    }

    #[test]
    fn an_entry_nobody_sees_goes_after_its_time() {
        let mut table = MacTable::default();
        table.learn(NET, mac(1), at(1), start());
        let before = start() + MAX_AGE - Duration::from_secs(1);
        assert_eq!(table.age_out(before), []);
        assert_eq!(table.age_out(start() + MAX_AGE), [(NET, mac(1), None)]);
        assert!(table.len() == 0);
        table.check();
    }

    #[test]
    fn what_a_view_sees_keeps_the_entry() {
        let mut table = MacTable::default();
        table.learn(NET, mac(1), at(1), start());
        let view = table.view();
        // A change behind the view's back: the entry is still one and the same.
        table.learn(NET, mac(2), at(1), start());
        let late = start() + MAX_AGE;
        assert!(!view.is_news(NET, mac(1), at(1)));
        assert_eq!(table.age_out(late), [(NET, mac(2), None)]);
        let seen = table.iter().map(|e| (e.mac, e.last_seen));
        assert_eq!(seen.collect::<Vec<_>>(), [(mac(1), late)]);
        assert_eq!(table.age_out(late + MAX_AGE), [(NET, mac(1), None)]);
    }

    #[test]
    fn a_mac_seen_elsewhere_is_news_and_not_a_sign_of_life() {
        let mut table = MacTable::default();
        table.learn(NET, mac(1), at(1), start());
        assert!(table.view().is_news(NET, mac(1), at(2)));
        assert!(table.view().is_news(NET, mac(1), Location::Local));
        assert!(table.view().is_news(NET, mac(2), at(1)));
        assert_eq!(table.age_out(start() + MAX_AGE).len(), 1);
    }

    #[test]
    fn a_view_does_not_change() {
        let mut table = MacTable::default();
        table.learn(NET, mac(1), at(1), start());
        let view = table.view();
        table.learn(NET, mac(1), at(2), start());
        table.remove_peer(peer(2));
        assert_eq!(view.lookup(NET, mac(1)), Some(at(1)));
        assert_eq!(table.view().lookup(NET, mac(1)), None);
    }

    #[test]
    fn a_peer_that_is_gone_takes_its_macs_along() {
        let mut table = MacTable::default();
        for (n, location) in [(3, at(1)), (1, at(1)), (2, at(2)), (4, Location::Local)] {
            table.learn(NET, mac(n), location, start());
        }
        let gone = [(NET, mac(1), None), (NET, mac(3), None)];
        assert_eq!(table.remove_peer(peer(1)), gone);
        assert_eq!(table.len(), 2);
        assert_eq!(table.remove_peer(peer(1)), []);
        table.check();
    }

    #[test]
    fn one_peer_cannot_fill_the_table() {
        let mut table = MacTable::default();
        for n in 0..MAX_MACS_PER_LOCATION {
            assert_eq!(table.learn(NET, mac(n), at(1), start()), Learned::New);
        }
        let next = mac(MAX_MACS_PER_LOCATION);
        assert_eq!(table.learn(NET, next, at(1), start()), Learned::Full);
        assert_eq!(table.learn(NET, mac(0), at(1), start()), Learned::Known);
        assert_eq!(table.learn(NET, next, at(2), start()), Learned::New);
        assert_eq!(table.learn(NET, next, at(1), start()), Learned::Full);
        assert_eq!(table.lookup(NET, next), Some(at(2)));
        table.check();
    }

    #[test]
    fn a_full_table_takes_moves_but_nothing_new() {
        let mut table = MacTable::default();
        for n in 0..MAX_MACS {
            let learned = table.learn(NET, mac(n), at(n / MAX_MACS_PER_LOCATION), start());
            assert_eq!(learned, Learned::New);
        }
        assert_eq!(table.learn(NET, mac(MAX_MACS), at(99), start()), Learned::Full);
        let moved = Learned::Moved { from: at(0) };
        assert_eq!(table.learn(NET, mac(0), at(99), start()), moved);
        table.check();
    }

    #[test]
    fn a_registered_mac_is_where_it_was_registered_whatever_is_seen() {
        let mut table = MacTable::default();
        table.learn(NET, mac(1), at(2), start());
        let claimed = table.claim(NET, mac(1), at(1), Kind::Registered, start());
        assert_eq!(claimed, Learned::Moved { from: at(2) });
        assert!(!table.view().is_news(NET, mac(1), at(2)));
        for elsewhere in [at(2), Location::Local] {
            let learned = table.learn(NET, mac(1), elsewhere, start());
            assert_eq!(learned, Learned::Kept { at: at(1) });
            let claimed = table.claim(NET, mac(1), elsewhere, Kind::Learned, start());
            assert_eq!(claimed, Learned::Kept { at: at(1) });
        }
        assert_eq!(table.age_out(start() + MAX_AGE), []);
        table.check();
    }

    #[test]
    fn of_two_that_registered_a_mac_the_last_to_speak_has_it() {
        let mut table = MacTable::default();
        table.claim(NET, mac(1), at(1), Kind::Registered, start());
        table.claim(NET, mac(1), at(2), Kind::Registered, start());
        assert_eq!(table.lookup(NET, mac(1)), Some(at(2)));
        assert!(table.view().is_news(NET, mac(1), at(1)));
        let moved = Learned::Moved { from: at(2) };
        assert_eq!(table.learn(NET, mac(1), at(1), start()), moved);
        // Saying it again moves nothing.
        let again = table.claim(NET, mac(1), at(2), Kind::Registered, start());
        assert_eq!(again, Learned::Kept { at: at(1) });
        let placed = table.withdraw(NET, mac(1), at(1));
        assert_eq!(placed, Some((NET, mac(1), Some(at(2)))));
        table.check();
    }

    #[test]
    fn what_others_learned_counts_less_than_what_is_seen() {
        let mut table = MacTable::default();
        let learned = |table: &mut MacTable, n| table.claim(NET, mac(1), at(n), Kind::Learned, start());
        assert_eq!(learned(&mut table, 1), Learned::New);
        assert_eq!(learned(&mut table, 2), Learned::Kept { at: at(1) });
        let seen = table.learn(NET, mac(1), Location::Local, start());
        assert_eq!(seen, Learned::Moved { from: at(1) });
        assert_eq!(table.withdraw(NET, mac(1), at(1)), None);
        let aged = table.age_out(start() + MAX_AGE);
        assert_eq!(aged, [(NET, mac(1), Some(at(2)))]);
        assert_eq!(table.age_out(start() + 2 * MAX_AGE), []);
        let gone = [(NET, mac(1), None)];
        assert_eq!(table.remove_peer(peer(2)), gone);
        table.check();
    }

    #[test]
    fn one_peer_cannot_claim_without_end() {
        let mut table = MacTable::default();
        for n in 0..MAX_CLAIMS_PER_LOCATION {
            let claimed = table.claim(NET, mac(n), at(1), Kind::Registered, start());
            assert_eq!(claimed, Learned::New);
        }
        let next = mac(MAX_CLAIMS_PER_LOCATION);
        let claimed = table.claim(NET, next, at(1), Kind::Registered, start());
        assert_eq!(claimed, Learned::Full);
        assert_eq!(table.learn(NET, next, at(1), start()), Learned::New);
        table.check();
        assert_eq!(table.remove_peer(peer(1)).len(), MAX_CLAIMS_PER_LOCATION + 1);
        assert!(table.len() == 0);
    }

    proptest! {
        #[test]
        fn the_table_and_its_views_agree_whatever_happens(steps in prop::collection::vec(step(), 0..60)) {
            let mut table = MacTable::default();
            let mut now = start();
            for step in steps {
                match step {
                    Step::Learn(n, location) => {
                        let news = table.view().is_news(NET, mac(n), location);
                        let learned = table.learn(NET, mac(n), location, now);
                        let kept = matches!(learned, Learned::Kept { .. });
                        prop_assert!(kept || news == (learned != Learned::Known));
                        prop_assert!(kept || !table.view().is_news(NET, mac(n), location));
                    }
                    Step::Claim(n, location, kind) => {
                        let before = table.lookup(NET, mac(n));
                        let claimed = table.claim(NET, mac(n), location, kind, now);
                        let after = table.lookup(NET, mac(n));
                        match claimed {
                            Learned::New => prop_assert_eq!((before, after), (None, Some(location))),
                            Learned::Moved { from } => {
                                prop_assert_eq!((before, after), (Some(from), table.lookup(NET, mac(n))));
                                prop_assert_ne!(before, after);
                            }
                            Learned::Kept { at } => {
                                prop_assert_eq!((before, after), (Some(at), Some(at)));
                                prop_assert_ne!(at, location);
                            }
                            Learned::Known => prop_assert_eq!((before, after), (Some(location), Some(location))),
                            Learned::Full | Learned::Group => prop_assert!(false),
                        }
                    }
                    Step::Withdraw(n, location) => {
                        let before = table.lookup(NET, mac(n));
                        let placed = table.withdraw(NET, mac(n), location);
                        let after = table.lookup(NET, mac(n));
                        prop_assert_eq!(placed.is_some(), before != after);
                        prop_assert!(placed.is_none_or(|(_, _, at)| at == after));
                    }
                    Step::RemovePeer(n) => {
                        table.remove_peer(peer(n));
                    }
                    Step::AgeOut(minutes) => {
                        now += Duration::from_secs(60 * minutes);
                        table.age_out(now);
                    }
                }
                table.check();
            }
        }
    }

    #[derive(Debug, Clone)]
    enum Step {
        Learn(usize, Location),
        Claim(usize, Location, Kind),
        Withdraw(usize, Location),
        RemovePeer(usize),
        AgeOut(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let location = || prop_oneof![Just(Location::Local), (0..3_usize).prop_map(at)];
        let kind = prop_oneof![Just(Kind::Learned), Just(Kind::Registered)];
        prop_oneof![
            5 => (0..6_usize, location()).prop_map(|(n, location)| Step::Learn(n, location)),
            5 => (0..6_usize, location(), kind).prop_map(|(n, location, kind)| Step::Claim(n, location, kind)),
            3 => (0..6_usize, location()).prop_map(|(n, location)| Step::Withdraw(n, location)),
            1 => (0..3_usize).prop_map(Step::RemovePeer),
            2 => (0..12_u64).prop_map(Step::AgeOut),
        ]
    }

    const NET: Network = Network::DEFAULT;

    #[expect(clippy::disallowed_methods, reason = "an Instant comes from nowhere else")]
    fn start() -> Instant {
        static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
        *START.get_or_init(Instant::now)
    }

    fn mac(n: usize) -> MacAddr {
        MacAddr::from_bytes([2, 0, 0, (n >> 16) as u8, (n >> 8) as u8, n as u8])
    }

    fn peer(n: usize) -> PeerName {
        PeerName::from_bytes([2, 1, 0, 0, (n >> 8) as u8, n as u8])
    }

    fn at(n: usize) -> Location {
        Location::Peer(peer(n))
    }
}
