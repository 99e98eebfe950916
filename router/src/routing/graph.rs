//! The graph of links that routes may use, updated with each change that a peer publishes.
//!
//! A mesh of a thousand has some ten thousand connections, and while it settles a few of them come and
//! go in every tenth of a second. So a peer's new links are compared with its previous ones, and the
//! links between other peers are only copied.
//!
//! Invariant: whatever its history, a graph equals the one that [`Graph::new`] builds from the
//! topology, so peers with the same view have the same graph.

use std::sync::Arc;

use weft_wire::PeerName;

use crate::routing::topology::{LinkState, MAX_PEERS, Topology};

/// A predicate that decides whether a graph includes a connection, given its state at one end.
pub(crate) type LinkFilter = fn(&LinkState) -> bool;

/// A peer's index in the sorted list of names.
pub(crate) type Position = u16;

const _: () = assert!(MAX_PEERS < Position::MAX as usize, "every peer needs a position");

/// All peers, and the connections between them that pass the filter at both ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Graph {
    names: Vec<PeerName>,
    /// The sorted neighbours of each peer. The relation is symmetric, and no peer is its own neighbour.
    neighbours: AdjacencyLists,
}

impl Graph {
    /// Builds the graph of a whole topology.
    pub(crate) fn new(topology: &Topology, is_included: LinkFilter) -> Arc<Self> {
        let mut graph = Self { names: topology.peers().into_iter().collect(), neighbours: AdjacencyLists::default() };
        let claimed: Vec<_> = graph.names.iter().map(|name| graph.claimed_by(*name, topology, is_included)).collect();
        for (at, own) in (0..).zip(&claimed) {
            let mut mutual = Vec::new();
            for &to in own {
                let is_returned = claimed.get(usize::from(to)).is_some_and(|theirs| theirs.binary_search(&at).is_ok());
                if to != at && is_returned {
                    mutual.push(to);
                }
            }
            graph.neighbours.push(&[&mutual]);
        }
        Arc::new(graph)
    }

    /// Applies the current links of `name`. The graph is copied if it is shared and they have changed.
    pub(crate) fn update(this: &mut Arc<Self>, topology: &Topology, name: PeerName, is_included: LinkFilter) {
        if this.position(name).is_none() {
            Arc::make_mut(this).insert(name);
        }
        let Some(at) = this.position(name) else {
            return;
        };
        let linked = this.linked(at, topology, name, is_included);
        if this.of(at) != linked {
            Arc::make_mut(this).set(at, &linked);
        }
    }

    /// Removes a peer that no longer publishes links.
    pub(crate) fn forget(this: &mut Arc<Self>, name: PeerName) {
        if let Some(at) = this.position(name) {
            let graph = Arc::make_mut(this);
            graph.set(at, &[]);
            graph.names.remove(at.into());
            graph.neighbours.remove(at);
        }
    }

    pub(crate) fn position(&self, name: PeerName) -> Option<Position> {
        let at = self.names.binary_search(&name).ok()?;
        Position::try_from(at).ok()
    }

    pub(crate) fn name(&self, peer: Position) -> Option<PeerName> {
        self.names.get(usize::from(peer)).copied()
    }

    pub(crate) fn names(&self) -> &[PeerName] {
        &self.names
    }

    /// Returns a peer's neighbours, in order.
    pub(crate) fn of(&self, peer: Position) -> &[Position] {
        self.neighbours.of(peer.into())
    }

    /// Returns the neighbours of each peer, in the order of the names.
    pub(crate) fn lists(&self) -> impl Iterator<Item = &[Position]> {
        (0..self.names.len()).map(|peer| self.neighbours.of(peer))
    }

    /// Returns a copy of the graph without some links. `is_left_out` must not depend on the order of their ends.
    pub(crate) fn without(&self, is_left_out: impl Fn(Position, Position) -> bool) -> Self {
        let mut neighbours = AdjacencyLists::default();
        for (at, list) in (0..).zip(self.lists()) {
            let kept = list.iter().copied().filter(|to| !is_left_out(at, *to));
            neighbours.push(&[&kept.collect::<Vec<_>>()]);
        }
        let names = self.names.clone();
        Self { names, neighbours }
    }

    fn insert(&mut self, name: PeerName) {
        let at = self.names.partition_point(|other| *other < name);
        if let Ok(position) = Position::try_from(at) {
            self.names.insert(at, name);
            self.neighbours.insert(position);
        }
    }

    /// Returns the peers that `name` lists as connected, whether or not they list it in return.
    fn claimed_by(&self, name: PeerName, topology: &Topology, is_included: LinkFilter) -> Vec<Position> {
        let links = topology.links(name).into_iter().flatten();
        links.filter(|(_, link)| is_included(link)).filter_map(|(to, _)| self.position(*to)).collect()
    }

    /// Returns the peers that `name` lists as connected, and that list it in return.
    fn linked(&self, at: Position, topology: &Topology, name: PeerName, is_included: LinkFilter) -> Vec<Position> {
        let mut linked = Vec::new();
        for (&to, link) in topology.links(name).into_iter().flatten() {
            if to == name || !is_included(link) {
                continue;
            }
            let Some(position) = self.position(to) else {
                continue;
            };
            // An existing neighbour listed this peer before, and has not changed since.
            let is_neighbour = self.of(at).binary_search(&position).is_ok();
            if is_neighbour || topology.links(to).and_then(|links| links.get(&name)).is_some_and(is_included) {
                linked.push(position);
            }
        }
        linked
    }

