//! What is different on the networks of a swarm, which its managers make for all its nodes.
//!
//! ```text
//!   manager   RequestPool, RequestAddress (gateway), AllocateNetwork, RequestAddress for each task
//!   node      RequestPool, RequestAddress (that one), CreateNetwork, CreateEndpoint, Join
//! ```
//! The manager allocates in the global space, and each node then requests that same address in its local space. The
//! manager's host holds it in the ring; the node's request allocates nothing. A new manager requests all addresses
//! again, and treats those held by its predecessor as its own.

use serde::Deserialize;
use serde_json::{Map, Value, json};

/// For whom the plugin works, which Docker is told once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// For the daemon of this host, which makes networks of its own: a plugin of the first kind, found by
    /// its socket.
    Host,
    /// For a swarm: Docker takes only a plugin that it runs itself.
    Swarm,
}

impl Role {
    /// The scope of this driver's networks, as Docker names it.
    pub(super) const fn scope(self) -> &'static str {
        match self {
            Self::Host => "local",
            Self::Swarm => "global",
        }
    }
}

/// `NetworkDriver.AllocateNetwork`, as far as it is ours.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct AllocateNetwork {
    /// The user's `-o` options.
    options: Option<Map<String, Value>>,
}

/// A network costs nothing until a node makes it. What the user said must reach the nodes: all of them get these options
/// in `CreateNetwork`, and no others.
pub(super) fn allocate_network(asked: AllocateNetwork) -> Value {
    let mut options = asked.options.unwrap_or_default();
    options.retain(|_, value| value.is_string());
    json!({ "Options": options })
}
