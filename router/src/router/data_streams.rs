//! Opens and closes the data streams that frames take while UDP fails.
//!
//! A stream is dialled by the side that dialled the control connection, at the same address, so it passes the same
//! firewalls. It carries the same sealed datagrams as UDP; its ticket only says whose they are.
//!
//! Invariant: `conns.streams` names exactly the streams of the connections that are up.

use std::net::SocketAddr;
use std::time::Instant;

use rand_core::Rng;
use weft_wire::control::{Control, PREAMBLE_LEN};
use weft_wire::data_stream::Ticket;
use weft_wire::message::Heartbeat;

use super::Router;
use crate::control::Side;
use crate::neighbours::fallback::{DataStream, Stage};
use crate::probes::liveness::Liveness;
use crate::{ConnId, Event, Reason, Target};

impl Router {
    /// Gets a stream under way: the accepting side issues a ticket, and the dialling side asks for one.
    pub(super) fn ask_for_stream(&mut self, conn: ConnId, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let message = match (link.side, link.up_mut()) {
            (Side::Responder, Some(up)) => {
                let fresh = || Ticket(self.rng.next_u64());
                Control::StreamTicket(*up.fallback.ticket.get_or_insert_with(fresh))
            }
            (Side::Initiator, _) | (_, None) => Control::StreamRequest,
        };
        self.send_control(conn, &message, now);
    }

    /// The accepting side has sent a ticket.
    pub(super) fn dial_stream(&mut self, conn: ConnId, ticket: Ticket, now: Instant) {
        let link = self.conns.links.get(&conn);
        let link = link.filter(|link| link.up().is_some_and(|up| up.fallback.stream.is_none()));
        let Some(target) = link.map(|link| Target::from(link.remote)) else {
            return;
        };
        let (id, unread) = (self.conns.next(), PREAMBLE_LEN);
        self.set_stream(conn, Some(DataStream::new(id, Stage::Dialling { ticket, unread }, now)));
        self.events.push_back(Event::Dial { conn: id, target });
    }

    /// Bytes of the accepting side's preamble came over a stream that we have dialled.
    pub(super) fn take_stream_preamble(&mut self, conn: ConnId, len: usize) {
        let up = self.conns.links.up_mut(conn);
        let Some(stream) = up.and_then(|up| up.fallback.stream.as_mut()) else {
            return;
        };
        if let Stage::Dialling { ticket, unread } = &mut stream.stage {
            *unread = unread.saturating_sub(len);
            if *unread == 0 {
                let opening = ticket.opening();
                stream.stage = Stage::Opened;
                let stream = stream.id;
                self.events.push_back(Event::InstallStream { conn, stream, opening });
            }
        }
    }

    /// An inbound connection has turned out to be a data stream.
    pub(super) fn accept_stream(&mut self, stream: ConnId, ticket: Ticket, now: Instant) {
        let mut conns = self.conns.peers.values().copied();
        let issued = |conn: &ConnId| self.conns.links.up(*conn)?.fallback.ticket;
        let conn = conns.find(|conn| issued(conn) == Some(ticket));
        let Some(conn) = conn.filter(|_| !self.conns.relays.contains(stream)) else {
            return self.hang_up(stream, Reason::UnknownTicket, now);
        };
        let Some(link) = self.conns.links.remove(&stream) else {
            return;
        };
        self.handshakes.finish(link.remote.ip());
        if let Some(up) = self.conns.links.up_mut(conn) {
            up.fallback.ticket = None;
        }
        let stage = Stage::Probed(Liveness::new(self.epoch, link.remote, now).into());
        self.set_stream(conn, Some(DataStream::new(stream, stage, now)));
        let opening = Vec::new();
        self.events.push_back(Event::InstallStream { conn, stream, opening });
        self.review_path(conn, now);
    }

    pub(super) fn take_stream_heartbeat(&mut self, conn: ConnId, from: SocketAddr, heartbeat: Heartbeat, now: Instant) {
        let Some(fallback) = self.conns.links.up_mut(conn).map(|up| &mut up.fallback) else {
            return;
        };
        let Some(stream) = &mut fallback.stream else {
            return;
        };
        if matches!(stream.stage, Stage::Opened) {
            stream.stage = Stage::Probed(Liveness::new(self.epoch, from, now).into());
        }
        if let Stage::Probed(liveness) = &mut stream.stage {
            liveness.handle(from, heartbeat, now);
            if heartbeat.reply {
                stream.heard_at = now;
                fallback.dead_at = Some(liveness.dead_at());
            }
        }
        self.sign_of_life(conn, heartbeat.reply, now);
        self.review_path(conn, now);
    }

    /// Closes a connection's stream, if it has one, and puts another in its place.
    pub(super) fn set_stream(&mut self, conn: ConnId, stream: Option<DataStream>) {
        self.conns.streams.retain(|old, owner| {
            if *owner == conn {
                self.events.push_back(Event::Close { conn: *old });
            }
            *owner != conn
        });
        if let Some(up) = self.conns.links.up_mut(conn) {
            self.conns.streams.extend(stream.as_ref().map(|stream| (stream.id, conn)));
            up.fallback.stream = stream;
        }
    }
}
