//! Maintains the tables that keep clients from containers, and that are built whole from one part of the desired state.

use std::sync::Arc;
use std::time::Duration;

use weft_rules::nft::{Table, TableId};
use weft_rules::policy::PUBLISHED_TABLE;
use weft_rules::tables::fence;
use weft_rules::{Fence, PublishedRules, Versioned};

use super::reconciler::{Outcome, Pace, Reconcile};
use crate::firewall::nftables::TableWriter;

/// The part of the reconciler that writes one such table, and restores it after another program has changed it.
pub(super) struct GuardTable<T> {
    writer: TableWriter,
    build: fn(&T) -> Option<Table>,
    /// What happens while the table cannot be written.
    danger: &'static str,
}

impl GuardTable<Fence> {
    pub(super) fn fence() -> Self {
        Self::new(fence::TABLE, Fence::table, "clients can reach the copies of services that are not their homes")
    }
}

impl GuardTable<PublishedRules> {
    pub(super) fn published() -> Self {
        Self::new(PUBLISHED_TABLE, PublishedRules::table, "policies do not hold for the clients of Docker's proxy")
    }
}

impl<T> GuardTable<T> {
    fn new(id: TableId, build: fn(&T) -> Option<Table>, danger: &'static str) -> Self {
        Self { writer: TableWriter::watching(id), build, danger }
    }
}

impl<T> Reconcile for GuardTable<T> {
    type Spec = T;
    const PACE: Pace = Pace {
        interval: Duration::from_secs(60),
        retry: Duration::from_secs(1),
        settle: Duration::ZERO,
        rest: Duration::from_millis(10)..=Duration::from_secs(1),
    };

    async fn reconcile(&mut self, spec: &Versioned<T>) -> Outcome {
        Outcome::with_errors(self.writer.sync((self.build)(spec).map(Arc::new).as_ref()).err())
    }

    async fn disturbed(&mut self) {
        self.writer.disturbed().await;
    }

    fn describe(&self, why: &str) -> String {
        format!("{}: {why}", self.danger)
    }
}
