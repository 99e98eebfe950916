//! Our lease on what we own, which the electors renew.
//!
//! An owner regularly asks all electors to *acknowledge* what it owns. An elector does so if its ring agrees on
//! that and on the electors. A *blocking set* has an elector in common with every majority. So as long as its
//! acknowledgements are fresh, no majority can have taken over what they are for: it would have had to wait
//! until they expire. We allocate, claim and grant only inside of that; see `docs/internals/ipam-protocol.md`.
//!
//! Acknowledgements are never saved. A peer asks again after a start, so one that was restored from an old disk
//! first learns what it has granted since. Only a successor in a handover gets them, since it has the very same ring.
//!
//! Invariant: an acknowledgement counts from when we asked for it, not from when it came.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_wire::{Backoff, PeerName};

use crate::addr::{Addr, Position, Span, Subnet};
use crate::allocator::replica::Replica;
use crate::allocator::reuse_without_lease::Returning;
use crate::allocator::takeover::TakeoverConsensus;
use crate::decision::Decision;
use crate::digest::{Digest, Fnv};
use crate::event::Init;
use crate::lease_rules::{Rule, Times};
use crate::message::{ElectorMessage, MAX_ADDRS, Message, RenewLease};
use crate::ring::{Ring, blocking};
use crate::sync::REPLY_TIMEOUT;

/// The shortest time between two renewals with the same elector after our ring has changed.
const MIN_RENEW_INTERVAL: Duration = Duration::from_millis(100);
/// With more owners than this, each renews less often, so that the load on an elector stays the same.
const OWNERS_AT_FULL_PACE: u32 = 10;
/// How many times less often an acknowledged lease is renewed over a metered link.
const METERED_SLOWDOWN: u32 = 12;

/// Our lease: what each elector has acknowledged.
#[derive(Debug, Clone, Default)]
pub(crate) struct Lease {
    electors: BTreeMap<PeerName, Elector>,
    nonces: u32,
    /// The ring that `electors` is up to date with.
    of: Option<Digest>,
}

#[derive(Debug, Clone)]
struct Elector {
    again: Instant,
    sent: Instant,
    asked: Option<Asked>,
    acked: Option<Asked>,
    refused: bool,
    /// How soon it is asked again after it was sent our ring.
    wait: Backoff,
}

/// One renewal: what we owned when we asked.
#[derive(Debug, Clone)]
struct Asked {
    nonce: u32,
    /// Our uptime then.
    at: Duration,
    owned: Vec<Span>,
}

/// An elector's last acknowledgement, in a handover.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HandedLease {
    pub(crate) pool: Subnet,
    elector: PeerName,
    at: Duration,
    owned: Vec<(Addr, Addr)>,
}

impl Elector {
    fn new(now: Instant) -> Self {
        Self {
            again: now,
            sent: now,
            asked: None,
            acked: None,
            refused: false,
            wait: Backoff::doubling(MIN_RENEW_INTERVAL, REPLY_TIMEOUT),
        }
    }
}

