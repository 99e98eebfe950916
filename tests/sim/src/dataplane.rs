//! Frames in and out of one peer: the crate `dataplane` and `daemon/src/daemon/forwarding.rs`, a call at a time.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use weft_ipam::{Addr, Allocator};
use weft_peer::Input;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::flood::DuplicateFilter;
use weft_router::frames::fragment::{Reassembly, Split};
use weft_router::frames::macs::owners::Owners;
use weft_router::frames::macs::table::{Location, MacView};
use weft_router::frames::session::{RecvSession, SendSession};
use weft_router::frames::sources::Arrival;
use weft_router::frames::switch::{self, Captured, Flooded, Received, View};
use weft_router::frames::tunnels::{TUNNEL_OVERHEAD, Tunnels};
use weft_router::{ConnId, Via};
use weft_wire::control::Suite;
use weft_wire::message::{
    FRAGMENT_LEN, FloodHeader, HOP_LIMIT, Message, Probe, SegmentHeader, UNICAST_LEN, UnicastHeader,
};
use weft_wire::packet::{HEADER_LEN, Header, OVERHEAD, TAG_LEN};
use weft_wire::{Frame, MacAddr, Network, PeerName};

use crate::broken::Broken;
use crate::peer::DNS;
use crate::underlay::PipeEnd;
use crate::world::World;

/// The receiving side of a link, for one key.
pub(crate) struct Receiver {
    pub(crate) conn: ConnId,
    pub(crate) peer: PeerName,
    pub(crate) session: RecvSession,
    pub(crate) fragments: Option<Reassembly>,
    /// The cipher suite and key of the session, from which a fresh copy can be created.
    pub(crate) suite: Suite,
    pub(crate) key: [u8; 32],
}

impl Receiver {
    /// Returns a copy of the session with an empty replay window.
    fn forgetful(&self) -> RecvSession {
        RecvSession::new(self.suite, &self.key)
    }
}

/// The session and path by which frames are sent to one neighbour.
#[derive(Clone)]
pub(crate) struct Egress {
    pub(crate) peer: PeerName,
    session: Arc<SendSession>,
    via: Via,
    /// The longest datagram that the path carries.
    limit: usize,
}

/// Returns the transport to a neighbour: the data stream if there is one, and otherwise UDP.
fn via(stream: Option<ConnId>, remote: SocketAddr) -> Via {
    stream.map_or(Via::Udp(remote), Via::Stream)
}

/// A peer's forwarding tables, which are replaced as a whole.
pub(crate) struct Forwarding {
    conflicts: Vec<IpAddr>,
    /// The local addresses that are being claimed again.
    pub(crate) unsettled: Vec<Addr>,
    macs: MacView,
    owners: Owners,
    next_hops: BTreeMap<PeerName, Egress>,
    tunnels: Tunnels,
    flood: BTreeMap<PeerName, Vec<Egress>>,
    pub(crate) neighbours: BTreeMap<PeerName, Egress>,
}

impl Forwarding {
    pub(crate) fn empty(macs: MacView) -> Self {
        Self {
            conflicts: Vec::new(),
            unsettled: Vec::new(),
            macs,
            owners: Owners::default(),
            next_hops: BTreeMap::new(),
            tunnels: Tunnels::default(),
            flood: BTreeMap::new(),
            neighbours: BTreeMap::new(),
        }
    }

    fn view(&self, us: PeerName) -> View<'_> {
        View { us, macs: &self.macs, owners: &self.owners, dns: DNS, conflicts: &self.conflicts }
    }
}

impl World {
    /// Rebuilds a peer's forwarding tables from its links, routes and MACs.
    pub(crate) fn replace_forwarding(&mut self, n: usize) {
        let silenced = self.broken != Broken::LoudConflicts;
        let up = self.peers[n].up.as_mut().unwrap();
        up.stale = false;
        let links = up.router().own_links();
        let mut neighbours = BTreeMap::new();
        for session in up.sessions.values() {
            if links.get(&session.peer).is_some_and(|link| link.established) {
                let egress = Egress {
                    peer: session.peer,
                    session: session.send.clone(),
                    via: via(session.stream, session.remote),
                    limit: if session.stream.is_some() { usize::MAX } else { session.limit.into() },
                };
                neighbours.insert(session.peer, egress);
            }
        }

        let routes = up.router().routes();
        let next_hops =
            routes.unicast.iter().filter_map(|(peer, hop)| Some((*peer, neighbours.get(hop)?.clone()))).collect();
        let flood = routes
            .flood()
            .iter()
            .map(|(origin, hops)| (*origin, hops.iter().filter_map(|hop| neighbours.get(hop).cloned()).collect()))
            .collect();
        up.forwarding = Forwarding {
            conflicts: if silenced { up.status().conflicts() } else { Vec::new() },
            unsettled: up.ipam().iter().flat_map(Allocator::unsettled_addresses).map(|claim| claim.addr).collect(),
            macs: up.mesh().macs().table().view(),
            owners: up.mesh().macs().owners().clone(),
            next_hops,
            tunnels: up.router().tunnels().clone(),
            flood,
            neighbours,
        };
        self.model.recheck = true;
    }

