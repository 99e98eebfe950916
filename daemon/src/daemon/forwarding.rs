//! The peer's side of the data plane: the keys of its connections, and the snapshot that frames are forwarded by.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use tracing::debug;
use weft_dataplane::{
    Activity, BigTcpDestinations, ByPeer, Counters, DataPlane, DataStream, Forwarding, Leftovers, PeerRoute, PerWorker,
    Receiver, Report, SequenceNumbers, Streams, Taps, Traffic, Transport,
};
use weft_linux::reconcile::Kernel;
use weft_linux::sockets::tap::{HEADER_LEN, Tap};
use weft_peer::{Input, Now, Peer};
use weft_router::frames::lanes;
use weft_router::frames::macs::bindings::BindingView;
use weft_router::frames::session::{RecvSession, SendSession};
use weft_router::{ConnId, Event, Via};
use weft_wire::lane::{Lane, Lanes};
use weft_wire::packet::ReceiverIndex;
use weft_wire::{Network, PeerName};

use super::outgoing::Outgoing;
use crate::handover::{HandedStream, Sending, Session, Sessions, Sockets};

/// The number of flooded frames between two reports of traffic, 100 a second, from which the bridges filter them.
const MANY_FLOODED_FRAMES: u64 = 50;

/// The data plane, with the sessions and traffic counters of each connection.
pub(crate) struct Forwarder {
    data: DataPlane,
    /// Keys to seal with towards each connection.
    outgoing: BTreeMap<ConnId, Outgoing>,
    /// The traffic on each connection, shared across its keys.
    activity: BTreeMap<ConnId, Arc<Activity>>,
    /// The traffic to each peer that is reached through another one; in a sparse mesh, to every peer.
    demand: BTreeMap<PeerName, Arc<Activity>>,
    /// The TAPs and data streams of the snapshot. Each map is replaced only when it changes.
    taps: Arc<Taps>,
    streams: Arc<Streams>,
    is_stale: bool,
    /// The number of flooded frames at the last report of traffic.
    flooded: u64,
}

impl Forwarder {
    pub(crate) fn new(data: DataPlane) -> Self {
        Self {
            data,
            outgoing: BTreeMap::new(),
            streams: Arc::default(),
            activity: BTreeMap::new(),
            demand: BTreeMap::new(),
            taps: Arc::default(),
            is_stale: true,
            flooded: 0,
        }
    }

    /// Starts the data plane, with a predecessor's sessions if there are any.
    pub(crate) fn start(&mut self, sessions: Sessions, sockets: &Sockets, peer: &Peer, kernel: &Kernel) {
        peer.mesh().router().tunnels().resume(&sessions.tunnels);
        for sending in sessions.sending {
            self.resume(sending);
        }
        for HandedStream { id, conn, unsent, unread } in sessions.streams {
            let leftovers = Leftovers { unsent: unsent.0.to_vec(), unread: unread.0.to_vec() };
            if let Some(socket) = sockets.take(&format!("stream {id}")) {
                // The caller reports the streams that are missing.
                let _ = self.install_stream(id, conn, socket, leftovers);
            }
        }
        for Session { conn, peer, receiver, state } in sessions.receiving {
            if let Some(session) = RecvSession::resume(&state) {
                self.install_receive(conn, peer, receiver, session);
            }
        }
        self.refresh(peer, kernel);
        self.data.start(SequenceNumbers { flood: sessions.next_flood, split: sessions.next_split });
    }

    fn resume(&mut self, sending: Sending) {
        let Session { conn, peer, receiver, state } = sending.session;
        let further = Lanes::ALL_BUT_MAIN.iter().map(|lane| receiver.on(lane)).zip(&sending.lanes);
        let all = [(receiver, &state)].into_iter().chain(further);
        let sessions = all.map_while(|(receiver, state)| SendSession::resume(receiver, state));
        let outgoing = Outgoing {
            peer,
            sessions: sessions.map(Arc::new).collect(),
            remote: sending.remote,
            limit: sending.limit,
            open: sending.open,
            stream: sending.stream,
        };
        self.outgoing.insert(conn, outgoing);
        self.data.set_source_for(sending.remote, sending.source);
    }

