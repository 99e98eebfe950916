//! From topology to routes: the next hop to each peer, and the broadcast trees.
//!
//! [`compute`] is a pure function that every peer runs by itself on its own view of the
//! [`Topology`]. Its answers fit together because each rule in it looks only at the topology and
//! at names, never at who asks:
//!
//! * *Unicast* takes a path of the least [cost](super::costs). Each hop leaves a frame less to pay, so while views
//!   agree there is no loop.
//! * A *flood* goes along the broadcast tree of its origin: every peer has one *parent*, a neighbour
//!   one hop closer to the origin. We pass frames on to those whose parent we are. While views
//!   agree, each peer therefore gets each frame exactly once. The trees leave out links that have a cheaper detour.
//!
//! Among several eligible parents, a peer takes the first by name, starting at the origin's name
//! and wrapping around. All peers make the same choice, but it differs between origins, which
//! spreads the work of relaying.
//!
//! While views differ, a frame may loop or arrive twice. The hop limit and
//! `DuplicateFilter` take care of that.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::{Arc, OnceLock};

use weft_wire::PeerName;

use crate::routing::costs::Costs;
use crate::routing::graph::{Graph, LinkFilter, Position};
use crate::routing::topology::Topology;

/// This peer's routes: the next hop to each other peer, and the broadcast trees.
#[derive(Debug, Clone)]
pub struct Routes {
    /// For each reachable peer besides us, the neighbour that frames for it are sent to.
    pub unicast: Arc<BTreeMap<PeerName, PeerName>>,
    /// For each peer that control messages reach, besides us, the neighbour that they are passed to. They also use
    /// connections that are not established yet, but no relayed ones.
    pub control: Arc<BTreeMap<PeerName, PeerName>>,
    us: PeerName,
    graphs: Graphs,
    costs: Arc<Costs>,
    flood: OnceLock<BTreeMap<PeerName, Vec<PeerName>>>,
    /// The links that floods take.
    flood_graph: OnceLock<Graph>,
    /// The peers at each distance from us over those links.
    levels: OnceLock<Vec<Vec<u64>>>,
}

/// Computes our routes. The broadcast trees are computed lazily, on first use.
///
/// For n peers with e connections between them the cost is O(e + n·log n), and O(n² + e·n / 64) for the
/// trees, see `docs/internals/scale.md` for times.
pub fn compute(topology: &Topology) -> Routes {
    let graphs = Graphs::new(topology);
    graphs.routes(topology.us(), graphs.costs(topology))
}

/// The graphs for frames and for control messages; usually the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Graphs {
    frames: Arc<Graph>,
    control: Arc<Graph>,
}

impl Graphs {
    pub(crate) fn new(topology: &Topology) -> Self {
        Self { frames: Graph::new(topology, CARRIES_FRAMES), control: Graph::new(topology, CARRIES_CONTROL) }
    }

    /// Applies the current connections of `peer`.
    pub(crate) fn update(&mut self, topology: &Topology, peer: PeerName) {
        Graph::update(&mut self.frames, topology, peer, CARRIES_FRAMES);
        Graph::update(&mut self.control, topology, peer, CARRIES_CONTROL);
    }

    /// Removes `peer` from both graphs.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        Graph::forget(&mut self.frames, peer);
        Graph::forget(&mut self.control, peer);
    }

    /// Returns the costs of the links that carry frames.
    pub(crate) fn costs(&self, topology: &Topology) -> Costs {
        Costs::new(&self.frames, topology)
    }

    pub(crate) fn routes(&self, us: PeerName, costs: Costs) -> Routes {
        let unicast = Arc::new(next_hops(&self.frames, &costs, us));
        let control = if costs.is_uniform() && self.frames == self.control {
            Arc::clone(&unicast)
        } else {
            Arc::new(next_hops(&self.control, &Costs::default(), us))
        };
        Routes {
            unicast,
            control,
            us,
            graphs: self.clone(),
            costs: Arc::new(costs),
            flood: OnceLock::new(),
            flood_graph: OnceLock::new(),
            levels: OnceLock::new(),
        }
    }
}

