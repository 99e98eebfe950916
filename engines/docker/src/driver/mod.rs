//! The Docker network plugin: `docker run --net weft`, `docker network create -d weft`.
//!
//! dockerd calls us over a unix socket, using the protocol in `protocol`; the socket's server passes each call to
//! [`Plugin::answer`]. Addresses and names come from the router's API. Interfaces are created here, in the host's
//! namespace, and dockerd moves them into the container.
//!
//! ```text
//!   network create   RequestPool, RequestAddress (gateway, aux addresses), CreateNetwork
//!   run, connect     RequestAddress, CreateEndpoint, Join
//!   stop, disconnect Leave, DeleteEndpoint, ReleaseAddress
//!   network rm       ReleaseAddress..., ReleasePool, DeleteNetwork
//! ```
//! dockerd waits indefinitely for each response, and a container whose call hangs can never be removed. So every call
//! returns within [`ANSWER_TIMEOUT`], with an explanatory error if necessary. dockerd makes several calls in sequence
//! before it serves clients, so once the router has timed out, later calls get a tenth of that time. Calls may be
//! repeated after a crash of either side, or arrive out of order, so each is idempotent, and everything the plugin
//! needs to know about a pool or endpoint is encoded in the ids.
//!
//! Nothing here may query Docker about the container that a call is for: it would deadlock.

mod address_book;
mod adopt;
mod bridged;
mod call;
mod choice;
mod docker_network;
mod dockerd;
mod gateway_bridge;
mod holders;
mod ipam;
mod known;
mod leases;
mod link;
mod network;
mod network_options;
mod own_name;
mod pool;
mod protocol;
mod released;
mod reserved_addresses;
mod restoration;
mod swarm;
mod turns;
mod upkeep;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use thiserror::Error;
use tokio::time::timeout;
use weft_api::{CallError, Client};
use weft_attach::calls::hint;
use weft_attach::docker_client::model::Network;
use weft_linux::NetlinkError;
use weft_linux::system::socket::OwnedSocket;

pub use crate::driver_name::{DRIVER, is_our_driver};
use address_book::BookFile;
pub use address_book::{ADDRESS_BOOK_FILE, former_addresses};
pub(crate) use adopt::adopt_endpoint;
use bridged::Bridged;
pub(crate) use bridged::register_endpoints;
pub use bridged::{BRIDGE_IPAM, BRIDGE_SUFFIX, FIXED_OPTION, SUBNET_PREFIX, SUBNET_RANGES};
use choice::Candidate;
pub use docker_network::{DOCKER_NETWORK, remove_docker_network, remove_gateway_bridge};
use gateway_bridge::GatewayBridge;
pub use leases::Leases;
pub use link::host_end;
pub use network_options::{MTU_OPTION, NETWORK_OPTION, PROJECT_OPTION};
use pool::Pool;
use released::ReleasedAddresses;
use reserved_addresses::ReservedAddresses;
pub(crate) use reserved_addresses::addresses_in_use;
pub(crate) use restoration::Containers;
pub use swarm::Role;
use upkeep::NetworkChecks;
pub use upkeep::READY;
pub(crate) use upkeep::{Upkeep, needed};

/// The time limit for each of dockerd's calls to the plugin.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The divisor of a call's time limit for shorter waits: for a router that timed out before, and for a pending pool.
const SHORT_TIMEOUT_DIVISOR: u32 = 10;

/// Returns whether a network has the IPAM driver for Docker's own bridges.
pub(crate) fn is_bridged(network: &Network) -> bool {
    network.ipam.driver.strip_suffix(BRIDGE_SUFFIX).is_some_and(is_our_driver)
}

/// Docker's network and IPAM plugin. All that must survive its crash is in files, the kernel or the router.
#[derive(Debug)]
pub struct Plugin {
    router: Client,
    role: Role,
    time_limit: Duration,
    /// True if the last call to the router timed out.
    router_timed_out: AtomicBool,
    /// The pools of networks that dockerd is creating, by id, with the time of each request. An address requested from
    /// such a pool is a gateway or auxiliary address, not a container's.
    pending_pools: Mutex<BTreeMap<String, Instant>>,
    reserved_addresses: ReservedAddresses,
    released: Mutex<ReleasedAddresses>,
    address_book: Option<Arc<BookFile>>,
    /// The container that the watch is starting.
    started_by_us: Mutex<Option<Candidate>>,
    /// The id of the last dockerd whose containers were made to start in turn.
    dockerd_with_turns: AtomicU32,
    /// The containers that the watch cannot start, each with weft's refusal.
    failed_starts: Mutex<BTreeMap<String, String>>,
    checks: NetworkChecks,
    gateway_bridge: GatewayBridge,
    bridged: Bridged,
}

