//! This peer's lease on its ranges, which the electors renew.
//!
//! An owner regularly asks all electors to *acknowledge* its ranges. An elector does so if its ring agrees on those
//! ranges and on the electors. A *blocking set* has an elector in common with every majority. So as long as its
//! acknowledgements are fresh, no majority can have taken the acknowledged ranges over: it would have had to wait until
//! they expire. We allocate, claim and grant only inside of such ranges; see `docs/internals/ipam-protocol.md`.
//!
//! Acknowledgements are never saved. A peer asks again after a start, so one that was restored from an old disk
//! first learns what it has granted since. Only a successor in a handover gets them, since it has the very same ring.
//!
//! Invariant: the lifetime of an acknowledgement runs from when we requested it, not from when it arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_wire::{Backoff, PeerName};

use crate::addr::{Addr, Position, Span, Subnet};
use crate::allocator::replica::Replica;
use crate::allocator::reuse_without_lease::ReleasedAddresses;
use crate::allocator::takeover::TakeoverConsensus;
use crate::decision::Decision;
use crate::digest::{Digest, Fnv};
use crate::event::BootstrapMode;
use crate::lease_rules::{LeaseTimes, Rule};
use crate::message::{ElectorMessage, MAX_ADDRS_PER_MESSAGE, Message, RenewLease};
use crate::ring::{Ring, blocking};
use crate::sync::REPLY_TIMEOUT;

/// The shortest time between two renewals with the same elector, so that a ring that changes often causes no flood of
/// them.
const MIN_LEASE_RENEWAL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of owners above which each renews its lease less often, so that the load on an elector stays the same.
const MAX_OWNERS_AT_FULL_RENEWAL_RATE: u32 = 10;
/// The factor by which the renewal interval grows over a metered link: from ten seconds to two minutes by default.
const METERED_RENEWAL_SLOWDOWN: u32 = 12;

/// This peer's lease: the ranges that each elector has acknowledged.
#[derive(Debug, Clone, Default)]
pub(crate) struct Lease {
    electors: BTreeMap<PeerName, ElectorState>,
    last_nonce: u32,
    /// The digest of the ring that `electors` is up to date with.
    ring_digest: Option<Digest>,
}

/// The state of our renewals with one elector.
#[derive(Debug, Clone)]
struct ElectorState {
    due_at: Instant,
    sent: Instant,
    /// The last request, until the elector acknowledges it.
    asked: Option<RenewalRequest>,
    /// The last request that the elector acknowledged.
    acked: Option<RenewalRequest>,
    refused: bool,
    /// The delay before the elector is asked again after it was sent our ring.
    backoff: Backoff,
}

/// One request to renew the lease, with the ranges that we owned when we sent it.
#[derive(Debug, Clone)]
struct RenewalRequest {
    nonce: u32,
    /// Our uptime when the request was sent.
    at: Duration,
    owned: Vec<Span>,
}

/// An elector's last acknowledgement, as a router passes it to its successor in a handover.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HandedLease {
    pub(crate) pool: Subnet,
    elector: PeerName,
    at: Duration,
    owned: Vec<(Addr, Addr)>,
}

impl ElectorState {
    fn new(now: Instant) -> Self {
        Self {
            due_at: now,
            sent: now,
            asked: None,
            acked: None,
            refused: false,
            backoff: Backoff::doubling(MIN_LEASE_RENEWAL_INTERVAL, REPLY_TIMEOUT),
        }
    }
}

impl Lease {
    /// Adopts an acknowledgement that this router's predecessor received.
    pub(crate) fn resume(&mut self, handed: &HandedLease, now: Instant) {
        let owned = handed.owned.iter().map(|(first, last)| Span::between(*first, *last));
        let elector = self.electors.entry(handed.elector).or_insert(ElectorState::new(now));
        elector.acked = Some(RenewalRequest { nonce: 0, at: handed.at, owned: owned.collect() });
    }

    pub(crate) fn hand_over(&self, pool: Subnet) -> impl Iterator<Item = HandedLease> {
        self.electors.iter().filter_map(move |(elector, state)| {
            let acked = state.acked.as_ref()?;
            Some(HandedLease {
                pool,
                elector: *elector,
                at: acked.at,
                owned: acked.owned.iter().filter_map(|span| span.ends()).collect(),
            })
        })
    }

