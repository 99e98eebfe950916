//! Reconciles the kernel with the peer's [`Desired`] state, and reports what it observes.
//!
//! ```text
//!                  ┌─▶ links ─ bridges ─┬─▶ containers
//!   Kernel::set ───┼─▶ fast datapath ◀──┴─▶ MACs ◀── Kernel::place
//!                  └─▶ filter, four tables,  gateways, flows, checks   all of them ──▶ Report
//! ```
//!
//! Each part implements `Reconcile`, and one loop in `reconciler` runs it. Each has a thread of its own, because the
//! kernel carries out a netlink request before the call returns: a large table must not delay a gateway's address,
//! which expires within seconds, nor the daemon.

mod backoff;
mod containers;
mod fast_datapath;
mod filter;
mod flows;
mod gateways;
mod guards;
mod host_timeout;
mod links;
mod listeners;
mod macs;
mod ranges;
mod reconciler;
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
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tracing::{debug, warn};
use weft_api::Cidr;
use weft_rules::nft::TableId;
use weft_rules::tables::{docker_bridges, expose, fence::TABLE as FENCE, router_advertisements, vxlan_guard};
use weft_rules::{Desired, LinkNames, Part, Placement, Report, Versioned, gateway, policy, service};
use weft_wire::{MacAddr, NetworkKey, PeerName};

use crate::container::{docker_ports, netns_lookup};
use crate::firewall::nftables;
use crate::net::links::{is_kind, name_of};
use crate::net::netns::run_in;
use crate::sockets::tap::{Tap, TapError};
use crate::switch::bridge::BridgeError;
use crate::system::executor;
use crate::{Netlink, NetlinkError};
use containers::{Containers, Notice};
use fast_datapath::FastDatapath;
use filter::Filter;
use flows::{Flows, TranslationChanged};
use gateways::Gateways;
use guards::GuardTable;
pub use host_timeout::{HOST_TIMEOUT_FILE, restore_host_timeout};
use links::{Links, Switch, Switches};
use listeners::Listeners;
pub use listeners::PRECEDENCE_FILE;
use macs::{FdbQueue, Macs};
use ranges::Ranges;
use reconciler::{Reconcile, Reports, drive};
use rules::Rules;
use tables::HostTable;

/// The settings of the reconciler, which are fixed while the router runs.
#[derive(Debug, Clone)]
pub struct KernelConfig {
    /// The links of the default network.
    pub links: LinkNames,
    /// The MAC of every bridge.
    pub mac: MacAddr,
    /// The MTU of every network, in bytes.
    pub mtu: u32,
    /// The number of queues of each TAP.
    pub tap_queues: NonZeroUsize,
    /// The interfaces that no path to another host may use.
    pub excluded_links: Vec<String>,
    /// The subnets that no path to another host may use.
    pub excluded_subnets: Vec<Cidr>,
    /// The name of the default network's VXLAN.
    pub vxlan: String,
    /// The UDP port of all VXLANs.
    pub vxlan_port: u16,
    /// The name prefix of the host's ends of containers' interfaces.
    pub port_prefix: &'static str,
    /// True if a plugin process is expected to forward the DNS queries of containers on Docker's networks.
    pub has_docker_names: bool,
    /// The file that lists the bridges joined to the default one, see [`crate::switch::bridge_link`].
    pub bridge_links: PathBuf,
    /// The file that records the host's own timeout for half-closed connections while services need a longer one.
    pub host_timeout: PathBuf,
    /// The file that records who had each published port first.
    pub precedence: PathBuf,
}

impl KernelConfig {
    fn is_port(&self, link: &LinkMessage) -> bool {
        name_of(link).starts_with(self.port_prefix) && is_kind(link, &InfoKind::Veth)
    }
}

/// The result of [`Kernel::start`]: the running reconciler, and the host's state at the start.
#[derive(Debug)]
pub struct Started {
    /// The handle to the running reconciler.
    pub kernel: Kernel,
    /// The default network's TAP.
    pub tap: Arc<Tap>,
    /// The reconciler's reports. Its parts block while the channel is full.
    pub reports: mpsc::Receiver<Report>,
    /// The host's ends of containers' interfaces; `None` if they cannot be listed.
    pub ports: Option<BTreeSet<String>>,
    /// The host's addresses, as in [`Report::Addresses`].
    pub addresses: Vec<Cidr>,
}