    /// Forwards or floods a frame that a container of this host has sent.
    pub(crate) fn capture(&mut self, n: usize, bytes: &[u8]) -> Result<(), DropReason> {
        let us = self.peers[n].name;
        let frame = Frame::new_checked(bytes).unwrap();
        self.learn_mac(n, frame.src(), us);
        let network = Network::DEFAULT;
        let up = self.peers[n].up.as_ref().unwrap();
        match switch::decide_captured(&frame, network, &up.forwarding.view(us)) {
            Captured::Drop(reason) => Err(reason),
            Captured::Forward(destination) => {
                let header = UnicastHeader { hops: HOP_LIMIT, unfinished: false, network, source: us, destination };
                self.handle_input(n, Input::Demand(destination));
                self.originate(n, header, bytes)
            }
            Captured::Flood => {
                let header = FloodHeader { hops: HOP_LIMIT, network, origin: us, number: up.numbers.next() };
                self.pass_on(n, header, bytes, None)
            }
        }
    }

    /// Handles a datagram that has arrived over a data stream.
    pub(crate) fn receive_record(&mut self, (n, run, stream): PipeEnd, from: SocketAddr, bytes: Vec<u8>) {
        if let Some(up) = self.peers[n].running(run) {
            assert!(up.streams.contains_key(&stream), "n{n} reads a record as control");
            self.count_event("datagrams over TCP");
            self.receive(n, from, Some(stream), bytes);
            self.run_effects(n);
        }
    }

    /// Handles a datagram that has arrived by UDP or over `stream`, and counts it if it is dropped.
    pub(crate) fn receive(&mut self, n: usize, from: SocketAddr, stream: Option<ConnId>, mut bytes: Vec<u8>) {
        if self.peers[n].up.is_none() {
            return;
        }
        if let Err(reason) = self.open(n, from, stream, &mut bytes) {
            *self.model.drops.entry(reason.index()).or_default() += 1;
        }
    }

    fn open(&mut self, n: usize, from: SocketAddr, stream: Option<ConnId>, bytes: &mut [u8]) -> Result<(), DropReason> {
        let now = self.clock(n);
        let broken = self.broken;
        let up = self.peers[n].up.as_mut().unwrap();
        let header = Header::parse(bytes).map_err(|_| DropReason::MalformedPacket)?;
        let receiver = up.receivers.get_mut(&header.receiver).ok_or(DropReason::UnknownReceiver)?;
        let mut forgetful = None;
        let session = match broken {
            Broken::NoReplayWindow => forgetful.insert(receiver.forgetful()),
            _ => &mut receiver.session,
        };
        let message = session.open(bytes)?;
        let conn = receiver.conn;
        let peer = receiver.peer;
        let message = Message::parse(message).map_err(|_| DropReason::MalformedPacket)?;

        match message {
            Message::Heartbeat(heartbeat) => {
                self.handle_input(n, Input::Heartbeat(stream.unwrap_or(conn), from, heartbeat));
                if let Some(mut answer) = heartbeat.answer() {
                    answer.loaded = self.peers[n].up().router().is_loaded(now);
                    self.send_short(n, conn, via(stream, from), &answer.emit());
                }
                Ok(())
            }
            Message::Probe(probe) => {
                match probe.answer() {
                    Some(answer) => self.send_short(n, conn, via(stream, from), &answer.emit()),
                    None => self.handle_input(n, Input::Probed(conn, probe)),
                }
                Ok(())
            }
            Message::Segment(header, payload) => {
                self.count_event("control in segments");
                self.handle_input(n, Input::Segment(conn, header, payload.to_vec()));
                Ok(())
            }
            Message::Fragment(header, piece) => {
                let fragments = receiver.fragments.get_or_insert_with(|| Reassembly::new(now));
                let whole = fragments.push(header, piece, now).map_err(|_| DropReason::MalformedPacket)?;
                let Some(whole) = whole.map(|whole| whole.to_vec()) else {
                    return Ok(());
                };
                self.count_event("frames in pieces");
                self.take_frame(n, peer, Message::parse(&whole).unwrap())
            }
            Message::Unicast(..) | Message::Tunnelled(..) | Message::Flood(..) => self.take_frame(n, peer, message),
            Message::SuperFrame(..) | Message::Loss => panic!("no container speaks TCP here"),
            Message::Bundle(_) => panic!("no frames come in bursts here"),
        }
    }

