//! Maintains the host's tables of policies, services and gateways. Only differences are written, and changes by other
//! programs are undone. An object that the kernel refuses is closed, and all others stay in force.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};
use weft_rules::nft::Table;
use weft_rules::tables::interlock;
use weft_rules::{Versioned, policy, service};

use super::flows::TranslationChanged;
use super::host_timeout::{self, restore_host_timeout};
use super::listeners::{SPARED_PORT_CHECK_INTERVAL, SparedPrograms};
use super::reconciler::{Outcome, Pace, Reconcile};
use super::refused::RefusedObjects;
use super::rules::Rules;
use crate::firewall::nftables::{self, Synced, TableWriter};

/// The part of the reconciler that maintains one nftables table of the host.
pub(super) struct HostTable<R: Rules> {
    builder: R::Builder,
    /// The table that was built last; `None` if there should be none.
    table: Option<Arc<Table>>,
    /// The version of the rules that `table` was built from; 0 before the first build.
    built_version: u64,
    refused: RefusedObjects<R>,
    writer: TableWriter,
    /// The interlock, which only the table of policies has.
    interlock: Option<Interlock>,
    /// The file for [`host_timeout`], which only the table of services uses.
    timeout_file: PathBuf,
    /// The programs that keep a published port, which only the table of services has.
    spared: Option<SparedPrograms>,
    translation_changed: TranslationChanged,
}

impl<R: Rules> HostTable<R> {
    pub(super) fn new(
        translation_changed: TranslationChanged,
        timeout_file: PathBuf,
        precedence_file: PathBuf,
    ) -> Self {
        Self {
            timeout_file,
            spared: (R::TABLE == service::TABLE).then(|| SparedPrograms::new(precedence_file)),
            translation_changed,
            builder: R::Builder::default(),
            table: None,
            built_version: 0,
            refused: RefusedObjects::default(),
            writer: TableWriter::watching(R::TABLE),
            interlock: (R::TABLE == policy::TABLE).then(Interlock::new),
        }
    }

    /// Writes or removes the interlock, if this table has one.
    fn set_interlock(&mut self, rules: &R) {
        if let Some(interlock) = &mut self.interlock {
            interlock.set(rules.interlock());
        }
    }

    fn build(&mut self, rules: &Versioned<R>) {
        let mut effective = self.refused.closed_in(&**rules);
        if let Some(spared) = self.spared.as_ref().filter(|spared| !spared.sockets.is_empty()) {
            effective.to_mut().spare(&spared.sockets);
        }
        self.table = effective.build(&mut self.builder);
        self.built_version = rules.version();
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
        // The table of an earlier run stays until this run has caught up.
        if self.built_version == 0 && !rules.is_complete() && nftables::exists(R::TABLE) {
            return Outcome { is_deferred: true, ..Outcome::default() };
        }
        let spares_others = self
            .spared
            .as_mut()
            .zip(rules.publishing())
            .is_some_and(|(spared, publishing)| spared.update(publishing, rules.is_complete()));
        if self.refused.expire(rules) || spares_others || self.built_version != rules.version() {
            self.build(rules);
        }

        if self.table.is_none() {
            self.set_interlock(rules);
        }
        let mut synced = self.writer.sync(self.table.as_ref());
        if synced.is_err() && self.refused.search(rules) {
            self.build(rules);
            synced = self.writer.sync(self.table.as_ref());
        }

        if matches!(synced, Ok(Synced::Repaired)) {
            info!("another program changed the nftables table {}: rewriting it", R::TABLE);
        }
        if R::TABLE != policy::TABLE && matches!(synced, Ok(Synced::Updated | Synced::Repaired)) {
            self.translation_changed.notify_one();
        }
        if R::TABLE == service::TABLE {
            match self.table {
                Some(_) => host_timeout::raise(&self.timeout_file),
                None => restore_host_timeout(&self.timeout_file),
            }
        }
        if self.table.is_some() && synced.is_ok() {
            self.set_interlock(rules);
        }

        let mut outcome = Outcome::with_errors(synced.err());
        outcome.errors.extend(self.refused.errors());
        if outcome.errors.is_empty() && self.spared.as_ref().is_some_and(SparedPrograms::must_be_watched) {
            outcome.next = Some(Instant::now() + SPARED_PORT_CHECK_INTERVAL);
        }
        outcome
    }

    async fn disturbed(&mut self) {
        self.writer.disturbed().await;
    }

    fn describe(&self, why: &str) -> String {
        format!("rules are not up to date: {why}")
    }
}

/// The table that fails closed while the table of policies is missing. It drops the packets which that table has not
/// stamped, so it is written after that table and removed before it.
struct Interlock {
    writer: TableWriter,
    has_warned: bool,
    is_unsupported: bool,
}

impl Interlock {
    fn new() -> Self {
        Self { writer: TableWriter::new(interlock::TABLE), has_warned: false, is_unsupported: false }
    }

    fn set(&mut self, table: Option<Table>) {
        // A kernel that has refused it once will again, and each refusal takes it some milliseconds.
        if self.is_unsupported {
            return;
        }
        if let Err(error) = self.writer.sync(table.map(Arc::new).as_ref()) {
            self.is_unsupported = error.is_unsupported();
            if !self.has_warned {
                self.has_warned = true;
                warn!(
                    %error,
                    "policies and gateways lapse for a moment when a container with several interfaces starts, and policies whenever the host's firewall is flushed; preventing that needs Linux 5.12"
                );
            }
        }
    }
}
