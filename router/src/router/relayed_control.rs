//! Control connections relayed by other peers, for two peers that cannot dial each other, and UDP hole punching.
//!
//! A relayed connection is like any other, except that its bytes travel in pieces over the connections of neighbours,
//! and that its first heartbeats go to every address the peer may have: outgoing datagrams open the NATs on both
//! sides. While it is relayed it carries keys and heartbeats only. Once frames flow it [detaches](super::detachment) from
//! the relaying peers, if both ends can, and is a connection like any other.
//!
//! Until datagrams get through it is an attempt that is reported to nobody, and it ends soon. Invariants: no relayed
//! connection is relayed over another relayed one; the peer at the other end has the key that its name is made from,
//! so nobody in between can impersonate it; what others make us send is bounded.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand_core::Rng;
use weft_wire::control::{Control, Hello, Refusal, RefusalReason};
use weft_wire::message::HOP_LIMIT;
use weft_wire::relayed::{MAX_RELAYED, Part, Relayed};

use crate::control::Side;
use crate::dialling::discovery::Candidate;
use crate::neighbours::link::{Link, Origin, Up};
use crate::neighbours::relayed::Relay;
use crate::{ConnId, Event, Reason};

use super::Router;
use super::teardown::End;

impl Router {
    /// Returns the number of routed messages and pieces of relayed connections that a rate limit has dropped.
    pub fn relayed_dropped(&self) -> u64 {
        self.relayed_dropped
    }

    /// Dials a peer through the peers on the route to it.
    pub(super) fn dial_relayed(&mut self, conn: ConnId, candidate: Candidate, now: Instant) {
        let relay = Relay { peer: candidate.peer, stream: self.rng.next_u64(), we_dialled: true };
        self.conns.relays.add(conn, relay);
        self.open(conn, Side::Initiator, candidate.address, Origin::Discovered(candidate), now);
    }

    /// Delivers or forwards a piece of a relayed connection from a neighbour.
    pub(super) fn handle_relayed(&mut self, from: ConnId, relayed: Relayed, now: Instant) {
        let bytes = match &relayed.part {
            Part::Open(bytes) | Part::Bytes(bytes) => bytes.len(),
            Part::End => 0,
        };
        if !self.conns.links.up_mut(from).is_some_and(|up| up.relay_limit.take(bytes, now)) {
            self.relayed_dropped += 1;
        } else if relayed.destination == self.config.name {
            self.handle_piece(from, relayed, now);
        } else if let Some(onward) = self.onward(from, relayed.source, relayed.destination)
            && let Some(hops) = relayed.hops.checked_sub(1)
        {
            let message = Control::Relayed(Relayed { hops, ..relayed });
            self.send_control(onward, &message, now);
        }
    }

    fn handle_piece(&mut self, from: ConnId, relayed: Relayed, now: Instant) {
        let relay = Relay { peer: relayed.source, stream: relayed.stream, we_dialled: !relayed.by_dialler };
        let existing = self.conns.relays.conn(relay);
        match (relayed.part, existing) {
            (Part::Open(bytes), None) if relayed.by_dialler => {
                if let Some(conn) = self.accept_relayed(from, relay, now) {
                    self.handle_relayed_bytes(conn, &bytes, now);
                }
            }
            (Part::Bytes(bytes), Some(conn)) => self.handle_relayed_bytes(conn, &bytes, now),
            (Part::End, Some(conn)) => {
                self.conns.lingering.remove(&conn);
                self.handle_transport_ended(conn, Reason::RelayClosed, now);
                self.conns.relays.remove(conn);
            }
            // The peer still holds a connection that has ended here, or that predates our restart.
            (Part::Bytes(_), None) => self.send_part(relay, Part::End, now),
            (Part::Open(_), _) | (Part::End, None) => {}
        }
    }

    fn handle_relayed_bytes(&mut self, conn: ConnId, bytes: &[u8], now: Instant) {
        match self.conns.links.get_mut(&conn).map(|link| link.push_attached(bytes)) {
            // The bytes are read after the enclosing message has been handled.
            Some(Ok(())) => self.conns.released.push(conn),
            Some(Err(error)) => self.end(conn, End::Broken(error), now),
            // The connection has been refused already.
            None => {}
        }
    }

