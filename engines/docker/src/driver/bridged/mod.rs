//! Networks of Docker's own bridge driver with weft's addresses: `docker network create --ipam-driver weft-bridge`.
//!
//! Docker does all between a container and its host, and calls the plugin only for addresses:
//!
//! ```text
//!   RequestAddress     the router has joined the bridge, whose new ports are closed        `networks`, `ipam`
//!                      from Docker 28 on, the container's queries are redirected           `first_queries`
//!   the port appears   the router gets its record, and the port opens                      `adoption`
//!   the start event    the record gets Docker's id, and with it labels and names           `crate::watch`
//! ```
//!
//! The driver has a name and a socket of its own, so a release that cannot join bridges fails instead of leaving them
//! local.

mod adoption;
mod first_queries;
mod ipam;
mod networks;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::Mutex;
use weft_linux::container::docker_queries::EarlyRedirects;

use super::dockerd::Dockerd;
pub(crate) use adoption::register_endpoints;
pub use networks::{FIXED_OPTION, SUBNET_PREFIX, SUBNET_RANGES};
pub(super) use networks::{key_of, subnet_ranges};

/// The name of the IPAM driver, as in `docker network create --ipam-driver weft-bridge`.
pub const BRIDGE_IPAM: &str = "weft-bridge";
/// What the name of that driver has after the name of the plugin.
pub const BRIDGE_SUFFIX: &str = "-bridge";

/// The plugin's state for the networks on Docker's bridges.
#[derive(Debug)]
pub(super) struct Bridged {
    /// A lock that keeps an older list of Docker's bridges from overtaking a newer one.
    reporting: Mutex<()>,
    /// The id of the process that has last asked for an address; 0 if it is not visible.
    dockerd: AtomicU32,
    /// The place for the redirections of starting containers' queries; `None` if nobody would answer those.
    early_redirects: Option<Arc<EarlyRedirects>>,
}

impl Bridged {
    pub(super) fn new(early_redirects: Option<Arc<EarlyRedirects>>) -> Self {
        Self { reporting: Mutex::default(), dockerd: AtomicU32::default(), early_redirects }
    }

    fn dockerd(&self) -> Option<Dockerd> {
        Dockerd::of(self.dockerd.load(Ordering::Relaxed))
    }
}
