//! Removes a pool that nobody needs any more.
//!
//! Pools are added for networks that come and go, and every peer takes part in each. So all peers within reach
//! remove one together. A peer that has not needed it for a day asks the others. If none of them needs it, the
//! peer tells all to remove it. A peer that needs it by then sends its ring to all, and they have the pool
//! again, as when a peer returns that was away.
//!
//! A peer *needs* a pool that is configured, and one in which a container here has an address, waits for one,
//! or may return for one.
//!
//! ```text
//!  Sync, nonce ASK or ASK_NOW -> Same: it may go | Ring: it is needed here, or not old enough
//!  Sync, nonce FAREWELL       -> (nothing)       | Ring, nonce FAREWELL, to everybody
//! ```
//!
//! These messages ask for a ring that nobody has. So a router that does not know their meaning answers with its
//! own ring, and the pool stays as long as there is such a router.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::addr::Subnet;
use crate::allocator::replica::Replica;
use crate::digest::Digest;
use crate::message::Message;

/// How long a pool stays that nobody needs.
const UNUSED: Duration = Duration::from_secs(24 * 3600);
/// The same for a pool without a ring, and while there are many pools.
const UNUSED_SHORT: Duration = Duration::from_secs(600);
/// How long the others have to answer.
const ANSWERS: Duration = Duration::from_secs(10);
/// When they are asked again after one of them needed the pool.
const REFUSED_RETRY_DELAY: Duration = Duration::from_secs(3600);

/// May this pool be removed? Only if it has not been needed for long.
const ASK: u32 = u32::MAX;
/// May it be removed at once?
const ASK_NOW: u32 = u32::MAX - 1;
/// It is removed here.
const FAREWELL: u32 = u32::MAX - 2;
/// The digest of a ring that nobody has.
const NO_RING: Digest = Digest(u128::MAX);

/// The state of removing a pool.
#[derive(Debug, Clone, Default)]
pub(crate) struct Retiring {
    /// The pool may be removed, because it is not configured.
    pub(crate) allowed: bool,
    /// There are many pools.
    pub(crate) crowded: bool,
    /// An operator asked for the removal.
    ordered: bool,
    /// The pool has been needed here.
    was_needed: bool,
    /// Since when nobody here needs it.
    since: Option<Instant>,
    /// The peers that have not answered, and until when they may.
    asked: Option<(BTreeSet<PeerName>, Instant)>,
    /// When to ask again at the earliest.
    again: Option<Instant>,
    /// The peer that needed the pool when we last asked.
    needed_by: Option<PeerName>,
    /// When the peers agreed to remove the pool.
    gone: Option<Instant>,
}

/// What keeps a pool needed besides the addresses that are held.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Demand {
    /// Requests are waiting.
    pub(crate) has_requests: bool,
    /// Containers may return for addresses that they released.
    pub(crate) has_returning: bool,
}

impl Retiring {
    /// When the peers agreed to remove the pool, unless it is needed again.
    pub(crate) fn gone_since(&self, replica: &Replica, demand: Demand) -> Option<Instant> {
        self.gone.filter(|_| !self.is_needed(replica, demand))
    }

    /// An operator asks for the removal, so the others are asked at once.
    pub(crate) fn order(&mut self) {
        self.ordered = true;
        self.again = None;
        self.needed_by = None;
    }

    /// Whether the pool is about to be removed at once.
    pub(crate) const fn is_going(&self) -> bool {
        self.ordered || self.gone.is_some()
    }

    /// The peer that needed the pool, or did not answer, when we last asked.
    pub(crate) const fn needed_by(&self) -> Option<PeerName> {
        self.needed_by
    }

    fn is_needed(&self, replica: &Replica, demand: Demand) -> bool {
        let soon = demand.has_returning || replica.space.quarantines.next().is_some();
        self.is_in_use(replica, demand) || soon && !self.is_going()
    }

    fn is_in_use(&self, replica: &Replica, demand: Demand) -> bool {
        !self.allowed || replica.space.active() > 0 || demand.has_requests
    }

