//! Edits that come into force only once they are on the disk.
//!
//! ```text
//!   command ──▶ staged ──▶ submitted with the next write ──▶ written: its owner commits it
//!                            └─ the write fails: nothing has changed
//! ```

use std::time::{Duration, Instant};

use weft_gossip::Kind;

use crate::counted::Counted;
use crate::{Failure, Now, Ticket};

/// How long a command waits for a write that does not end; callers give up after ten seconds.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(8);

/// How a staged command has ended, with the kind of objects that it has changed, if any.
pub(crate) type Committed = (Ticket, Result<Option<Kind>, Failure>);

/// The edits of one part that wait for the disk, oldest first.
#[derive(Debug)]
pub(crate) struct Staged<E>(Counted<Vec<Transaction<E>>>);

#[derive(Debug)]
struct Transaction<E> {
    /// `None` if nobody waits for it, or once its caller has been told that the disk does not answer.
    ticket: Option<Ticket>,
    edit: E,
    deadline: Instant,
    /// Whether the write that is under way has it.
    is_submitted: bool,
}

impl<E> Staged<E> {
    pub(crate) fn new() -> Self {
        Self(Counted::new(Vec::new()))
    }

    /// Puts an edit into the next write.
    pub(crate) fn push(&mut self, ticket: Option<Ticket>, edit: E, now: Now) {
        self.0.push(Transaction { ticket, edit, deadline: now.instant + COMMIT_TIMEOUT, is_submitted: false });
    }

    pub(crate) fn edits(&self) -> impl DoubleEndedIterator<Item = &E> {
        self.0.iter().map(|transaction| &transaction.edit)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Counts the changes of [`Self::edits`].
    pub(crate) fn changes(&self) -> u64 {
        self.0.changes()
    }

    /// Whether an edit has yet to get into a write.
    pub(crate) fn awaits_write(&self) -> bool {
        self.0.iter().any(|transaction| !transaction.is_submitted)
    }

    /// A write has begun, with all that is staged.
    pub(crate) fn handle_submitted(&mut self) {
        if !self.is_empty() {
            self.0.iter_mut().for_each(|transaction| transaction.is_submitted = true);
        }
    }

    /// Takes the edits of the write that has ended, each with the ticket that waits for it.
    pub(crate) fn take_written(&mut self) -> Vec<(Option<Ticket>, E)> {
        let count = self.0.iter().take_while(|transaction| transaction.is_submitted).count();
        if count == 0 {
            return Vec::new();
        }
        self.0.drain(..count).map(|transaction| (transaction.ticket, transaction.edit)).collect()
    }

    /// Fails the commands that have waited too long for the disk.
    pub(crate) fn handle_timeout(&mut self, now: Now) -> Vec<Committed> {
        if self.poll_timeout().is_none_or(|deadline| now.instant < deadline) {
            return Vec::new();
        }
        let mut failed = Vec::new();
        self.0.retain_mut(|transaction| {
            let Some(ticket) = transaction.ticket.take_if(|_| transaction.deadline <= now.instant) else {
                return true;
            };
            let outcome = if transaction.is_submitted {
                "the change is not in force yet, and will be if the disk completes its write"
            } else {
                "nothing was changed"
            };
            let error = format!("the state's disk has not answered for {} s; {outcome}", COMMIT_TIMEOUT.as_secs());
            failed.push((ticket, Err(Failure::unavailable(error).hint("run the command on another host"))));
            transaction.is_submitted
        });
        failed
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.0.iter().filter(|transaction| transaction.ticket.is_some()).map(|transaction| transaction.deadline).min()
    }
}
