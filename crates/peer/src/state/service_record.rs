//! What hosts remember of a service that labels declare. The state file and gossip have it in the same form.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft_api::Cidr;
use weft_wire::PeerName;

/// The record of a declared service. Of two records of one service, the greater counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceRecord {
    /// When a container was last known to run, or else when the service was removed, in Unix seconds.
    pub time: u64,
    /// Whether `weft service remove` has ended it. Such a record has nothing else, and outranks older ones for a while.
    pub is_removed: bool,
    /// Its addresses.
    pub addresses: Vec<Cidr>,
    /// The labels that define it, other than its name.
    pub labels: BTreeMap<String, String>,
    /// The nickname of the host on which the last container ran.
    pub last_host: String,
    /// The hosts that have containers of it, running or stopped, or had some when they went down.
    pub hosts: BTreeSet<PeerName>,
}
