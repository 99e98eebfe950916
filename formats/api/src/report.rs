//! The response to `GET /status`: the full state of a running router, in one value.
//!
//! `weft status` formats parts of it; `weft report` and `--json` print it verbatim. Scripts rely on its field names.

mod ipam;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use weft_wire::{MacAddr, NetworkKey, PeerName};

use crate::codes::{Codes, Diagnosis};
use crate::monitoring::Problem;
use crate::{Cidr, ContainerId, types};
pub use ipam::{Conflict, Elector, Holder, Ipam, Owner, Pending, Reclaim};

/// The full status report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// The program's version.
    pub version: String,
    /// The state of the mesh: peers, connections and routes.
    pub router: Router,
    /// The state of the default address pool; `None` if address allocation is off.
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
    /// The Kubernetes cluster that this host is a node of; `None` if the router watches no cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Kubernetes>,
    /// Warnings for the operator, one sentence each.
    pub warnings: Vec<String>,
    /// The codes of the warnings, connections and targets. The socket for Compose of a 0.5.0 plugin omits them.
    #[serde(default)]
    pub codes: Codes,
    /// The lasting problems that this host sees. That socket omits them too.
    #[serde(default)]
    pub problems: Vec<Problem>,
}

/// The state learned from a Kubernetes API server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kubernetes {
    /// The API server's address, with its port.
    pub server: String,
    /// This host's node name.
    pub node: String,
    /// The number of nodes in the cluster.
    pub nodes: usize,
    /// The number of network policies in the cluster.
    pub policies: usize,
    /// For each of `nodes`, `pods`, `namespaces` and `networkpolicies`, true if the router's copy is up to date.
    pub current: BTreeMap<String, bool>,
}

impl Report {
    /// Creates a report without pools, DNS, policies or warnings.
    pub fn new(version: String, router: Router, network: types::Network) -> Self {
        Self {
            version,
            router,
            ipam: None,
            pools: Vec::new(),
            dns: None,
            network,
            networks: Vec::new(),
            copied_state: None,
            policies: 0,
            unlabelled: Vec::new(),
            kubernetes: None,
            warnings: Vec::new(),
            codes: Codes::default(),
            problems: Vec::new(),
        }
    }

    /// Returns the warnings, each with its diagnosis.
    pub fn diagnosed_warnings(&self) -> impl Iterator<Item = (&str, Diagnosis)> {
        self.codes.diagnose_warnings(&self.warnings)
    }

    /// Returns all pools, the default pool first.
    pub fn all_pools(&self) -> impl Iterator<Item = &Ipam> {
        self.ipam.iter().chain(&self.pools)
    }

    /// Returns the addresses in use on this host with their containers, across all pools.
    pub fn holders(&self) -> impl Iterator<Item = &Holder> {
        self.all_pools().flat_map(|ipam| &ipam.holders)
    }
}

/// One network, whether this host is in it or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The network's identifier, the same on all peers.
    pub key: NetworkKey,
    /// The number that currently identifies the network on the wire.
    pub number: u32,
    /// The network's bridge; `None` if this host is not in the network.
    pub bridge: Option<String>,
    /// The network's local users: containers and Docker networks. Containers in the default network are not listed.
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
    /// The authentication mode, which determines who may join.
    pub encryption: Encryption,
    /// True if hosts are admitted only by certificates, and not by a password.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub certificates: bool,
    /// True if this peer dials the peers that it learns of by gossip.
    pub discovery: bool,
    /// The cluster's name; peers of another one are refused.
    pub cluster: String,
    /// Port of control connections (TCP) and frames (UDP).
    pub port: u16,
    /// The targets to dial, each as the `HOST[:PORT]` that was given to `launch` or `connect`.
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
    /// Returns the name, nickname and reachability of every host, including those that are down.
    pub fn hosts(&self) -> impl Iterator<Item = (PeerName, &str, Reach)> {
        let peers = self.peers.iter().map(|peer| (peer.name, peer.nickname.as_str(), peer.reachable));
        let down = self.down.iter().map(|host| (host.name, host.nickname.as_str(), Reach::Unreachable));
        peers.chain(down)
    }

    /// Returns the name to display for a host: its nickname, or its peer name if it has none.
    pub fn host_name(&self, name: PeerName) -> String {
        for (peer, nickname, _) in self.hosts() {
            if peer == name && !nickname.is_empty() {
                return nickname.to_owned();
            }
        }
        name.to_string()
    }
}

/// A host that is down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Down {
    /// The host's permanent peer name.
    pub name: PeerName,
    /// The host's nickname; empty if it is unknown, or another host has taken it.
    pub nickname: String,
}

/// The connection status of a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetStatus {
    /// The target, as listed in [`Router::targets`].
    pub target: String,
    /// True if frames can flow to the target's peer.
    pub connected: bool,
    /// True if the target is currently being dialled.
    pub dialling: bool,
    /// True if the target leads to this router itself.
    pub ourselves: bool,
    /// The peer that last answered at the target.
    #[serde(default)]
    pub peer: Option<PeerName>,
    /// The reason why the target is not connected; may be empty.
    pub info: String,
}

