//! The location of each MAC address: the table the control side owns, and the view the threads read.
//!
//! The router learns from the source addresses of frames, as a bridge does. A frame whose source is
//! where the table has it, nearly every frame, must cost next to nothing and write to nothing that
//! threads share; so learning is split in two:
//!
//! * [`MacView`] is an immutable copy. A thread looks up where a frame is to go, and asks whether the table must learn
//!   its source ([`MacView::needs_learning`]). That leaves a mark at the entry, one relaxed flag that is written only if it is
//!   not set.
//! * [`MacTable`] learns new sources, hands out new views, and collects the marks when it ages entries out
//!   ([`MacTable::age_out`]), so no thread needs a clock. A marked entry counts as seen when the mark is collected, so
//!   its age is accurate to the interval between those calls.
//!
//! A view shares its map with the table until the table changes, so taking one costs nothing, and a
//! change after that one copy of the map.
//!
//! Besides being seen, a MAC may be *claimed* for a location, by whoever attached the container it belongs to
//! ([`ClaimKind::Registered`]), or by a peer that saw it locally ([`ClaimKind::Learned`]). Its location is then:
//!
//! * where it was registered, whatever is seen elsewhere; if in several locations, the last of these that registered it
//!   or sent from it;
//! * otherwise, where it was last seen;
//! * otherwise, where a peer claims to have learned it.
//!
//! Invariants: at most [`MAX_MACS`] entries, of which in one location [`MAX_MACS_PER_LOCATION`] were only seen, and
//! [`MAX_CLAIMS_PER_LOCATION`] are claimed for it; no group addresses; a claimed MAC has an entry; the table and its
//! newest view have the same entries in the same locations.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use foldhash::fast::RandomState;
use weft_wire::{MacAddr, Network, PeerName};

/// The host that a MAC address is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Location {
    /// The MAC is on a bridge of this host.
    Local,
    /// The MAC is on a bridge of this other peer's host.
    Peer(PeerName),
}

impl Location {
    /// Returns the other peer, or `None` for this host.
    pub fn peer(self) -> Option<PeerName> {
        match self {
            Self::Local => None,
            Self::Peer(peer) => Some(peer),
        }
    }
}

/// The kind of a claim that a MAC is at a location.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ClaimKind {
    /// The MAC was seen to send from the location.
    Learned,
    /// A container with the MAC was attached at the location.
    Registered,
}

/// The result of learning or claiming a MAC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LearnOutcome {
    /// The MAC was already at this location.
    Known,
    /// The MAC was not in the table.
    New,
    /// The MAC has moved from another location.
    Moved {
        /// The MAC's previous location.
        from: Location,
    },
    /// The MAC keeps its current location, which takes precedence.
    Kept {
        /// The location that the MAC keeps.
        at: Location,
    },
    /// The table, or this location's quota, is full; frames for this MAC are flooded.
    Full,
    /// The MAC is a group address, which no sender has.
    Group,
}

/// One entry of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MacEntry {
    /// The network the address is used in.
    pub network: Network,
    /// The MAC address that the entry is for.
    pub mac: MacAddr,
    /// The host that the MAC is on.
    pub location: Location,
    /// The kind of claim for this location; `None` if the MAC was only seen there.
    pub claim: Option<ClaimKind>,
    /// The time at which the MAC was last seen to send, or else entered the table. It is accurate to the interval
    /// between calls of [`MacTable::age_out`].
    pub last_seen: Instant,
}

/// A MAC whose location has changed, with its new location, or `None` if it was removed.
pub type LocationChange = (Network, MacAddr, Option<Location>);

type Key = (Network, MacAddr);

/// The entries that the table shares with its views. Each frame needs a lookup, so the hash is a fast one; it is
/// seeded, and the map is bounded.
type SharedEntries = HashMap<Key, SharedEntry, RandomState>;

/// The table of MAC locations. Its size is bounded, and unused entries age out.
#[derive(Debug, Default)]
pub struct MacTable {
    last_seen: BTreeMap<Key, Instant>,
    entries: Arc<SharedEntries>,
    claims: BTreeMap<(Key, Location), ClaimKind>,
    claim_counts: BTreeMap<Location, usize>,
    /// The number of entries at each location that are not claimed for it.
    unclaimed_counts: BTreeMap<Location, usize>,
}

