//! Removes pools that nobody needs. How peers agree on that is in [`crate::allocator::retire`].

use std::time::{Duration, Instant};

use weft_wire::PeerName;

use super::{MAX_POOLS, Pools};
use crate::addr::Subnet;
use crate::allocator::retire::{answer_without, is_objection};
use crate::event::Event;
use crate::requests::{Answer, RemovePoolError, RequestError, RequestId};

impl Pools {
    /// Removes a pool from all peers now, rather than a day after its last use. The answer takes a moment,
    /// since the others are asked.
    pub fn remove(&mut self, id: RequestId, pool: Subnet, now: Instant) {
        match self.request_removal(pool, now) {
            Ok(()) => drop(self.removing.insert(id, pool)),
            Err(error) => self.answer(id, Err(error.into())),
        }
    }

    fn request_removal(&mut self, pool: Subnet, now: Instant) -> Result<(), RemovePoolError> {
        let configured = self.is_configured(pool);
        let allocator = self.allocators.get_mut(&pool).ok_or(RemovePoolError::Unknown { pool })?;
        if configured {
            return Err(RemovePoolError::Configured { pool });
        }
        let mut held = allocator.holders();
        if let Some((by, addr, _)) = held.find(|(_, addr, _)| pool.contains(*addr)) {
            let by = by.clone();
            return Err(RemovePoolError::InUse { pool, addr, by });
        }
        drop(held);
        allocator.retire_now(now);
        Ok(())
    }

    /// Answers the requests whose pool is gone, and those whose pool stays.
    fn answer_removals(&mut self) {
        let allocators = &self.allocators;
        let answer = |pool: Subnet| match allocators.get(&pool) {
            None => Some(Ok(Answer::Removed)),
            Some(allocator) if allocator.retiring.is_going() => None,
            Some(allocator) => Some(Err(match allocator.retiring.needed_by() {
                Some(peer) => RemovePoolError::Kept { pool, peer },
                None => RemovePoolError::Awaited { pool },
            })),
        };
        let all = self.removing.iter();
        let answers: Vec<_> = all.filter_map(|(id, pool)| Some((*id, answer(*pool)?))).collect();
        for (id, answer) in answers {
            self.removing.remove(&id);
            self.answer(id, answer.map_err(RequestError::from));
        }
    }

    /// Drops the pools that all peers within reach agreed to remove. Their allocators have no events left.
    pub(super) fn forget_unused(&mut self) {
        let all = self.allocators.iter();
        let gone: Vec<_> = all.filter_map(|(pool, a)| Some((*pool, a.gone_since()?))).collect();
        for (pool, since) in &gone {
            self.allocators.remove(pool);
            for pools in self.unsynced.values_mut() {
                pools.remove(pool);
            }
            self.gone.retain(|_, until| since < until);
            self.gone.insert(*pool, *since + ECHO);
            self.out.push_back(Event::Forget(*pool));
        }
        if !gone.is_empty() {
            self.review_room();
            for peer in self.neighbours.clone() {
                self.open(peer);
            }
        }
        self.answer_removals();
    }

    /// Unused pools are removed sooner while there are many.
    pub(super) fn review_room(&mut self) {
        let crowded = self.allocators.len() > MAX_POOLS / 2;
        for allocator in self.allocators.values_mut() {
            allocator.retiring.crowded = crowded;
        }
    }

    /// Answers a message about a pool that we do not have, if that needs no allocator; returns whether it was handled.
    pub(super) fn answer_without(&mut self, from: PeerName, pool: Subnet, bytes: &[u8]) -> bool {
        if self.allocators.contains_key(&pool) {
            return false;
        }
        if is_objection(bytes, pool) {
            self.gone.remove(&pool);
        }
        let Some(answer) = answer_without(bytes, pool) else {
            return false;
        };
        let send = answer.map(|bytes| Event::Send { to: from, bytes });
        self.out.extend(send);
        true
    }
}

/// How long messages may still arrive that peers sent before they removed a pool.
const ECHO: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;
