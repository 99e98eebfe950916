//! One of the resolver's nftables tables, written off the resolver's thread.

use std::future::pending;
use std::sync::Arc;

use tokio::task::spawn_blocking;
use tracing::warn;
use weft_rules::nft::{Table, TableId};

use crate::firewall::nftables::{Error, TableWriter};

/// A table that most hosts can do without, so a failure to write it is only logged.
#[derive(Debug)]
pub(super) struct ResolverTable {
    id: TableId,
    /// The start of the warning: what may go wrong without the table.
    consequence: &'static str,
    /// The table's writer; `None` until the first sync.
    writer: Option<TableWriter>,
    /// The error of the last sync, kept so that the same error is logged only once.
    last_error: Option<Error>,
}

impl ResolverTable {
    pub(super) const fn new(id: TableId, consequence: &'static str) -> Self {
        Self { id, consequence, writer: None, last_error: None }
    }

    /// Writes `table` to the kernel, or deletes the table if it is `None`.
    pub(super) async fn sync(&mut self, table: Option<Table>) {
        let mut writer = self.writer.take().unwrap_or_else(|| TableWriter::watching(self.id));
        let task = spawn_blocking(move || {
            let result = writer.sync(table.map(Arc::new).as_ref());
            (result, writer)
        });
        let Ok((result, writer)) = task.await else {
            return;
        };
        self.writer = Some(writer);

        if let Err(error) = &result
            && self.last_error.as_ref() != Some(error)
        {
            warn!("{}: {error}", self.consequence);
        }
        self.last_error = result.err();
    }

    /// Waits until another program may have changed the table.
    pub(super) async fn disturbed(&mut self) {
        match &mut self.writer {
            Some(writer) => writer.disturbed().await,
            None => pending().await,
        }
    }
}
