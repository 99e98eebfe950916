//! Passes the connections on to a successor on this host, so that neighbours notice nothing.
//!
//! A connection goes on if the successor would have made it on the same terms. Otherwise the successor closes it, and
//! it is made anew. Connections that are not up yet end with the predecessor.
//!
//! Invariant: the successor continues with the predecessor's nonces, so only one of the two may send afterwards.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use weft_trust::Certificate;
use weft_wire::PeerName;
use weft_wire::control::{Control, PathOptions};
use weft_wire::handover::{Bytes, Moment};
use weft_wire::lane::Lanes;

use super::Router;
use crate::ciphers::PATH_OPTIONS;
use crate::control::{Channel, HandedChannel, Side};
use crate::fast_datapath::HandedDatapath;
use crate::frames::tunnels::HandedWindows;
use crate::key_rotation::Keys;
use crate::neighbours::link::{Link, Origin, Stage, Up};
use crate::neighbours::relayed::Relay;
use crate::neighbours::segments::{HandedSegments, Segments};
use crate::neighbours::tickets::Tickets;
use crate::paths::cost::PublishedCost;
use crate::paths::{HandedLiveness, HandedPath, Paths};
use crate::probes::lanes::LaneProbes;
use crate::{ConnId, Event, Identity, Target};

/// The state that a [`Router`] passes to its successor. It contains secret keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HandedRouter {
    membership: Membership,
    terms: Terms,
    epoch: Moment,
    last_conn: u64,
    /// The peer that each target is known to lead to.
    targets: Vec<(Target, PeerName)>,
    connections: Vec<HandedConnection>,
    /// The connections that end with the predecessor. The data plane may have keys for them.
    #[serde(default)]
    ended: Vec<ConnId>,
    /// The secret tunnel key that nothing has been sent with yet. Release 0.2.0 passes its key on under another name
    /// and without its replay windows, so that key is ignored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tunnel_key: Option<Bytes>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tunnel_windows: Vec<HandedWindows>,
}

/// The identity of the network that a router belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Membership {
    cluster: String,
    /// The IDs of the passwords that the router accepts.
    passwords: BTreeSet<String>,
}

/// The settings that were announced to all neighbours when they connected, and that they rely on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Terms {
    port: u16,
    mtu: u16,
    pools: Vec<String>,
    /// The handshake's list of ciphers and capabilities.
    capabilities: BTreeSet<u8>,
}

/// One connection in a handover.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct HandedConnection {
    conn: ConnId,
    remote: SocketAddr,
    origin: Origin,
    relay: Option<Relay>,
    channel: HandedChannel,
    /// The neighbour's static key.
    key: Bytes,
    /// The neighbour's `Hello`, as encoded on the wire.
    hello: Bytes,
    /// The neighbour's certificate, in a network with certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    certificate: Option<Certificate>,
    joins: bool,
    #[serde(default)]
    paths: HandedPaths,
    is_trusted: bool,
    keys: Keys<Moment>,
    /// The liveness of the single UDP path that release 0.2.0 has.
    liveness: HandedLiveness,
    /// The maximum datagram size of that UDP path.
    limit: u16,
    #[serde(default)]
    segments: Option<HandedSegments>,
    synced: bool,
    we_ready: bool,
    they_ready: bool,
    is_public: bool,
    datapath: Option<HandedDatapath>,
}

/// The paths of a connection.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct HandedPaths {
    /// True if the neighbour supports lanes and data streams.
    has_more: bool,
    lanes: Lanes,
    cost: u16,
    list: Vec<HandedPath>,
    tickets: Tickets,
    their_options: Option<PathOptions>,
    /// The single data stream that release 0.2.0 sends in place of `list`.
    #[serde(skip_serializing)]
    stream: Option<(ConnId, HandedLiveness)>,
    /// The data stream that frames take, as release 0.2.0 sends it.
    #[serde(skip_serializing)]
    in_use: Option<ConnId>,
}

impl HandedRouter {
    /// Returns the control connections and data streams that need a TCP connection.
    pub fn streams(&self) -> impl Iterator<Item = ConnId> {
        self.connections.iter().flat_map(HandedConnection::streams)
    }
}

impl HandedConnection {
    fn streams(&self) -> Vec<ConnId> {
        let is_detached = self.segments.as_ref().is_some_and(|segments| segments.is_detached);
        let mut streams = Vec::new();
        if self.relay.is_none() && !is_detached {
            streams.push(self.conn);
        }
        streams.extend(self.path_list().iter().filter_map(HandedPath::stream));
        streams
    }

