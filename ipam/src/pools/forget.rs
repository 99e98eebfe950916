//! Discards the rings of a peer that may have merged them with those of a revoked one.

use std::time::Instant;

use super::Pools;
use crate::event::Event;
use crate::paxos::Acceptor;
use crate::state::{Allocation, Saved, Votes};

impl Pools {
    /// Forgets all that other peers have told this one: rings, votes, conflicts, and pools that are neither
    /// configured nor used here. Containers keep their addresses, which are claimed in the ring that arrives next,
    /// and requests keep waiting.
    pub fn forget_rings(&mut self, now: Instant) {
        self.conflicting.clear();
        self.out.retain(|e| !matches!(e, Event::Send { .. }));
        for pool in self.allocators.keys().copied().collect::<Vec<_>>() {
            let is_configured = self.is_configured(pool);
            // A vote for the first ring must not be forgotten.
            if is_configured && self.allocators.get(&pool).is_some_and(|a| a.ring.is_none()) {
                continue;
            }
            let Some(mut old) = self.allocators.remove(&pool) else {
                continue;
            };
            let events = std::iter::from_fn(|| old.poll_event());
            self.out
                .extend(events.filter(|e| matches!(e, Event::Answer { .. })));
            let saved = without_ring(old.saved());
            let is_used = !saved.allocations.is_empty() || !old.pending.is_empty();
            if (is_configured || is_used) && self.insert(pool, Some(saved), now).is_ok() {
                if let Some(allocator) = self.allocators.get_mut(&pool) {
                    allocator.pending = old.pending;
                    allocator.dirty();
                    allocator.work(now);
                }
            } else {
                for pools in self.unsynced.values_mut() {
                    pools.remove(&pool);
                }
                self.out.push_back(Event::Forget(pool));
            }
        }
        for neighbour in self.neighbours.clone() {
            self.handle_connected(neighbour, now);
        }
    }
}

fn without_ring(saved: Saved) -> Saved {
    let uncontested = |allocation| Allocation {
        conflict: None,
        ..allocation
    };
    Saved {
        ring: None,
        allocations: saved.allocations.into_iter().map(uncontested).collect(),
        acceptor: Acceptor::default(),
        votes: Votes::default(),
        quarantines: Vec::new(),
        ..saved
    }
}
