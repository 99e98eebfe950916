//! Decides which peers get a connection when there are too many for all to have one.
//!
//! * Ring neighbours get one, and so do peers that cannot be reached over others, even if another connection has to
//!   be dropped: that is how a newcomer joins a mesh that is full.
//! * Peers that frames are sent to get one as long as that leaves enough slots for ring neighbours.
//! * Each end drops only connections that it dialled itself, so that the two never undo each other's work. A
//!   connection that an operator asked for stays.

use std::time::{Duration, Instant};

use weft_wire::PeerName;

use super::Conns;
use crate::neighbours::link::Origin;
use crate::neighbours::selection::NeighbourSelection;
use crate::routing::mesh::Mesh;
use crate::{Config, ConnId};

/// The availability of a slot for a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Slot {
    Free,
    /// A slot is available only if this connection is dropped.
    InPlaceOf(ConnId),
    None,
}

/// The connection limit, with the state that decides how useful each connection is.
#[derive(Debug, Clone, Copy)]
pub(super) struct Budget<'a> {
    pub(super) config: &'a Config,
    pub(super) conns: &'a Conns,
    pub(super) mesh: &'a Mesh,
    pub(super) selection: &'a NeighbourSelection,
}

impl Budget<'_> {
    /// Returns whether as many peers are connected as the limit allows.
    pub(super) fn is_used_up(&self) -> bool {
        let limit = self.config.conn_limit;
        limit != 0 && self.conns.peers.len() >= limit
    }

    /// Returns whether there is a slot for a peer that is not connected to us.
    pub(super) fn slot_for(&self, peer: PeerName) -> Slot {
        let limit = self.config.conn_limit;
        let count = self.conns.peers.len();
        if limit == 0 {
            return Slot::Free;
        }
        let reachable = self.mesh.routes().unicast.contains_key(&peer);
        if reachable && !self.selection.is_ring_neighbour(peer) {
            let reserved =
                self.selection.ring_neighbours().filter(|neighbour| !self.conns.peers.contains_key(neighbour)).count();
            return if count + reserved < limit { Slot::Free } else { Slot::None };
        }
        if count < limit {
            return Slot::Free;
        }
        match self.least_useful() {
            Some(other) => Slot::InPlaceOf(other),
            None => Slot::None,
        }
    }

    /// Returns up to [`MAX_DROPPED_AT_ONCE`] connections that discovery has dialled and that are no longer needed.
    pub(super) fn unneeded(&self, now: Instant) -> Vec<ConnId> {
        let linked = self.selection.ring_neighbours().filter(|peer| self.is_linked(*peer));
        if !self.selection.is_settled() || linked.count() < 2 {
            return Vec::new();
        }
        self.conns
            .peers
            .iter()
            .filter(|(peer, conn)| {
                let Some(link) = self.conns.links.get(conn) else {
                    return false;
                };
                let is_discovered = matches!(link.origin, Origin::Discovered(_));
                let is_old = link.up().is_some_and(|up| now >= up.since + MIN_AGE_TO_DROP);
                !self.selection.wants(**peer) && is_discovered && is_old
            })
            .map(|(_, conn)| *conn)
            .take(MAX_DROPPED_AT_ONCE)
            .collect()
    }

    /// Returns the oldest connection that is not wanted, leads to no target, and whose peer has other connections.
    fn least_useful(&self) -> Option<ConnId> {
        let spare = self.conns.peers.iter().filter(|(peer, _)| {
            !self.selection.is_ring_neighbour(**peer)
                && !self.selection.is_demanded(**peer)
                && self.has_other_links(**peer)
        });
        let links = spare.filter_map(|(_, conn)| Some((conn, self.conns.links.get(conn)?)));
        let unasked = links.filter(|(_, link)| !matches!(link.origin, Origin::Target(_)));
        unasked.min_by_key(|(_, link)| link.up().map(|up| up.since)).map(|(conn, _)| *conn)
    }

    /// Returns whether a peer has connections with at least two peers besides us.
    fn has_other_links(&self, peer: PeerName) -> bool {
        let topology = self.mesh.topology();
        let links = topology.links(peer).into_iter().flatten();
        links
            .filter(|(other, link)| {
                **other != self.config.name && !link.relayed && topology.linked_both_ways(peer, **other)
            })
            .take(2)
            .count()
            == 2
    }

    fn is_linked(&self, peer: PeerName) -> bool {
        let topology = self.mesh.topology();
        self.conns.direct(peer).is_some() && topology.linked_both_ways(self.config.name, peer)
    }
}

/// The minimum age of a connection that is dropped as unneeded; the use of a younger one may not show yet.
const MIN_AGE_TO_DROP: Duration = Duration::from_secs(30);
/// The maximum number of connections dropped in one update, so that a mesh that has grown too large thins out slowly.
const MAX_DROPPED_AT_ONCE: usize = 4;
