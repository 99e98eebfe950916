//! The addresses that containers have released under the running dockerd, for a request whose origin is in doubt.
//!
//! Docker's own bridge gives out the lowest free address, so containers get theirs back if they start in the order in
//! which they first did. The same rule applies here. These addresses are free meanwhile, and the router gives them out
//! last.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::pool::Pool;

/// The time after a release in which a request is taken to be part of a restart.
const RESTART_GAP: Duration = Duration::from_secs(3);
/// The time that the containers of one restart may take to stop.
const RESTART_DURATION: Duration = Duration::from_secs(60);
/// The most addresses that are remembered: more than a host has containers.
const MAX_ADDRESSES: usize = 4096;

/// The addresses that containers have released.
#[derive(Debug, Default)]
pub(super) struct ReleasedAddresses {
    released: BTreeMap<IpAddr, Release>,
}

#[derive(Debug)]
struct Release {
    /// The tag of the network's pool; `None` once that network is removed, as by `docker compose down`.
    pool: Option<u32>,
    at: Instant,
}

impl ReleasedAddresses {
    /// Records that an address is in use again.
    pub(super) fn handle_assigned(&mut self, addr: IpAddr) {
        self.released.remove(&addr);
    }

    /// Records that a container has released an address that it had not asked for by number.
    pub(super) fn handle_released(&mut self, pool: &Pool, addr: IpAddr, now: Instant) {
        if self.released.len() >= MAX_ADDRESSES {
            self.released.pop_last();
        }
        self.released.insert(addr, Release { pool: Some(pool.tag), at: now });
    }

    /// Leaves the addresses of a removed network to the next one with its subnet.
    pub(super) fn handle_pool_removed(&mut self, pool: &Pool) {
        for release in self.released.values_mut() {
            release.pool.take_if(|tag| *tag == pool.tag);
        }
    }

    /// Takes the address that a starting container has most likely had, among those with the lowest `rank`.
    ///
    /// A restart passes over addresses that have long been free: on a network that projects share, those are the
    /// addresses of containers that would be on other bridges.
    pub(super) fn take<R: Ord>(
        &mut self,
        pool: &Pool,
        rank: impl Fn(IpAddr) -> Option<R>,
        now: Instant,
    ) -> Option<IpAddr> {
        let candidates = self
            .released
            .iter()
            .filter(|(addr, release)| pool.range.contains(**addr) && release.pool.is_none_or(|tag| tag == pool.tag));
        let is_restart = candidates.clone().any(|(_, release)| now < release.at + RESTART_GAP);
        let ranked = candidates.filter_map(|(addr, release)| {
            let is_passed_over = is_restart && release.at + RESTART_DURATION < now;
            Some((rank(*addr)?, release.pool.is_none(), is_passed_over, *addr))
        });
        let (.., addr) = ranked.min()?;
        self.released.remove(&addr);
        Some(addr)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_address_of_the_lowest_rank_comes_first() {
        let now = Instant::now();
        let mut addresses = ReleasedAddresses::default();
        for last in [1, 4, 3, 2] {
            addresses.handle_released(&pool(7), addr(last), now);
        }
        let rank = |found| (found != addr(1)).then_some(found != addr(4));
        let taken = [(); 4].map(|()| addresses.take(&pool(7), rank, now));
        assert_eq!(taken, [Some(addr(4)), Some(addr(2)), Some(addr(3)), None]);
    }

    #[test]
    fn only_a_restart_passes_over_an_address_that_has_long_been_free() {
        let start = Instant::now();
        let stop = start + RESTART_DURATION * 2;
        for (request, expected) in [(stop, 2), (stop + RESTART_GAP, 1)] {
            let mut addresses = ReleasedAddresses::default();
            addresses.handle_released(&pool(7), addr(1), start);
            addresses.handle_released(&pool(7), addr(2), stop);
            assert_eq!(addresses.take(&pool(7), |_| Some(()), request), Some(addr(expected)));
        }
    }

    #[test]
    fn an_address_passes_to_another_network_only_when_its_own_is_removed() {
        let now = Instant::now();
        let mut addresses = ReleasedAddresses::default();
        addresses.handle_released(&pool(7), addr(1), now);
        assert_eq!(addresses.take(&pool(8), |_| Some(()), now), None);
        addresses.handle_pool_removed(&pool(7));
        assert_eq!(addresses.take(&pool(8), |_| Some(()), now), Some(addr(1)));
    }

    fn pool(tag: u32) -> Pool {
        format!("weftlocal-10.32.0.0/16-10.32.0.0/16-{tag}").parse().unwrap()
    }

    fn addr(last: u8) -> IpAddr {
        [10, 32, 0, last].into()
    }
}
