//! Requests to other peers: for space in a subnet, or for one address.
//!
//! A request without an answer is repeated after [`RETRY`], to another peer if there is one. An owner without a
//! lease refuses, and is asked again soon at first, since most get their lease shortly. Invariant: there is
//! exactly one request for each shortage.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand_core::Rng;
use weft_wire::{Backoff, PeerName};

use crate::addr::{Addr, Span, Subnet};
use crate::ring::Ring;

/// How often an unanswered request is repeated.
pub(crate) const RETRY: Duration = Duration::from_secs(5);
/// The first delay before an owner without a lease is asked again. It grows by half each time, up to [`RETRY`].
const FIRST_RETRY: Duration = Duration::from_millis(100);

/// What waiting containers and unsettled addresses lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shortage {
    /// This address, from its owner.
    Exact(Addr),
    /// Any space in this subnet.
    Space(Subnet),
}

/// The request for one shortage.
#[derive(Debug, Clone)]
pub(crate) struct SpaceRequest {
    /// The peer that was asked last, if there was one to ask.
    pub(crate) to: Option<PeerName>,
    /// When to ask (again).
    pub(crate) again: Instant,
    /// The peers that had no space, since all were last asked.
    pub(crate) denied: BTreeSet<PeerName>,
    /// The peers that had no lease, since the last pause.
    no_lease: BTreeSet<PeerName>,
    /// The length of the next pause.
    backoff: Backoff,
}

impl SpaceRequest {
    const fn new(now: Instant) -> Self {
        Self {
            to: None,
            again: now,
            denied: BTreeSet::new(),
            no_lease: BTreeSet::new(),
            backoff: Backoff::growing_by_half(FIRST_RETRY, RETRY),
        }
    }

    /// Whether a peer is skipped for now.
    pub(crate) fn skips(&self, peer: PeerName) -> bool {
        self.denied.contains(&peer) || self.no_lease.contains(&peer)
    }

    /// Whether the request waits for owners to get their lease.
    pub(crate) fn waits_for_lease(&self) -> bool {
        self.backoff.pause() > FIRST_RETRY
    }

    /// No peer is left to ask: starts over, after a short pause if some only lacked a lease.
    pub(crate) fn start_over(&mut self, now: Instant) {
        if self.no_lease.is_empty() {
            self.denied.clear();
            self.backoff.reset();
        } else {
            self.postpone(now);
        }
    }

    fn postpone(&mut self, now: Instant) {
        if self.backoff.pause() == RETRY {
            self.denied.clear();
        }
        self.no_lease.clear();
        self.again = now + self.backoff.next_pause();
    }
}

/// The requests for all shortages.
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

    /// The requests that are due. Each is due again after [`RETRY`].
    pub(crate) fn due(&mut self, now: Instant) -> impl Iterator<Item = (Shortage, &mut SpaceRequest)> {
        self.by_shortage.iter_mut().filter(move |(_, a)| a.again <= now).map(move |(shortage, request)| {
            request.again = now + RETRY;
            (*shortage, request)
        })
    }

    /// A peer has no space in a subnet: another one is asked at once.
    pub(crate) fn handle_no_space(&mut self, from: PeerName, subnet: Subnet, now: Instant) {
        let request = self.by_shortage.get_mut(&Shortage::Space(subnet));
        if let Some(request) = request.filter(|request| request.to == Some(from)) {
            request.denied.insert(from);
            request.again = now;
        }
    }

    /// The peer that was asked has no lease. For space, another one is asked at once.
    pub(crate) fn handle_no_lease(&mut self, from: PeerName, shortage: Shortage, now: Instant) {
        let request = self.by_shortage.get_mut(&shortage);
        let Some(request) = request.filter(|request| request.to == Some(from)) else {
            return;
        };
        match shortage {
            Shortage::Exact(_) => request.postpone(now),
            Shortage::Space(_) => {
                request.no_lease.insert(from);
                request.again = now;
            }
        }
    }

    /// A peer had no ring or another one, and is sent ours: it is asked again soon.
    pub(crate) fn handle_peer_behind(&mut self, peer: PeerName, now: Instant) {
        for request in self.by_shortage.values_mut() {
            if request.to == Some(peer) {
                request.again = request.again.min(now + FIRST_RETRY);
            }
        }
    }

    /// The ring changed, or who is within reach: asks again at once where no peer could be asked, or the wrong
    /// one was.
    pub(crate) fn reconsider(&mut self, ring: &Ring, live: impl Fn(PeerName) -> bool, now: Instant) {
        for (shortage, request) in &mut self.by_shortage {
            let right = match shortage {
                Shortage::Exact(addr) => request.to.is_some() && request.to == ring.owner_of(*addr),
                Shortage::Space(_) => request.to.is_some(),
            };
            if !right || request.to.is_some_and(|peer| !live(peer)) {
                request.again = now;
            }
        }
    }

    pub(crate) fn clear(&mut self) {
        self.by_shortage.clear();
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.by_shortage.values().map(|request| request.again).min()
    }

    pub(crate) fn get(&self, shortage: Shortage) -> Option<&SpaceRequest> {
        self.by_shortage.get(&shortage)
    }
}

