//! Sets up and maintains the resolver's listeners.
//!
//! Usually the resolver appears as a separate host on each bridge and next to this host ([`ResolverNamespace`]), so
//! nothing on this host can conflict with it. If this host has the address itself, because of `--dns-listen-address` or
//! because network namespaces cannot be created, it listens like any other program.
//!
//! Invariant: any outside change to a link, an address or a rule is repaired at the next check.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{info, warn};
use weft_api::Cidr;
use weft_linux::resolver_address::redirected::Redirection;
use weft_linux::resolver_address::resolver_namespace::{NamespaceSide, ResolverNamespace};
use weft_linux::resolver_address::untracked::Untracked;
use weft_linux::resolver_address::{add_dns_address, is_in_place};
use weft_linux::switch::bridge::BridgeError;
use weft_linux::{Netlink, NetlinkError};
use weft_queries::plugin;
use weft_wire::{MacAddr, NetworkKey};

use super::StartError;
use super::service::{ArrivalNetwork, Mode, Service};
use super::sockets::SocketPair;

/// The clients that must be able to reach the resolver.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClientNetworks {
    /// The network of each of weft's bridges, by the bridge's name.
    pub bridges: BTreeMap<String, Arc<NetworkKey>>,
    /// The resolver's MAC on those bridges.
    pub mac: MacAddr,
    /// The IPv4 address pools.
    pub pools: Vec<Cidr>,
}

/// The desired state, numbered to distinguish it from earlier plans.
#[derive(Debug, Clone, Default)]
pub(crate) struct Plan {
    pub(super) number: u64,
    pub(super) clients: ClientNetworks,
}

/// The result of reconciling the listeners with one plan.
#[derive(Debug, Default)]
pub(super) struct CheckResult {
    /// The number of the plan that was checked.
    pub(super) number: u64,
    /// A message for each listener that does not work.
    pub(super) faults: Vec<String>,
}

/// All of the resolver's listeners.
pub(super) struct Listeners {
    context: ListenerContext,
    mode: ListenMode,
    /// Additional host addresses to listen on; `None` until listening succeeds.
    also: BTreeMap<SocketAddr, Option<JoinSet<()>>>,
    /// The rules that redirect queries for additional addresses on bridges to the resolver namespace, past the host's
    /// input rules.
    redirection: Redirection,
    /// The task that serves Docker's plugin; empty until listening succeeds.
    plugin: JoinSet<()>,
}

/// Resources shared by all listeners.
struct ListenerContext {
    service: Arc<Service>,
    netlink: Netlink,
    listen: SocketAddrV4,
}

enum ListenMode {
    /// This host does not have the resolver's address, so resolver namespaces own it.
    Namespaces(Namespaces),
    /// This host has the resolver's address, and listens like any other program.
    Host {
        /// The tasks that serve queries from any link.
        _everywhere: JoinSet<()>,
        /// The tasks that serve each bridge, by its link index. A reply thus leaves by the bridge that its query
        /// arrived on, even if several networks have the same subnet.
        bridges: BTreeMap<u32, JoinSet<()>>,
    },
}

struct Namespaces {
    served: BTreeMap<NamespaceSide, ServedNamespace>,
    untracked: Untracked,
}

/// A resolver namespace and the tasks that serve it.
struct ServedNamespace {
    namespace: ResolverNamespace,
    network: ArrivalNetwork,
    /// The tasks that own the sockets, and so keep the namespace alive.
    _tasks: JoinSet<()>,
}

impl Listeners {
    /// Determines how to listen. Call on the runtime that will serve the sockets.
    ///
    /// # Errors
    /// This host has the address, and it cannot be listened on.
    pub(super) async fn new(
        service: Arc<Service>,
        listen: SocketAddrV4,
        also_listen: Vec<SocketAddr>,
    ) -> Result<Self, StartError> {
        let netlink = Netlink::new()?;
        let context = ListenerContext { service, netlink, listen };
        let mode = if context.host_has_address().await? {
            context.listen_as_host()?
        } else {
            ListenMode::Namespaces(Namespaces { served: BTreeMap::new(), untracked: Untracked::start(*listen.ip()) })
        };
        let also = also_listen.into_iter().map(|address| (address, None));
        Ok(Self { context, mode, also: also.collect(), redirection: Redirection::start(), plugin: JoinSet::new() })
    }

    /// Maintains all listeners until the resolver is dropped.
    pub(super) async fn maintain(mut self, mut plans: watch::Receiver<Plan>, results: watch::Sender<CheckResult>) {
        loop {
            let service = &self.context.service;
            // During a handover, links and tables belong to the other router.
            tokio::select! {
                () = service.until(|mode| mode == Mode::Serving) => {}
                () = async { while plans.changed().await.is_ok() {} } => break,
            }
            let Plan { number, clients } = plans.borrow_and_update().clone();
            let faults = self.reconcile(&clients).await;
            let before = results.send_replace(CheckResult { number, faults: faults.clone() });
            for new in faults.iter().filter(|fault| !before.faults.contains(fault)) {
                warn!("{new}");
            }
            tokio::select! {
                changed = plans.changed() => if changed.is_err() { break },
                () = sleep(LISTENER_CHECK_INTERVAL) => {}
                () = self.disturbed() => {}
            }
        }
        // Somebody else may answer there from now on.
        if !self.also.is_empty() {
            self.redirection.remove().await;
        }
    }