/// The state of one MAC that the table shares with its views.
#[derive(Debug, Clone)]
struct SharedEntry {
    location: Location,
    /// True if the MAC is registered at this location and no other, so that frames from elsewhere do not move it.
    is_pinned: bool,
    /// A mark that a thread sets when it sees the MAC at this location, and the table clears.
    seen: Arc<AtomicBool>,
}

impl MacTable {
    /// Records that `mac` has sent from `location`.
    pub fn learn(&mut self, network: Network, mac: MacAddr, location: Location, now: Instant) -> LearnOutcome {
        if mac.is_multicast() {
            return LearnOutcome::Group;
        }
        let key = (network, mac);
        let before = self.lookup(network, mac);
        if before == Some(location) {
            self.last_seen.insert(key, now);
            return LearnOutcome::Known;
        }
        let claim = self.claim_of(key, location);
        if let Some(at) = before
            && claim != Some(ClaimKind::Registered)
            && self.is_registered(network, mac)
        {
            return LearnOutcome::Kept { at };
        }
        let is_over_quota = claim.is_none() && count_of(&self.unclaimed_counts, location) >= MAX_MACS_PER_LOCATION;
        if is_over_quota || (before.is_none() && self.len() >= MAX_MACS) {
            return LearnOutcome::Full;
        }
        self.insert_entry(key, location, now);
        before.map_or(LearnOutcome::New, |from| LearnOutcome::Moved { from })
    }

    /// Records a claim that `mac` is at `location`, replacing any earlier claim for that pair. The
    /// claim lasts until [`Self::withdraw`].
    pub fn claim(
        &mut self,
        network: Network,
        mac: MacAddr,
        location: Location,
        kind: ClaimKind,
        now: Instant,
    ) -> LearnOutcome {
        if mac.is_multicast() {
            return LearnOutcome::Group;
        }
        let key = (network, mac);
        let before = self.lookup(network, mac);
        let old_claim = self.claim_of(key, location);
        let is_over_quota = old_claim.is_none() && count_of(&self.claim_counts, location) >= MAX_CLAIMS_PER_LOCATION;
        if is_over_quota || (before.is_none() && self.len() >= MAX_MACS) {
            return LearnOutcome::Full;
        }

        // The counts depend on whether an entry's location is claimed, so the entry is removed while the claim changes.
        let last_seen = self.last_seen.get(&key).copied().unwrap_or(now);
        self.remove_entry(key);
        self.claims.insert((key, location), kind);
        if old_claim.is_none() {
            *self.claim_counts.entry(location).or_default() += 1;
        }
        let moves = kind == ClaimKind::Registered && old_claim != Some(kind);
        let at = self.choose_location(key, if moves { Some(location) } else { before });
        self.insert_entry(key, at.unwrap_or(location), last_seen);

        match (before, at) {
            (None, _) => LearnOutcome::New,
            (Some(from), Some(at)) if from != at => LearnOutcome::Moved { from },
            (Some(at), _) if at != location => LearnOutcome::Kept { at },
            (Some(_), _) => LearnOutcome::Known,
        }
    }

    /// Withdraws the claim that `mac` is at `location`. Returns its new location if that changes
    /// it.
    pub fn withdraw(&mut self, network: Network, mac: MacAddr, location: Location) -> Option<LocationChange> {
        let key = (network, mac);
        self.claim_of(key, location)?;
        let before = self.entries.get(&key)?.location;
        let last_seen = self.remove_entry(key)?;
        self.unclaim(key, location);
        let hint = if before == location { None } else { Some(before) };
        let at = self.choose_location(key, hint);
        if let Some(at) = at {
            self.insert_entry(key, at, last_seen);
        }
        (at != Some(before)).then_some((network, mac, at))
    }

    /// Returns the location of `mac`, if it is known.
    pub fn lookup(&self, network: Network, mac: MacAddr) -> Option<Location> {
        Some(self.entries.get(&(network, mac))?.location)
    }

