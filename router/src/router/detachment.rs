//! Moves a control connection into [segments](crate::neighbours::segments) when its transport fails, so that keys, frames
//! and gossip go on.
//!
//! A stream that is reset looks the same as one whose router has died. So the connection is *in doubt* until the neighbour
//! answers in segments, and ends after a second if it does not. A router that is stopped says so beforehand.

use std::time::{Duration, Instant};

use weft_wire::control::{Control, RefusalReason};
use weft_wire::message::SegmentHeader;

use super::Router;
use super::teardown::End;
use crate::neighbours::link::Up;
use crate::{ConnId, Event, Reason};

impl Router {
    /// The data plane has opened a segment of a control connection.
    pub fn handle_segment(&mut self, conn: ConnId, header: SegmentHeader, payload: &[u8], now: Instant) {
        if header.is_last {
            self.neighbour_exits(conn, now);
        } else {
            self.take_segment(conn, header, payload, now);
        }
        self.finish(now);
    }

    fn take_segment(&mut self, conn: ConnId, header: SegmentHeader, payload: &[u8], now: Instant) {
        if header.is_detached {
            self.detach(conn, now);
        }
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let mut bytes = Vec::new();
        if let Some(up) = link.up_mut() {
            if up.segments.is_unsent(header.received) {
                return self.refuse(
                    conn,
                    RefusalReason::Protocol,
                    "more control bytes have arrived than were sent",
                    now,
                );
            }
            if header.is_detached {
                up.in_doubt = None;
            }
            bytes = up.segments.handle(header, payload);
        }
        match link.push(&bytes) {
            Ok(()) => self.read(conn, now),
            Err(error) => self.end(conn, End::Broken(error), now),
        }
    }

    /// Tells the neighbours that this router exits without a successor, so that none waits for it in doubt.
    pub fn announce_exit(&mut self) {
        for (&conn, link) in self.conns.links.iter() {
            if let Some(header) = link.up().filter(|up| up.keys.can_send()).and_then(|up| up.segments.last_header()) {
                self.events.push_back(Event::SendSegment { conn, header, payload: Vec::new() });
            }
        }
    }

    /// A neighbour's router exits. Its last bytes may still be on their way by TCP.
    fn neighbour_exits(&mut self, conn: ConnId, now: Instant) {
        let Some(up) = self.conns.links.up_mut(conn) else {
            return;
        };
        up.is_exiting = true;
        if up.segments.is_detached() {
            self.hang_up(conn, Reason::Closed("the other side closed the connection".to_owned()), now);
        }
    }

    /// The transport of a control connection has ended. The connection goes on without it if it can.
    pub(super) fn transport_ended(&mut self, conn: ConnId, why: Reason, now: Instant) {
        let Some(up) = self.conns.links.up_mut(conn) else {
            return self.hang_up(conn, why, now);
        };
        if up.segments.is_detached() {
            return;
        }
        if !can_go_on(up) {
            return self.hang_up(conn, why, now);
        }
        let rtt = up.paths.liveness().rtt().unwrap_or_default();
        up.in_doubt = Some((now + DOUBT + rtt * 2, why));
        self.detach(conn, now);
        // Our address may have changed, which the neighbour learns from a heartbeat.
        self.update_paths(conn, |paths| paths.challenge(now), now);
    }

    /// Nothing has come over a control connection for too long.
    pub(super) fn transport_silent(&mut self, conn: ConnId, now: Instant) {
        match self.conns.links.up(conn) {
            Some(up) if can_go_on(up) => {
                self.detach(conn, now);
                self.update_paths(conn, |paths| paths.doubt_tcp(now), now);
            }
            Some(up) => self.hang_up(conn, Reason::KeepaliveTimeout(up.keepalive_timeout()), now),
            None => {}
        }
    }

    /// Closes a connection's transport and goes on in segments, unless it does so already or cannot.
    pub(super) fn detach(&mut self, conn: ConnId, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let Some(up) = link.up_mut().filter(|up| up.segments.can_detach()) else {
            return;
        };
        up.segments.detach();
        up.announced = true;
        link.restart_silence(now);
        let hello = link.hello.clone();
        if self.conns.relays.remove(conn).is_none() {
            self.events.push_back(Event::Close { conn });
        } else if let Some(hello) = hello {
            // It depends on no other peer any more, and so can carry gossip and messages.
            self.links_changed = true;
            self.peers_changed(now);
            self.announce(conn, hello, now);
        }
        // The neighbour learns of the change from this, which is repeated until it has arrived.
        self.send_control(conn, &Control::Heartbeat, now);
    }

    /// Sends the segments that are due.
    pub(super) fn send_segments(&mut self, conn: ConnId, now: Instant) {
        if let Some(up) = self.conns.links.up_mut(conn) {
            self.events.extend(up.due_segments(conn, now));
        }
    }
}

fn can_go_on(up: &Up) -> bool {
    !up.is_exiting && up.segments.can_detach() && up.paths.liveness().is_alive()
}

/// How long a neighbour has to answer in segments, beside two round trips.
const DOUBT: Duration = Duration::from_secs(1);
