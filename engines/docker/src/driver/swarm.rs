//! The plugin's behaviour on swarm networks, which a manager creates for all nodes.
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

/// The part of a `NetworkDriver.AllocateNetwork` request that the plugin uses.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct AllocateNetwork {
    /// The user's `-o` options.
    options: Option<Map<String, Value>>,
}

/// Handles `AllocateNetwork`, which allocates nothing. Returns the user's options, since the nodes receive exactly
/// these in `CreateNetwork`.
pub(super) fn allocate_network(request: AllocateNetwork) -> Value {
    let mut options = request.options.unwrap_or_default();
    options.retain(|_, value| value.is_string());
    json!({ "Options": options })
}
