//! Runs many seeds in parallel, and counts their checks, faults and failures.
//!
//! `cargo xtask sim` and the tests here share this code. The message of a failed run says how to replay it.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use weft_router::frames::drop_reason::DropReason;

use crate::broken::{Broken, Story};
#[cfg(test)]
use crate::broken::{NAMED_STORIES, story};
use crate::world::World;

/// The number of seeds from which every kind of fault and event must occur at least once.
pub(crate) const SEEDS_FOR_ALL_KINDS: u64 = 100;

/// The summed results of many runs.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) seeds: u64,
    pub(crate) checks: u64,
    pub(crate) virtual_time: Duration,
    /// The number of injected faults, by kind.
    pub(crate) faults: BTreeMap<&'static str, u64>,
    /// The number of notable events other than faults, by kind.
    pub(crate) events: BTreeMap<&'static str, u64>,
    /// The seeds that failed, each with its panic message.
    pub(crate) failures: Vec<(u64, String)>,
}

/// Runs these seeds on all processors.
pub(crate) fn run_seeds(story: Story, seeds: std::ops::Range<u64>, broken: Broken) -> Tally {
    let next = AtomicU64::new(seeds.start);
    let tally = Mutex::new(Tally::default());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let result = catch_failure(|| story(seed, broken));
                    let mut tally = tally.lock().unwrap();
                    tally.seeds += 1;
                    match result {
                        Ok(world) => tally.add(&world),
                        Err(why) => tally.failures.push((seed, why)),
                    }
                }
            });
        }
    });
    let mut tally = tally.into_inner().unwrap();
    tally.failures.sort();
    tally
}

/// Runs a closure, and returns its panic message as an error if it panics.
pub(crate) fn catch_failure<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string))
            .unwrap_or_else(|| "a panic without a message".to_owned())
    })
}

impl Tally {
    fn add(&mut self, world: &World) {
        self.checks += world.model.checks.get();
        self.virtual_time += world.now - world.start;
        for (kind, times) in &world.faults {
            *self.faults.entry(kind).or_default() += times;
        }
        for (kind, times) in &world.events {
            *self.events.entry(kind).or_default() += times;
        }
        let replayed = world.model.drops.get(&DropReason::Replayed.index());
        for (kind, times) in [
            ("addresses lost to another ring", world.model.conflicts),
            ("addresses taken over", world.model.taken_over),
            ("addresses taken from the dead", world.model.reclaimed),
            ("frames relayed", world.model.relayed),
            ("packets refused as replayed", replayed.copied().unwrap_or(0)),
        ] {
            *self.events.entry(kind).or_default() += times;
        }
    }

    pub(crate) fn fault_count(&self) -> u64 {
        self.faults.values().sum()
    }

    /// Returns a kind of fault or event that never occurred, if there is one. That is normal for a few seeds.
    pub(crate) fn missing_kind(&self) -> Option<&'static str> {
        FAULTS.iter().chain(EVENTS).chain(self.events.keys()).copied().find(|kind| {
            let times = self.faults.get(kind).or_else(|| self.events.get(kind));
            times.is_none_or(|times| *times == 0)
        })
    }
}

/// The kinds that the stories which a seed chooses pass to [`World::count_fault`].
pub(crate) const FAULTS: &[&str] = &[
    "cloned",
    "connection broken",
    "cut at a bad moment",
    "cut both ways",
    "cut off for long",
    "cut one way",
    "datagram lost",
    "datagram repeated",
    "datagrams cut one way",
    "dial failed",
    "died",
    "disk full",
    "disk lost",
    "disk stalled",
    "down during a revocation",
    "electors restarted",
    "handed over",
    "handover abandoned",
    "kernel refused",
    "kernel stalled",
    "killed",
    "killed after a write",
    "killed before an effect",
    "left and came back",
    "message lost",
    "old disk put back",
    "partition",
    "power lost",
    "restarted",
    "stopped",
    "uplink changed",
    "wave of joins",
    "wave of leaves",
    "write failed",
    "write lost",
    "wrong clock",
];

/// The kinds of [`World::count_event`] that must occur in the stories which a seed chooses.
const EVENTS: &[&str] = &[
    "commands refused for the disk",
    "containers relabelled",
    "gateways applied",
    "gateways active in a partition",
    "hosts launched with a revocation's password",
    "hosts revoked",
    "labels confirmed under a policy",
    "objects applied unchanged",
    "objects removed",
    "passwords added",
    "passwords removed",
    "passwords removed at the same moment",
    "policies applied",
    "services applied",
];

#[test]
fn the_default_stories_pass_all_checks() {
    let seeds: u64 = std::env::var("WEFT_SEEDS").map_or(10, |text| text.parse().expect("a number"));
    let tally = run_seeds(story, 0..seeds, Broken::Nothing);
    let lines: Vec<_> = tally.failures.iter().map(|(seed, why)| format!("seed {seed}: {why}")).collect();
    assert!(lines.is_empty(), "{} of {seeds} seeds fail:\n{}", lines.len(), lines.join("\n"));
    assert!(tally.checks > 0 && tally.fault_count() > 0);
    if seeds >= SEEDS_FOR_ALL_KINDS {
        assert_eq!(tally.missing_kind(), None);
    }
}

#[test]
fn the_named_stories_pass_all_checks() {
    // The story of ephemeral hosts has a shorter test of its own.
    for (_, story) in NAMED_STORIES.into_iter().filter(|(name, _)| *name != "ephemeral") {
        assert_eq!(run_seeds(story, 0..6, Broken::Nothing).failures, []);
    }
}

#[test]
fn a_seed_replays_the_same_run() {
    use std::hash::Hasher;

    let first = story(3, Broken::Nothing);
    let second = story(3, Broken::Nothing);
    assert_eq!(first.delivery_count, second.delivery_count, "nothing but the seed decides");
    assert_eq!(first.trace.finish(), second.trace.finish());
}
