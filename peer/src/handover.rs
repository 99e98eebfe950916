//! The data that a peer passes to its successor on the same host, beside the saved state, so that nobody notices the
//! change.
//!
//! ```text
//!   predecessor                                    successor
//!   is at rest, and handles nothing more
//!   Peer::handover ────────── Handover ──────────▶ Peer::new: knows all that the predecessor knew; its effects wait
//!   goes on as before  ◀── it has failed, or ───── is ready
//!   ends                                           carries out its effects
//! ```
//!
//! To its neighbours the successor is the same router, on the same connections. Only its entries in gossip are a new run,
//! which replaces the last one when it has arrived in full.
//!
//! Invariant: the predecessor goes on only if none of the successor's effects was carried out.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft_gossip::HandedGossip;
use weft_ipam::HandedLease;
use weft_router::{ConnId, HandedRouter};
use weft_wire::PeerName;

use crate::containers::reuse::HandedQuarantines;
use crate::containers::scoping::HandedTenures;
use crate::gateways::HandedGateway;
use crate::{SavedJournal, StartError};

/// The state of a peer that is neither saved nor derived, for its successor. It holds keys; see [`weft_wire::handover`]
/// for its format.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Handover {
    pub(crate) name: PeerName,
    pub(crate) uid: u64,
    pub(crate) started: u64,
    pub(crate) generation: u64,
    pub(crate) router: HandedRouter,
    pub(crate) gossip: HandedGossip,
    pub(crate) leases: Vec<HandedLease>,
    pub(crate) gateways: BTreeMap<String, HandedGateway>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tenures: HandedTenures,
    #[serde(default, skip_serializing_if = "HandedQuarantines::is_empty")]
    pub(crate) quarantines: HandedQuarantines,
    /// The ports of containers that are being attached.
    pub(crate) expected_ports: BTreeSet<String>,
    /// The neighbours that have sent their password summaries.
    pub(crate) standings: BTreeSet<PeerName>,
    /// True if the predecessor had finished catching up with the other peers after its own start.
    pub(crate) is_up_to_date: bool,
    /// The journal, whose last events may not be on the disk yet; `None` once the successor has taken it.
    pub journal: Option<SavedJournal>,
}

impl Handover {
    /// Checks that the successor is the same peer.
    ///
    /// # Errors
    /// Returns [`StartError::OtherPeer`] if `name` is not the predecessor's.
    pub fn ensure_same_peer(&self, name: PeerName) -> Result<(), StartError> {
        if name == self.name { Ok(()) } else { Err(StartError::OtherPeer(self.name)) }
    }

    /// Returns the connections whose TCP streams are passed to the successor too.
    pub fn streams(&self) -> impl Iterator<Item = ConnId> {
        self.router.streams()
    }
}
