//! The view in a handover. An unreachable peer keeps the remainder of its timeout.

use std::time::Instant;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;
use weft_wire::handover::Moment;

use super::{Membership, View, ViewChanges};
use crate::Change;
use crate::store::Store;

/// The view's state for one peer that cannot be derived from the store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HandedPeer {
    name: PeerName,
    #[serde(rename = "lost")]
    unreachable_since: Option<Moment>,
    #[serde(rename = "is_told")]
    is_advertised: bool,
    is_shown: bool,
}

impl View {
    pub(crate) fn hand_over(&self, now: Instant) -> Vec<HandedPeer> {
        let handed = self.peers.iter().map(|(name, peer)| HandedPeer {
            name: *name,
            unreachable_since: peer.unreachable_since.map(|at| Moment::of(at, now)),
            is_advertised: peer.is_advertised,
            is_shown: peer.reported.is_some(),
        });
        handed.collect()
    }

    /// Restores the peers of a predecessor's view, and returns the changes that report them and their entries.
    pub(crate) fn resume(&mut self, peers: &[HandedPeer], store: &Store, now: Instant) -> Vec<Change> {
        let mut update = ViewChanges::default();
        for handed in peers {
            self.refresh_peer(handed.name, store, now, &mut update.forgotten);
            let Some(peer) = self.peers.get_mut(&handed.name) else {
                continue;
            };
            peer.unreachable_since = handed.unreachable_since.map(|moment| moment.at(now));
            peer.is_advertised = handed.is_advertised;
            peer.was_reachable = true;
            if !handed.is_shown {
                continue;
            }
            if let Some((run, Membership::Present)) = peer.newest {
                peer.report_run(run, store, &mut update);
            }
        }
        update.changes
    }
}
