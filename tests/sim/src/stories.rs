//! The table of all stories. A *story* is a kind of random scenario, and a seed chooses one run of it.

use crate::broken::Broken;
use crate::world::World;
use crate::{
    chaos, decisions, endpoints, ephemeral, floods, homes, kubernetes, operations, pairing, paths, plans, plugin,
    reclaim, reuse, rogue, stolen, year,
};

/// A kind of random scenario.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Story {
    pub(crate) name: &'static str,
    /// The story's share of the seeds in a run of all stories.
    percent: u64,
    /// Runs a seed, with at most one rule switched off.
    pub(crate) run: fn(u64, Broken) -> World,
    pub(crate) about: &'static str,
}

pub(crate) const STORIES: &[Story] = &[
    Story::new("meeting", 3, floods::meeting, "two address rings meet"),
    Story::new("flapping", 3, floods::flapping, "connections flap during floods"),
    Story::new("reclaim", 6, reclaim::reclaim, "peers die, or only seem to"),
    Story::new("decisions", 6, decisions::decisions, "electors are cut off at bad moments"),
    Story::new("chaos", 8, chaos::chaos, "faults of all kinds, in half of the runs with objects"),
    Story::new("objects", 6, operations::objects, "policies, services, gateways and labels change"),
    Story::new("pairing", 3, pairing::pairing, "hosts without a password name each other, among strangers"),
    Story::new("rotation", 5, operations::rotation, "passwords are added and removed"),
    Story::new("revocation", 5, operations::revocation, "a host that knows the password is revoked"),
    Story::new("conversion", 5, operations::conversion, "a network with a password gets certificates"),
    Story::new(
        "endpoints",
        6,
        endpoints::endpoints,
        "clients, engines and routers are killed at every step of an attach",
    ),
    Story::new("plugin", 4, plugin::plugin, "dockerd, its plugin and the router restart while containers start"),
    Story::new("plans", 4, plans::plans, "an admin applies random files and commands"),
    Story::new("reuse", 3, reuse::reuse, "addresses pass at once to containers with other labels"),
    Story::new("homes", 3, homes::homes, "copies of a database start everywhere, and hosts take it over"),
    Story::new("paths", 5, paths::paths, "hosts have several addresses, NATs and changing links"),
    Story::new("saturated", 2, paths::saturated::saturated, "bulk traffic fills the hosts' lines"),
    Story::new("rogue", 6, rogue::rogue, "a member forges, replays and withholds"),
    Story::new("stolen", 6, stolen::stolen, "a scoped host publishes and sends anything"),
    Story::new("year", 6, year::year, "hosts and network keys come and go"),
    Story::new("kubernetes", 5, kubernetes::kubernetes, "nodes are deleted and recreated during partitions"),
    Story::new("ephemeral", 0, ephemeral::ephemeral, "ephemeral hosts come and go; an odd seed has a thousand"),
];

impl Story {
    const fn new(name: &'static str, percent: u64, run: fn(u64, Broken) -> World, about: &'static str) -> Self {
        Self { name, percent, run, about }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        STORIES.iter().copied().find(|story| story.name == name)
    }

    /// Returns how many of a run's seeds this story gets. No story gets none.
    pub(crate) fn share_of(self, seeds: u64) -> u64 {
        (seeds * self.percent / 100).max(1)
    }
}

#[cfg(test)]
mod tests {
    use std::hash::Hasher;

    use super::*;
    use crate::seeds::run_seeds;

    #[test]
    fn the_shares_of_all_stories_add_up() {
        assert_eq!(STORIES.iter().map(|story| story.percent).sum::<u64>(), 100);
    }

    #[test]
    fn the_first_seeds_of_each_story_pass_all_checks() {
        for story in STORIES {
            let tally = run_seeds(*story, 0..story.share_of(20), Broken::Nothing);
            assert_eq!(tally.failures, [], "{}", story.name);
            assert!(tally.checks > 0, "{}", story.name);
        }
    }

    #[test]
    fn a_seed_replays_the_same_run() {
        let first = decisions::decisions(0, Broken::Nothing);
        let second = decisions::decisions(0, Broken::Nothing);
        assert_eq!(first.delivery_count, second.delivery_count, "nothing but the seed decides");
        assert_eq!(first.trace.finish(), second.trace.finish());
    }
}