const CARRIES_FRAMES: LinkFilter = |link| link.established;
const CARRIES_CONTROL: LinkFilter = |link| !link.relayed;

impl Routes {
    /// Returns, for each reachable origin including us, the neighbours that we pass its flooded frames to, sorted by
    /// name.
    pub fn flood(&self) -> &BTreeMap<PeerName, Vec<PeerName>> {
        self.flood.get_or_init(|| children_by_origin(self.flood_graph(), self.us))
    }

    /// Returns the neighbours through which a flood from any origin may pass from us to one of these peers. A broadcast
    /// tree has only shortest paths, so these are the first hops of such paths.
    pub fn flood_hops_to(&self, peers: impl IntoIterator<Item = PeerName>) -> BTreeSet<PeerName> {
        let graph = self.flood_graph();
        let levels =
            self.levels.get_or_init(|| graph.position(self.us).map_or_else(Vec::new, |us| walk(graph, us.into(), 1)));
        let mut on_paths: BTreeSet<Position> = peers.into_iter().filter_map(|peer| graph.position(peer)).collect();
        for (level, above) in levels.iter().skip(2).rev().zip(levels.iter().rev().skip(1)) {
            let parents: Vec<Position> = on_paths
                .iter()
                .filter(|peer| is_on_level(level, **peer, 0))
                .flat_map(|peer| graph.of(*peer))
                .copied()
                .filter(|parent| is_on_level(above, *parent, 0))
                .collect();
            on_paths.extend(parents);
        }
        on_paths.retain(|peer| levels.get(1).is_some_and(|neighbours| is_on_level(neighbours, *peer, 0)));
        on_paths.into_iter().filter_map(|peer| graph.name(peer)).collect()
    }

    fn flood_graph(&self) -> &Graph {
        let graph = &*self.graphs.frames;
        self.flood_graph.get_or_init(|| graph.without(|a, b| self.costs.has_detour(graph, a, b)))
    }

    /// Returns the cost of the route of frames to a peer, hops included; `None` if there is no route.
    pub fn cost_to(&self, peer: PeerName) -> Option<u32> {
        let graph = &*self.graphs.frames;
        let (least, _) = shortest_paths(graph, &self.costs, graph.position(self.us)?);
        least.get(usize::from(graph.position(peer)?)).copied().filter(|cost| *cost != u32::MAX)
    }

    /// Returns whether these routes still match `graphs` and `costs`. Most changes in a large mesh affect neither.
    pub(crate) fn are_computed_from(&self, graphs: &Graphs, costs: &Costs) -> bool {
        self.graphs == *graphs && *self.costs == *costs
    }
}

/// Compares only the inputs of the routes, since the other fields are derived from them.
impl PartialEq for Routes {
    fn eq(&self, other: &Self) -> bool {
        self.us == other.us && self.are_computed_from(&other.graphs, &other.costs)
    }
}

impl Eq for Routes {}

/// Returns the next hop to each reachable peer.
fn next_hops(graph: &Graph, costs: &Costs, us: PeerName) -> BTreeMap<PeerName, PeerName> {
    let Some(us) = graph.position(us) else {
        return BTreeMap::new();
    };
    let (_, hops) = shortest_paths(graph, costs, us);
    let named = graph.names().iter().zip(hops);
    named.filter_map(|(name, hop)| Some((*name, graph.name(hop?)?))).collect()
}

/// Returns the least cost to each peer, and the first hop to it, by Dijkstra's algorithm.
fn shortest_paths(graph: &Graph, costs: &Costs, us: Position) -> (Vec<u32>, Vec<Option<Position>>) {
    // `least` holds the best cost found so far for each peer, and `hops` the first hop to each peer whose cost is
    // final.
    let mut least = vec![u32::MAX; graph.names().len()];
    let mut hops: Vec<Option<Position>> = vec![None; least.len()];
    let mut queue = BinaryHeap::from([Reverse((0, us))]);
    if let Some(ours) = least.get_mut(usize::from(us)) {
        *ours = 0;
    }
    while let Some(Reverse((cost, peer))) = queue.pop() {
        if least.get(usize::from(peer)) != Some(&cost) {
            continue;
        }

        let previous = parent(graph, peer, peer, |candidate| {
            let may_forward = candidate == us || costs.relays(candidate);
            may_forward && least.get(usize::from(candidate)).copied() == cost.checked_sub(costs.of(candidate, peer))
        });
        // The first hop to a peer is the first hop to its parent, or the peer itself if we are its parent.
        let hop = previous.map(|parent| hops.get(usize::from(parent)).copied().flatten().unwrap_or(peer));
        if let Some(own) = hops.get_mut(usize::from(peer)) {
            *own = hop;
        }

        if peer != us && !costs.relays(peer) {
            continue;
        }
        for next in graph.of(peer) {
            let onward = cost + costs.of(peer, *next);
            if let Some(known) = least.get_mut(usize::from(*next)).filter(|known| onward < **known) {
                *known = onward;
                queue.push(Reverse((onward, *next)));
            }
        }
    }
    (least, hops)
}