/// An error from bringing a network's links up, or from starting the reconciler.
#[derive(Debug, Error)]
pub enum StartError {
    /// The kernel refused a netlink request.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// The bridge cannot be created or configured.
    #[error(transparent)]
    Bridge(#[from] BridgeError),
    /// The TAP cannot be created or opened.
    #[error(transparent)]
    Tap(#[from] TapError),
    /// A thread or its runtime cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}

/// The resources that each part gets when it is created.
struct Context {
    config: Arc<KernelConfig>,
    /// A netlink socket that belongs to this part alone.
    netlink: Netlink,
    reports: Reports,
}

/// The TAPs of all networks except the default one.
type Taps = BTreeMap<NetworkKey, Arc<Tap>>;

/// A function that sends one part its share of the desired state, if that has a new version.
type Feed = Box<dyn Fn(&Desired) + Send + Sync>;

/// The reconciler that applies the desired state to the kernel. Dropping it stops its threads and leaves the kernel as
/// it is.
pub struct Kernel {
    config: Arc<KernelConfig>,
    netlink: Netlink,
    reports: Reports,
    feeds: Vec<Feed>,
    queue: Arc<FdbQueue>,
    notices: mpsc::Sender<Notice>,
    taps: watch::Receiver<Taps>,
    /// The channel by which [`Self::stop`] waits for the threads, each of which holds a receiver.
    running: watch::Sender<()>,
    translation_changed: TranslationChanged,
}

impl std::fmt::Debug for Kernel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kernel").finish_non_exhaustive()
    }
}

impl Kernel {
    /// Starts the reconciler, and brings the default network's bridge and TAP up. A part changes nothing until its
    /// desired state has a version above 0; repairs and placements start with the first version of the links. A
    /// predecessor's TAPs are `inherited`, and can be used at once.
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

        let ports = docker_ports::with_own_ports(&netlink, config.port_prefix)
            .await
            .inspect_err(|error| debug!(%error, "cannot list the containers' veth interfaces"));
        let addresses = links::host_addresses(&netlink).await.unwrap_or_default();
        let (sender, reports) = mpsc::channel(REPORT_QUEUE_CAPACITY);
        Ok(Started {
            kernel: Self::start_parts(Arc::new(config), netlink, Reports(sender), taps).await?,
            tap,
            reports,
            ports: ports.ok(),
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
        let (publish_vxlans, vxlans) = watch::channel(Versioned::default());
        let (notices, noticed) = mpsc::channel(REPORT_QUEUE_CAPACITY);
        let mut kernel = Self {
            config,
            netlink,
            reports,
            feeds: Vec::new(),
            queue: Arc::default(),
            notices,
            taps,
            running: watch::Sender::new(()),
            translation_changed: TranslationChanged::default(),
        };

        let ranges = kernel.feed(|all| &all.ranges);
        kernel
            .start_part(
                Part::Links,
                |all| &all.links,
                |context| Links::new(context, ranges, publish_switches, publish_taps),
            )
            .await?;
        let bridges = switches.clone();
        kernel
            .start_part(Part::Containers, |all| &all.containers, |context| Containers::new(context, bridges, noticed))
            .await?;
        let translation_changed = kernel.translation_changed.clone();
        kernel
            .start_part(Part::Gateways, |all| &all.gateways, |context| Gateways::new(context, translation_changed))
            .await?;
        let translation_changed = kernel.translation_changed.clone();
        kernel.start_part(Part::Flows, |all| &all.flows, |context| Flows::new(context, translation_changed)).await?;
        kernel.start_part(Part::Ranges, |all| &all.ranges, Ranges::new).await?;
        kernel
            .start_part(
                Part::Listeners,
                |all| &all.listeners,
                |context| Listeners { precedence_file: context.config.precedence.clone() },
            )
            .await?;
        kernel.start_part(Part::Fence, |all| &all.fence, |_| GuardTable::fence()).await?;
        kernel.start_part(Part::Published, |all| &all.published, |_| GuardTable::published()).await?;
        let translation_changed = kernel.translation_changed.clone();
        kernel
            .start_part(Part::Filter, |all| &all.filter, |context| Filter::new(context.netlink, translation_changed))
            .await?;
        kernel.start_table(Part::Policies, |all| &all.policies).await?;
        kernel.start_table(Part::Services, |all| &all.services).await?;
        kernel.start_table(Part::GatewayRules, |all| &all.gateway_rules).await?;

        let queue = kernel.queue.clone();
        let bridges = switches.clone();
        kernel
            .spawn("Macs", async move |context: Context| {
                let reports = context.reports.clone();
                let mut macs = Macs::new(context, queue, vxlans);
                drive(&mut macs, switches, None, &reports).await;
            })
            .await?;
        kernel
            .start_part(
                Part::FastDatapath,
                |all| &all.fast_datapath,
                |context| FastDatapath::new(context, bridges, publish_vxlans),
            )
            .await?;
        Ok(kernel)
    }

    async fn start_table<R: Rules + Default + Send + Sync + 'static>(
        &mut self,
        part: Part,
        field: fn(&Desired) -> &Versioned<R>,
    ) -> Result<(), StartError> {
        let translation_changed = self.translation_changed.clone();
        self.start_part(part, field, |context| {
            HostTable::new(translation_changed, context.config.host_timeout.clone(), context.config.precedence.clone())
        })
        .await
    }

