//! The unit of the bounds on time, which is measured in the same run, so that they hold on a machine of any speed.

use std::process::Command;
use std::time::{Duration, Instant};

/// The number of processes whose median time is taken.
const SAMPLES: usize = 201;

/// Returns a time as a multiple of the time that this machine now takes to run an empty program. That exercises the kernel
/// and the memory as a router's work does.
fn in_process_starts(time: Duration) -> f64 {
    let mut samples = [(); SAMPLES].map(|()| {
        let started = Instant::now();
        assert!(Command::new("/bin/true").status().unwrap().success());
        started.elapsed()
    });
    samples.sort_unstable();
    time.div_duration_f64(samples[SAMPLES / 2])
}

/// Describes the violation, if a time is more than this number of process starts.
pub(super) fn exceeds(what: &str, time: Duration, limit: u32) -> Option<String> {
    let starts = in_process_starts(time);
    println!("  {what}: {starts:.0} process starts, of at most {limit}");
    (starts > f64::from(limit))
        .then(|| format!("{what} takes {time:.2?}, which is {starts:.0} process starts, not {limit}"))
}
