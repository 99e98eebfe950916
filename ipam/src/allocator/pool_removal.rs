//! Removes a pool that nobody needs any more.
//!
//! Pools are added for networks that come and go, and every peer takes part in each. So all reachable peers remove a
//! pool together. A peer that has not needed it for a day asks the others. If none of them needs it, the peer announces
//! the removal. A peer that needs the pool by then sends its ring to all, and they have the pool again, as when an
//! absent peer returns.
//!
//! A peer *needs* a pool that is configured, and one in which a container here has an address, waits for one,
//! or may return for one.
//!
//! ```text
//!  Sync, nonce MAY_REMOVE or MAY_REMOVE_NOW -> Same: it may be removed | Ring: it is needed, or was recently
//!  Sync, nonce REMOVED                      -> (nothing)               | Ring, nonce REMOVED, to every peer
//! ```
//!
//! The `Sync` messages of this protocol carry a digest that no ring has.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::addr::Subnet;
use crate::allocator::replica::Replica;
use crate::digest::Digest;
use crate::message::Message;

/// The time after its last use at which a pool is removed. A day lets a network be recreated without a new bootstrap.
const UNUSED_POOL_LIFETIME: Duration = Duration::from_hours(24);
/// The shorter time after which an unused pool is removed if it has no ring, or while there are many pools.
const SHORT_UNUSED_POOL_LIFETIME: Duration = Duration::from_mins(10);
/// The time that the other peers have to answer a removal request. A peer that stays silent prevents the removal.
const POOL_REMOVAL_REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before a removal is proposed again after a peer needed the pool or did not answer.
const POOL_REMOVAL_RETRY_DELAY: Duration = Duration::from_hours(1);

/// The nonce that asks whether a pool may be removed because it has long been unused.
const MAY_REMOVE: u32 = u32::MAX;
/// The nonce that asks whether a pool may be removed at once.
const MAY_REMOVE_NOW: u32 = u32::MAX - 1;
/// The nonce that announces that the sender has removed a pool.
const REMOVED: u32 = u32::MAX - 2;
/// A digest that matches no ring, so that a router without pool removal answers with its ring and not with `Same`.
const UNMATCHABLE_DIGEST: Digest = Digest(u128::MAX);

/// This peer's state in the protocol that removes an unused pool.
#[derive(Debug, Clone, Default)]
pub(crate) struct PoolRemoval {
    /// True if the pool may be removed, because it is not configured.
    pub(crate) is_allowed: bool,
    /// True if this peer has many pools, so that unused ones are removed sooner.
    pub(crate) is_crowded: bool,
    /// True if an operator has requested the removal.
    is_requested: bool,
    /// True if this host has needed the pool at some time.
    was_needed: bool,
    /// The time since which this host has not needed the pool.
    unused_since: Option<Instant>,
    /// The peers that have yet to answer our removal request, and their deadline.
    asked: Option<(BTreeSet<PeerName>, Instant)>,
    /// The earliest time for another removal request.
    retry_at: Option<Instant>,
    /// The peer that needed the pool when we last asked.
    needed_by: Option<PeerName>,
    /// The time at which the peers agreed to remove the pool.
    agreed_at: Option<Instant>,
}

/// The reasons, apart from held addresses, for which this host may need a pool.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PoolDemand {
    /// True if requests for addresses are waiting.
    pub(crate) has_requests: bool,
    /// True if restarting containers may still ask for addresses that they released.
    pub(crate) has_released_addresses: bool,
}

impl PoolRemoval {
    /// Returns the time at which the peers agreed to remove the pool, unless it is needed again.
    pub(crate) fn removal_agreed_at(&self, replica: &Replica, demand: PoolDemand) -> Option<Instant> {
        if self.is_needed(replica, demand) { None } else { self.agreed_at }
    }

    /// Records an operator's request to remove the pool, so that the other peers are asked at once.
    pub(crate) fn request_now(&mut self) {
        self.is_requested = true;
        self.retry_at = None;
        self.needed_by = None;
    }

    /// Returns whether an operator's removal is under way, or the peers have agreed to remove the pool.
    pub(crate) const fn is_under_way(&self) -> bool {
        self.is_requested || self.agreed_at.is_some()
    }

    /// Returns the peer that needed the pool, or did not answer, when we last asked.
    pub(crate) const fn needed_by(&self) -> Option<PeerName> {
        self.needed_by
    }

    fn is_needed(&self, replica: &Replica, demand: PoolDemand) -> bool {
        let may_be_needed_soon =
            demand.has_released_addresses || replica.allocations.quarantines.next_expiry().is_some();
        self.is_in_use(replica, demand) || (may_be_needed_soon && !self.is_under_way())
    }

    fn is_in_use(&self, replica: &Replica, demand: PoolDemand) -> bool {
        !self.is_allowed || replica.allocations.active() > 0 || demand.has_requests
    }