    /// Asks the others when it is time, and removes the pool when all agreed.
    pub(crate) fn step(&mut self, replica: &mut Replica, demand: Demand, now: Instant) {
        if !self.allowed {
            return;
        }
        if self.is_needed(replica, demand) {
            *self = Self { allowed: true, crowded: self.crowded, was_needed: true, ..Self::default() };
            return;
        }
        self.since.get_or_insert(now);
        if self.deadline(replica).is_none_or(|at| now < at) {
            return;
        }
        if let Some((waiting, _)) = self.asked.take() {
            // Silence is no consent.
            return self.set_needed_by(waiting.first().copied(), now);
        }
        let others = replica.live();
        if others.is_empty() {
            self.gone = Some(now);
            return;
        }
        let at_once = self.ordered || self.crowded;
        replica.send_all(&Message::Sync { nonce: if at_once { ASK_NOW } else { ASK }, digest: NO_RING });
        self.asked = Some((others, now + ANSWERS));
    }

    fn set_needed_by(&mut self, peer: Option<PeerName>, now: Instant) {
        self.asked = None;
        self.ordered = false;
        self.needed_by = peer;
        self.again = Some(now + REFUSED_RETRY_DELAY);
    }

    /// When [`Self::step`] has something to do again.
    pub(crate) fn deadline(&self, replica: &Replica) -> Option<Instant> {
        let since = self.since.filter(|_| self.allowed && self.gone.is_none())?;
        if let Some((_, until)) = &self.asked {
            return Some(*until);
        }
        let wait = match self {
            Self { ordered: true, .. } => Duration::ZERO,
            Self { crowded: true, .. } => UNUSED_SHORT,
            _ if replica.ring.is_none() => UNUSED_SHORT,
            _ => UNUSED,
        };
        Some(since + wait).max(self.again)
    }

    /// Answers a ring request if it is one of the above; returns whether it was answered. A peer that needs
    /// the pool replies with its ring, as to any other request.
    pub(crate) fn handle_question(
        &mut self,
        replica: &mut Replica,
        demand: Demand,
        from: PeerName,
        nonce: u32,
        now: Instant,
    ) -> bool {
        let may_go = match nonce {
            ASK => {
                let wait = if self.was_needed { UNUSED - REFUSED_RETRY_DELAY } else { UNUSED_SHORT };
                self.since
                    .filter(|_| !self.is_needed(replica, demand))
                    .is_some_and(|since| replica.ring.is_none() || since + wait <= now)
            }
            ASK_NOW => !self.is_in_use(replica, demand),
            FAREWELL if self.is_in_use(replica, demand) => {
                for peer in replica.live() {
                    replica.send_ring(peer, FAREWELL);
                }
                return true;
            }
            FAREWELL => {
                self.gone = Some(now);
                return true;
            }
            _ => return false,
        };
        if may_go {
            replica.send(from, &Message::Same { nonce });
        }
        may_go
    }

    /// A peer answered a ring request: with `Same`, so that the pool may be removed, or with its ring.
    pub(crate) fn handle_answer(
        &mut self,
        replica: &mut Replica,
        from: PeerName,
        nonce: u32,
        may_go: bool,
        now: Instant,
    ) {
        let Some((waiting, _)) = &mut self.asked else {
            return;
        };
        if !matches!(nonce, ASK | ASK_NOW) {
            return;
        }
        waiting.remove(&from);
        let all = waiting.is_empty();
        if !may_go {
            self.set_needed_by(Some(from), now);
        } else if all {
            self.asked = None;
            self.gone = Some(now);
            replica.send_all(&Message::Sync { nonce: FAREWELL, digest: NO_RING });
        }
    }
}

/// Whether a message says that its sender needs a pool that others removed.
pub(crate) fn is_objection(bytes: &[u8], pool: Subnet) -> bool {
    let message = Message::parse(bytes, pool);
    matches!(message, Ok(Message::Ring { nonce: FAREWELL, .. }))
}

/// The answer to a message about a pool that we do not have. `None` if that takes an allocator; `Some(None)` if
/// the message needs no answer.
pub(crate) fn answer_without(bytes: &[u8], pool: Subnet) -> Option<Option<Vec<u8>>> {
    let message = Message::parse(bytes, pool).ok()?;
    if matches!(message, Message::Same { .. }) {
        // It answers a request that we sent before the pool was removed.
        return Some(None);
    }
    let Message::Sync { nonce, .. } = message else {
        return None;
    };
    match nonce {
        ASK | ASK_NOW => Some(Some(Message::Same { nonce }.emit(pool))),
        FAREWELL => Some(None),
        _ => None,
    }
}

/// Whether a message is one of those that older routers do not know.
#[cfg(test)]
pub(crate) fn is_about_retiring(bytes: &[u8]) -> bool {
    let pool = crate::message::pool_of(bytes).unwrap();
    answer_without(bytes, pool).is_some()
}