impl Lease {
    /// Counts what a predecessor was acknowledged.
    pub(crate) fn resume(&mut self, handed: &HandedLease, now: Instant) {
        let owned = handed.owned.iter().map(|(first, last)| Span::between(*first, *last));
        let elector = self.electors.entry(handed.elector).or_insert(Elector::new(now));
        elector.acked = Some(Asked { nonce: 0, at: handed.at, owned: owned.collect() });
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

    /// The ring was replaced: earlier acknowledgements are void.
    pub(crate) fn clear(&mut self) {
        self.electors.clear();
        self.of = None;
    }

    /// The parts of our ranges that we have a lease on.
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
            let barred = takeover.decisions_under_way().flat_map(Decision::ranges);
            own = without(own, &barred.collect::<Vec<_>>());
        }
        let electors = ring.electorate().electors();
        let others = blocking(electors.len()) - usize::from(takeover.counts_itself(replica, &electors));
        if others == 0 || !replica.config.rules.is_enforced(Rule::Lease) {
            return own;
        }
        let mut acked: Vec<&[Span]> = Vec::new();
        for elector in electors.into_iter().filter(|elector| *elector != us) {
            if replica.listing.guarantors.contains(&elector) {
                acked.push(&own);
            } else if let Some(asked) = self.fresh(replica, elector, uptime) {
                acked.push(&asked.owned);
            }
        }
        if !replica.config.rules.is_enforced(Rule::Knowledge) && acked.len() >= others {
            return own;
        }
        in_at_least(others, &acked, &own)
    }

    /// Whether we have a lease on all that we own.
    pub(crate) fn is_leased(&self, replica: &Replica, takeover: &TakeoverConsensus, now: Instant) -> bool {
        let owned = replica.ring.as_ref().map(|ring| ring.owned_by(replica.config.us));
        owned.is_none_or(|owned| owned == self.usable(replica, takeover, now))
    }

    fn fresh(&self, replica: &Replica, elector: PeerName, uptime: Duration) -> Option<&Asked> {
        let acked = self.electors.get(&elector)?.acked.as_ref()?;
        let age = uptime.saturating_sub(acked.at);
        (age < replica.config.times.lease).then_some(acked)
    }

    /// Whether the last acknowledgement of an elector is still valid.
    pub(crate) fn has_renewed(&self, replica: &Replica, elector: PeerName, now: Instant) -> bool {
        self.fresh(replica, elector, replica.clock.uptime(now)).is_some()
    }

    /// How old the last request is that an elector acknowledged.
    pub(crate) fn acked_age(&self, replica: &Replica, elector: PeerName, now: Instant) -> Option<Duration> {
        let acked = self.electors.get(&elector)?.acked.as_ref()?;
        Some(replica.clock.uptime(now).saturating_sub(acked.at))
    }

    /// Whether an elector has refused since it last acknowledged.
    pub(crate) fn is_refused_by(&self, elector: PeerName) -> bool {
        self.electors.get(&elector).is_some_and(|e| e.refused)
    }

    /// Asks the electors that are due.
    pub(crate) fn ask_electors(
        &mut self,
        replica: &mut Replica,
        takeover: &TakeoverConsensus,
        returning: &Returning,
        now: Instant,
    ) {
        let us = replica.config.us;
        let mut asked = self.electors.iter();
        let due = asked.any(|(peer, state)| state.again <= now && replica.is_live(*peer));
        let changed = self.of != Some(replica.digest);
        let Some(ring) = replica.ring.as_ref().filter(|_| due || changed) else {
            return;
        };
        self.of = Some(replica.digest);
        let electors = ring.electorate().electors();
        let owned = ring.owned_by(us);
        let id = ring.id();
        let digest = ring.digest_of_part(us);
        let needs_lease = !owned.is_empty() || electors.contains(&us);
        let usual_pace = pace(replica.config.times, ring, false);
        let others: BTreeSet<_> = electors.into_iter().filter(|e| needs_lease && *e != us).collect();
        self.electors.retain(|peer, _| others.contains(peer));
        if others.is_empty() {
            return;
        }
        let urgent = !self.is_leased(replica, takeover, now);
        let mark = mark(&reported(returning.in_use(replica)));
        for elector in others {
            let Some(nonce) = self.next_question(replica, elector, &owned, urgent, usual_pace, now) else {
                continue;
            };
            let renewal =
                RenewLease { nonce, digest, urgent, willing: !matches!(replica.config.init, Init::Observer), mark };
            let (ring, message) = (id, ElectorMessage::RenewLease { renewal });
            replica.send(elector, &Message::Elector { ring, message });
        }
    }

    /// Notes that an elector is asked now. Returns the nonce, or `None` if it is not due.
    fn next_question(
        &mut self,
        replica: &Replica,
        elector: PeerName,
        owned: &[Span],
        urgent: bool,
        pace: Duration,
        now: Instant,
    ) -> Option<u32> {
        let at = replica.clock.uptime(now);
        let live = replica.is_live(elector);
        let state = self.electors.entry(elector).or_insert(Elector::new(now));
        if state.again > now || !live {
            return None;
        }
        self.nonces = self.nonces.wrapping_add(1);
        let nonce = self.nonces;
        state.again = now + if urgent { REPLY_TIMEOUT } else { pace };
        state.sent = now;
        let owned = owned.to_vec();
        state.asked = Some(Asked { nonce, at, owned });
        Some(nonce)
    }

    /// The ring changed, so electors may acknowledge what they did not before.
    pub(crate) fn renew_soon(&mut self, replica: &Replica, takeover: &TakeoverConsensus, now: Instant) {
        if self.is_leased(replica, takeover, now) {
            return;
        }
        for state in self.electors.values_mut() {
            state.again = state.again.min(now.max(state.sent + MIN_RENEW_INTERVAL));
        }
    }

    /// An elector is sent our ring, so it may acknowledge what it did not before.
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
            state.again = state.again.min(now.max(state.sent + state.wait.next_pause()));
        }
    }

    pub(crate) fn handle_acked(
        &mut self,
        replica: &mut Replica,
        returning: &Returning,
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
            state.wait.reset();
            // It may have been asked early; now the usual pace is enough.
            if let Some(ring) = &replica.ring {
                let pace = pace(replica.config.times, ring, replica.metered.contains(&from));
                state.again = state.again.max(state.sent + pace);
            }
        }
        if let Some(ring) = replica.ring.as_ref().filter(|_| wants_addresses).map(Ring::id) {
            let addrs = reported(returning.in_use(replica));
            let message = ElectorMessage::Used { mark: mark(&addrs), addrs };
            replica.send(from, &Message::Elector { ring, message });
        }
    }

    pub(crate) fn handle_refused(&mut self, from: PeerName, nonce: u32) {
        if let Some(state) = self.electors.get_mut(&from) {
            if state.asked.as_ref().is_some_and(|a| a.nonce == nonce) {
                state.refused = true;
            }
        }
    }

    /// When [`Self::ask_electors`] has something to do again.
    pub(crate) fn deadline(&self, replica: &Replica) -> Option<Instant> {
        self.electors.iter().filter(|(peer, _)| replica.is_live(**peer)).map(|(_, state)| state.again).min()
    }
}

