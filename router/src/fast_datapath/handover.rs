//! The fast datapath to one peer in a handover. The peer makes its offer once for each connection.

use std::time::Instant;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;
use weft_wire::handover::Bytes;

use super::probe::{MIN_ACKS, Offer, ProbeKey, ProbeState};
use super::{Datapath, FastDatapath};
use crate::ConnId;

/// The state of a [`FastDatapath`] in a handover: the offers of both ends, and the probe counters.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HandedDatapath {
    our_key: Option<Bytes>,
    their_offer: Option<(u16, Bytes)>,
    refused: Option<String>,
    newest: u64,
    sent: u64,
    is_in_use: bool,
}

impl FastDatapath {
    pub(crate) fn hand_over(&self) -> Option<HandedDatapath> {
        let probes = self.probes.as_ref()?;
        Some(HandedDatapath {
            our_key: match &probes.our_offer {
                Some(Offer::Open(key)) => Some(key.bytes().into()),
                Some(Offer::Closed(_)) | None => None,
            },
            their_offer: probes.their_offer.as_ref().map(|(port, key)| (*port, key.bytes().into())),
            refused: probes.refused.clone(),
            newest: probes.newest,
            sent: probes.sent,
            is_in_use: matches!(self.datapath, Some(Datapath::Kernel { .. })),
        })
    }

    /// Restores the state after a handover. Nothing is admitted or used until [`Self::update`] has checked the
    /// successor's conditions.
    pub(crate) fn resume(peer: PeerName, conn: ConnId, handed: HandedDatapath, now: Instant) -> Self {
        let probes = ProbeState {
            our_offer: handed.our_key.and_then(probe_key).map(Offer::Open),
            their_offer: handed.their_offer.and_then(|(port, bytes)| Some((port, probe_key(bytes)?))),
            refused: handed.refused,
            newest: handed.newest,
            sent: handed.sent,
            acked: handed.sent,
            acks: if handed.is_in_use { MIN_ACKS } else { 0 },
            ..ProbeState::new(conn, now)
        };
        Self { probes: Some(probes), ..Self::new(peer) }
    }
}

fn probe_key(bytes: Bytes) -> Option<ProbeKey> {
    bytes.key().map(ProbeKey::new)
}
