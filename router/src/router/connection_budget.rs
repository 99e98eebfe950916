//! Who gets a connection when there are too many peers for all to have one.
//!
//! * Ring neighbours get one, and so do peers that cannot be reached over others, even if another connection has to
//!   make way: that is how a newcomer joins a mesh that is full.
//! * Peers that frames are sent to get one as long as that leaves enough slots for ring neighbours.
//! * Each end drops only connections that it dialled itself, so that the two never undo each other's work. A
//!   connection that an operator asked for stays.

use std::time::{Duration, Instant};

use weft_wire::PeerName;
use weft_wire::control::RefusalReason;

use crate::ConnId;
use crate::dialling::backoff::spread;
use crate::neighbours::link::{Link, Origin};

use super::Router;

/// Whether there is a free slot for a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Slot {
    Free,
    /// Only if this connection is dropped.
    InPlaceOf(ConnId),
    None,
}

impl Router {
    /// Frames captured on this host were sent to this peer a moment ago, directly or over others.
    pub fn handle_demand(&mut self, peer: PeerName, now: Instant) {
        // It may have been full when it was last dialled.
        if self.selection.handle_demand(peer, now) {
            if let Some(dial) = self.discovery.dial(peer) {
                dial.hurry(now);
            }
        }
    }

    /// Sets the connection limit; 0 for no limit. Some of the excess connections are closed gradually.
    pub fn set_conn_limit(&mut self, limit: usize, now: Instant) {
        self.config.conn_limit = limit;
        self.selection.set_limit(limit, now);
        self.finish(now);
    }

    /// Whether there are so many peers that we have connections with some of them only.
    pub fn is_sparse(&self) -> bool {
        self.selection.is_sparse()
    }

    pub(super) fn review_neighbours(&mut self, now: Instant) {
        if self.stopping || self.selection.poll_timeout().is_none_or(|at| now < at) {
            return;
        }
        let mut peers = self.mesh.topology().peers();
        peers.extend(self.conns.peers.keys());
        let (conns, discovery) = (&self.conns, &self.discovery);
        // A relayed connection carries no gossip.
        let is_usable = |peer| match conns.peers.get(&peer) {
            Some(conn) => !conns.relays.contains(*conn),
            None => discovery.is_hopeful(peer),
        };
        let new_ring_neighbours = self.selection.review(&peers, is_usable, now);
        for peer in new_ring_neighbours {
            // An earlier failure may be over.
            if let Some(dial) = self.discovery.dial(peer) {
                if dial.error().is_some() {
                    dial.hurry(now);
                }
            }
        }
        let selection = &self.selection;
        self.discovery.wake(|peer| selection.wants(peer), &mut self.rng, now);
        self.drop_unneeded(now);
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

    /// How long to wait after a peer was full. It may be the only one we know, or a ring neighbour that will free
    /// a slot once gossip has told it so.
    pub(super) fn retry_when_full(&mut self, dialled: &Origin) -> Duration {
        let ring_neighbours = |peer| self.selection.is_ring_neighbour(peer);
        let is_ring_neighbour = matches!(dialled, Origin::Discovered(found) if ring_neighbours(found.peer));
        let others_do = !is_ring_neighbour && self.conns.links.values().any(Link::is_established);
        let about = if others_do { RETRY_WHEN_CONNECTED } else { RETRY_WHEN_ALONE };
        spread(about, &mut self.rng)
    }

    /// Ends some connections that nobody needs.
    fn drop_unneeded(&mut self, now: Instant) {
        let holding = self.selection.ring_neighbours().filter(|peer| self.is_linked(*peer));
        if !self.selection.is_settled() || holding.count() < 2 {
            return;
        }
        let ours: Vec<_> = self
            .conns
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
            .collect();
        for conn in ours {
            let text = "it carries nothing, and traffic is relayed by other peers";
            self.refuse(conn, RefusalReason::Unneeded, text, now);
        }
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
/// About how long until a full peer is dialled again, by a peer with other neighbours and by one without, or one
/// that is its ring neighbour.
const RETRY_WHEN_CONNECTED: Duration = Duration::from_secs(300);
const RETRY_WHEN_ALONE: Duration = Duration::from_secs(10);