    /// Replaces all connections of one peer, at both ends of each.
    fn set(&mut self, peer: Position, linked: &[Position]) {
        let before = &self.neighbours;
        let old = before.of(peer.into());
        let lost = old.iter().filter(|at| linked.binary_search(at).is_err());
        let gained = linked.iter().filter(|at| old.binary_search(at).is_err());
        let mut affected: Vec<_> = lost.chain(gained).chain([&peer]).copied().collect();
        affected.sort_unstable();

        let mut after = AdjacencyLists::with_capacity_of(before, 2 * linked.len());
        for at in affected {
            after.copy(before, at.into());
            let list = before.of(at.into());
            let (smaller, greater) = list.split_at(list.partition_point(|n| *n < peer));
            match greater.split_first() {
                _ if at == peer => after.push(&[linked]),
                Some((first, rest)) if *first == peer => after.push(&[smaller, rest]),
                _ => after.push(&[smaller, &[peer], greater]),
            }
        }
        after.copy(before, self.names.len());
        self.neighbours = after;
    }
}

/// The adjacency lists of all peers, stored contiguously.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct AdjacencyLists {
    all: Vec<Position>,
    /// The end offset of each list in `all`; a list begins where the one before it ends.
    ends: Vec<usize>,
}

impl AdjacencyLists {
    fn with_capacity_of(like: &Self, more: usize) -> Self {
        Self { all: Vec::with_capacity(like.all.len() + more), ends: Vec::with_capacity(like.ends.len()) }
    }

    fn of(&self, at: usize) -> &[Position] {
        let end = self.ends.get(at).copied().unwrap_or_default();
        self.all.get(self.start(at)..end).unwrap_or_default()
    }

    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).and_then(|before| self.ends.get(before)).copied().unwrap_or_default()
    }

    /// Appends the next peer's list, which is the concatenation of these parts.
    fn push(&mut self, parts: &[&[Position]]) {
        for part in parts {
            self.all.extend_from_slice(part);
        }
        self.ends.push(self.all.len());
    }

    /// Appends the lists of `from` that are still missing here, up to but excluding the list at `until`.
    fn copy(&mut self, from: &Self, until: usize) {
        let first = self.ends.len();
        let start = from.start(first);
        let base = self.all.len();
        let lists = from.all.get(start..from.start(until));
        self.all.extend_from_slice(lists.unwrap_or_default());
        let ends = from.ends.get(first..until).unwrap_or_default();
        self.ends.extend(ends.iter().map(|end| end - start + base));
    }

    /// Inserts a peer that has no connections yet, and renumbers the peers after it.
    fn insert(&mut self, at: Position) {
        for peer in self.all.iter_mut().filter(|peer| **peer >= at) {
            *peer += 1;
        }
        self.ends.insert(at.into(), self.start(at.into()));
    }

    /// Removes a peer that has no connections any more, and renumbers the peers after it.
    fn remove(&mut self, at: Position) {
        self.ends.remove(at.into());
        for peer in self.all.iter_mut().filter(|peer| **peer > at) {
            *peer -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// One peer and the links that it publishes next; `None` if it is gone.
    type Update = (u8, Option<BTreeMap<u8, bool>>);

    fn updates() -> impl Strategy<Value = Vec<Update>> {
        let links = prop::collection::btree_map(0..12_u8, prop::bool::weighted(0.8), 0..8);
        let update = (0..12_u8, prop::option::weighted(0.85, links));
        prop::collection::vec(update, 0..60)
    }

    proptest! {
        #[test]
        fn an_incrementally_updated_graph_equals_a_rebuilt_one(updates in updates()) {
            let mut topology = Topology::new(peer(0));
            let mut graph = Graph::new(&topology, is_established);
            for (from, links) in updates {
                let from = peer(from);
                match links {
                    Some(links) if from == peer(0) => drop(topology.set_own(states(links))),
                    Some(links) => drop(topology.set_links(from, states(links))),
                    None => drop(topology.remove(from)),
                }
                match topology.links(from) {
                    Some(_) => Graph::update(&mut graph, &topology, from, is_established),
                    None => Graph::forget(&mut graph, from),
                }
                prop_assert_eq!(&graph, &Graph::new(&topology, is_established));
                for (at, name) in (0..).zip(graph.names()) {
                    let names = graph.names().iter().copied();
                    let expected: Vec<_> = names.filter(|to| topology.linked_both_ways(*name, *to)).collect();
                    let neighbours: Vec<_> = graph.of(at).iter().filter_map(|to| graph.name(*to)).collect();
                    prop_assert_eq!(neighbours, expected);
                }
            }
        }
    }

    #[test]
    fn an_update_without_effect_does_not_copy_a_shared_graph() {
        let mut topology = Topology::new(peer(0));
        topology.set_own(states(BTreeMap::from([(1, true)])));
        topology.set_links(peer(1), states(BTreeMap::from([(0, true)])));
        let mut graph = Graph::new(&topology, is_established);
        let shared = Arc::clone(&graph);
        let more = BTreeMap::from([(0, true), (2, true), (3, false)]);
        topology.set_links(peer(1), states(more));
        Graph::update(&mut graph, &topology, peer(1), is_established);
        assert!(Arc::ptr_eq(&shared, &graph));
        topology.set_links(peer(1), BTreeMap::new());
        Graph::update(&mut graph, &topology, peer(1), is_established);
        assert_eq!((graph.of(0), shared.of(0)), (&[][..], &[1][..]));
    }

    fn is_established(link: &LinkState) -> bool {
        link.established
    }

    fn states(links: BTreeMap<u8, bool>) -> BTreeMap<PeerName, LinkState> {
        links.into_iter().map(|(n, up)| (peer(n), LinkState::direct(up))).collect()
    }

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }
}
