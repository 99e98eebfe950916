//! The state restored to a container when it restarts: its attachments and its names.
//!
//! The engine that restarts the container knows neither. The router keeps both while the container holds addresses.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_wire::NetworkKey;

/// The request `PUT /attachments/{container}`: records the options with which a container was attached with these
/// addresses. Replaces the previous record for them, except that the bandwidth is kept if none is given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attachment {
    /// The addresses that the container was attached with.
    pub addresses: Vec<IpAddr>,
    /// The network that the container is on.
    pub network: NetworkKey,
    /// True if the container's multicast traffic is routed through this interface.
    pub multicast_route: bool,
    /// True if the container has names and a route to the resolver.
    pub dns: bool,
    /// Rate limit in bits per second, for each direction.
    #[serde(default)]
    pub bandwidth: Option<u64>,
}

/// The response to `GET /attachments/{container}`: the recorded attachments of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Attachments {
    /// The attachments that differ from the defaults of `weft attach`.
    pub attachments: Vec<Attachment>,
    /// True if the container has names, or has suspended names that are restored when it is attached.
    pub has_names: bool,
}

/// `DELETE /names/{container}`: suspends the names of a stopped container. They are restored when it is attached again.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SuspendNames {
    /// The fully qualified names that the container's engine, rather than the router, provides at each start.
    #[serde(default)]
    pub of_engine: Vec<String>,
}

/// The request `POST /handover`: asks a router to hand its work over to a new router. The protocol between the two
/// routers is not part of the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOver {
    /// The name of the abstract unix socket on which the new router listens.
    pub socket: String,
}
