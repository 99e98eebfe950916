//! What a container's own host sees of it, so that `weft trace` need not guess.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::service::Protocol;

/// `POST /inspect`: has the host of a container look at it, which takes up to two seconds.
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

/// The answer to [`Inspect`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Inspection {
    /// Whether the container answers its host's ARP request or neighbour solicitation; not tried with a connection.
    pub answers: bool,
    /// Where it listens; none if its namespace cannot be entered.
    pub listeners: Option<Vec<SocketAddr>>,
    /// What became of the connection's packets to its destination.
    pub request: Passage,
    /// What became of those that go back.
    pub reply: Passage,
    /// Whether this host's policies dropped some of them.
    pub denied: bool,
}

/// Whether packets passed a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Passage {
    /// They came in, from a container or from another host.
    pub entered: bool,
    /// They went out again.
    pub left: bool,
}
