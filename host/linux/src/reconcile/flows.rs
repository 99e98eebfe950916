//! Deletes the host's stale tracked flows, and watches how full the kernel's tables of flows and neighbours are.
//!
//! A sweep compares all flows with the desired state. It runs whenever that state, a table or an address has changed.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use weft_api::Cidr;
use weft_rules::{HostFlows, Report, Tracker, Versioned};

use super::Context;
use super::reconciler::{Outcome, Pace, Reconcile, Reports};
use crate::Netlink;
use crate::firewall::nftables::conntrack::{self, SweepError, Usage};
use crate::system::neighbour_limits;

/// The times after a change at which flows are swept again. Containers' routes and neighbours' ARP caches catch up
/// seconds later, and until then their packets create new stale flows.
const SWEEP_DELAYS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(3), Duration::from_secs(8)];
/// The shortest time between two sweeps: a host may track millions of flows.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// The delay before a failed sweep is repeated.
const SWEEP_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The interval between sweeps while nothing changes.
const ROUTINE_SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
/// The interval at which tracked flows are counted.
const FLOW_COUNT_INTERVAL: Duration = Duration::from_secs(10);

/// The signal by which other parts report that they have written a table or an address that affects how flows are
/// translated.
pub(super) type TranslationChanged = Arc<Notify>;

/// The part of the reconciler that sweeps and counts the host's tracked flows.
pub(super) struct Flows {
    netlink: Netlink,
    reports: Reports,
    translation_changed: TranslationChanged,
    /// The version of the desired state at the last run.
    version: u64,
    /// The time of the last new version or [`TranslationChanged`] signal.
    changed_at: Instant,
    /// The earliest time for the next sweep.
    rest_until: Instant,
    next_sweep: Instant,
    /// The error of the last sweep, if it failed.
    failure: Option<String>,
    /// The usage of the host's connection tracking table that was reported last, in percent.
    reported_percent: u8,
}

impl Flows {
    pub(super) fn new(context: Context, translation_changed: TranslationChanged) -> Self {
        Self {
            netlink: context.netlink,
            reports: context.reports,
            translation_changed,
            version: 0,
            changed_at: Instant::now(),
            rest_until: Instant::now(),
            next_sweep: Instant::now(),
            failure: None,
            reported_percent: 0,
        }
    }

    /// Deletes the tracked flows whose translation contradicts the desired state.
    async fn sweep(&self, spec: &HostFlows) -> Result<(), String> {
        let addresses = self
            .netlink
            .all_addresses()
            .await
            .map_err(|error| format!("UDP flows keep translations that are out of date: {error}"))?;
        let own_addresses = addresses.into_iter().map(Cidr::addr).collect();
        match conntrack::sweep(spec.stale_flow_filter(&own_addresses)) {
            Err(SweepError::NoNetlink) if !spec.can_go_stale() => Ok(()),
            swept => swept.map_err(|error| error.to_string()),
        }
    }
}

impl Reconcile for Flows {
    type Spec = HostFlows;
    const PACE: Pace = Pace::every(FLOW_COUNT_INTERVAL);

    async fn reconcile(&mut self, spec: &Versioned<HostFlows>) -> Outcome {
        let started = Instant::now();
        if self.version != spec.version() {
            self.version = spec.version();
            self.changed_at = started;
            self.next_sweep = started;
        }

        if self.next_sweep <= started {
            if !spec.services.is_complete {
                return Outcome { is_deferred: true, ..Outcome::default() };
            }
            if started < self.rest_until {
                return Outcome { next: Some(self.rest_until), is_deferred: true, ..Outcome::default() };
            }
            self.failure = self.sweep(spec).await.err();
            self.rest_until = Instant::now() + MIN_SWEEP_INTERVAL.max(started.elapsed() * 4);
            let pause = if self.failure.is_some() { SWEEP_RETRY_DELAY } else { ROUTINE_SWEEP_INTERVAL };
            self.next_sweep = SWEEP_DELAYS
                .into_iter()
                .map(|delay| self.changed_at + delay)
                .find(|time| *time > started)
                .unwrap_or(started + pause);
        }

        let crowded = neighbour_limits::raise(Path::new("/proc"));
        let usage = Usage::read();
        if self.reported_percent != usage.percent {
            self.reported_percent = usage.percent;
            self.reports.send(Report::Tracking(Tracker::Host, usage.percent)).await;
        }
        Outcome {
            next: Some(self.next_sweep.min(Instant::now() + FLOW_COUNT_INTERVAL)),
            ..Outcome::with_errors(self.failure.clone().into_iter().chain(usage.warning("this host")).chain(crowded))
        }
    }

    async fn disturbed(&mut self) {
        self.translation_changed.notified().await;
        self.changed_at = Instant::now();
        self.next_sweep = Instant::now();
    }
}
