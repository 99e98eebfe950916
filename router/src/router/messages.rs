//! Messages between the state machines of two peers, which need not be neighbours.
//!
//! A message goes over the connection with its destination if there is one, established or not, else along the
//! control routes. Invariant: each relay decrements its hop limit, so that differing views of the mesh can lose a
//! message but not keep it going round.

use std::time::Instant;

use thiserror::Error;
use weft_wire::PeerName;
use weft_wire::control::{Control, MAX_CONTROL, Routed};
use weft_wire::message::HOP_LIMIT;

use crate::{ConnId, Event};

use super::Router;

/// A message cannot be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SendError {
    /// There is no route to the peer.
    #[error("no route to peer {0}")]
    NoRoute(PeerName),
    /// The rate limit of that route is exceeded.
    #[error("too many messages go to peer {0}")]
    Busy(PeerName),
    /// It is longer than a control message may be.
    #[error("a message of {0} bytes is too long; {MAX_BODY} may be sent")]
    TooLong(usize),
}

impl Router {
    /// Sends a message to the same kind of state machine on another peer. Delivery is not guaranteed.
    ///
    /// # Errors
    /// The peer cannot be reached, the rate limit is exceeded, or the message is too long.
    pub fn send(&mut self, to: PeerName, body: Vec<u8>, now: Instant) -> Result<(), SendError> {
        let conn = self.connection_to(to).ok_or(SendError::NoRoute(to))?;
        if self.has_room(conn, body.len(), now) {
            self.send_urgent(to, body, now)
        } else {
            Err(SendError::Busy(to))
        }
    }

    /// The same for an essential message, which is sent however busy the route is.
    ///
    /// # Errors
    /// The peer cannot be reached, or the message is too long.
    pub fn send_urgent(
        &mut self,
        to: PeerName,
        body: Vec<u8>,
        now: Instant,
    ) -> Result<(), SendError> {
        if body.len() > MAX_BODY {
            return Err(SendError::TooLong(body.len()));
        }
        let conn = self.connection_to(to).ok_or(SendError::NoRoute(to))?;
        let message = Control::Routed(Routed {
            source: self.config.name,
            destination: to,
            hops: HOP_LIMIT,
            body,
        });
        self.send_control(conn, &message, now);
        self.finish(now);
        Ok(())
    }

    /// Sends a gossip envelope to a neighbour, or to a peer that is about to be one.
    ///
    /// # Errors
    /// The peer has no connection with us, or the envelope is too long.
    pub fn send_gossip(
        &mut self,
        to: PeerName,
        bytes: Vec<u8>,
        now: Instant,
    ) -> Result<(), SendError> {
        if bytes.len() > MAX_BODY {
            return Err(SendError::TooLong(bytes.len()));
        }
        let conn = self.conns.direct(to).ok_or(SendError::NoRoute(to))?;
        self.send_control(conn, &Control::Gossip(bytes), now);
        self.finish(now);
        Ok(())
    }

    /// A neighbour has passed a message to us.
    pub(super) fn take_routed(&mut self, from: ConnId, routed: Routed, now: Instant) {
        let up = self.conns.links.up_mut(from);
        if !up.is_some_and(|up| up.received_messages.take(0, now)) {
            self.relayed_dropped += 1;
            return;
        }
        let neighbour = self.conns.links.get(&from).and_then(|link| link.name());
        let is_direct = Some(routed.source) == neighbour && routed.destination == self.config.name;
        if !is_direct && neighbour.is_some_and(|peer| self.is_muted(peer)) {
            return;
        }
        if routed.destination == self.config.name {
            let (from, body) = (routed.source, routed.body);
            return self.events.push_back(Event::Message { from, body });
        }
        // Looped, expired and unroutable messages are dropped: a sender that waits for a reply
        // needs a deadline anyway.
        let onward = self.onward(from, routed.source, routed.destination);
        let (Some(onward), Some(hops)) = (onward, routed.hops.checked_sub(1)) else {
            return;
        };
        if self.has_room(onward, routed.body.len(), now) {
            self.send_control(onward, &Control::Routed(Routed { hops, ..routed }), now);
        }
    }

    /// Whether a connection's rate limit allows another message of this size. Senders are not authenticated, so the
    /// limit is per connection: no peer can make others fill a third peer's queue.
    fn has_room(&mut self, conn: ConnId, bytes: usize, now: Instant) -> bool {
        let up = self.conns.links.up_mut(conn);
        let has_room = up.is_some_and(|up| up.messages.take(bytes, now));
        self.relayed_dropped += u64::from(!has_room);
        has_room
    }

    /// The connection control messages for this peer go over, never a relayed one.
    pub(super) fn connection_to(&self, to: PeerName) -> Option<ConnId> {
        self.conns
            .direct(to)
            .or_else(|| self.conns.direct(*self.mesh.routes().control.get(&to)?))
    }

    /// Where to pass on a message that came by `from`; nowhere if it would go back, or if it is our own.
    pub(super) fn onward(&self, from: ConnId, source: PeerName, to: PeerName) -> Option<ConnId> {
        let way = self.connection_to(to)?;
        (way != from && source != self.config.name).then_some(way)
    }
}

/// The longest control message, less the fields of a routed message.
const MAX_BODY: usize = MAX_CONTROL - 14;
