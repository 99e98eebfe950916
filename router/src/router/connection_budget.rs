//! Who gets a connection when there are too many peers for all to have one.
//!
//! * Ring neighbours get one, and so do peers that cannot be reached over others, even if another connection has to
//!   make way: that is how a newcomer joins a mesh that is full.
//! * Peers that frames are sent to get one as long as that leaves enough slots for ring neighbours.
//! * Each end drops only connections that it dialled itself, so that the two never undo each other's work. A
//!   connection that an operator asked for stays.

use std::time::{Duration, Instant};

use weft_wire::PeerName;

use super::Conns;
use crate::neighbours::link::{Link, Origin};
use crate::neighbours::selection::NeighbourSelection;
use crate::routing::mesh::Mesh;
use crate::{Config, ConnId};

/// Whether there is a free slot for a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Slot {
    Free,
    /// Only if this connection is dropped.
    InPlaceOf(ConnId),
    None,
}

/// The connection limit, with what decides how useful each connection is.
#[derive(Debug, Clone, Copy)]
pub(super) struct Budget<'a> {
    pub(super) config: &'a Config,
    pub(super) conns: &'a Conns,
    pub(super) mesh: &'a Mesh,
    pub(super) selection: &'a NeighbourSelection,
}

impl Budget<'_> {
    /// Whether as many peers are connected as the limit allows.
    pub(super) fn is_used_up(&self) -> bool {
        let limit = self.config.conn_limit;
        limit != 0 && self.conns.peers.len() >= limit
    }

    /// Whether a peer that has no connection with us can have one.
    pub(super) fn slot_for(&self, peer: PeerName) -> Slot {
        let limit = self.config.conn_limit;
        let count = self.conns.peers.len();
        if limit == 0 {
            return Slot::Free;
        }
        let reachable = self.mesh.routes().unicast.contains_key(&peer);
        if reachable && !self.selection.is_ring_neighbour(peer) {
            let absent = |ring_neighbours: &PeerName| !self.conns.peers.contains_key(ring_neighbours);
            let reserved = self.selection.ring_neighbours().filter(absent).count();
            return if count + reserved < limit { Slot::Free } else { Slot::None };
        }
        match self.least_useful() {
            _ if count < limit => Slot::Free,
            Some(other) => Slot::InPlaceOf(other),
            None => Slot::None,
        }
    }

    /// Some connections that nobody needs.
    pub(super) fn unneeded(&self, now: Instant) -> Vec<ConnId> {
        let holding = self.selection.ring_neighbours().filter(|peer| self.is_linked(*peer));
        if !self.selection.is_settled() || holding.count() < 2 {
            return Vec::new();
        }
        self.conns
            .peers
            .iter()
            .filter(|(peer, conn)| {
                let link = self.conns.links.get(conn);
                let old = |link: &Link| link.up().is_some_and(|up| now >= up.since + MIN_AGE);
                let found = |link: &Link| matches!(link.origin, Origin::Discovered(_));
                !self.selection.wants(**peer) && link.is_some_and(|link| found(link) && old(link))
            })
            .map(|(_, conn)| *conn)
            .take(MAX_DROPPED)
            .collect()
    }

    /// The oldest connection that nobody asked for and whose peer has others.
    fn least_useful(&self) -> Option<ConnId> {
        let spare = self.conns.peers.iter().filter(|(peer, _)| {
            !self.selection.is_ring_neighbour(**peer) && !self.selection.is_demanded(**peer) && self.has_others(**peer)
        });
        let links = spare.filter_map(|(_, conn)| Some((conn, self.conns.links.get(conn)?)));
        let unasked = links.filter(|(_, link)| !matches!(link.origin, Origin::Target(_)));
        unasked.min_by_key(|(_, link)| link.up().map(|up| up.since)).map(|(conn, _)| *conn)
    }

    /// Whether a peer has connections with at least two others.
    fn has_others(&self, peer: PeerName) -> bool {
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

/// A younger connection is not dropped: its use may not show yet.
const MIN_AGE: Duration = Duration::from_secs(30);
/// Connections dropped in one review, so that a mesh that has grown too large thins out slowly.
const MAX_DROPPED: usize = 4;
