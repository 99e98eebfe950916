//! Requests to other peers: for space in a subnet, or for one address.
//!
//! A request without an answer is repeated after [`SPACE_REQUEST_RETRY_INTERVAL`], to another peer if there is one. An
//! owner without a lease refuses, and is asked again soon at first, since most owners get their lease shortly.
//! Invariant: there is exactly one request for each shortage.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand_core::Rng;
use weft_wire::{Backoff, PeerName};

use crate::addr::{Addr, Span, Subnet};
use crate::ring::Ring;

/// The interval at which an unanswered request for space or for an address is repeated. It leaves the owner time to
/// save a grant on a slow disk.
pub(crate) const SPACE_REQUEST_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The first delay before an owner without a lease is asked again; a renewal takes about one round trip. The delay
/// grows by half each time, up to [`SPACE_REQUEST_RETRY_INTERVAL`].
const NO_LEASE_FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);

/// An address or space that this peer needs from another peer, for a waiting request or an unsettled address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shortage {
    /// One particular address, which its owner must grant.
    Exact(Addr),
    /// Any free range in the given subnet.
    Space(Subnet),
}

/// The state of our request to other peers for one missing address or subnet.
#[derive(Debug, Clone)]
pub(crate) struct SpaceRequest {
    /// The peer that was asked last, if there was one to ask.
    pub(crate) to: Option<PeerName>,
    /// The time at which the request is next sent.
    pub(crate) due_at: Instant,
    /// The peers that have replied that they have no space, in the current round of requests.
    pub(crate) denied: BTreeSet<PeerName>,
    /// The peers that have replied that they have no lease, since the last pause.
    no_lease: BTreeSet<PeerName>,
    /// The growing delay before owners without a lease are asked again.
    backoff: Backoff,
}

impl SpaceRequest {
    const fn new(now: Instant) -> Self {
        Self {
            to: None,
            due_at: now,
            denied: BTreeSet::new(),
            no_lease: BTreeSet::new(),
            backoff: Backoff::growing_by_half(NO_LEASE_FIRST_RETRY_DELAY, SPACE_REQUEST_RETRY_INTERVAL),
        }
    }

    /// Returns whether a peer has refused this request recently and should not be asked.
    pub(crate) fn skips(&self, peer: PeerName) -> bool {
        self.denied.contains(&peer) || self.no_lease.contains(&peer)
    }

    /// Returns whether the request is waiting for an owner to get its lease.
    pub(crate) fn waits_for_lease(&self) -> bool {
        self.backoff.pause() > NO_LEASE_FIRST_RETRY_DELAY
    }

    /// Starts a new round when no peer is left to ask. The round starts after a short pause if some peers only lacked a
    /// lease.
    pub(crate) fn start_over(&mut self, now: Instant) {
        if self.no_lease.is_empty() {
            self.denied.clear();
            self.backoff.reset();
        } else {
            self.postpone(now);
        }
    }

    fn postpone(&mut self, now: Instant) {
        if self.backoff.pause() == SPACE_REQUEST_RETRY_INTERVAL {
            self.denied.clear();
        }
        self.no_lease.clear();
        self.due_at = now + self.backoff.next_pause();
    }
}

/// All our outstanding requests to other peers for space or addresses.
#[derive(Debug, Clone, Default)]
pub(crate) struct SpaceRequests {
    by_shortage: BTreeMap<Shortage, SpaceRequest>,
}

impl SpaceRequests {
    /// Drops the requests for shortages that are over, and adds those for new ones.
    pub(crate) fn set_shortages(&mut self, shortages: &BTreeSet<Shortage>, now: Instant) {
        self.by_shortage.retain(|shortage, _| shortages.contains(shortage));
        for shortage in shortages {
            self.by_shortage.entry(*shortage).or_insert_with(|| SpaceRequest::new(now));
        }
    }

    /// Returns the requests that are due, and schedules each to be repeated after [`SPACE_REQUEST_RETRY_INTERVAL`].
    pub(crate) fn due(&mut self, now: Instant) -> impl Iterator<Item = (Shortage, &mut SpaceRequest)> {
        self.by_shortage.iter_mut().filter(move |(_, request)| request.due_at <= now).map(move |(shortage, request)| {
            request.due_at = now + SPACE_REQUEST_RETRY_INTERVAL;
            (*shortage, request)
        })
    }

    /// Handles a peer's reply that it has no space in a subnet: another peer is asked at once.
    pub(crate) fn handle_no_space(&mut self, from: PeerName, subnet: Subnet, now: Instant) {
        if let Some(request) = self.sent_to(from, Shortage::Space(subnet)) {
            request.denied.insert(from);
            request.due_at = now;
        }
    }

