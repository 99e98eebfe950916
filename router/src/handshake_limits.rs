//! Limits on inbound connections before their peer is known.
//!
//! A handshake costs about 200 µs and holds a slot until its deadline, so one address must not exhaust either
//! resource. When all slots are taken, a new connection replaces the oldest one from the address with the most; an
//! honest peer has finished its handshake by then. An address that guesses passwords is ignored for a while, unless a
//! peer recently connected from it: a container may share its host's address, and must not lock the host out.
//!
//! Invariant: memory use is bounded, no matter who connects.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_wire::masked;

/// The maximum number of inbound handshakes in progress.
const MAX_HANDSHAKES: usize = 64;
/// The maximum number of inbound handshakes in progress from one address.
const MAX_HANDSHAKES_PER_ADDRESS: usize = 16;
/// The number of connections that are accepted from one address in a burst.
const ACCEPT_BURST: u32 = 20;
/// The interval at which one more connection is accepted from an address. At this rate a thousand addresses use up one
/// processor.
const ACCEPT_INTERVAL: Duration = Duration::from_millis(200);
/// The number of wrong passwords within [`WRONG_PASSWORD_WINDOW`] that locks an address out for [`LOCKOUT_TIME`].
const MAX_WRONG_PASSWORDS: usize = 3;
/// The period within which wrong passwords are counted.
const WRONG_PASSWORD_WINDOW: Duration = Duration::from_secs(60);
/// The time for which a locked-out address is not answered.
pub(crate) const LOCKOUT_TIME: Duration = Duration::from_secs(30);
/// The time for which an address that a peer has connected from is exempt from lockouts.
const PEER_ADDRESS_LIFETIME: Duration = Duration::from_hours(24);
/// The maximum number of addresses tracked. The least recently seen is evicted, and those of peers last.
const MAX_TRACKED_ADDRESSES: usize = 1024;

/// The rate limits, handshake slots and lockouts that decide whether an inbound connection is accepted.
#[derive(Debug, Default)]
pub(crate) struct HandshakeLimits {
    addresses: BTreeMap<IpAddr, AddressState>,
    /// The number of handshakes in progress, from all addresses.
    unfinished: usize,
    /// The number of connections that were evicted for others, or refused by a limit.
    pub(crate) rejected_handshakes: u64,
    /// The last time that a connection arrived while all handshake slots were taken.
    pub(crate) crowded: Option<Instant>,
}

#[derive(Debug)]
struct AddressState {
    last_seen: Instant,
    tokens: u32,
    refilled: Instant,
    unfinished: usize,
    wrong_passwords: VecDeque<Instant>,
    lockout: Option<Lockout>,
    /// The last time that a connection from this address was admitted as a peer's.
    last_admitted: Option<Instant>,
}

#[derive(Debug)]
struct Lockout {
    until: Instant,
    /// True once a connection has been refused because of this lockout.
    reported: bool,
}

/// The reason why an inbound connection is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandshakeRefusal {
    /// There are too many connections, from this address or in total.
    Busy,
    /// The address is locked out after wrong passwords. `first` is true for the first connection refused because of
    /// that.
    LockedOut { first: bool },
}

impl HandshakeLimits {
    /// Handles an inbound connection; if it is accepted, [`HandshakeLimits::finish`] must be called once. If an
    /// address is returned, the oldest unfinished connection from that address must be closed to make room.
    pub(crate) fn accept(&mut self, from: IpAddr, now: Instant) -> Result<Option<IpAddr>, HandshakeRefusal> {
        let busiest = if self.unfinished >= MAX_HANDSHAKES { self.busiest() } else { None };
        let state = self.state_of(from, now);
        if let Some(lockout) = &mut state.lockout
            && now < lockout.until
        {
            let first = !std::mem::replace(&mut lockout.reported, true);
            return Err(HandshakeRefusal::LockedOut { first });
        }

        state.refill(now);
        let has_slot = busiest.is_none_or(|(_, most)| state.unfinished < most);
        let is_busy = !has_slot || state.unfinished >= MAX_HANDSHAKES_PER_ADDRESS || state.tokens == 0;
        if busiest.is_some() {
            self.crowded = Some(now);
        }
        if is_busy || busiest.is_some() {
            self.rejected_handshakes += 1;
        }
        if is_busy {
            return Err(HandshakeRefusal::Busy);
        }

        let state = self.state_of(from, now);
        state.tokens -= 1;
        state.unfinished += 1;
        self.unfinished += 1;
        Ok(busiest.map(|(ip, _)| ip))
    }