    fn path_list(&self) -> Vec<HandedPath> {
        if self.paths.list.is_empty() {
            let is_stream_in_use = self.paths.in_use.is_some();
            HandedPath::from_release_0_2(self.liveness.clone(), self.limit, self.paths.stream.clone(), is_stream_in_use)
        } else {
            self.paths.list.clone()
        }
    }
}

impl Router {
    /// Exports the state that a successor needs. Call it when all events have been carried out.
    pub fn hand_over(&self, now: Instant) -> HandedRouter {
        // A muted neighbour has to prove anew that it knows the password.
        let connections: Vec<_> = self
            .conns
            .peers
            .iter()
            .filter(|(peer, _)| !self.is_muted(**peer))
            .filter_map(|(_, conn)| self.hand_over_connection(*conn, now))
            .collect();
        let ended = self
            .conns
            .links
            .keys()
            .copied()
            .filter(|conn| connections.iter().all(|handed| handed.conn != *conn))
            .collect();

        let mut terms = self.terms();
        // Release 0.2.0 can go on with connections on which nobody has used what it lacks.
        if !self.conns.links.values().filter_map(Link::up).any(|up| up.segments.is_sending()) {
            terms.capabilities.remove(&PATH_OPTIONS);
        }

        HandedRouter {
            terms,
            membership: self.membership(),
            epoch: Moment::of(self.epoch, now),
            last_conn: self.conns.last,
            tunnel_windows: self.tunnels().hand_over(),
            tunnel_key: self.tunnels().unused_key().map(|key| key.secret().as_slice().into()),
            ended,
            targets: self.targets().into_iter().filter_map(|status| Some((status.target, status.peer?))).collect(),
            connections,
        }
    }

    /// Takes over from a predecessor, before anything else is done. Each connection is reported as
    /// [`Event::Connected`], or ends with [`Event::Close`]; the caller has the keys of its frames from the predecessor.
    ///
    /// Returns whether both are in the same network. If not, nothing that the predecessor has learned may be used.
    pub fn resume(&mut self, mut handed: HandedRouter, now: Instant) -> bool {
        self.epoch = handed.epoch.at(now);
        self.conns.last = handed.last_conn;
        for (target, peer) in handed.targets {
            self.targets.add(std::slice::from_ref(&target), now);
            self.targets.leads_to(&target, peer);
        }

        let is_same_network = handed.membership == self.membership();
        if is_same_network && let Some(secret) = handed.tunnel_key.and_then(|key| key.key()) {
            self.trust.tunnels.add_key(Identity::from_secret(secret.into()));
            for windows in &handed.tunnel_windows {
                self.trust.tunnels.set_peer(windows.peer, None);
            }
            self.trust.tunnels.resume(&handed.tunnel_windows);
        }

        handed.terms.capabilities.insert(PATH_OPTIONS);
        let has_same_terms = is_same_network && handed.terms == self.terms();
        self.events.extend(handed.ended.into_iter().map(|conn| Event::Uninstall { conn }));
        for connection in handed.connections {
            let conn = connection.conn;
            let streams = connection.streams();
            let can_continue = has_same_terms && connection.is_trusted == self.config.trusts(connection.remote.ip());
            if !can_continue || self.resume_connection(connection, now).is_none() {
                self.events.push_back(Event::Uninstall { conn });
                self.events.extend(streams.into_iter().map(|conn| Event::Close { conn }));
            }
        }

        self.links_changed = true;
        self.peers_changed(now);
        self.finish(now);
        is_same_network
    }

    /// Completes [`Self::resume`] once the router has learned of all peers. Computes the routes at once, because frames
    /// are already flowing.
    pub fn finish_resuming(&mut self, now: Instant) {
        if self.mesh.compute() {
            self.events.push_back(Event::RoutesChanged);
        }
        for peer in self.conns.links.values().filter(|link| link.is_punched()).filter_map(Link::name) {
            self.discovery.relayed(peer, &mut self.rng, now);
        }
    }

    fn membership(&self) -> Membership {
        Membership {
            cluster: self.config.cluster.clone(),
            passwords: self.credentials.psks.iter().map(|psk| psk.id().to_string()).collect(),
        }
    }