weft_wire::labelled! {
    /// The authentication mode of a network, which determines who can join it.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Encryption {
        /// Only peers that were named, know the password or have a certificate can join.
        Enabled = "enabled (password)",
        /// Anyone can join. Only a router before release 0.6.0 reports this.
        Open = "OPEN to anybody (no password)",
    }
}

/// An existing or desired connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// True if this peer dialled the connection.
    pub outbound: bool,
    /// Address and port of the other end; the target as typed where no address is known.
    pub address: String,
    /// The connection's state.
    pub state: ConnectionState,
    /// The peer at the other end, once known.
    #[serde(default)]
    pub peer: Option<PeerName>,
    /// The nickname of the peer at the other end.
    pub nickname: Option<String>,
    /// The encapsulation of the frames, once the connection is established.
    pub overlay: Option<Overlay>,
    /// True if the router's datagrams are sent inside a TCP connection, because UDP does not pass.
    #[serde(default)]
    pub over_tcp: bool,
    /// The kind of cipher that seals frames; none before there are keys, or if frames go in clear. `Aes256Gcm` covers
    /// every AES-based cipher, because clients know only these two values; `cipher` has the exact name.
    pub encrypted: Option<Suite>,
    /// The name of the cipher, as in `aegis-256`; `None` if `encrypted` is.
    #[serde(default)]
    pub cipher: Option<String>,
    /// Round trip of the last heartbeat, in microseconds.
    pub rtt_us: Option<u64>,
    /// The largest frame that goes through unsplit, in bytes without the Ethernet header.
    pub mtu: Option<u16>,
    /// The reason for the connection's state: what failed, or what the other end reported.
    pub info: String,
    /// The seconds until the address is dialled again.
    pub retry_in_s: Option<u64>,
}

weft_wire::labelled! {
    /// The state of a connection, in the order in which `weft status` counts them.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum ConnectionState {
        /// The connection carries frames.
        Established = "established",
        /// The connection is open, but not yet established.
        Pending = "pending",
        /// The connection is closed, and will be dialled again.
        Retrying = "retrying",
        /// The connection is closed, and this peer will not dial it again.
        Failed = "failed",
        /// The connection is being dialled.
        Connecting = "connecting",
    }
}

weft_wire::labelled! {
    /// The encapsulation in which a connection's frames travel.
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
    /// The peer's permanent name.
    pub name: PeerName,
    /// The peer's nickname.
    pub nickname: String,
    /// The id of the peer's current run (router process), as 16 hex digits.
    pub uid: String,
    /// The version of weft that the peer runs, once known.
    pub version: Option<String>,
    /// The connections that the peer reports.
    pub links: Vec<Link>,
    /// The route by which frames reach the peer.
    pub reachable: Reach,
}

/// The route by which frames reach a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reach {
    /// The peer is this router itself.
    Us,
    /// Frames use a direct connection.
    Direct,
    /// Frames are relayed through this neighbour.
    Via(PeerName),
    /// No route leads to the peer.
    Unreachable,
}

/// A connection, as reported by the peer at one end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The peer at the other end.
    pub peer: PeerName,
    /// The nickname of the peer at the other end.
    pub nickname: String,
    /// The address of the other end, as the reporting peer sees it.
    pub address: String,
    /// True if the reporting peer dialled the connection.
    pub outbound: bool,
    /// True if the reporting peer considers the connection established.
    pub established: bool,
}

/// The next hop for frames to one peer.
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
    /// The neighbours that this peer forwards the frames to.
    pub via: Vec<PeerName>,
}

/// One entry of the MAC table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mac {
    /// The MAC address.
    pub mac: MacAddr,
    /// The peer at which the MAC is located.
    pub peer: PeerName,
    /// The nickname of the peer at which the MAC is located.
    pub nickname: String,
    /// The source from which the MAC's location was learned.
    #[serde(default)]
    pub known: Known,
    /// The IP addresses that the MAC is known to have.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// The seconds since the MAC was last seen.
    pub age_s: u64,
}

weft_wire::labelled! {
    /// The source from which a MAC's location was learned, the most reliable first.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Known {
        /// A container with this MAC was attached at the peer.
        Registered = "registered",
        /// The peer announced that it has seen the MAC locally.
        Told = "told",
        /// This router has received frames with the MAC from the peer.
        #[default]
        Seen = "seen",
    }
}

/// The state of the router's DNS resolver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dns {
    /// The domain, with its trailing dot.
    pub domain: String,
    /// The addresses on which the resolver listens.
    pub addresses: Vec<SocketAddr>,
    /// The upstream servers for all other names, in query order.
    pub upstream: Vec<SocketAddr>,
    /// The time for which answers may be cached, in seconds.
    pub ttl: u32,
    /// All records of reachable peers.
    pub entries: Vec<Name>,
}

/// A DNS record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Name {
    /// The fully qualified name, with its trailing dot.
    pub name: String,
    /// The container that owns the record.
    pub container: ContainerId,
    /// The peer at which the record was registered.
    pub origin: PeerName,
    /// The address that the name resolves to.
    pub address: IpAddr,
}