    /// Handles a neighbour's message that contains a frame.
    fn take_frame(&mut self, n: usize, peer: PeerName, message: Message<'_>) -> Result<(), DropReason> {
        let now = self.clock(n);
        let broken = self.broken;
        let us = self.peers[n].name;
        let up = self.peers[n].up.as_mut().unwrap();
        if !up.forwarding.neighbours.contains_key(&peer) {
            return Err(DropReason::NotReady);
        }
        match message {
            Message::Heartbeat(_)
            | Message::Probe(_)
            | Message::Segment(..)
            | Message::Fragment(..)
            | Message::SuperFrame(..)
            | Message::Bundle(_)
            | Message::Loss => panic!("{message:?} has no frame"),
            Message::Unicast(header, bytes) => {
                up.forwarding.tunnels.check_untunnelled(&header, peer)?;
                self.unicast(n, header, bytes)
            }
            Message::Tunnelled(header, sealed) => self.tunnelled(n, header, sealed),
            Message::Flood(header, bytes) => {
                let frame = Frame::new_checked(bytes).map_err(|_| DropReason::MalformedFrame)?;
                let mut forgetful = DuplicateFilter::default();
                let duplicates = match broken {
                    Broken::NoDuplicateFilter => &mut forgetful,
                    _ => &mut up.duplicates,
                };
                let view = up.forwarding.view(us);
                let next_hop_to_origin = up.forwarding.next_hops.get(&header.origin).map(|next| next.peer);
                match switch::decide_flood(
                    &header,
                    &frame,
                    Arrival { from: peer, next_hop_to_origin },
                    &view,
                    duplicates,
                    now,
                ) {
                    Flooded::Drop(reason) => return Err(reason),
                    Flooded::Deliver => {}
                    Flooded::DeliverAndPassOn => {
                        let hops = header.hops.saturating_sub(1);
                        let onward = FloodHeader { hops, ..header };
                        // The local delivery does not depend on whether the flood can be passed on.
                        let _ = self.pass_on(n, onward, bytes, Some(peer));
                    }
                }
                self.inject(n, bytes, header.origin);
                Ok(())
            }
        }
    }

    fn unicast(&mut self, n: usize, header: UnicastHeader, bytes: &[u8]) -> Result<(), DropReason> {
        let us = self.peers[n].name;
        let frame = Frame::new_checked(bytes).map_err(|_| DropReason::MalformedFrame)?;
        let forwarding = &self.peers[n].up().forwarding;
        match switch::decide_unicast(&header, &frame, &forwarding.view(us)) {
            Received::Drop(reason) => return Err(reason),
            Received::Deliver => self.inject(n, bytes, header.source),
            Received::Relay => return self.relay(n, header, UnicastHeader::emit, bytes),
        }
        Ok(())
    }

    fn tunnelled(&mut self, n: usize, header: UnicastHeader, sealed: &[u8]) -> Result<(), DropReason> {
        match switch::decide_route(&header, self.peers[n].name) {
            Received::Drop(reason) => Err(reason),
            Received::Relay => self.relay(n, header, UnicastHeader::emit_tunnelled, sealed),
            Received::Deliver => {
                let mut sealed = sealed.to_vec();
                let frame = self.peers[n].up().forwarding.tunnels.open(&header, &mut sealed)?;
                self.count_event("frames through tunnels");
                self.unicast(n, header, frame)
            }
        }
    }

    /// Sends a frame towards its destination, sealed end to end if it is relayed and a tunnel exists.
    pub(crate) fn originate(&mut self, n: usize, header: UnicastHeader, frame: &[u8]) -> Result<(), DropReason> {
        let forwarding = &self.peers[n].up().forwarding;
        let to = header.destination;
        let is_relayed = forwarding.next_hops.get(&to).is_some_and(|next| next.peer != to);
        let sealer = if is_relayed { forwarding.tunnels.sealer(to)? } else { None };
        let Some(sealer) = sealer else {
            return self.forward(n, to, &header.emit(), frame);
        };
        let mut sealed = vec![0; frame.len() + TUNNEL_OVERHEAD];
        sealer.seal(&header, &mut sealed, |buffer| buffer.copy_from_slice(frame));
        self.forward(n, to, &header.emit_tunnelled(), &sealed)
    }

