//! Numbers the changes of the state, and has them written, one write at a time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{error, info};
use weft_dns::NameTable;
use weft_ipam::{SavedPool, Subnet};

use crate::state::{Changes, History, Sections, State};
use crate::{Failure, Now};

/// The delay before a failed write is retried, if nothing changes.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(2);
/// A write that takes longer than this is reported like a failure.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The progress of writing the state: which changes exist, which are being written, and which are saved.
#[derive(Debug)]
pub(crate) struct Disk {
    /// The changes for the next write.
    changes: Changes,
    /// The sections as they were last set.
    sections: Arc<Sections>,
    history: Arc<History>,
    /// The number of the last change.
    changed: u64,
    /// The number of the last change of a pool.
    pool_changed: u64,
    /// The number of the last change that was submitted with a write.
    submitted: u64,
    /// The number of the last change that is on the disk.
    saved: u64,
    /// The start of the write that is under way, if there is one.
    writing_since: Option<Instant>,
    retry_at: Instant,
    failure: Option<String>,
    /// The time at which writes started to fail.
    failing_since: Instant,
    /// True unless the simulation has switched off [`crate::Rule::SaveFirst`].
    saves_first: bool,
}

impl Disk {
    /// Starts with a state that is on the disk, unless there is a `failure`.
    pub(crate) fn new(state: &State, failure: Option<String>, saves_first: bool, now: Now) -> Self {
        Self {
            changes: Changes::default(),
            sections: Arc::new(state.sections.clone()),
            history: Arc::new(state.history.clone()),
            changed: u64::from(failure.is_some()),
            pool_changed: 0,
            submitted: 0,
            saved: 0,
            writing_since: None,
            retry_at: now.instant,
            failure,
            failing_since: now.instant,
            saves_first,
        }
    }

    /// Saves a pool's ring and allocations, or their removal.
    pub(crate) fn set_pool(&mut self, pool: Subnet, saved: Option<SavedPool>) {
        self.changed += 1;
        self.pool_changed = self.changed;
        self.changes.pools.insert(pool, saved);
    }

    /// Forces a write although nothing in the state has changed.
    pub(crate) fn touch(&mut self) {
        self.changed += 1;
    }

    /// Saves this host's own names from the table.
    pub(crate) fn set_names(&mut self, names: NameTable) {
        self.changed += 1;
        self.changes.names = Some(names);
    }

    /// Saves the other sections and the history, if they differ from what was set before.
    pub(crate) fn set(&mut self, sections: Sections, history: History) {
        if sections != *self.sections {
            self.changed += 1;
            self.sections = Arc::new(sections);
            self.changes.sections = Some(self.sections.clone());
        }
        if history != *self.history {
            self.changed += 1;
            self.history = Arc::new(history);
            self.changes.history = Some(self.history.clone());
        }
    }

    /// Returns the changes for the next write, if one is due and none is under way.
    pub(crate) fn poll_write(&mut self, now: Now) -> Option<Changes> {
        if let Some(since) = self.writing_since {
            if now.since(since) >= WRITE_TIMEOUT && self.failure.is_none() {
                self.fail(format!("the disk has not answered for {} s", WRITE_TIMEOUT.as_secs()), now);
            }
            return None;
        }
        let is_retry_due = self.saved < self.changed && self.retry_at <= now.instant;
        if self.submitted == self.changed && !is_retry_due {
            return None;
        }
        self.submitted = self.changed;
        self.writing_since = Some(now.instant);
        Some(std::mem::take(&mut self.changes))
    }

    pub(crate) fn handle_saved(&mut self, result: Result<(), String>, now: Now) {
        self.writing_since = None;
        match result {
            Ok(()) => {
                self.saved = self.submitted;
                if self.failure.take().is_some() {
                    info!("the state can be written again");
                }
            }
            Err(why) => {
                self.retry_at = now.instant + WRITE_RETRY_DELAY;
                self.fail(why, now);
            }
        }
    }

    fn fail(&mut self, why: String, now: Now) {
        if self.failure.is_none() {
            self.failing_since = now.instant;
        }
        if self.failure.as_ref() != Some(&why) {
            error!(why, "the state cannot be written: no address is given out until it can");
        }
        self.failure = Some(why);
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        match self.writing_since {
            Some(since) => self.failure.is_none().then_some(since + WRITE_TIMEOUT),
            None => (self.saved < self.changed).then_some(self.retry_at),
        }
    }

    pub(crate) fn last_change(&self) -> u64 {
        self.changed
    }

    pub(super) fn last_pool_change(&self) -> u64 {
        self.pool_changed
    }

    pub(super) fn has_saved(&self, change: u64) -> bool {
        change <= self.saved || !self.saves_first
    }

    /// Returns whether all changes are on the disk, or writing has failed.
    pub(crate) fn is_saved_or_failed(&self) -> bool {
        self.saved == self.changed || self.failure.is_some()
    }

    /// Returns the error of the last write, if it failed.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Returns the error of the last write, if writes have been failing for at least `duration`.
    pub(crate) fn failure_lasting(&self, duration: Duration, now: Now) -> Option<&str> {
        if now.since(self.failing_since) < duration {
            return None;
        }
        self.failure()
    }

    /// Refuses a command before it changes anything, if the last write failed.
    pub(crate) fn ensure_writable(&self) -> Result<(), Failure> {
        match self.failure() {
            Some(why) => Err(refusal(why, "nothing was changed")),
            None => Ok(()),
        }
    }
}

/// Returns the failure of a command whose change cannot be written; `outcome` says what became of the change.
pub(super) fn refusal(why: &str, outcome: &str) -> Failure {
    Failure::unavailable(format!("the state cannot be written: {why}; {outcome}"))
        .hint("make room on the disk that holds the state directory, or find out why it is slow")
}
