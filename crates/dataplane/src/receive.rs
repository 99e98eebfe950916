//! Receive: opens each datagram, reassembles fragments, and hands frames to [`Delivery`]. Probes are answered here, so
//! that a busy control side does not make a path look dead.
//!
//! While frames wait to be coalesced, the socket is read without blocking. They are delivered once it is empty or after
//! about 60 reads, so coalescing adds little delay. Short frames arriving singly are delivered before the next read.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_linux::sockets::datagrams::{Inbox, Received as Train, UdpPath};
use weft_linux::sockets::wait::Wait;
use weft_linux::system::priority;
use weft_router::ConnId;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::pieces;
use weft_wire::PeerName;
use weft_wire::lane::Lane;
use weft_wire::message::{LOSS_MESSAGE, Message};
use weft_wire::packet::Header;

use super::deliver::Delivery;
use super::exchange::Exchange;
use super::forwarding::{Forwarding, Snapshot};
use super::incoming::{Incoming, Piece};
use super::inject::Held;
use super::polling::Polling;
use super::receivers::{Lookup, Table};
use super::{Carrier, DataStream, Report, SHORT, Shared, add};

/// How often incomplete reassemblies are checked for expiry.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// State private to this loop.
struct Loop<'a> {
    shared: &'a Shared,
    /// When the next expiry check is due.
    expires: Instant,
    delivery: Delivery<'a>,
}

/// How datagrams have arrived.
#[derive(Clone, Copy)]
enum Arrival<'a> {
    /// From this address, at this one of ours.
    Udp(SocketAddr, Option<IpAddr>),
    Tcp(&'a Arc<DataStream>),
}

impl Arrival<'_> {
    /// The way back.
    fn back(self) -> Carrier {
        match self {
            Self::Udp(from, to) => Carrier::Back(UdpPath { to: from, from: to }),
            Self::Tcp(stream) => Carrier::Tcp(stream.clone()),
        }
    }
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
    let mut this = Loop::new(shared);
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
        let received = if waits { polling.wait(|| shared.counters.bytes(), receive) } else { receive(false) };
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
        for (Train { size, from, to, .. }, datagrams) in inbox.trains() {
            let train = (Arrival::Udp(from, to), size, datagrams);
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

/// Serves all data streams, as they come and go.
pub(super) fn run_streams(shared: &Shared) {
    let mut forwarding = arc_swap::Cache::new(&shared.forwarding);
    // Most routers never have a stream, and so need no buffers.
    let (mut this, mut buffer) = (None, Vec::new());
    while !shared.phase.is_halted() {
        let streams = shared.forwarding.load().streams.clone();
        let open: Vec<_> = streams.values().filter(|stream| !stream.is_closed()).collect();
        let mut wait = Wait::new(open.iter().map(|stream| stream.as_fd()), &shared.streams_waker);
        wait.or_writable(open.iter().map(|stream| stream.has_unsent()));
        wait.wait(None);
        for (_, stream) in wait.ready().zip(&open).filter(|(ready, _)| *ready) {
            stream.flush();
            let this = this.get_or_insert_with(|| Loop::new(shared));
            if let Err(error) = this.stream(stream, &mut buffer, &mut forwarding) {
                stream.close();
                shared.report(Report::Closed { stream: stream.id, error });
            }
        }
    }
}

/// Whether this is a single datagram, and a short one.
fn is_one_short<'a>(mut trains: impl ExactSizeIterator<Item = (Train, &'a mut [u8])>) -> bool {
    let is_short = |(train, _): (Train, _)| train.len < SHORT && train.size == train.len;
    trains.len() == 1 && trains.next().is_some_and(is_short)
}

impl<'a> Loop<'a> {
    fn new(shared: &'a Shared) -> Self {
        Self { shared, expires: Instant::now(), delivery: Delivery::new(shared) }
    }

