//! The path that a connection's frames take, and what is done when it fails.
//!
//! ```text
//!   UDP is failing ──▶ a data stream is opened, and the peer's other addresses are dialled
//!   UDP is lost    ──▶ frames take the stream if that works, and else another route
//!   UDP is back    ──▶ frames return to it, and the stream is closed a little later
//! ```

use std::net::SocketAddr;
use std::time::Instant;

use weft_wire::lane::{Lane, Lanes};
use weft_wire::message::{Heartbeat, Probe};

use super::Router;
use crate::neighbours::link::Link;
use crate::probes::lanes::LaneProbes;
use crate::probes::path_mtu::PathMtu;
use crate::{ConnId, Event};

/// What the data plane has seen of a connection's frames in the last half second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// Frames were sent lately, and nothing came back.
    pub is_unanswered: bool,
    /// Several in a hundred of the peer's packets did not arrive.
    pub is_lossy: bool,
    /// Enough was sent or received to fill a queue.
    pub is_busy: bool,
    /// The lanes that the flows of the frames belong on, open or not.
    pub lanes: Lanes,
}

impl Router {
    /// The data plane has opened a heartbeat, and has answered it if it was a request. `conn` is the data stream that
    /// it came over, or else the connection whose session opened it.
    pub fn handle_heartbeat(&mut self, conn: ConnId, from: SocketAddr, heartbeat: Heartbeat, now: Instant) {
        match self.conns.streams.get(&conn) {
            Some(owner) => self.take_stream_heartbeat(*owner, from, heartbeat, now),
            None => self.take_heartbeat(conn, from, heartbeat, now),
        }
        self.finish(now);
    }

    /// The data plane has opened the answer to a probe.
    pub fn handle_probed(&mut self, conn: ConnId, answer: Probe, now: Instant) {
        match answer.lane {
            Lane::MAIN => self.on_path(conn, |path| path.handle_answer(answer, now)),
            lane => self.on_lanes(conn, |lanes| lanes.handle_answer(lane)),
        }
        self.finish(now);
    }

    /// The kernel refused to send a datagram of this size to this connection's peer.
    pub fn handle_too_long(&mut self, conn: ConnId, size: u16, now: Instant) {
        self.on_path(conn, |path| path.handle_too_long(size, now));
        self.finish(now);
    }

    /// Frames went over this connection lately.
    pub fn handle_traffic(&mut self, conn: ConnId, usage: Usage, now: Instant) {
        if let Some(up) = self.conns.links.up_mut(conn) {
            up.path.handle_traffic(!usage.is_unanswered, now);
            let (_, liveness) = up.carrier_mut();
            if usage.is_unanswered {
                liveness.handle_no_traffic(now);
            }
            if usage.is_lossy {
                liveness.handle_loss(now);
            }
            if usage.is_busy {
                liveness.quality.note_busy(now);
            }
        }
        self.on_lanes(conn, |lanes| lanes.handle_traffic(usage.lanes, now));
        self.finish(now);
    }

    fn take_heartbeat(&mut self, conn: ConnId, from: SocketAddr, heartbeat: Heartbeat, now: Instant) {
        let Some((peer, up)) = self.conns.links.peer_and_up(conn) else {
            return;
        };
        let was_alive = up.liveness.is_alive();
        let moved = up.liveness.handle(from, heartbeat, now);
        if up.liveness.is_alive() && (moved.is_some() || !was_alive) {
            self.on_lanes(conn, |lanes| lanes.begin(now));
        }
        if let Some(addr) = moved {
            self.events.push_back(Event::Remote { conn, peer, addr });
            self.on_path(conn, |path| path.begin(now));
        }
        self.proven(conn, now);
        self.sign_of_life(conn, heartbeat.reply, now);
        self.review_path(conn, now);
        self.update_datapath(conn, now);
    }