/// How often an elector is asked while we have a lease.
fn pace(times: Times, ring: &Ring, is_metered: bool) -> Duration {
    let owners = u32::try_from(ring.owners().len()).unwrap_or(u32::MAX);
    let least = if is_metered { times.ack.saturating_mul(METERED_SLOWDOWN) } else { times.ack };
    let pace = least.max(times.ack.saturating_mul(owners) / OWNERS_AT_FULL_PACE);
    pace.min(times.lease / 4).max(times.ack)
}

/// The addresses in use that electors are told of: as many as fit a message.
fn reported(in_use: BTreeSet<Addr>) -> Vec<Addr> {
    in_use.into_iter().take(MAX_ADDRS).collect()
}

/// A hash of the reported addresses; 0 only if there are none.
fn mark(addrs: &[Addr]) -> u64 {
    if addrs.is_empty() {
        return 0;
    }
    let hash = addrs.iter().fold(Fnv::new(), |hash, addr| hash.write_addr(*addr));
    // The upper half is mixed better.
    ((hash.finish() >> 64) as u64).max(1)
}

/// The parts of `own` that are in none of the others.
fn without(own: Vec<Span>, others: &[Span]) -> Vec<Span> {
    others.iter().fold(own, |own, other| {
        own.into_iter()
            .flat_map(|span| {
                let before = Span { end: span.end.min(other.start.max(span.start)), ..span };
                let after = Span { start: span.start.max(other.end.min(span.end)), ..span };
                [before, after]
            })
            .filter(|span| !span.is_empty())
            .collect()
    })
}

/// The parts of `own` that are in at least so many of the lists.
fn in_at_least(count: usize, lists: &[&[Span]], own: &[Span]) -> Vec<Span> {
    let ends = |span: &Span| [span.start, span.end];
    let points: BTreeSet<Position> = lists.iter().flat_map(|list| list.iter()).chain(own).flat_map(ends).collect();
    let mut parts = Vec::new();
    for (start, end) in points.iter().zip(points.iter().skip(1)) {
        let (start, end) = (*start, *end);
        let inside = |span: &Span| span.start <= start && end <= span.end;
        let known = lists.iter().filter(|list| list.iter().any(inside)).count();
        if known >= count && own.iter().any(inside) {
            parts.push(Span { start, end });
        }
    }
    // Adjacent ranges are joined in `own` too.
    Span::coalesce(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: Position, end: Position) -> Span {
        Span { start, end }
    }

    #[test]
    fn what_is_barred_is_cut_out_and_all_else_stays() {
        let own = || vec![span(0, 10), span(20, 30)];
        let cut = |barred: &[Span]| without(own(), barred);
        assert_eq!(cut(&[]), own());
        assert_eq!(cut(&[span(10, 20), span(30, 40)]), own());
        assert_eq!(cut(&[span(5, 25)]), [span(0, 5), span(25, 30)]);
        assert_eq!(cut(&[span(2, 4)]), [span(0, 2), span(4, 10), span(20, 30)]);
        assert_eq!(cut(&[span(0, 10), span(29, 40)]), [span(20, 29)]);
    }

    #[test]
    fn only_what_enough_know_of_is_usable() {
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
