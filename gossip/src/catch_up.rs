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

use crate::run::{Known, Run};
use crate::{Event, Gossip, message};

/// Ticks after which a neighbour is reported all the same. A full store never gets all that its neighbours have.
const MAX_TICKS: u32 = 30;

/// The progress of catching up with one neighbour.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    /// The runs and versions of its last digest; none before the first.
    wanted: Option<BTreeMap<Run, u64>>,
    /// Ticks since the connection came up.
    ticks: u32,
}

impl Gossip {
    /// Makes a neighbour send a digest, even if it holds the same as we do.
    pub(crate) fn request_digest(&mut self, from: PeerName) {
        let mut sums = self.sums();
        if let Some(sum) = sums.get_mut(self.us.bucket() as usize) {
            *sum = !*sum;
        }
        self.send(from, message::bucket_digests(&sums));
    }

    /// Notes what a neighbour's digest advertises. Returns whether it is the first digest of the connection, which
    /// needs no answer: the comparison that one side has begun brings another.
    pub(crate) fn note_digest(&mut self, from: PeerName, runs: &[(Run, Known, bool)], now: Instant) -> bool {
        let neighbour = self.neighbours.get_mut(&from);
        let Some(catch_up) = neighbour.and_then(|neighbour| neighbour.catch_up.as_mut()) else {
            return false;
        };
        let advertised = runs.iter().filter(|(_, _, is_advertised)| *is_advertised);
        let wanted = advertised.map(|(run, known, _)| (*run, known.version));
        let is_first = catch_up.wanted.replace(wanted.collect()).is_none();
        self.look_soon(now);
        is_first
    }

    /// Reports the neighbours whose runs have all arrived. Call after reporting the changes.
    pub(crate) fn report_caught_up(&mut self) {
        let has = |(run, version): (&Run, &u64)| !self.is_welcome(*run) || self.store.known(*run).version >= *version;
        let is_done = |catch_up: &CatchUp| {
            let wanted = catch_up.wanted.as_ref();
            wanted.is_some_and(|wanted| wanted.iter().all(has)) || catch_up.ticks >= MAX_TICKS
        };
        let done: Vec<PeerName> = self
            .neighbours
            .iter()
            .filter(|(_, neighbour)| neighbour.catch_up.as_ref().is_some_and(is_done))
            .map(|(peer, _)| *peer)
            .collect();
        for peer in done {
            if let Some(neighbour) = self.neighbours.get_mut(&peer) {
                neighbour.catch_up = None;
            }
            self.events.push_back(Event::CaughtUp { peer });
        }
    }

    /// Asks again those whom we have waited for since the last tick: a message may be lost, or a run out of their reach.
    pub(crate) fn retry_catching_up(&mut self) {
        let mut late = Vec::new();
        for (peer, neighbour) in &mut self.neighbours {
            let Some(catch_up) = &mut neighbour.catch_up else {
                continue;
            };
            catch_up.ticks += 1;
            match catch_up.ticks {
                ..=1 => {}
                2..MAX_TICKS => late.push(*peer),
                MAX_TICKS.. => warn!(
                    %peer,
                    "not all that a new neighbour knows has arrived in {MAX_TICKS} s; policies may be out of date here"
                ),
            }
        }
        for peer in late {
            self.request_digest(peer);
        }
    }
}
