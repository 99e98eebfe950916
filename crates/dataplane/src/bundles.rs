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

/// The longest message that is bundled. A longer one would seldom share its datagram with another.
const MAX_BUNDLED_MESSAGE_LEN: u16 = 512;
/// The longest datagram with a bundle, even on a path with a larger MTU, because all its frames are lost together.
const MAX_BUNDLE_DATAGRAM_LEN: usize = 1472;
/// The number of bundles that can be open at once: all lanes of two neighbours.
const MAX_OPEN_BUNDLES: usize = 16;

/// The open bundles of one thread.
pub(super) struct Bundles {
    open: Vec<(Arc<Egress>, BundleWriter)>,
    /// Empty writers, so that no frame allocates.
    spare: Vec<BundleWriter>,
}

impl Bundles {
    pub(super) fn new() -> Self {
        let spare = (0..MAX_OPEN_BUNDLES).map(|_| BundleWriter::with_capacity(MAX_BUNDLE_DATAGRAM_LEN)).collect();
        Self { open: Vec::with_capacity(MAX_OPEN_BUNDLES), spare }
    }

    /// Adds a message of `len` bytes to its lane's bundle if that saves a datagram, and otherwise to the train. `write`
    /// fills in the message, which must fit one datagram.
    pub(super) fn push(
        &mut self,
        shared: &Shared,
        train: &mut Train,
        egress: &Arc<Egress>,
        len: usize,
        write: impl FnOnce(&mut [u8]),
    ) {
        let short_len = match u16::try_from(len) {
            Ok(short_len) if egress.reads_bundles && short_len <= MAX_BUNDLED_MESSAGE_LEN => short_len,
            _ => {
                self.close(shared, train, egress);
                train.put(shared, egress, len, write);
                return;
            }
        };

        if let Some((to, writer)) = self.open.iter_mut().find(|(to, _)| to.is_same_lane(egress)) {
            if writer.len_with(short_len) + OVERHEAD > to.limit.min(MAX_BUNDLE_DATAGRAM_LEN) {
                seal(shared, train, to, writer);
            }
            writer.push(short_len, write);
            return;
        }

        if train.can_end_with(egress, len) {
            train.put(shared, egress, len, write);
            return;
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

/// Seals the writer's bundle, adds it to the train, and clears the writer.
fn seal(shared: &Shared, train: &mut Train, egress: &Arc<Egress>, writer: &mut BundleWriter) {
    if let Some(message) = writer.message() {
        train.put(shared, egress, message.len(), |buffer| buffer.copy_from_slice(message));
    }
    writer.clear();
}
