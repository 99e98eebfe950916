//! The host's tracked flows, which are compared with the desired state whenever that, a table or an address has changed.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use weft_desired::{HostFlows, Versioned};

use super::driver::{Outcome, Pace, Reconcile};
use crate::Netlink;
use crate::nftables::conntrack;

/// When flows are compared after a change. Containers' routes and neighbours' ARP caches follow it seconds later, and
/// until then their packets make stale flows anew.
const SWEEPS: [Duration; 3] = [
    Duration::from_secs(1),
    Duration::from_secs(3),
    Duration::from_secs(8),
];
/// The shortest time between two comparisons: a host may track millions.
const REST: Duration = Duration::from_millis(500);

/// How other parts tell that they have written a table or an address by which flows are translated.
pub(super) type Rewritten = Arc<Notify>;

/// The part for tracked flows.
pub(super) struct Flows {
    netlink: Netlink,
    rewritten: Rewritten,
    /// The last version, and when that came or something was written.
    changed: (u64, Instant),
    rested: Instant,
}

impl Flows {
    pub(super) fn new(netlink: Netlink, rewritten: Rewritten) -> Self {
        Self {
            netlink,
            rewritten,
            changed: (0, Instant::now()),
            rested: Instant::now(),
        }
    }
}

impl Reconcile for Flows {
    type Spec = HostFlows;
    const PACE: Pace = Pace {
        retry: Duration::from_secs(10),
        ..Pace::every(Duration::from_secs(3600))
    };

    async fn reconcile(&mut self, spec: &Versioned<HostFlows>) -> Outcome {
        let begun = Instant::now();
        if self.changed.0 != spec.version() {
            self.changed = (spec.version(), begun);
        }
        if !spec.services.is_complete || begun < self.rested {
            let next = spec.services.is_complete.then_some(self.rested);
            return Outcome {
                next,
                is_deferred: true,
                ..Outcome::default()
            };
        }
        let swept = match self.netlink.all_addresses().await {
            Ok(own) => {
                conntrack::sweep(spec.judge(&own.into_iter().map(|(addr, _)| addr).collect()))
                    .map_err(|errno| errno.desc().to_owned())
            }
            Err(error) => Err(error.to_string()),
        };
        self.rested = Instant::now() + REST.max(begun.elapsed() * 4);
        let mut later = SWEEPS.into_iter().map(|delay| self.changed.1 + delay);
        Outcome {
            next: later.find(|at| *at > begun),
            ..Outcome::of(
                swept
                    .err()
                    .map(|why| format!("UDP flows keep translations that are out of date: {why}")),
            )
        }
    }

    async fn disturbed(&mut self) {
        self.rewritten.notified().await;
        self.changed.1 = Instant::now();
    }
}
