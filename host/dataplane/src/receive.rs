//! Receive: opens each datagram, reassembles fragments, and hands frames to [`Delivery`]. Probes are answered here, so
//! that a busy control side does not make a path look dead.
//!
//! While frames wait to be coalesced, the socket is read again at once. They are delivered once it is empty or after
//! about 60 reads, so coalescing adds little delay. Short frames arriving singly are delivered before the next read.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weft_linux::sockets::datagrams::{Inbox, ReceivedTrain, UdpPath};
use weft_linux::sockets::wait::Wait;
use weft_router::ConnId;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::pieces;
use weft_wire::PeerName;
use weft_wire::ecn::Ecn;
use weft_wire::lane::Lane;
use weft_wire::message::{LOSS_MESSAGE, Message};
use weft_wire::packet::Header;

use super::deliver::Delivery;
use super::forwarding::{Forwarding, Snapshot};
use super::incoming::{Incoming, Piece};
use super::inject::HeldSuperFrames;
use super::receivers::{CachedTable, Lookup};
use super::{DataStream, Report, SHORT_FRAME_LEN, Shared, Transport, add};

/// The interval at which incomplete reassemblies are checked for expiry.
const REASSEMBLY_EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// Opens datagrams from UDP or a data stream, and acts on their messages.
struct Opener<'a> {
    shared: &'a Shared,
    delivery: Delivery<'a>,
}

/// The transport by which datagrams arrived.
#[derive(Clone, Copy)]
enum Arrival<'a> {
    /// UDP, with the sender's address, the local address that it sent to if that is known, and the ECN field.
    Udp(SocketAddr, Option<IpAddr>, Ecn),
    Tcp(&'a Arc<DataStream>),
}

/// Consecutive datagrams that arrived together.
struct ArrivedTrain<'a, 'm> {
    arrival: Arrival<'a>,
    /// The length of each datagram. The last one may be shorter.
    size: usize,
    datagrams: &'m mut [u8],
}

impl Arrival<'_> {
    /// Returns the transport for a reply on the same path.
    fn reply_transport(self) -> Transport {
        match self {
            Self::Udp(from, to, _) => Transport::UdpReply(UdpPath { to: from, from: to, ecn: Ecn::NotEct }),
            Self::Tcp(stream) => Transport::Tcp(stream.clone()),
        }
    }

    fn ecn(self) -> Ecn {
        match self {
            Self::Udp(.., ecn) => ecn,
            Self::Tcp(_) => Ecn::NotEct,
        }
    }
}

/// One thread's state for receiving datagrams from a UDP socket and delivering their frames.
pub(super) struct Reception<'a> {
    socket: &'a UdpSocket,
    inbox: Inbox,
    receivers: CachedTable<'a>,
    opener: Opener<'a>,
    /// True if the last read returned a single short datagram.
    last_was_alone: bool,
    /// The time of the next check for expired reassemblies.
    next_expiry: Instant,
}

impl<'a> Reception<'a> {
    pub(super) fn new(shared: &'a Shared, socket: &'a UdpSocket) -> Self {
        Self {
            socket,
            inbox: Inbox::default(),
            receivers: shared.receivers.cache(),
            opener: Opener::new(shared),
            last_was_alone: false,
            next_expiry: Instant::now(),
        }
    }

    /// Returns whether frames wait to be coalesced, so that the caller has to read again or flush.
    pub(super) fn is_waiting(&self) -> bool {
        self.opener.delivery.is_waiting()
    }

    /// Reads the socket once, and returns whether any datagram arrived.
    pub(super) fn read(&mut self, forwarding: &mut Snapshot<'_>, now: Instant) -> bool {
        // An error only reports an ICMP message about a datagram that we sent. The socket remains usable.
        if self.inbox.receive(self.socket, false).is_err() || self.inbox.trains().len() == 0 {
            self.flush(forwarding.load());
            return false;
        }

        let is_alone = !self.is_waiting() && is_single_short_datagram(self.inbox.trains());
        let receivers = self.receivers.load();
        let mut held = HeldSuperFrames::default();
        for (ReceivedTrain { size, from, to, ecn, .. }, datagrams) in self.inbox.trains() {
            let train = ArrivedTrain { arrival: Arrival::Udp(from, to, ecn), size, datagrams };
            self.opener.handle_train(train, receivers.lookup(), &mut held, forwarding, now);
        }

        self.opener.delivery.release(&mut held, forwarding.load());
        self.opener.delivery.end_receive(self.last_was_alone && is_alone, forwarding.load());
        self.last_was_alone = is_alone;
        true
    }

    /// Delivers the frames that wait to be coalesced.
    pub(super) fn flush(&mut self, forwarding: &Forwarding) {
        self.opener.delivery.flush(forwarding);
    }

    /// Discards incomplete frames that have timed out, and drops this thread's references to retired keys.
    pub(super) fn expire(&mut self, forwarding: &Forwarding, now: Instant) {
        if now < self.next_expiry {
            return;
        }
        self.next_expiry = now + REASSEMBLY_EXPIRY_INTERVAL;
        for mut incoming in self.receivers.load().idle() {
            incoming.expire(now);
            handle_losses(self.opener.shared, &mut incoming, forwarding, now);
        }
    }
}

