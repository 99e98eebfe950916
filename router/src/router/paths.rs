//! The path that a connection's frames take, and what is done when it fails.
//!
//! ```text
//!   UDP is failing ──▶ a data stream is opened, and the peer's other addresses are dialled
//!   UDP is lost    ──▶ frames take the stream if that works, and else another route
//!   UDP is back    ──▶ frames return to it, and the stream is closed a little later
//! ```
//!
//! Where both ends trust the underlay, the kernel carries the frames instead; see `datapaths.rs`.

use std::net::SocketAddr;
use std::time::Instant;

use weft_wire::control::Control;
use weft_wire::data_stream::Ticket;
use weft_wire::lane::{Lane, Lanes};
use weft_wire::message::{Heartbeat, Probe};
use weft_wire::{PeerName, Subnet};

use super::Router;
use crate::frames::tunnels::{PeerKeys, Tunnels};
use crate::neighbours::link::Link;
use crate::probes::lanes::LaneProbes;
use crate::probes::liveness::Liveness;
use crate::probes::path_mtu::PathMtu;
use crate::{ConnId, DatapathStatus, Event, Reason};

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
            Some(&owner) => {
                if self.conns.take_stream_heartbeat(owner, from, heartbeat, self.epoch, now) {
                    self.sign_of_life(owner, heartbeat.reply, now);
                    self.review_path(owner, now);
                }
            }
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

    /// Switches between UDP and TCP after a heartbeat or its timeout.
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
            self.conns.set_stream(conn, None, &mut self.events);
        } else if asks {
            self.ask_for_stream(conn, now);
        }
    }

    /// Gets a data stream under way.
    pub(super) fn ask_for_stream(&mut self, conn: ConnId, now: Instant) {
        if let Some(message) = self.conns.stream_request(conn, &mut self.rng) {
            self.send_control(conn, &message, now);
        }
    }

    /// An inbound connection has turned out to be a data stream.
    pub(super) fn accept_stream(&mut self, stream: ConnId, ticket: Ticket, now: Instant) {
        let Some(conn) = self.conns.issuer(stream, ticket) else {
            return self.hang_up(stream, Reason::UnknownTicket, now);
        };
        let Some(link) = self.conns.links.remove(&stream) else {
            return;
        };
        self.handshakes.finish(link.remote.ip());
        let liveness = Liveness::new(self.epoch, link.remote, now);
        self.conns.accept_stream(conn, stream, liveness, &mut self.events, now);
        self.review_path(conn, now);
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

    /// A peer publishes these keys for relayed frames, or none any more.
    pub fn handle_relay_keys(&mut self, peer: PeerName, keys: Option<PeerKeys>) {
        self.trust.tunnels.set_peer(peer, keys);
    }

    /// What relayed frames are sealed and opened with.
    pub fn tunnels(&self) -> &Tunnels {
        &self.trust.tunnels
    }

    /// Sets our kernel's VXLAN port, or the reason why there is none. Until this is called there is
    /// none.
    pub fn set_fast_datapath(&mut self, support: Result<u16, String>, now: Instant) {
        if self.datapaths.set_support(support) {
            for conn in self.conns.peers.values().copied().collect::<Vec<_>>() {
                self.update_datapath(conn, now);
            }
            self.finish(now);
        }
    }

    /// Sets the subnets over which frames may go in clear. Trust is announced at the start of a connection, so any
    /// connection whose trust changes is re-established.
    pub fn set_trusted(&mut self, trusted: Vec<Subnet>, now: Instant) {
        let before = std::mem::replace(&mut self.config.trusted, trusted);
        let is_in = |subnets: &[Subnet], ip| subnets.iter().any(|subnet| subnet.contains(ip));
        let links = self.conns.links.iter().filter(|(_, link)| {
            let ip = link.remote.ip().into();
            link.up().is_some() && is_in(&before, ip) != is_in(&self.config.trusted, ip)
        });
        for conn in links.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.hang_up(conn, Reason::TrustedSubnetsChanged, now);
        }
        self.finish(now);
    }

    /// Our bridge received a frame with the probe ethertype; only the frame itself identifies the sender.
    pub fn handle_vxlan_probe(&mut self, frame: &[u8], now: Instant) {
        if let Some(peer) = self.datapaths.handle_vxlan_probe(frame, self.config.mtu) {
            self.carry_out_datapath(peer, now);
        }
        self.finish(now);
    }

    /// Who carries frames to this peer.
    pub fn datapath_status(&self, peer: PeerName) -> DatapathStatus {
        self.datapaths.status(peer)
    }

    /// The conditions of a peer's connection may have changed.
    pub(super) fn update_datapath(&mut self, conn: ConnId, now: Instant) {
        // A relayed connection carries no fast datapath messages.
        if self.conns.relays.contains(conn) {
            return;
        }
        let Some(link) = self.conns.links.get(&conn) else {
            return;
        };
        if let Some(peer) = self.datapaths.update(conn, link, &self.config, self.mesh.routes(), &mut self.rng, now) {
            self.carry_out_datapath(peer, now);
        }
    }

    /// Sends the messages of a peer's fast datapath, and reports its other effects.
    pub(super) fn carry_out_datapath(&mut self, peer: PeerName, now: Instant) {
        while let Some((conn, message)) = self.datapaths.poll_message(peer, &mut self.events) {
            self.send_control(conn, &Control::FastDatapath(message), now);
        }
    }
}
