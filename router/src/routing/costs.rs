//! What each link costs a frame: a fixed price for the hop, and what the worse of its two ends has measured.
//!
//! A peer that does not relay says so by the costs of its links. They are so high that release 0.2.0, which knows nothing of
//! that, takes the same routes as all others wherever there are any.
//!
//! Invariant: all peers route by the same rule, or frames would loop. So while any peer publishes its links without costs,
//! all links cost the same.

use std::collections::{BTreeMap, BTreeSet};

use crate::routing::graph::{Graph, Position};
use crate::routing::topology::Topology;

/// The price of a hop, in milliseconds: a detour burdens a third host, so it has to gain at least this much.
pub const HOP: u32 = 30;
/// The most that a path can cost.
pub const MAX_MEASURED: u16 = 10_000;
/// What a metered peer adds to the costs of its links, so that it relays only where nothing else works.
pub const METERED: u16 = 2_000;
/// What a peer that does not relay adds.
pub const NO_RELAY: u16 = 50_000;

/// The measured costs of a graph's links, by their ends in order. In one data centre there are none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Costs {
    of_links: BTreeMap<(Position, Position), u16>,
    /// The peers that do not relay.
    leaves: BTreeSet<Position>,
}

impl Costs {
    pub(crate) fn new(graph: &Graph, topology: &Topology) -> Self {
        let mut costs = Self::default();
        for (at, name) in (0..).zip(graph.names()) {
            for (to, link) in topology.links(*name).into_iter().flatten() {
                let Some(cost) = link.cost else {
                    return Self::default();
                };
                if cost == 0 || !topology.linked_both_ways(*name, *to) {
                    continue;
                }
                if cost >= NO_RELAY {
                    costs.leaves.insert(at);
                }
                if let Some(to) = graph.position(*to) {
                    let worse = costs.of_links.entry(ends(at, to)).or_default();
                    *worse = cost.max(*worse);
                }
            }
        }
        costs
    }

    /// Whether all links cost the same.
    pub(crate) fn is_uniform(&self) -> bool {
        self.of_links.is_empty()
    }

    /// The cost of the link between two peers.
    pub(crate) fn of(&self, a: Position, b: Position) -> u32 {
        HOP + u32::from(self.of_links.get(&ends(a, b)).copied().unwrap_or_default())
    }

    /// Whether routes may lead through a peer.
    pub(crate) fn relays(&self, peer: Position) -> bool {
        !self.leaves.contains(&peer)
    }

    /// Whether a common neighbour offers a cheaper way between the ends of a link. A graph stays connected without all
    /// such links, since each gives way to cheaper ones.
    pub(crate) fn has_detour(&self, graph: &Graph, a: Position, b: Position) -> bool {
        let direct = self.of(a, b);
        let is_cheaper =
            |via: &Position| self.of(a, *via) + self.of(*via, b) < direct && graph.of(b).binary_search(via).is_ok();
        direct > 2 * HOP && graph.of(a).iter().any(is_cheaper)
    }
}

fn ends(a: Position, b: Position) -> (Position, Position) {
    (a.min(b), a.max(b))
}
