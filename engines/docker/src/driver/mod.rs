//! The Docker network plugin: `docker run --net weft`, `docker network create -d weft`.
//!
//! dockerd calls us over a unix socket, using the protocol in `protocol`; the socket's server passes each call to
//! [`Driver::answer`]. The pure machine of [`weft_plugin`] decides which address a container gets, and `effects`
//! carries that out. Interfaces are created here, in the host's namespace, and dockerd moves them into the container.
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
mod assigned_addresses;
mod before_docker_29;
mod bridged;
mod call;
mod docker_network;
mod dockerd;
mod effects;
mod gateway_bridge;
mod holders;
mod ipam;
pub(crate) mod known;
mod link;
mod machine;
mod network;
mod network_options;
mod own_name;
mod protocol;
mod swarm;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use weft_api::{CallError, Client};
use weft_attach::calls::hint;
use weft_attach::docker_client::Docker;
use weft_attach::docker_client::model::Network;
use weft_linux::NetlinkError;
use weft_linux::container::docker_queries::EarlyRedirects;
use weft_linux::system::socket::OwnedSocket;
use weft_plugin::{Effect, Plugin, PoolError, Refusal, Role};

pub use crate::driver_name::{DRIVER, is_our_driver};
pub use address_book::{ADDRESS_BOOK_FILE, former_addresses};
pub(crate) use adopt::adopt_endpoint;
pub use assigned_addresses::AssignedAddresses;
use bridged::Bridged;
pub(crate) use bridged::register_endpoints;
pub use bridged::{BRIDGE_IPAM, BRIDGE_SUFFIX, FIXED_OPTION, SUBNET_PREFIX, SUBNET_RANGES};
pub use docker_network::{DOCKER_NETWORK, remove_docker_network, remove_gateway_bridge};
pub(crate) use docker_network::{is_transient, reconcile_network};
pub(crate) use dockerd::Dockerd;
pub(crate) use effects::plugged_addresses;
use gateway_bridge::GatewayBridge;
pub use link::host_end;
pub(crate) use link::remove_unused_pairs;
use machine::Machine;
pub use network_options::{MTU_OPTION, NETWORK_OPTION, PROJECT_OPTION};
pub(crate) use own_name::restore as restore_own_name;

/// The name of weft's own plugin call, which returns once Docker's network has been checked and, if possible, created,
/// and the router knows the faults of the gateway bridge and of the projects.
pub const READY: &str = "Weft.Ready";
/// The time limit for each of dockerd's calls to the plugin.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The divisor of a call's time limit for the wait for a router that has timed out before.
const SHORT_TIMEOUT_DIVISOR: u32 = 10;

/// Returns whether a network has the IPAM driver for Docker's own bridges.
pub(crate) fn is_bridged(network: &Network) -> bool {
    network.ipam.driver.strip_suffix(BRIDGE_SUFFIX).is_some_and(is_our_driver)
}

/// The shell of Docker's network and IPAM plugin.
#[derive(Debug)]
pub(crate) struct Driver {
    pub(crate) machine: Machine,
    router: Client,
    role: Role,
    time_limit: Duration,
    /// True if the last call to the router timed out.
    router_timed_out: AtomicBool,
    /// The Docker daemon, if it was up at the last check.
    docker: watch::Sender<Option<Arc<Docker>>>,
    /// The leases; `None` for the plugin of a swarm, which cannot write beside the router's socket.
    assigned: Option<AssignedAddresses>,
    gateway_bridge: GatewayBridge,
    bridged: Bridged,
}

/// The surroundings of a [`Driver`].
#[derive(Debug)]
pub(crate) struct DriverConfig {
    pub(crate) router: Client,
    pub(crate) role: Role,
    pub(crate) time_limit: Duration,
    /// The router's state directory, if the plugin is to keep an address book there.
    pub(crate) state_dir: Option<PathBuf>,
    /// The plugin's socket. The gateway bridge is changed only while no predecessor or successor may do so.
    pub(crate) socket: Option<OwnedSocket>,
    /// The place for the redirections of starting containers' queries; `None` if nobody would answer those.
    pub(crate) early_redirects: Option<Arc<EarlyRedirects>>,
}

