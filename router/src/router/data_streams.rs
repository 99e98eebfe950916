//! Opens and closes the data streams that frames take while UDP fails.
//!
//! A stream is dialled by the side that dialled the control connection, at the same address, so it passes the same
//! firewalls. It carries the same sealed datagrams as UDP; its ticket only says whose they are.
//!
//! Invariant: `Conns::streams` names exactly the streams of the connections that are up.

use std::net::SocketAddr;
use std::time::Instant;

use rand_core::Rng;
use weft_wire::control::{Control, PREAMBLE_LEN};
use weft_wire::data_stream::Ticket;
use weft_wire::message::Heartbeat;

use super::Conns;
use super::event_queue::EventQueue;
use crate::control::Side;
use crate::neighbours::fallback::{DataStream, Stage};
use crate::probes::liveness::Liveness;
use crate::{ConnId, Event, Target};

impl Conns {
    /// The message that gets a stream under way: the accepting side issues a ticket, and the dialling side asks for one.
    pub(super) fn stream_request(&mut self, conn: ConnId, rng: &mut impl Rng) -> Option<Control> {
        let link = self.links.get_mut(&conn)?;
        Some(match (link.side, link.up_mut()) {
            (Side::Responder, Some(up)) => {
                Control::StreamTicket(*up.fallback.ticket.get_or_insert_with(|| Ticket(rng.next_u64())))
            }
            (Side::Initiator, _) | (_, None) => Control::StreamRequest,
        })
    }

    /// The accepting side has sent a ticket.
    pub(super) fn dial_stream(&mut self, conn: ConnId, ticket: Ticket, events: &mut EventQueue, now: Instant) {
        let link = self.links.get(&conn);
        let link = link.filter(|link| link.up().is_some_and(|up| up.fallback.stream.is_none()));
        let Some(target) = link.map(|link| Target::from(link.remote)) else {
            return;
        };
        let (id, unread) = (self.next(), PREAMBLE_LEN);
        self.set_stream(conn, Some(DataStream::new(id, Stage::Dialling { ticket, unread }, now)), events);
        events.push_back(Event::Dial { conn: id, target });
    }

    /// Bytes of the accepting side's preamble came over a stream that we have dialled.
    pub(super) fn take_stream_preamble(&mut self, conn: ConnId, len: usize, events: &mut EventQueue) {
        let up = self.links.up_mut(conn);
        let Some(stream) = up.and_then(|up| up.fallback.stream.as_mut()) else {
            return;
        };
        if let Stage::Dialling { ticket, unread } = &mut stream.stage {
            *unread = unread.saturating_sub(len);
            if *unread == 0 {
                let opening = ticket.opening();
                stream.stage = Stage::Opened;
                let stream = stream.id;
                events.push_back(Event::InstallStream { conn, stream, opening });
            }
        }
    }

    /// The connection that issued the ticket which an inbound connection shows. A relayed one cannot be a stream.
    pub(super) fn issuer(&self, stream: ConnId, ticket: Ticket) -> Option<ConnId> {
        if self.relays.contains(stream) {
            return None;
        }
        self.peers
            .values()
            .copied()
            .find(|conn| self.links.up(*conn).is_some_and(|up| up.fallback.ticket == Some(ticket)))
    }

    /// Makes an inbound connection the data stream of the connection that issued its ticket.
    pub(super) fn accept_stream(
        &mut self,
        conn: ConnId,
        stream: ConnId,
        liveness: Liveness,
        events: &mut EventQueue,
        now: Instant,
    ) {
        if let Some(up) = self.links.up_mut(conn) {
            up.fallback.ticket = None;
        }
        self.set_stream(conn, Some(DataStream::new(stream, Stage::Probed(liveness.into()), now)), events);
        events.push_back(Event::InstallStream { conn, stream, opening: Vec::new() });
    }

    /// Handles a heartbeat that came over a connection's stream; returns whether it has one. Heartbeat stamps count
    /// from `epoch`.
    pub(super) fn take_stream_heartbeat(
        &mut self,
        conn: ConnId,
        from: SocketAddr,
        heartbeat: Heartbeat,
        epoch: Instant,
        now: Instant,
    ) -> bool {
        let Some(fallback) = self.links.up_mut(conn).map(|up| &mut up.fallback) else {
            return false;
        };
        let Some(stream) = &mut fallback.stream else {
            return false;
        };
        if matches!(stream.stage, Stage::Opened) {
            stream.stage = Stage::Probed(Liveness::new(epoch, from, now).into());
        }
        if let Stage::Probed(liveness) = &mut stream.stage {
            liveness.handle(from, heartbeat, now);
            if heartbeat.reply {
                stream.heard_at = now;
                fallback.dead_at = Some(liveness.dead_at());
            }
        }
        true
    }

    /// Closes a connection's stream, if it has one, and puts another in its place.
    pub(super) fn set_stream(&mut self, conn: ConnId, stream: Option<DataStream>, events: &mut EventQueue) {
        self.streams.retain(|old, owner| {
            if *owner == conn {
                events.push_back(Event::Close { conn: *old });
            }
            *owner != conn
        });
        if let Some(up) = self.links.up_mut(conn) {
            self.streams.extend(stream.as_ref().map(|stream| (stream.id, conn)));
            up.fallback.stream = stream;
        }
    }
}
