//! Receive: opens each datagram, reassembles fragments, and hands frames to [`Delivery`]. Probes are answered here, so
//! that a busy control side does not make a path look dead.
//!
//! While frames wait to be coalesced, the socket is read again at once. They are delivered once it is empty or after
//! about 60 reads, so coalescing adds little delay. Short frames arriving singly are delivered before the next read.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_linux::sockets::datagrams::{Inbox, Received as Train, UdpPath};
use weft_linux::sockets::wait::Wait;
use weft_router::ConnId;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::pieces;
use weft_wire::PeerName;
use weft_wire::lane::Lane;
use weft_wire::message::{LOSS_MESSAGE, Message};
use weft_wire::packet::Header;

use super::deliver::Delivery;
use super::forwarding::{Forwarding, Snapshot};
use super::incoming::{Incoming, Piece};
use super::inject::Held;
use super::receivers::{Follower, Lookup};
use super::{Carrier, DataStream, Report, SHORT, Shared, add};

/// How often incomplete reassemblies are checked for expiry.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// Opens datagrams, however they have arrived, and acts on their messages.
struct Opener<'a> {
    shared: &'a Shared,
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

/// One thread's way from a UDP socket to the TAPs.
pub(super) struct Reception<'a> {
    socket: &'a UdpSocket,
    inbox: Inbox,
    receivers: Follower<'a>,
    opener: Opener<'a>,
    /// Whether the last read returned a single short datagram.
    alone: bool,
    /// When incomplete reassemblies are next checked for expiry.
    next_expiry: Instant,
}

impl<'a> Reception<'a> {
    pub(super) fn new(shared: &'a Shared, socket: &'a UdpSocket) -> Self {
        Self {
            socket,
            inbox: Inbox::default(),
            receivers: shared.receivers.follow(),
            opener: Opener::new(shared),
            alone: false,
            next_expiry: Instant::now(),
        }
    }

    /// Whether frames wait to be coalesced, so that the caller has to read again or flush.
    pub(super) fn is_waiting(&self) -> bool {
        self.opener.delivery.is_waiting()
    }

    /// Reads the socket once, and returns whether anything came.
    pub(super) fn read(&mut self, forwarding: &mut Snapshot<'_>, now: Instant) -> bool {
        // An error tells of an ICMP message for something that we have sent. The socket remains usable.
        if self.inbox.receive(self.socket, false).is_err() || self.inbox.trains().len() == 0 {
            self.flush(forwarding.load());
            return false;
        }
        let comes_alone = !self.is_waiting() && is_one_short(self.inbox.trains());
        let receivers = self.receivers.load();
        let mut held = Held::default();
        for (Train { size, from, to, .. }, datagrams) in self.inbox.trains() {
            let train = (Arrival::Udp(from, to), size, datagrams);
            self.opener.train(train, receivers.lookup(), &mut held, forwarding, now);
        }
        self.opener.delivery.release(&mut held, forwarding.load());
        self.opener.delivery.end_receive(self.alone && comes_alone, forwarding.load());
        self.alone = comes_alone;
        true
    }

    /// Delivers the frames that wait to be coalesced.
    pub(super) fn flush(&mut self, forwarding: &Forwarding) {
        self.opener.delivery.flush(forwarding);
    }

    /// Discards incomplete frames that have timed out, and lets go of retired keys.
    pub(super) fn expire(&mut self, forwarding: &Forwarding, now: Instant) {
        if now < self.next_expiry {
            return;
        }
        self.next_expiry = now + EXPIRY_INTERVAL;
        for mut incoming in self.receivers.load().idle() {
            incoming.expire(now);
            note_loss(self.opener.shared, &mut incoming, forwarding, now);
        }
    }
}

/// Serves all data streams, as they come and go.
pub(super) fn run_streams(shared: &Shared) {
    let mut forwarding = arc_swap::Cache::new(&shared.forwarding);
    // Most routers never have a stream, and so need no buffers.
    let (mut this, mut buffer) = (None, Vec::new());
    while !shared.phase.is_halted() {
        let streams = shared.forwarding.load().streams.clone();
        let open: Vec<_> = streams.values().filter(|stream| !stream.is_closed()).collect();
        let mut wait = Wait::new(open.iter().map(|stream| stream.as_fd())).or_woken(&shared.streams_waker);
        wait.or_writable(open.iter().map(|stream| stream.has_unsent()));
        wait.wait(None);
        for (_, stream) in wait.ready().zip(&open).filter(|(ready, _)| *ready) {
            stream.flush();
            let this = this.get_or_insert_with(|| Opener::new(shared));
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

impl<'a> Opener<'a> {
    fn new(shared: &'a Shared) -> Self {
        Self { shared, delivery: Delivery::new(shared) }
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
            Message::Bundle(bundle) => {
                accepts(forwarding, peer)?;
                for message in bundle.messages() {
                    if let Err(reason) = self.delivery.message(message, peer, forwarding) {
                        self.shared.counters.drop(reason, 1);
                    }
                }
                Ok(())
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
