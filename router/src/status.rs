//! Connection status, as shown by `weft status connections`.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_wire::control::Suite;
use weft_wire::{Nickname, PeerName};

use crate::routing::topology::LinkState;
use crate::{DatapathStatus, Reason, Target};

/// The state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConnectionState {
    /// The peer is connected, but not ready for frames; the reason says what the connection waits for.
    Pending,
    /// Frames may flow.
    Established,
    /// The connection has failed or ended; the reason says why, and it may be retried.
    Failed,
    /// The peer is being dialled again after a failure; the reason describes that failure.
    Retrying,
    /// The peer is being dialled for the first time.
    Connecting,
}

/// A connection that exists, is wanted, or failed recently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionStatus {
    /// True if this host is the dialling side.
    pub outbound: bool,
    /// The address at the other end, once known; that of the path in use if frames have moved to another.
    pub remote: Option<SocketAddr>,
    /// The target that was configured or discovered.
    pub target: Option<Target>,
    /// The state of the connection.
    pub state: ConnectionState,
    /// The name and nickname of the peer at the other end, once known.
    pub peer: Option<(PeerName, Nickname)>,
    /// The cipher that seals the connection's frames, once agreed.
    pub suite: Option<Suite>,
    /// The round-trip time, once measured.
    pub rtt: Option<Duration>,
    /// True if frames take a data stream over TCP.
    pub is_over_tcp: bool,
    /// The largest packet that fits one datagram, in bytes, capped at the network's MTU; larger ones are
    /// fragmented.
    pub mtu: Option<u16>,
    /// The datapath that the connection's frames take.
    pub datapath_status: DatapathStatus,
    /// The source address of the peer's datagrams, once some have arrived.
    pub datagrams: Option<SocketAddr>,
    /// True if control messages are relayed by other peers, since neither end can dial the other.
    pub relayed: bool,
    /// The reason why the connection waits, has failed or is degraded, if any.
    pub reason: Option<Reason>,
    /// The time of the next dial.
    pub retry_at: Option<Instant>,
}

impl ConnectionStatus {
    /// Returns the address to display: the remote address, or else the target.
    pub fn address(&self) -> String {
        match (self.remote, &self.target) {
            (Some(remote), _) => remote.to_string(),
            (None, Some(target)) => target.to_string(),
            (None, None) => String::new(),
        }
    }

    /// Returns the text of the reason; empty if there is none.
    #[cfg(test)]
    pub(crate) fn info(&self) -> String {
        self.reason.as_ref().map_or_default(Reason::to_string)
    }
}

/// One of our connections, as it is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnLink {
    /// The state from which routes are computed.
    pub state: LinkState,
    /// True if this host dialled the connection.
    pub outbound: bool,
    /// The address at which the peer can be dialled; for a punched connection, the source of the peer's datagrams.
    pub address: SocketAddr,
    /// The source address of the peer's datagrams, if it differs from `address`.
    pub datagrams: Option<SocketAddr>,
}