    /// Draws the consequences of a heartbeat that came, or did not.
    pub(super) fn review_path(&mut self, conn: ConnId, now: Instant) {
        self.review_stream(conn, now);
        let Some((peer, up)) = self.conns.links.peer_and_up(conn) else {
            return;
        };
        let working = up.fallback.probed().filter(|(_, stream)| stream.is_alive());
        let stream = working.map(|(id, _)| id).filter(|_| !up.liveness.is_alive());
        if std::mem::replace(&mut up.fallback.in_use, stream) != stream {
            self.events.push_back(Event::Carrier { conn, peer, stream });
        }
        self.links_changed |= up.update_cost(now);
        let is_failing = up.is_failing();
        if std::mem::replace(&mut up.was_failing, is_failing) != is_failing {
            self.try_other_addresses(conn, is_failing, now);
        }
        self.update_ready(conn, now);
    }

    fn review_stream(&mut self, conn: ConnId, now: Instant) {
        let Some(up) = self.conns.links.up_mut(conn).filter(|up| up.has_more_paths) else {
            return;
        };
        let asks = up.liveness.is_failing() && up.fallback.is_needed(now);
        if up.fallback.stream.as_ref().is_some_and(|stream| stream.is_over(now)) {
            self.set_stream(conn, None);
        } else if asks {
            self.ask_for_stream(conn, now);
        }
    }

    /// Dials a peer at its other addresses while its connection is failing, and stops that when it works again.
    fn try_other_addresses(&mut self, conn: ConnId, is_failing: bool, now: Instant) {
        let link = self.conns.links.get(&conn).filter(|_| !self.conns.relays.contains(conn));
        let Some((peer, link)) = link.and_then(Link::name).zip(link) else {
            return;
        };
        if is_failing {
            self.targets.dial_others(peer, link.remote.ip(), now);
            self.discovery.dial_other(peer, link.remote.ip(), now);
        } else {
            self.targets.peer_connected(peer, conn);
            self.discovery.peer_connected(peer, conn);
        }
    }

    /// Sends the heartbeats and probes that are due.
    pub(super) fn ask(&mut self, conn: ConnId, now: Instant) {
        let up = self.conns.links.up_mut(conn);
        let Some(up) = up.filter(|up| up.keys.can_send()) else {
            return;
        };
        up.liveness.share_with(self.conns.peers.len());
        if let Some((stream, liveness)) = up.fallback.probed_mut() {
            let request = liveness.handle_timeout(now);
            self.events.extend(request.map(|heartbeat| Event::SendHeartbeat { conn: stream, heartbeat }));
        }
        let request = up.liveness.handle_timeout(now);
        let (reachability, size, takes_probes) = (up.reachability(), up.path.limit(), up.takes_probes());
        if let Some(heartbeat) = request {
            self.events.push_back(Event::SendHeartbeat { conn, heartbeat });
            self.punch(conn, heartbeat);
        }
        let probe = self.on_path(conn, |path| takes_probes.then(|| path.handle_timeout(reachability, now))?);
        let asked = self.on_lanes(conn, |lanes| lanes.handle_timeout(reachability, now));
        // As long as frames, since another path may be narrower.
        let of_lanes = asked.iter().map(|lane| Probe { reply: false, lane, size, number: 0 });
        let probes = probe.into_iter().chain(of_lanes);
        self.events.extend(probes.map(|probe| Event::SendProbe { conn, probe }));
    }

    /// Updates a path's MTU state, and emits an event if the limit changes.
    fn on_path<T: Default>(&mut self, conn: ConnId, happen: impl FnOnce(&mut PathMtu) -> T) -> T {
        let Some((peer, up)) = self.conns.links.peer_and_up(conn) else {
            return T::default();
        };
        let before = up.path.limit();
        let result = happen(&mut up.path);
        let limit = up.path.limit();
        if limit != before {
            self.events.push_back(Event::Limit { conn, peer, limit });
        }
        result
    }

    /// Updates the state of a connection's lanes, if it has any, and emits an event if they open or close.
    fn on_lanes<T: Default>(&mut self, conn: ConnId, happen: impl FnOnce(&mut LaneProbes) -> T) -> T {
        let Some(up) = self.conns.links.up_mut(conn).filter(|up| up.has_more_paths) else {
            return T::default();
        };
        let before = up.lanes.open();
        let result = happen(&mut up.lanes);
        let open = up.lanes.open();
        if open != before {
            self.events.push_back(Event::Lanes { conn, open });
        }
        result
    }
}
