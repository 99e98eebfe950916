//! The answer to `GET /status`: all that can be said of a running router, in one value.
//!
//! `weft status` prints parts of it for people, `weft report` and `--json` print it as it is; its
//! field names are an interface scripts rely on.

mod ipam;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use weft_wire::{MacAddr, NetworkKey, PeerName};

use crate::{Cidr, ContainerId, types};
pub use ipam::{Conflict, Elector, Holder, Ipam, Owner, Pending, Reclaim};

/// Everything.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The program's version.
    pub version: String,
    /// Peers, connections, routes.
    pub router: Router,
    /// Addresses of the default pool; none if switched off.
    pub ipam: Option<Ipam>,
    /// Addresses of all other pools: told of at the start, made later, or heard of from peers.
    #[serde(default)]
    pub pools: Vec<Ipam>,
    /// Names; none if switched off.
    pub dns: Option<Dns>,
    /// The network containers are attached to.
    pub network: types::Network,
    /// The default network, and all that this host or another peer is in beside it.
    #[serde(default)]
    pub networks: Vec<Network>,
    /// The file with the state that was found at the start, if that was a copy of another host's; this
    /// peer is a new one then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_state: Option<String>,
    /// How many policies hold.
    #[serde(default)]
    pub policies: usize,
    /// Containers of this host whose labels are not known yet: every policy isolates them until then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlabelled: Vec<String>,
    /// The Kubernetes cluster that this host is a node of, if it follows one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Kubernetes>,
    /// What somebody should look at, a sentence each.
    pub warnings: Vec<String>,
}

/// What a Kubernetes API server tells.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kubernetes {
    /// The server, with its port.
    pub server: String,
    /// What the cluster calls this host.
    pub node: String,
    /// How many nodes there are.
    pub nodes: usize,
    /// How many network policies there are.
    pub policies: usize,
    /// Whether what is known of `nodes`, `pods`, `namespaces` and `networkpolicies` is how they are now.
    pub current: BTreeMap<String, bool>,
}

impl Report {
    /// All pools, the default one first.
    pub fn all_pools(&self) -> impl Iterator<Item = &Ipam> {
        self.ipam.iter().chain(&self.pools)
    }

    /// Who holds which address on this host, whatever pool it is of.
    pub fn holders(&self) -> impl Iterator<Item = &Holder> {
        self.all_pools().flat_map(|ipam| &ipam.holders)
    }
}

/// One network, whether this host is in it or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// What all peers call it.
    pub key: NetworkKey,
    /// Its number on the wire at present.
    pub number: u32,
    /// Its bridge; none if this host is not in it.
    pub bridge: Option<String>,
    /// Who uses it here: containers, and networks of Docker's. Containers in the default network are
    /// not listed.
    pub users: Vec<String>,
    /// The peers that are in it; all are in the default network, where none is listed.
    pub peers: Vec<PeerName>,
}

/// The mesh as this peer sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Router {
    /// Version of the control protocol, or `oldest..newest`.
    pub protocol: String,
    /// Our lasting name.
    pub name: PeerName,
    /// Our name for people.
    pub nickname: String,
    /// Who may join.
    pub encryption: Encryption,
    /// Whether we connect to peers we learn of by gossip.
    pub discovery: bool,
    /// The cluster's name; peers of another one are refused.
    pub cluster: String,
    /// Port of control connections (TCP) and frames (UDP).
    pub port: u16,
    /// `HOST[:PORT]` each, as given to `launch` or `connect`.
    pub targets: Vec<String>,
    /// How connecting to each of them goes.
    #[serde(default)]
    pub target_status: Vec<TargetStatus>,
    /// Connections, wished for or there.
    pub connections: Vec<Connection>,
    /// All known peers, ourselves first.
    pub peers: Vec<Peer>,
    /// Underlay subnets whose peers may get frames in clear.
    pub trusted_subnets: Vec<Cidr>,
    /// Next hops to each reachable peer.
    pub unicast_routes: Vec<UnicastRoute>,
    /// Where flooded frames of each origin go on to.
    pub flood_routes: Vec<FloodRoute>,
    /// The MAC table.
    pub macs: Vec<Mac>,
    /// Frames and datagrams dropped since the start, by reason.
    pub drops: BTreeMap<String, u64>,
}

/// How connecting to a target goes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetStatus {
    /// As in [`Router::targets`].
    pub target: String,
    /// Whether frames may flow to its peer.
    pub connected: bool,
    /// Whether it is being dialled just now.
    pub dialling: bool,
    /// Whether it leads to this router itself.
    pub ourselves: bool,
    /// The peer it led to last.
    #[serde(default)]
    pub peer: Option<PeerName>,
    /// Why it is not connected, in words; empty if there is nothing to say.
    pub info: String,
}

