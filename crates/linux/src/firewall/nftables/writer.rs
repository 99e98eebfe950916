//! Keeps one table in one network namespace.
//!
//! A change is written as the difference from the last one. If another program may have touched the table, or on the
//! first run, it is the difference from what the kernel lists. Only if that is refused is the table replaced, which
//! loses the elements of its dynamic sets.

use std::future::pending;
use std::sync::{Arc, Mutex, PoisonError};

use nix::errno::Errno;
use tracing::debug;
use weft_desired::nft::{Table, TableId, diff};

use super::batch::{Batch, TABLE_F_OWNER};
use super::error::{Cause, Error, lacks_nftables};
use super::listing::{self, Listing};
use super::socket::Socket;
use super::watch::Watch;

/// How many used sockets [`Batches`] holds before it closes them.
const MAX_OPEN_SOCKETS: usize = 128;

/// What [`TableWriter::sync`] did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Synced {
    /// The table was as desired.
    Unchanged,
    /// It was written or removed.
    Updated,
    /// It was written, and another program had changed or removed it.
    Repaired,
}

/// Keeps one table. Dropping the writer leaves the table in place, unless that is owned.
#[derive(Debug)]
pub struct TableWriter {
    id: TableId,
    /// What the last successful run left in the kernel.
    written: Option<Arc<Table>>,
    /// The namespace's generation at which the kernel was known to hold just that.
    verified_at: Option<u32>,
    watch: Option<Watch>,
    /// The socket to which an owned table belongs.
    owner: Option<Socket>,
}

impl TableWriter {
    /// A writer that holds nothing open, so that it does not keep a container's namespace alive. It reads the table
    /// again after any other transaction in the namespace.
    pub fn new(id: TableId) -> Self {
        Self { id, written: None, verified_at: None, watch: None, owner: None }
    }

    /// A writer that subscribes to the changes in this thread's namespace, and reads the table again only after
    /// another program has touched it.
    pub fn watching(id: TableId) -> Self {
        let watch = Watch::new(id).inspect_err(|error| debug!(%error, "changes of nftables are detected late"));
        Self { watch: watch.ok(), ..Self::new(id) }
    }

    /// Waits until another program may have touched the table since the last [`Self::sync`]; for ever unless the writer
    /// is [`Self::watching`]. It may be cancelled.
    pub async fn disturbed(&mut self) {
        match &mut self.watch {
            Some(watch) => watch.touched().await,
            None => pending().await,
        }
    }

    /// Makes the kernel hold this table, or none. Packets meet either all of the old rules or all of the new ones.
    ///
    /// # Errors
    /// The kernel refused, and the old rules still apply.
    pub fn sync(&mut self, table: Option<&Arc<Table>>) -> Result<Synced, Error> {
        self.sync_shared(table, &Batches::default())
    }

    /// As [`Self::sync`], for one of many namespaces that get the same table.
    ///
    /// # Errors
    /// As [`Self::sync`].
    pub fn sync_shared(&mut self, table: Option<&Arc<Table>>, batches: &Batches) -> Result<Synced, Error> {
        let verified_at = self.verified_at.take();
        let is_touched = self.watch.as_mut().map(Watch::take);
        let was_owner = self.owner.is_some();
        let socket = match self.owner.take().map_or_else(Socket::open, Ok) {
            Err(errno) if table.is_none() && lacks_nftables(errno) => return Ok(Synced::Unchanged),
            socket => socket.map_err(|errno| self.unreadable(errno))?,
        };
        let synced = match table {
            Some(table) => {
                listing::generation(&socket).map_err(|errno| self.unreadable(errno)).and_then(|generation| {
                    let is_verified = verified_at.is_some_and(|at| is_touched.map_or(at == generation, |is| !is));
                    self.write(&Run { socket: &socket, generation, is_verified, was_owner, batches }, table)
                })
            }
            None => self.remove(&socket),
        };
        if self.written.as_ref().is_some_and(|table| table.is_owned) {
            self.owner = Some(socket);
        } else if synced != Ok(Synced::Unchanged) {
            batches.close_later(socket);
        }
        synced
    }

    fn remove(&mut self, socket: &Socket) -> Result<Synced, Error> {
        let is_there = match listing::table_flags(socket, self.id) {
            Err(errno) if lacks_nftables(errno) => false,
            flags => flags.map_err(|errno| self.unreadable(errno))?.is_some(),
        };
        if is_there {
            let mut batch = Batch::new(self.id.family, self.id.name);
            batch.delete_table();
            batch.commit(socket).map_err(|cause| Error::new(self.id, cause))?;
            if let Some(watch) = &mut self.watch {
                watch.skip_own(socket, || false);
            }
        }
        self.written = None;
        Ok(if is_there { Synced::Updated } else { Synced::Unchanged })
    }

