//! A connection that is up: keys both ways, heartbeats both ways, ready both ways.
//!
//! ```text
//!   Connected ─▶ Key ⇄ Key ─▶ heartbeat answered ─▶ state in sync ─▶ Ready ⇄ Ready ─▶ Established
//! ```
//!
//! Losing heartbeats briefly revokes `Ready`, so that frames take another route; losing them for
//! longer ends the connection.

use std::time::Instant;

use weft_wire::control::{Control, RefusalReason, SessionKey};

use crate::neighbours::link::{HELLO_TIMEOUT, Link, Stage};
use crate::{ConnId, Event, Reason};

use super::name_of;
use super::teardown::End;
use super::{Router, relayed_control};

impl Router {
    /// Handles a message on a connection that is past `Hello`.
    pub(super) fn take_message(&mut self, conn: ConnId, message: Control, now: Instant) {
        // The other side decides between two connections by going on with one of them.
        let over = self.conns.links.get(&conn).and_then(Link::waits_for);
        if let Some(over) = over {
            self.replace(over, conn, now);
        }
        let Some((peer, up)) = self.conns.links.peer_and_up(conn) else {
            return;
        };
        match message {
            Control::StreamRequest => self.take_stream_request(conn, now),
            Control::StreamTicket(ticket) => self.take_ticket(conn, ticket, now),
            Control::PathOptions(options) => self.take_path_options(conn, options, now),
            Control::Gossip(_) | Control::Routed(_) | Control::FastDatapath(_) | Control::Relayed(_)
                if self.conns.relays.contains(conn) =>
            {
                self.not_due(conn, name_of(&message), now);
            }
            Control::Hello(_) | Control::Introduction(_) | Control::Join(_) => {
                self.not_due(conn, name_of(&message), now);
            }
            Control::Refusal(refusal) => self.end(conn, End::Refused(refusal), now),
            Control::Heartbeat => {}
            Control::Key(key) => self.take_key(conn, key, now),
            Control::Ready(ready) => {
                let before = up.is_established();
                up.they_ready = ready;
                self.note_established(conn, before, now);
            }
            Control::Gossip(bytes) => self.events.push_back(Event::Gossip { from: peer, bytes }),
            Control::Routed(routed) => self.take_routed(conn, routed, now),
            Control::FastDatapath(word) => {
                self.datapaths.handle_message(peer, word, now);
                self.carry_out_datapath(peer, now);
            }
            Control::Relayed(relayed) => self.take_relayed(conn, relayed, now),
        }
    }

    /// Generates a receiving key and sends it to the peer.
    pub(super) fn offer_key(&mut self, conn: ConnId, now: Instant) {
        let Some(mut link) = self.conns.links.remove(&conn) else {
            return;
        };
        let others = &self.conns.links;
        let taken = |receiver| others.values().filter_map(Link::up).any(|up| up.keys.holds(receiver));
        let peer = link.name();
        let has_lanes = link.up().is_some_and(|up| up.has_lanes);
        let key = link.up_mut().map(|up| up.keys.offer(taken, &mut self.rng, now));
        self.conns.links.insert(conn, link);
        if let (Some(peer), Some(key)) = (peer, key) {
            let offer = Control::Key(key.clone());
            self.events.push_back(Event::InstallReceive { conn, peer, key, has_lanes });
            self.send_control(conn, &offer, now);
        }
    }

    /// Tells the other side when we become ready for frames, or cease to be.
    pub(super) fn update_ready(&mut self, conn: ConnId, now: Instant) {
        let Some(up) = self.conns.links.up_mut(conn) else {
            return;
        };
        let ready = up.synced && up.paths.liveness().is_alive();
        if ready != up.we_ready {
            let before = up.is_established();
            up.we_ready = ready;
            self.send_control(conn, &Control::Ready(ready), now);
            self.note_established(conn, before, now);
        }
    }

    /// Handles the timers of one connection.
    pub(super) fn link_timeout(&mut self, conn: ConnId, now: Instant) {
        let Some(link) = self.conns.links.get(&conn) else {
            return;
        };
        match &link.stage {
            Stage::Greeting { deadline } | Stage::Contest { deadline, .. } | Stage::Standby { deadline, .. }
                if now < *deadline => {}
            Stage::Greeting { .. } => {
                self.hang_up(conn, Reason::HandshakeTimeout(HELLO_TIMEOUT), now);
            }
            Stage::Contest { over, .. } => {
                self.hang_up(*over, Reason::Superseded, now);
            }
            Stage::Standby { .. } => {
                let text = "the other connection between the two is kept";
                self.refuse(conn, RefusalReason::Duplicate, text, now);
            }
            Stage::Up(up) => {
                if let Some((_, why)) = up.in_doubt.as_ref().filter(|(until, _)| now >= *until) {
                    self.hang_up(conn, why.clone(), now);
                } else if link.is_silent(now) {
                    self.transport_silent(conn, now);
                } else if Self::is_hopeless(up, now) {
                    let refusal = relayed_control::in_vain(up.selection.remote);
                    self.end(conn, End::Refuse(refusal), now);
                } else if now >= up.paths.dead_at() {
                    let text = format!("is UDP port {} open?", up.selection.remote.port());
                    self.refuse(conn, RefusalReason::NoHeartbeat, &text, now);
                } else {
                    self.up_timeout(conn, now);
                }
            }
        }
    }

    fn up_timeout(&mut self, conn: ConnId, now: Instant) {
        self.probe_paths(conn, now);
        let Some(up) = self.conns.links.up_mut(conn) else {
            return;
        };
        if up.becomes_public(now) {
            self.events.push_back(Event::LinksChanged);
        }
        let retired = up.keys.retire(now).into_iter();
        self.events.extend(retired.map(|receiver| Event::RetireReceive { receiver }));
        let (keepalive, rekey) = (now >= up.keepalive_at, up.keys.is_due(now));
        if keepalive {
            self.send_control(conn, &Control::Heartbeat, now);
        }
        if rekey {
            self.offer_key(conn, now);
        }
        self.send_segments(conn, now);
    }

    fn take_key(&mut self, conn: ConnId, key: SessionKey, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let joins = link.joins;
        let Some((peer, up)) = link.name().zip(link.up_mut()) else {
            return;
        };
        let renew = up.keys.handle_offer(now);
        let (remote, limit) = (up.selection.remote, up.selection.limit);
        // Every router that sends path options reads bundles, and it sends them before its first key.
        let reads_bundles = up.their_options.is_some();
        let has_lanes = up.has_lanes;
        self.events.push_back(Event::InstallSend { conn, peer, key, remote, limit, joins, reads_bundles, has_lanes });
        if renew {
            self.offer_key(conn, now);
        }
    }

    fn note_established(&mut self, conn: ConnId, before: bool, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let after = link.is_established();
        if let Some(up) = link.up_mut() {
            up.is_public |= after;
        }
        self.links_changed |= before != after;
        match (before, after, link.name()) {
            (false, true, Some(peer)) => self.events.push_back(Event::Established { peer }),
            (true, false, Some(peer)) => self.events.push_back(Event::Interrupted { peer }),
            _ => {}
        }
        if after && self.conns.relays.contains(conn) {
            self.detach(conn, now);
        }
        self.update_datapath(conn, now);
    }
}
