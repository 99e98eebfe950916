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

/// The time that a command waits for a write that does not complete. Callers give up after ten seconds.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(8);

/// The ticket and result of a staged command. A success has the kind of the objects that it changed, if any.
pub(crate) type Committed = (Ticket, Result<Option<Kind>, Failure>);

/// The edits of one part that wait for the disk, oldest first.
#[derive(Debug)]
pub(crate) struct Staged<E>(Counted<Vec<Transaction<E>>>);

#[derive(Debug)]
struct Transaction<E> {
    /// The ticket of the waiting command; `None` if no command waits, or once it has timed out.
    ticket: Option<Ticket>,
    edit: E,
    deadline: Instant,
    /// True if the edit is part of the write that is under way.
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

    /// Returns whether any edit has yet to be submitted with a write.
    pub(crate) fn awaits_write(&self) -> bool {
        self.0.iter().any(|transaction| !transaction.is_submitted)
    }

    /// Marks all staged edits as part of the write that has just started.
    pub(crate) fn handle_submitted(&mut self) {
        // A mutable borrow counts as a change, even if there are no edits.
        if self.is_empty() {
            return;
        }
        for transaction in self.0.iter_mut() {
            transaction.is_submitted = true;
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
            if now.instant < transaction.deadline {
                return true;
            }
            let Some(ticket) = transaction.ticket.take() else {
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
