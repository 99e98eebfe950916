//! Decides when each chore runs while Docker serves its API.
//!
//! A *chore* compares a part of Docker with the router, and corrects the differences. An event only requests a chore, so
//! events that were missed do no harm. Docker may hold up any chore, so they run side by side, but each once at a time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A comparison of Docker with the router.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Chore {
    /// Registers the names and labels of containers, attaches restarted ones, and reports which exist.
    Containers,
    /// Creates Docker's network `weft`, reports Docker's networks and bridges, and ends leases that Docker does not list.
    Networks,
    /// Renews the gateway bridge, and reports its faults.
    GatewayBridge,
    /// Restores the own names of the listed containers, and reports what containers lack.
    Restoration,
    /// Reports the services of Compose projects, since the router doubts a report that is old.
    Projects,
    /// Reports the copies of services with data.
    Copies,
    /// Waits until the router knows of other copies.
    RemoteCopies,
    /// Starts the containers that Docker has failed to start because of weft.
    FailedStarts,
}

impl Chore {
    /// Returns the time after which the chore runs again without a request; `None` if it never does.
    const fn interval(self) -> Option<Duration> {
        match self {
            Self::Containers | Self::Networks => Some(Duration::from_mins(1)),
            Self::GatewayBridge | Self::Restoration => Some(Duration::from_secs(30)),
            // These read the files of projects, whose changes are no events.
            Self::Projects | Self::Copies => Some(Duration::from_secs(10)),
            Self::FailedStarts => Some(Duration::from_secs(5)),
            Self::RemoteCopies => None,
        }
    }

    /// Returns the shortest time between two runs, in which a burst of events collects.
    const fn gap(self) -> Duration {
        match self {
            Self::Containers => Duration::from_millis(200),
            Self::Networks => Duration::from_millis(100),
            Self::GatewayBridge | Self::Restoration | Self::FailedStarts => Duration::ZERO,
            Self::Projects | Self::Copies | Self::RemoteCopies => Duration::ZERO,
        }
    }
}

/// The state of all chores.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// The time since which Docker has been serving; `None` while it is not.
    since: Option<Instant>,
    chores: BTreeMap<Chore, Timing>,
}

#[derive(Debug, Default)]
struct Timing {
    is_running: bool,
    /// True if a run has been requested since the last one began. Any number of requests cause one run.
    is_requested: bool,
    /// True if the present run was requested.
    was_requested: bool,
    ended_at: Option<Instant>,
    /// The time after the last run at which the next starts without a request.
    pause: Option<Duration>,
}

impl Schedule {
    /// Requests the chores that need no list of containers.
    pub(crate) fn start(&mut self, now: Instant) {
        self.since = Some(now);
        for chore in [Chore::Containers, Chore::Networks, Chore::Copies, Chore::FailedStarts] {
            self.request(chore);
        }
    }

    pub(crate) fn stop(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn request(&mut self, chore: Chore) {
        if self.since.is_some() {
            self.chores.entry(chore).or_default().is_requested = true;
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.chores.keys().filter_map(|chore| self.due(*chore)).min()
    }

    /// Returns a chore that is due, which counts as running from then on.
    pub(crate) fn poll_chore(&mut self, now: Instant) -> Option<Chore> {
        let chore = *self.chores.keys().find(|chore| self.due(**chore).is_some_and(|due| due <= now))?;
        let timing = self.chores.get_mut(&chore)?;
        timing.is_running = true;
        timing.was_requested = std::mem::take(&mut timing.is_requested);
        Some(chore)
    }

    /// Ends a run. `again_in` is the pause that the chore asks for, if its interval is too long.
    pub(crate) fn handle_done(&mut self, chore: Chore, again_in: Option<Duration>, now: Instant) {
        let Some(timing) = self.chores.get_mut(&chore) else {
            return;
        };
        let recheck = (chore == Chore::Containers && timing.was_requested).then_some(RECHECK_DELAY);
        timing.is_running = false;
        timing.ended_at = Some(now);
        timing.pause = [again_in, recheck, chore.interval()].into_iter().flatten().min();
    }

    fn due(&self, chore: Chore) -> Option<Instant> {
        let timing = self.chores.get(&chore).filter(|timing| !timing.is_running)?;
        let pause = if timing.is_requested { Duration::ZERO } else { timing.pause? };
        timing.ended_at.map(|ended_at| ended_at + chore.gap() + pause).or(self.since)
    }
}

/// The delay of a second check of the containers after each event, since Docker's list lags behind its events.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_requests_causes_one_more_run_and_a_recheck() {
        let start = Instant::now();
        let mut schedule = Schedule::default();
        schedule.request(Chore::Containers);
        assert_eq!(schedule.poll_timeout(), None, "Docker is away");
        schedule.start(start);
        assert_eq!(std::iter::from_fn(|| schedule.poll_chore(start)).count(), 4);

        schedule.request(Chore::Containers);
        schedule.request(Chore::Containers);
        assert_eq!(schedule.poll_timeout(), None, "all are running");
        let mut now = start;
        let runs = [(); 3].map(|()| {
            schedule.handle_done(Chore::Containers, None, now);
            now = schedule.poll_timeout().unwrap();
            assert_eq!(schedule.poll_chore(now), Some(Chore::Containers));
            (now - start).as_millis()
        });
        assert_eq!(runs, [200, 1400, 61_600]);
    }
}
