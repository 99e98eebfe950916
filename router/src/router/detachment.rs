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
    /// Handles a segment of a control connection that the data plane has opened.
    pub fn handle_segment(&mut self, conn: ConnId, header: SegmentHeader, payload: &[u8], now: Instant) {
        if header.is_last {
            self.handle_neighbour_exit(conn, now);
        } else {
            self.apply_segment(conn, header, payload, now);
        }
        self.finish(now);
    }

    fn apply_segment(&mut self, conn: ConnId, header: SegmentHeader, payload: &[u8], now: Instant) {
        if header.is_detached {
            self.detach(conn, now);
        }
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };

        let mut bytes = Vec::new();
        if let Some(up) = link.up_mut() {
            if up.segments.is_unsent(header.received) {
                self.refuse(conn, RefusalReason::Protocol, "more control bytes have arrived than were sent", now);
                return;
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

    /// Announces to the neighbours that this router exits without a successor, so that none waits for it in doubt.
    pub fn announce_exit(&mut self) {
        for (&conn, link) in self.conns.links.iter() {
            if let Some(header) = link.up().filter(|up| up.keys.can_send()).and_then(|up| up.segments.last_header()) {
                self.events.push_back(Event::SendSegment { conn, header, payload: Vec::new() });
            }
        }
    }

    /// Handles a neighbour's announcement that its router exits. Its last bytes may still be in transit over TCP.
    fn handle_neighbour_exit(&mut self, conn: ConnId, now: Instant) {
        let Some(up) = self.conns.links.up_mut(conn) else {
            return;
        };
        up.is_exiting = true;
        if up.segments.is_detached() {
            self.disconnect(conn, Reason::Closed("the other side closed the connection".to_owned()), now);
        }
    }

    /// Handles the end of a control connection's transport. The connection continues in segments if it can.
    pub(super) fn handle_transport_ended(&mut self, conn: ConnId, why: Reason, now: Instant) {
        let Some(up) = self.conns.links.up_mut(conn) else {
            self.disconnect(conn, why, now);
            return;
        };
        if up.segments.is_detached() {
            return;
        }
        if !can_continue_in_segments(up) {
            self.disconnect(conn, why, now);
            return;
        }

        let rtt = up.paths.liveness().rtt().unwrap_or_default();
        up.in_doubt = Some((now + DETACH_TIMEOUT + rtt * 2, why));
        self.detach(conn, now);
        // Our address may have changed, which the neighbour learns from a heartbeat.
        self.update_paths(conn, |paths| paths.send_heartbeat_now(now), now);
    }

    /// Handles a keepalive timeout: the connection continues in segments if it can, and ends otherwise.
    pub(super) fn handle_transport_silent(&mut self, conn: ConnId, now: Instant) {
        match self.conns.links.up(conn) {
            Some(up) if can_continue_in_segments(up) => {
                self.detach(conn, now);
                self.update_paths(conn, |paths| paths.doubt_tcp(now), now);
            }
            Some(up) => self.disconnect(conn, Reason::KeepaliveTimeout(up.keepalive_timeout()), now),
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
            // The connection no longer depends on other peers, and so can carry gossip and messages.
            self.links_changed = true;
            self.peers_changed(now);
            self.announce(conn, hello, now);
        }
        // The neighbour learns of the change from this message, which is retransmitted until it has arrived.
        self.send_control(conn, &Control::Heartbeat, now);
    }

    /// Sends the segments that are due.
    pub(super) fn send_segments(&mut self, conn: ConnId, now: Instant) {
        if let Some(up) = self.conns.links.up_mut(conn) {
            self.events.extend(up.due_segments(conn, now));
        }
    }
}

fn can_continue_in_segments(up: &Up) -> bool {
    !up.is_exiting && up.segments.can_detach() && up.paths.liveness().is_alive()
}

/// The time that a neighbour has to answer in segments after TCP has ended, in addition to two round trips.
const DETACH_TIMEOUT: Duration = Duration::from_secs(1);
