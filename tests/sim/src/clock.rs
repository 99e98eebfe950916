//! A peer's own clock: it need not run at the rate of the world's, nor show the same time of day.
//!
//! A peer measures elapsed time by its own clock, so a timer of ten seconds takes sixteen where the clock is slow.
//!
//! Invariant: when the world reaches a deadline that was converted to the world's time, the deadline has also passed
//! by the peer's clock.

use std::time::{Duration, Instant};

use weft_peer::Now;

use crate::world::World;

/// The clock of one host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    /// The seconds that the clock counts in a thousand seconds of the world.
    pub(crate) rate: u32,
    /// The lead of the monotonic clock over the world's at the start of the simulation.
    pub(crate) ahead: Duration,
    /// The seconds by which the time of day is behind.
    pub(crate) late: u64,
    /// The uptime that has passed without being simulated. Leases and takeovers count it.
    pub(crate) skipped: Duration,
}

impl Clock {
    pub(crate) const EXACT: Self = Self { rate: EXACT_RATE, ahead: Duration::ZERO, late: 0, skipped: Duration::ZERO };

    /// Returns the clock's reading when `passed` has elapsed in the world.
    fn shows(self, passed: Duration) -> Duration {
        match self.rate {
            EXACT_RATE => passed + self.ahead,
            rate => passed * rate / EXACT_RATE + self.ahead,
        }
    }

    /// Returns the world's elapsed time at which the clock reads `shown`, rounded up.
    fn will_show(self, shown: Duration) -> Duration {
        let shown = shown.saturating_sub(self.ahead);
        match self.rate {
            EXACT_RATE => shown,
            rate => (shown * EXACT_RATE + Duration::from_nanos(u64::from(rate) - 1)) / rate,
        }
    }
}

impl World {
    /// Returns a random clock within the errors that peers must tolerate.
    pub(crate) fn wrong_clock(&mut self) -> Clock {
        let clock_rates = self.clock_rates.clone();
        Clock {
            rate: clock_rates.start + u32::try_from(self.random(clock_rates.len() as u64)).unwrap(),
            ahead: Duration::from_millis(self.random(86_400_000)),
            late: self.random(86_400),
            skipped: Duration::ZERO,
        }
    }

    /// Returns the current instant by a peer's monotonic clock.
    pub(crate) fn clock(&self, n: usize) -> Instant {
        let clock = self.peers[n].clock;
        self.start + clock.shows(self.now - self.start)
    }

    /// Returns the current time by all clocks of a host: monotonic, wall and uptime.
    pub(crate) fn now_at(&self, n: usize) -> Now {
        let clock = self.peers[n].clock;
        let instant = self.clock(n);
        let uptime = instant - self.start;
        Now {
            instant,
            unix: Duration::from_secs(START_UNIX_SECS - clock.late) + uptime - clock.ahead,
            uptime: uptime + clock.skipped,
        }
    }

    /// Converts an instant of a peer's clock to the world's time.
    pub(crate) fn to_world_time(&self, n: usize, theirs: Instant) -> Instant {
        let clock = self.peers[n].clock;
        self.start + clock.will_show(theirs - self.start)
    }
}

const EXACT_RATE: u32 = 1000;
/// The start of every simulation, in Unix seconds.
const START_UNIX_SECS: u64 = 1_800_000_000;

#[test]
fn a_deadline_converted_to_world_time_is_never_early_by_the_peers_clock() {
    let ahead = Duration::from_secs(86_400);
    for (rate, ahead) in [(600, ahead), (999, Duration::ZERO), (1000, ahead), (1600, ahead)] {
        let clock = Clock { rate, ahead, late: 0, skipped: Duration::ZERO };
        for nanos in (1..5_000_000_000).step_by(7_777_777) {
            let deadline = ahead + Duration::from_nanos(nanos);
            let shown = clock.shows(clock.will_show(deadline));
            assert!(shown >= deadline && shown - deadline < Duration::from_nanos(10));
        }
    }
}
