//! What each link costs a frame: a fixed price for the hop, and what the worse of its two ends has measured.
//!
//! Invariant: all peers route by the same rule, or frames would loop. So while any peer publishes its links without costs,
//! all links cost the same.

use std::collections::BTreeMap;

use crate::routing::graph::{Graph, Position};
use crate::routing::topology::Topology;

/// The price of a hop, in milliseconds: a detour burdens a third host, so it has to gain at least this much.
pub const HOP: u32 = 30;

/// The measured costs of a graph's links, by their ends in order. In one data centre there are none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Costs(BTreeMap<(Position, Position), u16>);

impl Costs {
    pub(crate) fn new(graph: &Graph, topology: &Topology) -> Self {
        let mut costs = BTreeMap::new();
        for (at, name) in (0..).zip(graph.names()) {
            for (to, link) in topology.links(*name).into_iter().flatten() {
                let Some(cost) = link.cost else {
                    return Self::default();
                };
                if cost == 0 || !topology.linked_both_ways(*name, *to) {
                    continue;
                }
                if let Some(to) = graph.position(*to) {
                    let worse = costs.entry(ends(at, to)).or_default();
                    *worse = cost.max(*worse);
                }
            }
        }
        Self(costs)
    }

    /// Whether all links cost the same.
    pub(crate) fn is_uniform(&self) -> bool {
        self.0.is_empty()
    }

    /// The cost of the link between two peers.
    pub(crate) fn of(&self, a: Position, b: Position) -> u32 {
        HOP + u32::from(self.0.get(&ends(a, b)).copied().unwrap_or_default())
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
