//! Chooses the address that a container gets back when it starts again.
//!
//! Before version 29, dockerd does not say which container asks. Its own bridge gives out the lowest free address, so
//! containers get theirs back if they start in the order in which they first did. The same rule applies here to the
//! addresses that this host's containers have released. Those are free meanwhile, and the router gives them out last.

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
    /// The names of the containers that hold addresses, where dockerd has given them.
    holders: BTreeMap<IpAddr, String>,
}

#[derive(Debug)]
struct Release {
    /// The tag of the network's pool; `None` once that network is removed, as by `docker compose down`.
    pool: Option<u32>,
    container: Option<String>,
    at: Instant,
}

impl ReleasedAddresses {
    /// Records which container has been given an address.
    pub(super) fn handle_assigned(&mut self, addr: IpAddr, container: Option<&str>) {
        self.released.remove(&addr);
        self.holders.extend(container.map(|name| (addr, name.to_owned())));
    }

    /// Records that a container has released an address that it had not asked for by number.
    pub(super) fn handle_released(&mut self, pool: &Pool, addr: IpAddr, now: Instant) {
        if self.released.len() >= MAX_ADDRESSES {
            self.released.pop_last();
        }
        self.released.insert(addr, Release { pool: Some(pool.tag), container: self.holders.remove(&addr), at: now });
    }

    /// Leaves the addresses of a removed network to the next one with its subnet.
    pub(super) fn handle_pool_removed(&mut self, pool: &Pool) {
        for release in self.released.values_mut() {
            release.pool.take_if(|tag| *tag == pool.tag);
        }
    }

    /// Takes the address that a starting container has most likely had.
    ///
    /// A restart passes over addresses that have long been free: on a network that projects share, those are the
    /// addresses of containers that would be on other bridges.
    pub(super) fn take(&mut self, pool: &Pool, container: Option<&str>, now: Instant) -> Option<IpAddr> {
        let candidates = self
            .released
            .iter()
            .filter(|(addr, release)| pool.range.contains(**addr) && release.pool.is_none_or(|tag| tag == pool.tag));
        let is_restart = candidates.clone().any(|(_, release)| now < release.at + RESTART_GAP);
        let (&addr, _) = candidates.min_by_key(|(addr, release)| {
            let is_own = container.is_some() && release.container.as_deref() == container;
            let is_passed_over = is_restart && release.at + RESTART_DURATION < now;
            (!is_own, release.pool.is_none(), is_passed_over, **addr)
        })?;
        self.released.remove(&addr);
        Some(addr)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_address_comes_first_unless_the_container_is_named() {
        let now = Instant::now();
        let mut addresses = ReleasedAddresses::default();
        addresses.handle_assigned(addr(3), Some("db"));
        for last in [1, 3, 2] {
            addresses.handle_released(&pool(7), addr(last), now);
        }
        let taken = [Some("db"), None, Some("new"), None].map(|name| addresses.take(&pool(7), name, now));
        assert_eq!(taken, [Some(addr(3)), Some(addr(1)), Some(addr(2)), None]);
    }

    #[test]
    fn only_a_restart_passes_over_an_address_that_has_long_been_free() {
        let start = Instant::now();
        let stop = start + RESTART_DURATION * 2;
        for (request, expected) in [(stop, 2), (stop + RESTART_GAP, 1)] {
            let mut addresses = ReleasedAddresses::default();
            addresses.handle_released(&pool(7), addr(1), start);
            addresses.handle_released(&pool(7), addr(2), stop);
            assert_eq!(addresses.take(&pool(7), None, request), Some(addr(expected)));
        }
    }

    #[test]
    fn an_address_passes_to_another_network_only_when_its_own_is_removed() {
        let now = Instant::now();
        let mut addresses = ReleasedAddresses::default();
        addresses.handle_released(&pool(7), addr(1), now);
        assert_eq!(addresses.take(&pool(8), None, now), None);
        addresses.handle_pool_removed(&pool(7));
        assert_eq!(addresses.take(&pool(8), None, now), Some(addr(1)));
    }

    fn pool(tag: u32) -> Pool {
        format!("weftlocal-10.32.0.0/16-10.32.0.0/16-{tag}").parse().unwrap()
    }

    fn addr(last: u8) -> IpAddr {
        [10, 32, 0, last].into()
    }
}
