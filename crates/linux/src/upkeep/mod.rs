//! Keeps what weft made on this host in place: bridges, their ports, the host's addresses on them.
//!
//! Other programs and people delete or change links that they do not know. One task compares the host with the desired
//! state whenever the kernel reports a change, and every few seconds in any case, and repairs the differences.
//! Everything else is left alone.
//!
//! ```text
//!   netlink: links, addresses, routes ──> look ──> faults ──> mend, in their order, and look again
//!                      every few seconds ──┘          └─────> trouble, as long as there is any
//! ```
//!
//! The host's end of a container's interface has its bridge written in its link group. So it can be connected again
//! even after the bridge and the router that made it are gone.
//!
//! What containers have inside is looked after in `containers`.
//!
//! Invariant: whoever changes or repairs links holds the lock on [`DesiredState`].

mod containers;
mod faults;
mod repair_backoff;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::socket::SockProtocol;
use rtnetlink::packet_route::link::{InfoKind, LinkMessage};
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};
use weft_wire::MacAddr;

use crate::attach::OtherLink;
use crate::bridge::{
    BridgeConfig, BridgeError, add_address, enslave_tap, ensure_bridge, open_port,
    set_container_port, set_router_port,
};
use crate::fdb::fdb_replace;
use crate::links::{group_of, is_kind, name_of};
use crate::notices::Notices;
use crate::watch_channel::{send_if_new, send_trouble};
use crate::{Netlink, NetlinkError, bridge_link, link_local};
use containers::{Containers, Ports};
use faults::{Fault, HostLinks, Names};
use repair_backoff::RepairBackoff;

/// The links and addresses of one network on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkLinks {
    /// The bridge itself.
    pub bridge: BridgeConfig,
    /// The router's port on it.
    pub tap: String,
    /// What is written at both, so that they are known to be weft's.
    pub note: String,
    /// The host's own addresses in the network.
    pub addresses: BTreeMap<IpAddr, u8>,
    /// The MACs that are behind the router's port.
    pub remote: BTreeSet<MacAddr>,
}

/// The links and addresses that this host should have.
#[derive(Debug, Clone, Default)]
pub struct DesiredState {
    /// By the names of their bridges.
    pub switches: BTreeMap<String, NetworkLinks>,
    /// What the names of containers' ends begin with on the host.
    pub end_prefix: String,
    /// The VXLAN, which others make and take away, and the bridge it is a port of while it is there.
    pub vxlan: Option<(String, String)>,
    /// The bridge that others are joined to, and the file that lists those, see [`crate::bridge_link`].
    pub joints: Option<(String, PathBuf)>,
}

impl DesiredState {
    fn is_end(&self, link: &LinkMessage) -> bool {
        let ours = !self.end_prefix.is_empty() && name_of(link).starts_with(&self.end_prefix);
        ours && is_kind(link, &InfoKind::Veth)
    }
}

/// Keeps the host's links in the desired state until it is dropped.
#[derive(Debug)]
pub struct Upkeep {
    desired: Arc<Mutex<DesiredState>>,
    trouble: watch::Receiver<Vec<String>>,
    /// The same of containers.
    inside: watch::Receiver<Vec<String>>,
    /// See [`Self::count_on`] and [`Self::kept`].
    bound: watch::Sender<BTreeSet<String>>,
    kept: watch::Receiver<BTreeSet<String>>,
    other_links: watch::Receiver<BTreeMap<String, Vec<OtherLink>>>,
    _tasks: JoinSet<()>,
}

impl Upkeep {
    /// Starts maintaining the desired state.
    pub fn start(desired: DesiredState) -> Result<Self, NetlinkError> {
        let joints = desired.joints.as_ref().map(|(_, list)| list.clone());
        let desired = Arc::new(Mutex::new(desired));
        let (told, trouble) = watch::channel(Vec::new());
        let (seen, ports) = watch::channel(Ports::new());
        let (bound, counted) = watch::channel(BTreeSet::new());
        let containers = Containers::new(Netlink::new()?, ports, counted);
        let (kept, inside) = (containers.kept.subscribe(), containers.trouble.subscribe());
        let other_links = containers.other_links.subscribe();
        let reconciler = Reconciler {
            netlink: Netlink::new()?,
            joints,
            ports: seen,
            desired: desired.clone(),
            names: Names::new(),
            repair_backoff: RepairBackoff::default(),
            refusals: BTreeMap::new(),
            trouble: told,
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(reconciler.run());
        tasks.spawn(containers.run());
        Ok(Self {
            desired,
            trouble,
            inside,
            bound,
            kept,
            other_links,
            _tasks: tasks,
        })
    }

    /// The desired state, to be changed. Nothing is repaired while the guard is held.
    pub async fn desired(&self) -> MutexGuard<'_, DesiredState> {
        self.desired.lock().await
    }

