//! The network paths to another host, and which of them frames use.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use weft_wire::NetworkKey;

/// The response to `GET /paths/{host}`: the route to a host, and the paths of the direct link with it. Costs are in
/// milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HostPaths {
    /// The host's nickname.
    pub host: String,
    /// The neighbour that frames are sent to, if they take a detour.
    pub via: Option<String>,
    /// The cost of the route, including the cost of its hops; `None` if there is no route.
    pub route_cost: Option<u32>,
    /// The cost of the direct link, including the cost of one hop; `None` unless the link can carry frames.
    pub link_cost: Option<u32>,
    /// The paths of the direct link, the best first; empty if the host is not a neighbour.
    pub paths: Vec<Path>,
    /// The networks whose frames to the host take the fast datapath, in clear; empty from a router before 0.5.0.
    #[serde(default)]
    pub fastdp_networks: Vec<NetworkKey>,
}

/// One address of a neighbour with one transport. Only a working path has measurements.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Path {
    /// The neighbour's address.
    pub address: SocketAddr,
    /// The protocol that transports the datagrams.
    pub transport: Transport,
    /// The reason why the link does or does not use the path.
    pub verdict: Verdict,
    /// The seconds until the path's hold-down ends and frames may return to it.
    pub held_down_s: Option<u64>,
    /// The smoothed round trip, in microseconds.
    pub rtt_us: Option<u64>,
    /// The path's level of packet loss.
    pub loss: Option<Loss>,
    /// The largest packet that passes without fragmentation; `None` for TCP.
    pub mtu: Option<u16>,
    /// The path's cost, in milliseconds.
    pub cost: Option<u32>,
}

impl Path {
    /// Creates a path without measurements.
    pub fn new(address: SocketAddr, transport: Transport, verdict: Verdict) -> Self {
        Self { address, transport, verdict, held_down_s: None, rtt_us: None, loss: None, mtu: None, cost: None }
    }
}

weft_wire::labelled! {
    /// The transport of a path.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    #[non_exhaustive]
    pub enum Transport {
        /// Plain UDP datagrams.
        Udp = "udp",
        /// Datagrams inside a TCP connection.
        Tcp = "tcp",
    }
}

weft_wire::labelled! {
    /// The level of packet loss on a path.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    #[non_exhaustive]
    pub enum Loss {
        /// Up to about 5 % of packets are lost.
        Low = "low",
        /// Enough packets are lost to slow a TCP stream down.
        High = "high",
        /// More than about a fifth of the packets are lost.
        Heavy = "heavy",
    }
}

/// The reason why a link does or does not use a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Verdict {
    /// The link sends its frames on this path.
    InUse,
    /// The path costs more than the path in use, or saves too little to justify a switch.
    NotBetter,
    /// The path may be better than the path in use, and is being measured.
    OnTrial,
    /// The path is better, but frames left it recently and its hold-down has not ended.
    HeldDown,
    /// The path delivers only short datagrams.
    DropsLongPackets,
    /// Probes on the path get no answer.
    Silent,
    /// The path is not probed, since it cannot be better than the path in use.
    NotTried,
    /// The path uses UDP, and one of the two hosts has `--force-tcp`.
    Forbidden,
    /// A verdict of a newer router.
    #[serde(other)]
    Other,
}
