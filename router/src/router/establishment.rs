//! Takes a connection from up to established: both ends exchange keys, heartbeats and `Ready`.
//!
//! ```text
//!   Connected ─▶ Key ⇄ Key ─▶ heartbeat answered ─▶ state in sync ─▶ Ready ⇄ Ready ─▶ Established
//! ```
//!
//! Losing heartbeats briefly revokes `Ready`, so that frames take another route; losing them for
//! longer ends the connection.

use std::time::Instant;

use weft_wire::control::{Control, Exchange, RefusalReason, SessionKey};

use crate::neighbours::link::{HELLO_TIMEOUT, Link, Stage};
use crate::{ConnId, Event, Reason};

use super::name_of;
use super::teardown::End;
use super::{Router, relayed_control};

impl Router {
    /// Handles a message on a connection that is past `Hello`.
    pub(super) fn handle_message(&mut self, conn: ConnId, message: Control, now: Instant) {
        // The other side decides between two connections by going on with one of them.
        if let Some(over) = self.conns.links.get(&conn).and_then(Link::waits_for) {
            self.replace(over, conn, now);
        }
        let Some((peer, up)) = self.conns.links.peer_and_up(conn) else {
            return;
        };
        match message {
            Control::StreamRequest => self.handle_stream_request(conn, now),
            Control::StreamTicket(ticket) => up.tickets.theirs = Some(ticket),
            Control::PathOptions(options) => self.handle_path_options(conn, options, now),
            Control::Gossip(_) | Control::Routed(_) | Control::FastDatapath(_) | Control::Relayed(_)
                if self.conns.relays.contains(conn) =>
            {
                self.refuse_unexpected(conn, name_of(&message), now);
            }
            Control::Hello(_) | Control::Introduction(_) | Control::Join(_) => {
                self.refuse_unexpected(conn, name_of(&message), now);
            }
            Control::Refusal(refusal) => self.end(conn, End::Refused(refusal), now),
            Control::Heartbeat => {}
            Control::Key(key) => self.handle_key(conn, key, now),
            Control::Exchange(message) => self.handle_exchange(conn, &message, now),
            Control::Ready(ready) => {
                let was_established = up.is_established();
                up.they_ready = ready;
                self.update_established(conn, was_established, now);
            }
            Control::Gossip(bytes) => self.events.push_back(Event::Gossip { from: peer, bytes }),
            Control::Routed(routed) => self.handle_routed(conn, routed, now),
            Control::FastDatapath(datapath_message) => {
                self.datapaths.handle_message(peer, datapath_message, now);
                self.carry_out_datapath(peer, now);
            }
            Control::Relayed(relayed) => self.handle_relayed(conn, relayed, now),
        }
    }

    /// Renews the keys of frames, after a key exchange.
    pub(super) fn renew_keys(&mut self, conn: ConnId, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        if link.up_mut().is_some_and(|up| !up.keys.await_exchange(now)) {
            self.disconnect(conn, Reason::KeyExhausted, now);
            return;
        }
        match link.channel.begin_exchange(&mut self.rng) {
            Ok(()) => self.transmit(conn, now),
            Err(error) => self.end(conn, End::Broken(error), now),
        }
    }

    fn handle_exchange(&mut self, conn: ConnId, message: &Exchange, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        match link.channel.handle_exchange(message, &mut self.rng) {
            // The peer replies to this key with one of its own.
            Ok(()) if matches!(message, Exchange::Answer(_)) => self.offer_key(conn, now),
            Ok(()) => self.transmit(conn, now),
            Err(error) => self.end(conn, End::Broken(error), now),
        }
    }

    /// Generates a receiving key and sends it to the peer.
    pub(super) fn offer_key(&mut self, conn: ConnId, now: Instant) {
        // The link is taken out of the table so that the others can be read while it changes.
        let Some(mut link) = self.conns.links.remove(&conn) else {
            return;
        };

        let peer = link.name();
        let has_lanes = link.up().is_some_and(|up| up.has_lanes);
        let key = link
            .up_mut()
            .map(|up| up.keys.offer(|receiver| self.conns.links.uses_receiver(receiver), &mut self.rng, now));
        self.conns.links.insert(conn, link);

        if let (Some(peer), Some(key)) = (peer, key) {
            let offer = Control::Key(key.clone());
            self.events.push_back(Event::InstallReceive { conn, peer, key, has_lanes });
            self.send_control(conn, &offer, now);
        }
    }