    /// Sends a removal request when one is due, and abandons one that has timed out. A peer that is alone removes the
    /// pool without asking.
    pub(crate) fn step(&mut self, replica: &mut Replica, demand: PoolDemand, now: Instant) {
        if !self.is_allowed {
            return;
        }
        if self.is_needed(replica, demand) {
            *self = Self { is_allowed: true, is_crowded: self.is_crowded, was_needed: true, ..Self::default() };
            return;
        }

        self.unused_since.get_or_insert(now);
        if self.deadline(replica).is_none_or(|at| now < at) {
            return;
        }
        if let Some((waiting, _)) = self.asked.take() {
            // A peer that did not answer is assumed to need the pool.
            self.set_needed_by(waiting.first().copied(), now);
            return;
        }

        let others = replica.live_peers();
        if others.is_empty() {
            self.agreed_at = Some(now);
            return;
        }
        let nonce = if self.is_requested || self.is_crowded { MAY_REMOVE_NOW } else { MAY_REMOVE };
        replica.send_all(&Message::Sync { nonce, digest: UNMATCHABLE_DIGEST });
        self.asked = Some((others, now + POOL_REMOVAL_REPLY_TIMEOUT));
    }

    fn set_needed_by(&mut self, peer: Option<PeerName>, now: Instant) {
        self.asked = None;
        self.is_requested = false;
        self.needed_by = peer;
        self.retry_at = Some(now + POOL_REMOVAL_RETRY_DELAY);
    }

    /// Returns the time at which [`Self::step`] is next due.
    pub(crate) fn deadline(&self, replica: &Replica) -> Option<Instant> {
        if !self.is_allowed || self.agreed_at.is_some() {
            return None;
        }
        let since = self.unused_since?;
        if let Some((_, until)) = &self.asked {
            return Some(*until);
        }

        let wait = if self.is_requested {
            Duration::ZERO
        } else if self.is_crowded || replica.ring.is_none() {
            SHORT_UNUSED_POOL_LIFETIME
        } else {
            UNUSED_POOL_LIFETIME
        };
        Some(since + wait).max(self.retry_at)
    }

    /// Handles a ring request whose nonce concerns the removal of the pool. Returns `false` if the caller must answer
    /// it as an ordinary ring request, as a peer that needs the pool does.
    pub(crate) fn handle_request(
        &mut self,
        replica: &mut Replica,
        demand: PoolDemand,
        from: PeerName,
        nonce: u32,
        now: Instant,
    ) -> bool {
        let may_remove = match nonce {
            MAY_REMOVE => {
                let wait = if self.was_needed {
                    UNUSED_POOL_LIFETIME - POOL_REMOVAL_RETRY_DELAY
                } else {
                    SHORT_UNUSED_POOL_LIFETIME
                };
                let is_expired = self.unused_since.is_some_and(|since| replica.ring.is_none() || since + wait <= now);
                is_expired && !self.is_needed(replica, demand)
            }
            MAY_REMOVE_NOW => !self.is_in_use(replica, demand),
            REMOVED if self.is_in_use(replica, demand) => {
                for peer in replica.live_peers() {
                    replica.send_ring(peer, REMOVED);
                }
                return true;
            }
            REMOVED => {
                self.agreed_at = Some(now);
                return true;
            }
            _ => return false,
        };
        if may_remove {
            replica.send(from, &Message::Same { nonce });
        }
        may_remove
    }

    /// Handles the reply to a removal request: `Same` consents to the removal, and a ring refuses it.
    pub(crate) fn handle_answer(
        &mut self,
        replica: &mut Replica,
        from: PeerName,
        nonce: u32,
        may_remove: bool,
        now: Instant,
    ) {
        let Some((waiting, _)) = &mut self.asked else {
            return;
        };
        if !matches!(nonce, MAY_REMOVE | MAY_REMOVE_NOW) {
            return;
        }
        waiting.remove(&from);
        let have_all_answered = waiting.is_empty();
        if !may_remove {
            self.set_needed_by(Some(from), now);
        } else if have_all_answered {
            self.asked = None;
            self.agreed_at = Some(now);
            replica.send_all(&Message::Sync { nonce: REMOVED, digest: UNMATCHABLE_DIGEST });
        }
    }
}

/// Returns whether a message says that its sender needs a pool that other peers have removed.
pub(crate) fn is_objection(bytes: &[u8], pool: Subnet) -> bool {
    let message = Message::parse(bytes, pool);
    matches!(message, Ok(Message::Ring { nonce: REMOVED, .. }))
}

/// The way to handle a message about a pool that this peer does not have.
#[derive(Debug)]
pub(crate) enum UnknownPoolAction {
    /// The message is for the pool's allocator, so this peer must join the pool.
    Join,
    /// The message needs no reply.
    Ignore,
    /// The message is a removal request, and these bytes are the consent to send back.
    Reply(Vec<u8>),
}

/// Decides how to handle a message about a pool that this peer does not have.
pub(crate) fn unknown_pool_action(bytes: &[u8], pool: Subnet) -> UnknownPoolAction {
    match Message::parse(bytes, pool) {
        Ok(Message::Sync { nonce: nonce @ (MAY_REMOVE | MAY_REMOVE_NOW), .. }) => {
            UnknownPoolAction::Reply(Message::Same { nonce }.emit(pool))
        }
        // `Same` answers a request that we sent before the pool was removed.
        Ok(Message::Sync { nonce: REMOVED, .. } | Message::Same { .. }) => UnknownPoolAction::Ignore,
        Ok(_) | Err(_) => UnknownPoolAction::Join,
    }
}
