//! The cost of each link for a frame: a fixed price for the hop, plus the worse of the costs that its two ends have
//! measured.
//!
//! A peer that does not relay says so by the costs of its links.
//!
//! Invariant: all peers route by the same rule, or frames would loop.

use std::collections::{BTreeSet, HashMap};

use foldhash::fast::RandomState;

use crate::routing::graph::{Graph, Position};
use crate::routing::topology::Topology;

/// The price of a hop, in milliseconds: a detour burdens a third host, so it has to gain at least this much.
pub const HOP_COST: u32 = 30;
/// The upper bound of a path's measured cost, in milliseconds.
pub const MAX_MEASURED_COST: u16 = 10_000;
/// The amount that a metered peer adds to the costs of its links, so that it relays only where nothing else works.
pub const METERED: u16 = 2_000;
/// The amount that a peer which does not relay adds to the costs of its links.
pub const NO_RELAY: u16 = 50_000;

/// The measured costs of a graph's links, by their ends in order. In one data centre there are none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Costs {
    /// A hash table, because the search for detours makes up to n³ lookups in a full mesh of n peers.
    of_links: HashMap<(Position, Position), u16, RandomState>,
    /// The peers that do not relay.
    leaves: BTreeSet<Position>,
}

impl Costs {
    pub(crate) fn new(graph: &Graph, topology: &Topology) -> Self {
        let mut costs = Self::default();
        for (from, name) in (0..).zip(graph.names()) {
            for (to, link) in topology.links(*name).into_iter().flatten() {
                let cost = link.cost;
                if cost == 0 {
                    continue;
                }
                let Some(to) = graph.position(*to).filter(|to| graph.of(from).binary_search(to).is_ok()) else {
                    continue;
                };
                if cost >= NO_RELAY {
                    costs.leaves.insert(from);
                }
                let worse = costs.of_links.entry(ends(from, to)).or_default();
                *worse = cost.max(*worse);
            }
        }
        costs
    }

    /// Returns whether all links cost the same.
    pub(crate) fn is_uniform(&self) -> bool {
        self.of_links.is_empty()
    }

    /// Returns the cost of the link between two peers.
    pub(crate) fn of(&self, a: Position, b: Position) -> u32 {
        HOP_COST + u32::from(self.of_links.get(&ends(a, b)).copied().unwrap_or_default())
    }

    /// Returns whether routes may lead through a peer.
    pub(crate) fn relays(&self, peer: Position) -> bool {
        !self.leaves.contains(&peer)
    }

    /// Returns whether a common neighbour offers a cheaper route between the ends of a link. A graph stays connected
    /// without all such links, since each can be replaced by cheaper ones.
    pub(crate) fn has_detour(&self, graph: &Graph, a: Position, b: Position) -> bool {
        let direct = self.of(a, b);
        if direct <= 2 * HOP_COST {
            return false;
        }
        graph
            .of(a)
            .iter()
            .any(|via| self.of(a, *via) + self.of(*via, b) < direct && graph.of(b).binary_search(via).is_ok())
    }
}

fn ends(a: Position, b: Position) -> (Position, Position) {
    (a.min(b), a.max(b))
}
