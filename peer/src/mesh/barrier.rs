//! Decides when a new connection may carry frames.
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

/// The conditions that a connection without frames has met so far.
#[derive(Debug)]
struct Barrier {
    is_relayed: bool,
    has_equal_rings: bool,
    rules: RulesState,
}

/// The state of this host's kernel rules, relative to the policies that the neighbour knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RulesState {
    CatchingUp,
    Loading,
    InForce,
}

impl Barriers {
    /// Keeps frames off a connection until its conditions are met.
    pub(super) fn raise(&mut self, peer: PeerName, is_relayed: bool, events: &mut VecDeque<Event>) {
        self.0.insert(peer, Barrier { is_relayed, has_equal_rings: false, rules: RulesState::CatchingUp });
        self.catch_up_relayed(events);
    }

    /// Forgets a connection that has ended.
    pub(super) fn remove(&mut self, peer: PeerName, events: &mut VecDeque<Event>) {
        self.0.remove(&peer);
        self.catch_up_relayed(events);
    }

    /// Records that gossip has reported all that a neighbour knew, and asks for it to be enforced.
    pub(super) fn handle_caught_up(&mut self, peer: PeerName, events: &mut VecDeque<Event>) {
        if let Some(barrier) = self.0.get_mut(&peer) {
            barrier.rules = RulesState::Loading;
            events.push_back(Event::CaughtUp(peer));
        }
        self.catch_up_relayed(events);
    }

    /// Records that the kernel enforces the policies that a neighbour has brought. Returns whether its connection
    /// opens.
    pub(super) fn handle_enforced(&mut self, peer: PeerName) -> bool {
        self.advance(peer, |barrier| {
            if barrier.rules == RulesState::Loading {
                barrier.rules = RulesState::InForce;
            }
        })
    }

    /// Records that a neighbour has the same address rings. Returns whether its connection opens.
    pub(super) fn handle_equal_rings(&mut self, peer: PeerName) -> bool {
        self.advance(peer, |barrier| barrier.has_equal_rings = true)
    }

    /// Treats the relayed connections as caught up once all direct ones are.
    fn catch_up_relayed(&mut self, events: &mut VecDeque<Event>) {
        if self.0.values().any(|barrier| barrier.rules == RulesState::CatchingUp && !barrier.is_relayed) {
            return;
        }
        for (peer, barrier) in self.0.iter_mut().filter(|(_, barrier)| barrier.rules == RulesState::CatchingUp) {
            barrier.rules = RulesState::Loading;
            events.push_back(Event::CaughtUp(*peer));
        }
    }

    fn advance(&mut self, peer: PeerName, step: impl FnOnce(&mut Barrier)) -> bool {
        let Some(barrier) = self.0.get_mut(&peer) else {
            return false;
        };
        step(barrier);
        let is_open = barrier.has_equal_rings && barrier.rules == RulesState::InForce;
        if is_open {
            self.0.remove(&peer);
        }
        is_open
    }
}