impl DriverConfig {
    /// Describes a plugin that calls the router through this client, and has nothing else.
    pub(crate) const fn new(router: Client, role: Role) -> Self {
        Self { router, role, time_limit: ANSWER_TIMEOUT, state_dir: None, socket: None, early_redirects: None }
    }
}

/// The plugin's HTTP response to dockerd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PluginResponse {
    /// HTTP status. Errors use 200 too, because only then does dockerd show their text unchanged.
    pub(crate) status: u16,
    /// The response body, in JSON.
    pub(crate) body: Vec<u8>,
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
    NoAddress { range: weft_api::Cidr, limit: Duration },
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("weft: {0}{hint}", hint = hint(.0))]
    Router(#[from] CallError),
    #[error("weft: {0}")]
    Pool(#[from] PoolError),
    #[error("weft: {0}")]
    Other(#[from] anyhow::Error),
    #[error("weft: {0:?} is not an address")]
    Address(String),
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

impl Driver {
    /// Starts a plugin on the present runtime. Also returns the effects that concern Docker, for the watch.
    pub(crate) fn start(
        config: DriverConfig,
    ) -> Result<(Arc<Self>, mpsc::UnboundedReceiver<Effect>), getrandom::Error> {
        let DriverConfig { router, role, time_limit, state_dir, socket, early_redirects } = config;
        let book = state_dir.as_deref().and_then(address_book::read).unwrap_or_default();
        let driver = Arc::new(Self {
            machine: Machine::new(Plugin::new(role, time_limit, book, getrandom::u64()?)),
            assigned: (role == Role::Host).then(|| AssignedAddresses::of(&router)),
            router,
            role,
            time_limit,
            router_timed_out: AtomicBool::new(false),
            docker: watch::Sender::default(),
            gateway_bridge: GatewayBridge::new(socket),
            bridged: Bridged::new(early_redirects),
        });
        let (sender, for_watch) = mpsc::unbounded_channel();
        tokio::spawn(Arc::clone(&driver).carry_out_effects(state_dir, sender));
        Ok((driver, for_watch))
    }

    /// Records that this dockerd serves its API, or that none does.
    pub(crate) fn set_docker(&self, docker: Option<Arc<Docker>>) {
        self.machine.with(if docker.is_some() { Plugin::handle_docker_serving } else { Plugin::handle_docker_away });
        self.docker.send_replace(docker);
    }

    fn running_docker(&self) -> Option<Arc<Docker>> {
        self.docker.borrow().clone()
    }

    /// Renews the gateway bridge if that is due and allowed, and reports what is still wrong. Returns true if nothing is.
    pub(crate) async fn check_gateway_bridge(&self, docker: &Docker, may_renew: bool) -> bool {
        self.gateway_bridge.check(docker, &self.router, may_renew).await
    }

    /// Keeps the containers on Docker's gateway bridge apart, for the life of the process.
    ///
    /// # Errors
    /// The host's links cannot be watched.
    pub(crate) async fn guard_gateway_bridge(self: Arc<Self>) -> anyhow::Result<()> {
        self.gateway_bridge.guard().await
    }

    /// Waits until the gateway bridge is not being created or replaced.
    pub(crate) async fn finish_gateway_bridge(&self) {
        self.gateway_bridge.finish().await;
    }

    /// Returns the client for the router, which waits some seconds for one that is down.
    pub(crate) const fn patient_router(&self) -> &Client {
        &self.router
    }

    /// Makes later calls short, if this error shows that the router may not be responding.
    fn note_silence(&self, error: &PluginError) {
        if let PluginError::Timeout { .. }
        | PluginError::NoAddress { .. }
        | PluginError::Router(CallError::Silent { .. }) = error
        {
            self.router_timed_out.store(true, Ordering::Relaxed);
        }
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

#[cfg(test)]
mod tests;
