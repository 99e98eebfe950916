//! Saves and restores an allocator, and moves holdings from one pool to another.

use std::time::Instant;

use super::Allocator;
use super::bootstrap::election::Election;
use super::takeover::TakeoverConsensus;
use crate::addr::{Cidr, Unfit};
use crate::allocations::{Hold, Holding};
use crate::event::{Config, Event, Init};
use crate::lease_rules::Rule;
use crate::quarantine::Quarantines;
use crate::ring::{Ring, SavedRing};
use crate::state::{Allocation, LoadError, Saved};

impl Allocator {
    /// The state to save.
    pub(crate) fn saved(&self) -> Saved {
        let allocations = self.space.iter().map(|(container, addr, holding)| {
            let conflict = match holding.hold {
                Hold::Settled | Hold::Unsettled => None,
                Hold::Conflict(peer) => Some(peer),
            };
            Allocation {
                container: container.clone(),
                addr,
                prefix: holding.prefix,
                conflict,
            }
        });
        Saved {
            us: self.config.us,
            pool: self.config.pool,
            ring: self.ring.as_ref().map(SavedRing::from_ring),
            allocations: allocations.collect(),
            acceptor: self.election.acceptor.clone(),
            votes: self.takeover.votes().clone(),
            quarantines: self.space.quarantines.saved(self.clock.last()),
        }
    }

    /// Restores a saved state into a new allocator.
    pub(crate) fn load(&mut self, saved: Saved, now: Instant) -> Result<(), LoadError> {
        let (us, pool) = (self.config.us, self.config.pool);
        if saved.us != us {
            let saved = saved.us;
            return Err(LoadError::OtherPeer { saved, us });
        }
        if saved.pool != pool {
            let saved = saved.pool;
            return Err(LoadError::OtherPool { saved, pool });
        }
        for allocation in saved.allocations {
            self.load_allocation(allocation)?;
        }
        self.election = Election::new(saved.acceptor);
        if self.config.rules.is_enforced(Rule::Votes) {
            self.takeover = TakeoverConsensus::new(saved.votes);
        }
        self.space.quarantines = Quarantines::load(saved.quarantines, self.clock.uptime(now));
        if let Some(ring) = saved.ring {
            let ring = Ring::from_parts(pool, ring)?;
            self.digest = ring.digest();
            self.ring = Some(ring);
            self.review_electorate(now);
            self.review_holdings(now);
            self.announce();
        }
        self.returning.begin(now);
        self.flush();
        Ok(())
    }

    /// Takes the addresses of this pool from another allocator's holdings, as if they had been restored: those
    /// that another peer owns are claimed.
    pub(crate) fn take_holdings(&mut self, other: &mut Self, now: Instant) {
        let pool = self.config.pool;
        let held: Vec<_> = other
            .space
            .iter()
            .filter(|(_, addr, _)| pool.contains(*addr))
            .map(|(container, addr, holding)| (container.clone(), addr, holding))
            .collect();
        if held.is_empty() {
            return;
        }
        for (container, addr, holding) in held {
            // Two containers may have the same address outside of all pools; the first one keeps it.
            if self.space.holder(addr).is_none_or(|by| *by == container) {
                let hold = match holding.hold {
                    Hold::Settled | Hold::Unsettled => Hold::Settled,
                    lost @ Hold::Conflict(_) => lost,
                };
                other.space.free(&container, addr);
                self.space
                    .hold(&container, addr, Holding { hold, ..holding });
            }
        }
        self.dirty();
        self.review_holdings(now);
        self.work(now);
        other.dirty();
        other.work(now);
    }

    fn load_allocation(&mut self, allocation: Allocation) -> Result<(), LoadError> {
        let Allocation {
            container,
            addr,
            prefix,
            conflict,
        } = allocation;
        let twice = self.space.holder(addr).is_some() || self.space.get(&container, addr).is_some();
        if twice || Cidr::containing(addr, prefix).is_none() {
            return Err(LoadError::Allocation { addr });
        }
        let hold = conflict.map_or(Hold::Settled, Hold::Conflict);
        self.space.hold(&container, addr, Holding { prefix, hold });
        if let Some(holder) = conflict {
            self.effect(Event::Conflict {
                container,
                addr,
                holder,
            });
        }
        Ok(())
    }
}

/// Checks a configuration.
pub(super) fn check_config(config: &Config) -> Result<(), LoadError> {
    let pool = config.pool;
    let subnet = config.default_subnet;
    // An earlier release may have made such a pool. Taking part in it does no harm.
    let why = pool.unfit().filter(|why| *why != Unfit::Reserved);
    if let Some(why) = why {
        return Err(LoadError::Unfit { pool, why });
    }
    if subnet.size() < Cidr::MIN_SUBNET || !subnet.overlaps(pool) {
        return Err(LoadError::DefaultSubnet { subnet, pool });
    }
    if matches!(&config.init, Init::Seed(names) if names.is_empty()) {
        return Err(LoadError::NoSeeds);
    }
    Ok(())
}