    /// Discards all acknowledgements, because the ring was replaced by an independent one.
    pub(crate) fn clear(&mut self) {
        self.electors.clear();
        self.ring_digest = None;
    }

    /// Returns the parts of our ranges that we have a lease on.
    pub(crate) fn usable(&self, replica: &Replica, takeover: &TakeoverConsensus, now: Instant) -> Vec<Span> {
        self.usable_at(replica, takeover, replica.clock.uptime(now))
    }

    pub(crate) fn usable_at(&self, replica: &Replica, takeover: &TakeoverConsensus, uptime: Duration) -> Vec<Span> {
        let us = replica.config.us;
        let Some(ring) = &replica.ring else {
            return Vec::new();
        };
        if replica.listing.is_fenced {
            return Vec::new();
        }

        let mut own = ring.owned_by(us);
        if replica.config.rules.is_enforced(Rule::Refusal) {
            let contested: Vec<_> = takeover.decisions_under_way().flat_map(Decision::ranges).collect();
            own = without(own, &contested);
        }

        let electors = ring.electorate().electors();
        let acks_needed = blocking(electors.len()) - usize::from(takeover.acknowledges_itself(replica, &electors));
        if acks_needed == 0 || !replica.config.rules.is_enforced(Rule::Lease) {
            return own;
        }

        let mut acked: Vec<&[Span]> = Vec::new();
        for elector in electors.into_iter().filter(|elector| *elector != us) {
            if replica.listing.guarantors.contains(&elector) {
                acked.push(&own);
            } else if let Some(asked) = self.valid_acknowledgement(replica, elector, uptime) {
                acked.push(&asked.owned);
            }
        }
        if !replica.config.rules.is_enforced(Rule::Knowledge) && acked.len() >= acks_needed {
            return own;
        }
        in_at_least(acks_needed, &acked, &own)
    }

    /// Returns whether we have a lease on all our ranges.
    pub(crate) fn is_leased(&self, replica: &Replica, takeover: &TakeoverConsensus, now: Instant) -> bool {
        let owned = replica.ring.as_ref().map(|ring| ring.owned_by(replica.config.us));
        owned.is_none_or(|owned| owned == self.usable(replica, takeover, now))
    }

    fn valid_acknowledgement(&self, replica: &Replica, elector: PeerName, uptime: Duration) -> Option<&RenewalRequest> {
        let acked = self.electors.get(&elector)?.acked.as_ref()?;
        let age = uptime.saturating_sub(acked.at);
        if age < replica.config.times.lease { Some(acked) } else { None }
    }

    /// Returns whether the last acknowledgement of an elector is still valid.
    pub(crate) fn has_renewed(&self, replica: &Replica, elector: PeerName, now: Instant) -> bool {
        self.valid_acknowledgement(replica, elector, replica.clock.uptime(now)).is_some()
    }

    /// Returns the age of the last request that an elector acknowledged.
    pub(crate) fn acked_age(&self, replica: &Replica, elector: PeerName, now: Instant) -> Option<Duration> {
        let acked = self.electors.get(&elector)?.acked.as_ref()?;
        Some(replica.clock.uptime(now).saturating_sub(acked.at))
    }

    /// Returns whether an elector has refused a renewal since its last acknowledgement.
    pub(crate) fn is_refused_by(&self, elector: PeerName) -> bool {
        self.electors.get(&elector).is_some_and(|state| state.refused)
    }