weft_wire::labelled! {
    /// Who can join the network.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Encryption {
        /// Those who know the password.
        Enabled = "enabled (password)",
        /// Anybody: traffic is sealed, but with whom is not checked.
        Open = "OPEN to anybody (no password)",
    }
}

/// One connection, or one that is wished for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// Whether we dialled.
    pub outbound: bool,
    /// Address and port of the other end; the target as typed where no address is known.
    pub address: String,
    /// How far it is.
    pub state: ConnectionState,
    /// Who is at the other end, once known.
    #[serde(default)]
    pub peer: Option<PeerName>,
    /// Its name for people.
    pub nickname: Option<String>,
    /// What carries the frames, once established.
    pub overlay: Option<Overlay>,
    /// What kind of cipher seals the frames; none while there are no keys, or if they go in clear. `Aes256Gcm` stands
    /// for all that are made of AES, because programs know these two; `cipher` has the name.
    pub encrypted: Option<Suite>,
    /// The name of the cipher, as in `aegis-256`. None from routers before 0.2.
    #[serde(default)]
    pub cipher: Option<String>,
    /// Round trip of the last heartbeat, in microseconds.
    pub rtt_us: Option<u64>,
    /// The largest frame that goes through unsplit, in bytes without the Ethernet header.
    pub mtu: Option<u16>,
    /// Why it is as it is: what failed, what the other end said.
    pub info: String,
    /// Seconds until it is dialled again.
    pub retry_in_s: Option<u64>,
}

weft_wire::labelled! {
    /// How far a connection is, in the order in which `weft status` counts them.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum ConnectionState {
        /// Carries frames.
        Established = "established",
        /// Up, but something is still missing on the way to established.
        Pending = "pending",
        /// Ended, to be dialled again.
        Retrying = "retrying",
        /// Ended, and not dialled again by us.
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
        /// The kernel's VXLAN, in clear; frames for several containers go sealed all the same.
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
    /// Its lasting name.
    pub name: PeerName,
    /// Its name for people.
    pub nickname: String,
    /// The number of its run, 16 hex digits.
    pub uid: String,
    /// Its program's version, once known.
    pub version: Option<String>,
    /// The connections it says it has.
    pub links: Vec<Link>,
    /// How frames get there.
    pub reachable: Reach,
}

/// How frames get to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reach {
    /// It is us.
    Us,
    /// Over a connection of ours.
    Direct,
    /// Over this neighbour.
    Via(PeerName),
    /// Not at all.
    Unreachable,
}

/// A connection as the peer at one end tells of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The peer at the other end.
    pub peer: PeerName,
    /// Its name for people.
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
    /// Whom the frames are for.
    pub destination: PeerName,
    /// The next hop; the destination itself if it is a neighbour.
    pub via: PeerName,
}

/// Where flooded frames of one origin go on to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloodRoute {
    /// Who captured them.
    pub origin: PeerName,
    /// The neighbours we pass them on to.
    pub via: Vec<PeerName>,
}

/// One entry of the MAC table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mac {
    /// The address.
    pub mac: MacAddr,
    /// The peer it is at.
    pub peer: PeerName,
    /// That peer's name for people.
    pub nickname: String,
    /// How that is known.
    #[serde(default)]
    pub known: Known,
    /// The addresses it is known to have.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// Seconds since it was last seen.
    pub age_s: u64,
}

weft_wire::labelled! {
    /// How it is known where a MAC is, the surest way first.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Known {
        /// A container with it was attached there.
        Registered = "registered",
        /// That peer says that it has seen it locally.
        Told = "told",
        /// We have seen frames from there.
        #[default]
        Seen = "seen",
    }
}

/// Names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dns {
    /// The domain, with its trailing dot.
    pub domain: String,
    /// Where the resolver listens.
    pub addresses: Vec<SocketAddr>,
    /// Who is asked for all other names, in this order.
    pub upstream: Vec<SocketAddr>,
    /// How long answers may be kept, in seconds.
    pub ttl: u32,
    /// All records of reachable peers.
    pub entries: Vec<Name>,
}

/// One record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Name {
    /// The whole name, with its trailing dot.
    pub name: String,
    /// Who it belongs to.
    pub container: ContainerId,
    /// The peer it was registered at.
    pub origin: PeerName,
    /// What it stands for.
    pub address: IpAddr,
}