    /// Returns the address with the most handshakes in progress, and their number.
    fn busiest(&self) -> Option<(IpAddr, usize)> {
        self.addresses.iter().max_by_key(|(_, state)| state.unfinished).map(|(ip, state)| (*ip, state.unfinished))
    }

    /// Records that a connection from this address was admitted: frees its slot and lifts any lockout.
    pub(crate) fn record_admission(&mut self, from: IpAddr, now: Instant) {
        let state = self.state_of(from, now);
        state.last_admitted = Some(now);
        state.lockout = None;
        self.finish(from);
    }

    /// Frees the handshake slot of an accepted connection that has ended or was admitted.
    pub(crate) fn finish(&mut self, from: IpAddr) {
        self.unfinished = self.unfinished.saturating_sub(1);
        if let Some(state) = self.addresses.get_mut(&key(from)) {
            state.unfinished = state.unfinished.saturating_sub(1);
        }
    }

    /// Records a wrong password; returns whether the address is now locked out.
    pub(crate) fn wrong_password(&mut self, from: IpAddr, now: Instant) -> bool {
        let state = self.state_of(from, now);
        state.wrong_passwords.push_back(now);
        state.wrong_passwords.retain(|at| now.saturating_duration_since(*at) < WRONG_PASSWORD_WINDOW);
        let is_peer_address =
            state.last_admitted.is_some_and(|at| now.saturating_duration_since(at) < PEER_ADDRESS_LIFETIME);
        let is_locked_out = state.wrong_passwords.len() >= MAX_WRONG_PASSWORDS && !is_peer_address;
        if is_locked_out {
            state.wrong_passwords.clear();
            let until = now + LOCKOUT_TIME;
            state.lockout = Some(Lockout { until, reported: false });
        }
        is_locked_out
    }

    fn state_of(&mut self, from: IpAddr, now: Instant) -> &mut AddressState {
        let from = key(from);
        if !self.addresses.contains_key(&from) && self.addresses.len() >= MAX_TRACKED_ADDRESSES {
            self.evict_oldest();
        }
        let state = self.addresses.entry(from).or_insert_with(|| AddressState {
            last_seen: now,
            tokens: ACCEPT_BURST,
            refilled: now,
            unfinished: 0,
            wrong_passwords: VecDeque::new(),
            lockout: None,
            last_admitted: None,
        });
        state.last_seen = now;
        state
    }

    fn evict_oldest(&mut self) {
        let idle = self.addresses.iter().filter(|(_, state)| state.unfinished == 0);
        // Addresses that no peer has connected from are evicted first.
        let oldest = idle.min_by_key(|(_, state)| (state.last_admitted, state.last_seen)).map(|(ip, _)| *ip);
        if let Some(oldest) = oldest {
            self.addresses.remove(&oldest);
        }
    }
}

impl AddressState {
    fn refill(&mut self, now: Instant) {
        while self.tokens < ACCEPT_BURST && now.saturating_duration_since(self.refilled) >= ACCEPT_INTERVAL {
            self.tokens += 1;
            self.refilled += ACCEPT_INTERVAL;
        }
        if self.tokens == ACCEPT_BURST {
            self.refilled = now;
        }
    }
}

/// Returns whether two addresses share their limits.
pub(crate) fn is_same_source(first_ip: IpAddr, second_ip: IpAddr) -> bool {
    key(first_ip) == key(second_ip)
}

