//! The record that hosts keep of a service that labels declare. The state file and gossip have it in the same form.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft_api::Cidr;
use weft_wire::PeerName;

/// The record of a declared service. Of two records of one service, the greater wins.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceRecord {
    /// The time at which a container was last known to run, or else at which the service was removed, in Unix seconds.
    pub time: u64,
    /// True if `weft service remove` has removed the service. Such a record has nothing else, and outranks older ones
    /// for a while.
    pub is_removed: bool,
    /// The service's addresses.
    pub addresses: Vec<Cidr>,
    /// The labels that define the service, other than its name.
    pub labels: BTreeMap<String, String>,
    /// The nickname of the host on which the last container ran.
    pub last_host: String,
    /// The hosts that have containers of the service, running or stopped, or had some when they went down.
    pub hosts: BTreeSet<PeerName>,
    /// The project to which the service belongs, which is empty for containers in none. Release 0.5.0 records none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}
