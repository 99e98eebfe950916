//! Objects shared across the cluster, and their effects on this host.
//!
//! ```text
//!   weft policy apply, gateway add, service add ──▶ SharedSet ◀──gossip──▶ other peers
//!                                                    │
//!   labels of containers ────────────────────────────┴──▶ rules and published labels
//! ```
//!
//! A change of objects or containers is noted; all changes of a turn are handled together at its end.

use std::time::Instant;

use weft_gossip::{Kind, Revision};
use weft_linux::ruleset::Ordered;
use weft_wire::PeerName;

use super::Node;

impl Node {
    /// Another peer published an object.
    pub(super) fn on_shared(&mut self, peer: PeerName, kind: Kind, id: &str, revision: Revision) {
        let has_changed = match kind {
            Kind::Policy => self.policies.shared.handle_published(peer, id, revision),
            Kind::Gateway => self.gateways.shared.handle_published(peer, id, revision),
            Kind::Service => self.services.shared.handle_published(peer, id, revision),
        };
        self.containers.has_changed |= has_changed;
    }

    /// Another peer withdrew an object.
    pub(super) fn on_shared_gone(&mut self, peer: PeerName, kind: Kind, id: &str) {
        match kind {
            Kind::Policy => self.policies.shared.handle_withdrawn(peer, id),
            Kind::Gateway => self.gateways.shared.handle_withdrawn(peer, id),
            Kind::Service => self.services.shared.handle_withdrawn(peer, id),
        }
    }

    /// A peer is gone, and with it everything it published.
    pub(super) fn forget_shared_of(&mut self, peer: PeerName) {
        self.policies.shared.forget(peer);
        self.gateways.forget(peer);
        self.services.shared.forget(peer);
        self.containers.forget(peer);
    }

    /// Forgets labels of containers that are gone, and publishes objects whose publishers are gone.
    pub(super) fn review_shared(&mut self, now: Instant) {
        if self.drop_old_labels(now) {
            self.keep_shared();
        }
        self.publish_shared(now);
    }

    /// Updates the state file, peers and rules if anything changed; returns the pending rule update.
    pub(super) fn follow_shared(&mut self) -> Option<Ordered> {
        if !std::mem::take(&mut self.containers.has_changed) {
            return None;
        }
        self.keep_shared();
        self.publish_shared(Instant::now());
        self.share_projects();
        self.follow_gateways();
        self.follow_services();
        self.enforce()
    }

    fn keep_shared(&mut self) {
        let has_any = self.policies.has_any()
            || self.gateways.shared.has_any()
            || self.services.shared.has_any();
        let [operator, engine] = self.containers.labels.kept(has_any);
        let state = &mut self.persisted.state;
        let are_labels_kept = state.operator_labels == operator && state.engine_labels == engine;
        (state.operator_labels, state.engine_labels) = (operator, engine);
        let is_new = self.policies.shared.keep(&mut state.policies)
            | self.gateways.shared.keep(&mut state.gateways)
            | self.services.shared.keep(&mut state.services);
        if is_new || !are_labels_kept {
            self.persisted.save();
        }
    }

    /// Publishes the objects that this peer is responsible for, and the container data that they select by.
    fn publish_shared(&mut self, now: Instant) {
        let (us, peer) = (self.config.name, &mut self.peer);
        self.policies.shared.publish(us, peer, now);
        self.gateways.shared.publish(us, peer, now);
        self.services.shared.publish(us, peer, now);
        self.publish_containers(now);
    }
}
