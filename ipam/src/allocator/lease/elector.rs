//! Leases from the side of an elector: who renewed when, and whether we acknowledge.
//!
//! All times are by the uptime of this host and are not saved. After a start and after a change of the
//! electors, all peers count as having renewed just then, because others may have acknowledged them before
//! without our knowing.
//!
//! Invariant: we never acknowledge what a decision may take away if we were asked to vote for it and do not
//! know the outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::addr::Addr;
use crate::allocator::Allocator;
use crate::decision::Decision;
use crate::lease_rules::Rule;
use crate::message::{ElectorMessage, Message, RenewLease};
use crate::ring::{MAX_FOUNDERS, Ring, RingId};

/// The most addresses remembered as in use at other peers. Any beyond them are not quarantined after a
/// takeover.
const MAX_USED: usize = 262_144;

/// What this elector knows of other peers' leases.
#[derive(Debug, Clone, Default)]
pub(crate) struct Renewals {
    /// The uptime at which all peers count as having renewed.
    since: Duration,
    /// The ring and electors that `since` is for.
    of: Option<(RingId, BTreeSet<PeerName>)>,
    by_peer: BTreeMap<PeerName, Renewal>,
    pub(crate) opposed: Option<Opposed>,
}

/// A decision that we withhold our vote from, because it takes over a peer that is alive.
#[derive(Debug, Clone)]
pub(crate) struct Opposed {
    pub(crate) decision: Decision,
    /// Our uptime when we were first asked.
    pub(crate) since: Duration,
}

#[derive(Debug, Clone)]
struct Renewal {
    /// When it began to renew without a gap.
    first: Duration,
    last: Duration,
    willing: bool,
    mark: u64,
    used: Vec<Addr>,
}

impl Allocator {
    /// The ring was replaced or restored. If it is another one or has other electors, the silence of all peers
    /// is counted anew.
    pub(crate) fn review_electorate(&mut self, now: Instant) {
        let Some(ring) = &self.ring else {
            return;
        };
        let (id, electors) = (ring.id(), ring.electorate().electors());
        let next_decision = ring.electorate().next_decision();
        let before = self.renewals.of.as_ref();
        let other_ring = before.is_none_or(|(of, _)| *of != id);
        let changed = before.is_none_or(|(_, known)| *known != electors);
        if other_ring {
            self.renewals.by_peer.clear();
            self.lease.clear();
        }
        if (other_ring || changed) && self.config.rules.is_enforced(Rule::Recount) {
            self.renewals.since = self.clock.uptime(now);
        }
        self.renewals.of = Some((id, electors));
        if self.takeover.begin(id, next_decision) {
            self.renewals.opposed = None;
            self.dirty();
        }
        self.renew_soon(now);
    }

    /// How long a peer has not asked us.
    pub(crate) fn silence(&self, peer: PeerName, now: Instant) -> Duration {
        let renewed = self.renewals.by_peer.get(&peer).map(|record| record.last);
        let last = renewed.unwrap_or_default().max(self.renewals.since);
        self.clock.uptime(now).saturating_sub(last)
    }

    /// How much longer a peer must be silent before its space may be taken over.
    pub(crate) fn until_takeover(&self, peer: PeerName, now: Instant) -> Duration {
        let silence = self.silence(peer, now);
        self.config.times.takeover.saturating_sub(silence)
    }

    /// A peer renews its lease.
    pub(crate) fn handle_renewal(&mut self, from: PeerName, id: RingId, renewal: RenewLease, now: Instant) {
        let Some(ring) = self.ring_with(id) else {
            return self.send_ring(from, 0);
        };
        if renewal.digest != ring.digest_of_part(from) {
            if renewal.urgent {
                self.send_ring(from, 0);
            }
            return;
        }
        if !ring.electorate().electors().contains(&self.config.us) {
            return; // the asker has the same electors, so it knows that
        }
        let nonce = renewal.nonce;
        let message = if self.may_acknowledge(from, ring) {
            let wants_addresses = self.note_renewal(from, renewal, now);
            ElectorMessage::Acked { nonce, wants_addresses }
        } else {
            ElectorMessage::Refused { nonce }
        };
        self.send(from, &Message::Elector { ring: id, message });
    }

