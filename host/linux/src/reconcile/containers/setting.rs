//! A setting in a container's namespace, with the schedule on which it is written, checked and retried.

use std::time::Duration;

use tokio::time::Instant;
use weft_wire::Backoff;

/// A setting that one container should have, such as its routes, with the schedule for writing it.
pub(super) struct Setting<T> {
    desired: Option<T>,
    /// The time of the next write or check; `None` if there is none.
    due: Option<Instant>,
    /// The error of the last attempt, if it failed, and the back-off for further failures.
    failure: Option<(String, Backoff)>,
    /// The interval between routine checks.
    interval: Duration,
}

impl<T: Clone + PartialEq> Setting<T> {
    /// Creates a setting without a value. Different `number`s give different intervals, so that containers are not all
    /// checked at once.
    pub(super) fn new(number: u32) -> Self {
        Self {
            desired: None,
            due: None,
            failure: None,
            interval: MAX_SETTING_CHECK_INTERVAL - Duration::from_millis(100) * (number % 50),
        }
    }

    /// Sets the value. With `None` the container is left as it is.
    pub(super) fn set(&mut self, desired: Option<&T>) {
        if self.desired.as_ref() != desired {
            self.desired = desired.cloned();
            self.failure = None;
            self.make_due();
        }
    }

    /// Makes the setting due now, if it has a value.
    pub(super) fn make_due(&mut self) {
        self.due = self.desired.is_some().then(Instant::now);
    }

    /// Returns the value, if it is due to be written or checked.
    pub(super) fn due(&self) -> Option<&T> {
        if self.due? <= Instant::now() { self.desired.as_ref() } else { None }
    }

    /// Records the result of an attempt, and schedules the next one. An empty value only removes what an earlier run
    /// left, so it is not checked again.
    pub(super) fn record_attempt(&mut self, result: Result<(), String>, is_empty: bool) {
        let mut backoff = self
            .failure
            .take()
            .map_or(Backoff::doubling(FIRST_SETTING_RETRY_DELAY, self.interval), |(_, backoff)| backoff);
        let pause = backoff.next_pause();
        self.failure = result.err().map(|message| (message, backoff));
        self.due = match self.failure {
            Some(_) if is_empty && pause == self.interval => None,
            Some(_) => Some(Instant::now() + pause),
            None if is_empty => None,
            None => Some(Instant::now() + self.interval),
        };
    }

    /// Returns the error of the last attempt, if it failed.
    pub(super) fn error(&self) -> Option<&str> {
        self.failure.as_ref().map(|(message, _)| message.as_str())
    }

    /// Returns the time at which a failed attempt is repeated.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        if self.failure.is_some() { self.due } else { None }
    }
}

/// The longest time between two checks of a container's routes or services.
const MAX_SETTING_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The first pause after a failure: a new container's interface may be about to appear.
const FIRST_SETTING_RETRY_DELAY: Duration = Duration::from_millis(100);