    /// Waits until another program may have changed one of the resolver's nftables tables.
    async fn disturbed(&mut self) {
        match &mut self.mode {
            ListenMode::Namespaces(namespaces) => tokio::select! {
                () = namespaces.untracked.disturbed() => {}
                () = self.redirection.disturbed() => {}
            },
            ListenMode::Host { .. } => self.redirection.disturbed().await,
        }
        // A firewall's reload is a burst of changes.
        sleep(Duration::from_millis(100)).await;
    }

    /// Reconciles all listeners and returns what failed.
    async fn reconcile(&mut self, clients: &ClientNetworks) -> Vec<String> {
        let context = &self.context;
        let mut faults = Vec::new();
        if self.plugin.is_empty()
            && !clients.bridges.is_empty()
            && let Err(error) = context.service.serve_plugin(*context.listen.ip(), &mut self.plugin)
        {
            let name = plugin::name(*context.listen.ip());
            faults.push(format!("containers on Docker's networks cannot ask for names: the socket @{name}: {error}"));
        }
        if let ListenMode::Namespaces(_) = self.mode
            && context.host_has_address().await.unwrap_or(false)
        {
            // As when a host gets its address after weft has started.
            match context.listen_as_host() {
                Ok(mode) => self.mode = mode,
                Err(error) => faults.push(error.to_string()),
            }
        }
        faults.extend(match &mut self.mode {
            ListenMode::Namespaces(namespaces) => context.reconcile_namespaces(namespaces, clients).await,
            ListenMode::Host { bridges, .. } => context.reconcile_bridges(bridges, clients).await,
        });
        for (address, tasks) in self.also.iter_mut().filter(|(_, tasks)| tasks.is_none()) {
            match context.listen_at(*address, None) {
                Ok(listening) => *tasks = Some(listening),
                Err(error) => faults.push(format!("--dns-also-listen {address}: {error}")),
            }
        }
        if !self.also.is_empty() {
            let has_host_namespace = matches!(&self.mode, ListenMode::Namespaces(namespaces) if namespaces.served.contains_key(&NamespaceSide::Host));
            // At an address where the resolver could not listen, another server may.
            let mut redirected = Vec::new();
            if has_host_namespace {
                redirected.extend(self.also.iter().filter(|(_, tasks)| tasks.is_some()).map(|(address, _)| *address));
            }
            self.redirection.reconcile(&context.netlink, *context.listen.ip(), &redirected).await;
        }
        faults
    }
}

impl ListenerContext {
    /// Returns whether this host itself would receive a packet sent to the resolver's address.
    async fn host_has_address(&self) -> Result<bool, NetlinkError> {
        let own = self.netlink.all_addresses().await?;
        let ip = *self.listen.ip();
        Ok(ip.is_loopback() || ip.is_unspecified() || own.iter().any(|own| own.addr() == ip))
    }

    fn listen_as_host(&self) -> Result<ListenMode, StartError> {
        Ok(ListenMode::Host { _everywhere: self.listen_at(self.listen.into(), None)?, bridges: BTreeMap::new() })
    }

    /// Listens at an address of this host, on one bridge or on all links.
    fn listen_at(
        &self,
        address: SocketAddr,
        bridge: Option<(&String, &Arc<NetworkKey>)>,
    ) -> Result<JoinSet<()>, StartError> {
        let registry = &self.service.sockets;
        let link = bridge.map(|(link, _)| link.as_str());
        let name = format!("{address} on {} ", link.unwrap_or("*"));
        let sockets = match SocketPair::inherit(registry, &name).pop() {
            Some((_, sockets)) => sockets,
            None => SocketPair::open(address, link)?,
        };
        let sockets = sockets.keep(registry, &name).map_err(StartError::Thread)?;
        let network = bridge.map(|(_, network)| network.clone());
        let mut tasks = JoinSet::new();
        self.service.serve(sockets, network, &mut tasks).map_err(StartError::Thread)?;
        Ok(tasks)
    }

    async fn reconcile_bridges(
        &self,
        bridges: &mut BTreeMap<u32, JoinSet<()>>,
        clients: &ClientNetworks,
    ) -> Vec<String> {
        let mut faults = Vec::new();
        if let Err(error) = self.reconcile_address(clients).await {
            faults.push(format!("containers of some networks or address ranges get no DNS answers: {error}"));
        }
        let mut present = BTreeMap::new();
        for bridge in &clients.bridges {
            if let Ok(index) = self.netlink.link_index(bridge.0).await {
                present.insert(index, bridge);
            }
        }
        bridges.retain(|index, _| present.contains_key(index));
        for (index, bridge) in present {
            if let btree_map::Entry::Vacant(entry) = bridges.entry(index) {
                match self.listen_at(self.listen.into(), Some(bridge)) {
                    Ok(tasks) => drop(entry.insert(tasks)),
                    Err(error) => faults.push(error.to_string()),
                }
            }
        }
        faults
    }