    /// Sends a renewal request to each reachable elector for which one is due.
    pub(crate) fn ask_electors(
        &mut self,
        replica: &mut Replica,
        takeover: &TakeoverConsensus,
        released: &ReleasedAddresses,
        now: Instant,
    ) {
        let us = replica.config.us;
        let is_due = self.electors.iter().any(|(peer, state)| state.due_at <= now && replica.is_live(*peer));
        let has_ring_changed = self.ring_digest != Some(replica.digest);
        if !is_due && !has_ring_changed {
            return;
        }
        let Some(ring) = &replica.ring else {
            return;
        };

        self.ring_digest = Some(replica.digest);
        let electors = ring.electorate().electors();
        let owned = ring.owned_by(us);
        let id = ring.id();
        let digest = ring.digest_of_part(us);
        let needs_lease = !owned.is_empty() || electors.contains(&us);
        let usual_interval = renewal_interval(replica.config.times, ring, false);
        let others: BTreeSet<_> = electors.into_iter().filter(|elector| needs_lease && *elector != us).collect();
        self.electors.retain(|peer, _| others.contains(peer));
        if others.is_empty() {
            return;
        }

        let willing = !matches!(replica.config.init, BootstrapMode::Observer);
        let urgent = !self.is_leased(replica, takeover, now);
        let mark = address_hash(&reported(released.in_use(replica)));
        for elector in others {
            let Some(nonce) = self.start_request(replica, elector, &owned, urgent, usual_interval, now) else {
                continue;
            };
            let message = ElectorMessage::RenewLease { renewal: RenewLease { nonce, digest, urgent, willing, mark } };
            replica.send(elector, &Message::Elector { ring: id, message });
        }
    }

    /// Records a renewal request to an elector and returns its nonce. Returns `None` if the elector is unreachable or
    /// no request is due.
    fn start_request(
        &mut self,
        replica: &Replica,
        elector: PeerName,
        owned: &[Span],
        urgent: bool,
        interval: Duration,
        now: Instant,
    ) -> Option<u32> {
        let at = replica.clock.uptime(now);
        let live = replica.is_live(elector);
        let state = self.electors.entry(elector).or_insert(ElectorState::new(now));
        if state.due_at > now || !live {
            return None;
        }
        self.last_nonce = self.last_nonce.wrapping_add(1);
        let nonce = self.last_nonce;
        state.due_at = now + if urgent { REPLY_TIMEOUT } else { interval };
        state.sent = now;
        state.asked = Some(RenewalRequest { nonce, at, owned: owned.to_vec() });
        Some(nonce)
    }

    /// Brings the next renewals forward if the lease is incomplete. Called when the ring has changed, since electors
    /// may now acknowledge more.
    pub(crate) fn renew_soon(&mut self, replica: &Replica, takeover: &TakeoverConsensus, now: Instant) {
        if self.is_leased(replica, takeover, now) {
            return;
        }
        for state in self.electors.values_mut() {
            state.due_at = state.due_at.min(now.max(state.sent + MIN_LEASE_RENEWAL_INTERVAL));
        }
    }

    /// Brings the next renewal with one elector forward if the lease is incomplete. Called when the elector is sent our
    /// ring, since it may then acknowledge more.
    pub(crate) fn renew_soon_with(
        &mut self,
        replica: &Replica,
        takeover: &TakeoverConsensus,
        elector: PeerName,
        now: Instant,
    ) {
        if self.is_leased(replica, takeover, now) {
            return;
        }
        if let Some(state) = self.electors.get_mut(&elector) {
            state.due_at = state.due_at.min(now.max(state.sent + state.backoff.next_pause()));
        }
    }

    pub(crate) fn handle_acked(
        &mut self,
        replica: &mut Replica,
        released: &ReleasedAddresses,
        from: PeerName,
        nonce: u32,
        wants_addresses: bool,
    ) {
        let Some(state) = self.electors.get_mut(&from) else {
            return;
        };
        if let Some(asked) = state.asked.take_if(|asked| asked.nonce == nonce) {
            state.acked = Some(asked);
            state.refused = false;
            state.backoff.reset();
            // The next request may have been scheduled early; now the usual interval is enough.
            if let Some(ring) = &replica.ring {
                let interval = renewal_interval(replica.config.times, ring, replica.metered.contains(&from));
                state.due_at = state.due_at.max(state.sent + interval);
            }
        }

        if !wants_addresses {
            return;
        }
        if let Some(ring) = replica.ring.as_ref().map(Ring::id) {
            let addrs = reported(released.in_use(replica));
            let message = ElectorMessage::Used { mark: address_hash(&addrs), addrs };
            replica.send(from, &Message::Elector { ring, message });
        }
    }

    pub(crate) fn handle_refused(&mut self, from: PeerName, nonce: u32) {
        if let Some(state) = self.electors.get_mut(&from)
            && state.asked.as_ref().is_some_and(|asked| asked.nonce == nonce)
        {
            state.refused = true;
        }
    }