    fn accept_relayed(&mut self, from: ConnId, relay: Relay, now: Instant) -> Option<ConnId> {
        let via = self.conns.links.get(&from)?.name()?;
        let mut handshakes = 0;
        let mut handshakes_via_neighbour = 0;
        for link in self.conns.links.values().filter(|link| link.up().is_none()) {
            if let Origin::Relayed { via: neighbour } = link.origin {
                handshakes += 1;
                if neighbour == via {
                    handshakes_via_neighbour += 1;
                }
            }
        }
        let is_full =
            handshakes >= MAX_RELAYED_HANDSHAKES || handshakes_via_neighbour >= MAX_RELAYED_HANDSHAKES_PER_NEIGHBOUR;
        if self.stopping || is_full || relay.peer == self.config.name {
            return None;
        }

        // Hole punching needs an address of the peer.
        let remote = *self.discovery.seen_at(relay.peer).first()?;
        let conn = self.conns.next();
        self.conns.relays.add(conn, relay);
        self.open(conn, Side::Responder, remote, Origin::Relayed { via }, now);
        Some(conn)
    }

    /// Sends bytes of a connection: over TCP, or in pieces over neighbours.
    pub(super) fn write(&mut self, conn: ConnId, bytes: Vec<u8>, now: Instant) {
        if !self.conns.relays.contains(conn) {
            self.events.push_back(Event::Transmit { conn, bytes });
            return;
        }
        for piece in bytes.chunks(MAX_RELAYED) {
            if let Some((relay, first)) = self.conns.relays.next_piece(conn) {
                let piece = piece.to_vec();
                let part = if first { Part::Open(piece) } else { Part::Bytes(piece) };
                self.send_part(relay, part, now);
            }
        }
    }

    /// Sends one piece of a relayed connection. Without a route the piece is lost, and the connection times out.
    pub(super) fn send_part(&mut self, relay: Relay, part: Part, now: Instant) {
        if let Some(next_hop) = self.connection_to(relay.peer) {
            let message = Control::Relayed(Relayed {
                source: self.config.name,
                destination: relay.peer,
                hops: HOP_LIMIT,
                stream: relay.stream,
                by_dialler: relay.we_dialled,
                part,
            });
            self.send_control(next_hop, &message, now);
        }
    }

    /// Announces a relayed attempt as a connection once datagrams get through.
    pub(super) fn announce_if_punched(&mut self, conn: ConnId, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let Some(up) = link.up_mut().filter(|up| !up.announced && up.paths.liveness().is_alive()) else {
            return;
        };
        up.announced = true;
        if let Some(hello) = link.hello.clone() {
            self.announce(conn, hello, now);
        }
    }

    /// Reports the connection to the caller. If it is punched, we keep trying for a dialled one, which can have lanes
    /// and the fast datapath.
    pub(super) fn announce(&mut self, conn: ConnId, hello: Hello, now: Instant) {
        let peer = hello.name;
        if self.conns.links.get(&conn).is_some_and(Link::is_punched) {
            self.discovery.relayed(peer, &mut self.rng, now);
        }
        self.events.push_back(Event::Connected { peer, conn, hello });
    }

    /// Returns whether a hole-punching attempt has timed out without a datagram getting through.
    pub(super) fn has_hole_punch_timed_out(up: &Up, now: Instant) -> bool {
        !up.announced && now >= up.since + HOLE_PUNCH_TIMEOUT
    }
}

/// Returns the refusal for a hole-punching attempt that has failed.
pub(super) fn hole_punch_refusal(to: SocketAddr) -> Refusal {
    let text = format!(
        "nothing came from {to}: a firewall, or a NAT that gives each destination a port of its own; \
         frames are relayed by other peers"
    );
    Refusal::new(RefusalReason::NoHeartbeat, text)
}

/// The maximum number of inbound relayed handshakes in progress.
const MAX_RELAYED_HANDSHAKES: usize = 32;
/// The maximum number of inbound relayed handshakes in progress through one neighbour.
const MAX_RELAYED_HANDSHAKES_PER_NEIGHBOUR: usize = 8;
/// The time that hole punching has to get a datagram through.
const HOLE_PUNCH_TIMEOUT: Duration = Duration::from_secs(10);
