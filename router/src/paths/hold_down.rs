//! The wait before good news is believed. It doubles with each relapse, as in route flap damping (RFC 2439), so that
//! something which is bad only while it is in use is tried ever more rarely.

use std::time::{Duration, Instant};

use weft_wire::Backoff;

/// The hold-down of one path, or of a link's cost.
#[derive(Debug)]
pub(super) struct HoldDown {
    pause: Backoff,
    until: Option<Instant>,
    /// When good news was believed, unless bad news has followed.
    recovered_at: Option<Instant>,
}

impl HoldDown {
    pub(super) fn new() -> Self {
        Self { pause: Backoff::doubling(FIRST, LONGEST), until: None, recovered_at: None }
    }

    /// There is bad news.
    pub(super) fn begin(&mut self, now: Instant) {
        match self.recovered_at.take() {
            Some(at) if now < at + RELAPSE => self.pause.grow(),
            Some(_) => self.pause.reset(),
            None => {}
        }
        self.until = Some(now + self.pause.pause());
    }

    /// When it ends, if it is running.
    pub(super) fn until(&self, now: Instant) -> Option<Instant> {
        self.until.filter(|until| now < *until)
    }

    /// Good news was believed.
    pub(super) fn recover(&mut self, now: Instant) {
        if self.until.take().is_some() {
            self.recovered_at = Some(now);
        }
    }
}

const FIRST: Duration = Duration::from_secs(15);
const LONGEST: Duration = Duration::from_secs(16 * 60);
/// Bad news so soon after a recovery is a relapse.
const RELAPSE: Duration = Duration::from_secs(10 * 60);