/// The plugin's HTTP response to dockerd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginResponse {
    /// HTTP status. Errors use 200 too, because only then does dockerd show their text unchanged.
    pub status: u16,
    /// The response body, in JSON.
    pub body: Vec<u8>,
}

/// The reason why the plugin refused a call. dockerd shows it to the user.
#[derive(Debug, Error)]
pub(crate) enum PluginError {
    #[error("weft: the request cannot be read: {0}")]
    Request(#[from] serde_json::Error),
    #[error("weft: {call} took longer than {limit:?}: see `weft status` and the router's log")]
    Timeout { call: String, limit: Duration },
    #[error("weft: the router still does not answer after another {0:?}: see `weft status` and the router's log")]
    RouterUnresponsive(Duration),
    #[error("weft: there was no address in {range} within {limit:?}: `weft network ranges` says why")]
    NoAddress { range: String, limit: Duration },
    #[error(
        "weft: this Docker does not say which of the starting containers asks for an address, so weft starts them one by one in a moment, each at the address that it had"
    )]
    AmbiguousStart,
    #[error("weft: {0}{hint}", hint = hint(.0))]
    Router(#[from] CallError),
    #[error("weft: {0}")]
    Pool(#[from] anyhow::Error),
    #[error("weft: {0:?} is not an address")]
    Address(String),
    #[error("weft: {addr} is not in the network's subnet {}", .pool.subnet)]
    OutsideSubnet { addr: std::net::IpAddr, pool: Box<Pool> },
    #[error("weft: no range of IPv4 addresses is set (--ipalloc-range): name the subnet with --subnet")]
    NoPool,
    #[error(
        "weft: no range of IPv6 addresses is set (--ipalloc-range): name an IPv6 subnet with --subnet, such as fd57:1::/64"
    )]
    NoPool6,
    #[error(
        "weft: Docker's own IPAM would give the same addresses on every host: add `--ipam-driver weft`, or for a Compose project run `weft setup compose`"
    )]
    ForeignIpam,
    #[error(
        "weft: the swarm does not know the addresses of other containers on `weft.network`: create the network with this plugin as its --ipam-driver too"
    )]
    SwarmIpamOnSharedNetwork,
    #[error(
        "weft: the swarm would assign addresses of {subnet}, which overlaps weft's range {range}: create the network with another --subnet, or with this plugin as its --ipam-driver too"
    )]
    SwarmSubnetInRange { subnet: weft_api::Cidr, range: weft_api::Cidr },
    #[error(
        "weft: Docker does not take {0}, which this host has a route to or a name server in: name the subnet, with --subnet {0}"
    )]
    SubnetRejected(weft_api::Cidr),
    #[error("weft: the option {name} must be {wanted}")]
    Option { name: String, wanted: &'static str },
    #[error("weft: unknown option {0}; valid options: weft.network, weft.project, weft.multicast")]
    UnknownOption(String),
    #[error(
        "weft: -o com.docker.network.driver.mtu={asked} is not the MTU of all weft's networks, {ours}: leave it out, or start every router with --mtu {asked}"
    )]
    Mtu { asked: String, ours: u16 },
    #[error(
        "weft: the network's MTU of {asked} is more than weft carries: create it with -o com.docker.network.driver.mtu={ours}, or for a Compose project run `weft setup compose` on a host of the network"
    )]
    BridgeMtu { asked: u16, ours: u16 },
    #[error(
        "weft: all hosts must agree on the network's {0} subnet: name it with --subnet, or for a Compose project run `weft setup compose`, with `enable_ipv6: true` in its file if dockerd gives all networks IPv6"
    )]
    NoSubnet(&'static str),
    #[error(
        "weft: the subnet {subnet} overlaps {route}, which this host uses already: choose another. For a Compose project, run `weft setup compose` here, with its name in COMPOSE_PROJECT_NAME, and give the new files to all hosts"
    )]
    SubnetInUse { subnet: weft_api::Cidr, route: weft_api::Cidr },
    #[error("weft: the lease of an address cannot be noted beside the router's socket: {0}")]
    Lease(std::io::Error),
    #[error("weft: the router has not joined Docker's bridge for {0}: `weft status` says why")]
    NotJoined(weft_api::Cidr),
    #[error(
        "weft: the IPAM driver weft-bridge is for Docker's bridge driver, and not for {0}: use the IPAM driver weft"
    )]
    NoBridgeDriver(String),
    #[error("weft: {0} is the address of the network's gateway: choose another")]
    GatewayAddress(std::net::IpAddr),
    #[error(
        "weft: the option {0} needs Docker's bridge: run `weft setup compose --move` with this project's name in COMPOSE_PROJECT_NAME"
    )]
    BridgeOption(String),
    #[error(
        "weft: the project's files have no subnets for the name {0}: run `COMPOSE_PROJECT_NAME={0} weft setup compose` in its folder, and give the files to all hosts"
    )]
    Unrecorded(String),
    #[error("weft: -o weft.network: {0}")]
    Key(#[from] weft_wire::NetworkKeyError),
    #[error("weft: {0:?} cannot be the id of a network")]
    Network(String),
    #[error(
        "weft: the router does not know this network of Docker's ({0}): it does within a minute, unless the plugin's log says why not"
    )]
    UnknownNetwork(String),
    #[error("weft: {0}")]
    Link(#[from] NetlinkError),
    #[error(
        "weft: there is no bridge {0}: is the router running? start it with `weft launch`, or with `systemctl start weft` if it is a service"
    )]
    NoBridge(String),
    #[error("weft: there is no interface for the endpoint {0}: start the container again")]
    NoEndpoint(String),
    #[error(
        "weft: the container has {0} already, on an interface that Docker did not make, and cannot be in that subnet twice: `weft dns add CONTAINER --name NAME` gives it a further name there"
    )]
    SameSubnet(weft_api::Cidr),
    #[error(
        "weft: two of the container's networks have the subnet {0}: give each its own, with `--subnet`, or for a Compose project with `weft setup compose`"
    )]
    NetworksOverlap(weft_api::Cidr),
    #[error("weft: {0:?} cannot be the id of an endpoint")]
    Endpoint(String),
    #[error("weft: {0:?} is not a MAC")]
    Mac(String),
    #[error(
        "weft: the containers on docker_gwbridge cannot be kept apart ({0}): the kernel needs nftables for bridges"
    )]
    Separation(std::io::Error),
    #[error("weft: the system provides no random numbers: {0}")]
    Random(#[from] getrandom::Error),
}