    /// Sends `Ready` to the other side when we become ready for frames, or cease to be.
    pub(super) fn update_ready(&mut self, conn: ConnId, now: Instant) {
        let Some(up) = self.conns.links.up_mut(conn) else {
            return;
        };
        let ready = up.synced && up.paths.liveness().is_alive();
        if ready != up.we_ready {
            let was_established = up.is_established();
            up.we_ready = ready;
            self.send_control(conn, &Control::Ready(ready), now);
            self.update_established(conn, was_established, now);
        }
    }

    /// Handles the timers of one connection.
    pub(super) fn handle_link_timeout(&mut self, conn: ConnId, now: Instant) {
        let Some(link) = self.conns.links.get(&conn) else {
            return;
        };
        match &link.stage {
            Stage::Greeting { deadline } | Stage::Contest { deadline, .. } | Stage::Standby { deadline, .. }
                if now < *deadline => {}
            Stage::Greeting { .. } => {
                self.disconnect(conn, Reason::HandshakeTimeout(HELLO_TIMEOUT), now);
            }
            Stage::Contest { over, .. } => {
                self.disconnect(*over, Reason::Superseded, now);
            }
            Stage::Standby { .. } => {
                let text = "the other connection between the two is kept";
                self.refuse(conn, RefusalReason::Duplicate, text, now);
            }
            Stage::Up(up) => {
                if let Some((_, why)) = up.in_doubt.as_ref().filter(|(until, _)| now >= *until) {
                    self.disconnect(conn, why.clone(), now);
                } else if link.is_silent(now) {
                    self.handle_transport_silent(conn, now);
                } else if Self::has_hole_punch_timed_out(up, now) {
                    let refusal = relayed_control::hole_punch_refusal(up.selection.remote);
                    self.end(conn, End::Refuse(refusal), now);
                } else if now >= up.paths.dead_at() {
                    let text = format!("is UDP port {} open?", up.selection.remote.port());
                    self.refuse(conn, RefusalReason::NoHeartbeat, &text, now);
                } else {
                    self.handle_up_timeout(conn, now);
                }
            }
        }
    }

    fn handle_up_timeout(&mut self, conn: ConnId, now: Instant) {
        self.probe_paths(conn, now);
        let Some(up) = self.conns.links.up_mut(conn) else {
            return;
        };
        if up.becomes_public(now) {
            self.events.push_back(Event::LinksChanged);
        }
        for receiver in up.keys.retire(now) {
            self.events.push_back(Event::RetireReceive { receiver });
        }

        let is_keepalive_due = now >= up.keepalive_at;
        let is_rekey_due = up.keys.is_due(now);
        if is_keepalive_due {
            self.send_control(conn, &Control::Heartbeat, now);
        }
        if is_rekey_due {
            self.renew_keys(conn, now);
        }
        self.send_segments(conn, now);
    }

    fn handle_key(&mut self, conn: ConnId, key: SessionKey, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let Some((peer, up)) = link.name().zip(link.up_mut()) else {
            return;
        };
        let renew = up.keys.handle_offer(now);
        let remote = up.selection.remote;
        let limit = up.selection.limit;
        let has_lanes = up.has_lanes;
        self.events.push_back(Event::InstallSend { conn, peer, key, remote, limit, has_lanes });
        if renew {
            self.offer_key(conn, now);
        }
    }

    /// Reports whether a connection has become established or ceased to be; `was_established` is its earlier state.
    fn update_established(&mut self, conn: ConnId, was_established: bool, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let is_established_now = link.is_established();
        if let Some(up) = link.up_mut() {
            up.is_public |= is_established_now;
            up.is_interrupted = !is_established_now && (up.is_interrupted || was_established);
        }
        self.links_changed |= was_established != is_established_now;
        match (was_established, is_established_now, link.name()) {
            (false, true, Some(peer)) => self.events.push_back(Event::Established { peer }),
            (true, false, Some(peer)) => self.events.push_back(Event::Interrupted { peer }),
            _ => {}
        }
        if is_established_now && self.conns.relays.contains(conn) {
            self.detach(conn, now);
        }
        self.update_datapath(conn, now);
    }
}
