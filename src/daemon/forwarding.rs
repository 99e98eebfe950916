//! The peer's side of the data plane: the keys of its connections, and the snapshot that frames are forwarded by.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use tracing::debug;
use weft_dataplane::{
    Activity, ByPeer, Counters, DataPlane, Destinations, Egress, Forwarding, GotResponse, Numbers,
    PeerRoute, Receiver, Report, Taps, Traffic,
};
use weft_linux::reconcile::Kernel;
use weft_linux::tap::Tap;
use weft_peer::{Input, Now, Peer};
use weft_router::frames::macs::bindings::BindingView;
use weft_router::frames::session::{RecvSession, SendSession};
use weft_router::{ConnId, Event};
use weft_wire::PeerName;
use weft_wire::packet::ReceiverIndex;

use crate::handover::{Sending, Session, Sessions};

/// The data plane, and what it has for each connection.
pub(crate) struct Forwarder {
    data: DataPlane,
    /// Keys to seal with towards each connection.
    sessions: BTreeMap<ConnId, Egress>,
    /// The traffic on each connection, shared across its keys.
    activity: BTreeMap<ConnId, Arc<Activity>>,
    /// What is sent to each peer, in a sparse mesh.
    demand: BTreeMap<PeerName, Arc<Activity>>,
    /// Replaced only when they change.
    taps: Arc<Taps>,
    is_stale: bool,
}

impl Forwarder {
    pub(crate) fn new(data: DataPlane) -> Self {
        Self {
            data,
            sessions: BTreeMap::new(),
            activity: BTreeMap::new(),
            demand: BTreeMap::new(),
            taps: Arc::default(),
            is_stale: true,
        }
    }

    /// Starts the data plane, with a predecessor's sessions if there are any.
    pub(crate) fn start(&mut self, sessions: Sessions, peer: &Peer, kernel: &Kernel) {
        for Sending {
            session,
            remote,
            source,
            limit,
            joins,
        } in sessions.sending
        {
            let Session {
                conn,
                peer,
                receiver,
                state,
            } = session;
            if let Some(session) = SendSession::resume(receiver, &state).map(Arc::new) {
                let activity = self.activity.entry(conn).or_default().clone();
                self.sessions.insert(
                    conn,
                    Egress {
                        conn,
                        peer,
                        session,
                        remote,
                        limit,
                        joins,
                        activity,
                    },
                );
                self.data.set_source_for(remote, source);
            }
        }
        for Session {
            conn,
            peer,
            receiver,
            state,
        } in sessions.receiving
        {
            if let Some(session) = RecvSession::resume(&state) {
                self.install_receive(conn, peer, receiver, session);
            }
        }
        self.refresh(peer, kernel);
        self.data.start(Numbers {
            flood: sessions.next_flood,
            split: sessions.next_split,
        });
    }

    /// Ends the data plane, and gives its sessions away.
    pub(super) fn hand_over(&mut self) -> Sessions {
        let numbers = self.data.halt();
        let sending = self.sessions.values().map(|egress| {
            let (receiver, state) = egress.session.hand_over();
            Sending {
                session: Session {
                    conn: egress.conn,
                    peer: egress.peer,
                    receiver,
                    state,
                },
                remote: egress.remote,
                source: self.data.source_for(egress.remote),
                limit: egress.limit,
                joins: egress.joins,
            }
        });
        Sessions {
            next_flood: numbers.flood,
            next_split: numbers.split,
            sending: sending.collect(),
            receiving: self.data.map_receivers(
                |receiver,
                 Receiver {
                     conn,
                     peer,
                     session,
                     ..
                 }| Session {
                    conn: *conn,
                    peer: *peer,
                    receiver,
                    state: session.hand_over(),
                },
            ),
        }
    }

    /// The default network's TAP.
    pub(super) fn tap(&self) -> Arc<Tap> {
        self.data.tap().clone()
    }

