//! Keeps one nftables table in its desired state, in one network namespace.
//!
//! A change is written as the difference from the last one. If another program may have touched the table, or on the
//! first run, it is the difference from what the kernel lists. Only if that is refused is the table replaced, which
//! loses the elements of its dynamic sets.

use std::future::pending;
use std::sync::{Arc, Mutex, PoisonError};

use nix::errno::Errno;
use tracing::debug;
use weft_rules::nft::{Element, Table, TableId, diff};

use super::batch::{Batch, TABLE_F_OWNER};
use super::error::{Cause, Error, lacks_nftables};
use super::listing::{self, Listing};
use super::socket::Socket;
use super::watch::{Watch, Watched};

/// The number of used sockets that [`Batches`] holds before it closes them; far below the usual limit of 1,024 open
/// files.
const MAX_OPEN_SOCKETS: usize = 128;

/// The outcome of a successful [`TableWriter::sync`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Synced {
    /// The table was already as desired.
    Unchanged,
    /// The table was written or deleted.
    Updated,
    /// The table was written after another program had changed or deleted it.
    Repaired,
}

/// Keeps one nftables table in its desired state. Dropping the writer leaves the table in place, unless it is an owned
/// table.
#[derive(Debug)]
pub struct TableWriter {
    id: TableId,
    /// The table that the last successful sync left in the kernel.
    written: Option<Arc<Table>>,
    /// The namespace's nftables generation at which the kernel was known to hold exactly `written`.
    verified_at: Option<u32>,
    watch: Option<Watch>,
    /// The socket to which an owned table belongs.
    owner: Option<Socket>,
}

impl TableWriter {
    /// Creates a writer that holds nothing open, so that it does not keep a container's namespace alive. The writer
    /// reads the table again after any other transaction in the namespace.
    pub fn new(id: TableId) -> Self {
        Self { id, written: None, verified_at: None, watch: None, owner: None }
    }

    /// Creates a writer that subscribes to the nftables changes in this thread's namespace, and reads the table again
    /// only after another program has touched it.
    pub fn watching(id: TableId) -> Self {
        let watch = Watch::new(Watched::Only(id)).inspect_err(
            |error| debug!(%error, "cannot subscribe to nftables notifications, so changes are detected late"),
        );
        Self { watch: watch.ok(), ..Self::new(id) }
    }

    /// Waits until another program may have touched the table since the last [`Self::sync`]; for ever unless the writer
    /// is [`Self::watching`]. The future is cancel-safe.
    pub async fn disturbed(&mut self) {
        match &mut self.watch {
            Some(watch) => watch.touched().await,
            None => pending().await,
        }
    }

    /// Writes `table` to the kernel, or deletes the table if it is `None`. Packets meet either all of the old rules or
    /// all of the new ones.
    ///
    /// # Errors
    /// The kernel refused, and the old rules still apply.
    pub fn sync(&mut self, table: Option<&Arc<Table>>) -> Result<Synced, Error> {
        self.sync_shared(table, &Batches::default())
    }

