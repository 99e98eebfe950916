//! Hold-down: the wait before frames return to a path, or a lower cost is published. It doubles with each relapse, as in
//! route flap damping (RFC 2439), so that a path which is bad only while it is in use is tried ever more rarely.

use std::time::{Duration, Instant};

use weft_wire::Backoff;

/// The hold-down of one path, or of a link's cost.
#[derive(Debug)]
pub(super) struct HoldDown {
    pause: Backoff,
    until: Option<Instant>,
    /// The time of the last recovery, unless a new hold-down has begun since.
    recovered_at: Option<Instant>,
}

impl HoldDown {
    pub(super) fn new() -> Self {
        Self { pause: Backoff::doubling(MIN_HOLD_DOWN, MAX_HOLD_DOWN), until: None, recovered_at: None }
    }

    /// Starts the hold-down, because frames have left the path or the cost has risen. A relapse doubles its length.
    pub(super) fn begin(&mut self, now: Instant) {
        match self.recovered_at.take() {
            Some(at) if now < at + HOLD_DOWN_RELAPSE_PERIOD => self.pause.grow(),
            Some(_) => self.pause.reset(),
            None => {}
        }
        self.until = Some(now + self.pause.pause());
    }

    /// Returns when the hold-down ends, if it is running.
    pub(super) fn until(&self, now: Instant) -> Option<Instant> {
        self.until.filter(|until| now < *until)
    }

    /// Ends the hold-down and records a recovery, because frames have returned to the path or the cost has fallen.
    pub(super) fn recover(&mut self, now: Instant) {
        if self.until.take().is_some() {
            self.recovered_at = Some(now);
        }
    }
}

/// The length of a hold-down that follows no relapse.
const MIN_HOLD_DOWN: Duration = Duration::from_secs(15);
/// The longest hold-down, which is reached after six relapses in a row.
const MAX_HOLD_DOWN: Duration = Duration::from_mins(16);
/// A hold-down that begins within this time after a recovery counts as a relapse.
const HOLD_DOWN_RELAPSE_PERIOD: Duration = Duration::from_mins(10);