/// Returns our children in the broadcast tree of each origin that reaches us.
fn children_by_origin(graph: &Graph, us: PeerName) -> BTreeMap<PeerName, Vec<PeerName>> {
    let mut by_origin = BTreeMap::new();
    let Some(us) = graph.position(us) else {
        return by_origin;
    };
    let mut first: Position = 0;
    for origins in graph.names().chunks(usize::from(ORIGINS_PER_WALK)) {
        let levels = walk(graph, first.into(), origins.len());
        let mut children: Vec<Option<Vec<PeerName>>> = vec![None; origins.len()];
        for (at, level) in levels.iter().enumerate() {
            let below = levels.get(at + 1).map_or(&[][..], Vec::as_slice);
            let reached = level.get(usize::from(us)).copied().unwrap_or_default();
            for bit in set_bits(reached) {
                if let Some(children) = children.get_mut(usize::from(bit)) {
                    let own = children_of(graph, us, first + bit, bit, level, below);
                    *children = Some(own);
                }
            }
        }
        let named = origins.iter().zip(children);
        by_origin.extend(named.filter_map(|(name, children)| Some((*name, children?))));
        first += ORIGINS_PER_WALK;
    }
    by_origin
}

/// Returns our children in one broadcast tree. `origin` is the position of the tree's origin, and `bit` its bit in the
/// words of the [`walk`]. We are on `level`, and `below` is the next level.
fn children_of(
    graph: &Graph,
    us: Position,
    origin: Position,
    bit: Position,
    level: &[u64],
    below: &[u64],
) -> Vec<PeerName> {
    graph
        .of(us)
        .iter()
        .filter(|peer| is_on_level(below, **peer, bit))
        .filter(|peer| parent(graph, **peer, origin, |candidate| is_on_level(level, candidate, bit)) == Some(us))
        .filter_map(|child| graph.name(*child))
        .collect()
}

/// Returns the neighbour that `peer` gets frames from: the first one for which `above` is true, searching from the
/// position `start` and wrapping around.
fn parent(graph: &Graph, peer: Position, start: Position, above: impl Fn(Position) -> bool) -> Option<Position> {
    let neighbours = graph.of(peer);
    let (before, after) = neighbours.split_at(neighbours.partition_point(|n| *n < start));
    after.iter().chain(before).copied().find(|n| above(*n))
}

/// Runs a breadth-first search from several origins at once. Each origin has one bit of a word, so that a step of all
/// searches takes a few operations on words.
///
/// The origins are the peers from position `first` on, at most [`ORIGINS_PER_WALK`] of them. The result says, for each
/// distance and each peer, which origins the peer is that far from.
fn walk(graph: &Graph, first: usize, origins: usize) -> Vec<Vec<u64>> {
    let mut level = vec![0_u64; graph.names().len()];
    for (at, peer) in level.iter_mut().skip(first).take(origins).enumerate() {
        *peer = 1 << at;
    }
    let mut visited = level.clone();
    let mut levels = Vec::new();
    while level.iter().any(|origins| *origins != 0) {
        let mut next = vec![0; level.len()];
        let peers = next.iter_mut().zip(&mut visited).zip(graph.lists());
        for ((next, visited), neighbours) in peers {
            // A peer reached from all origins need not be visited again.
            if visited.count_ones() as usize == origins {
                continue;
            }
            let reached = neighbours.iter().filter_map(|n| level.get(usize::from(*n)));
            *next = reached.fold(0, |all, origins| all | origins) & !*visited;
            *visited |= *next;
        }
        levels.push(std::mem::replace(&mut level, next));
    }
    levels
}

