//! Maintains the table that keeps clients from the copies of a service that are not its home.

use std::sync::Arc;
use std::time::Duration;

use weft_rules::tables::fence::TABLE;
use weft_rules::{Fence, Versioned};

use super::driver::{Outcome, Pace, Reconcile};
use crate::firewall::nftables::TableWriter;

/// The part of the driver that writes the fence, and restores it after another program has changed it.
pub(super) struct FenceTable(TableWriter);

impl FenceTable {
    pub(super) fn new() -> Self {
        Self(TableWriter::watching(TABLE))
    }
}

impl Reconcile for FenceTable {
    type Spec = Fence;
    const PACE: Pace = Pace {
        interval: Duration::from_secs(60),
        retry: Duration::from_secs(1),
        settle: Duration::ZERO,
        rest: Duration::from_millis(10)..=Duration::from_secs(1),
    };

    async fn reconcile(&mut self, fence: &Versioned<Fence>) -> Outcome {
        Outcome::with_errors(self.0.sync(fence.table().map(Arc::new).as_ref()).err())
    }

    async fn disturbed(&mut self) {
        self.0.disturbed().await;
    }

    fn describe(&self, why: &str) -> String {
        format!("clients can reach the copies of services that are not their homes: {why}")
    }
}
