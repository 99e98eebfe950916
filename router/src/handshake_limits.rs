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

/// Unfinished inbound connections in all.
const MAX_UNFINISHED: usize = 64;
/// Of these, from one address.
const MAX_UNFINISHED_EACH: usize = 16;
/// Accepts from one address: the burst, and the interval at which one more is allowed. A thousand addresses use up one
/// processor.
const BURST: u32 = 20;
const REFILL: Duration = Duration::from_millis(200);
/// After this many wrong passwords within [`WINDOW`] an address is ignored for [`LOCKOUT_TIME`].
const WRONG_PASSWORDS: usize = 3;
const WINDOW: Duration = Duration::from_secs(60);
pub(crate) const LOCKOUT_TIME: Duration = Duration::from_secs(30);
/// How long an address counts as that of a peer.
const PEER_ADDRESS_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// The most addresses remembered; the least recently seen is evicted.
const MAX_VISITORS: usize = 1024;

/// Decides about accepts.
#[derive(Debug, Default)]
pub(crate) struct HandshakeLimits {
    visitors: BTreeMap<IpAddr, AddressState>,
    /// Sum over all visitors.
    unfinished: usize,
    /// Connections that made room for others, and those that found none.
    pub(crate) turned_away: u64,
    /// When all places were taken last, and somebody came.
    pub(crate) crowded: Option<Instant>,
}

#[derive(Debug)]
struct AddressState {
    last: Instant,
    tokens: u32,
    refilled: Instant,
    unfinished: usize,
    wrong: VecDeque<Instant>,
    silence: Option<Lockout>,
    /// When a connection from there led to a peer last.
    peer: Option<Instant>,
}

#[derive(Debug)]
struct Lockout {
    until: Instant,
    /// A connection was turned away because of it already.
    reported: bool,
}

/// Why a connection is not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandshakeRefusal {
    /// Too many, from there or in all.
    Busy,
    /// Too many wrong passwords; `first` for the first connection turned away because of them.
    Silent { first: bool },
}

impl HandshakeLimits {
    /// Handles an inbound connection; if it is accepted, [`HandshakeLimits::finish`] must be called once. If an
    /// address is returned, the oldest unfinished connection from that address must be closed to make room.
    pub(crate) fn accept(&mut self, from: IpAddr, now: Instant) -> Result<Option<IpAddr>, HandshakeRefusal> {
        let is_full = self.unfinished >= MAX_UNFINISHED;
        let busiest = is_full.then(|| self.busiest()).flatten();
        let visitor = self.visitor(from, now);
        if let Some(silence) = &mut visitor.silence {
            if now < silence.until {
                let first = !std::mem::replace(&mut silence.reported, true);
                return Err(HandshakeRefusal::Silent { first });
            }
        }
        visitor.refill(now);
        let has_room = busiest.is_none_or(|(_, most)| visitor.unfinished < most);
        let is_busy = !has_room || visitor.unfinished >= MAX_UNFINISHED_EACH || visitor.tokens == 0;
        if busiest.is_some() {
            self.crowded = Some(now);
        }
        if is_busy || busiest.is_some() {
            self.turned_away += 1;
        }
        if is_busy {
            return Err(HandshakeRefusal::Busy);
        }
        let visitor = self.visitor(from, now);
        visitor.tokens -= 1;
        visitor.unfinished += 1;
        self.unfinished += 1;
        Ok(busiest.map(|(ip, _)| ip))
    }

    /// The address with most unfinished connections, and how many those are.
    fn busiest(&self) -> Option<(IpAddr, usize)> {
        self.visitors.iter().max_by_key(|(_, v)| v.unfinished).map(|(ip, v)| (*ip, v.unfinished))
    }

    /// A connection from there led to a peer.
    pub(crate) fn let_in(&mut self, from: IpAddr, now: Instant) {
        let visitor = self.visitor(from, now);
        visitor.peer = Some(now);
        visitor.silence = None;
        self.finish(from);
    }

    /// A connection taken has ended, or the other side is known.
    pub(crate) fn finish(&mut self, from: IpAddr) {
        self.unfinished = self.unfinished.saturating_sub(1);
        if let Some(visitor) = self.visitors.get_mut(&key(from)) {
            visitor.unfinished = visitor.unfinished.saturating_sub(1);
        }
    }

    /// Records a wrong password; returns whether the address is now locked out.
    pub(crate) fn wrong_password(&mut self, from: IpAddr, now: Instant) -> bool {
        let visitor = self.visitor(from, now);
        visitor.wrong.push_back(now);
        visitor.wrong.retain(|at| now.saturating_duration_since(*at) < WINDOW);
        let is_peers = |at: Instant| now.saturating_duration_since(at) < PEER_ADDRESS_LIFETIME;
        let silenced = visitor.wrong.len() >= WRONG_PASSWORDS && !visitor.peer.is_some_and(is_peers);
        if silenced {
            visitor.wrong.clear();
            let until = now + LOCKOUT_TIME;
            visitor.silence = Some(Lockout { until, reported: false });
        }
        silenced
    }

