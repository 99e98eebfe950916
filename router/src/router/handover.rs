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
use crate::paths::{HandedPath, Paths};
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
    ended: Vec<ConnId>,
    /// The secret tunnel key that nothing has been sent with yet.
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
    /// Whether the neighbour reassembles packets, as release 0.5.0 reports it. A connection that dates from a handshake
    /// without this capability is made anew.
    #[serde(skip_serializing)]
    joins: Option<bool>,
    paths: HandedPaths,
    is_trusted: bool,
    keys: Keys<Moment>,
    segments: HandedSegments,
    synced: bool,
    we_ready: bool,
    they_ready: bool,
    is_public: bool,
    datapath: Option<HandedDatapath>,
}

/// The paths of a connection.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct HandedPaths {
    /// True if the link may have further lanes.
    has_more: bool,
    lanes: Lanes,
    cost: u16,
    list: Vec<HandedPath>,
    tickets: Tickets,
    /// The neighbour's path options. A connection without them is made anew.
    their_options: Option<PathOptions>,
}

impl HandedRouter {
    /// Returns the control connections and data streams that need a TCP connection.
    pub fn streams(&self) -> impl Iterator<Item = ConnId> {
        self.connections.iter().flat_map(HandedConnection::streams)
    }
}

impl HandedConnection {
    fn streams(&self) -> Vec<ConnId> {
        let mut streams = Vec::new();
        if self.relay.is_none() && !self.segments.is_detached {
            streams.push(self.conn);
        }
        streams.extend(self.paths.list.iter().filter_map(HandedPath::stream));
        streams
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

        HandedRouter {
            terms: self.terms(),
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

        // Release 0.5.0 omits this capability from its terms when no link uses it.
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
            joins: None,
            paths: HandedPaths {
                has_more: up.has_lanes,
                lanes: up.lanes.open(),
                cost: up.cost.value(),
                list: up.paths.hand_over(now),
                tickets: up.tickets.clone(),
                their_options: up.their_options,
            },
            segments: up.segments.hand_over(),
            is_trusted: self.config.trusts(link.remote.ip()),
            keys: up.keys.convert_times(|at| Moment::of(at, now)),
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
        if handed.joins == Some(false) {
            return None;
        }
        let their_options = handed.paths.their_options?;
        let conn = handed.conn;
        let peer = hello.name;
        let side = match handed.origin {
            Origin::Target(_) | Origin::Discovered(_) => Side::Initiator,
            Origin::Inbound | Origin::Relayed { .. } => Side::Responder,
        };
        let keys = handed.keys.convert_times(|moment| moment.at(now));

        let channel = Channel::resume(side, handed.channel)?;
        let mut link = Link::new(side, handed.remote, handed.origin, channel, now);
        link.key = Some(handed.key.key()?);
        link.hello = Some(hello.clone());
        link.greeted = true;

        let paths = Paths::resume(link.first_paths(self.config.mtu, self.epoch), handed.paths.list, now)?;
        self.conns.streams.extend(paths.streams().map(|stream| (stream, conn)));
        link.stage = Stage::Up(Box::new(Up {
            has_lanes: handed.paths.has_more,
            lanes: LaneProbes::new(handed.paths.lanes, now),
            cost: PublishedCost::resume(handed.paths.cost, now),
            tickets: handed.paths.tickets,
            their_options: Some(their_options),
            segments: Segments::resume(handed.segments),
            // The neighbour's keepalive timeout has been running since the predecessor's last message.
            keepalive_at: now,
            synced: handed.synced,
            we_ready: handed.we_ready,
            they_ready: handed.they_ready,
            is_public: handed.is_public,
            ..Up::new(keys, paths, now)
        }));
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
        let options = self.config.joint_options(their_options);
        self.update_paths(conn, |paths| paths.set_options(options, now), now);
        // The successor may have been started with other options.
        self.send_path_options(conn, now);
        Some(())
    }
}