    /// Removes all MACs and claims of `peer`; returns their new locations, in order.
    pub fn remove_peer(&mut self, peer: PeerName) -> Vec<LocationChange> {
        let gone = Location::Peer(peer);
        let claimed: Vec<Key> =
            self.claims.keys().filter(|(_, location)| *location == gone).map(|(key, _)| *key).collect();

        let mut placed = BTreeMap::new();
        for (network, mac) in claimed {
            if let Some((_, _, location)) = self.withdraw(network, mac, gone) {
                placed.insert((network, mac), location);
            }
        }
        for key in self.keys_where(|_, entry, _| entry.location == gone) {
            placed.insert(key, self.fall_back_to_claim(key));
        }
        placed.into_iter().map(|((network, mac), at)| (network, mac, at)).collect()
    }

    /// Collects the marks that the views have left since the last call, and removes unclaimed entries that were not
    /// seen for [`MAC_AGEING_TIME`]. Returns the new locations of those MACs, in order.
    pub fn age_out(&mut self, now: Instant) -> Vec<LocationChange> {
        for (key, last_seen) in &mut self.last_seen {
            let entry = self.entries.get(key);
            if entry.is_some_and(|entry| entry.seen.swap(false, Ordering::Relaxed)) {
                *last_seen = now;
            }
        }

        let expired = self.keys_where(|key, entry, last_seen| {
            now.saturating_duration_since(last_seen) >= MAC_AGEING_TIME && self.claim_of(key, entry.location).is_none()
        });
        expired.into_iter().map(|key| (key.0, key.1, self.fall_back_to_claim(key))).collect()
    }

    /// Returns whether `mac` is registered anywhere, so that no frame moves it to a location that has not registered
    /// it.
    pub fn is_registered(&self, network: Network, mac: MacAddr) -> bool {
        self.registered_at((network, mac)).next().is_some()
    }

    /// Returns the MACs that are registered in several locations, with those locations. Of the containers that share a
    /// MAC, only the last to register it or send from it gets frames from other hosts.
    pub fn contested(&self) -> impl Iterator<Item = (Network, MacAddr, Vec<Location>)> {
        self.claims.keys().filter_map(|(key, location)| {
            let locations: Vec<Location> = self.registered_at(*key).collect();
            (locations.len() > 1 && locations[0] == *location).then_some((key.0, key.1, locations))
        })
    }

