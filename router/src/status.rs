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
    /// Connected, but not ready for frames; the reason says what it waits for.
    Pending,
    /// Frames may flow.
    Established,
    /// It failed or has ended; the reason says why, and it may be retried.
    Failed,
    /// Being dialled again after a failure; the reason says what that was.
    Retrying,
    /// Being dialled for the first time.
    Connecting,
}

/// A connection that exists, is wanted, or failed recently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionStatus {
    /// Whether we dial, or dialled.
    pub outbound: bool,
    /// The address at the other end, once known; that of the path in use if frames have moved to another.
    pub remote: Option<SocketAddr>,
    /// The target that was configured or discovered.
    pub target: Option<Target>,
    /// Its state.
    pub state: ConnectionState,
    /// Who is at the other end, once known.
    pub peer: Option<(PeerName, Nickname)>,
    /// The cipher that seals its frames, once agreed.
    pub suite: Option<Suite>,
    /// The round-trip time, once measured.
    pub rtt: Option<Duration>,
    /// Whether its frames take a data stream.
    pub is_over_tcp: bool,
    /// The largest packet that fits one datagram, in bytes, capped at the network's MTU; larger ones are
    /// fragmented.
    pub mtu: Option<u16>,
    /// Who carries its frames.
    pub datapath_status: DatapathStatus,
    /// Where the peer's datagrams come from, once they do.
    pub datagrams: Option<SocketAddr>,
    /// Whether control goes over other peers, since neither end can dial the other.
    pub relayed: bool,
    /// What it waits for or why it failed, if there is anything to say.
    pub reason: Option<Reason>,
    /// When it will be dialled next.
    pub retry_at: Option<Instant>,
}

impl ConnectionStatus {
    /// The address to display: the remote address, or else the target.
    pub fn address(&self) -> String {
        match (self.remote, &self.target) {
            (Some(remote), _) => remote.to_string(),
            (None, Some(target)) => target.to_string(),
            (None, None) => String::new(),
        }
    }

    /// The text of the reason; empty if there is none.
    #[cfg(test)]
    pub(crate) fn info(&self) -> String {
        self.reason.as_ref().map(Reason::to_string).unwrap_or_default()
    }
}

/// One of our connections, as it is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnLink {
    /// What routes are worked out from.
    pub state: LinkState,
    /// Whether we dialled.
    pub outbound: bool,
    /// Where the peer can be dialled; for a relayed connection, which has no dialled address, where the peer is seen.
    pub address: SocketAddr,
    /// Where the peer's datagrams come from, if that is another address.
    pub datagrams: Option<SocketAddr>,
}