    fn may_acknowledge(&self, from: PeerName, ring: &Ring) -> bool {
        let rules = self.config.rules;
        let electors_stay = self.takeover.electors_stay(&ring.electorate().electors());
        if !electors_stay && rules.is_enforced(Rule::Outcome) {
            return false;
        }
        if !rules.is_enforced(Rule::Refusal) {
            return true;
        }
        let owned = ring.owned_by(from);
        let mut decisions = self.decisions_under_way();
        !decisions.any(|decision| decision.concerns(from, &owned))
    }

    /// The decisions that we voted for or oppose, and whose outcome we do not know.
    pub(crate) fn decisions_under_way(&self) -> impl Iterator<Item = &Decision> {
        self.renewals.opposed.iter().map(|opposed| &opposed.decision).chain(self.takeover.accepted())
    }

    /// Records a renewal; returns whether the peer should report the addresses it has in use.
    fn note_renewal(&mut self, from: PeerName, renewal: RenewLease, now: Instant) -> bool {
        let last = self.clock.uptime(now);
        let gap = self.config.times.probation;
        let renewals = &mut self.renewals;
        if renewals.by_peer.len() >= MAX_FOUNDERS && !renewals.by_peer.contains_key(&from) {
            return false; // it counts as having renewed at `since`
        }
        let record = renewals.by_peer.entry(from).or_insert(Renewal {
            first: last,
            last,
            willing: renewal.willing,
            mark: 0,
            used: Vec::new(),
        });
        if last.saturating_sub(record.last) > gap {
            record.first = last;
        }
        record.last = last;
        record.willing = renewal.willing;
        record.mark != renewal.mark
    }

    pub(crate) fn handle_used(&mut self, from: PeerName, id: RingId, mark: u64, addrs: Vec<Addr>) {
        if !self.has_ring(id) {
            return;
        }
        let others = self.renewals.by_peer.iter().filter(|(peer, _)| **peer != from);
        let known: usize = others.map(|(_, record)| record.used.len()).sum();
        if let Some(record) = self.renewals.by_peer.get_mut(&from) {
            record.mark = mark;
            record.used = if known + addrs.len() <= MAX_USED { addrs } else { Vec::new() };
        }
    }

    /// The addresses that peers had in use when they last told us.
    pub(crate) fn used_by(&self, peers: &BTreeSet<PeerName>) -> BTreeSet<Addr> {
        peers
            .iter()
            .filter_map(|peer| self.renewals.by_peer.get(peer))
            .flat_map(|record| &record.used)
            .copied()
            .collect()
    }

    /// A peer that can become an elector: it owns something, is within reach, and has renewed its lease all
    /// through the probation.
    pub(crate) fn candidate(&self, ring: &Ring, now: Instant) -> Option<PeerName> {
        let electors = ring.electorate().electors();
        let owners = ring.owners();
        let uptime = self.clock.uptime(now);
        let probation = self.config.times.probation;
        self.renewals
            .by_peer
            .iter()
            .filter(|(peer, record)| {
                let lasting =
                    uptime.saturating_sub(record.first) >= probation && uptime.saturating_sub(record.last) < probation;
                let able = self.is_live(**peer) && owners.contains_key(*peer);
                record.willing && lasting && able && !electors.contains(*peer)
            })
            .map(|(peer, _)| *peer)
            .next()
    }

    /// When the next peer out of reach will have been silent for long enough to be taken over.
    pub(crate) fn next_silence(&self, ring: &Ring, now: Instant) -> Option<Instant> {
        let missing = self.missing(ring).into_iter();
        missing.map(|peer| self.until_takeover(peer, now)).filter(|left| !left.is_zero()).min().map(|left| now + left)
    }

    /// Owners and electors out of reach.
    pub(crate) fn missing(&self, ring: &Ring) -> BTreeSet<PeerName> {
        let mut peers: BTreeSet<_> = ring.owners().into_keys().collect();
        peers.extend(ring.electorate().electors());
        peers.retain(|peer| *peer != self.config.us && !self.is_live(*peer));
        peers
    }
}
