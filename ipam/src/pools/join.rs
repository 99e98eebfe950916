//! Joins pools, and dissolves those inside of larger ones.
//!
//! Invariant: what moves from one pool to another is saved in its new place before it is deleted in the old
//! one.

use std::time::Instant;

use rand_core::Rng;
use weft_wire::PeerName;

use super::{AddPoolError, MAX_POOLS, Pools};
use crate::addr::Cidr;
use crate::allocator::Allocator;
use crate::digest::Digest;
use crate::event::{Config, Event, Init};
use crate::state::{LoadError, Saved};

impl Pools {
    /// The allocator of a pool that another peer has. We join the pool if we have not yet.
    pub(super) fn allocator_for(
        &mut self,
        peer: PeerName,
        pool: Cidr,
        now: Instant,
    ) -> Option<&mut Allocator> {
        let inside = |other: &Cidr| other.overlaps(pool) && other.prefix() < pool.prefix();
        // The peer dissolves its pool when it hears of ours.
        if self
            .allocators
            .keys()
            .any(|other| inside(other) && !self.is_configured(*other))
        {
            return None;
        }
        let is_here = self.allocators.contains_key(&pool);
        if !is_here && self.gone.get(&pool).is_some_and(|until| now < *until) {
            return None;
        }
        let joined = if is_here {
            Ok(())
        } else {
            self.join(pool, now).map(drop)
        };
        if let Err(why) = joined {
            if self.conflicting.len() >= MAX_CONFLICTING {
                let (reachable, neighbours) = (&self.reachable, &self.neighbours);
                let is_here =
                    |peer: &PeerName| reachable.contains(peer) || neighbours.contains(peer);
                self.conflicting.retain(|(_, peer), _| is_here(peer));
            }
            if self.conflicting.len() < MAX_CONFLICTING
                || self.conflicting.contains_key(&(pool, peer))
            {
                self.conflicting.insert((pool, peer), why);
            } else {
                self.left_out += 1;
            }
            return None;
        }
        self.allocators.get_mut(&pool)
    }

    /// Joins a pool, and dissolves those inside of it.
    pub(super) fn join(&mut self, pool: Cidr, now: Instant) -> Result<(), AddPoolError> {
        let overlapping: Vec<_> = self
            .allocators
            .keys()
            .filter(|other| other.overlaps(pool))
            .copied()
            .collect();
        let larger = |other: &&Cidr| other.prefix() <= pool.prefix() || self.is_configured(**other);
        if let Some(with) = overlapping.iter().find(larger) {
            return Err(AddPoolError::Overlaps { pool, with: *with });
        }
        if self.allocators.len() >= MAX_POOLS {
            return Err(AddPoolError::TooMany);
        }
        if let Some(why) = pool.unfit() {
            return Err(AddPoolError::Unfit { pool, why });
        }
        let full = |_| AddPoolError::TooMany;
        self.insert(pool, None, now).map_err(full)?;
        for inside in overlapping {
            if let Some(old) = self.allocators.remove(&inside) {
                self.dissolve(old, pool, now);
            }
        }
        Ok(())
    }

    pub(super) fn is_configured(&self, pool: Cidr) -> bool {
        self.config.pools.contains(&pool)
    }

    /// Adds an allocator that knows what the others know. Addresses of the pool that were only recorded so far
    /// are claimed.
    pub(super) fn insert(
        &mut self,
        pool: Cidr,
        saved: Option<Saved>,
        now: Instant,
    ) -> Result<(), LoadError> {
        let mut allocator = self.build(pool, saved, now)?;
        allocator.set_reachable(self.reachable.clone(), now);
        for neighbour in &self.neighbours {
            allocator.handle_connected(*neighbour, now);
        }
        for pools in self.unsynced.values_mut() {
            pools.insert(pool);
        }
        for other in self.allocators.values_mut() {
            allocator.take_holdings(other, now);
        }
        self.allocators.insert(pool, allocator);
        self.review_room();
        self.out.push_back(Event::Joined(pool));
        Ok(())
    }

    pub(super) fn build(
        &mut self,
        pool: Cidr,
        saved: Option<Saved>,
        now: Instant,
    ) -> Result<Allocator, LoadError> {
        let mut subnets = self.config.default_subnets.iter().copied();
        let subnet = subnets.find(|subnet| subnet.overlaps(pool) && self.is_configured(pool));
        let config = Config {
            us: self.config.us,
            pool,
            default_subnet: subnet.unwrap_or(pool),
            init: if self.config.pools.is_empty() {
                Init::Observer
            } else {
                self.config.init.clone()
            },
            targets: self.config.targets,
            shared: self.config.shared && self.is_configured(pool),
            times: self.config.times,
            rules: self.config.rules,
            uptime: self.clock.uptime(now),
        };
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        let mut allocator = Allocator::new(config, saved, seed, now)?;
        allocator.retiring.allowed = !self.is_configured(pool);
        // A configured pool is announced before it has a ring: distant peers have no other way to learn that
        // theirs overlaps it.
        if self.is_configured(pool) && allocator.digest() == Digest::NONE {
            allocator.announce();
            allocator.flush();
        }
        Ok(allocator)
    }

    /// Moves the holdings and requests of a pool to the one around it.
    pub(super) fn dissolve(&mut self, mut old: Allocator, around: Cidr, now: Instant) {
        let pool = old.config.pool;
        for pools in self.unsynced.values_mut() {
            pools.remove(&pool);
        }
        if let Some(allocator) = self.allocators.get_mut(&around) {
            allocator.take_holdings(&mut old, now);
            for pending in std::mem::take(&mut old.pending) {
                allocator.submit(pending.id, pending.request, now);
            }
        }
        while let Some(event) = old.poll_event() {
            if matches!(event, Event::Answer { .. }) {
                self.out.push_back(event);
            }
        }
        self.out.push_back(Event::Forget(pool));
    }
}

/// The most pools that [`Pools::conflicting`] records.
pub const MAX_CONFLICTING: usize = 1024;