    /// What is missing or wrong at present, and why.
    pub fn trouble(&self) -> Vec<String> {
        [&self.trouble, &self.inside]
            .map(|trouble| trouble.borrow().clone())
            .concat()
    }

    /// Keeps the links of the containers behind these ports, recreating them if they are deleted.
    pub fn count_on(&self, ports: BTreeSet<String>) {
        self.bound.send_replace(ports);
    }

    /// Containers' interfaces to other networks, by the containers' ports, if they have changed since the last call.
    pub fn changed_other_links(&mut self) -> Option<BTreeMap<String, Vec<OtherLink>>> {
        let links = self.other_links.borrow_and_update();
        links.has_changed().then(|| links.clone())
    }

    /// The ports of containers that are there, or that will be there again in a moment.
    pub fn kept(&self) -> watch::Receiver<BTreeSet<String>> {
        self.kept.clone()
    }
}

/// The background task.
struct Reconciler {
    netlink: Netlink,
    /// See [`DesiredState::joints`].
    joints: Option<PathBuf>,
    ports: watch::Sender<Ports>,
    desired: Arc<Mutex<DesiredState>>,
    names: Names,
    repair_backoff: RepairBackoff,
    /// The kernel's last error for each repair that failed.
    refusals: BTreeMap<String, String>,
    trouble: watch::Sender<Vec<String>>,
}

impl Reconciler {
    async fn run(mut self) {
        let notices = Notices::listen(SockProtocol::NetlinkRoute, GROUPS)
            .inspect_err(|error| debug!(%error, "changes of links are detected late"))
            .unwrap_or_default();
        loop {
            // Drain before the check, so that concurrent changes are detected.
            notices.drain();
            let trouble = match self.look().await {
                Ok(trouble) => trouble,
                Err(error) => vec![format!("this host's links cannot be checked: {error}")],
            };
            send_trouble(&self.trouble, trouble);
            let _ = timeout(MAX_CHECK_INTERVAL, notices.next()).await;
            // Changes come in bursts, and one check covers them all.
            sleep(SETTLE_DELAY).await;
        }
    }

    /// Compares and repairs until nothing more can be repaired now; returns what is still wrong.
    async fn look(&mut self) -> Result<Vec<String>, NetlinkError> {
        let desired = self.desired.clone();
        let mut tried = BTreeSet::new();
        loop {
            let seen = HostLinks {
                links: self.netlink.all_links().await?,
                addresses: self.netlink.addresses_by_link().await?,
                joined: self
                    .joints
                    .as_deref()
                    .map(bridge_link::listed)
                    .unwrap_or_default(),
            };
            let desired = desired.lock().await;
            let faults = seen.faults(&desired, &self.names);
            self.names = seen.names(&desired, &self.names);
            // Repairing the first fault may resolve later ones.
            let next = faults.iter().find(|fault| !tried.contains(*fault));
            let Some(fault) = next.cloned() else {
                let ports = containers::ports(&seen.links, &desired);
                send_if_new(&self.ports, ports);
                self.put_routes_back(&desired).await;
                self.repair_link_local(&seen.links, &desired).await?;
                let there: BTreeSet<String> = faults.iter().map(Fault::to_string).collect();
                self.refusals.retain(|thing, _| there.contains(thing));
                return Ok(faults.iter().map(|fault| self.explain(fault)).collect());
            };
            let same =
                |other: &&Fault| std::mem::discriminant(*other) == std::mem::discriminant(&fault);
            for fault in faults.iter().filter(same) {
                if tried.insert(fault.clone()) {
                    self.mend(fault, &desired).await;
                }
            }
        }
    }

    fn explain(&self, fault: &Fault) -> String {
        let thing = fault.to_string();
        if let Some(refusal) = self.refusals.get(&thing) {
            return format!("{thing}, and cannot be repaired: {refusal}");
        }
        match self.repair_backoff.wait(&thing, Instant::now()) {
            None => thing,
            Some(_) => format!(
                "{thing}, repeatedly: another program on this host changes it; make it leave weft's links alone (`nmcli device set LINK managed no`, or `Unmanaged=yes` in a .network file)"
            ),
        }
    }

    async fn mend(&mut self, fault: &Fault, desired: &DesiredState) {
        if matches!(fault, Fault::NoTap { .. }) {
            return;
        }
        let (thing, now) = (fault.to_string(), Instant::now());
        if self.repair_backoff.wait(&thing, now).is_some() {
            return;
        }
        let mended = self.put_right(fault, desired).await;
        // That is no repair: every container's end is marked once.
        if matches!(fault, Fault::Unmarked { .. }) {
            return;
        }
        self.repair_backoff.note(&thing, now);
        match mended {
            Ok(()) => {
                info!("repaired: {thing}");
                self.refusals.remove(&thing);
            }
            Err(error) => drop(self.refusals.insert(thing, error.to_string())),
        }
    }

