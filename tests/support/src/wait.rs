//! Waiting for a condition instead of for a fixed time.

use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

/// Repeats `check` until it succeeds and returns its value. After `within` it panics with the last error.
#[track_caller]
pub fn eventually<T, E: Display>(what: &str, within: Duration, mut check: impl FnMut() -> Result<T, E>) -> T {
    let started = Instant::now();
    loop {
        match check() {
            Ok(value) => return value,
            Err(why) => assert!(started.elapsed() < within, "not within {within:?}: {what}; at last: {why}"),
        }
        // Each check starts programs, which other tests have to share the processors with.
        thread::sleep((started.elapsed() / 8).clamp(Duration::from_millis(50), Duration::from_secs(1)));
    }
}

/// Turns a condition into the result that [`eventually`] expects.
pub fn ensure(condition: bool, otherwise: impl Display) -> Result<(), String> {
    if condition { Ok(()) } else { Err(otherwise.to_string()) }
}
