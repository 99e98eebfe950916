//! Frames in and out of one peer: the crate `dataplane` and `src/daemon/forwarding.rs`, a call at a time.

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
use crate::underlay::End;
use crate::world::World;

pub(crate) struct Receiver {
    pub(crate) conn: ConnId,
    pub(crate) peer: PeerName,
    pub(crate) session: RecvSession,
    pub(crate) fragments: Option<Reassembly>,
    /// What the session was made from.
    pub(crate) suite: Suite,
    pub(crate) key: [u8; 32],
}

impl Receiver {
    /// The session as if nothing had been received.
    fn forgetful(&self) -> RecvSession {
        RecvSession::new(self.suite, &self.key)
    }
}

#[derive(Clone)]
pub(crate) struct Egress {
    pub(crate) peer: PeerName,
    session: Arc<SendSession>,
    via: Via,
    /// The longest datagram on that way.
    limit: usize,
}

/// A data stream if there is one, and else UDP.
fn via(stream: Option<ConnId>, remote: SocketAddr) -> Via {
    stream.map_or(Via::Udp(remote), Via::Stream)
}

/// What frames are forwarded by; replaced as a whole.
pub(crate) struct Forwarding {
    conflicts: Vec<IpAddr>,
    /// Addresses of ours that are being claimed anew.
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
    pub(crate) fn replace_forwarding(&mut self, n: usize) {
        let silenced = self.broken != Broken::LoudConflicts;
        let up = self.peers[n].up.as_mut().unwrap();
        up.stale = false;
        let links = up.router().own_links();
        let established = |peer| links.get(peer).is_some_and(|link| link.established);
        let sessions = up.sessions.values().filter(|s| established(&s.peer));
        let neighbours: BTreeMap<_, _> = sessions
            .map(|s| {
                let limit = if s.stream.is_some() { usize::MAX } else { s.limit.into() };
                let egress = Egress { peer: s.peer, session: s.send.clone(), via: via(s.stream, s.remote), limit };
                (s.peer, egress)
            })
            .collect();
        let routes = up.router().routes();
        let to = |peer: &PeerName| neighbours.get(peer).cloned();
        let next_hops = routes.unicast.iter();
        let next_hops = next_hops.filter_map(|(peer, via)| Some((*peer, to(via)?)));
        let flood = routes.flood().iter();
        let flood = flood.map(|(origin, via)| (*origin, via.iter().filter_map(to).collect()));
        let unsettled = up.ipam().iter().flat_map(Allocator::unsettled_list);
        let unsettled = unsettled.map(|u| u.addr);
        let conflicts = if silenced { up.status().conflicts() } else { Vec::new() };
        up.forwarding = Forwarding {
            conflicts,
            unsettled: unsettled.collect(),
            macs: up.mesh().macs().table().view(),
            owners: up.mesh().macs().owners().clone(),
            next_hops: next_hops.collect(),
            tunnels: up.router().tunnels().clone(),
            flood: flood.collect(),
            neighbours,
        };
        self.model.recheck = true;
    }

    /// A container of this host sends a frame.
    pub(crate) fn capture(&mut self, n: usize, bytes: &[u8]) -> Result<(), DropReason> {
        let us = self.peers[n].name;
        let frame = Frame::new_checked(bytes).unwrap();
        self.see(n, frame.src(), us);
        let network = Network::DEFAULT;
        let up = self.peers[n].up.as_ref().unwrap();
        match switch::decide_captured(&frame, network, &up.forwarding.view(us)) {
            Captured::Drop(reason) => Err(reason),
            Captured::Forward(destination) => {
                let header = UnicastHeader { hops: HOP_LIMIT, unfinished: false, network, source: us, destination };
                self.input(n, Input::Demand(destination));
                self.originate(n, header, bytes)
            }
            Captured::Flood => {
                let header = FloodHeader { hops: HOP_LIMIT, network, origin: us, number: up.numbers.next() };
                self.pass_on(n, header, bytes, None)
            }
        }
    }

    /// A datagram came over a data stream.
    pub(crate) fn receive_record(&mut self, (n, run, stream): End, from: SocketAddr, bytes: Vec<u8>) {
        if let Some(up) = self.peers[n].running(run) {
            assert!(up.streams.contains_key(&stream), "n{n} reads a record as control");
            self.sight("datagrams over TCP");
            self.receive(n, from, Some(stream), bytes);
            self.work(n);
        }
    }

    /// A datagram came in, by UDP or over this stream.
    pub(crate) fn receive(&mut self, n: usize, from: SocketAddr, stream: Option<ConnId>, mut bytes: Vec<u8>) {
        if self.peers[n].up.is_none() {
            return;
        }
        if let Err(reason) = self.open(n, from, stream, &mut bytes) {
            *self.model.drops.entry(reason.index()).or_default() += 1;
        }
    }

