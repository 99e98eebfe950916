//! Keeps the kernel as the peer's [`Desired`] state says, and reports what it observes.
//!
//! ```text
//!                  ┌─▶ links ───── bridges ──┬─▶ containers
//!   Kernel::set ───┼─▶ fast datapath ─ VXLAN ┴─▶ MACs ◀── Kernel::place
//!                  └─▶ filter, three tables, gateways, flows, checks   all of them ──▶ Report
//! ```
//!
//! Each part implements `Reconcile`, and one loop in `driver` runs it. Each has a thread of its own, because the kernel
//! carries out a netlink request before the call returns: a large table must not delay a gateway's address, which
//! expires within seconds, nor the daemon.

mod backoff;
mod containers;
mod driver;
mod fast_datapath;
mod filter;
mod flows;
mod gateways;
mod host_timeout;
mod links;
mod listeners;
mod macs;
mod ranges;
mod refused;
mod rules;
mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use rtnetlink::packet_route::link::{InfoKind, LinkMessage};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tracing::{debug, warn};
use weft_api::Cidr;
use weft_desired::nft::TableId;
use weft_desired::tables::{expose, router_advertisements, vxlan_guard};
use weft_desired::{Desired, LinkNames, Part, Placement, Report, Versioned, gateway, policy, service};
use weft_wire::{MacAddr, NetworkKey, PeerName};

use crate::container::netns_lookup;
use crate::firewall::nftables;
use crate::net::links::{is_kind, name_of};
use crate::net::netns::run_in;
use crate::sockets::tap::{Tap, TapError};
use crate::switch::bridge::BridgeError;
use crate::system::executor;
use crate::{Netlink, NetlinkError};
use containers::Containers;
use driver::{Reconcile, Reports, drive};
use fast_datapath::FastDatapath;
use filter::Filter;
use flows::{Flows, Rewritten};
use gateways::Gateways;
pub use host_timeout::{HOST_TIMEOUT_FILE, restore_host_timeout};
use links::{Links, Switch, Switches};
use listeners::Listeners;
use macs::{FdbQueue, Macs};
use ranges::Ranges;
use rules::Rules;
use tables::HostTable;

/// What is fixed while the router runs.
#[derive(Debug, Clone)]
pub struct KernelConfig {
    /// The links of the default network.
    pub links: LinkNames,
    /// The MAC of every bridge.
    pub mac: MacAddr,
    /// The MTU of every network, in bytes.
    pub mtu: u32,
    /// How many queues the default network's TAP has.
    pub tap_queues: NonZeroUsize,
    /// The name of the VXLAN.
    pub vxlan: String,
    /// Its UDP port.
    pub vxlan_port: u16,
    /// How the names of the host's ends of containers' interfaces begin.
    pub port_prefix: &'static str,
    /// Whether a plugin process is to forward the queries of containers on Docker's networks.
    pub has_docker_names: bool,
    /// The file that lists the bridges joined to the default one, see [`crate::switch::bridge_link`].
    pub bridge_links: PathBuf,
    /// The file that records the host's own timeout for half-closed connections while services need a longer one.
    pub host_timeout: PathBuf,
}

impl KernelConfig {
    fn is_port(&self, link: &LinkMessage) -> bool {
        name_of(link).starts_with(self.port_prefix) && is_kind(link, &InfoKind::Veth)
    }
}

/// A running driver, and what it found.
#[derive(Debug)]
pub struct Started {
    /// The driver.
    pub kernel: Kernel,
    /// The default network's TAP.
    pub tap: Arc<Tap>,
    /// Its reports. The parts wait while these are not read.
    pub reports: mpsc::Receiver<Report>,
    /// The host's ends of containers' interfaces; `None` if they cannot be listed.
    pub ports: Option<BTreeSet<String>>,
    /// The host's addresses, as in [`Report::Addresses`].
    pub addresses: Vec<Cidr>,
}

