//! The bytes of a control connection: handshake steps and messages that come in, and messages that go out.

use std::net::SocketAddr;
use std::time::Instant;

use rand_core::Rng;
use weft_wire::control::{Control, Refusal, RefusalReason};

use super::Router;
use super::teardown::End;
use crate::ConnId;
use crate::ciphers::{joins, parse};
use crate::control::{Channel, Side, Step};
use crate::neighbours::link::{Link, Origin, Stage};

impl Router {
    pub(super) fn open(
        &mut self,
        conn: ConnId,
        side: Side,
        remote: SocketAddr,
        origin: Origin,
        now: Instant,
    ) {
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        let dial = match &origin {
            Origin::Target(target) => self.targets.dial(target),
            Origin::Discovered(candidate) => self.discovery.dial(candidate.peer),
            Origin::Inbound | Origin::Relayed { .. } => None,
        };
        let refused = dial.map_or(0, |dial| dial.refused());
        let channel = Channel::new(side, self.credentials.clone(), seed, refused);
        let link = Link::new(side, remote, origin, channel, now);
        self.conns.links.insert(conn, link);
        self.transmit(conn, now);
    }

    /// Processes what a connection has received, in order.
    pub(super) fn read(&mut self, conn: ConnId, now: Instant) {
        while let Some(link) = self.conns.links.get_mut(&conn) {
            if link.is_held() {
                return;
            }
            match link.channel.step() {
                Ok(Some(step)) => self.take_step(conn, step, now),
                Ok(None) => break,
                Err(error) => self.end(conn, End::Broken(error), now),
            }
        }
        self.transmit(conn, now);
        let link = self.conns.links.get_mut(&conn);
        if link.is_some_and(|link| link.has_heard(now)) {
            self.sign_of_life(conn, now);
        }
    }

    fn take_step(&mut self, conn: ConnId, step: Step, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let greeting = matches!(link.stage, Stage::Greeting { .. });
        match step {
            Step::Secured { key, ciphers } => {
                link.key = Some(key);
                link.ciphers = parse(&ciphers);
                link.joins = joins(&ciphers);
                // The accepting side answers when it has decided, so that nobody is connected at
                // one end and refused at the other.
                if link.side == Side::Initiator {
                    self.greet(conn, now);
                }
            }
            Step::Refused(refusal) | Step::Message(Control::Refusal(refusal)) => {
                self.end(conn, End::Refused(refusal), now);
            }
            Step::Message(Control::Hello(hello)) if greeting => self.meet(conn, hello, now),
            Step::Message(message) if greeting => self.not_due(conn, name_of(&message), now),
            Step::Message(message) => self.take_message(conn, message, now),
        }
    }

    /// Sends our `Hello`, once.
    pub(super) fn greet(&mut self, conn: ConnId, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        if !std::mem::replace(&mut link.greeted, true) {
            let remote = link.remote.ip();
            let mut hello = self.config.hello(remote);
            // Where frames will go is not known yet.
            hello.trusts &= !self.conns.relays.contains(conn);
            self.send_control(conn, &Control::Hello(hello), now);
        }
    }

    pub(super) fn not_due(&mut self, conn: ConnId, what: &str, now: Instant) {
        let refusal = Refusal::new(RefusalReason::Protocol, format!("a {what} was not due"));
        self.end(conn, End::Refuse(refusal), now);
    }

    pub(super) fn send_control(&mut self, conn: ConnId, message: &Control, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        match link.channel.send(message) {
            Ok(()) => self.transmit(conn, now),
            Err(_) => self.hang_up(conn, "its encryption key has reached its usage limit", now),
        }
    }

    pub(super) fn transmit(&mut self, conn: ConnId, now: Instant) {
        let link = self.conns.links.get_mut(&conn);
        let bytes = link.map(|link| link.channel.take_output());
        if let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) {
            self.write(conn, bytes, now);
        }
    }
}

pub(super) fn name_of(message: &Control) -> &'static str {
    match message {
        Control::Hello(_) => "hello",
        Control::Refusal(_) => "refusal",
        Control::Heartbeat => "heartbeat",
        Control::Key(_) => "key",
        Control::Ready(_) => "ready",
        Control::Gossip(_) => "gossip",
        Control::Routed(_) => "routed message",
        Control::FastDatapath(_) => "word about the fast datapath",
        Control::Relayed(_) => "relayed piece",
    }
}
