//! Packs the short frames of a burst into one [bundle](weft_wire::message::bundle) for each lane of each neighbour.
//!
//! A bundle costs one seal and one trip through the underlay's stack, however many frames it has. Only frames that were
//! already waiting are packed together: the caller closes all bundles at the end of its burst.
//!
//! Invariant: each lane has at most one open bundle, and that fits a datagram of its path.

use std::sync::Arc;

use weft_wire::ecn::Ecn;
use weft_wire::message::bundle::BundleWriter;
use weft_wire::packet::OVERHEAD;

use super::admission::Passage;
use super::train::Trains;
use super::{Egress, Shared};

/// The longest message that is bundled. A longer one would seldom share its datagram with another.
const MAX_BUNDLED_MESSAGE_LEN: u16 = 512;
/// The longest datagram with a bundle, even on a path with a larger MTU, because all its frames are lost together.
const MAX_BUNDLE_DATAGRAM_LEN: usize = 1472;
/// The number of bundles that can be open at once: all lanes of four neighbours.
const MAX_OPEN_BUNDLES: usize = 32;

/// The open bundles of one thread.
pub(super) struct Bundles {
    open: Vec<Bundle>,
    /// Empty writers, so that no frame allocates.
    spare: Vec<BundleWriter>,
}

struct Bundle {
    to: Arc<Egress>,
    /// The ECN field that all frames have. If they differ, the bundle cannot be marked.
    ecn: Ecn,
    writer: BundleWriter,
}

impl Bundles {
    pub(super) fn new() -> Self {
        let spare = (0..MAX_OPEN_BUNDLES).map(|_| BundleWriter::with_capacity(MAX_BUNDLE_DATAGRAM_LEN)).collect();
        Self { open: Vec::with_capacity(MAX_OPEN_BUNDLES), spare }
    }

    /// Adds a message of `len` bytes to its lane's bundle if that saves a datagram, and otherwise to its train. `write`
    /// fills in the message, which must fit one datagram.
    pub(super) fn push(
        &mut self,
        shared: &Shared,
        trains: &mut Trains,
        passage: Passage<'_>,
        len: usize,
        write: impl FnOnce(&mut [u8]),
    ) {
        let Passage { egress, ecn, .. } = passage;
        let short_len = match u16::try_from(len) {
            Ok(short_len) if short_len <= MAX_BUNDLED_MESSAGE_LEN && ecn != Ecn::Ce => short_len,
            _ => {
                self.close(shared, trains, egress);
                trains.of(egress).put(shared, passage, len, write);
                return;
            }
        };
        if let Some(bundle) = self.open.iter_mut().find(|bundle| bundle.to.is_same_lane(egress)) {
            if bundle.writer.len_with(short_len) + OVERHEAD > bundle.to.limit.min(MAX_BUNDLE_DATAGRAM_LEN) {
                bundle.seal(shared, trains);
                bundle.ecn = ecn;
            } else if bundle.ecn != ecn {
                bundle.ecn = Ecn::NotEct;
            }
            bundle.writer.push(short_len, write);
            return;
        }
        let train = trains.of(egress);
        if train.can_end_with(passage, len) {
            train.put(shared, passage, len, write);
            return;
        }
        if self.spare.is_empty() {
            self.close_all(shared, trains);
        }
        if let Some(mut writer) = self.spare.pop() {
            writer.push(short_len, write);
            self.open.push(Bundle { to: egress.clone(), ecn, writer });
        }
    }

    /// Moves the bundle of this lane into its train, so that a frame which follows cannot overtake it.
    pub(super) fn close(&mut self, shared: &Shared, trains: &mut Trains, egress: &Egress) {
        if let Some(position) = self.open.iter().position(|bundle| bundle.to.is_same_lane(egress)) {
            let mut bundle = self.open.remove(position);
            bundle.seal(shared, trains);
            self.spare.push(bundle.writer);
        }
    }

    /// Moves all bundles into their trains, the oldest first.
    pub(super) fn close_all(&mut self, shared: &Shared, trains: &mut Trains) {
        for mut bundle in self.open.drain(..) {
            bundle.seal(shared, trains);
            self.spare.push(bundle.writer);
        }
    }
}

impl Bundle {
    /// Seals the bundle, adds it to its train, and empties it.
    fn seal(&mut self, shared: &Shared, trains: &mut Trains) {
        if let Some(message) = self.writer.message() {
            trains
                .of(&self.to)
                .put(shared, Passage::new(&self.to, self.ecn), message.len(), |buffer| buffer.copy_from_slice(message));
        }
        self.writer.clear();
    }
}