/// Why a network's links cannot be brought up, or the driver cannot run.
#[derive(Debug, Error)]
pub enum StartError {
    /// The kernel refused something.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// The bridge cannot be had.
    #[error(transparent)]
    Bridge(#[from] BridgeError),
    /// The TAP cannot be had.
    #[error(transparent)]
    Tap(#[from] TapError),
    /// No thread, or no runtime on it.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}

/// What each part is made with.
struct Context {
    config: Arc<KernelConfig>,
    /// A socket of its own.
    netlink: Netlink,
    reports: Reports,
}

/// The TAPs of the networks beside the default one.
type Taps = BTreeMap<NetworkKey, Arc<Tap>>;

/// Passes a part's version on if it is new.
type Feed = Box<dyn Fn(&Desired) + Send + Sync>;

/// The driver. Dropping it ends its threads and leaves the kernel as it is.
pub struct Kernel {
    config: Arc<KernelConfig>,
    netlink: Netlink,
    reports: Reports,
    feeds: Vec<Feed>,
    queue: Arc<FdbQueue>,
    taps: watch::Receiver<Taps>,
    /// Each thread holds a receiver.
    running: watch::Sender<()>,
    rewritten: Rewritten,
}

impl std::fmt::Debug for Kernel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kernel").finish_non_exhaustive()
    }
}

impl Kernel {
    /// Brings the default network's bridge and TAP up. Nothing else changes until a part has a version above 0; repairs
    /// and placements begin with that of the links. A predecessor's TAPs are `inherited`, and can be used at once.
    ///
    /// # Errors
    /// Something essential to forwarding is unavailable: there is no TUN device, permission is denied, or another
    /// router uses the TAP.
    pub async fn start(config: KernelConfig, mut inherited: BTreeMap<NetworkKey, Tap>) -> Result<Started, StartError> {
        let netlink = Netlink::new()?;
        let default = Switch::new(&config, &NetworkKey::Default, &config.links);
        let tap = inherited.remove(&NetworkKey::Default).map(Arc::new);
        let tap = default.bring_up(&netlink, config.tap_queues, tap).await?;
        let taps = inherited.into_iter().map(|(key, tap)| (key, Arc::new(tap))).collect();
        let ports = netlink.list_links(config.port_prefix).await;
        let ports = ports.inspect_err(|error| debug!(%error, "cannot list the containers' veth interfaces"));
        let addresses = links::host_addresses(&netlink).await.unwrap_or_default();
        let (sender, reports) = mpsc::channel(MAX_REPORTS);
        Ok(Started {
            kernel: Self::start_parts(Arc::new(config), netlink, Reports(sender), taps).await?,
            tap,
            reports,
            ports: ports.ok().map(BTreeSet::from_iter),
            addresses,
        })
    }

    async fn start_parts(
        config: Arc<KernelConfig>,
        netlink: Netlink,
        reports: Reports,
        taps: Taps,
    ) -> Result<Self, StartError> {
        let (publish_taps, taps) = watch::channel(taps);
        let (publish_switches, switches) = watch::channel(Versioned::<Switches>::default());
        let (publish_device, device) = watch::channel(Versioned::default());
        let mut kernel = Self {
            config,
            netlink,
            reports,
            feeds: Vec::new(),
            queue: Arc::default(),
            taps,
            running: watch::Sender::new(()),
            rewritten: Rewritten::default(),
        };
        let (ranges, bridges) = (kernel.feed(|all| &all.ranges), switches.clone());
        let links = |context| Links::new(context, ranges, publish_switches, publish_taps);
        let containers = |context| Containers::new(context, bridges);
        kernel.start_part(Part::Links, |all| &all.links, links).await?;
        kernel.start_part(Part::Containers, |all| &all.containers, containers).await?;
        let [by_gateways, by_filter, rewritten] = [(); 3].map(|()| kernel.rewritten.clone());
        let gateways = |context| Gateways::new(context, by_gateways);
        kernel.start_part(Part::Gateways, |all| &all.gateways, gateways).await?;
        let flows = |context| Flows::new(context, rewritten);
        kernel.start_part(Part::Flows, |all| &all.flows, flows).await?;
        kernel.start_part(Part::Ranges, |all| &all.ranges, Ranges).await?;
        kernel.start_part(Part::Listeners, |all| &all.listeners, |_| Listeners).await?;
        kernel.start_part(Part::Filter, |all| &all.filter, |context| Filter::new(context.netlink, by_filter)).await?;
        kernel.start_table(Part::Policies, |all| &all.policies).await?;
        kernel.start_table(Part::Services, |all| &all.services).await?;
        kernel.start_table(Part::GatewayRules, |all| &all.gateway_rules).await?;

        let queue = kernel.queue.clone();
        let macs = async move |context: Context| {
            let reports = context.reports.clone();
            let mut macs = Macs::new(context, queue, device);
            drive(&mut macs, switches, None, &reports).await;
        };
        kernel.spawn("Macs", macs).await?;
        let fast_datapath = |context| FastDatapath::new(context, publish_device);
        kernel.start_part(Part::FastDatapath, |all| &all.fast_datapath, fast_datapath).await?;
        Ok(kernel)
    }

    async fn start_table<R: Rules + Default + Send + Sync + 'static>(
        &mut self,
        part: Part,
        field: fn(&Desired) -> &Versioned<R>,
    ) -> Result<(), StartError> {
        let rewritten = self.rewritten.clone();
        self.start_part(part, field, |context| HostTable::new(rewritten, context.config.host_timeout.clone())).await
    }