    async fn start_part<R: Reconcile<Spec: Default + Send + Sync + 'static>>(
        &mut self,
        part: Part,
        field: fn(&Desired) -> &Versioned<R::Spec>,
        create: impl FnOnce(Context) -> R + Send + 'static,
    ) -> Result<(), StartError> {
        let mut specs = self.feed(field);
        self.spawn(&format!("{part:?}"), async move |context: Context| {
            // The part is created only with its first version, so an unused part subscribes to no kernel events.
            if specs.changed().await.is_ok() {
                let reports = context.reports.clone();
                drive(&mut create(context), specs, Some(part), &reports).await;
            }
        })
        .await
    }

    /// Runs a part on a new thread, which is in the caller's network namespace. Returns once the thread has its runtime
    /// and netlink socket.
    async fn spawn(&self, name: &str, run: impl AsyncFnOnce(Context) + Send + 'static) -> Result<(), StartError> {
        let config = self.config.clone();
        let reports = self.reports.clone();
        let running = self.running.subscribe();
        let (send_failure, failure) = oneshot::channel();
        let thread = thread::Builder::new().name(format!("weft-{}", name.to_lowercase()));
        let spawned = thread.spawn(move || {
            let _running = running;
            match runtime_with_netlink() {
                Ok((runtime, netlink)) => {
                    drop(send_failure);
                    runtime.block_on(run(Context { config, netlink, reports }));
                }
                Err(error) => {
                    let _ = send_failure.send(error);
                }
            }
        });
        spawned.map_err(StartError::Thread)?;
        match failure.await {
            Ok(error) => Err(error),
            // The thread dropped the sender, so it has started.
            Err(_) => Ok(()),
        }
    }

    /// Subscribes to one field of the desired state. The receiver gets each new version that is passed to
    /// [`Self::set`].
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

    /// Sets the desired state, and wakes the parts whose versions have changed.
    pub fn set(&self, desired: &Desired) {
        for feed in &self.feeds {
            feed(desired);
        }
    }

    /// Sets the port to which a network's bridge sends the frames for a MAC. The entry is restored if the links are
    /// recreated.
    pub fn place(&self, network: NetworkKey, mac: MacAddr, placement: Placement) {
        self.queue.place((network, mac), placement);
    }

    /// Looks up the ports on which the bridges have learned these MACs. Each result arrives as a [`Report::Learned`].
    pub fn find_ports(&self, macs: Vec<(NetworkKey, MacAddr)>) {
        self.queue.look_up(macs);
    }

