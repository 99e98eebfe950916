//! Opens and closes the data streams of the paths by TCP.
//!
//! A stream to the address of the connection is dialled by the side that dialled the connection, so it passes the same
//! firewalls. Any other is dialled by the side that wants it. A stream carries the same sealed datagrams as UDP; its ticket
//! only says whose they are.
//!
//! Each side holds a ticket of the other's in advance, so that it can open a stream while the control connection is down.
//!
//! Invariant: `Conns::streams` names exactly the streams of the connections that are up.

use std::net::SocketAddr;
use std::time::Instant;

use weft_wire::control::Control;
use weft_wire::data_stream::Ticket;

use super::Router;
use crate::control::Side;
use crate::{ConnId, Event, Reason, Target};

impl Router {
    /// Starts to open a data stream to an address, by dialling it or by asking the neighbour to dial.
    pub(super) fn open_stream(&mut self, conn: ConnId, to: SocketAddr, is_first: bool, now: Instant) {
        let Some(link) = self.conns.links.get(&conn) else {
            return;
        };
        if link.side == Side::Responder && is_first {
            self.send_control(conn, &Control::StreamRequest, now);
        } else {
            self.dial_stream(conn, to, now);
        }
    }

    /// Handles the neighbour's request for a data stream beside this connection.
    pub(super) fn handle_stream_request(&mut self, conn: ConnId, now: Instant) {
        if let Some(link) = self.conns.links.get(&conn)
            && link.side == Side::Initiator
        {
            self.dial_stream(conn, link.remote, now);
        }
    }

    /// Sends the neighbour a new ticket.
    pub(super) fn issue_ticket(&mut self, conn: ConnId, now: Instant) {
        if let Some(up) = self.conns.links.up_mut(conn) {
            let ticket = up.tickets.issue(&mut self.rng);
            self.send_control(conn, &Control::StreamTicket(ticket), now);
        }
    }

    /// Handles bytes of the accepting side's preamble on a stream that we have dialled.
    pub(super) fn handle_stream_preamble(&mut self, conn: ConnId, stream: ConnId, len: usize, now: Instant) {
        let Some(up) = self.conns.links.up_mut(conn) else {
            return;
        };
        if up.paths.handle_preamble(stream, len, now) {
            // Without a ticket the stream stays silent, and is closed for that.
            if let Some(ticket) = up.tickets.theirs {
                self.events.push_back(Event::InstallStream { conn, stream, opening: ticket.opening() });
            }
        }
    }

    /// Passes an inbound connection that has turned out to be a data stream to the data plane.
    pub(super) fn accept_stream(&mut self, stream: ConnId, ticket: Ticket, now: Instant) {
        let Some(conn) = self.issuer(stream, ticket) else {
            self.disconnect(stream, Reason::UnknownTicket, now);
            return;
        };
        let Some(link) = self.conns.links.remove(&stream) else {
            return;
        };
        self.handshakes.finish(link.remote.ip());
        self.conns.streams.insert(stream, conn);
        self.events.push_back(Event::InstallStream { conn, stream, opening: Vec::new() });
        self.issue_ticket(conn, now);
        self.update_paths(conn, |paths| paths.handle_accepted(stream, link.remote, now), now);
    }

    /// Notifies the path of a data stream that the stream has ended. Does nothing for any other ID.
    pub(super) fn stream_ended(&mut self, stream: ConnId, now: Instant) {
        if let Some(&conn) = self.conns.streams.get(&stream) {
            self.update_paths(conn, |paths| paths.handle_closed(stream, now), now);
        }
    }

    pub(super) fn close_stream(&mut self, stream: ConnId) {
        self.conns.streams.remove(&stream);
        self.events.push_back(Event::Close { conn: stream });
    }

    /// Closes the streams of a connection that has ended.
    pub(super) fn close_streams_of(&mut self, conn: ConnId) {
        let streams: Vec<ConnId> =
            self.conns.streams.iter().filter(|(_, owner)| **owner == conn).map(|(stream, _)| *stream).collect();
        for stream in streams {
            self.close_stream(stream);
        }
    }

    fn dial_stream(&mut self, conn: ConnId, to: SocketAddr, now: Instant) {
        let stream = self.conns.next();
        if let Some(has_full_segments) =
            self.conns.links.up_mut(conn).and_then(|up| up.paths.handle_dialling(to, stream, now))
        {
            self.conns.streams.insert(stream, conn);
            self.events.push_back(Event::Dial { conn: stream, target: Target::from(to), has_full_segments });
        }
    }

    /// Returns the connection that issued the ticket which an inbound stream presents. A relayed connection cannot be a
    /// stream.
    fn issuer(&self, stream: ConnId, ticket: Ticket) -> Option<ConnId> {
        if self.conns.relays.contains(stream) {
            return None;
        }
        self.conns
            .peers
            .values()
            .copied()
            .find(|conn| self.conns.links.up(*conn).is_some_and(|up| up.tickets.admits(ticket)))
    }
}