    /// Returns all entries, ordered by network and MAC.
    pub fn iter(&self) -> impl Iterator<Item = MacEntry> + '_ {
        self.last_seen.iter().filter_map(|(key, last_seen)| {
            let location = self.entries.get(key)?.location;
            Some(MacEntry {
                network: key.0,
                mac: key.1,
                location,
                claim: self.claim_of(*key, location),
                last_seen: *last_seen,
            })
        })
    }

    /// Returns a snapshot of the table for the forwarding threads.
    pub fn view(&self) -> MacView {
        MacView { entries: self.entries.clone() }
    }

    fn len(&self) -> usize {
        self.entries.len()
    }

    fn claim_of(&self, key: Key, location: Location) -> Option<ClaimKind> {
        self.claims.get(&(key, location)).copied()
    }

    fn claims_on(&self, key: Key) -> impl Iterator<Item = (Location, ClaimKind)> {
        let claims = self.claims.range((key, Location::Local)..).take_while(move |((other, _), _)| *other == key);
        claims.map(|((_, location), kind)| (*location, *kind))
    }

    fn registered_at(&self, key: Key) -> impl Iterator<Item = Location> {
        self.claims_on(key).filter(|(_, kind)| *kind == ClaimKind::Registered).map(|(location, _)| location)
    }

    /// Returns the location that a MAC should have. `hint` wins unless the MAC is registered only elsewhere; without a
    /// hint, the first registration wins, or else the first claim.
    fn choose_location(&self, key: Key, hint: Option<Location>) -> Option<Location> {
        let mut registered = self.registered_at(key).peekable();
        if let Some(first) = registered.peek().copied() {
            return match hint {
                Some(hint) if registered.any(|location| location == hint) => Some(hint),
                Some(_) | None => Some(first),
            };
        }
        hint.or_else(|| self.claims_on(key).next().map(|(location, _)| location))
    }

    fn keys_where(&self, wanted: impl Fn(Key, &SharedEntry, Instant) -> bool) -> Vec<Key> {
        self.last_seen
            .iter()
            .filter(|(key, last_seen)| self.entries.get(key).is_some_and(|entry| wanted(**key, entry, **last_seen)))
            .map(|(key, _)| *key)
            .collect()
    }

    /// Removes a MAC from the location where it was only seen, and moves it to a location that claims it, if any.
    fn fall_back_to_claim(&mut self, key: Key) -> Option<Location> {
        let last_seen = self.remove_entry(key)?;
        let at = self.choose_location(key, None)?;
        self.insert_entry(key, at, last_seen);
        Some(at)
    }

    /// Sets the location of a MAC, replacing any entry that it had.
    fn insert_entry(&mut self, key: Key, location: Location, last_seen: Instant) {
        self.remove_entry(key);
        self.last_seen.insert(key, last_seen);
        if self.claim_of(key, location).is_none() {
            *self.unclaimed_counts.entry(location).or_default() += 1;
        }
        let is_pinned = self.registered_at(key).eq([location]);
        let entry = SharedEntry { location, is_pinned, seen: Arc::default() };
        Arc::make_mut(&mut self.entries).insert(key, entry);
    }

    /// Removes an entry but keeps its claims. Returns when it was last seen.
    fn remove_entry(&mut self, key: Key) -> Option<Instant> {
        let location = Arc::make_mut(&mut self.entries).remove(&key)?.location;
        if self.claim_of(key, location).is_none() {
            decrement(&mut self.unclaimed_counts, location);
        }
        self.last_seen.remove(&key)
    }

    fn unclaim(&mut self, key: Key, location: Location) {
        if self.claims.remove(&(key, location)).is_some() {
            decrement(&mut self.claim_counts, location);
        }
    }

    /// Asserts the invariants of the module.
    #[cfg(test)]
    fn check(&self) {
        assert!(self.len() <= MAX_MACS);
        assert!(self.last_seen.keys().eq(self.sorted_keys().iter()));
        let mut count = BTreeMap::new();
        for entry in self.iter() {
            let key = (entry.network, entry.mac);
            if self.claim_of(key, entry.location).is_none() {
                *count.entry(entry.location).or_default() += 1;
            }
            assert!(!entry.mac.is_multicast());
            let registered = entry.claim == Some(ClaimKind::Registered);
            assert!(registered || self.registered_at(key).next().is_none());
        }
        assert_eq!(count, self.unclaimed_counts);
        assert!(count.values().all(|n| *n <= MAX_MACS_PER_LOCATION));
        let mut claimed = BTreeMap::new();
        for (key, location) in self.claims.keys() {
            assert!(self.entries.contains_key(key));
            *claimed.entry(*location).or_default() += 1;
        }
        assert_eq!(claimed, self.claim_counts);
        assert!(claimed.values().all(|n| *n <= MAX_CLAIMS_PER_LOCATION));
    }

    #[cfg(test)]
    fn sorted_keys(&self) -> std::collections::BTreeSet<Key> {
        self.entries.keys().copied().collect()
    }
}

/// Decrements a count, and removes it at zero.
pub(super) fn decrement<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K) {
    if let Some(count) = counts.get_mut(&key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&key);
        }
    }
}

/// Returns the count of a key, which is zero if it is absent.
pub(super) fn count_of<K: Ord>(counts: &BTreeMap<K, usize>, key: K) -> usize {
    counts.get(&key).copied().unwrap_or(0)
}

/// The MAC table as it was at one moment, shared by the threads that forward frames.
#[derive(Debug, Clone, Default)]
pub struct MacView {
    entries: Arc<SharedEntries>,
}

impl MacView {
    /// Returns the location of `mac`, if it is known.
    pub fn lookup(&self, network: Network, mac: MacAddr) -> Option<Location> {
        Some(self.entries.get(&(network, mac))?.location)
    }

    /// Returns the location where `mac` is registered, if there is exactly one.
    pub fn registered_at(&self, network: Network, mac: MacAddr) -> Option<Location> {
        self.entries.get(&(network, mac)).filter(|entry| entry.is_pinned).map(|entry| entry.location)
    }

    /// Returns whether the table must learn ([`MacTable::learn`]) that `mac` has sent from `location`: the MAC is
    /// neither known there nor registered at just one other location. If it is known there, marks its entry as seen.
    ///
    /// Returns false for group addresses.
    pub fn needs_learning(&self, network: Network, mac: MacAddr, location: Location) -> bool {
        match self.entries.get(&(network, mac)) {
            Some(entry) if entry.location == location => {
                // Reading first keeps the cache line shared among threads.
                if !entry.seen.load(Ordering::Relaxed) {
                    entry.seen.store(true, Ordering::Relaxed);
                }
                false
            }
            Some(entry) => !entry.is_pinned,
            None => !mac.is_multicast(),
        }
    }
}

