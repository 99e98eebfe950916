//! One of the resolver's nftables tables, written off the resolver's thread.

use std::future::pending;
use std::sync::Arc;

use tokio::task::spawn_blocking;
use tracing::warn;
use weft_desired::nft::{Table, TableId};

use crate::firewall::nftables::{Error, TableWriter};

/// A table that most hosts can do without, so that a failure is only logged.
#[derive(Debug)]
pub(super) struct ResolverTable {
    id: TableId,
    /// What may be wrong without it.
    harm: &'static str,
    /// `None` until the first run.
    writer: Option<TableWriter>,
    logged: Option<Error>,
}

impl ResolverTable {
    pub(super) const fn new(id: TableId, harm: &'static str) -> Self {
        Self { id, harm, writer: None, logged: None }
    }

    /// Makes the kernel hold this table, or none.
    pub(super) async fn sync(&mut self, table: Option<Table>) {
        let mut writer = self.writer.take().unwrap_or_else(|| TableWriter::watching(self.id));
        let run = spawn_blocking(move || (writer.sync(table.map(Arc::new).as_ref()), writer));
        let Ok((synced, writer)) = run.await else {
            return;
        };
        self.writer = Some(writer);
        let error = synced.err();
        if let Some(error) = error.as_ref().filter(|_| error != self.logged) {
            warn!("{}: {error}", self.harm);
        }
        self.logged = error;
    }

    /// Waits until another program may have changed the table.
    pub(super) async fn disturbed(&mut self) {
        match &mut self.writer {
            Some(writer) => writer.disturbed().await,
            None => pending().await,
        }
    }
}
