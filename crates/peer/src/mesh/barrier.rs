//! When a new connection may carry frames.
//!
//! ```text
//!   connected ─┬─▶ the address rings are equal ───────────────────────────────┬─▶ open
//!              └─▶ gossip has caught up ─▶ the kernel enforces what it brought ─┘
//! ```
//!
//! Equal rings keep two containers with one address apart. The second condition keeps a host that was away from
//! forwarding under the policies that it left with. A relayed connection carries no gossip, so it waits for those that do.

use std::time::Instant;

use weft_wire::PeerName;

use super::{Event, Mesh};

/// What a connection that is still closed has achieved.
#[derive(Debug)]
pub(crate) struct Barrier {
    is_relayed: bool,
    has_equal_rings: bool,
    rules: Rules,
}

/// The host's rules, relative to what the neighbour knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rules {
    CatchingUp,
    Loading,
    InForce,
}

impl Mesh {
    /// Answers [`Event::CaughtUp`]: the kernel enforces what was published before it.
    pub(crate) fn handle_enforced(&mut self, peer: PeerName, now: Instant) {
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
            self.events.push_back(Event::CaughtUp(peer));
        }
        self.catch_up_relayed();
    }

    /// A connection came up.
    pub(crate) fn raise_barrier(&mut self, peer: PeerName) {
        let barrier = Barrier {
            is_relayed: !self.router.connected().contains(&peer),
            has_equal_rings: false,
            rules: Rules::CatchingUp,
        };
        self.barriers.insert(peer, barrier);
        self.catch_up_relayed();
    }

    /// A connection ended.
    pub(crate) fn drop_barrier(&mut self, peer: PeerName) {
        self.barriers.remove(&peer);
        self.catch_up_relayed();
    }

    fn catch_up_relayed(&mut self) {
        let is_behind = |barrier: &Barrier| barrier.rules == Rules::CatchingUp;
        if self.barriers.values().any(|b| is_behind(b) && !b.is_relayed) {
            return;
        }
        for (peer, barrier) in self.barriers.iter_mut().filter(|(_, b)| is_behind(b)) {
            barrier.rules = Rules::Loading;
            self.events.push_back(Event::CaughtUp(*peer));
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
