//! The persistent state, how much of it is on disk, and what is waiting for the disk.
//!
//! The loop changes the state in memory and continues; a thread writes it (`state/writer.rs`). Changes are numbered, so
//! that anything that depends on one is released only when that change is on disk. A failed write is retried every
//! [`RETRY`].
//!
//! Invariant: an allocation is on disk before its reply, or any message that reveals it, is sent.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{debug, error, info};
use weft_api::report::{Pending, Report};
use weft_dns::NameTable;
use weft_ipam::Saved;
use weft_wire::PeerName;

use super::Node;
use super::disk_waits::{DiskWaits, Due};
use crate::event::Failure;
use crate::state::{Changes, History, Outcome, State, Writer};

/// The delay before a failed write is retried, if nothing changes.
const RETRY: Duration = Duration::from_secs(2);
/// A write that takes longer than this is reported like a failure.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state and its write progress.
pub(crate) struct Persisted {
    /// All but pools and names, which the writer has.
    pub(crate) state: State,
    /// Earlier passwords, and this host's own changes.
    pub(crate) history: History,
    /// Where the state that was found at the start is, if it was a copy of another host's.
    pub(crate) set_aside: Option<PathBuf>,
    /// Why the last write failed, if it did.
    pub(crate) failure: Option<String>,
    writer: Writer,
    /// The next changes for the writer; for `state`, only whether it changed.
    changes: Changes,
    is_state_changed: bool,
    /// Numbers of the last change, of the last one of addresses, of the last that the writer was given, and of
    /// the last that is on the disk.
    changed: u64,
    addressed: u64,
    given: u64,
    kept: u64,
    /// Since when a write is under way.
    writing: Option<Instant>,
    retry: Instant,
    /// Answers and messages that wait for the disk.
    pub(super) held: DiskWaits,
}

impl Persisted {
    /// `failure` is why the state could not be written at the start, if it could not.
    pub(crate) fn new(
        writer: Writer,
        state: State,
        history: History,
        set_aside: Option<PathBuf>,
        failure: Option<String>,
    ) -> Self {
        let changed = u64::from(failure.is_some());
        Self {
            state,
            history,
            set_aside,
            failure,
            writer,
            changes: Changes::default(),
            is_state_changed: changed > 0,
            changed,
            addressed: 0,
            given: 0,
            kept: 0,
            writing: None,
            retry: Instant::now(),
            held: DiskWaits::default(),
        }
    }

    /// Schedules a write of the state as it is at the end of this round.
    pub(super) fn save(&mut self) {
        self.changed += 1;
        self.is_state_changed = true;
    }

    /// Schedules a write of the history as it is now.
    pub(super) fn save_history(&mut self) {
        self.changed += 1;
        self.changes.history = Some(self.history.clone());
    }

    /// Schedules a write of a pool's ring and allocations, or their removal if there are none.
    pub(super) fn save_pool(&mut self, pool: String, saved: Option<Saved>) {
        self.changed += 1;
        self.addressed = self.changed;
        self.changes.pools.insert(pool, saved);
    }

    /// Schedules a write of our own names from this table.
    pub(super) fn save_names(&mut self, names: Arc<NameTable>) {
        self.changed += 1;
        self.changes.names = Some(names);
    }

    /// The writer's next outcome.
    pub(super) async fn outcome(&mut self) -> Option<Outcome> {
        self.writer.outcome().await
    }

    /// Takes note of how a write ended.
    pub(super) fn note(&mut self, done: Result<(), String>) {
        self.writing = None;
        match done {
            Ok(()) => {
                self.kept = self.given;
                if self.failure.take().is_some() {
                    info!("the state can be written again");
                }
            }
            Err(why) => {
                self.retry = Instant::now() + RETRY;
                self.fail(why);
            }
        }
    }

    fn fail(&mut self, why: String) {
        if self.failure.as_ref() != Some(&why) {
            error!(
                why,
                "the state cannot be written: no address is given out until it can"
            );
        }
        self.failure = Some(why);
    }

