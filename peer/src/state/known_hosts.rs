//! What a host remembers of the others. It has a file of its own, since a host can do without it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use weft_router::Target;
use weft_wire::PeerName;

/// The other hosts that this one has met, by peer name. Without a roster, its own addresses are among them.
pub type KnownHosts = BTreeMap<PeerName, KnownHost>;

/// What was last known of another host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KnownHost {
    /// The addresses at which the host listened, the most promising first.
    pub addresses: Vec<SocketAddr>,
    /// This host's targets that have led to the host.
    pub targets: BTreeSet<Target>,
    /// The time at which the host was found to be unreachable, in Unix seconds.
    pub down_since: Option<u64>,
    /// True if the host never lets a timer take the share of a permanent host, which is false for a node of Kubernetes; `None` if
    /// that is not known.
    pub keeps_shares: Option<bool>,
    /// True if the host owned addresses.
    pub had_share: bool,
    /// True if an operator has removed the host since it was last reachable, or without a roster has forgotten it.
    pub is_removed: bool,
}
