//! What a peer does around a revocation, so that nothing from the revoked peer passes through it.

use std::time::Instant;

use weft_wire::PeerName;

use super::Mesh;

impl Mesh {
    /// Turns all that gossip has received into events now, so that nothing older follows them.
    pub(crate) fn flush_gossip(&mut self, now: Instant) {
        self.gossip.flush(now);
        while let Some(event) = self.gossip.poll_event() {
            self.on_gossip(event, now);
        }
    }

    /// Listens to a muted neighbour again, and asks for what was dropped.
    pub(crate) fn unmute(&mut self, peer: PeerName, now: Instant) {
        if self.router.unmute(peer) {
            self.gossip.handle_connected(peer);
            self.set_neighbours(now);
        }
    }

    /// Forgets the address rings and what other peers have published, and fetches both from the neighbours again.
    /// Frames keep flowing where they do.
    pub(crate) fn start_over(&mut self, now: Instant) {
        for neighbour in self.router.connected() {
            self.raise_barrier(neighbour);
        }
        self.ipam.forget_rings(now);
        self.renew(self.settings.generation, now);
    }
}
