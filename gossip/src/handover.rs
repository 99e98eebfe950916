//! Passes what is known of other peers on to a successor on this host, which then need not wait for its neighbours.
//!
//! The entries go as delta messages, whose format every release reads. The successor begins a run of its own.

use std::collections::BTreeSet;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;
use weft_wire::handover::Bytes;

use crate::message::{self, Delta, Message};
use crate::run::{Progress, Run};
use crate::store::RunState;
use crate::view::HandedPeer;
use crate::{Event, Gossip};

/// The state of a [`Gossip`] that is passed to a successor in a handover.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HandedGossip {
    deltas: Vec<Bytes>,
    peers: Vec<HandedPeer>,
}

impl Gossip {
    /// Returns the entries and reachability of all other peers, for a successor.
    pub fn hand_over(&self, now: Instant) -> HandedGossip {
        let others = self.store.iter().filter(|(run, _)| run.name != self.us.name);
        HandedGossip {
            deltas: others.flat_map(|(run, state)| deltas(run, state)).collect(),
            peers: self.view.hand_over(now),
        }
    }

    /// Restores a predecessor's state, and reports all entries that the predecessor had reported. Call this before
    /// anything else.
    pub fn resume(&mut self, handed: &HandedGossip, neighbours: &BTreeSet<PeerName>, now: Instant) {
        for bytes in &handed.deltas {
            if let Ok(Message::Delta { blocks, .. }) = message::parse(&bytes.0) {
                for block in blocks.iter().filter(|block| block.run.name != self.us.name) {
                    self.store.apply(block, now);
                }
            }
        }
        self.view.set_neighbours(neighbours);
        let changes = self.view.resume(&handed.peers, &self.store, now);
        self.events.extend(changes.into_iter().map(Event::Change));
    }
}

/// Encodes a whole run as delta messages, for a receiver that has none of it.
fn deltas(run: Run, state: &RunState) -> Vec<Bytes> {
    let ours = state.progress();
    let mut messages = Vec::new();
    let mut theirs = Progress { version: 0, ..ours };
    while theirs.version < ours.version {
        let (since, writes) = state.writes_since(theirs);
        let mut delta = Delta::default();
        let Some(until) = delta.add(run, ours, since, writes) else {
            break;
        };
        theirs.version = until;
        messages.push(delta.into_bytes().into());
    }
    messages
}
