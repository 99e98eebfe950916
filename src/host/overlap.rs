//! Detects overlaps between weft's ranges and the host's own routes, whichever came first.
//!
//! A VPN, another LAN or a Docker network may appear at any time, so the routes are checked periodically. A very large
//! routing table takes a while to read and is checked less often.

use std::time::Instant;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Duration, timeout};
use tracing::debug;
use weft_api::Cidr;
use weft_linux::Netlink;
use weft_linux::overlap::overlapping_routes;
use weft_linux::watch_channel::send_trouble;

/// Watches for overlapping routes until dropped.
#[derive(Debug)]
pub(super) struct Overlaps {
    ranges: watch::Sender<Vec<Cidr>>,
    found: watch::Receiver<Vec<String>>,
    _task: JoinSet<()>,
}

impl Overlaps {
    /// Routes through `bridge` are weft's own.
    pub(super) fn watch(netlink: Netlink, bridge: &str, ranges: Vec<Cidr>) -> Self {
        let (ranges, those) = watch::channel(ranges);
        let (sender, found) = watch::channel(Vec::new());
        let look = look(netlink, bridge.to_owned(), those, sender);
        Self {
            ranges,
            found,
            _task: JoinSet::from_iter([look]),
        }
    }

    /// Adds a range.
    pub(super) fn add(&self, range: Cidr) {
        self.ranges.send_if_modified(|ranges| {
            let is_new = !ranges.contains(&range);
            ranges.extend(is_new.then_some(range));
            is_new
        });
    }

    /// Removes a range.
    pub(super) fn remove(&self, range: Cidr) {
        self.ranges
            .send_modify(|ranges| ranges.retain(|other| *other != range));
    }

    /// Whether an address is in one of weft's ranges.
    pub(super) fn is_ours(&self, cidr: Cidr) -> bool {
        let ranges = self.ranges.borrow();
        ranges.iter().any(|range| range.contains(cidr.addr()))
    }

    /// Warnings about the current overlaps.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.found.borrow().clone()
    }
}

async fn look(
    netlink: Netlink,
    bridge: String,
    mut ranges: watch::Receiver<Vec<Cidr>>,
    sender: watch::Sender<Vec<String>>,
) {
    loop {
        let (begun, mut found) = (Instant::now(), Vec::new());
        let those = ranges.borrow_and_update().clone();
        for range in those {
            let pool = (range.addr(), range.prefix());
            match overlapping_routes(&netlink, pool, &bridge).await {
                Ok(routes) => found.extend(routes.into_iter().map(|route| {
                    format!("the range {range} overlaps the host's route {route}: containers cannot reach what is behind it; choose another --ipalloc-range on all peers")
                })),
                Err(error) => debug!(%error, "the host's routes cannot be read"),
            }
        }
        send_trouble(&sender, found);
        let pause = CHECK_INTERVAL.max(begun.elapsed() * 100);
        if let Ok(Err(_)) = timeout(pause, ranges.changed()).await {
            return;
        }
    }
}

/// How often the routes are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
