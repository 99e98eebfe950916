//! The options of a container's interface, which pass unchanged from the engine to the kernel and to the router's state.

use serde::{Deserialize, Serialize};

/// The options with which a container gets an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfaceOptions {
    /// True if the container's multicast is routed through the interface, unless it has such a route already.
    pub multicast_route: bool,
    /// True if the container has DNS names and a route to the resolver.
    pub dns: bool,
    /// The rate limit in bits per second, for each direction. Without one, an interface keeps its limit, and a new
    /// interface takes it from the container's label `weft.bandwidth`.
    #[serde(default)]
    pub bandwidth: Option<u64>,
}

impl InterfaceOptions {
    /// Takes the values that are not set from the options of an earlier attachment.
    pub fn inherit(&mut self, earlier: Self) {
        self.bandwidth = self.bandwidth.or(earlier.bandwidth);
    }
}

impl Default for InterfaceOptions {
    fn default() -> Self {
        Self { multicast_route: true, dns: true, bandwidth: None }
    }
}