    fn install_receive(
        &mut self,
        conn: ConnId,
        peer: PeerName,
        index: ReceiverIndex,
        session: RecvSession,
    ) {
        let activity = self.activity.entry(conn).or_default().clone();
        self.data.install(
            index,
            Receiver {
                conn,
                peer,
                session,
                activity,
            },
        );
    }

    pub(super) fn counters(&self) -> &Counters {
        self.data.counters()
    }

    /// The totals of each connection, with its peer.
    pub(super) fn totals(&self) -> impl Iterator<Item = (PeerName, Traffic)> {
        let sessions = self.sessions.values();
        sessions.map(|egress| (egress.peer, egress.activity.traffic()))
    }

    /// Carries out a router's event; returns what the peer must learn from that, if anything.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other events concern the peer or TCP"
    )]
    pub(super) fn execute(&mut self, event: Event) -> Option<Input> {
        match event {
            Event::InstallSend {
                conn,
                peer,
                key,
                remote,
                limit,
                joins,
            } => {
                let session = Arc::new(SendSession::new(key.suite, &key.key, key.receiver));
                let activity = self.activity.entry(conn).or_default().clone();
                self.sessions.insert(
                    conn,
                    Egress {
                        conn,
                        peer,
                        session,
                        remote,
                        limit: limit.into(),
                        joins,
                        activity,
                    },
                );
                self.is_stale = true;
            }
            Event::InstallReceive { conn, peer, key } => {
                self.install_receive(
                    conn,
                    peer,
                    key.receiver,
                    RecvSession::new(key.suite, &key.key),
                );
            }
            Event::RetireReceive { receiver } => self.data.retire(receiver),
            Event::Remote { conn, addr, .. } => {
                self.sessions.get_mut(&conn)?.remote = addr;
                self.is_stale = true;
            }
            Event::Limit { conn, peer, limit } => {
                debug!(%peer, limit, "the path MTU to a peer has changed");
                self.sessions.get_mut(&conn)?.limit = limit.into();
                self.is_stale = true;
            }
            Event::SendHeartbeat { conn, heartbeat } => {
                let egress = self.sessions.get(&conn)?;
                self.data
                    .send_heartbeat(&egress.session, egress.remote, heartbeat);
            }
            Event::PunchHole {
                conn,
                to,
                heartbeat,
            } => self
                .data
                .send_heartbeat(&self.sessions.get(&conn)?.session, to, heartbeat),
            Event::SendProbe { conn, probe } => {
                let egress = self.sessions.get(&conn)?;
                let is_sent = self.data.send_probe(&egress.session, egress.remote, probe);
                return (!is_sent).then_some(Input::TooLong(conn, probe.size));
            }
            Event::Uninstall { conn } => {
                self.sessions.remove(&conn);
                self.activity.remove(&conn);
                self.data.uninstall(conn);
                self.is_stale = true;
            }
            _ => {}
        }
        None
    }

    /// Passes on what a data-plane thread has reported.
    pub(super) fn handle_report(&self, report: Report, peer: &mut Peer, now: Now) {
        match report {
            Report::Heartbeat {
                conn,
                from,
                heartbeat,
            } => peer.handle(Input::Heartbeat(conn, from, heartbeat), now),
            Report::Probed { conn, answer } => peer.handle(Input::Probed(conn, answer), now),
            Report::TooLong { conn, size } => peer.handle(
                Input::TooLong(conn, u16::try_from(size).unwrap_or(u16::MAX)),
                now,
            ),
            Report::RekeyDue { conn } => peer.handle(Input::RekeyDue(conn), now),
            Report::Seen(sighting) => {
                peer.handle(
                    Input::Sighting((sighting.network, sighting.mac), sighting.at),
                    now,
                );
                self.data.heard(&sighting);
            }
        }
    }

    /// Where frames were sent since the last call, and whether anything came back.
    pub(super) fn traffic(&self) -> Vec<Input> {
        let traffic = self.activity.iter().filter_map(|(conn, activity)| {
            let GotResponse(was_answered) = activity.take()?;
            Some(Input::Traffic(*conn, was_answered))
        });
        let demand = self
            .demand
            .iter()
            .filter_map(|(peer, activity)| activity.take().map(|_| Input::Demand(*peer)));
        traffic.chain(demand).collect()
    }

    /// The peer's routes, MACs or addresses have changed.
    pub(super) fn invalidate(&mut self) {
        self.is_stale = true;
    }

    /// Replaces the snapshot if it is out of date. Only established neighbours take or get frames.
    pub(super) fn refresh(&mut self, peer: &Peer, kernel: &Kernel) {
        if !std::mem::take(&mut self.is_stale) {
            return;
        }
        let (router, macs, config) = (peer.mesh().router(), peer.mesh().macs(), peer.config());
        let (links, routes) = (router.own_links(), router.routes());
        let (mut sessions, mut neighbours) = (HashMap::new(), ByPeer::default());
        for (&conn, egress) in &self.sessions {
            let egress = Arc::new(egress.clone());
            if links.get(&egress.peer).is_some_and(|link| link.established) {
                neighbours.insert(egress.peer, egress.clone());
            }
            sessions.insert(conn, egress);
        }
        let watched = routes.unicast.keys().filter(|_| router.is_sparse());
        self.demand = watched
            .map(|peer| (*peer, self.demand.get(peer).cloned().unwrap_or_default()))
            .collect();
        let peer_routes = routes.unicast.iter().filter_map(|(peer, via)| {
            Some((
                *peer,
                PeerRoute {
                    egress: neighbours.get(via)?.clone(),
                    demand: self.demand.get(peer).cloned(),
                },
            ))
        });
        let flood = routes.flood().iter().map(|(origin, via)| {
            (
                *origin,
                via.iter()
                    .filter_map(|peer| neighbours.get(peer).cloned())
                    .collect(),
            )
        });
        let (peer_routes, flood) = (peer_routes.collect(), flood.collect());
        self.refresh_taps(peer, kernel);
        self.data.set_forwarding(Forwarding {
            us: config.name,
            dns: dns_address(config),
            conflicts: peer.conflicts(),
            macs: macs.table().view(),
            bindings: if config.mesh.arp_answers {
                macs.bindings().view()
            } else {
                BindingView::default()
            },
            peer_routes,
            tunnels: router.tunnels().clone(),
            flood,
            neighbours,
            sessions,
            taps: self.taps.clone(),
            big_tcp: big_tcp_destinations(peer),
        });
    }

    fn refresh_taps(&mut self, peer: &Peer, kernel: &Kernel) {
        let mut all = kernel.taps();
        let taps: Taps = peer
            .local_networks()
            .filter_map(|(key, number, _)| Some((number, all.remove(key)?)))
            .collect();
        let is_known = |(number, tap)| {
            self.taps
                .get(number)
                .is_some_and(|known| Arc::ptr_eq(known, tap))
        };
        if taps.len() != self.taps.len() || !taps.iter().all(is_known) {
            self.taps = Arc::new(taps);
        }
    }
}

/// The resolver's address. ARP packets about it must not cross hosts, because every bridge has it.
pub(crate) fn dns_address(config: &weft_peer::Config) -> Ipv4Addr {
    config
        .dns
        .as_ref()
        .map_or(Ipv4Addr::UNSPECIFIED, |dns| *dns.listen.ip())
}

/// The IPv4 addresses of local containers whose ports allow BIG TCP.
fn big_tcp_destinations(peer: &Peer) -> Destinations {
    let mut destinations = Destinations::default();
    for ((network, mac), addresses) in peer.big_tcp_interfaces() {
        destinations.extend(addresses.iter().filter_map(|addr| match addr {
            IpAddr::V4(addr) => Some((network, mac, *addr)),
            IpAddr::V6(_) => None,
        }));
    }
    destinations
}
