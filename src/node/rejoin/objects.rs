//! The steps of rejoining that concern all kinds of shared objects.

use std::hash::Hasher;

use crate::node::Node;

impl Node {
    /// Records in the history which changes were made on this host.
    pub(in crate::node) fn save_own_changes(&mut self) {
        let history = &mut self.persisted.history;
        if self.policies.shared.save_own(history)
            | self.gateways.shared.save_own(history)
            | self.services.shared.save_own(history)
        {
            self.persisted.save_history();
        }
    }

    /// Makes all objects provisional that were not made on this host, on the disk and for peers.
    pub(super) fn distrust_objects(&mut self) {
        self.save_own_changes();
        let history = &self.persisted.history;
        self.policies.shared.distrust(history);
        self.gateways.shared.distrust(history);
        self.services.shared.distrust(history);
        self.containers.note_change();
        self.follow_shared();
    }

    /// Whether any revision is provisional.
    pub(super) fn has_provisional_objects(&self) -> bool {
        self.policies.shared.has_provisional()
            || self.gateways.shared.has_provisional()
            || self.services.shared.has_provisional()
    }

    /// Drops the provisional objects; returns what they were.
    pub(super) fn drop_provisional_objects(&mut self) -> Vec<String> {
        self.containers.note_change();
        let history = &self.persisted.history;
        [
            self.policies.shared.drop_provisional(history),
            self.gateways.shared.drop_provisional(history),
            self.services.shared.drop_provisional(history),
        ]
        .concat()
    }

    /// How many revisions there are, without provisional ones.
    pub(in crate::node) fn count_revisions(&self) -> usize {
        self.policies.shared.confirmed().count()
            + self.gateways.shared.confirmed().count()
            + self.services.shared.confirmed().count()
    }

    /// Adds the revisions of all objects to a checksum.
    pub(in crate::node) fn hash_objects(&self, hasher: &mut impl Hasher) {
        self.policies.shared.hash_revisions(hasher);
        self.gateways.shared.hash_revisions(hasher);
        self.services.shared.hash_revisions(hasher);
    }
}
