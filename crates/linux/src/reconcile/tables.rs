//! The host's tables of policies, services and gateways. Only what changed is written, and what another program changes
//! is put back. An object that the kernel refuses is closed, and all others stay in force.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};
use weft_desired::nft::Table;
use weft_desired::tables::interlock;
use weft_desired::{Versioned, policy, service};

use super::driver::{Outcome, Pace, Reconcile};
use super::flows::Rewritten;
use super::host_timeout::{self, restore_host_timeout};
use super::refused::Refused;
use super::rules::Rules;
use crate::firewall::nftables::{self, Synced, TableWriter};

/// The part for one table.
pub(super) struct HostTable<R: Rules> {
    builder: R::Builder,
    /// The table, and the version that it was built from.
    built: (u64, Option<Arc<Table>>),
    refused: Refused<R>,
    writer: TableWriter,
    /// Only the table of policies has one.
    interlock: Option<Interlock>,
    /// Only the table of services uses it, see [`host_timeout`].
    timeout_file: PathBuf,
    rewritten: Rewritten,
}

impl<R: Rules> HostTable<R> {
    pub(super) fn new(rewritten: Rewritten, timeout_file: PathBuf) -> Self {
        Self {
            timeout_file,
            rewritten,
            builder: R::Builder::default(),
            built: (0, None),
            refused: Refused::default(),
            writer: TableWriter::watching(R::TABLE),
            interlock: (R::TABLE == policy::TABLE).then(Interlock::new),
        }
    }

    fn build(&mut self, rules: &Versioned<R>) {
        let table = self.refused.closed_in(&**rules).build(&mut self.builder);
        self.built = (rules.version(), table);
    }
}

impl<R: Rules> Reconcile for HostTable<R> {
    type Spec = R;
    const PACE: Pace = Pace {
        interval: Duration::from_secs(60),
        retry: Duration::from_secs(5),
        settle: Duration::ZERO,
        rest: Duration::from_millis(100)..=Duration::from_secs(3),
    };

    async fn reconcile(&mut self, rules: &Versioned<R>) -> Outcome {
        if self.built.0 == 0 && !rules.is_complete() && nftables::exists(R::TABLE) {
            return Outcome { is_deferred: true, ..Outcome::default() };
        }
        if self.refused.expire(rules) || self.built.0 != rules.version() {
            self.build(rules);
        }
        if let (Some(interlock), None) = (&mut self.interlock, &self.built.1) {
            interlock.set(false);
        }
        let mut synced = self.writer.sync(self.built.1.as_ref());
        if synced.is_err() && self.refused.search(rules) {
            self.build(rules);
            synced = self.writer.sync(self.built.1.as_ref());
        }
        let table = self.built.1.as_ref();
        if matches!(synced, Ok(Synced::Repaired)) {
            info!("another program changed the nftables table {}: rewriting it", R::TABLE);
        }
        if R::TABLE != policy::TABLE && matches!(synced, Ok(Synced::Updated | Synced::Repaired)) {
            self.rewritten.notify_one();
        }
        if R::TABLE == service::TABLE {
            match table {
                Some(_) => host_timeout::raise(&self.timeout_file),
                None => restore_host_timeout(&self.timeout_file),
            }
        }
        if let (Some(interlock), Some(_), Ok(_)) = (&mut self.interlock, table, &synced) {
            interlock.set(true);
        }
        let mut outcome = Outcome::of(synced.err());
        outcome.trouble.extend(self.refused.troubles());
        outcome
    }

    async fn disturbed(&mut self) {
        self.writer.disturbed().await;
    }

    fn describe(&self, why: &str) -> String {
        format!("rules are not up to date: {why}")
    }
}

/// The table that fails closed while that of policies is missing. It drops what that one has not stamped, so it comes
/// after it and goes before it.
struct Interlock {
    table: Arc<Table>,
    writer: TableWriter,
    has_warned: bool,
    is_unsupported: bool,
}

impl Interlock {
    fn new() -> Self {
        Self {
            table: Arc::new(interlock::table()),
            writer: TableWriter::new(interlock::TABLE),
            has_warned: false,
            is_unsupported: false,
        }
    }

    fn set(&mut self, is_engaged: bool) {
        // A kernel that has refused it once will again, and each refusal takes it some milliseconds.
        if self.is_unsupported {
            return;
        }
        if let Err(error) = self.writer.sync(is_engaged.then_some(&self.table)) {
            self.is_unsupported = error.is_unsupported();
            if !std::mem::replace(&mut self.has_warned, true) {
                warn!(
                    %error,
                    "policies lapse for a moment whenever the host's firewall is flushed; preventing that needs Linux 5.12"
                );
            }
        }
    }
}
