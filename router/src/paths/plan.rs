//! What is to be sent on one path, as `pacing.rs` has decided it.

use std::time::{Duration, Instant};

use crate::probes::liveness::{Pace, SEARCH_INTERVAL};

/// What is to be sent on a path.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Plan {
    /// The pace of its heartbeats; `None` if it gets none.
    pub(super) pace: Option<Pace>,
    /// Whether its quick samples come out of its budget.
    pub(super) is_budgeted: bool,
    /// Whether its limit of size is probed.
    pub(super) probes_size: bool,
    /// When its stream is to be opened.
    pub(super) open_at: Option<Instant>,
}

impl Plan {
    /// Whether nothing is sent on the path at all.
    pub(super) fn is_resting(self) -> bool {
        self.pace.is_none()
    }

    /// Whether the path is measured, and not only kept in view.
    pub(super) fn is_watching(self) -> bool {
        self.pace.is_some_and(|pace| pace.alive <= SEARCH_INTERVAL)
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
        self.full_at = self.full_at.max(now) + BUDGET_REFILL;
    }

    pub(super) fn is_left(self, now: Instant) -> bool {
        self.full_at < now + BUDGET_REFILL * BUDGET
    }
}

/// The quick samples of an idle path: enough at once for a lossy path to recover, and then some 1,400 a day.
const BUDGET: u32 = 400;
const BUDGET_REFILL: Duration = Duration::from_secs(60);