    /// Gives the writer what has changed, if it is free.
    fn hand_over(&mut self) {
        if let Some(since) = self.writing {
            if since.elapsed() > WRITE_TIMEOUT && self.failure.is_none() {
                self.fail(format!(
                    "the disk has not answered for {} s",
                    WRITE_TIMEOUT.as_secs()
                ));
            }
            return;
        }
        let is_new = self.given < self.changed;
        let is_due = self.kept < self.changed && self.retry <= Instant::now();
        if !is_new && !is_due {
            return;
        }
        let mut changes = std::mem::take(&mut self.changes);
        if std::mem::take(&mut self.is_state_changed) {
            changes.rest = Some(self.state.clone());
        }
        self.given = self.changed;
        self.writing = Some(Instant::now());
        self.writer.write(changes);
    }

    /// Marks waiting requests in a report as blocked by the disk, if they are. Other peers cannot help then, and
    /// removing them would do harm.
    pub(super) fn blame_disk(&self, report: &mut Report) {
        let Some(why) = &self.failure else {
            return;
        };
        let waits_for = format!("waiting for the disk of this host: {why}");
        for pool in report.ipam.iter_mut().chain(&mut report.pools) {
            pool.fenced = false;
            for pending in &mut pool.pending {
                pending.waits_for.clone_from(&waits_for);
            }
        }
        let held = self.held.containers().map(|container| Pending {
            container: container.clone(),
            wants: "an address".to_owned(),
            waits_for: waits_for.clone(),
        });
        if let Some(pool) = &mut report.ipam {
            pool.pending.extend(held);
        }
    }

    /// Whether everything is on disk or writing has failed.
    fn is_settled(&self) -> bool {
        self.kept == self.changed || self.failure.is_some()
    }

    /// The error for requests whose change cannot be written.
    pub(super) fn refusal(&self) -> Option<Failure> {
        let why = self.failure.as_ref()?;
        let failure = Failure::unavailable(format!("the state cannot be written: {why}"));
        Some(failure.hint("make room on the disk that holds the state directory"))
    }
}

impl Node {
    /// Sends an allocator message once the changes it may reveal are on disk.
    pub(super) fn send_kept(&mut self, to: PeerName, bytes: Vec<u8>) {
        let disk = &mut self.persisted;
        if disk.addressed > disk.kept || disk.held.has_messages() {
            disk.held.message(disk.addressed, to, bytes);
        } else {
            self.send_of_addresses(to, bytes);
        }
    }

    fn send_of_addresses(&mut self, to: PeerName, bytes: Vec<u8>) {
        if let Err(error) = self.peer.router.send(to, bytes, Instant::now()) {
            debug!(peer = %to, %error, "address message not sent");
        }
    }

    /// Ends a round: schedules its changes for writing and releases what waited for earlier ones. Returns whether the
    /// router now has work to do.
    pub(super) fn follow_disk(&mut self) -> bool {
        let disk = &mut self.persisted;
        disk.held.settle(disk.changed);
        disk.hand_over();
        let refusal = disk.refusal();
        let mut has_sent = false;
        while let Some(due) = {
            let disk = &mut self.persisted;
            disk.held.due(disk.kept, refusal.as_ref())
        } {
            match due {
                Due::Message { to, bytes } => {
                    self.send_of_addresses(to, bytes);
                    has_sent = true;
                }
                Due::Answer(answer, kept) => answer(kept),
            }
        }
        has_sent
    }

    /// Waits until everything is on disk or a write fails. For shutdown only: nothing else runs meanwhile.
    pub(super) async fn settle_disk(&mut self) {
        let until = tokio::time::Instant::now() + WRITE_TIMEOUT;
        self.carry_out().await;
        while !self.persisted.is_settled() {
            match tokio::time::timeout_at(until, self.persisted.outcome()).await {
                Ok(Some(Outcome::Done(done))) => self.persisted.note(done),
                Ok(Some(Outcome::Covered | Outcome::AnotherMachine)) => {}
                Ok(None) | Err(_) => break,
            }
            self.carry_out().await;
        }
    }
}
