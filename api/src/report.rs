//! The response to `GET /status`: the full state of a running router, in one value.
//!
//! `weft status` formats parts of it; `weft report` and `--json` print it verbatim. Scripts rely on its field names.

mod ipam;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use weft_wire::{MacAddr, NetworkKey, PeerName};

use crate::{Cidr, ContainerId, types};
pub use ipam::{Conflict, Elector, Holder, Ipam, Owner, Pending, Reclaim};

/// The warning of a router that has no password. Released programs know it by this text.
pub const OPEN_WARNING: &str = "no password: anybody who reaches this port can join. `weft password` makes one; launch all peers with it in WEFT_PASSWORD or --password-file";

/// The full status report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The program's version.
    pub version: String,
    /// Peers, connections, routes.
    pub router: Router,
    /// Addresses of the default pool; none if switched off.
    pub ipam: Option<Ipam>,
    /// All other pools: configured at startup, created later, or learned from peers.
    #[serde(default)]
    pub pools: Vec<Ipam>,
    /// DNS state; none if disabled.
    pub dns: Option<Dns>,
    /// The network containers are attached to.
    pub network: types::Network,
    /// The default network, and every other network that this host or a peer is in.
    #[serde(default)]
    pub networks: Vec<Network>,
    /// The state file found at startup, if it was a copy of another host's; in that case this is a new peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_state: Option<String>,
    /// The number of policies in force.
    #[serde(default)]
    pub policies: usize,
    /// Containers of this host whose labels are not known yet: every policy isolates them until then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlabelled: Vec<String>,
    /// The Kubernetes cluster that this host is a node of, if it follows one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Kubernetes>,
    /// Warnings for the operator, one sentence each.
    pub warnings: Vec<String>,
}

/// The state learned from a Kubernetes API server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kubernetes {
    /// The server, with its port.
    pub server: String,
    /// This host's node name.
    pub node: String,
    /// How many nodes there are.
    pub nodes: usize,
    /// How many network policies there are.
    pub policies: usize,
    /// Whether the data on each of `nodes`, `pods`, `namespaces` and `networkpolicies` is up to date.
    pub current: BTreeMap<String, bool>,
}

impl Report {
    /// All pools, the default one first.
    pub fn all_pools(&self) -> impl Iterator<Item = &Ipam> {
        self.ipam.iter().chain(&self.pools)
    }

    /// The address holders on this host, across all pools.
    pub fn holders(&self) -> impl Iterator<Item = &Holder> {
        self.all_pools().flat_map(|ipam| &ipam.holders)
    }
}

/// One network, whether this host is in it or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Its identifier on all peers.
    pub key: NetworkKey,
    /// Its number on the wire at present.
    pub number: u32,
    /// Its bridge; none if this host is not in it.
    pub bridge: Option<String>,
    /// Its local users: containers and Docker networks. Containers in the default network are not listed.
    pub users: Vec<String>,
    /// The member peers; empty for the default network, which every peer is in.
    pub peers: Vec<PeerName>,
}

/// The mesh as this peer sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Router {
    /// Version of the control protocol, or `oldest..newest`.
    pub protocol: String,
    /// This peer's permanent name.
    pub name: PeerName,
    /// This peer's nickname.
    pub nickname: String,
    /// Who may join.
    pub encryption: Encryption,
    /// Whether hosts are admitted by certificates, and no password admits any.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub certificates: bool,
    /// Whether we connect to peers we learn of by gossip.
    pub discovery: bool,
    /// The cluster's name; peers of another one are refused.
    pub cluster: String,
    /// Port of control connections (TCP) and frames (UDP).
    pub port: u16,
    /// `HOST[:PORT]` each, as given to `launch` or `connect`.
    pub targets: Vec<String>,
    /// The connection status of each target.
    #[serde(default)]
    pub target_status: Vec<TargetStatus>,
    /// Existing and desired connections.
    pub connections: Vec<Connection>,
    /// All known peers, this one first.
    pub peers: Vec<Peer>,
    /// Hosts that have been unreachable for too long to be among `peers`, and have not been removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub down: Vec<Down>,
    /// Underlay subnets whose peers may get frames in clear.
    pub trusted_subnets: Vec<Cidr>,
    /// Next hops to each reachable peer.
    pub unicast_routes: Vec<UnicastRoute>,
    /// Next hops for flooded frames, by origin.
    pub flood_routes: Vec<FloodRoute>,
    /// The MAC table.
    pub macs: Vec<Mac>,
    /// Frames and datagrams dropped since the start, by reason.
    pub drops: BTreeMap<String, u64>,
}

impl Router {
    /// All hosts with their nicknames and how they are reached, including those that are down.
    pub fn hosts(&self) -> impl Iterator<Item = (PeerName, &str, Reach)> {
        let peers = self.peers.iter();
        let peers = peers.map(|peer| (peer.name, peer.nickname.as_str(), peer.reachable));
        let down = self.down.iter();
        peers.chain(down.map(|host| (host.name, host.nickname.as_str(), Reach::Unreachable)))
    }

    /// What people call a host: its nickname, or its name if it has none.
    pub fn host_name(&self, name: PeerName) -> String {
        let is_it = |&(peer, nickname, _): &(_, &str, _)| peer == name && !nickname.is_empty();
        let host = self.hosts().find(is_it);
        host.map_or_else(|| name.to_string(), |(_, nickname, _)| nickname.to_owned())
    }
}

/// A host that is down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Down {
    /// Its permanent name.
    pub name: PeerName,
    /// Its nickname; empty if that is not known, or another host has taken it.
    pub nickname: String,
}

