//! The host's tracked flows, which are compared with the desired state whenever that, a table or an address has changed,
//! and counted in between.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use weft_api::Cidr;
use weft_desired::{HostFlows, Report, Tracker, Versioned};

use super::Context;
use super::driver::{Outcome, Pace, Reconcile, Reports};
use crate::Netlink;
use crate::firewall::nftables::conntrack::{self, SweepError, Usage};

/// When flows are compared after a change. Containers' routes and neighbours' ARP caches follow it seconds later, and
/// until then their packets make stale flows anew.
const SWEEPS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(3), Duration::from_secs(8)];
/// The shortest time between two comparisons: a host may track millions.
const REST: Duration = Duration::from_millis(500);
/// When flows are compared again after a failure, and after a success without a change.
const RETRY: Duration = Duration::from_secs(10);
const ROUTINE: Duration = Duration::from_secs(3600);
/// How often flows are counted.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);

/// How other parts tell that they have written a table or an address by which flows are translated.
pub(super) type Rewritten = Arc<Notify>;

/// The part for tracked flows.
pub(super) struct Flows {
    netlink: Netlink,
    reports: Reports,
    rewritten: Rewritten,
    /// The last version, and when that came or something was written.
    changed: (u64, Instant),
    rested: Instant,
    next_sweep: Instant,
    /// Why the last comparison failed.
    failure: Option<String>,
    /// The share of tracked flows that was reported last, in percent.
    reported: u8,
}

impl Flows {
    pub(super) fn new(context: Context, rewritten: Rewritten) -> Self {
        Self {
            netlink: context.netlink,
            reports: context.reports,
            rewritten,
            changed: (0, Instant::now()),
            rested: Instant::now(),
            next_sweep: Instant::now(),
            failure: None,
            reported: 0,
        }
    }

    /// Deletes the stale flows.
    async fn sweep(&self, spec: &HostFlows) -> Result<(), String> {
        let own = self
            .netlink
            .all_addresses()
            .await
            .map_err(|error| format!("UDP flows keep translations that are out of date: {error}"))?;
        let own = own.into_iter().map(Cidr::addr).collect();
        match conntrack::sweep(spec.judge(&own)) {
            Err(SweepError::NoNetlink) if !spec.can_go_stale() => Ok(()),
            swept => swept.map_err(|error| error.to_string()),
        }
    }
}

impl Reconcile for Flows {
    type Spec = HostFlows;
    const PACE: Pace = Pace::every(COUNT_INTERVAL);

    async fn reconcile(&mut self, spec: &Versioned<HostFlows>) -> Outcome {
        let begun = Instant::now();
        if self.changed.0 != spec.version() {
            self.changed = (spec.version(), begun);
            self.next_sweep = begun;
        }
        if self.next_sweep <= begun {
            if !spec.services.is_complete || begun < self.rested {
                return Outcome {
                    next: spec.services.is_complete.then_some(self.rested),
                    is_deferred: true,
                    ..Outcome::default()
                };
            }
            self.failure = self.sweep(spec).await.err();
            self.rested = Instant::now() + REST.max(begun.elapsed() * 4);
            let pause = if self.failure.is_some() { RETRY } else { ROUTINE };
            let mut later = SWEEPS.into_iter().map(|delay| self.changed.1 + delay);
            self.next_sweep = later.find(|at| *at > begun).unwrap_or(begun + pause);
        }
        let usage = Usage::read();
        if std::mem::replace(&mut self.reported, usage.percent) != usage.percent {
            self.reports.send(Report::Tracking(Tracker::Host, usage.percent)).await;
        }
        Outcome {
            next: Some(self.next_sweep.min(Instant::now() + COUNT_INTERVAL)),
            ..Outcome::of(self.failure.clone().into_iter().chain(usage.warning("this host")))
        }
    }

    async fn disturbed(&mut self) {
        self.rewritten.notified().await;
        self.changed.1 = Instant::now();
        self.next_sweep = Instant::now();
    }
}