    async fn start_part<R: Reconcile<Spec: Default + Send + Sync + 'static>>(
        &mut self,
        part: Part,
        field: fn(&Desired) -> &Versioned<R::Spec>,
        make: impl FnOnce(Context) -> R + Send + 'static,
    ) -> Result<(), StartError> {
        let mut specs = self.feed(field);
        let run = async move |context: Context| {
            // A part that is never needed subscribes to nothing.
            if specs.changed().await.is_ok() {
                let reports = context.reports.clone();
                drive(&mut make(context), specs, Some(part), &reports).await;
            }
        };
        self.spawn(&format!("{part:?}"), run).await
    }

    /// Runs something on a thread of its own, which is in the caller's network namespace.
    async fn spawn(&self, name: &str, run: impl AsyncFnOnce(Context) + Send + 'static) -> Result<(), StartError> {
        let (config, reports) = (self.config.clone(), self.reports.clone());
        let running = self.running.subscribe();
        let (started, failure) = oneshot::channel();
        let thread = thread::Builder::new().name(format!("weft-{}", name.to_lowercase()));
        let spawned = thread.spawn(move || {
            let _running = running;
            let prepare = || {
                let runtime = executor::new().map_err(StartError::Thread)?;
                let netlink = runtime.block_on(async { Netlink::new() })?;
                Ok((runtime, Context { config, netlink, reports }))
            };
            match prepare() {
                Ok((runtime, context)) => {
                    drop(started);
                    runtime.block_on(run(context));
                }
                Err(error) => drop(started.send(error)),
            }
        });
        spawned.map_err(StartError::Thread)?;
        failure.await.map_or(Ok(()), Err)
    }

    /// The versions of a field, as [`Self::set`] passes them on.
    fn feed<T: Default + Send + Sync + 'static>(
        &mut self,
        field: fn(&Desired) -> &Versioned<T>,
    ) -> watch::Receiver<Versioned<T>> {
        let (sender, receiver) = watch::channel(Versioned::<T>::default());
        self.feeds.push(Box::new(move |desired| {
            let spec = field(desired);
            if spec.version() != sender.borrow().version() {
                sender.send_replace(spec.clone());
            }
        }));
        receiver
    }

    /// Wakes the parts whose versions have changed.
    pub fn set(&self, desired: &Desired) {
        for feed in &self.feeds {
            feed(desired);
        }
    }

    /// Sets where a bridge sends the frames for a MAC, also after its links are made again.
    pub fn place(&self, network: NetworkKey, mac: MacAddr, placement: Placement) {
        self.queue.place((network, mac), placement);
    }

    /// Asks behind which ports the bridges have learned these MACs; each is answered by a [`Report::Learned`].
    pub fn find_ports(&self, macs: Vec<(NetworkKey, MacAddr)>) {
        self.queue.look_up(macs);
    }

    /// Sends a frame to a peer's bridge through the VXLAN. It is dropped if there is none, or too many are waiting.
    pub fn send_probe(&self, peer: PeerName, to: (Ipv4Addr, u16), frame: Vec<u8>) {
        self.queue.probe(peer.to_mac(), to, frame);
    }

    /// The TAPs of the networks beside the default one, up to date as of the last report of a network or of the links.
    pub fn taps(&self) -> BTreeMap<NetworkKey, Arc<Tap>> {
        self.taps.borrow().clone()
    }

    /// A netlink socket on the caller's runtime.
    pub fn netlink(&self) -> Netlink {
        self.netlink.clone()
    }

    /// Leaves everything as it is, for the next run. Waits for the parts to end, so that no firewall tool writes a rule
    /// after that run, or `weft reset`, has begun.
    pub async fn stop(&mut self) {
        self.feeds.clear();
        if timeout(STOP_TIMEOUT, self.running.closed()).await.is_err() {
            warn!("the kernel or a firewall tool is slow: a change of links or rules may be unfinished");
        }
    }
}

/// Removes weft's tables from the containers behind these ports, as far as they are found.
pub async fn remove_container_tables(netlink: &Netlink, ports: &BTreeSet<String>) {
    for (_, location) in netns_lookup::behind(netlink, ports).await.unwrap_or_default() {
        if let Some(ns) = location.open() {
            // A container that cannot be entered keeps a table that leads nowhere.
            let _ = run_in(&ns, || [service::TABLE, gateway::replies::TABLE].map(nftables::delete_table));
        }
    }
}

/// Removes the tables that the driver makes on the host. The VXLAN must be gone, since its guard is among them.
///
/// # Errors
/// The kernel refuses; the remaining tables stay.
pub fn remove_tables() -> Result<(), nftables::Error> {
    TABLES.into_iter().try_for_each(nftables::delete_table)
}

/// Removes the routes and routing rules that the driver makes on the host.
///
/// # Errors
/// The kernel refuses.
pub async fn remove_routing_rules(netlink: &Netlink, bridge: &str) -> Result<(), NetlinkError> {
    gateways::remove_routes(netlink, bridge).await
}

/// Makes a value the next version for other parts, unless it is the same as the last.
fn publish<T: PartialEq>(to: &watch::Sender<Versioned<T>>, value: T) {
    to.send_if_modified(|last| {
        let before = last.version();
        last.set(value);
        last.version() != before
    });
}

/// The driver's tables on the host, but for the interlock, which ends with the router.
const TABLES: [TableId; 7] = [
    vxlan_guard::TABLE,
    expose::TABLE,
    router_advertisements::TABLE,
    policy::TABLE,
    gateway::TABLE,
    gateway::uplinks::TABLE,
    service::TABLE,
];
/// The most reports that wait to be read.
const MAX_REPORTS: usize = 256;
/// How long a stopping router waits for the parts: less than its successor waits for the lock.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests;