    /// Stops the data plane, and returns its sessions for the successor.
    pub(super) fn hand_over(&mut self, peer: &Peer) -> Sessions {
        let numbers = self.data.halt();
        let sending = self.outgoing.iter().filter_map(|(&conn, outgoing)| {
            let mut sessions = outgoing.sessions.iter().map(|session| session.hand_over());
            let (receiver, state) = sessions.next()?;
            Some(Sending {
                session: Session { conn, peer: outgoing.peer, receiver, state },
                remote: outgoing.remote,
                source: self.data.source_for(outgoing.remote),
                limit: outgoing.limit,
                lanes: sessions.map(|(_, state)| state).collect(),
                open: outgoing.open,
                stream: outgoing.stream,
            })
        });
        let streams = self.streams.values().map(|stream| {
            let Leftovers { unsent, unread } = stream.take_leftovers();
            HandedStream { id: stream.id, conn: stream.conn, unsent: unsent.into(), unread: unread.into() }
        });
        Sessions {
            next_flood: numbers.flood,
            next_split: numbers.split,
            sending: sending.collect(),
            streams: streams.collect(),
            tunnels: peer.mesh().router().tunnels().hand_over(),
            receiving: self.data.map_receivers(|receiver, Receiver { conn, peer, session, .. }| Session {
                conn: *conn,
                peer: *peer,
                receiver,
                state: session.hand_over(),
            }),
        }
    }

    /// Returns the default network's TAP.
    pub(super) fn tap(&self) -> Arc<Tap> {
        self.data.tap().clone()
    }

    /// Writes a frame to the TAP of a network, if this host has it.
    pub(super) fn deliver(&self, network: Network, frame: &[u8]) {
        let tap = if network == Network::DEFAULT { Some(self.data.tap()) } else { self.taps.get(&network) };
        if let Some(Err(error)) = tap.map(|tap| tap.send(&[0; HEADER_LEN], frame)) {
            debug!(%error, "a frame of the router's own is not delivered");
        }
    }