    /// Writes or deletes the table like [`Self::sync`], reusing the encoded requests in `batches` when many namespaces
    /// get the same table.
    ///
    /// # Errors
    /// The kernel refused, and the old rules still apply.
    pub fn sync_shared(&mut self, table: Option<&Arc<Table>>, batches: &Batches) -> Result<Synced, Error> {
        let verified_at = self.verified_at.take();
        let is_touched = self.watch.as_mut().map(Watch::take);
        let was_owner = self.owner.is_some();
        let socket = match self.owner.take().map_or_else(Socket::open, Ok) {
            Ok(socket) => socket,
            Err(errno) if table.is_none() && lacks_nftables(errno) => return Ok(Synced::Unchanged),
            Err(errno) => return Err(self.unreadable(errno)),
        };

        let synced = match table {
            Some(table) => match listing::generation(&socket) {
                Ok(generation) => {
                    let is_verified = match is_touched {
                        // No other program can change an owned table.
                        _ if was_owner => verified_at.is_some(),
                        Some(is_touched) => verified_at.is_some() && !is_touched,
                        // Without a subscription, any transaction in the namespace may have changed the table.
                        None => verified_at == Some(generation),
                    };
                    self.write(&SyncContext { socket: &socket, generation, is_verified, was_owner, batches }, table)
                }
                Err(errno) => Err(self.unreadable(errno)),
            },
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
        let exists = match listing::table_flags(socket, self.id) {
            Err(errno) if lacks_nftables(errno) => false,
            flags => flags.map_err(|errno| self.unreadable(errno))?.is_some(),
        };
        if exists {
            let mut batch = Batch::new(self.id.family, self.id.name);
            batch.delete_table();
            batch.commit(socket).map_err(|cause| Error::new(self.id, cause))?;
            if let Some(watch) = &mut self.watch {
                watch.skip_own(socket, || false);
            }
        }
        self.written = None;
        Ok(if exists { Synced::Updated } else { Synced::Unchanged })
    }

    fn write(&mut self, context: &SyncContext<'_>, table: &Arc<Table>) -> Result<Synced, Error> {
        let flags = listing::table_flags(context.socket, self.id).map_err(|errno| self.unreadable(errno))?;
        let wanted_flags = if table.is_owned { TABLE_F_OWNER } else { 0 };
        let can_stay = flags == Some(wanted_flags) && table.is_owned == context.was_owner;

        let mut is_tampered = self.written.is_some() && !can_stay;
        let mut outcome = None;
        if flags.is_none() {
            outcome = Some(context.commit(context.batches.between(None, table)));
        } else if can_stay {
            if context.is_verified
                && self.written.is_some()
                && let Ok(transactions) = context.commit(context.batches.between(self.written.as_ref(), table))
            {
                outcome = Some(Ok(transactions));
            }
            if outcome.is_none() {
                let listing = Listing::read(context.socket, self.id).map_err(|errno| self.unreadable(errno))?;
                let written = self.written.as_deref();
                is_tampered = written.is_some_and(|old| !diff(&listing.compared_with(old, written), old).is_empty());
                let current = listing.compared_with(table, written);
                outcome = Some(context.commit(encode(Baseline::From(&current), table)));
            }
        }
        let committed = match outcome {
            Some(Ok(transactions)) => Ok(transactions),
            Some(Err(cause @ Cause::TooLarge(_))) => Err(cause),
            // A replacement depends on nothing in the kernel, so its refusal names the true cause.
            Some(Err(_)) | None => {
                debug!(table = %self.id, ?outcome, "replacing the nftables table");
                context.commit(encode(Baseline::Replace, table))
            }
        };
        let transactions = committed.map_err(|cause| Error::new(self.id, cause))?;

        let generation = context.generation.wrapping_add(transactions);
        if transactions > 0
            && let Some(watch) = &mut self.watch
        {
            watch.skip_own(context.socket, || listing::generation(context.socket) == Ok(generation));
        }
        self.written = Some(table.clone());
        self.verified_at = Some(generation);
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

/// Checks that the kernel would accept this table, without changing anything.
///
/// # Errors
/// The kernel would refuse the table.
pub fn validate(table: &Table) -> Result<(), Error> {
    let socket = Socket::open().map_err(|errno| Error::unreadable(table.id, errno))?;
    encode(Baseline::Replace, table)
        .and_then(|batch| batch.validate(&socket))
        .map_err(|cause| Error::new(table.id, cause))
}

/// The inputs of one attempt to write a table.
struct SyncContext<'a> {
    socket: &'a Socket,
    /// The namespace's generation before anything was read.
    generation: u32,
    /// True if the kernel is known to hold the table that was written last.
    is_verified: bool,
    /// True if `socket` owns the table in the kernel.
    was_owner: bool,
    batches: &'a Batches,
}

impl SyncContext<'_> {
    /// Commits a batch, if encoding it succeeded. Returns the number of transactions, which is 0 for an empty batch.
    fn commit(&self, batch: Result<Arc<Batch>, Cause>) -> Result<u32, Cause> {
        let batch = batch?;
        if batch.is_empty() { Ok(0) } else { batch.commit(self.socket) }
    }
}

/// The state of the kernel's table that a batch starts from.
enum Baseline<'a> {
    /// The table does not exist.
    Absent,
    /// The table has this content.
    From(&'a Table),
    /// The table may be in any state, and is replaced.
    Replace,
}

fn encode(baseline: Baseline<'_>, table: &Table) -> Result<Arc<Batch>, Cause> {
    let mut batch = Batch::new(table.id.family, table.id.name);
    if let Baseline::From(before) = baseline {
        batch.apply(&diff(before, table))?;
    } else {
        if matches!(baseline, Baseline::Replace) {
            batch.delete_table();
        }
        batch.add_table(table.is_owned);
        batch.apply(&diff(&Table::new(table.id), table))?;
    }
    Ok(Arc::new(batch))
}

/// The state that the writers of many namespaces share during one round: the encoded differences, and their used
/// sockets.
///
/// Closing a socket right after its transaction waits for the kernel to free what that deleted, which takes some
/// milliseconds. So they are closed together, at the latest when this is dropped.
#[derive(Debug, Default)]
pub struct Batches {
    encoded: Mutex<Vec<CachedBatch>>,
    sockets: Mutex<Vec<Socket>>,
}

#[derive(Debug)]
struct CachedBatch {
    before: Option<Arc<Table>>,
    after: Arc<Table>,
    batch: Arc<Batch>,
}

impl Batches {
    /// Returns the batch that turns `before` into `after`, encoding it only once for each pair of tables.
    fn between(&self, before: Option<&Arc<Table>>, after: &Arc<Table>) -> Result<Arc<Batch>, Cause> {
        let mut encoded = self.encoded.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = encoded.iter().find(|cached| {
            cached.before.as_ref().map(Arc::as_ptr) == before.map(Arc::as_ptr) && Arc::ptr_eq(&cached.after, after)
        });
        if let Some(cached) = cached {
            return Ok(cached.batch.clone());
        }
        let batch = match before {
            Some(before) if Arc::ptr_eq(before, after) => Arc::new(Batch::new(after.id.family, after.id.name)),
            Some(before) => encode(Baseline::From(before), after)?,
            None => encode(Baseline::Absent, after)?,
        };
        encoded.push(CachedBatch { before: before.cloned(), after: after.clone(), batch: batch.clone() });
        Ok(batch)
    }

    /// Lists a set in the namespace of the last table that was changed, with the socket that has changed it.
    pub(crate) fn elements_just_written(&self, table: TableId, set: &str) -> Option<Vec<Element>> {
        let sockets = self.sockets.lock().unwrap_or_else(PoisonError::into_inner);
        listing::elements(sockets.last()?, table, set).ok()
    }

    fn close_later(&self, socket: Socket) {
        let mut sockets = self.sockets.lock().unwrap_or_else(PoisonError::into_inner);
        if sockets.len() == MAX_OPEN_SOCKETS {
            sockets.clear();
        }
        sockets.push(socket);
    }
}