    /// Handles a peer's reply that it has no lease. A request for space goes to another peer at once; a request for one
    /// address is postponed.
    pub(crate) fn handle_no_lease(&mut self, from: PeerName, shortage: Shortage, now: Instant) {
        let Some(request) = self.sent_to(from, shortage) else {
            return;
        };
        match shortage {
            Shortage::Exact(_) => request.postpone(now),
            Shortage::Space(_) => {
                request.no_lease.insert(from);
                request.due_at = now;
            }
        }
    }

    /// Repeats the requests to a peer soon, because that peer had no ring or another one and is being sent ours.
    pub(crate) fn handle_peer_behind(&mut self, peer: PeerName, now: Instant) {
        for request in self.by_shortage.values_mut() {
            if request.to == Some(peer) {
                request.due_at = request.due_at.min(now + NO_LEASE_FIRST_RETRY_DELAY);
            }
        }
    }

    /// Makes every request due whose recipient is missing, unreachable or no longer the owner. Called when the ring or
    /// the set of reachable peers changes.
    pub(crate) fn reconsider(&mut self, ring: &Ring, is_live: impl Fn(PeerName) -> bool, now: Instant) {
        for (shortage, request) in &mut self.by_shortage {
            let has_valid_recipient = match shortage {
                Shortage::Exact(addr) => request.to.is_some() && request.to == ring.owner_of(*addr),
                Shortage::Space(_) => request.to.is_some(),
            };
            if !has_valid_recipient || request.to.is_some_and(|peer| !is_live(peer)) {
                request.due_at = now;
            }
        }
    }

    pub(crate) fn clear(&mut self) {
        self.by_shortage.clear();
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.by_shortage.values().map(|request| request.due_at).min()
    }

    pub(crate) fn get(&self, shortage: Shortage) -> Option<&SpaceRequest> {
        self.by_shortage.get(&shortage)
    }

    /// Returns the request for a shortage if it was last sent to `peer`.
    fn sent_to(&mut self, peer: PeerName, shortage: Shortage) -> Option<&mut SpaceRequest> {
        self.by_shortage.get_mut(&shortage).filter(|request| request.to == Some(peer))
    }
}

