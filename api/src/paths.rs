//! The ways to another host, and which of them frames take.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// `GET /paths/{host}`: the route to a host, and the paths of the direct link with it. Costs are in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HostPaths {
    /// The host's nickname.
    pub host: String,
    /// The neighbour that frames are sent to, if they take a detour.
    pub via: Option<String>,
    /// What the route costs, with its hops; none if there is no route.
    pub route_cost: Option<u32>,
    /// What the direct link costs, with its hop; none unless it can carry frames.
    pub link_cost: Option<u32>,
    /// The paths of the direct link, its best one first; empty if the host is no neighbour.
    pub paths: Vec<Path>,
}

/// One address of a neighbour, by one transport. The measurements are missing unless it works.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Path {
    /// The neighbour's address.
    pub address: SocketAddr,
    /// What carries the datagrams.
    pub transport: Transport,
    /// Whether the link uses it, or why not.
    pub verdict: Verdict,
    /// The seconds until its hold-down ends.
    pub held_down_s: Option<u64>,
    /// The smoothed round trip, in microseconds.
    pub rtt_us: Option<u64>,
    /// How many packets it loses.
    pub loss: Option<Loss>,
    /// The largest packet that goes through unsplit; none for TCP.
    pub mtu: Option<u16>,
    /// Its cost.
    pub cost: Option<u32>,
}

impl Path {
    /// A path without measurements.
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
        /// Datagrams as they are.
        Udp = "udp",
        /// Datagrams inside a TCP connection.
        Tcp = "tcp",
    }
}

weft_wire::labelled! {
    /// How many packets a path loses.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    #[non_exhaustive]
    pub enum Loss {
        /// Up to about 5 %.
        Low = "low",
        /// Enough to slow a TCP stream down.
        High = "high",
        /// More than about a fifth.
        Heavy = "heavy",
    }
}

/// Whether a link uses a path, or why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Verdict {
    /// The link uses it.
    InUse,
    /// It costs more than the path in use, or too little less.
    NotBetter,
    /// It may be better, and is being measured.
    OnTrial,
    /// It is better, but frames have left it not long ago.
    HeldDown,
    /// Only short datagrams pass.
    DropsLongPackets,
    /// It does not answer.
    Silent,
    /// It is not probed, since it could not be better.
    NotTried,
    /// It is not probed, since the neighbour runs a release that knows one path at a time.
    OldRelease,
    /// It is UDP, and one of the two hosts has `--force-tcp`.
    Forbidden,
    /// A verdict of a newer router.
    #[serde(other)]
    Other,
}
