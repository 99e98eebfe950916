//! When a new connection may carry frames.
//!
//! ```text
//!   connected ─┬─▶ the address rings are equal ───────────────────────────────┬─▶ open
//!              └─▶ gossip has caught up ─▶ the kernel enforces what it brought ─┘
//! ```
//!
//! Equal rings keep two containers with one address apart. The second condition keeps a host that was away from
//! forwarding under the policies that it left with. A relayed connection carries no gossip, so it waits for those that do.

use std::collections::{BTreeMap, VecDeque};

use weft_wire::PeerName;

use super::Event;

/// The connections that carry no frames yet.
#[derive(Debug, Default)]
pub(super) struct Barriers(BTreeMap<PeerName, Barrier>);

/// What a connection that is still closed has achieved.
#[derive(Debug)]
struct Barrier {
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

impl Barriers {
    /// Closes a connection that has come up.
    pub(super) fn raise(&mut self, peer: PeerName, is_relayed: bool, events: &mut VecDeque<Event>) {
        self.0.insert(peer, Barrier { is_relayed, has_equal_rings: false, rules: Rules::CatchingUp });
        self.catch_up_relayed(events);
    }

    /// Forgets a connection that has ended.
    pub(super) fn remove(&mut self, peer: PeerName, events: &mut VecDeque<Event>) {
        self.0.remove(&peer);
        self.catch_up_relayed(events);
    }

    /// Gossip has reported all that a neighbour knew.
    pub(super) fn handle_caught_up(&mut self, peer: PeerName, events: &mut VecDeque<Event>) {
        if let Some(barrier) = self.0.get_mut(&peer) {
            barrier.rules = Rules::Loading;
            events.push_back(Event::CaughtUp(peer));
        }
        self.catch_up_relayed(events);
    }

    /// The kernel enforces what a neighbour has brought. Returns whether its connection opens.
    pub(super) fn handle_enforced(&mut self, peer: PeerName) -> bool {
        self.advance(peer, |barrier| {
            if barrier.rules == Rules::Loading {
                barrier.rules = Rules::InForce;
            }
        })
    }

    /// A neighbour has the same address rings. Returns whether its connection opens.
    pub(super) fn handle_equal_rings(&mut self, peer: PeerName) -> bool {
        self.advance(peer, |barrier| barrier.has_equal_rings = true)
    }

    fn catch_up_relayed(&mut self, events: &mut VecDeque<Event>) {
        if self.0.values().any(|barrier| barrier.rules == Rules::CatchingUp && !barrier.is_relayed) {
            return;
        }
        for (peer, barrier) in self.0.iter_mut().filter(|(_, barrier)| barrier.rules == Rules::CatchingUp) {
            barrier.rules = Rules::Loading;
            events.push_back(Event::CaughtUp(*peer));
        }
    }

    fn advance(&mut self, peer: PeerName, step: impl FnOnce(&mut Barrier)) -> bool {
        let Some(barrier) = self.0.get_mut(&peer) else {
            return false;
        };
        step(barrier);
        let is_open = barrier.has_equal_rings && barrier.rules == Rules::InForce;
        if is_open {
            self.0.remove(&peer);
        }
        is_open
    }
}