/// Chooses at random the peer to ask for space, weighted by its free space in the subnet. The weights may be out of
/// date, so a peer without free space is asked if no other is left.
pub(crate) fn choose_donor(
    ring: &Ring,
    subnet: Subnet,
    eligible: impl Fn(PeerName) -> bool,
    rng: &mut impl Rng,
) -> Option<PeerName> {
    let mut weights: BTreeMap<PeerName, u64> = BTreeMap::new();
    for (span, entry) in ring.ranges().filter(|(_, entry)| eligible(entry.owner)) {
        let overlap = span.intersect(Span::hosts(subnet));
        if !overlap.is_empty() {
            *weights.entry(entry.owner).or_default() += entry.free_in(overlap) as u64;
        }
    }
    if weights.values().all(|weight| *weight == 0) {
        for weight in weights.values_mut() {
            *weight = 1;
        }
    }

    let total = weights.values().sum();
    let mut ticket = rng.next_u64().checked_rem(total)?;
    for (peer, weight) in weights {
        if ticket < weight {
            return Some(peer);
        }
        ticket -= weight;
    }
    None
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    use super::*;

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }

    #[test]
    fn peers_with_more_free_space_are_asked_more_often_and_full_ones_last() {
        let pool: Subnet = "10.0.0.0/24".parse().unwrap();
        let names = (1..=4).map(peer).collect();
        let mut ring = Ring::seeded(pool, &names);
        ring.set_free(peer(1), |_| 60);
        ring.set_free(peer(2), |_| 6);
        ring.set_free(peer(3), |_| 0);
        let mut rng = ChaCha20Rng::seed_from_u64(1);
        let mut count = |eligible: &dyn Fn(PeerName) -> bool| {
            let mut asked = BTreeMap::new();
            for _ in 0..1000 {
                let donor = choose_donor(&ring, pool, eligible, &mut rng);
                *asked.entry(donor).or_insert(0) += 1;
            }
            asked
        };
        let asked = count(&|name| name != peer(4));
        assert!(asked[&Some(peer(1))] > 800);
        assert!(asked[&Some(peer(2))] > 30);
        assert_eq!(asked.len(), 2);
        let asked = count(&|name| name == peer(3));
        assert_eq!(asked, BTreeMap::from([(Some(peer(3)), 1000)]));
        assert_eq!(count(&|_| false), BTreeMap::from([(None, 1000)]));
    }

    #[expect(clippy::disallowed_methods, reason = "a test may look at the clock")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn only_a_denial_from_the_asked_peer_triggers_an_immediate_retry() {
        let now = start();
        let subnet: Subnet = "10.0.0.0/24".parse().unwrap();
        let shortage = Shortage::Space(subnet);
        let mut space_requests = SpaceRequests::default();
        space_requests.set_shortages(&BTreeSet::from([shortage]), now);
        for (_, request) in space_requests.due(now) {
            request.to = Some(peer(1));
        }
        assert_eq!(space_requests.deadline(), Some(now + SPACE_REQUEST_RETRY_INTERVAL));
        space_requests.handle_no_space(peer(2), subnet, now);
        assert_eq!(space_requests.due(now).count(), 0);
        space_requests.handle_no_space(peer(1), subnet, now);
        let due: Vec<_> = space_requests.due(now).map(|(_, request)| request.denied.clone()).collect();
        assert_eq!(due, [BTreeSet::from([peer(1)])]);
    }

    #[test]
    fn an_owner_without_a_lease_is_retried_with_backoff() {
        let began = start();
        let exact = Shortage::Exact("10.0.0.1".parse().unwrap());
        let space = Shortage::Space("10.0.0.0/24".parse().unwrap());
        for shortage in [exact, space] {
            let mut space_requests = SpaceRequests::default();
            space_requests.set_shortages(&BTreeSet::from([shortage]), began);
            let mut times = Vec::new();
            let mut now = began;
            while now < began + Duration::from_secs(60) {
                for (_, request) in space_requests.due(now) {
                    let next = Some(peer(1)).filter(|peer| !request.skips(*peer));
                    request.to = next;
                    match next {
                        Some(_) => times.push((now - began).as_millis()),
                        None => request.start_over(now),
                    }
                }
                space_requests.handle_no_lease(peer(1), shortage, now);
                now = space_requests.deadline().unwrap();
            }
            assert_eq!(times[..5], [0, 100, 250, 475, 812]);
            assert!(times.iter().zip(&times[1..]).all(|(a, b)| b - a <= 5000));
            assert!(times.len() < 22, "{times:?}");
        }
    }

    #[test]
    fn retrying_an_owner_without_a_lease_still_skips_peers_without_space() {
        let now = start();
        let subnet = "10.0.0.0/24".parse().unwrap();
        let shortage = Shortage::Space(subnet);
        let mut space_requests = SpaceRequests::default();
        space_requests.set_shortages(&BTreeSet::from([shortage]), now);
        space_requests.due(now).for_each(|(_, request)| request.to = Some(peer(1)));
        space_requests.handle_no_space(peer(1), subnet, now);
        space_requests.due(now).for_each(|(_, request)| request.to = Some(peer(2)));
        space_requests.handle_no_lease(peer(2), shortage, now);
        for (_, request) in space_requests.due(now) {
            assert!(request.skips(peer(1)) && request.skips(peer(2)));
            request.start_over(now);
        }
        assert_eq!(space_requests.due(now).count(), 0);
        for (_, request) in space_requests.due(now + NO_LEASE_FIRST_RETRY_DELAY) {
            assert!(request.skips(peer(1)) && !request.skips(peer(2)));
        }
    }

    #[test]
    fn a_space_request_to_an_unreachable_or_wrong_peer_is_retried_at_once() {
        let now = start();
        let pool: Subnet = "10.0.0.0/24".parse().unwrap();
        let ring = Ring::seeded(pool, &(1..=2).map(peer).collect());
        let exact = Shortage::Exact("10.0.0.9".parse().unwrap());
        let mut space_requests = SpaceRequests::default();
        let mut due_after_asking = |to: Option<PeerName>, is_live: bool| {
            space_requests.clear();
            space_requests.set_shortages(&BTreeSet::from([exact, Shortage::Space(pool)]), now);
            for (_, request) in space_requests.due(now) {
                request.to = to;
            }
            space_requests.reconsider(&ring, |_| is_live, now);
            space_requests.due(now).map(|(shortage, _)| shortage).collect::<Vec<_>>()
        };
        let both = [exact, Shortage::Space(pool)];
        assert_eq!(due_after_asking(Some(peer(1)), true), []);
        assert_eq!(due_after_asking(Some(peer(1)), false), both);
        assert_eq!(due_after_asking(None, true), both);
        // Peer 2 does not own that address.
        assert_eq!(due_after_asking(Some(peer(2)), true), [exact]);
    }

    #[test]
    fn only_owners_within_the_subnet_are_asked() {
        let pool: Subnet = "10.0.0.0/24".parse().unwrap();
        let ring = Ring::seeded(pool, &(1..=4).map(peer).collect());
        let mut rng = ChaCha20Rng::seed_from_u64(1);
        let subnet = "10.0.0.64/26".parse().unwrap();
        for _ in 0..20 {
            let donor = choose_donor(&ring, subnet, |_| true, &mut rng);
            assert_eq!(donor, Some(peer(2)));
        }
    }
}
