//! When a new connection may carry frames.
//!
//! ```text
//!   connected ─┬─▶ the address rings are equal ───────────────────────────────┬─▶ open
//!              └─▶ gossip has caught up ─▶ the host enforces what it brought ─┘
//! ```
//!
//! Equal rings keep two containers with one address apart. The second condition keeps a host that was away from
//! forwarding under the policies that it left with.

use std::time::Instant;

use weft_wire::PeerName;

use crate::{Effect, Peer};

/// What a connection that is still closed has achieved.
#[derive(Debug, Default)]
pub(crate) struct Barrier {
    has_equal_rings: bool,
    rules: Rules,
}

/// The host's rules, relative to what the neighbour knows.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Rules {
    #[default]
    CatchingUp,
    Loading,
    InForce,
}

impl Peer {
    /// Answers [`Effect::CaughtUp`]: the host enforces what was published before it.
    pub fn handle_enforced(&mut self, peer: PeerName, now: Instant) {
        self.advance_barrier(peer, now, |barrier| {
            if barrier.rules == Rules::Loading {
                barrier.rules = Rules::InForce;
            }
        });
    }

    pub(crate) fn on_equal_rings(&mut self, peer: PeerName, now: Instant) {
        self.advance_barrier(peer, now, |barrier| barrier.has_equal_rings = true);
    }

    pub(crate) fn on_caught_up(&mut self, peer: PeerName) {
        if let Some(barrier) = self.barriers.get_mut(&peer) {
            barrier.rules = Rules::Loading;
            self.effects.push_back(Effect::CaughtUp(peer));
        }
    }

    fn advance_barrier(&mut self, peer: PeerName, now: Instant, step: impl FnOnce(&mut Barrier)) {
        let Some(barrier) = self.barriers.get_mut(&peer) else {
            return;
        };
        step(barrier);
        if barrier.has_equal_rings && barrier.rules == Rules::InForce {
            self.barriers.remove(&peer);
            self.router.set_synced(peer, now);
        }
    }
}