/// Reads and flushes all data streams, until the data plane is halted.
pub(super) fn run_streams(shared: &Shared) {
    let mut forwarding = arc_swap::Cache::new(&shared.forwarding);
    // Most routers never have a stream, and so need no buffers.
    let mut opener = None;
    let mut buffer = Vec::new();

    while !shared.phase.is_halted() {
        let streams = shared.forwarding.load().streams.clone();
        let open: Vec<_> = streams.values().filter(|stream| !stream.is_closed()).collect();
        let mut wait = Wait::new(open.iter().map(|stream| stream.as_fd())).or_woken(&shared.streams_waker);
        wait.or_writable(open.iter().map(|stream| stream.has_unsent()));
        wait.wait(None);

        for (is_ready, stream) in wait.ready().zip(&open) {
            if !is_ready {
                continue;
            }
            stream.flush();
            let opener = opener.get_or_insert_with(|| Opener::new(shared));
            if let Err(error) = opener.read_stream(stream, &mut buffer, &mut forwarding) {
                stream.close();
                shared.report(Report::Closed { stream: stream.id, error });
            }
        }
    }
}

/// Returns whether the trains consist of exactly one datagram, which is shorter than [`SHORT_FRAME_LEN`].
fn is_single_short_datagram<'a>(mut trains: impl ExactSizeIterator<Item = (ReceivedTrain, &'a mut [u8])>) -> bool {
    trains.len() == 1 && trains.next().is_some_and(|(train, _)| train.len < SHORT_FRAME_LEN && train.size == train.len)
}

impl<'a> Opener<'a> {
    fn new(shared: &'a Shared) -> Self {
        Self { shared, delivery: Delivery::new(shared) }
    }

    /// Reads a data stream once, and delivers the frames that arrived.
    fn read_stream(
        &mut self,
        stream: &Arc<DataStream>,
        buffer: &mut Vec<u8>,
        forwarding: &mut Snapshot<'_>,
    ) -> io::Result<()> {
        let mut receivers = self.shared.receivers.cache();
        let mut held = HeldSuperFrames::default();
        let now = Instant::now();
        for (size, datagrams) in stream.receive(buffer)? {
            let train = ArrivedTrain { arrival: Arrival::Tcp(stream), size, datagrams };
            self.handle_train(train, receivers.load().lookup(), &mut held, forwarding, now);
        }
        self.delivery.release(&mut held, forwarding.load());
        self.delivery.end_receive(true, forwarding.load());
        Ok(())
    }

