//! The topology and its routes, which are recomputed once for a batch of changes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::routing::routes::{Graphs, Routes};
use crate::routing::topology::{LinkState, Topology};

/// The connections that all peers have published, and our routes.
#[derive(Debug)]
pub(crate) struct Mesh {
    topology: Topology,
    /// The graphs of the current topology; the routes may lag behind.
    graphs: Graphs,
    routes: Routes,
    /// The time at which the routes are to be recomputed.
    due: Option<Instant>,
}

impl Mesh {
    pub(crate) fn new(us: PeerName) -> Self {
        let topology = Topology::new(us);
        let graphs = Graphs::new(&topology);
        Self { routes: graphs.routes(us, graphs.costs(&topology)), graphs, topology, due: None }
    }

    /// Sets our own connections; returns whether they changed, and whether the routes did. Routes are recomputed at
    /// once if a connection is gone, since they must not use it, and in a small mesh, where that is cheap.
    pub(crate) fn set_own(&mut self, links: BTreeMap<PeerName, LinkState>, now: Instant) -> (bool, bool) {
        let lost = self.topology.lacks_one_of_ours(&links);
        if !self.topology.set_own(links) {
            return (false, false);
        }
        self.graphs.update(&self.topology, self.topology.us());
        if lost || self.topology.count() <= SMALL_MESH_PEERS {
            return (true, self.compute());
        }
        self.schedule_compute(now);
        (true, false)
    }

    /// Sets the connections that another peer has published; returns whether the peer is new.
    pub(crate) fn set_links(&mut self, peer: PeerName, links: BTreeMap<PeerName, LinkState>, now: Instant) -> bool {
        let before = self.topology.count();
        if self.topology.set_links(peer, links) {
            self.graphs.update(&self.topology, peer);
            self.schedule_compute(now);
        }
        self.topology.count() > before
    }

    /// Removes a peer that is gone from gossip; returns whether it was known.
    pub(crate) fn remove(&mut self, peer: PeerName, now: Instant) -> bool {
        let was_there = self.topology.remove(peer);
        if was_there {
            self.graphs.forget(peer);
            self.schedule_compute(now);
        }
        was_there
    }

    /// Recomputes the routes if that is due; returns whether they changed.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> bool {
        self.due.is_some_and(|due| due <= now) && self.compute()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    pub(crate) fn topology(&self) -> &Topology {
        &self.topology
    }

    pub(crate) fn routes(&self) -> &Routes {
        &self.routes
    }

    fn schedule_compute(&mut self, now: Instant) {
        let peers = u32::try_from(self.topology.count()).unwrap_or(u32::MAX);
        self.due.get_or_insert(now + ROUTE_UPDATE_DELAY + ROUTE_UPDATE_DELAY_PER_PEER * peers);
    }

    /// Recomputes the routes; returns whether they changed.
    pub(crate) fn compute(&mut self) -> bool {
        self.due = None;
        let costs = self.graphs.costs(&self.topology);
        let changed = !self.routes.are_computed_from(&self.graphs, &costs);
        if changed {
            self.routes = self.graphs.routes(self.topology.us(), costs);
        }
        changed
    }
}

/// The delay before routes are recomputed, since gossip brings a change of the mesh from both its ends and in several
/// parts.
const ROUTE_UPDATE_DELAY: Duration = Duration::from_millis(50);
/// The extra delay per peer, since the cost of computing routes and the number of changes both grow with the mesh. The
/// total delay is 0.3 s at 1,000 peers.
const ROUTE_UPDATE_DELAY_PER_PEER: Duration = Duration::from_micros(250);
/// The number of peers up to which routes are computed in less than a millisecond.
const SMALL_MESH_PEERS: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_links_change_routes_after_a_delay_and_our_own_at_once() {
        let us = peer(1);
        let them = peer(2);
        let now = crate::clock::start();
        let mut mesh = Mesh::new(us);
        mesh.set_links(them, links(&[1]), now);
        assert_eq!(mesh.set_own(links(&[2]), now), (true, true));
        assert_eq!(mesh.routes().unicast.get(&them), Some(&them));
        assert_eq!(mesh.set_own(links(&[2]), now), (false, false));

        mesh.set_links(them, BTreeMap::new(), now);
        let due = mesh.poll_timeout().unwrap();
        assert!(!mesh.handle_timeout(now));
        assert!(mesh.handle_timeout(due));
        assert!(!mesh.routes().unicast.contains_key(&them));
        assert_eq!(mesh.poll_timeout(), None);
    }

    #[test]
    fn updates_that_change_no_mutual_link_change_no_routes() {
        let now = crate::clock::start();
        let mut mesh = Mesh::new(peer(1));
        let soon = now + ROUTE_UPDATE_DELAY * 2;
        mesh.set_own(links(&[2]), now);
        mesh.set_links(peer(2), links(&[1]), now);
        mesh.set_links(peer(9), links(&[]), now);
        assert!(mesh.handle_timeout(soon));
        // Only one end publishes the link.
        mesh.set_links(peer(2), links(&[1, 9]), now);
        assert!(!mesh.handle_timeout(soon));
        // The link appears and disappears before the routes are recomputed.
        mesh.set_links(peer(9), links(&[2]), now);
        mesh.set_links(peer(9), links(&[3]), now);
        assert!(!mesh.handle_timeout(soon));
        mesh.set_links(peer(9), links(&[2]), now);
        assert!(mesh.handle_timeout(soon));
        assert_eq!(mesh.routes().unicast[&peer(9)], peer(2));
        assert!(mesh.routes().flood().contains_key(&peer(9)));
    }

    #[test]
    fn in_a_large_mesh_only_a_lost_link_recomputes_routes_at_once() {
        let now = crate::clock::start();
        let mut mesh = Mesh::new(peer(0));
        for n in 1..=100 {
            mesh.set_links(peer(n), links(&[0]), now);
        }
        let due = mesh.poll_timeout().unwrap();
        mesh.handle_timeout(due);
        assert_eq!(mesh.set_own(links(&[1, 2]), due), (true, false));
        mesh.handle_timeout(mesh.poll_timeout().unwrap());
        assert_eq!(mesh.routes().unicast.len(), 2);
        assert_eq!(mesh.set_own(links(&[2, 3]), due), (true, true));
        assert!(!mesh.routes().unicast.contains_key(&peer(1)));
    }

    fn links(to: &[u8]) -> BTreeMap<PeerName, LinkState> {
        to.iter().map(|n| (peer(*n), LinkState::direct(true))).collect()
    }

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }
}