    /// Returns the socket of a data stream.
    pub(super) fn stream(&self, id: ConnId) -> Option<BorrowedFd<'_>> {
        self.streams.get(&id).map(|stream| stream.as_fd())
    }

    /// Takes over a TCP connection as a data stream for the frames of `conn`.
    pub(super) fn install_stream(
        &mut self,
        id: ConnId,
        conn: ConnId,
        socket: TcpStream,
        leftovers: Leftovers,
    ) -> io::Result<()> {
        let stream = DataStream::new(id, conn, socket, leftovers)?;
        Arc::make_mut(&mut self.streams).insert(id, Arc::new(stream));
        self.is_stale = true;
        Ok(())
    }

    /// Closes the data stream with this number, if there is one.
    pub(super) fn close_stream(&mut self, id: ConnId) {
        if let Some(stream) = self.streams.get(&id) {
            stream.close();
            Arc::make_mut(&mut self.streams).remove(&id);
            self.is_stale = true;
        }
    }

    fn transport(&self, via: Via) -> Option<Transport> {
        match via {
            Via::Udp(to) => Some(Transport::Udp(Lane::MAIN, to)),
            Via::Stream(id) => self.streams.get(&id).cloned().map(Transport::Tcp),
        }
    }

    /// Returns a connection's sending side for modification, and marks the snapshot as out of date.
    fn outgoing_mut(&mut self, conn: ConnId) -> Option<&mut Outgoing> {
        self.is_stale = true;
        self.outgoing.get_mut(&conn)
    }

    fn install_receive(&mut self, conn: ConnId, peer: PeerName, index: ReceiverIndex, session: RecvSession) {
        let activity = self.activity.entry(conn).or_default().clone();
        self.data.install(index, Receiver { conn, peer, session, activity });
    }

    pub(super) fn counters(&self) -> &PerWorker<Counters> {
        self.data.counters()
    }

    /// Returns the traffic totals of each connection, with its peer.
    pub(super) fn totals(&self) -> impl Iterator<Item = (PeerName, Traffic)> {
        self.outgoing.iter().filter_map(|(conn, outgoing)| Some((outgoing.peer, self.activity.get(conn)?.traffic())))
    }

    /// Carries out a router's event. Returns the resulting input for the peer, if any.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other events concern the peer or TCP")]
    pub(super) fn execute(&mut self, event: Event) -> Option<Input> {
        match event {
            Event::InstallSend { conn, peer, key, remote, limit, has_lanes } => {
                let keys = lanes::keys(key, has_lanes).into_iter();
                let sessions = keys.map(|key| SendSession::new(key.suite, &key.key, key.receiver));
                let before = self.outgoing_mut(conn).map(|old| (old.open, old.stream));
                let (open, stream) = before.unwrap_or_default();
                let sessions = sessions.map(Arc::new).collect();
                let limit = limit.into();
                self.outgoing.insert(conn, Outgoing { peer, sessions, remote, limit, open, stream });
            }
            Event::InstallReceive { conn, peer, key, has_lanes } => {
                for key in lanes::keys(key, has_lanes) {
                    self.install_receive(conn, peer, key.receiver, RecvSession::new(key.suite, &key.key));
                }
            }
            Event::RetireReceive { receiver } => self.data.retire(receiver),
            Event::Remote { conn, addr, .. } => self.outgoing_mut(conn)?.remote = addr,
            Event::Lanes { conn, open } => self.outgoing_mut(conn)?.open = open,
            Event::Transport { conn, stream, .. } => self.outgoing_mut(conn)?.stream = stream,
            Event::Limit { conn, peer, limit } => {
                debug!(%peer, limit, "the path MTU to a peer has changed");
                self.outgoing_mut(conn)?.limit = limit.into();
            }
            Event::SendHeartbeat { conn, via, heartbeat } => {
                let session = self.outgoing.get(&conn)?.session(Lane::MAIN)?;
                self.data.send_heartbeat(session, &self.transport(via)?, heartbeat);
            }
            Event::SendSegment { conn, header, payload } => {
                let outgoing = self.outgoing.get(&conn)?;
                let via = outgoing.stream.map_or(Via::Udp(outgoing.remote), Via::Stream);
                self.data.send_segment(outgoing.session(Lane::MAIN)?, &self.transport(via)?, header, &payload);
            }
            Event::SendProbe { conn, to, probe } => {
                let outgoing = self.outgoing.get(&conn)?;
                let is_sent = self.data.send_probe(outgoing.session(probe.lane)?, to, probe);
                if !is_sent && to == outgoing.remote {
                    return Some(Input::TooLong(conn, probe.size));
                }
            }
            Event::Uninstall { conn } => {
                self.outgoing.remove(&conn);
                self.activity.remove(&conn);
                self.data.uninstall(conn);
                self.is_stale = true;
            }
            _ => {}
        }
        None
    }

    /// Passes a data-plane thread's report on to the peer.
    pub(super) fn handle_report(&self, report: Report, peer: &mut Peer, kernel: &Kernel, now: Now) {
        match report {
            Report::Membership(mac) => kernel.read_groups_of(mac),
            Report::Heartbeat { conn, from, heartbeat } => peer.handle(Input::Heartbeat(conn, from, heartbeat), now),
            Report::Segment { conn, header, payload } => peer.handle(Input::Segment(conn, header, payload), now),
            Report::Probed { conn, answer } => peer.handle(Input::Probed(conn, answer), now),
            Report::TooLong { conn, size } => {
                peer.handle(Input::TooLong(conn, u16::try_from(size).unwrap_or(u16::MAX)), now)
            }
            Report::Closed { stream, error } => peer.handle(Input::Closed(stream, error.to_string()), now),
            Report::RekeyDue { conn } => peer.handle(Input::RekeyDue(conn), now),
            Report::Seen(sighting) => {
                peer.handle(Input::Sighting((sighting.network, sighting.mac), sighting.at), now);
                self.data.mark_handled(&sighting);
            }
        }
    }

    /// Returns the traffic of each connection since the last call, and the peers that frames were sent to.
    pub(super) fn traffic(&self) -> Vec<Input> {
        let traffic = self.activity.iter().filter_map(|(conn, activity)| Some(Input::Traffic(*conn, activity.take()?)));
        let demand = self.demand.iter().filter_map(|(peer, activity)| activity.take().map(|_| Input::Demand(*peer)));
        traffic.chain(demand).collect()
    }

    /// Tells the data plane and the kernel of this host's load. Call it with each report of [`Self::traffic`].
    pub(super) fn apply_load(&mut self, peer: &Peer, kernel: &Kernel, now: Now) {
        self.data.set_loaded(peer.mesh().router().is_loaded(now.instant));
        self.data.age_group_rates();
        let flooded = self.counters().total(|counters| &counters.frames_flooded);
        if flooded - std::mem::replace(&mut self.flooded, flooded) >= MANY_FLOODED_FRAMES {
            kernel.filter_floods();
        }
    }

    /// Marks the snapshot as out of date, after the peer's routes, MACs or addresses have changed.
    pub(super) fn invalidate(&mut self) {
        self.is_stale = true;
    }

    /// Replaces the snapshot if it is out of date. Only established neighbours take or get frames.
    pub(super) fn refresh(&mut self, peer: &Peer, kernel: &Kernel) {
        if !std::mem::take(&mut self.is_stale) {
            return;
        }
        let router = peer.mesh().router();
        let macs = peer.mesh().macs();
        let config = peer.config();
        let links = router.own_links();
        let routes = router.routes();

        let mut sessions = HashMap::new();
        let mut neighbours = ByPeer::default();
        for (&conn, outgoing) in &self.outgoing {
            let activity = self.activity.entry(conn).or_default();
            let Some(egress) = outgoing.egress(conn, activity, &self.streams).map(Arc::new) else {
                continue;
            };
            if links.get(&egress.peer).is_some_and(|link| link.established) {
                neighbours.insert(egress.peer, egress.clone());
            }
            sessions.insert(conn, egress);
        }

        let watched = routes.unicast.iter().filter(|(peer, via)| router.is_sparse() || peer != via);
        self.demand = watched.map(|(peer, _)| (*peer, self.demand.get(peer).cloned().unwrap_or_default())).collect();
        let peer_routes = routes
            .unicast
            .iter()
            .filter_map(|(peer, via)| {
                Some((
                    *peer,
                    PeerRoute { egress: neighbours.get(via)?.clone(), demand: self.demand.get(peer).cloned() },
                ))
            })
            .collect();
        let flood = routes
            .flood()
            .iter()
            .map(|(origin, via)| (*origin, via.iter().filter_map(|peer| neighbours.get(peer).cloned()).collect()))
            .collect();

        self.refresh_taps(peer, kernel);
        self.data.set_forwarding(Forwarding {
            us: config.name,
            dns: dns_address(config),
            conflicts: peer.status().conflicts(),
            macs: macs.table().view(),
            owners: macs.owners().clone(),
            bindings: if config.mesh.arp_answers { macs.bindings().view() } else { BindingView::default() },
            peer_routes,
            tunnels: router.tunnels().clone(),
            flood,
            network_hops: peer.status().network_hops(),
            group_hops: peer.mesh().group_hops(),
            barred: peer.mesh().links().barred_addresses().to_vec(),
            neighbours,
            sessions,
            taps: self.taps.clone(),
            streams: self.streams.clone(),
            big_tcp: big_tcp_destinations(peer),
        });
    }

    fn refresh_taps(&mut self, peer: &Peer, kernel: &Kernel) {
        let mut all = kernel.taps();
        let taps: Taps =
            peer.status().local_networks().filter_map(|(key, number, _)| Some((number, all.remove(key)?))).collect();
        let are_all_known =
            taps.iter().all(|(number, tap)| self.taps.get(number).is_some_and(|known| Arc::ptr_eq(known, tap)));
        if taps.len() != self.taps.len() || !are_all_known {
            self.taps = Arc::new(taps);
        }
    }
}

/// Returns the resolver's address. ARP packets about it must not cross hosts, because every bridge has it.
pub(crate) fn dns_address(config: &weft_peer::Config) -> Ipv4Addr {
    config.dns.as_ref().map_or(Ipv4Addr::UNSPECIFIED, |dns| *dns.listen.ip())
}

/// Returns the IPv4 addresses of local containers whose ports allow BIG TCP.
fn big_tcp_destinations(peer: &Peer) -> BigTcpDestinations {
    let mut destinations = BigTcpDestinations::default();
    for ((network, mac), addresses) in peer.status().big_tcp_interfaces() {
        destinations.extend(addresses.iter().filter_map(|addr| match addr {
            IpAddr::V4(addr) => Some((network, mac, *addr)),
            IpAddr::V6(_) => None,
        }));
    }
    destinations
}
