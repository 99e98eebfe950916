//! Runs many seeds in parallel, and counts their checks, faults and failures.
//!
//! `cargo xtask sim` and the tests here share this code.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::Duration;

use weft_router::frames::drop_reason::DropReason;

use crate::broken::Broken;
use crate::stories::Story;
use crate::world::World;

/// The number of seeds from which every kind of fault and event must occur at least once.
pub(crate) const SEEDS_FOR_ALL_KINDS: u64 = 100;
/// The number of seeds within which the checks must notice that a rule is switched off.
const SEEDS_FOR_A_RULE: u64 = 60;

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
    let tally = Mutex::new(Tally::default());
    on_all_processors(seeds, |seed| {
        let result = catch_failure(|| (story.run)(seed, broken));
        let mut tally = tally.lock().unwrap();
        tally.seeds += 1;
        match result {
            Ok(world) => tally.add(&world),
            Err(why) => tally.failures.push((seed, why)),
        }
    });
    let mut tally = tally.into_inner().unwrap();
    tally.failures.sort();
    tally
}

/// Returns the first seed that fails with a rule switched off. It is an error if no seed fails, or if the first failure
/// is not a symptom of that rule.
pub(crate) fn find_failing_seed(broken: Broken) -> Result<u64, String> {
    let story = broken.story().and_then(Story::named).unwrap();
    for seed in 0..SEEDS_FOR_A_RULE {
        match catch_failure(|| (story.run)(seed, broken)) {
            Ok(_) => {}
            Err(why) if broken.symptoms().iter().any(|symptom| why.contains(symptom)) => return Ok(seed),
            Err(why) => return Err(format!("seed {seed} fails in another way: {why}")),
        }
    }
    Err(format!("{SEEDS_FOR_A_RULE} seeds did not notice that it is off"))
}

/// Runs `work` on each item, with one thread for each processor.
pub(crate) fn on_all_processors<T>(items: impl Iterator<Item = T> + Send, work: impl Fn(T) + Sync) {
    let items = Mutex::new(items);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(|| std::iter::from_fn(|| items.lock().unwrap().next()).for_each(&work));
        }
    });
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
        add_counts(&mut self.faults, &world.faults);
        add_counts(&mut self.events, &world.events);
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

    /// Adds the results of other runs.
    pub(crate) fn merge(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.checks += other.checks;
        self.virtual_time += other.virtual_time;
        add_counts(&mut self.faults, &other.faults);
        add_counts(&mut self.events, &other.events);
        self.failures.extend(other.failures);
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

fn add_counts(sums: &mut BTreeMap<&'static str, u64>, counts: &BTreeMap<&'static str, u64>) {
    for (kind, times) in counts {
        *sums.entry(kind).or_default() += times;
    }
}

/// The kinds of [`World::count_fault`] that must occur in a run of all stories.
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
    "plugin killed",
    "plugin replaced",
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

/// The kinds of [`World::count_event`] that must occur in a run of all stories.
const EVENTS: &[&str] = &[
    "addresses of hosts reused",
    "commands refused for the disk",
    "containers back at their addresses",
    "containers relabelled",
    "gateways applied",
    "gateways active in a partition",
    "hosts booted days apart",
    "hosts launched with a revocation's password",
    "hosts revoked",
    "labels confirmed under a policy",
    "networks with certificates from the start",
    "objects applied unchanged",
    "objects removed",
    "paired networks merged",
    "passwords added",
    "passwords removed",
    "passwords removed at the same moment",
    "policies applied",
    "services applied",
];

#[test]
fn a_rule_that_is_switched_off_fails_a_check() {
    // `cargo xtask sim --break each` tries all rules.
    find_failing_seed(Broken::NoBarrier).unwrap();
}