    fn visitor(&mut self, from: IpAddr, now: Instant) -> &mut AddressState {
        let from = key(from);
        if !self.visitors.contains_key(&from) && self.visitors.len() >= MAX_VISITORS {
            self.make_room();
        }
        let visitor = self.visitors.entry(from).or_insert_with(|| AddressState {
            last: now,
            tokens: BURST,
            refilled: now,
            unfinished: 0,
            wrong: VecDeque::new(),
            silence: None,
            peer: None,
        });
        visitor.last = now;
        visitor
    }

    fn make_room(&mut self) {
        let idle = self.visitors.iter().filter(|(_, v)| v.unfinished == 0);
        // Strangers go before peers.
        let oldest = idle.min_by_key(|(_, v)| (v.peer, v.last)).map(|(ip, _)| *ip);
        if let Some(oldest) = oldest {
            self.visitors.remove(&oldest);
        }
    }
}

impl AddressState {
    fn refill(&mut self, now: Instant) {
        while self.tokens < BURST && now.saturating_duration_since(self.refilled) >= REFILL {
            self.tokens += 1;
            self.refilled += REFILL;
        }
        if self.tokens == BURST {
            self.refilled = now;
        }
    }
}

/// Whether two addresses count as one.
pub(crate) fn is_same(one: IpAddr, other: IpAddr) -> bool {
    key(one) == key(other)
}

/// An IPv6 host has a whole /64 to choose its address from, so that is what counts as one.
fn key(ip: IpAddr) -> IpAddr {
    masked(ip.to_canonical(), 64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_wrong_passwords_in_a_minute_silence_an_address_for_thirty_seconds() {
        let (mut limits, start) = (HandshakeLimits::default(), crate::clock::start());
        let at = |s| start + Duration::from_secs(s);
        assert!(!limits.wrong_password(ip(1), at(0)));
        assert!(!limits.wrong_password(ip(1), at(1)));
        assert!(!limits.wrong_password(ip(1), at(61)), "the first two are too old");
        assert!(!limits.wrong_password(ip(1), at(62)));
        assert!(limits.wrong_password(ip(1), at(63)));
        assert_eq!(limits.accept(ip(1), at(64)), Err(HandshakeRefusal::Silent { first: true }));
        assert_eq!(limits.accept(ip(1), at(92)), Err(HandshakeRefusal::Silent { first: false }));
        assert_eq!(limits.accept(ip(2), at(92)), Ok(None));
        assert_eq!(limits.accept(ip(1), at(93)), Ok(None));
    }

    #[test]
    fn wrong_passwords_from_a_peers_address_do_not_lock_the_peer_out() {
        let (mut limits, start) = (HandshakeLimits::default(), crate::clock::start());
        limits.accept(ip(1), start).unwrap();
        limits.let_in(ip(1), start);
        for second in 0..300 {
            let now = start + Duration::from_secs(second);
            limits.accept(ip(1), now).unwrap();
            limits.finish(ip(1));
            assert!(!limits.wrong_password(ip(1), now));
            // Whenever it is that the peer itself comes.
            let moment = now + Duration::from_millis(second * 3);
            assert_eq!(limits.accept(ip(1), moment), Ok(None), "{second}");
            limits.finish(ip(1));
        }
    }

    #[test]
    fn one_address_cannot_take_all_places() {
        let (mut limits, now) = (HandshakeLimits::default(), crate::clock::start());
        let taken = (0..100).filter(|_| limits.accept(ip(1), now).is_ok()).count();
        assert_eq!(taken, MAX_UNFINISHED_EACH);
        assert_eq!(limits.accept(ip(2), now), Ok(None));
        limits.finish(ip(1));
        assert_eq!(limits.accept(ip(1), now), Ok(None));
    }

    #[test]
    fn who_has_most_places_makes_room_for_a_newcomer() {
        let (mut limits, now) = (HandshakeLimits::default(), crate::clock::start());
        for n in 0..4 {
            for _ in 0..MAX_UNFINISHED_EACH {
                assert_eq!(limits.accept(ip(n), now), Ok(None));
            }
        }
        for n in 10..20 {
            let loses = limits.accept(ip(n), now).unwrap().unwrap();
            assert!((0..4).any(|n| loses == ip(n)), "{loses}");
            limits.finish(loses);
            assert_eq!(limits.unfinished, MAX_UNFINISHED);
        }
        assert_eq!(limits.turned_away, 10);
    }

    #[test]
    fn all_places_together_are_bounded() {
        let (mut limits, now) = (HandshakeLimits::default(), crate::clock::start());
        let taken = (0..200).filter(|n| limits.accept(ip(*n), now) == Ok(None));
        assert_eq!(taken.count(), MAX_UNFINISHED);
    }

    #[test]
    fn accepts_from_one_address_are_bounded_in_rate() {
        let (mut limits, start) = (HandshakeLimits::default(), crate::clock::start());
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
    fn what_is_remembered_is_bounded_and_the_same_ipv6_net_counts_once() {
        let (mut limits, now) = (HandshakeLimits::default(), crate::clock::start());
        for n in 0..u32::try_from(2 * MAX_VISITORS).unwrap() {
            limits.wrong_password(IpAddr::V4(n.into()), now);
        }
        assert_eq!(limits.visitors.len(), MAX_VISITORS);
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