    fn write(&mut self, run: &Run<'_>, table: &Arc<Table>) -> Result<Synced, Error> {
        let flags = listing::table_flags(run.socket, self.id).map_err(|errno| self.unreadable(errno))?;
        let wanted_flags = if table.is_owned { TABLE_F_OWNER } else { 0 };
        let can_stay = flags == Some(wanted_flags) && table.is_owned == run.was_owner;
        let commit = |batch: Result<Arc<Batch>, Cause>| {
            batch.and_then(|batch| if batch.is_empty() { Ok(0) } else { batch.commit(run.socket) })
        };

        let mut is_tampered = self.written.is_some() && !can_stay;
        let mut outcome = None;
        if flags.is_none() {
            outcome = Some(commit(run.batches.between(None, table)));
        } else if can_stay {
            if let Some(written) = self.written.as_ref().filter(|_| run.is_verified) {
                outcome = commit(run.batches.between(Some(written), table)).ok().map(Ok);
            }
            if outcome.is_none() {
                let listing = Listing::read(run.socket, self.id).map_err(|errno| self.unreadable(errno))?;
                let written = self.written.as_deref();
                is_tampered = written.is_some_and(|old| !diff(&listing.compared_with(old, written), old).is_empty());
                outcome = Some(commit(encode(Start::From(&listing.compared_with(table, written)), table)));
            }
        }
        let transactions = match outcome {
            Some(Ok(transactions)) => Ok(transactions),
            Some(Err(cause @ Cause::TooLarge(_))) => Err(cause),
            // A replacement depends on nothing in the kernel, so its refusal names the true cause.
            Some(Err(_)) | None => {
                debug!(table = %self.id, ?outcome, "replacing the nftables table");
                commit(encode(Start::Replace, table))
            }
        };
        let transactions = transactions.map_err(|cause| Error::new(self.id, cause))?;

        let generation = run.generation.wrapping_add(transactions);
        if let Some(watch) = self.watch.as_mut().filter(|_| transactions > 0) {
            watch.skip_own(run.socket, || listing::generation(run.socket) == Ok(generation));
        }
        (self.written, self.verified_at) = (Some(table.clone()), Some(generation));
        Ok(match (transactions, is_tampered) {
            (0, _) => Synced::Unchanged,
            (_, false) => Synced::Updated,
            (_, true) => Synced::Repaired,
        })
    }

    fn unreadable(&self, errno: Errno) -> Error {
        Error::unreadable(self.id, errno)
    }
}

/// Asks whether the kernel would take this table, and changes nothing.
///
/// # Errors
/// It would refuse.
pub fn validate(table: &Table) -> Result<(), Error> {
    let socket = Socket::open().map_err(|errno| Error::unreadable(table.id, errno))?;
    encode(Start::Replace, table).and_then(|batch| batch.validate(&socket)).map_err(|cause| Error::new(table.id, cause))
}

/// The circumstances of one run.
struct Run<'a> {
    socket: &'a Socket,
    /// The namespace's generation before anything was read.
    generation: u32,
    /// Whether the kernel holds what was written last.
    is_verified: bool,
    /// Whether the socket owns the table.
    was_owner: bool,
    batches: &'a Batches,
}

/// What a batch expects in the kernel.
enum Start<'a> {
    Absent,
    From(&'a Table),
    /// Anything.
    Replace,
}

fn encode(start: Start<'_>, table: &Table) -> Result<Arc<Batch>, Cause> {
    let mut batch = Batch::new(table.id.family, table.id.name);
    if let Start::From(before) = start {
        batch.apply(&diff(before, table))?;
    } else {
        if matches!(start, Start::Replace) {
            batch.delete_table();
        }
        batch.add_table(table.is_owned);
        batch.apply(&diff(&Table::new(table.id), table))?;
    }
    Ok(Arc::new(batch))
}

/// What the writers of many namespaces share during one round: the encoded differences, and their used sockets.
///
/// Closing a socket right after its transaction waits for the kernel to free what that deleted, which takes some
/// milliseconds. So they are closed together, at the latest when this is dropped.
#[derive(Debug, Default)]
pub struct Batches {
    encoded: Mutex<Vec<Encoded>>,
    sockets: Mutex<Vec<Socket>>,
}

#[derive(Debug)]
struct Encoded {
    before: Option<Arc<Table>>,
    after: Arc<Table>,
    batch: Arc<Batch>,
}

impl Batches {
    fn between(&self, before: Option<&Arc<Table>>, after: &Arc<Table>) -> Result<Arc<Batch>, Cause> {
        let mut encoded = self.encoded.lock().unwrap_or_else(PoisonError::into_inner);
        let known = encoded.iter().find(|known| {
            known.before.as_ref().map(Arc::as_ptr) == before.map(Arc::as_ptr) && Arc::ptr_eq(&known.after, after)
        });
        if let Some(known) = known {
            return Ok(known.batch.clone());
        }
        let batch = match before {
            Some(before) if Arc::ptr_eq(before, after) => Arc::new(Batch::new(after.id.family, after.id.name)),
            Some(before) => encode(Start::From(before), after)?,
            None => encode(Start::Absent, after)?,
        };
        encoded.push(Encoded { before: before.cloned(), after: after.clone(), batch: batch.clone() });
        Ok(batch)
    }

    fn close_later(&self, socket: Socket) {
        let mut sockets = self.sockets.lock().unwrap_or_else(PoisonError::into_inner);
        if sockets.len() == MAX_OPEN_SOCKETS {
            sockets.clear();
        }
        sockets.push(socket);
    }
}