    fn open(&mut self, n: usize, from: SocketAddr, stream: Option<ConnId>, bytes: &mut [u8]) -> Result<(), DropReason> {
        let (now, broken) = (self.clock(n), self.broken);
        let up = self.peers[n].up.as_mut().unwrap();
        let header = Header::parse(bytes).map_err(|_| DropReason::MalformedPacket)?;
        let receiver = up.receivers.get_mut(&header.receiver);
        let receiver = receiver.ok_or(DropReason::UnknownReceiver)?;
        let mut forgetful = None;
        let session = match broken {
            Broken::NoReplayWindow => forgetful.insert(receiver.forgetful()),
            _ => &mut receiver.session,
        };
        let message = session.open(bytes)?;
        let (conn, peer) = (receiver.conn, receiver.peer);
        let message = Message::parse(message).map_err(|_| DropReason::MalformedPacket)?;
        match message {
            Message::Heartbeat(heartbeat) => {
                self.input(n, Input::Heartbeat(stream.unwrap_or(conn), from, heartbeat));
                if let Some(answer) = heartbeat.answer() {
                    self.send_short(n, conn, via(stream, from), &answer.emit());
                }
                Ok(())
            }
            Message::Probe(probe) => {
                match probe.answer() {
                    Some(answer) => self.send_short(n, conn, via(stream, from), &answer.emit()),
                    None => self.input(n, Input::Probed(conn, probe)),
                }
                Ok(())
            }
            Message::Segment(header, payload) => {
                self.sight("control in segments");
                self.input(n, Input::Segment(conn, header, payload.to_vec()));
                Ok(())
            }
            Message::Fragment(header, piece) => {
                let fragments = receiver.fragments.get_or_insert_with(|| Reassembly::new(now));
                let whole = fragments.push(header, piece, now).map_err(|_| DropReason::MalformedPacket)?;
                let Some(whole) = whole.map(|whole| whole.to_vec()) else {
                    return Ok(());
                };
                self.sight("frames in pieces");
                self.take_frame(n, peer, Message::parse(&whole).unwrap())
            }
            Message::Unicast(..) | Message::Tunnelled(..) | Message::Flood(..) => self.take_frame(n, peer, message),
            Message::SuperFrame(..) | Message::Loss => panic!("no container speaks TCP here"),
            Message::Bundle(_) => panic!("no frames come in bursts here"),
        }
    }

    /// A message with a frame came from a neighbour.
    fn take_frame(&mut self, n: usize, peer: PeerName, message: Message<'_>) -> Result<(), DropReason> {
        let (now, broken) = (self.clock(n), self.broken);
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
                up.forwarding.tunnels.check_bare(&header, peer)?;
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
                let way_back = up.forwarding.next_hops.get(&header.origin).map(|next| next.peer);
                match switch::decide_flood(&header, &frame, Arrival { from: peer, way_back }, &view, duplicates, now) {
                    Flooded::Drop(reason) => return Err(reason),
                    Flooded::Deliver => {}
                    Flooded::DeliverAndPassOn => {
                        let hops = header.hops.saturating_sub(1);
                        let onward = FloodHeader { hops, ..header };
                        // Nobody waits for it.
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
                self.sight("frames through tunnels");
                self.unicast(n, header, frame)
            }
        }
    }

    pub(crate) fn originate(&mut self, n: usize, header: UnicastHeader, frame: &[u8]) -> Result<(), DropReason> {
        let (forwarding, to) = (&self.peers[n].up().forwarding, header.destination);
        let is_relayed = forwarding.next_hops.get(&to).is_some_and(|next| next.peer != to);
        let sealer = if is_relayed { forwarding.tunnels.sealer(to)? } else { None };
        let Some(sealer) = sealer else {
            return self.forward(n, to, &header.emit(), frame);
        };
        let mut sealed = vec![0; frame.len() + TUNNEL_OVERHEAD];
        sealer.seal(&header, &mut sealed, |room| room.copy_from_slice(frame));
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
        let egress = self.peers[n].up().forwarding.next_hops.get(&to).cloned();
        let egress = egress.ok_or(DropReason::NoRoute)?;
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
        let flood = &self.peers[n].up().forwarding.flood;
        let along = flood.get(&header.origin).cloned();
        let along = along.ok_or(DropReason::NoRoute)?;
        for egress in along.iter().filter(|egress| Some(egress.peer) != from) {
            self.send_message(n, egress, &header.emit(), frame);
        }
        Ok(())
    }

    /// Sends a message with a frame, in pieces if it is too long for the path.
    fn send_message(&mut self, n: usize, egress: &Egress, header: &[u8], frame: &[u8]) {
        if header.len() + frame.len() + OVERHEAD <= egress.limit {
            return self.seal(n, &egress.session, egress.via, header, frame);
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
        self.see(n, mac, source);
        if self.model.theft.is_some() {
            self.check_delivery(n, bytes);
        } else {
            self.note_delivery(n, bytes);
        }
    }

    /// A frame came from there: learned if the table does not have it so.
    fn see(&mut self, n: usize, mac: MacAddr, at: PeerName) {
        let location = if at == self.peers[n].name { Location::Local } else { Location::Peer(at) };
        if self.peers[n].up().forwarding.macs.is_news(Network::DEFAULT, mac, location) {
            self.input(n, Input::Sighting((Network::DEFAULT, mac), location));
        }
    }
}
