//! Removes pools that nobody needs. The protocol by which peers agree on that is in [`crate::allocator::pool_removal`].

use std::time::{Duration, Instant};

use weft_wire::PeerName;

use super::{MAX_POOLS, Pools};
use crate::addr::Subnet;
use crate::allocator::pool_removal::{UnknownPoolAction, is_objection, unknown_pool_action};
use crate::event::Event;
use crate::requests::{RemovePoolError, RequestError, RequestId, RequestOutcome};

/// The time after a pool's removal in which messages do not make this peer join it again, unless they object to the
/// removal. Messages that peers sent before they removed the pool may still arrive for that long.
const REMOVED_POOL_REJOIN_DELAY: Duration = Duration::from_secs(10);

impl Pools {
    /// Removes a pool from all peers now, rather than a day after its last use. The answer comes once the other peers
    /// have replied.
    pub fn remove(&mut self, id: RequestId, pool: Subnet, now: Instant) {
        match self.request_removal(pool, now) {
            Ok(()) => {
                self.removal_requests.insert(id, pool);
            }
            Err(error) => self.answer(id, Err(error.into())),
        }
    }

    fn request_removal(&mut self, pool: Subnet, now: Instant) -> Result<(), RemovePoolError> {
        let configured = self.is_configured(pool);
        let allocator = self.allocators.get_mut(&pool).ok_or(RemovePoolError::Unknown { pool })?;
        if configured {
            return Err(RemovePoolError::Configured { pool });
        }
        if let Some((holder, addr, _)) = allocator.holders().find(|(_, addr, _)| pool.contains(*addr)) {
            return Err(RemovePoolError::InUse { pool, addr, by: holder.clone() });
        }
        allocator.request_removal(now);
        Ok(())
    }

    /// Answers the removal requests whose pool has been removed or is known to stay.
    fn answer_removals(&mut self) {
        let answers: Vec<_> =
            self.removal_requests.iter().filter_map(|(id, pool)| Some((*id, self.removal_outcome(*pool)?))).collect();
        for (id, answer) in answers {
            self.removal_requests.remove(&id);
            self.answer(id, answer.map_err(RequestError::from));
        }
    }

    /// Returns the outcome of the request to remove a pool, or `None` while the peers are still deciding.
    fn removal_outcome(&self, pool: Subnet) -> Option<Result<RequestOutcome, RemovePoolError>> {
        let Some(allocator) = self.allocators.get(&pool) else {
            return Some(Ok(RequestOutcome::Removed));
        };
        if allocator.removal.is_under_way() {
            return None;
        }
        match allocator.removal.needed_by() {
            Some(peer) => Some(Err(RemovePoolError::NeededByPeer { pool, peer })),
            None => Some(Err(RemovePoolError::Awaited { pool })),
        }
    }

    /// Drops the pools that all reachable peers agreed to remove. Call this only when their allocators have no events
    /// left.
    pub(super) fn forget_unused(&mut self) {
        let removed: Vec<_> = self
            .allocators
            .iter()
            .filter_map(|(pool, allocator)| Some((*pool, allocator.removal_agreed_at()?)))
            .collect();
        for (pool, since) in &removed {
            self.allocators.remove(pool);
            for pools in self.unsynced.values_mut() {
                pools.remove(pool);
            }
            self.recently_removed.retain(|_, until| since < until);
            self.recently_removed.insert(*pool, *since + REMOVED_POOL_REJOIN_DELAY);
            self.out.push_back(Event::Forget(*pool));
        }
        if !removed.is_empty() {
            self.update_crowding();
            for peer in self.neighbours.clone() {
                self.open_barrier(peer);
            }
        }
        self.answer_removals();
    }

    /// Notifies all allocators whether there are many pools, in which case unused ones are removed sooner.
    pub(super) fn update_crowding(&mut self) {
        let is_crowded = self.allocators.len() > MAX_POOLS / 2;
        for allocator in self.allocators.values_mut() {
            allocator.removal.is_crowded = is_crowded;
        }
    }

    /// Handles a message about a pool that we do not have, unless that needs an allocator. Returns whether it did.
    pub(super) fn handle_unknown_pool(&mut self, from: PeerName, pool: Subnet, bytes: &[u8]) -> bool {
        if self.allocators.contains_key(&pool) {
            return false;
        }
        if is_objection(bytes, pool) {
            self.recently_removed.remove(&pool);
        }
        match unknown_pool_action(bytes, pool) {
            UnknownPoolAction::Join => false,
            UnknownPoolAction::Ignore => true,
            UnknownPoolAction::Reply(reply) => {
                self.out.push_back(Event::Send { to: from, bytes: reply });
                true
            }
        }
    }
}

#[cfg(test)]
mod tests;
