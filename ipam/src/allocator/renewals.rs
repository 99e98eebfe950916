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
use crate::allocator::replica::Replica;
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

impl Renewals {
    /// The ring was replaced or restored. If it is another one or has other electors, the silence of all peers
    /// is counted anew. Returns whether it is another one.
    pub(crate) fn follow_ring(&mut self, replica: &Replica, ring: &Ring, now: Instant) -> bool {
        let electors = ring.electorate().electors();
        let other_ring = self.of.as_ref().is_none_or(|(of, _)| *of != ring.id());
        let changed = self.of.as_ref().is_none_or(|(_, known)| *known != electors);
        if other_ring {
            self.by_peer.clear();
        }
        if (other_ring || changed) && replica.config.rules.is_enforced(Rule::Recount) {
            self.since = replica.clock.uptime(now);
        }
        self.of = Some((ring.id(), electors));
        other_ring
    }

    /// How long a peer has not asked us.
    pub(crate) fn silence(&self, replica: &Replica, peer: PeerName, now: Instant) -> Duration {
        let renewed = self.by_peer.get(&peer).map(|record| record.last);
        let last = renewed.unwrap_or_default().max(self.since);
        replica.clock.uptime(now).saturating_sub(last)
    }

    /// How much longer a peer must be silent before its space may be taken over.
    pub(crate) fn until_takeover(&self, replica: &Replica, peer: PeerName, now: Instant) -> Duration {
        let silence = self.silence(replica, peer, now);
        replica.config.times.takeover.saturating_sub(silence)
    }

    /// A peer renews its lease. It is refused unless the decisions under way allow us to acknowledge it.
    pub(crate) fn handle_renewal(
        &mut self,
        replica: &mut Replica,
        from: PeerName,
        id: RingId,
        renewal: RenewLease,
        may_acknowledge: bool,
        now: Instant,
    ) {
        let Some(ring) = replica.ring_with(id) else {
            return replica.send_ring(from, 0);
        };
        if renewal.digest != ring.digest_of_part(from) {
            if renewal.urgent {
                replica.send_ring(from, 0);
            }
            return;
        }
        if !ring.electorate().electors().contains(&replica.config.us) {
            return; // the asker has the same electors, so it knows that
        }
        let nonce = renewal.nonce;
        let message = if may_acknowledge {
            let wants_addresses = self.note_renewal(replica, from, renewal, now);
            ElectorMessage::Acked { nonce, wants_addresses }
        } else {
            ElectorMessage::Refused { nonce }
        };
        replica.send(from, &Message::Elector { ring: id, message });
    }

    /// Records a renewal; returns whether the peer should report the addresses it has in use.
    fn note_renewal(&mut self, replica: &Replica, from: PeerName, renewal: RenewLease, now: Instant) -> bool {
        let last = replica.clock.uptime(now);
        let gap = replica.config.times.probation;
        if self.by_peer.len() >= MAX_FOUNDERS && !self.by_peer.contains_key(&from) {
            return false; // it counts as having renewed at `since`
        }
        let record = self.by_peer.entry(from).or_insert(Renewal {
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

    pub(crate) fn handle_used(&mut self, replica: &Replica, from: PeerName, id: RingId, mark: u64, addrs: Vec<Addr>) {
        if !replica.has_ring(id) {
            return;
        }
        let others = self.by_peer.iter().filter(|(peer, _)| **peer != from);
        let known: usize = others.map(|(_, record)| record.used.len()).sum();
        if let Some(record) = self.by_peer.get_mut(&from) {
            record.mark = mark;
            record.used = if known + addrs.len() <= MAX_USED { addrs } else { Vec::new() };
        }
    }

    /// The addresses that peers had in use when they last told us.
    pub(crate) fn used_by(&self, peers: &BTreeSet<PeerName>) -> BTreeSet<Addr> {
        peers.iter().filter_map(|peer| self.by_peer.get(peer)).flat_map(|record| &record.used).copied().collect()
    }

    /// A peer that can become an elector: it owns something, is within reach, and has renewed its lease all
    /// through the probation.
    pub(crate) fn candidate(&self, replica: &Replica, ring: &Ring, now: Instant) -> Option<PeerName> {
        let electors = ring.electorate().electors();
        let owners = ring.owners();
        let uptime = replica.clock.uptime(now);
        let probation = replica.config.times.probation;
        self.by_peer
            .iter()
            .filter(|(peer, record)| {
                let lasting =
                    uptime.saturating_sub(record.first) >= probation && uptime.saturating_sub(record.last) < probation;
                let able = replica.is_live(**peer) && owners.contains_key(*peer);
                record.willing && lasting && able && !electors.contains(*peer)
            })
            .map(|(peer, _)| *peer)
            .next()
    }

    /// When the next peer out of reach will have been silent for long enough to be taken over.
    pub(crate) fn next_silence(&self, replica: &Replica, now: Instant) -> Option<Instant> {
        let missing = replica.missing(replica.ring.as_ref()?).into_iter();
        missing
            .map(|peer| self.until_takeover(replica, peer, now))
            .filter(|left| !left.is_zero())
            .min()
            .map(|left| now + left)
    }
}
