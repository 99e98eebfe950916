//! Waiting for a condition instead of for a fixed time.

use std::fmt::Display;
use std::time::{Duration, Instant};
use std::{fs, thread};

/// The factor by which a deadline grows on a machine whose processors are never idle.
const MAX_STRETCH: f64 = 4.0;

/// Repeats `check` until it succeeds and returns its value, or panics with the last error. `within` is the deadline on
/// an idle machine, and grows with the machine's load.
#[track_caller]
pub fn eventually<T, E: Display>(what: &str, within: Duration, check: impl FnMut() -> Result<T, E>) -> T {
    let before = ProcessorTime::read();
    poll(what, || within.mul_f64(ProcessorTime::read().stretch_since(before)), check)
}

/// Waits like [`eventually`], but for a time that weft promises, whatever the load. Only timed tests use it.
#[track_caller]
pub fn in_time<T, E: Display>(what: &str, limit: Duration, check: impl FnMut() -> Result<T, E>) -> T {
    poll(what, || limit, check)
}

/// Turns a condition into the result that [`eventually`] expects.
pub fn ensure(condition: bool, otherwise: impl Display) -> Result<(), String> {
    if condition { Ok(()) } else { Err(otherwise.to_string()) }
}

#[track_caller]
fn poll<T, E: Display>(what: &str, limit: impl Fn() -> Duration, mut check: impl FnMut() -> Result<T, E>) -> T {
    let started = Instant::now();
    loop {
        match check() {
            Ok(value) => return value,
            Err(why) => assert!(started.elapsed() < limit(), "not within {:.0?}: {what}; at last: {why}", limit()),
        }
        // Each check starts programs, which other tests have to share the processors with.
        thread::sleep((started.elapsed() / 8).clamp(Duration::from_millis(50), Duration::from_secs(1)));
    }
}

/// The clock ticks of all processors since the machine booted.
#[derive(Clone, Copy)]
struct ProcessorTime {
    total: u64,
    idle: u64,
}

impl ProcessorTime {
    fn read() -> Self {
        let stat = fs::read_to_string("/proc/stat").unwrap();
        // The columns are user, nice, system, idle, iowait, irq, softirq and steal.
        let ticks: Vec<u64> = stat.split_whitespace().skip(1).take(8).map(|ticks| ticks.parse().unwrap()).collect();
        Self { total: ticks.iter().sum(), idle: ticks[3] }
    }

    /// Returns a factor from 1, if the processors were idle since `before`, to [`MAX_STRETCH`].
    fn stretch_since(self, before: Self) -> f64 {
        let total = self.total.saturating_sub(before.total) as f64;
        let idle = self.idle.saturating_sub(before.idle) as f64;
        (total / idle.max(1.0)).clamp(1.0, MAX_STRETCH)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_grows_with_the_load_up_to_a_limit() {
        let before = ProcessorTime { total: 0, idle: 0 };
        for (total, idle, stretch) in [(0, 0, 1.0), (100, 100, 1.0), (100, 50, 2.0), (100, 0, MAX_STRETCH)] {
            assert_eq!(ProcessorTime { total, idle }.stretch_since(before), stretch);
        }
    }
}