    /// Returns the time at which [`Self::ask_electors`] is next due.
    pub(crate) fn deadline(&self, replica: &Replica) -> Option<Instant> {
        self.electors.iter().filter(|(peer, _)| replica.is_live(**peer)).map(|(_, state)| state.due_at).min()
    }
}

/// Returns the interval between renewals with an elector while we have a lease.
fn renewal_interval(times: LeaseTimes, ring: &Ring, is_metered: bool) -> Duration {
    let owners = u32::try_from(ring.owners().len()).unwrap_or(u32::MAX);
    let minimum = if is_metered { times.ack.saturating_mul(METERED_RENEWAL_SLOWDOWN) } else { times.ack };
    let interval = minimum.max(times.ack.saturating_mul(owners) / MAX_OWNERS_AT_FULL_RENEWAL_RATE);
    interval.min(times.lease / 4).max(times.ack)
}

/// Returns the addresses in use that are reported to electors: as many as fit a message.
fn reported(in_use: BTreeSet<Addr>) -> Vec<Addr> {
    in_use.into_iter().take(MAX_ADDRS_PER_MESSAGE).collect()
}

/// Returns a hash of the reported addresses, which is 0 only if there are none.
fn address_hash(addrs: &[Addr]) -> u64 {
    if addrs.is_empty() {
        return 0;
    }
    let hash = addrs.iter().fold(Fnv::new(), |hash, addr| hash.write_addr(*addr));
    // The upper half is mixed better.
    ((hash.finish() >> 64) as u64).max(1)
}

/// Returns the parts of `own` that overlap none of `others`.
fn without(mut own: Vec<Span>, others: &[Span]) -> Vec<Span> {
    for other in others {
        let mut remaining = Vec::new();
        for span in own {
            let before = Span { end: other.start.max(span.start).min(span.end), ..span };
            let after = Span { start: other.end.min(span.end).max(span.start), ..span };
            remaining.extend([before, after].into_iter().filter(|part| !part.is_empty()));
        }
        own = remaining;
    }
    own
}

/// Returns the parts of `own` that at least `count` of the lists cover.
fn in_at_least(count: usize, lists: &[&[Span]], own: &[Span]) -> Vec<Span> {
    let boundaries: BTreeSet<Position> =
        lists.iter().copied().flatten().chain(own).flat_map(|span| [span.start, span.end]).collect();
    let mut parts = Vec::new();
    for (&start, &end) in boundaries.iter().zip(boundaries.iter().skip(1)) {
        let part = Span { start, end };
        let covering_lists = lists.iter().filter(|list| covers(list, part)).count();
        if covering_lists >= count && covers(own, part) {
            parts.push(part);
        }
    }
    // Adjacent ranges are joined in `own` too.
    Span::coalesce(parts)
}

/// Returns whether one of the spans contains all of `part`.
fn covers(spans: &[Span], part: Span) -> bool {
    spans.iter().any(|span| span.start <= part.start && part.end <= span.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: Position, end: Position) -> Span {
        Span { start, end }
    }

    #[test]
    fn subtracting_ranges_removes_only_the_overlap() {
        let own = vec![span(0, 10), span(20, 30)];
        assert_eq!(without(own.clone(), &[]), own);
        assert_eq!(without(own.clone(), &[span(10, 20), span(30, 40)]), own);
        assert_eq!(without(own.clone(), &[span(5, 25)]), [span(0, 5), span(25, 30)]);
        assert_eq!(without(own.clone(), &[span(2, 4)]), [span(0, 2), span(4, 10), span(20, 30)]);
        assert_eq!(without(own.clone(), &[span(0, 10), span(29, 40)]), [span(20, 29)]);
    }

    #[test]
    fn only_ranges_acknowledged_by_enough_electors_are_usable() {
        let own = [span(0, 10), span(20, 30)];
        let a = [span(0, 10)];
        let b = [span(5, 25)];
        let lists: [&[Span]; 2] = [&a, &b];
        assert_eq!(in_at_least(1, &lists, &own), [span(0, 10), span(20, 25)]);
        assert_eq!(in_at_least(2, &lists, &own), [span(5, 10)]);
        assert_eq!(in_at_least(3, &lists, &own), []);
        assert_eq!(in_at_least(1, &[&own], &own), own);
    }
}