    async fn put_right(&self, fault: &Fault, desired: &DesiredState) -> Result<(), BridgeError> {
        let netlink = &self.netlink;
        match fault {
            Fault::NoTap { .. } => {}
            Fault::Renamed { from, to } => netlink.rename(from, to).await?,
            Fault::Bridge { bridge } => {
                if let Some(switch) = desired.switches.get(bridge) {
                    self.put_bridge_right(switch).await?;
                }
            }
            Fault::Tap { tap, bridge } => {
                enslave_tap(netlink, tap, bridge).await?;
                open_port(netlink, tap).await?;
                if let Some(switch) = desired.switches.get(bridge) {
                    netlink.set_note(tap, &switch.note).await?;
                    for mac in &switch.remote {
                        fdb_replace(netlink, *mac, tap).await?;
                    }
                }
            }
            Fault::Vxlan { device, bridge } => {
                netlink.set_master(device, bridge).await?;
                set_router_port(netlink, device, false).await?;
            }
            Fault::Unmarked { end, bridge } => netlink.set_group(end, group_of(bridge)).await?,
            Fault::End { end, bridge } => {
                netlink.set_master(end, bridge).await?;
                set_container_port(netlink, end).await?;
                if let Some(switch) = desired.switches.get(bridge) {
                    netlink.set_mtu(end, switch.bridge.mtu).await?;
                }
                netlink.set_up(end).await?;
                open_port(netlink, end).await?;
            }
            Fault::Joint { bridge, other } => bridge_link::plug(netlink, bridge, other).await?,
            Fault::Address(bridge, addr, prefix) => {
                add_address(netlink, bridge, *addr, *prefix).await?
            }
        }
        Ok(())
    }

    /// Has the host's addresses lead to their subnets again: the kernel makes those routes with the addresses, and not
    /// a second time. There is no list of routes that would show it, since a host may have a million.
    async fn put_routes_back(&mut self, desired: &DesiredState) {
        for (bridge, switch) in &desired.switches {
            for (addr, prefix) in &switch.addresses {
                let (thing, now) = (format!("no route to {addr}/{prefix}"), Instant::now());
                if self.repair_backoff.wait(&thing, now).is_some() {
                    continue;
                }
                match self.netlink.add_subnet_route(bridge, *addr, *prefix).await {
                    Ok(false) => {}
                    Ok(true) => {
                        info!("repaired: {thing}");
                        self.repair_backoff.note(&thing, now);
                    }
                    Err(error) => debug!(%error, "a route is missing"),
                }
            }
        }
    }

    /// Has each bridge's link-local address follow its other IPv6 addresses, whoever added or removed those.
    async fn repair_link_local(
        &mut self,
        links: &[LinkMessage],
        desired: &DesiredState,
    ) -> Result<(), NetlinkError> {
        let addresses = self.netlink.host_addresses().await?;
        let is_bridge = |link: &&LinkMessage| desired.switches.contains_key(name_of(link));
        for link in links.iter().filter(is_bridge) {
            let (bridge, now) = (name_of(link), Instant::now());
            let thing = format!("the link-local address of {bridge}");
            if self.repair_backoff.wait(&thing, now).is_some() {
                continue;
            }
            let repaired = if !link_local::is_reconciled(link, &addresses) {
                link_local::reconcile(&self.netlink, bridge)
                    .await
                    .map(|()| true)
            } else if let Some(addr) = link_local::wanted(link, &addresses) {
                self.netlink
                    .add_subnet_route(bridge, addr.into(), link_local::PREFIX)
                    .await
            } else {
                continue;
            };
            match repaired {
                Ok(false) => continue,
                Ok(true) => info!("repaired: {thing}"),
                Err(error) => debug!(%error, "cannot repair {thing}"),
            }
            self.repair_backoff.note(&thing, now);
        }
        Ok(())
    }

    /// A recreated bridge gets its old index, so that sockets bound to it receive again.
    async fn put_bridge_right(&self, switch: &NetworkLinks) -> Result<(), BridgeError> {
        let name = &switch.bridge.name;
        if !self.netlink.exists(name).await? {
            let before = self.names.iter().find(|(_, (known, _))| known == name);
            let index = before.map(|(index, _)| *index);
            self.netlink.add_bridge_again(name, index).await?;
        }
        ensure_bridge(&self.netlink, &switch.bridge).await?;
        self.netlink.set_note(name, &switch.note).await?;
        Ok(())
    }
}

/// The groups of links, IPv4 and IPv6 addresses, routes and rules, each a bit (`RTMGRP_…`). That of neighbours is
/// left out: it tells of every MAC a bridge learns.
const GROUPS: u32 = 0x1 | 0x10 | 0x40 | 0x80 | 0x100 | 0x400;
/// The longest time between two checks, each of which takes a millisecond or two.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// How long to wait for further changes before a check.
const SETTLE_DELAY: Duration = Duration::from_millis(300);

#[cfg(test)]
mod tests;