    /// Reads the multicast groups of the local interface with this MAC now, and not only at its next routine check.
    pub fn read_groups_of(&self, mac: MacAddr) {
        let _ = self.notices.try_send(Notice::Membership(mac));
    }

    /// Filters the floods on this host's bridges for a while, because there are many.
    pub fn filter_floods(&self) {
        let _ = self.notices.try_send(Notice::Floods);
    }

    /// Sends a probe frame to a peer's bridge through the VXLAN. The frame is dropped if there is no VXLAN, or if too
    /// many are queued.
    pub fn send_probe(&self, peer: PeerName, to: (Ipv4Addr, u16), frame: Vec<u8>) {
        self.queue.probe(peer.to_mac(), to, frame);
    }

    /// Returns the TAPs of all networks except the default one, up to date as of the last report about a network or the
    /// links.
    pub fn taps(&self) -> BTreeMap<NetworkKey, Arc<Tap>> {
        self.taps.borrow().clone()
    }

    /// Returns a netlink socket that is served by the runtime on which the reconciler was started.
    pub fn netlink(&self) -> Netlink {
        self.netlink.clone()
    }

    /// Stops the reconciler and leaves the kernel as it is, for the next run. Waits for the parts to finish, so that no
    /// firewall tool writes a rule after that run, or `weft reset`, has started.
    pub async fn stop(&mut self) {
        self.feeds.clear();
        if timeout(STOP_TIMEOUT, self.running.closed()).await.is_err() {
            warn!("the kernel or a firewall tool is slow: a change of links or rules may be unfinished");
        }
    }
}

/// Removes weft's tables from the containers behind these ports. Containers that cannot be found are skipped.
pub async fn remove_container_tables(netlink: &Netlink, ports: &BTreeSet<String>) {
    for (_, location) in netns_lookup::behind(netlink, ports).await.unwrap_or_default() {
        if let Some(ns) = location.open() {
            // A container that cannot be entered keeps a table that leads nowhere.
            let _ = run_in(&ns, || {
                [service::TABLE, gateway::replies::TABLE, policy::closed_links::TABLE].map(nftables::delete_table)
            });
        }
    }
}

/// Removes the tables that the reconciler creates on the host. The VXLANs must be gone, since their guard is among
/// them.
///
/// # Errors
/// The kernel refuses; the remaining tables stay.
pub fn remove_tables() -> Result<(), nftables::Error> {
    HOST_TABLES.into_iter().chain(docker_bridges::TABLES).try_for_each(nftables::delete_table)
}

/// Removes the routes and routing rules that the reconciler creates on the host.
///
/// # Errors
/// The kernel refuses.
pub async fn remove_routing_rules(netlink: &Netlink, bridge: &str) -> Result<(), NetlinkError> {
    links::access::replace_rules(netlink, &BTreeSet::new()).await?;
    gateways::remove_routes(netlink, bridge).await
}

/// Creates a runtime for this thread, and a netlink socket that it serves.
fn runtime_with_netlink() -> Result<(Runtime, Netlink), StartError> {
    let runtime = executor::new().map_err(StartError::Thread)?;
    let netlink = runtime.block_on(async { Netlink::new() })?;
    Ok((runtime, netlink))
}

/// Sends a value to other parts as a new version, unless it equals the last one.
fn publish<T: PartialEq>(to: &watch::Sender<Versioned<T>>, value: T) {
    to.send_if_modified(|last| {
        let before = last.version();
        last.set(value);
        last.version() != before
    });
}

/// The reconciler's tables on the host, except the interlock, which the kernel removes when the router exits.
const HOST_TABLES: [TableId; 9] = [
    FENCE,
    vxlan_guard::TABLE,
    expose::TABLE,
    router_advertisements::TABLE,
    policy::TABLE,
    policy::PUBLISHED_TABLE,
    gateway::TABLE,
    gateway::uplinks::TABLE,
    service::TABLE,
];
/// The maximum number of reports that wait to be read.
const REPORT_QUEUE_CAPACITY: usize = 256;
/// The time that a stopping router waits for the parts: less than its successor waits for the lock.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests;