/// The connection status of a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetStatus {
    /// As in [`Router::targets`].
    pub target: String,
    /// Whether frames may flow to its peer.
    pub connected: bool,
    /// Whether it is currently being dialled.
    pub dialling: bool,
    /// Whether it leads to this router itself.
    pub ourselves: bool,
    /// The peer it led to last.
    #[serde(default)]
    pub peer: Option<PeerName>,
    /// Why it is not connected; may be empty.
    pub info: String,
}

weft_wire::labelled! {
    /// Who can join the network.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Encryption {
        /// Peers that know the password, or have a certificate.
        Enabled = "enabled (password)",
        /// Anyone: traffic is encrypted, but peers are not authenticated.
        Open = "OPEN to anybody (no password)",
    }
}

/// An existing or desired connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// Whether we dialled.
    pub outbound: bool,
    /// Address and port of the other end; the target as typed where no address is known.
    pub address: String,
    /// The connection's state.
    pub state: ConnectionState,
    /// Who is at the other end, once known.
    #[serde(default)]
    pub peer: Option<PeerName>,
    /// Its nickname.
    pub nickname: Option<String>,
    /// What carries the frames, once established.
    pub overlay: Option<Overlay>,
    /// Whether the router's datagrams go inside a TCP connection, since UDP does not pass.
    #[serde(default)]
    pub over_tcp: bool,
    /// The kind of cipher that seals frames; none before there are keys, or if frames go in clear. `Aes256Gcm` covers
    /// every AES-based cipher, because clients know only these two values; `cipher` has the exact name.
    pub encrypted: Option<Suite>,
    /// The name of the cipher, as in `aegis-256`. None from routers before 0.2.
    #[serde(default)]
    pub cipher: Option<String>,
    /// Round trip of the last heartbeat, in microseconds.
    pub rtt_us: Option<u64>,
    /// The largest frame that goes through unsplit, in bytes without the Ethernet header.
    pub mtu: Option<u16>,
    /// The reason for its state: what failed, or what the other end reported.
    pub info: String,
    /// Seconds until it is dialled again.
    pub retry_in_s: Option<u64>,
}

weft_wire::labelled! {
    /// The state of a connection, in the order in which `weft status` counts them.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum ConnectionState {
        /// Carries frames.
        Established = "established",
        /// Connected, but not yet established.
        Pending = "pending",
        /// Closed; will be redialled.
        Retrying = "retrying",
        /// Closed; this peer will not redial.
        Failed = "failed",
        /// Being dialled.
        Connecting = "connecting",
    }
}

weft_wire::labelled! {
    /// What carries a connection's frames.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Overlay {
        /// The router's own sealed datagrams.
        Udp = "udp",
        /// The kernel's VXLAN, in clear; frames for multiple containers are still sealed.
        Fastdp = "fastdp",
    }
}

weft_wire::labelled! {
    /// The kind of cipher of a session.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    pub enum Suite {
        /// AES-256-GCM.
        #[serde(rename = "aes-256-gcm")]
        Aes256Gcm = "aes-256-gcm",
        /// ChaCha20-Poly1305.
        #[serde(rename = "chacha20-poly1305")]
        ChaCha20Poly1305 = "chacha20-poly1305",
    }
}

/// One known peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Its permanent name.
    pub name: PeerName,
    /// Its nickname.
    pub nickname: String,
    /// The number of its run, 16 hex digits.
    pub uid: String,
    /// Its program's version, once known.
    pub version: Option<String>,
    /// The connections that it reports.
    pub links: Vec<Link>,
    /// How frames reach it.
    pub reachable: Reach,
}

/// How frames get to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reach {
    /// It is this peer.
    Us,
    /// Over a direct connection.
    Direct,
    /// Over this neighbour.
    Via(PeerName),
    /// There is no route.
    Unreachable,
}

/// A connection, as reported by the peer at one end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The peer at the other end.
    pub peer: PeerName,
    /// Its nickname.
    pub nickname: String,
    /// Its address as the reporting peer sees it.
    pub address: String,
    /// Whether the reporting peer dialled.
    pub outbound: bool,
    /// Whether the reporting peer considers it established.
    pub established: bool,
}

/// Where frames for one peer go next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnicastRoute {
    /// The destination peer.
    pub destination: PeerName,
    /// The next hop; the destination itself if it is a neighbour.
    pub via: PeerName,
}

/// The next hops for flooded frames from one origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloodRoute {
    /// The peer that captured the frames.
    pub origin: PeerName,
    /// The neighbours that we forward them to.
    pub via: Vec<PeerName>,
}

/// One entry of the MAC table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mac {
    /// The address.
    pub mac: MacAddr,
    /// The peer it is at.
    pub peer: PeerName,
    /// That peer's nickname.
    pub nickname: String,
    /// How its location was learned.
    #[serde(default)]
    pub known: Known,
    /// The addresses it is known to have.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// Seconds since it was last seen.
    pub age_s: u64,
}

weft_wire::labelled! {
    /// How a MAC's location was learned, most reliable first.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Known {
        /// A container with this MAC was attached at that peer.
        Registered = "registered",
        /// That peer reports having seen it locally.
        Told = "told",
        /// We have seen frames from there.
        #[default]
        Seen = "seen",
    }
}

/// DNS state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dns {
    /// The domain, with its trailing dot.
    pub domain: String,
    /// Where the resolver listens.
    pub addresses: Vec<SocketAddr>,
    /// The upstream servers for all other names, in query order.
    pub upstream: Vec<SocketAddr>,
    /// How long answers may be cached, in seconds.
    pub ttl: u32,
    /// All records of reachable peers.
    pub entries: Vec<Name>,
}

/// One record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Name {
    /// The fully qualified name, with its trailing dot.
    pub name: String,
    /// The container that owns it.
    pub container: ContainerId,
    /// The peer it was registered at.
    pub origin: PeerName,
    /// The address that the name resolves to.
    pub address: IpAddr,
}
