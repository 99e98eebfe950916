//! Finds out when we have everything that a new neighbour had.
//!
//! The exchange has no message that ends it: a neighbour with nothing to send is silent. So each side asks for a digest
//! of its own, by sending bucket digests of which one is wrong. The answer lists every run in which the two differ,
//! and we have caught up once we hold those runs at the versions listed.
//!
//! Invariant: each new neighbour is reported once, after the changes that it brought.

use std::collections::BTreeMap;
use std::time::Instant;

use tracing::warn;
use weft_wire::PeerName;

use crate::run::{Progress, Run};
use crate::{Event, Gossip, message};

/// The number of ticks after which a neighbour is reported as caught up anyway, because a full store never receives
/// everything that its neighbours have.
const CATCH_UP_TIMEOUT_TICKS: u32 = 30;

/// The progress of catching up with one neighbour.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    /// The runs and versions in the neighbour's last digest; `None` before its first digest.
    wanted: Option<BTreeMap<Run, u64>>,
    /// Ticks since the connection came up.
    ticks: u32,
}

impl Gossip {
    /// Makes a neighbour send a digest, even if it holds the same as we do.
    pub(crate) fn request_digest(&mut self, from: PeerName) {
        let mut bucket_sums = self.bucket_sums();
        if let Some(sum) = bucket_sums.get_mut(self.us.bucket() as usize) {
            *sum = !*sum;
        }
        self.send(from, message::bucket_digests(&bucket_sums));
    }

    /// Records the runs that a neighbour's digest advertises. Returns whether this is the first digest of the
    /// connection, which needs no reply because the comparison that one side has started produces another digest.
    pub(crate) fn record_digest(&mut self, from: PeerName, runs: &[(Run, Progress, bool)], now: Instant) -> bool {
        let neighbour = self.neighbours.get_mut(&from);
        let Some(catch_up) = neighbour.and_then(|neighbour| neighbour.catch_up.as_mut()) else {
            return false;
        };
        let advertised = runs.iter().filter(|(_, _, is_advertised)| *is_advertised);
        let wanted = advertised.map(|(run, progress, _)| (*run, progress.version));
        let is_first = catch_up.wanted.replace(wanted.collect()).is_none();
        self.schedule_pass(now);
        is_first
    }

    /// Reports the neighbours whose runs have all arrived. Call after reporting the changes.
    pub(crate) fn report_caught_up(&mut self) {
        let done: Vec<PeerName> = self
            .neighbours
            .iter()
            .filter(|(_, neighbour)| neighbour.catch_up.as_ref().is_some_and(|catch_up| self.is_finished(catch_up)))
            .map(|(peer, _)| *peer)
            .collect();
        for peer in done {
            if let Some(neighbour) = self.neighbours.get_mut(&peer) {
                neighbour.catch_up = None;
            }
            self.events.push_back(Event::CaughtUp { peer });
        }
    }

    /// Returns whether all the runs of a neighbour's digest have arrived, or waiting for them has timed out.
    fn is_finished(&self, catch_up: &CatchUp) -> bool {
        if catch_up.ticks >= CATCH_UP_TIMEOUT_TICKS {
            return true;
        }
        let Some(wanted) = &catch_up.wanted else {
            return false;
        };
        wanted.iter().all(|(run, version)| !self.accepts_run(*run) || self.store.progress(*run).version >= *version)
    }

    /// Requests a new digest from each neighbour that we have waited for since the last tick. A message may have been
    /// lost, or a listed run may have become unreachable for the neighbour.
    pub(crate) fn retry_catching_up(&mut self) {
        let mut late = Vec::new();
        for (peer, neighbour) in &mut self.neighbours {
            let Some(catch_up) = &mut neighbour.catch_up else {
                continue;
            };
            catch_up.ticks += 1;
            match catch_up.ticks {
                ..=1 => {}
                2..CATCH_UP_TIMEOUT_TICKS => late.push(*peer),
                CATCH_UP_TIMEOUT_TICKS.. => warn!(
                    %peer,
                    "gossip has not caught up with a new neighbour after {CATCH_UP_TIMEOUT_TICKS} s; policies may be out of date on this host"
                ),
            }
        }
        for peer in late {
            self.request_digest(peer);
        }
    }
}
