//! Receive: opens each datagram, reassembles fragments, and hands frames to [`Delivery`]. Probes are answered here, so
//! that a busy control side does not make a path look dead.
//!
//! While frames wait to be coalesced, the socket is read without blocking. They are delivered once it is empty or after
//! about 60 reads, so coalescing adds little delay. Short frames arriving singly are delivered before the next read.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use weft_linux::datagrams::{Inbox, Received as Train};
use weft_linux::priority;
use weft_router::ConnId;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::pieces;
use weft_wire::PeerName;
use weft_wire::message::{Heartbeat, LOSS_MESSAGE, Message, Probe};
use weft_wire::packet::Header;

use super::deliver::Delivery;
use super::exchange::Exchange;
use super::forwarding::{Forwarding, Snapshot};
use super::incoming::{Incoming, Piece};
use super::inject::Held;
use super::polling::Polling;
use super::receivers::{Lookup, Table};
use super::{Report, SHORT, Shared, add};

/// How often incomplete reassemblies are checked for expiry.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// State private to this loop.
struct Loop<'a> {
    shared: &'a Shared,
    /// When the next expiry check is due.
    expires: Instant,
    delivery: Delivery<'a>,
}

/// Serves the socket with this number.
pub(super) fn run(shared: &Shared, socket: &UdpSocket, number: usize) {
    let Some(loan) = shared.loans.get(number) else {
        return;
    };
    // Not the capturing loop: what a sender gets written before it is stopped goes in one train.
    if let Err(error) = priority::raise_highest() {
        tracing::debug!(%error, "the receive thread runs at normal priority");
    }
    let mut inbox = Inbox::default();
    let mut forwarding = arc_swap::Cache::new(&shared.forwarding);
    let mut receivers = shared.receivers.follow();
    let mut this = Loop {
        shared,
        expires: Instant::now(),
        delivery: Delivery::new(shared),
    };
    let mut polling = Polling::new(Instant::now());
    let mut exchange = Exchange::new(shared, loan);
    // Whether the last read returned a single short datagram.
    let mut alone = false;
    while !shared.phase.is_halted() {
        let waits = !this.delivery.is_waiting();
        let mut receive = |block| {
            if block {
                exchange.end()
            } else {
                exchange.poll(&mut forwarding)
            }
            inbox.receive(socket, block)?;
            Ok(inbox.trains().len() > 0)
        };
        let received = if waits {
            polling.wait(|| shared.counters.bytes(), receive)
        } else {
            receive(false)
        };
        let receivers = receivers.load();
        // The read timed out, the socket is empty, or we got an ICMP error for something we sent. The socket remains
        // usable.
        if !received.unwrap_or(false) {
            this.delivery.flush(forwarding.load());
            this.expire(receivers, forwarding.load());
            continue;
        }
        let comes_alone = waits && is_one_short(inbox.trains());
        exchange.note_received(comes_alone);
        // Read the clock once: it is a system call on some machines, and without GRO each datagram is its own batch.
        let now = Instant::now();
        let mut held = Held::default();
        for train in inbox.trains() {
            this.train(train, receivers.lookup(), &mut held, &mut forwarding, now);
        }
        this.delivery.release(&mut held, forwarding.load());
        let at_once = alone && comes_alone;
        this.delivery.end_receive(at_once, forwarding.load());
        alone = comes_alone;
    }
    this.delivery.flush(forwarding.load());
    exchange.end();
}

/// Whether this is a single datagram, and a short one.
fn is_one_short<'a>(mut trains: impl ExactSizeIterator<Item = (Train, &'a mut [u8])>) -> bool {
    let is_short = |(train, _): (Train, _)| train.len < SHORT && train.size == train.len;
    trains.len() == 1 && trains.next().is_some_and(is_short)
}

