//! Warns of overlaps between weft's ranges and the host's own routes, whichever came first.
//!
//! A VPN, another LAN or a Docker network may appear at any time, so the routes are checked periodically.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tracing::debug;
use weft_api::Cidr;
use weft_rules::Versioned;

use super::Context;
use super::reconciler::{Outcome, Pace, Reconcile};
use crate::switch::overlap::overlapping_routes;

/// The interval between two checks while no route overlaps.
const OVERLAP_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The time in which weft joins a new bridge of Docker's, whose route looks foreign until then.
const JOINING_TIME: Duration = Duration::from_secs(5);

/// The part of the reconciler that checks weft's address ranges against the host's routes.
pub(super) struct Ranges {
    context: Context,
    /// The time from which each present overlap counts; `None` before the first check, whose findings count at once
    /// unless they are Docker's bridges.
    overlaps: Option<BTreeMap<String, Instant>>,
}

impl Ranges {
    pub(super) fn new(context: Context) -> Self {
        Self { context, overlaps: None }
    }
}

impl Reconcile for Ranges {
    type Spec = Vec<Cidr>;
    const PACE: Pace = Pace::every(OVERLAP_CHECK_INTERVAL);

    async fn reconcile(&mut self, ranges: &Versioned<Vec<Cidr>>) -> Outcome {
        let Context { config, netlink, .. } = &self.context;
        let started = Instant::now();
        let is_first_check = self.overlaps.is_none();
        let earlier = self.overlaps.take().unwrap_or_default();
        let known = self.overlaps.insert(BTreeMap::new());
        for range in ranges.iter() {
            let routes = overlapping_routes(netlink, *range, &config.links.bridge).await;
            for route in
                routes.inspect_err(|error| debug!(%error, "the host's routes cannot be read")).unwrap_or_default()
            {
                let overlap = format!(
                    "the range {range} overlaps the host's route {route}: containers cannot reach what is behind it; choose another --ipalloc-range on all peers"
                );
                let delay = if is_first_check && !route.is_of_docker() { Duration::ZERO } else { JOINING_TIME };
                let due = earlier.get(&overlap).copied().unwrap_or(started + delay);
                known.insert(overlap, due);
            }
        }
        let overlaps = known.iter().filter(|(_, due)| **due <= started).map(|(overlap, _)| overlap);

        let interval = if known.is_empty() { Self::PACE.interval } else { JOINING_TIME };
        // A very large routing table takes a while to read.
        let pause = interval.max(started.elapsed() * 100);
        Outcome { next: Some(Instant::now() + pause), ..Outcome::with_errors(overlaps) }
    }
}