impl Plugin {
    /// Creates a plugin that calls the router through this client.
    pub fn new(router: Client, role: Role) -> Self {
        Self::with_timeout(router, role, ANSWER_TIMEOUT)
    }

    fn with_timeout(router: Client, role: Role, time_limit: Duration) -> Self {
        Self {
            router,
            role,
            time_limit,
            router_timed_out: AtomicBool::new(false),
            pending_pools: Mutex::default(),
            reserved_addresses: ReservedAddresses::default(),
            released: Mutex::default(),
            address_book: None,
            started_by_us: Mutex::default(),
            dockerd_with_turns: AtomicU32::default(),
            failed_starts: Mutex::default(),
            checks: NetworkChecks::default(),
            gateway_bridge: GatewayBridge::default(),
            bridged: Bridged::default(),
        }
    }

    /// Makes the plugin remember the addresses of containers, in the router's state directory.
    #[must_use]
    pub fn with_address_book(mut self, state_dir: &Path) -> Self {
        self.address_book = Some(Arc::new(BookFile::new(state_dir)));
        self
    }

    /// Makes the plugin change the gateway bridge only while no predecessor or successor may do so.
    #[must_use]
    pub fn with_socket(mut self, socket: OwnedSocket) -> Self {
        self.gateway_bridge.socket = Some(socket);
        self
    }

    /// Keeps the containers on Docker's gateway bridge apart, for the life of the process.
    ///
    /// # Errors
    /// The host's links cannot be watched.
    pub async fn guard_gateway_bridge(self: Arc<Self>) -> anyhow::Result<()> {
        self.gateway_bridge.guard().await
    }

    /// Waits until the gateway bridge is not being created or replaced.
    pub async fn finish_gateway_bridge(&self) {
        self.gateway_bridge.finish().await;
    }

    /// Returns the client for the router. After a timeout, first checks briefly that the router responds again.
    async fn router(&self) -> Result<&Client, PluginError> {
        if self.router_timed_out.load(Ordering::Relaxed) {
            // Any response will do. If it is an error, the actual call will get it too.
            let limit = self.time_limit / SHORT_TIMEOUT_DIVISOR;
            let impatient = Client::new(self.router.socket());
            if timeout(limit, impatient.network()).await.is_err() {
                return Err(PluginError::RouterUnresponsive(limit));
            }
            self.router_timed_out.store(false, Ordering::Relaxed);
        }
        Ok(&self.router)
    }
}

/// Locks a part of the plugin's state. It is consistent wherever a panic could occur, so poisoning is ignored.
fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