/// The most entries in the MAC table; it bounds the memory (about 10 MB) and what copying the map costs.
pub const MAX_MACS: usize = 65_536;
/// The most entries at one location that were only seen there, so that one misbehaving host cannot fill
/// the table: as many as a Linux bridge has ports (`BR_MAX_PORTS`).
pub const MAX_MACS_PER_LOCATION: usize = 1024;
/// The most MACs that may be claimed for one location: a container at each port of a bridge, and as many
/// that were learned.
pub const MAX_CLAIMS_PER_LOCATION: usize = 2 * MAX_MACS_PER_LOCATION;
/// The time after which an unclaimed MAC that has sent nothing is removed. It is twice that of a Linux bridge, because
/// a host may be silent for longer than its neighbours' ARP entries live.
pub const MAC_AGEING_TIME: Duration = Duration::from_mins(10);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_mac_is_new_then_known_then_moved() {
        let mut table = MacTable::default();
        let now = start();
        assert_eq!(table.learn(NET, mac(1), at(1), now), LearnOutcome::New);
        assert_eq!(table.learn(NET, mac(1), at(1), now), LearnOutcome::Known);
        let moved = LearnOutcome::Moved { from: at(1) };
        assert_eq!(table.learn(NET, mac(1), Location::Local, now), moved);
        assert_eq!(table.lookup(NET, mac(1)), Some(Location::Local));
        table.check();
    }

    #[test]
    fn a_mac_registered_in_two_locations_is_contested_until_one_withdraws() {
        let mut table = MacTable::default();
        let now = start();
        table.claim(NET, mac(1), at(1), ClaimKind::Registered, now);
        table.claim(NET, mac(1), at(2), ClaimKind::Learned, now);
        assert!(table.is_registered(NET, mac(1)) && !table.is_registered(NET, mac(2)));
        assert_eq!(table.contested().count(), 0);
        table.claim(NET, mac(1), Location::Local, ClaimKind::Registered, now);
        let contested: Vec<_> = table.contested().collect();
        assert_eq!(contested, [(NET, mac(1), vec![Location::Local, at(1)])]);
        table.withdraw(NET, mac(1), at(1));
        assert_eq!(table.contested().count(), 0);
    }

    #[test]
    fn the_same_mac_has_separate_entries_in_two_networks() {
        let mut table = MacTable::default();
        let other = Network::from_bytes([0, 0, 1]);
        table.learn(NET, mac(1), at(1), start());
        assert_eq!(table.lookup(other, mac(1)), None);
        assert_eq!(table.learn(other, mac(1), at(2), start()), LearnOutcome::New);
        assert_eq!(table.lookup(NET, mac(1)), Some(at(1)));
    }

    #[test]
    fn group_addresses_are_never_learned() {
        let mut table = MacTable::default();
        let group = MacAddr::BROADCAST;
        assert_eq!(table.learn(NET, group, at(1), start()), LearnOutcome::Group);
        assert!(!table.view().needs_learning(NET, group, at(1)));
        table.check();
    }

    #[test]
    fn an_unused_entry_is_removed_after_the_ageing_time() {
        let mut table = MacTable::default();
        table.learn(NET, mac(1), at(1), start());
        let before = start() + MAC_AGEING_TIME - Duration::from_secs(1);
        assert_eq!(table.age_out(before), []);
        assert_eq!(table.age_out(start() + MAC_AGEING_TIME), [(NET, mac(1), None)]);
        assert!(table.len() == 0);
        table.check();
    }

    #[test]
    fn a_mac_seen_through_a_view_does_not_age_out() {
        let mut table = MacTable::default();
        table.learn(NET, mac(1), at(1), start());
        let view = table.view();
        // The table copies its map for this change, but still shares the entry's mark with the old view.
        table.learn(NET, mac(2), at(1), start());
        let late = start() + MAC_AGEING_TIME;
        assert!(!view.needs_learning(NET, mac(1), at(1)));
        assert_eq!(table.age_out(late), [(NET, mac(2), None)]);
        let seen = table.iter().map(|entry| (entry.mac, entry.last_seen));
        assert_eq!(seen.collect::<Vec<_>>(), [(mac(1), late)]);
        assert_eq!(table.age_out(late + MAC_AGEING_TIME), [(NET, mac(1), None)]);
    }

    #[test]
    fn a_mac_seen_elsewhere_must_be_learned_and_does_not_refresh_its_entry() {
        let mut table = MacTable::default();
        table.learn(NET, mac(1), at(1), start());
        assert!(table.view().needs_learning(NET, mac(1), at(2)));
        assert!(table.view().needs_learning(NET, mac(1), Location::Local));
        assert!(table.view().needs_learning(NET, mac(2), at(1)));
        assert_eq!(table.age_out(start() + MAC_AGEING_TIME).len(), 1);
    }

    #[test]
    fn a_view_is_unaffected_by_later_changes_to_the_table() {
        let mut table = MacTable::default();
        table.learn(NET, mac(1), at(1), start());
        let view = table.view();
        table.learn(NET, mac(1), at(2), start());
        table.remove_peer(peer(2));
        assert_eq!(view.lookup(NET, mac(1)), Some(at(1)));
        assert_eq!(table.view().lookup(NET, mac(1)), None);
    }

    #[test]
    fn removing_a_peer_removes_its_macs() {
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
            assert_eq!(table.learn(NET, mac(n), at(1), start()), LearnOutcome::New);
        }
        let next = mac(MAX_MACS_PER_LOCATION);
        assert_eq!(table.learn(NET, next, at(1), start()), LearnOutcome::Full);
        assert_eq!(table.learn(NET, mac(0), at(1), start()), LearnOutcome::Known);
        assert_eq!(table.learn(NET, next, at(2), start()), LearnOutcome::New);
        assert_eq!(table.learn(NET, next, at(1), start()), LearnOutcome::Full);
        assert_eq!(table.lookup(NET, next), Some(at(2)));
        table.check();
    }

    #[test]
    fn a_full_table_takes_moves_but_nothing_new() {
        let mut table = MacTable::default();
        for n in 0..MAX_MACS {
            let learned = table.learn(NET, mac(n), at(n / MAX_MACS_PER_LOCATION), start());
            assert_eq!(learned, LearnOutcome::New);
        }
        assert_eq!(table.learn(NET, mac(MAX_MACS), at(99), start()), LearnOutcome::Full);
        let moved = LearnOutcome::Moved { from: at(0) };
        assert_eq!(table.learn(NET, mac(0), at(99), start()), moved);
        table.check();
    }

    #[test]
    fn a_registered_mac_is_where_it_was_registered_whatever_is_seen() {
        let mut table = MacTable::default();
        table.learn(NET, mac(1), at(2), start());
        let claimed = table.claim(NET, mac(1), at(1), ClaimKind::Registered, start());
        assert_eq!(claimed, LearnOutcome::Moved { from: at(2) });
        assert!(!table.view().needs_learning(NET, mac(1), at(2)));
        for elsewhere in [at(2), Location::Local] {
            let learned = table.learn(NET, mac(1), elsewhere, start());
            assert_eq!(learned, LearnOutcome::Kept { at: at(1) });
            let claimed = table.claim(NET, mac(1), elsewhere, ClaimKind::Learned, start());
            assert_eq!(claimed, LearnOutcome::Kept { at: at(1) });
        }
        assert_eq!(table.age_out(start() + MAC_AGEING_TIME), []);
        table.check();
    }

    #[test]
    fn a_mac_registered_twice_is_where_it_last_registered_or_sent() {
        let mut table = MacTable::default();
        table.claim(NET, mac(1), at(1), ClaimKind::Registered, start());
        table.claim(NET, mac(1), at(2), ClaimKind::Registered, start());
        assert_eq!(table.lookup(NET, mac(1)), Some(at(2)));
        assert!(table.view().needs_learning(NET, mac(1), at(1)));
        let moved = LearnOutcome::Moved { from: at(2) };
        assert_eq!(table.learn(NET, mac(1), at(1), start()), moved);
        // Repeating a claim does not move the MAC.
        let again = table.claim(NET, mac(1), at(2), ClaimKind::Registered, start());
        assert_eq!(again, LearnOutcome::Kept { at: at(1) });
        let placed = table.withdraw(NET, mac(1), at(1));
        assert_eq!(placed, Some((NET, mac(1), Some(at(2)))));
        table.check();
    }

    #[test]
    fn a_seen_location_takes_precedence_over_a_learned_claim() {
        let mut table = MacTable::default();
        assert_eq!(table.claim(NET, mac(1), at(1), ClaimKind::Learned, start()), LearnOutcome::New);
        assert_eq!(table.claim(NET, mac(1), at(2), ClaimKind::Learned, start()), LearnOutcome::Kept { at: at(1) });
        let seen = table.learn(NET, mac(1), Location::Local, start());
        assert_eq!(seen, LearnOutcome::Moved { from: at(1) });
        assert_eq!(table.withdraw(NET, mac(1), at(1)), None);
        let aged = table.age_out(start() + MAC_AGEING_TIME);
        assert_eq!(aged, [(NET, mac(1), Some(at(2)))]);
        assert_eq!(table.age_out(start() + 2 * MAC_AGEING_TIME), []);
        let gone = [(NET, mac(1), None)];
        assert_eq!(table.remove_peer(peer(2)), gone);
        table.check();
    }

    #[test]
    fn claims_are_limited_per_peer() {
        let mut table = MacTable::default();
        for n in 0..MAX_CLAIMS_PER_LOCATION {
            let claimed = table.claim(NET, mac(n), at(1), ClaimKind::Registered, start());
            assert_eq!(claimed, LearnOutcome::New);
        }
        let next = mac(MAX_CLAIMS_PER_LOCATION);
        let claimed = table.claim(NET, next, at(1), ClaimKind::Registered, start());
        assert_eq!(claimed, LearnOutcome::Full);
        assert_eq!(table.learn(NET, next, at(1), start()), LearnOutcome::New);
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
                        let news = table.view().needs_learning(NET, mac(n), location);
                        let learned = table.learn(NET, mac(n), location, now);
                        let kept = matches!(learned, LearnOutcome::Kept { .. });
                        prop_assert!(kept || news == (learned != LearnOutcome::Known));
                        prop_assert!(kept || !table.view().needs_learning(NET, mac(n), location));
                    }
                    Step::Claim(n, location, kind) => {
                        let before = table.lookup(NET, mac(n));
                        let claimed = table.claim(NET, mac(n), location, kind, now);
                        let after = table.lookup(NET, mac(n));
                        match claimed {
                            LearnOutcome::New => prop_assert_eq!((before, after), (None, Some(location))),
                            LearnOutcome::Moved { from } => {
                                prop_assert_eq!((before, after), (Some(from), table.lookup(NET, mac(n))));
                                prop_assert_ne!(before, after);
                            }
                            LearnOutcome::Kept { at } => {
                                prop_assert_eq!((before, after), (Some(at), Some(at)));
                                prop_assert_ne!(at, location);
                            }
                            LearnOutcome::Known => prop_assert_eq!((before, after), (Some(location), Some(location))),
                            LearnOutcome::Full | LearnOutcome::Group => prop_assert!(false),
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
        Claim(usize, Location, ClaimKind),
        Withdraw(usize, Location),
        RemovePeer(usize),
        AgeOut(u64),
    }

    fn location() -> impl Strategy<Value = Location> {
        prop_oneof![Just(Location::Local), (0..3_usize).prop_map(at)]
    }

    fn step() -> impl Strategy<Value = Step> {
        let kind = prop_oneof![Just(ClaimKind::Learned), Just(ClaimKind::Registered)];
        prop_oneof![
            5 => (0..6_usize, location()).prop_map(|(n, location)| Step::Learn(n, location)),
            5 => (0..6_usize, location(), kind).prop_map(|(n, location, kind)| Step::Claim(n, location, kind)),
            3 => (0..6_usize, location()).prop_map(|(n, location)| Step::Withdraw(n, location)),
            1 => (0..3_usize).prop_map(Step::RemovePeer),
            2 => (0..12_u64).prop_map(Step::AgeOut),
        ]
    }

    const NET: Network = Network::DEFAULT;

    fn start() -> Instant {
        static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
        *START.get_or_init(crate::clock::start)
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