/// Returns whether a peer is on this level for the origin with this bit.
fn is_on_level(level: &[u64], peer: Position, bit: Position) -> bool {
    level.get(usize::from(peer)).is_some_and(|origins| origins & (1 << bit) != 0)
}

/// Returns the positions of the bits that are set.
fn set_bits(mut word: u64) -> impl Iterator<Item = Position> {
    std::iter::from_fn(move || {
        if word == 0 {
            return None;
        }
        let lowest = word.trailing_zeros() as Position;
        word &= word - 1;
        Some(lowest)
    })
}

/// The number of origins in one [`walk`]: one for each bit of a word.
const ORIGINS_PER_WALK: Position = u64::BITS as Position;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::routing::topology::LinkState;

    proptest! {
        #[test]
        fn each_flood_reaches_each_peer_exactly_once(edges in graphs()) {
            let routes = routes_of_all(&edges);
            for (origin, own) in &routes {
                let mut got = BTreeMap::from([(*origin, 1)]);
                let mut sent: Vec<_> = own.flood()[origin].clone();
                while let Some(peer) = sent.pop() {
                    *got.entry(peer).or_insert(0) += 1;
                    prop_assert!(got[&peer] == 1, "{peer} got a frame of {origin} twice");
                    sent.extend(&routes[&peer].flood()[origin]);
                }
                let all: BTreeSet<_> = own.unicast.keys().copied().chain([*origin]).collect();
                prop_assert_eq!(got.into_keys().collect::<BTreeSet<_>>(), all);
            }
        }

        #[test]
        fn next_hops_lead_to_each_reachable_peer_by_a_shortest_path(edges in graphs()) {
            let routes = routes_of_all(&edges);
            for from in routes.keys() {
                let distances = distances(&edges, *from);
                let reached: BTreeSet<_> = routes[from].unicast.keys().copied().collect();
                let expected: BTreeSet<_> = distances.keys().copied().filter(|p| p != from).collect();
                prop_assert_eq!(&reached, &expected);
                for to in reached {
                    let mut at = *from;
                    let mut hops = 0;
                    while at != to {
                        at = routes[&at].unicast[&to];
                        hops += 1;
                        prop_assert!(hops <= distances[&to], "detour or loop from {from} to {to}");
                    }
                    prop_assert_eq!(hops, distances[&to]);
                }
            }
        }

        #[test]
        fn flood_routes_use_only_neighbours_and_never_lead_back(edges in graphs()) {
            for (us, routes) in routes_of_all(&edges) {
                let topology = topology(us, &edges);
                for (origin, children) in routes.flood() {
                    prop_assert!(children.is_sorted());
                    prop_assert!(!children.contains(origin));
                    prop_assert!(children.iter().all(|child| topology.linked_both_ways(us, *child)));
                }
            }
        }
    }

    #[test]
    fn a_lone_peer_has_no_routes_and_floods_to_nobody() {
        let routes = compute(&Topology::new(peer(1)));
        assert!(routes.unicast.is_empty());
        assert_eq!(*routes.flood(), BTreeMap::from([(peer(1), vec![])]));
    }

    #[test]
    fn the_middle_of_a_line_relays_both_ways() {
        let edges = [(1, 2), (2, 3)].map(|(a, b)| (peer(a), peer(b)));
        let routes = compute(&topology(peer(2), &edges));
        assert_eq!(routes.flood()[&peer(1)], [peer(3)]);
        assert_eq!(routes.flood()[&peer(2)], [peer(1), peer(3)]);
        assert_eq!(routes.flood()[&peer(3)], [peer(1)]);
        let routes = compute(&topology(peer(1), &edges));
        assert_eq!(routes.unicast[&peer(3)], peer(2));
    }

    #[test]
    fn a_link_that_only_one_end_publishes_is_in_no_route() {
        let mut topology = topology(peer(1), &[(peer(1), peer(2)), (peer(2), peer(3))]);
        topology.set_links(peer(3), BTreeMap::new());
        let routes = compute(&topology);
        assert_eq!(*routes.unicast, BTreeMap::from([(peer(2), peer(2))]));
        assert!(!routes.flood().contains_key(&peer(3)));
    }

    #[test]
    fn control_messages_go_over_connections_that_carry_no_frames_yet() {
        let mut topology = topology(peer(1), &[(peer(1), peer(2)), (peer(2), peer(3))]);
        let pending = BTreeMap::from([(peer(2), LinkState::direct(false))]);
        topology.set_own(pending);
        let routes = compute(&topology);
        assert!(routes.unicast.is_empty());
        let both = [2, 3].map(|n| (peer(n), peer(2)));
        assert_eq!(*routes.control, BTreeMap::from(both));
    }

    #[test]
    fn different_origins_use_different_relays() {
        // Sixteen peers that see each other only through any of four relays.
        let ends = (0..16).map(|n| peer(n * 16 + 1));
        for relay in [30, 90, 150, 210].map(peer) {
            let edges: Vec<_> = [30, 90, 150, 210]
                .into_iter()
                .flat_map(|relay| ends.clone().map(move |end| (peer(relay), end)))
                .collect();
            let routes = compute(&topology(relay, &edges));
            let relayed = ends.clone().filter(|end| !routes.flood()[end].is_empty());
            assert!(relayed.count() >= 3, "{relay} relays too little");
        }
    }

    #[test]
    fn in_a_full_mesh_nobody_relays() {
        let peers: Vec<_> = (0..100).map(peer).collect();
        let pairs = peers.iter().flat_map(|a| peers.iter().map(|b| (*a, *b)));
        let edges: Vec<_> = pairs.filter(|(a, b)| a < b).collect();
        let routes = compute(&topology(peer(50), &edges));
        assert!(routes.unicast.iter().all(|(to, via)| to == via));
        for (origin, children) in routes.flood() {
            let all = if *origin == peer(50) { 99 } else { 0 };
            assert_eq!(children.len(), all, "{origin}");
        }
    }

    type Edges = Vec<(PeerName, PeerName)>;

    /// Sparse and dense graphs of up to 16 peers, connected or not.
    fn graphs() -> impl Strategy<Value = Edges> {
        (2..16_u8, 0..50_usize).prop_flat_map(|(size, edges)| {
            let edge = (0..size, 0..size).prop_map(|(a, b)| (peer(a), peer(b)));
            prop::collection::vec(edge, edges)
        })
    }

    fn routes_of_all(edges: &[(PeerName, PeerName)]) -> BTreeMap<PeerName, Routes> {
        let peers: BTreeSet<_> = edges.iter().flat_map(|(a, b)| [*a, *b]).collect();
        peers.into_iter().map(|us| (us, compute(&topology(us, edges)))).collect()
    }

    /// Builds the topology that all peers share, as seen by `us`.
    fn topology(us: PeerName, edges: &[(PeerName, PeerName)]) -> Topology {
        let mut links: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for (a, b) in edges.iter().flat_map(|(a, b)| [(*a, *b), (*b, *a)]) {
            let link = LinkState::direct(true);
            links.entry(a).or_default().insert(b, link);
        }
        let mut topology = Topology::new(us);
        topology.set_own(links.remove(&us).unwrap_or_default());
        for (peer, links) in links {
            topology.set_links(peer, links);
        }
        topology
    }

    /// Returns the number of hops from `from` to each reachable peer, by a naive search.
    fn distances(edges: &[(PeerName, PeerName)], from: PeerName) -> BTreeMap<PeerName, u32> {
        let mut distances = BTreeMap::from([(from, 0)]);
        for hops in 1.. {
            let both = edges.iter().flat_map(|(a, b)| [(*a, *b), (*b, *a)]);
            let new: BTreeSet<_> =
                both.filter(|(a, b)| distances.contains_key(a) && !distances.contains_key(b)).map(|(_, b)| b).collect();
            if new.is_empty() {
                break;
            }
            distances.extend(new.into_iter().map(|peer| (peer, hops)));
        }
        distances
    }

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }
}
