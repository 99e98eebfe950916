//! The view in a handover. A peer that is out of reach keeps what is left of its grace.

use std::time::Instant;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;
use weft_wire::handover::Moment;

use super::{Membership, View, ViewChanges};
use crate::Change;
use crate::store::Store;

/// What the store does not tell of a peer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HandedPeer {
    name: PeerName,
    lost: Option<Moment>,
    is_told: bool,
    is_shown: bool,
}

impl View {
    pub(crate) fn hand_over(&self, now: Instant) -> Vec<HandedPeer> {
        let handed = self.peers.iter().map(|(name, peer)| HandedPeer {
            name: *name,
            lost: peer.lost.map(|at| Moment::of(at, now)),
            is_told: peer.is_told,
            is_shown: peer.shown.is_some(),
        });
        handed.collect()
    }

    /// Returns the changes that show what the predecessor showed.
    pub(crate) fn resume(&mut self, peers: &[HandedPeer], store: &Store, now: Instant) -> Vec<Change> {
        let mut told = ViewChanges::default();
        for handed in peers {
            self.read(handed.name, store, now, &mut told.forgotten);
            let Some(peer) = self.peers.get_mut(&handed.name) else {
                continue;
            };
            peer.lost = handed.lost.map(|moment| moment.at(now));
            (peer.is_told, peer.was_reached) = (handed.is_told, true);
            if let (true, Some((run, Membership::Here))) = (handed.is_shown, peer.newest) {
                peer.show(run, store, &mut told);
            }
        }
        told.changes
    }
}