/// Returns the key under which an address is tracked: for IPv6 the /64, since a host can choose any address in it.
fn key(ip: IpAddr) -> IpAddr {
    masked(ip.to_canonical(), 64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_wrong_passwords_in_a_minute_lock_an_address_out_for_thirty_seconds() {
        let mut limits = HandshakeLimits::default();
        let start = crate::clock::start();
        let at = |s| start + Duration::from_secs(s);
        assert!(!limits.wrong_password(ip(1), at(0)));
        assert!(!limits.wrong_password(ip(1), at(1)));
        assert!(!limits.wrong_password(ip(1), at(61)), "the first two are too old");
        assert!(!limits.wrong_password(ip(1), at(62)));
        assert!(limits.wrong_password(ip(1), at(63)));
        assert_eq!(limits.accept(ip(1), at(64)), Err(HandshakeRefusal::LockedOut { first: true }));
        assert_eq!(limits.accept(ip(1), at(92)), Err(HandshakeRefusal::LockedOut { first: false }));
        assert_eq!(limits.accept(ip(2), at(92)), Ok(None));
        assert_eq!(limits.accept(ip(1), at(93)), Ok(None));
    }

    #[test]
    fn wrong_passwords_from_a_peers_address_do_not_lock_the_peer_out() {
        let mut limits = HandshakeLimits::default();
        let start = crate::clock::start();
        limits.accept(ip(1), start).unwrap();
        limits.record_admission(ip(1), start);
        for second in 0..300 {
            let now = start + Duration::from_secs(second);
            limits.accept(ip(1), now).unwrap();
            limits.finish(ip(1));
            assert!(!limits.wrong_password(ip(1), now));
            // The peer is accepted at any moment between the wrong passwords.
            let moment = now + Duration::from_millis(second * 3);
            assert_eq!(limits.accept(ip(1), moment), Ok(None), "{second}");
            limits.finish(ip(1));
        }
    }

    #[test]
    fn one_address_cannot_take_all_handshake_slots() {
        let mut limits = HandshakeLimits::default();
        let now = crate::clock::start();
        let taken = (0..100).filter(|_| limits.accept(ip(1), now).is_ok()).count();
        assert_eq!(taken, MAX_HANDSHAKES_PER_ADDRESS);
        assert_eq!(limits.accept(ip(2), now), Ok(None));
        limits.finish(ip(1));
        assert_eq!(limits.accept(ip(1), now), Ok(None));
    }

    #[test]
    fn the_address_with_the_most_handshakes_loses_a_slot_to_a_newcomer() {
        let mut limits = HandshakeLimits::default();
        let now = crate::clock::start();
        for n in 0..4 {
            for _ in 0..MAX_HANDSHAKES_PER_ADDRESS {
                assert_eq!(limits.accept(ip(n), now), Ok(None));
            }
        }
        for n in 10..20 {
            let evicted = limits.accept(ip(n), now).unwrap().unwrap();
            assert!((0..4).any(|n| evicted == ip(n)), "{evicted}");
            limits.finish(evicted);
            assert_eq!(limits.unfinished, MAX_HANDSHAKES);
        }
        assert_eq!(limits.rejected_handshakes, 10);
    }

    #[test]
    fn the_total_number_of_handshakes_is_bounded() {
        let mut limits = HandshakeLimits::default();
        let now = crate::clock::start();
        let taken = (0..200).filter(|n| limits.accept(ip(*n), now) == Ok(None));
        assert_eq!(taken.count(), MAX_HANDSHAKES);
    }

    #[test]
    fn accepts_from_one_address_are_bounded_in_rate() {
        let mut limits = HandshakeLimits::default();
        let start = crate::clock::start();
        let mut taken = 0;
        for ms in 0..1000 {
            if limits.accept(ip(1), start + Duration::from_millis(ms)).is_ok() {
                limits.finish(ip(1));
                taken += 1;
            }
        }
        assert_eq!(taken, 20 + 4);
    }

    #[test]
    fn tracked_addresses_are_bounded_and_an_ipv6_prefix_counts_once() {
        let mut limits = HandshakeLimits::default();
        let now = crate::clock::start();
        for n in 0..u32::try_from(2 * MAX_TRACKED_ADDRESSES).unwrap() {
            limits.wrong_password(IpAddr::V4(n.into()), now);
        }
        assert_eq!(limits.addresses.len(), MAX_TRACKED_ADDRESSES);
        let a = "2001:db8::1".parse().unwrap();
        let b = "2001:db8::ffff".parse().unwrap();
        limits.wrong_password(a, now);
        limits.wrong_password(b, now);
        assert!(limits.wrong_password(a, now));
    }

    fn ip(n: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, n])
    }
}