    /// Opens the datagrams of a train, acts on their messages, and counts the drops.
    fn handle_train<'m>(
        &mut self,
        train: ArrivedTrain<'_, 'm>,
        mut receivers: Lookup<'_>,
        held: &mut HeldSuperFrames<'m>,
        forwarding: &mut Snapshot<'_>,
        now: Instant,
    ) {
        let ArrivedTrain { arrival, size, datagrams } = train;
        // Peers never send empty datagrams.
        let size = size.max(1);
        let counters = self.shared.counters.own();
        add(&counters.datagrams_received, datagrams.len().div_ceil(size));

        // A train that holds all pieces of one packet is opened in place.
        if let Some(first) = pieces::complete(datagrams, size) {
            let forwarding = forwarding.load();
            let result = receivers.get(first.receiver).and_then(|incoming| {
                let opened = incoming.open(first, datagrams);
                handle_losses(self.shared, incoming, forwarding, now);
                let message = parse(opened?)?;
                let peer = incoming.receiver.peer;
                check_established(forwarding, peer)?;
                self.delivery.message_or_hold(message, arrival.ecn(), peer, held, forwarding)
            });
            if let Err(reason) = result {
                counters.drop(reason, 1);
            }
            return;
        }

        self.delivery.release(held, forwarding.load());
        for bytes in datagrams.chunks_mut(size) {
            let forwarding = forwarding.load();
            let result = match Piece::parse(bytes) {
                Some(piece) => receivers.get(piece.header().receiver).and_then(|incoming| {
                    let ecn = incoming.ecn_of_whole(piece.header().piece, arrival.ecn());
                    let result = self.handle_piece(incoming, piece, bytes, ecn, forwarding, now);
                    handle_losses(self.shared, incoming, forwarding, now);
                    result
                }),
                None => self.handle_datagram(bytes, arrival, &mut receivers, forwarding, now),
            };
            if let Err(reason) = result {
                counters.drop(reason, 1);
            }
        }
    }

    /// Opens a datagram that holds a whole packet, and acts on its message.
    fn handle_datagram(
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
        let len = bytes.len();
        let expected_before = receiver.session.expected();
        let message = receiver.session.open(bytes)?;
        let ahead = receiver.session.expected() - expected_before;
        receiver.activity.record_received(len, ahead);

        let conn = receiver.conn;
        let peer = receiver.peer;
        match parse(message)? {
            message
            @ (Message::Unicast(..) | Message::Tunnelled(..) | Message::Flood(..) | Message::SuperFrame(..)) => {
                check_established(forwarding, peer)?;
                self.delivery.message(message, arrival.ecn(), peer, forwarding)
            }
            Message::Bundle(bundle) => {
                check_established(forwarding, peer)?;
                for message in bundle.messages() {
                    if let Err(reason) = self.delivery.message(message, arrival.ecn(), peer, forwarding) {
                        self.shared.counters.own().drop(reason, 1);
                    }
                }
                Ok(())
            }
            Message::Fragment(header, fragment) => {
                check_established(forwarding, peer)?;
                let ecn = incoming.ecn_of_whole(header, arrival.ecn());
                let result = incoming.push_fragment(header, fragment, now).and_then(|whole| {
                    let Some(message) = whole else { return Ok(()) };
                    add(&self.shared.counters.own().frames_reassembled, 1);
                    self.delivery.message(parse(message)?, ecn, peer, forwarding)
                });
                handle_losses(self.shared, incoming, forwarding, now);
                result
            }
            Message::Loss => {
                receiver.activity.record_loss();
                Ok(())
            }
            Message::Heartbeat(heartbeat) => {
                let (path, from, to) = match arrival {
                    // A path through weft's own network would carry its own frames, for ever.
                    Arrival::Udp(_, Some(to), _) if forwarding.barred.contains(&to) => return Ok(()),
                    Arrival::Udp(from, to, _) => (conn, from, to),
                    Arrival::Tcp(stream) if stream.conn == conn => (stream.id, stream.remote, None),
                    Arrival::Tcp(_) => return Err(DropReason::MalformedPacket),
                };
                if !heartbeat.trial {
                    self.shared.sources.record(from, to);
                }
                if let Some(mut answer) = heartbeat.answer() {
                    answer.loaded = self.shared.is_loaded.load(Ordering::Relaxed);
                    self.answer(conn, Some(arrival), &answer.emit(), forwarding);
                }
                self.shared.report(Report::Heartbeat { conn: path, from, heartbeat });
                Ok(())
            }
            Message::Segment(header, payload) => {
                self.shared.report_if_room(Report::Segment { conn, header, payload: payload.to_vec() });
                Ok(())
            }
            Message::Probe(probe) => {
                // The neighbour does not read the source port of any lane but the main one.
                let back = if probe.lane == Lane::MAIN { Some(arrival) } else { None };
                match probe.answer() {
                    Some(answer) => self.answer(conn, back, &answer.emit(), forwarding),
                    None => self.shared.report(Report::Probed { conn, answer: probe }),
                }
                Ok(())
            }
        }
    }

    /// Handles a piece of a packet, and the packet's contents once it is complete.
    fn handle_piece(
        &mut self,
        incoming: &mut Incoming,
        piece: Piece,
        bytes: &[u8],
        ecn: Ecn,
        forwarding: &Forwarding,
        now: Instant,
    ) -> Result<(), DropReason> {
        let peer = incoming.receiver.peer;
        let Some(message) = incoming.push(piece, bytes, now)? else {
            return Ok(());
        };
        if let Piece::Parity(_) = piece {
            add(&self.shared.counters.own().pieces_repaired, 1);
        }
        check_established(forwarding, peer)?;
        self.delivery.message(parse(message)?, ecn, peer, forwarding)
    }

    /// Sends a reply on the path of `arrival` or, if that is `None`, on the path that frames take. Sends nothing if the
    /// connection has no send key yet, in which case the peer retries.
    fn answer(&self, conn: ConnId, arrival: Option<Arrival<'_>>, answer: &[u8], forwarding: &Forwarding) {
        if let Some(egress) = forwarding.sessions.get(&conn) {
            let back = arrival.map(Arrival::reply_transport);
            self.shared.send_short(&egress.session, back.as_ref().unwrap_or(&egress.transport), answer);
        }
    }
}

fn parse(message: &[u8]) -> Result<Message<'_>, DropReason> {
    Message::parse(message).map_err(|_| DropReason::MalformedPacket)
}

/// Counts and reports a session's incomplete packets; the neighbour then adds parity or sends frames one by one.
fn handle_losses(shared: &Shared, incoming: &mut Incoming, forwarding: &Forwarding, now: Instant) {
    let Some(lost) = incoming.take_lost(now) else {
        return;
    };
    shared.counters.own().drop(DropReason::FragmentLost, lost.count);
    if !lost.report_loss {
        return;
    }
    if let Some(egress) = forwarding.sessions.get(&incoming.receiver.conn) {
        shared.send_short(&egress.session, &egress.transport, &LOSS_MESSAGE);
    }
}

/// Fails unless the connection to `peer` is established. Until then the two address rings may differ, so the peer's
/// frames are not accepted.
fn check_established(forwarding: &Forwarding, peer: PeerName) -> Result<(), DropReason> {
    if forwarding.neighbours.contains_key(&peer) { Ok(()) } else { Err(DropReason::NotReady) }
}
