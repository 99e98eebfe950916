//! Packs the short frames of a burst into one [bundle](weft_wire::message::bundle) for each lane of each neighbour.
//!
//! A bundle costs one seal and one trip through the underlay's stack, however many frames it has. Only frames that were
//! already waiting are packed together: the caller closes all bundles at the end of its burst.
//!
//! Invariant: each lane has at most one open bundle, and that fits a datagram of its path.

use std::sync::Arc;

use weft_wire::message::bundle::BundleWriter;
use weft_wire::packet::OVERHEAD;

use super::train::Train;
use super::{Egress, Shared};

/// The longest message that is bundled. Longer ones would seldom find company in a datagram.
const MAX_MESSAGE: u16 = 512;
/// The longest datagram with a bundle, also where the path takes more: all its frames are lost together.
const MAX_DATAGRAM: usize = 1472;
/// Bundles that can be open at once: all lanes of two neighbours.
const SLOTS: usize = 16;

/// The open bundles of one thread.
pub(super) struct Bundles {
    open: Vec<(Arc<Egress>, BundleWriter)>,
    /// Empty writers, so that no frame allocates.
    spare: Vec<BundleWriter>,
}

impl Bundles {
    pub(super) fn new() -> Self {
        let spare = (0..SLOTS).map(|_| BundleWriter::with_capacity(MAX_DATAGRAM)).collect();
        Self { open: Vec::with_capacity(SLOTS), spare }
    }

    /// Adds a message of `len` bytes, which `write` writes and which fits a datagram. It joins the bundle of its lane if
    /// that saves a datagram, and the train otherwise.
    pub(super) fn push(
        &mut self,
        shared: &Shared,
        train: &mut Train,
        egress: &Arc<Egress>,
        len: usize,
        write: impl FnOnce(&mut [u8]),
    ) {
        let Some(short_len) = u16::try_from(len).ok().filter(|len| egress.reads_bundles && *len <= MAX_MESSAGE) else {
            self.close(shared, train, egress);
            return train.put(shared, egress, len, write);
        };
        if let Some((to, writer)) = self.open.iter_mut().find(|(to, _)| to.is_same_lane(egress)) {
            if writer.len_with(short_len) + OVERHEAD > to.limit.min(MAX_DATAGRAM) {
                seal(shared, train, to, writer);
            }
            return writer.push(short_len, write);
        }
        if train.can_end_with(egress, len) {
            return train.put(shared, egress, len, write);
        }
        if self.spare.is_empty() {
            self.close_all(shared, train);
        }
        if let Some(mut writer) = self.spare.pop() {
            writer.push(short_len, write);
            self.open.push((egress.clone(), writer));
        }
    }

    /// Moves the bundle of this lane into the train, so that a frame which follows cannot overtake it.
    pub(super) fn close(&mut self, shared: &Shared, train: &mut Train, egress: &Arc<Egress>) {
        if let Some(position) = self.open.iter().position(|(to, _)| to.is_same_lane(egress)) {
            let (to, mut writer) = self.open.remove(position);
            seal(shared, train, &to, &mut writer);
            self.spare.push(writer);
        }
    }

    /// Moves all bundles into the train, the oldest first.
    pub(super) fn close_all(&mut self, shared: &Shared, train: &mut Train) {
        for (to, mut writer) in self.open.drain(..) {
            seal(shared, train, &to, &mut writer);
            self.spare.push(writer);
        }
    }
}

/// Empties a writer into the train.
fn seal(shared: &Shared, train: &mut Train, egress: &Arc<Egress>, writer: &mut BundleWriter) {
    if let Some(message) = writer.message() {
        train.put(shared, egress, message.len(), |room| room.copy_from_slice(message));
    }
    writer.clear();
}