    /// Keeps the address on the bridges, and the routes for replies.
    async fn reconcile_address(&self, clients: &ClientNetworks) -> Result<(), BridgeError> {
        let bridges: Vec<&str> = clients.bridges.keys().map(String::as_str).collect();
        let addr = *self.listen.ip();
        if bridges.is_empty() || addr.is_unspecified() || addr.is_loopback() {
            return Ok(());
        }
        if is_in_place(&self.netlink, &bridges, addr, &clients.pools).await? {
            return Ok(());
        }
        add_dns_address(&self.netlink, &bridges, addr, &clients.pools).await
    }

    async fn reconcile_namespaces(&self, namespaces: &mut Namespaces, clients: &ClientNetworks) -> Vec<String> {
        let mut faults = Vec::new();
        let Namespaces { served, untracked } = namespaces;
        untracked.set(&clients.bridges.keys().cloned().collect()).await;
        let wanted = sides(clients);
        served.retain(|side, entry| wanted.get(side) == Some(&entry.network));
        for (side, network) in wanted {
            let affected = describe_clients(&side);
            if let Some(entry) = served.get(&side) {
                if entry.namespace.is_reachable(&self.netlink).await {
                    continue;
                }
                info!("{affected} could no longer reach the resolver: recreating its link");
                served.remove(&side);
            }
            match self.open(side.clone(), network, clients.mac).await {
                Ok(entry) => drop(served.insert(side, entry)),
                Err(error) => faults.push(format!("{affected} cannot ask for names: {error:#}")),
            }
        }
        faults
    }

    /// Creates and serves a resolver namespace. Containers cannot specify a port, so it always listens on the standard
    /// one, whatever else is configured.
    async fn open(
        &self,
        side: NamespaceSide,
        network: ArrivalNetwork,
        mac: MacAddr,
    ) -> anyhow::Result<ServedNamespace> {
        let addr = *self.listen.ip();
        let ports = BTreeSet::from([self.listen.port(), DNS_PORT]);
        let registry = &self.service.sockets;
        let prefix = match &side {
            // The prefixes are part of the handover, so all releases must agree on them.
            NamespaceSide::Host => "station host ".to_owned(),
            NamespaceSide::Bridge(bridge) => format!("station on {bridge} "),
        };
        let wanted: Vec<SocketAddr> = ports.into_iter().map(|port| (addr, port).into()).collect();
        let (links, inherited): (Vec<_>, Vec<_>) = SocketPair::inherit(registry, &prefix).into_iter().unzip();
        let namespace = match links.first().and_then(|name| name.split(' ').next()) {
            Some(link) => {
                let addresses = inherited.iter().filter_map(|pair| pair.udp.local_addr().ok());
                ResolverNamespace::inherit(&self.netlink, link, side.clone(), addr, addresses.eq(wanted.clone())).await
            }
            None => None,
        };
        let (namespace, sockets) = match namespace {
            Some(namespace) => (namespace, Ok(inherited)),
            None => {
                let listen = move || wanted.into_iter().map(|at| SocketPair::open(at, None)).collect();
                ResolverNamespace::open(side, addr, mac, listen).await?
            }
        };
        let mut tasks = JoinSet::new();
        for (number, sockets) in sockets?.into_iter().enumerate() {
            let sockets = sockets.keep(registry, &format!("{prefix}{} {number}", namespace.link()))?;
            self.service.serve(sockets, network.clone(), &mut tasks)?;
        }
        Ok(ServedNamespace { namespace, network, _tasks: tasks })
    }
}

/// Returns the sides from which the resolver must be reachable, each with its network.
fn sides(clients: &ClientNetworks) -> BTreeMap<NamespaceSide, ArrivalNetwork> {
    let mut sides = BTreeMap::new();
    for (bridge, network) in &clients.bridges {
        sides.insert(NamespaceSide::Bridge(bridge.clone()), Some(network.clone()));
    }
    if !sides.is_empty() {
        sides.insert(NamespaceSide::Host, None);
    }
    sides
}

/// Describes the clients on one side, for messages.
fn describe_clients(side: &NamespaceSide) -> String {
    match side {
        NamespaceSide::Host => "this host and containers on Docker's own bridges".to_owned(),
        NamespaceSide::Bridge(bridge) => format!("containers at the bridge {bridge}"),
    }
}

/// The standard DNS port, which containers always use.
const DNS_PORT: u16 = 53;
/// The interval at which the listeners are checked and repaired.
const LISTENER_CHECK_INTERVAL: Duration = Duration::from_secs(2);
