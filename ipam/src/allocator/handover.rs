//! Changes of ownership at an operator's command.

use std::collections::BTreeSet;
use std::time::Instant;

use weft_wire::PeerName;

use crate::allocator::Allocator;
use crate::requests::RequestError;
use crate::ring::Takeover;

impl Allocator {
    /// Takes over the ranges of a peer that is gone for good, and removes it from the electors. Returns how
    /// many addresses those are. Does nothing if the peer is within reach, or is this one.
    pub fn take_over(&mut self, peer: PeerName, now: Instant) -> u128 {
        let Some(mut ring) = self.ring.clone().filter(|_| !self.is_live(peer)) else {
            return 0;
        };
        if peer == self.config.us {
            return 0;
        }
        let taken = ring.take_over(peer, self.config.us, Takeover::Stranger);
        ring.mark_removed(peer, self.config.us);
        if ring.digest() != self.digest {
            self.set_ring(ring, now);
            self.work(now);
        }
        taken
    }

    /// Hands all our ranges to a peer within reach, if possible one that owns some already, and ends all
    /// requests and holdings in the pool. Returns the new owner. `None` if no peer is within reach or we own
    /// nothing; then nothing has changed.
    pub fn hand_over(&mut self, now: Instant) -> Option<PeerName> {
        let mut ring = self.ring.clone()?;
        let live = self.live();
        let mut owners = ring.entries().values().map(|entry| entry.owner);
        let new_owner = owners
            .find(|owner| live.contains(owner))
            .or_else(|| live.first().copied())?;
        if ring.take_over(self.config.us, new_owner, Takeover::Owner) == 0 {
            return None;
        }
        ring.mark_removed(self.config.us, new_owner);
        self.space.clear();
        self.answer_all(|_| true, &RequestError::HandedOver);
        self.set_ring(ring, now);
        // We may be gone before the new owner can ask for the ring, so the neighbours get it too.
        let recipients: BTreeSet<_> = self.sync.neighbours().chain([new_owner]).collect();
        for peer in recipients {
            self.send_ring(peer, 0);
        }
        self.work(now);
        Some(new_owner)
    }
}