/// Chooses at random whom to ask for space, weighted by the free space in the subnet. The weights may be out of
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
            let free = u64::try_from(overlap.size()).unwrap_or(u64::MAX);
            *weights.entry(entry.owner).or_default() += free.min(entry.free.into());
        }
    }
    let total: u64 = weights.values().sum();
    if total == 0 {
        weights.values_mut().for_each(|weight| *weight = 1);
    }
    let total = weights.values().sum();
    let mut ticket = rng.next_u64().checked_rem(total)?;
    weights.into_iter().find_map(|(peer, weight)| {
        let drawn = ticket < weight;
        ticket = ticket.saturating_sub(weight);
        drawn.then_some(peer)
    })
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
        let asked = count(&|p| p != peer(4));
        assert!(asked[&Some(peer(1))] > 800);
        assert!(asked[&Some(peer(2))] > 30);
        assert_eq!(asked.len(), 2);
        let asked = count(&|p| p == peer(3));
        assert_eq!(asked, BTreeMap::from([(Some(peer(3)), 1000)]));
        assert_eq!(count(&|_| false), BTreeMap::from([(None, 1000)]));
    }

    #[expect(clippy::disallowed_methods, reason = "a test may look at the clock")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn a_denial_leads_to_the_next_peer_at_once_and_only_from_the_one_asked() {
        let now = start();
        let subnet: Subnet = "10.0.0.0/24".parse().unwrap();
        let shortage = Shortage::Space(subnet);
        let mut space_requests = SpaceRequests::default();
        space_requests.set_shortages(&BTreeSet::from([shortage]), now);
        for (_, request) in space_requests.due(now) {
            request.to = Some(peer(1));
        }
        assert_eq!(space_requests.deadline(), Some(now + RETRY));
        space_requests.handle_no_space(peer(2), subnet, now);
        assert_eq!(space_requests.due(now).count(), 0);
        space_requests.handle_no_space(peer(1), subnet, now);
        let due: Vec<_> = space_requests.due(now).map(|(_, request)| request.denied.clone()).collect();
        assert_eq!(due, [BTreeSet::from([peer(1)])]);
    }

    #[test]
    fn an_owner_without_a_lease_is_asked_again_soon_and_then_less_and_less_often() {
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
    fn an_owner_without_a_lease_is_no_reason_to_ask_full_ones_again() {
        let now = start();
        let shortage = Shortage::Space("10.0.0.0/24".parse().unwrap());
        let subnet = "10.0.0.0/24".parse().unwrap();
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
        for (_, request) in space_requests.due(now + FIRST_RETRY) {
            assert!(request.skips(peer(1)) && !request.skips(peer(2)));
        }
    }

    #[test]
    fn a_peer_that_cannot_answer_any_more_is_not_waited_for() {
        let now = start();
        let pool: Subnet = "10.0.0.0/24".parse().unwrap();
        let ring = Ring::seeded(pool, &(1..=2).map(peer).collect());
        let exact = Shortage::Exact("10.0.0.9".parse().unwrap());
        let mut space_requests = SpaceRequests::default();
        let mut asked = |to: Option<PeerName>, live: bool| {
            space_requests.clear();
            space_requests.set_shortages(&BTreeSet::from([exact, Shortage::Space(pool)]), now);
            for (_, request) in space_requests.due(now) {
                request.to = to;
            }
            space_requests.reconsider(&ring, |_| live, now);
            space_requests.due(now).map(|(shortage, _)| shortage).collect::<Vec<_>>()
        };
        let both = [exact, Shortage::Space(pool)];
        assert_eq!(asked(Some(peer(1)), true), []);
        assert_eq!(asked(Some(peer(1)), false), both);
        assert_eq!(asked(None, true), both);
        // Not the owner of that address.
        assert_eq!(asked(Some(peer(2)), true), [exact]);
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
