//! The elector's side of leases: it records each peer's renewals, and acknowledges or refuses them.
//!
//! All times are measured by the uptime of this host and are not saved. After a start and after a change of the
//! electors, all peers are treated as having just renewed, because other electors may have acknowledged them without
//! our knowledge.
//!
//! Invariant: we never acknowledge ranges that a decision may take away if we were asked to vote for it and do not know
//! the outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::addr::Addr;
use crate::allocator::replica::Replica;
use crate::lease_rules::Rule;
use crate::message::{ElectorMessage, Message, RenewLease};
use crate::ring::{MAX_FOUNDERS, Ring, RingId};

/// The maximum number of addresses that an elector remembers as in use at other peers: 4 MiB of them. Any beyond that
/// are not quarantined after a takeover.
const MAX_REPORTED_ADDRESSES: usize = 262_144;

/// This elector's record of the other peers' lease renewals.
#[derive(Debug, Clone, Default)]
pub(crate) struct Renewals {
    /// The uptime at which all peers are treated as having renewed.
    since: Duration,
    /// The ring and electors that `since` is for.
    ring_and_electors: Option<(RingId, BTreeSet<PeerName>)>,
    by_peer: BTreeMap<PeerName, RenewalRecord>,
}

#[derive(Debug, Clone)]
struct RenewalRecord {
    /// The uptime since which the peer has renewed without a gap.
    first: Duration,
    /// The uptime at the peer's latest renewal.
    last: Duration,
    /// True if the peer is willing to become an elector.
    willing: bool,
    /// The hash of the addresses that the peer last reported as in use.
    mark: u64,
    used: Vec<Addr>,
}

impl Renewals {
    /// Applies a ring that was replaced or restored. If it has another id or other electors, the silence timers of all
    /// peers restart. Returns whether it has another id.
    pub(crate) fn apply_ring(&mut self, replica: &Replica, ring: &Ring, now: Instant) -> bool {
        let electors = ring.electorate().electors();
        let is_other_ring = self.ring_and_electors.as_ref().is_none_or(|(id, _)| *id != ring.id());
        let have_electors_changed = self.ring_and_electors.as_ref().is_none_or(|(_, known)| *known != electors);
        if is_other_ring {
            self.by_peer.clear();
        }
        if (is_other_ring || have_electors_changed) && replica.config.rules.is_enforced(Rule::Recount) {
            self.since = replica.clock.uptime(now);
        }
        self.ring_and_electors = Some((ring.id(), electors));
        is_other_ring
    }

    /// Returns the time since a peer last renewed its lease with us.
    pub(crate) fn silence(&self, replica: &Replica, peer: PeerName, now: Instant) -> Duration {
        let renewed = self.by_peer.get(&peer).map(|record| record.last);
        let last = renewed.unwrap_or_default().max(self.since);
        replica.clock.uptime(now).saturating_sub(last)
    }

    /// Returns how much longer a peer must be silent before its ranges may be taken over.
    pub(crate) fn until_takeover(&self, replica: &Replica, peer: PeerName, now: Instant) -> Duration {
        let silence = self.silence(replica, peer, now);
        replica.config.times.takeover.saturating_sub(silence)
    }

    /// Handles a peer's request to renew its lease. The request is refused unless the decisions under way allow us to
    /// acknowledge it.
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
            replica.send_ring(from, 0);
            return;
        };
        if renewal.digest != ring.digest_of_part(from) {
            if renewal.urgent {
                replica.send_ring(from, 0);
            }
            return;
        }
        if !ring.electorate().electors().contains(&replica.config.us) {
            return; // the sender has the same electors, so it knows that we are not one
        }

        let nonce = renewal.nonce;
        let message = if may_acknowledge {
            let wants_addresses = self.record_renewal(replica, from, renewal, now);
            ElectorMessage::Acked { nonce, wants_addresses }
        } else {
            ElectorMessage::Refused { nonce }
        };
        replica.send(from, &Message::Elector { ring: id, message });
    }

    /// Records a renewal. Returns whether the peer should report the addresses that it has in use.
    fn record_renewal(&mut self, replica: &Replica, from: PeerName, renewal: RenewLease, now: Instant) -> bool {
        let last = replica.clock.uptime(now);
        let max_gap = replica.config.times.probation;
        if self.by_peer.len() >= MAX_FOUNDERS && !self.by_peer.contains_key(&from) {
            return false; // the peer is treated as having renewed at `since`
        }
        let record = self.by_peer.entry(from).or_insert(RenewalRecord {
            first: last,
            last,
            willing: renewal.willing,
            mark: 0,
            used: Vec::new(),
        });
        if last.saturating_sub(record.last) > max_gap {
            record.first = last;
        }
        record.last = last;
        record.willing = renewal.willing;
        record.mark != renewal.mark
    }

    /// Stores a peer's report of the addresses that it has in use.
    pub(crate) fn handle_used(&mut self, replica: &Replica, from: PeerName, id: RingId, mark: u64, addrs: Vec<Addr>) {
        if !replica.has_ring(id) {
            return;
        }
        let others = self.by_peer.iter().filter(|(peer, _)| **peer != from);
        let known: usize = others.map(|(_, record)| record.used.len()).sum();
        if let Some(record) = self.by_peer.get_mut(&from) {
            record.mark = mark;
            record.used = if known + addrs.len() <= MAX_REPORTED_ADDRESSES { addrs } else { Vec::new() };
        }
    }

    /// Returns the addresses that the given peers last reported as in use.
    pub(crate) fn used_by(&self, peers: &BTreeSet<PeerName>) -> BTreeSet<Addr> {
        peers.iter().filter_map(|peer| self.by_peer.get(peer)).flat_map(|record| &record.used).copied().collect()
    }

    /// Returns a peer that can become an elector: it is willing, owns a range, is reachable, and has renewed its lease
    /// throughout the probation.
    pub(crate) fn candidate(&self, replica: &Replica, ring: &Ring, now: Instant) -> Option<PeerName> {
        let electors = ring.electorate().electors();
        let owners = ring.owners();
        let uptime = replica.clock.uptime(now);
        let probation = replica.config.times.probation;
        self.by_peer
            .iter()
            .find(|(peer, record)| {
                let has_passed_probation =
                    uptime.saturating_sub(record.first) >= probation && uptime.saturating_sub(record.last) < probation;
                let is_live_owner = replica.is_live(**peer) && owners.contains_key(*peer);
                record.willing
                    && has_passed_probation
                    && is_live_owner
                    && !electors.contains(*peer)
                    && replica.may_decide(**peer)
            })
            .map(|(peer, _)| *peer)
    }

    /// Returns the time at which the next unreachable peer will have been silent for long enough to be taken over.
    pub(crate) fn next_takeover(&self, replica: &Replica, now: Instant) -> Option<Instant> {
        replica
            .expiring_members(replica.ring.as_ref()?)
            .into_iter()
            .map(|peer| self.until_takeover(replica, peer, now))
            .filter(|left| !left.is_zero())
            .min()
            .map(|left| now + left)
    }
}