impl Loop<'_> {
    fn train<'m>(
        &mut self,
        (train, datagrams): (Train, &'m mut [u8]),
        mut receivers: Lookup<'_>,
        held: &mut Held<'m>,
        forwarding: &mut Snapshot<'_>,
        now: Instant,
    ) {
        // Peers never send empty datagrams.
        let size = train.size.max(1);
        let counters = &self.shared.counters;
        add(&counters.datagrams_received, train.len.div_ceil(size));
        let count_drop = |reason| counters.drop(reason, 1);
        if let Some(first) = pieces::complete(datagrams, size) {
            let forwarding = forwarding.load();
            let done = receivers.get(first.receiver).and_then(|incoming| {
                let opened = incoming.open(first, datagrams);
                note_loss(self.shared, incoming, forwarding, now);
                let (message, peer) = (parse(opened?)?, incoming.receiver.peer);
                accepts(forwarding, peer)?;
                self.delivery
                    .message_or_hold(message, peer, held, forwarding)
            });
            return done.unwrap_or_else(count_drop);
        }
        self.delivery.release(held, forwarding.load());
        for bytes in datagrams.chunks_mut(size) {
            let forwarding = forwarding.load();
            let done = match Piece::parse(bytes) {
                Some(piece) => receivers.get(piece.header().receiver).and_then(|incoming| {
                    let done = self.piece(incoming, piece, bytes, forwarding, now);
                    note_loss(self.shared, incoming, forwarding, now);
                    done
                }),
                None => self.datagram(bytes, train, &mut receivers, forwarding, now),
            };
            done.unwrap_or_else(count_drop);
        }
    }

    fn datagram(
        &mut self,
        bytes: &mut [u8],
        Train { from, to, .. }: Train,
        receivers: &mut Lookup<'_>,
        forwarding: &Forwarding,
        now: Instant,
    ) -> Result<(), DropReason> {
        let header = Header::parse(bytes).map_err(|_| DropReason::MalformedPacket)?;
        let incoming = receivers.get(header.receiver)?;
        let receiver = &mut incoming.receiver;
        let (len, before) = (bytes.len(), receiver.session.expected());
        let message = receiver.session.open(bytes)?;
        let ahead = receiver.session.expected() - before;
        receiver.activity.note_received(len, ahead);
        let (conn, peer) = (receiver.conn, receiver.peer);
        match parse(message)? {
            message @ (Message::Unicast(..)
            | Message::Tunnelled(..)
            | Message::Flood(..)
            | Message::SuperFrame(..)) => {
                accepts(forwarding, peer)?;
                self.delivery.message(message, peer, forwarding)
            }
            Message::Fragment(header, fragment) => {
                accepts(forwarding, peer)?;
                let pushed = incoming.push_fragment(header, fragment, now);
                let done = pushed.and_then(|whole| {
                    let Some(message) = whole else { return Ok(()) };
                    add(&self.shared.counters.frames_reassembled, 1);
                    self.delivery.message(parse(message)?, peer, forwarding)
                });
                note_loss(self.shared, incoming, forwarding, now);
                done
            }
            Message::Loss => {
                receiver.activity.note_loss();
                Ok(())
            }
            Message::Heartbeat(heartbeat) => {
                self.shared.sources.note(from, to);
                let answer = heartbeat.answer().map(Heartbeat::emit);
                self.answer(conn, from, answer.as_ref(), forwarding);
                self.shared.report(Report::Heartbeat {
                    conn,
                    from,
                    heartbeat,
                });
                Ok(())
            }
            Message::Probe(probe) => {
                let answer = probe.answer().map(Probe::emit);
                self.answer(conn, from, answer.as_ref(), forwarding);
                if probe.reply {
                    let answer = probe;
                    self.shared.report(Report::Probed { conn, answer });
                }
                Ok(())
            }
        }
    }

    /// Handles a piece of a packet, and the packet's contents once it is complete.
    fn piece(
        &mut self,
        incoming: &mut Incoming,
        piece: Piece,
        bytes: &[u8],
        forwarding: &Forwarding,
        now: Instant,
    ) -> Result<(), DropReason> {
        let peer = incoming.receiver.peer;
        let Some(message) = incoming.push(piece, bytes, now)? else {
            return Ok(());
        };
        if let Piece::Parity(_) = piece {
            add(&self.shared.counters.pieces_repaired, 1);
        }
        accepts(forwarding, peer)?;
        self.delivery.message(parse(message)?, peer, forwarding)
    }

    /// Replies to the request's source address. The peer may have our key before we have its key; it then retries.
    fn answer<const N: usize>(
        &self,
        conn: ConnId,
        to: SocketAddr,
        answer: Option<&[u8; N]>,
        forwarding: &Forwarding,
    ) {
        if let (Some(answer), Some(egress)) = (answer, forwarding.sessions.get(&conn)) {
            self.shared.send_short(&egress.session, to, answer);
        }
    }

    /// Discards incomplete frames that have timed out.
    fn expire(&mut self, receivers: &Table, forwarding: &Forwarding) {
        let now = Instant::now();
        if now < self.expires {
            return;
        }
        self.expires = now + EXPIRY_INTERVAL;
        for mut incoming in receivers.idle() {
            incoming.expire(now);
            note_loss(self.shared, &mut incoming, forwarding, now);
        }
    }
}

fn parse(message: &[u8]) -> Result<Message<'_>, DropReason> {
    Message::parse(message).map_err(|_| DropReason::MalformedPacket)
}

/// Counts and reports a session's incomplete packets; the neighbour then adds parity or sends frames one by one.
fn note_loss(shared: &Shared, incoming: &mut Incoming, forwarding: &Forwarding, now: Instant) {
    let Some(lost) = incoming.take_lost(now) else {
        return;
    };
    shared.counters.drop(DropReason::FragmentLost, lost.count);
    let egress = forwarding.sessions.get(&incoming.receiver.conn);
    if let Some(egress) = egress.filter(|_| lost.report_loss) {
        shared.send_short(&egress.session, egress.remote, &LOSS_MESSAGE);
    }
}

/// Frames are accepted only on established connections: until then the rings may differ.
fn accepts(forwarding: &Forwarding, peer: PeerName) -> Result<(), DropReason> {
    if forwarding.neighbours.contains_key(&peer) {
        Ok(())
    } else {
        Err(DropReason::NotReady)
    }
}