    fn terms(&self) -> Terms {
        Terms {
            port: self.config.port,
            mtu: self.config.mtu,
            pools: self.config.pools.clone(),
            capabilities: self.credentials.ciphers.iter().copied().collect(),
        }
    }

    fn hand_over_connection(&self, conn: ConnId, now: Instant) -> Option<HandedConnection> {
        let link = self.conns.links.get(&conn)?;
        let up = link.up().filter(|up| up.announced && up.in_doubt.is_none())?;
        let hello = link.hello.clone()?;
        Some(HandedConnection {
            conn,
            remote: link.remote,
            origin: link.origin.clone(),
            relay: self.conns.relays.name(conn),
            channel: link.channel.hand_over()?,
            key: link.key?.into(),
            certificate: link.certificate.as_deref().or(self.certificates().get(&hello.name)).cloned(),
            joins: link.reassembles,
            paths: HandedPaths {
                has_more: up.has_lanes,
                lanes: up.lanes.open(),
                cost: up.cost.value(),
                list: up.paths.hand_over(now),
                tickets: up.tickets.clone(),
                their_options: up.their_options,
                ..HandedPaths::default()
            },
            segments: Some(up.segments.hand_over()),
            is_trusted: self.config.trusts(link.remote.ip()),
            keys: up.keys.convert_times(|at| Moment::of(at, now)),
            liveness: up.paths.hand_over_udp(now),
            limit: up.selection.limit,
            synced: up.synced,
            we_ready: up.we_ready,
            they_ready: up.they_ready,
            is_public: up.is_public,
            datapath: self.datapaths.hand_over(hello.name),
            hello: Control::Hello(hello).emit().into(),
        })
    }

    fn resume_connection(&mut self, handed: HandedConnection, now: Instant) -> Option<()> {
        let Ok(Control::Hello(hello)) = Control::parse(&handed.hello.0) else {
            return None;
        };
        let conn = handed.conn;
        let peer = hello.name;
        let side = match handed.origin {
            Origin::Target(_) | Origin::Discovered(_) => Side::Initiator,
            Origin::Inbound | Origin::Relayed { .. } => Side::Responder,
        };
        let keys = handed.keys.convert_times(|moment| moment.at(now));
        let list = handed.path_list();

        let channel = Channel::resume(side, handed.channel)?;
        let mut link = Link::new(side, handed.remote, handed.origin, channel, now);
        link.key = Some(handed.key.key()?);
        link.hello = Some(hello.clone());
        link.reassembles = handed.joins;
        link.knows_paths = handed.paths.has_more;
        link.greeted = true;

        let paths = Paths::resume(link.first_paths(self.config.mtu, self.epoch), list, now)?;
        self.conns.streams.extend(paths.streams().map(|stream| (stream, conn)));
        let segments = handed.segments.map(Segments::resume).unwrap_or_default();
        let has_sent_options = segments.is_sending();
        link.stage = Stage::Up(Box::new(Up {
            has_lanes: handed.paths.has_more,
            lanes: LaneProbes::new(handed.paths.lanes, now),
            cost: PublishedCost::resume(handed.paths.cost, now),
            tickets: handed.paths.tickets,
            their_options: handed.paths.their_options,
            segments,
            is_resumed: true,
            // The neighbour's keepalive timeout has been running since the predecessor's last message.
            keepalive_at: now,
            synced: handed.synced,
            we_ready: handed.we_ready,
            they_ready: handed.they_ready,
            is_public: handed.is_public,
            ..Up::new(keys, paths, now)
        }));
        link.reads_introductions = handed.certificate.is_some();
        link.certificate = handed.certificate.map(Box::new);

        self.conns.links.insert(conn, link);
        self.conns.peers.insert(peer, conn);
        if let Some(relay) = handed.relay {
            self.conns.relays.add(conn, relay);
            // The predecessor has sent the piece that opens the connection.
            self.conns.relays.next_piece(conn);
        }
        if let Some(datapath) = handed.datapath {
            self.datapaths.resume(peer, conn, datapath, now);
        }

        self.targets.peer_connected(peer, conn);
        self.announce(conn, hello, now);
        if let Some(theirs) = handed.paths.their_options {
            let options = self.config.joint_options(theirs);
            self.update_paths(conn, |paths| paths.set_options(options, now), now);
        }
        // The successor may have been started with other options.
        if has_sent_options {
            self.send_path_options(conn, now);
        }
        Some(())
    }
}