    /// Reads a data stream once, and delivers what came.
    fn stream(
        &mut self,
        stream: &Arc<DataStream>,
        buffer: &mut Vec<u8>,
        forwarding: &mut Snapshot<'_>,
    ) -> io::Result<()> {
        let (mut receivers, mut held, now) = (self.shared.receivers.follow(), Held::default(), Instant::now());
        for (size, datagrams) in stream.receive(buffer)? {
            let train = (Arrival::Tcp(stream), size, datagrams);
            self.train(train, receivers.load().lookup(), &mut held, forwarding, now);
        }
        self.delivery.release(&mut held, forwarding.load());
        self.delivery.end_receive(true, forwarding.load());
        Ok(())
    }

    /// Handles consecutive datagrams of `size` bytes.
    fn train<'m>(
        &mut self,
        (arrival, size, datagrams): (Arrival<'_>, usize, &'m mut [u8]),
        mut receivers: Lookup<'_>,
        held: &mut Held<'m>,
        forwarding: &mut Snapshot<'_>,
        now: Instant,
    ) {
        // Peers never send empty datagrams.
        let size = size.max(1);
        let counters = &self.shared.counters;
        add(&counters.datagrams_received, datagrams.len().div_ceil(size));
        let count_drop = |reason| counters.drop(reason, 1);
        if let Some(first) = pieces::complete(datagrams, size) {
            let forwarding = forwarding.load();
            let done = receivers.get(first.receiver).and_then(|incoming| {
                let opened = incoming.open(first, datagrams);
                note_loss(self.shared, incoming, forwarding, now);
                let (message, peer) = (parse(opened?)?, incoming.receiver.peer);
                accepts(forwarding, peer)?;
                self.delivery.message_or_hold(message, peer, held, forwarding)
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
                None => self.datagram(bytes, arrival, &mut receivers, forwarding, now),
            };
            done.unwrap_or_else(count_drop);
        }
    }

    fn datagram(
        &mut self,
        bytes: &mut [u8],
        arrival: Arrival<'_>,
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
            message
            @ (Message::Unicast(..) | Message::Tunnelled(..) | Message::Flood(..) | Message::SuperFrame(..)) => {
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
                let (path, from, to) = match arrival {
                    Arrival::Udp(from, to) => (conn, from, to),
                    Arrival::Tcp(stream) if stream.conn == conn => (stream.id, stream.remote, None),
                    Arrival::Tcp(_) => return Err(DropReason::MalformedPacket),
                };
                if !heartbeat.trial {
                    self.shared.sources.note(from, to);
                }
                if let Some(answer) = heartbeat.answer() {
                    self.answer(conn, Some(arrival), &answer.emit(), forwarding);
                }
                self.shared.report(Report::Heartbeat { conn: path, from, to, heartbeat });
                Ok(())
            }
            Message::Segment(header, payload) => {
                self.shared.report_segment(Report::Segment { conn, header, payload: payload.to_vec() });
                Ok(())
            }
            Message::Probe(probe) => {
                // Nobody reads the port that a further lane leaves from.
                let back = Some(arrival).filter(|_| probe.lane == Lane::MAIN);
                match probe.answer() {
                    Some(answer) => self.answer(conn, back, &answer.emit(), forwarding),
                    None => self.shared.report(Report::Probed { conn, answer: probe }),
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

    /// Replies the way that the request came, or else the way that frames take. The peer may have our key before we have its
    /// key; it then retries.
    fn answer(&self, conn: ConnId, arrival: Option<Arrival<'_>>, answer: &[u8], forwarding: &Forwarding) {
        if let Some(egress) = forwarding.sessions.get(&conn) {
            let back = arrival.map(Arrival::back);
            self.shared.send_short(&egress.session, back.as_ref().unwrap_or(&egress.carrier), answer);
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
        shared.send_short(&egress.session, &egress.carrier, &LOSS_MESSAGE);
    }
}

/// Frames are accepted only on established connections: until then the rings may differ.
fn accepts(forwarding: &Forwarding, peer: PeerName) -> Result<(), DropReason> {
    if forwarding.neighbours.contains_key(&peer) { Ok(()) } else { Err(DropReason::NotReady) }
}
