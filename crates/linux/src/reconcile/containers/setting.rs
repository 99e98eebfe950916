//! Something that is written into a container's namespace, and when it is due.

use std::time::Duration;

use tokio::time::Instant;
use weft_wire::Backoff;

/// A value that one container should have.
pub(super) struct Setting<T> {
    desired: Option<T>,
    /// When to write or check it; `None` if never.
    due: Option<Instant>,
    /// Why the last attempt failed, and the pause after the next failure.
    failure: Option<(String, Backoff)>,
    /// How often it is checked.
    interval: Duration,
}

impl<T: Clone + PartialEq> Setting<T> {
    /// Containers with different numbers get different intervals, so that they are not all checked at once.
    pub(super) fn new(number: u32) -> Self {
        Self {
            desired: None,
            due: None,
            failure: None,
            interval: MAX_INTERVAL - Duration::from_millis(100) * (number % 50),
        }
    }

    /// Sets the value. With `None` the container is left as it is.
    pub(super) fn set(&mut self, desired: Option<&T>) {
        if self.desired.as_ref() != desired {
            self.desired = desired.cloned();
            self.failure = None;
            self.hasten();
        }
    }

    /// Makes it due now.
    pub(super) fn hasten(&mut self) {
        self.due = self.desired.is_some().then(Instant::now);
    }

    /// The value, if it is due.
    pub(super) fn due(&self) -> Option<&T> {
        let is_due = self.due.is_some_and(|due| due <= Instant::now());
        self.desired.as_ref().filter(|_| is_due)
    }

    /// Notes an attempt. An empty value only removes what an earlier run left, so it is not checked again.
    pub(super) fn note(&mut self, result: Result<(), String>, is_empty: bool) {
        let mut backoff =
            self.failure.take().map_or(Backoff::doubling(FIRST_RETRY, self.interval), |(_, backoff)| backoff);
        let pause = backoff.next_pause();
        self.failure = result.err().map(|why| (why, backoff));
        self.due = match self.failure {
            Some(_) if is_empty && pause == self.interval => None,
            Some(_) => Some(Instant::now() + pause),
            None if is_empty => None,
            None => Some(Instant::now() + self.interval),
        };
    }

    /// Why the container lacks the value.
    pub(super) fn trouble(&self) -> Option<&str> {
        self.failure.as_ref().map(|(why, _)| why.as_str())
    }

    /// When a failed attempt is repeated.
    pub(super) fn retry(&self) -> Option<Instant> {
        self.due.filter(|_| self.failure.is_some())
    }
}

/// The longest time between two checks.
const MAX_INTERVAL: Duration = Duration::from_secs(15);
/// The first pause after a failure: a new container's interface may be about to appear.
const FIRST_RETRY: Duration = Duration::from_millis(100);
