//! Warns of overlaps between weft's ranges and the host's own routes, whichever came first.
//!
//! A VPN, another LAN or a Docker network may appear at any time, so the routes are checked periodically.

use std::time::Duration;

use tokio::time::Instant;
use tracing::debug;
use weft_api::Cidr;
use weft_desired::Versioned;

use super::Context;
use super::driver::{Outcome, Pace, Reconcile};
use crate::switch::overlap::overlapping_routes;

/// The shortest interval between two checks for overlapping routes.
const OVERLAP_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// The part of the driver that checks weft's address ranges against the host's routes.
pub(super) struct Ranges(pub(super) Context);

impl Reconcile for Ranges {
    type Spec = Vec<Cidr>;
    const PACE: Pace = Pace::every(OVERLAP_CHECK_INTERVAL);

    async fn reconcile(&mut self, ranges: &Versioned<Vec<Cidr>>) -> Outcome {
        let Context { config, netlink, .. } = &self.0;
        let started = Instant::now();
        let mut overlaps = Vec::new();
        for range in ranges.iter() {
            match overlapping_routes(netlink, *range, &config.links.bridge).await {
                Ok(routes) => overlaps.extend(routes.into_iter().map(|route| {
                    format!("the range {range} overlaps the host's route {route}: containers cannot reach what is behind it; choose another --ipalloc-range on all peers")
                })),
                Err(error) => debug!(%error, "the host's routes cannot be read"),
            }
        }
        // A very large routing table takes a while to read.
        let pause = Self::PACE.interval.max(started.elapsed() * 100);
        Outcome { next: Some(Instant::now() + pause), ..Outcome::with_errors(overlaps) }
    }
}
