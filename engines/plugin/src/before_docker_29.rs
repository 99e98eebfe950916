//! Finds out which container asks for an address, which dockerd does not say before version 29.
//!
//! Any container that is starting may be the one:
//!
//! | the request | the answer |
//! | --- | --- |
//! | can only be that of one container, as the turns ensure while dockerd starts | the address that it had |
//! | may be that of several even so, which a starting dockerd brings back | a refusal; they are then started one by one |
//! | may be that of several, which have stopped under this dockerd | one of their addresses, as on Docker's bridge |
//! | any other | an address that no existing container has had |
//!
//! Docker's own bridge gives out the lowest free address, so containers get theirs back if they start in the order in
//! which they first did. The same rule applies here, to the addresses that were released under the running dockerd.
//!
//! Nothing here runs for a request that names its container. The module of this name in the shell reads dockerd's files,
//! and holds containers back until their turn.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::Plugin;
use crate::docker::{DockerState, STARTING_SILENCE};
use crate::io::{Next, Refusal, Sighting, Sightings};
use crate::pool::Pool;
use crate::table::{Release, Table};

impl Plugin {
    /// Handles the first call of a dockerd with this process id. Returns the containers that are to start in turn, unless
    /// that dockerd serves its clients already.
    pub fn handle_activation(&mut self, dockerd: u32) -> BTreeSet<String> {
        if self.docker == DockerState::Serving || self.dockerd_with_turns.replace(dockerd) == Some(dockerd) {
            return BTreeSet::new();
        }
        self.table.book().into_iter().filter_map(|entry| entry.id.clone()).collect()
    }

    /// Refuses a request that has come at this time if dockerd is starting, or lets it wait until that is known.
    pub(crate) fn refuse_while_docker_starts(&mut self, came_at: Instant, now: Instant) -> Option<Next> {
        let deadline = came_at + STARTING_SILENCE * 3 / 2;
        match self.docker {
            DockerState::Starting => Some(Next::Reply(Err(Refusal::AmbiguousStart))),
            DockerState::Away { .. } | DockerState::Opening { .. } if now < deadline => {
                self.docker.hurry(now);
                Some(Next::Wait(deadline))
            }
            DockerState::Away { .. } | DockerState::Opening { .. } | DockerState::Unwatched | DockerState::Serving => {
                None
            }
        }
    }
}

/// A container that may have made a request.
pub(crate) struct Candidate<'a> {
    pub(crate) name: &'a str,
    pub(crate) id: Option<&'a str>,
    restarts: bool,
}

/// The facts about the origin of one request.
pub(crate) struct Guess<'a> {
    table: &'a Table,
    pool: Pool,
    sightings: &'a Sightings,
    /// The containers of which one has made the request; none if nothing is known of them.
    candidates: Vec<Candidate<'a>>,
    /// The addresses that the candidates have had last.
    pub(crate) former: Vec<IpAddr>,
}

impl<'a> Guess<'a> {
    /// Finds the candidates. `started_by_us` is the name of the container that the plugin itself is starting.
    pub(crate) fn new(table: &'a Table, pool: Pool, sightings: &'a Sightings, started_by_us: Option<&'a str>) -> Self {
        let mut candidates = Vec::new();
        for (id, sighting) in sightings {
            if let Sighting::Starting { name, restarts } = sighting {
                candidates.push(Candidate { name, id: Some(id), restarts: *restarts });
            }
        }
        if candidates.is_empty() {
            candidates.extend(started_by_us.map(|name| Candidate { name, id: None, restarts: false }));
        }
        let last_of = |candidate: &Candidate| table.last_address(pool.range, candidate.id, candidate.name);
        // A container that has got its address asks no more.
        candidates.retain(|candidate| !last_of(candidate).is_some_and(|addr| table.is_granted(addr)));
        let former = candidates.iter().filter_map(last_of).collect();
        Self { table, pool, sightings, candidates, former }
    }

