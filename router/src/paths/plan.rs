//! The schedule of probes on one path, as `pacing.rs` has decided it.

use std::time::{Duration, Instant};

use crate::probes::liveness::{PATH_SEARCH_INTERVAL, Pace};

/// The schedule of heartbeats, MTU probes and stream openings on one path.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Plan {
    /// The pace of the path's heartbeats; `None` if it gets none.
    pub(super) pace: Option<Pace>,
    /// True if the path is due for quick samples.
    pub(super) is_quick: bool,
    /// True if quick samples are charged to the path's [`Budget`].
    pub(super) is_budgeted: bool,
    /// True if path MTU discovery runs on the path.
    pub(super) probes_size: bool,
    /// The time at which the path's data stream is to be opened.
    pub(super) open_at: Option<Instant>,
}

impl Plan {
    /// Returns whether nothing is sent on the path at all.
    pub(super) fn is_resting(self) -> bool {
        self.pace.is_none()
    }

    /// Returns whether heartbeats are frequent enough to measure the path, and not only to keep it on standby.
    pub(super) fn is_measuring(self) -> bool {
        self.pace.is_some_and(|pace| pace.alive <= PATH_SEARCH_INTERVAL)
    }
}

/// The quick samples that a path of an idle link may take: a token bucket, kept as the time at which it is full again.
#[derive(Debug, Clone, Copy)]
pub(super) struct Budget {
    full_at: Instant,
}

impl Budget {
    pub(super) fn new(now: Instant) -> Self {
        Self { full_at: now }
    }

    pub(super) fn spend(&mut self, now: Instant) {
        self.full_at = self.full_at.max(now) + IDLE_SAMPLE_REFILL_INTERVAL;
    }

    pub(super) fn has_tokens(self, now: Instant) -> bool {
        self.full_at < now + IDLE_SAMPLE_REFILL_INTERVAL * IDLE_SAMPLE_BUDGET
    }

    /// Returns whether any of the further tokens are left that only a path which seems repaired may use.
    pub(super) fn has_reserve(self, now: Instant) -> bool {
        self.full_at < now + IDLE_SAMPLE_REFILL_INTERVAL * (IDLE_SAMPLE_BUDGET + REPAIR_RESERVE)
    }
}

/// The most quick samples that a path of an idle link may take in one burst: enough for a lossy path to recover.
const IDLE_SAMPLE_BUDGET: u32 = 400;
/// The tokens for telling a repair from luck. Lasting loss uses them up in about a quarter of an hour.
const REPAIR_RESERVE: u32 = 150;
/// The time in which the budget of an idle path gains one sample, which gives some 1,400 a day.
const IDLE_SAMPLE_REFILL_INTERVAL: Duration = Duration::from_secs(60);