    fn relay(
        &mut self,
        n: usize,
        header: UnicastHeader,
        emit: fn(UnicastHeader) -> [u8; UNICAST_LEN],
        rest: &[u8],
    ) -> Result<(), DropReason> {
        let hops = header.hops.saturating_sub(1);
        self.model.relayed += 1;
        self.forward(n, header.destination, &emit(UnicastHeader { hops, ..header }), rest)
    }

    pub(crate) fn forward(&mut self, n: usize, to: PeerName, header: &[u8], rest: &[u8]) -> Result<(), DropReason> {
        let egress = self.peers[n].up().forwarding.next_hops.get(&to).cloned().ok_or(DropReason::NoRoute)?;
        self.send_message(n, &egress, header, rest);
        Ok(())
    }

    fn pass_on(
        &mut self,
        n: usize,
        header: FloodHeader,
        frame: &[u8],
        from: Option<PeerName>,
    ) -> Result<(), DropReason> {
        let branches = self.peers[n].up().forwarding.flood.get(&header.origin).cloned().ok_or(DropReason::NoRoute)?;
        for egress in branches.iter().filter(|egress| Some(egress.peer) != from) {
            self.send_message(n, egress, &header.emit(), frame);
        }
        Ok(())
    }

    /// Sends a message with a frame, in fragments if it is too long for the path.
    fn send_message(&mut self, n: usize, egress: &Egress, header: &[u8], frame: &[u8]) {
        if header.len() + frame.len() + OVERHEAD <= egress.limit {
            self.seal(n, &egress.session, egress.via, header, frame);
            return;
        }
        let message = [header, frame].concat();
        let split = Split::new(message.len(), egress.limit - OVERHEAD - FRAGMENT_LEN).unwrap();
        self.up(n).splits += 1;
        for (header, range) in split.pieces(self.up(n).splits) {
            self.seal(n, &egress.session, egress.via, &header.emit(), &message[range]);
        }
    }

    pub(crate) fn send_segment(&mut self, n: usize, conn: ConnId, header: SegmentHeader, payload: &[u8]) {
        if let Some(session) = self.peers[n].up().sessions.get(&conn) {
            self.send_short(n, conn, via(session.stream, session.remote), &[&header.emit(), payload].concat());
        }
    }

    pub(crate) fn send_probe(&mut self, n: usize, conn: ConnId, to: SocketAddr, probe: Probe) {
        let mut message = probe.emit().to_vec();
        message.resize(usize::from(probe.size) - OVERHEAD, 0);
        self.send_short(n, conn, Via::Udp(to), &message);
    }

    /// Sends a message that needs no splitting.
    pub(crate) fn send_short(&mut self, n: usize, conn: ConnId, to: Via, message: &[u8]) {
        if let Some(session) = self.peers[n].up().sessions.get(&conn) {
            let send = session.send.clone();
            self.seal(n, &send, to, message, &[]);
        }
    }

    fn seal(&mut self, n: usize, session: &SendSession, to: Via, header: &[u8], rest: &[u8]) {
        let mut datagram = vec![0; HEADER_LEN];
        datagram.extend_from_slice(header);
        datagram.extend_from_slice(rest);
        datagram.extend([0; TAG_LEN]);
        session.seal(&mut datagram).unwrap();
        let Header { receiver, counter } = Header::parse(&datagram).unwrap();
        let last = self.model.counters.insert((n, receiver), counter.0);
        assert!(last < Some(counter.0), "n{n} has used a nonce twice");
        match to {
            Via::Udp(to) => self.send_datagram(n, to, &datagram),
            Via::Stream(stream) => self.send_record(self.end(n, stream), datagram),
        }
    }

    fn inject(&mut self, n: usize, bytes: &[u8], source: PeerName) {
        let mac = Frame::new_checked(bytes).unwrap().src();
        self.learn_mac(n, mac, source);
        if self.model.theft.is_some() {
            self.check_delivery(n, bytes);
        } else {
            self.record_delivery(n, bytes);
        }
    }

    /// Reports to a peer that a MAC was seen at the peer `at`, unless its table already says so.
    fn learn_mac(&mut self, n: usize, mac: MacAddr, at: PeerName) {
        let location = if at == self.peers[n].name { Location::Local } else { Location::Peer(at) };
        if self.peers[n].up().forwarding.macs.needs_learning(Network::DEFAULT, mac, location) {
            self.handle_input(n, Input::Sighting((Network::DEFAULT, mac), location));
        }
    }
}