    /// Returns the container that asks, if there is no doubt.
    pub(crate) fn asker(&self) -> Option<&Candidate<'a>> {
        if let [only] = &self.candidates[..] { Some(only) } else { None }
    }

    /// Returns whether an unknown container may be asking for its former address, and would be started again.
    pub(crate) fn is_worth_refusing(&self) -> bool {
        let range = self.pool.range;
        match self.candidates.len() {
            // dockerd asks for IPv6 second, and does not release the first address if that fails.
            _ if range.addr().is_ipv6() => false,
            0 => self.table.book().iter().any(|entry| range.contains(entry.addr) && !self.table.is_taken(entry.addr)),
            1 => false,
            _ => !self.former.is_empty() && self.candidates.iter().all(|candidate| candidate.restarts),
        }
    }

    /// Returns the available address that the asking container has most likely had.
    ///
    /// A restart passes over addresses that have long been free: on a network that projects share, those are the
    /// addresses of containers that would be on other bridges.
    pub(crate) fn best_address(&self, is_available: impl Fn(IpAddr) -> bool, now: Instant) -> Option<IpAddr> {
        if let (Some(_), [own]) = (self.asker(), &self.former[..])
            && is_available(*own)
        {
            return Some(*own);
        }
        let mut released = Vec::from_iter(self.table.releases());
        released.retain(|(addr, release)| is_available(*addr) && release.pool.is_none_or(|tag| tag == self.pool.tag));
        let is_restart = released.iter().any(|(_, release)| now < release.at + RESTART_GAP);
        released.retain(|(addr, _)| !self.is_of_neighbour(*addr));
        let best = released.into_iter().min_by_key(|(addr, release)| {
            let is_passed_over = is_restart && release.at + RESTART_DURATION < now;
            (!self.former.contains(addr), release.pool.is_none(), is_passed_over)
        });
        best.map(|(addr, _)| addr)
    }

    /// Returns whether another container is known to have had an address, and may come back for it.
    fn is_of_neighbour(&self, addr: IpAddr) -> bool {
        let Some(holder) = self.table.holder(addr) else {
            return false;
        };
        let sighting = holder.id.as_ref().and_then(|id| self.sightings.get(id));
        if self.candidates.is_empty() {
            // A running container may be connecting to the network again.
            return sighting == Some(&Sighting::Stopped);
        }
        !self.former.contains(&addr) && (holder.is_fixed || sighting.is_some())
    }
}

/// Leaves the released addresses of a removed network to the next one with its subnet.
pub(crate) fn handle_pool_removed(table: &mut Table, pool: &Pool) {
    for (addr, release) in Vec::from_iter(table.releases()) {
        if release.pool == Some(pool.tag) {
            table.set_release(addr, Some(Release { pool: None, ..release }));
        }
    }
}

/// The time after a release in which a request is taken to be part of a restart.
const RESTART_GAP: Duration = Duration::from_secs(3);
/// The time that the containers of one restart may take to stop.
const RESTART_DURATION: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Entry;

    #[test]
    fn the_lowest_address_of_a_candidate_comes_first_and_that_of_a_neighbour_never() {
        let now = Instant::now();
        let held = |last, id: &str| Entry { addr: addr(last), name: id.into(), id: Some(id.into()), is_fixed: false };
        let mut table = Table::new(vec![held(1, "stopped"), held(4, "api")]);
        for last in [1, 4, 3, 2] {
            release(&mut table, 7, last, now);
        }
        let starting = |id: &str| (id.to_owned(), Sighting::Starting { name: id.to_owned(), restarts: false });
        let sightings = [("stopped".to_owned(), Sighting::Stopped), starting("api"), starting("new")].into();
        let taken = [(); 4].map(|()| {
            let best = Guess::new(&table, pool(7), &sightings, None).best_address(|addr| !table.is_taken(addr), now)?;
            table.assign(best, now);
            Some(best)
        });
        assert_eq!(taken, [Some(addr(4)), Some(addr(2)), Some(addr(3)), None]);
    }

    #[test]
    fn only_a_restart_passes_over_an_address_that_has_long_been_free() {
        let start = Instant::now();
        let stop = start + RESTART_DURATION * 2;
        for (request, expected) in [(stop, 2), (stop + RESTART_GAP, 1)] {
            let mut table = Table::default();
            release(&mut table, 7, 1, start);
            release(&mut table, 7, 2, stop);
            assert_eq!(best(&table, 7, request), Some(addr(expected)));
        }
    }

    #[test]
    fn an_address_passes_to_another_network_only_when_its_own_is_removed() {
        let now = Instant::now();
        let mut table = Table::default();
        release(&mut table, 7, 1, now);
        assert_eq!(best(&table, 8, now), None);
        handle_pool_removed(&mut table, &pool(7));
        assert_eq!(best(&table, 8, now), Some(addr(1)));
    }

    fn best(table: &Table, tag: u32, now: Instant) -> Option<IpAddr> {
        Guess::new(table, pool(tag), &Sightings::new(), None).best_address(|_| true, now)
    }

    fn release(table: &mut Table, tag: u32, last: u8, at: Instant) {
        table.set_release(addr(last), Some(Release { pool: Some(tag), at }));
    }

    fn pool(tag: u32) -> Pool {
        format!("weftlocal-10.32.0.0/16-10.32.0.0/16-{tag}").parse().unwrap()
    }

    fn addr(last: u8) -> IpAddr {
        [10, 32, 0, last].into()
    }
}
