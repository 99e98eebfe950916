//! Probes of a container by its own host, whose results `weft trace` shows.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::service::Protocol;

/// The request `POST /inspect`: asks a container's host to probe the container, which takes up to two seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspect {
    /// An address of the container.
    pub container: IpAddr,
    /// The protocol whose listening sockets are wanted.
    #[serde(default)]
    pub protocol: Protocol,
    /// The source and destination of a TCP connection to watch for, which the caller keeps trying meanwhile.
    #[serde(default)]
    pub connection: Option<(SocketAddr, SocketAddr)>,
}

/// The response to [`Inspect`]: the results of probing a container from its own host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Inspection {
    /// True if the container answers its host's ARP request or neighbour solicitation. This is not tested if the
    /// request names a connection.
    pub answers: bool,
    /// The addresses of the container's listening sockets; `None` if its namespace cannot be entered.
    pub listeners: Option<Vec<SocketAddr>>,
    /// The progress through the host of the watched connection's packets to its destination.
    pub request: Passage,
    /// The progress through the host of the watched connection's reply packets.
    pub reply: Passage,
    /// True if the host's policies dropped packets of the watched connection.
    pub denied: bool,
}

/// The progress of a connection's packets through a host, in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Passage {
    /// True if packets entered the host, from a container or from another host.
    pub entered: bool,
    /// True if the packets left the host again.
    pub left: bool,
}
