//! Repairs what other programs and people do to weft's links. Everything else on the host is left alone.
//!
//! ```text
//!   links, addresses ──▶ faults ──▶ repair the first kind, and compare again
//!                           └─────▶ trouble, as long as there is any
//! ```
//!
//! The host's end of a container's interface has its bridge written in its link group. So it can be connected again
//! even after the bridge and the router that made it are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::libc::{RTMGRP_IPV4_IFADDR, RTMGRP_IPV4_ROUTE, RTMGRP_IPV4_RULE, RTMGRP_IPV6_IFADDR, RTMGRP_IPV6_ROUTE};
use rtnetlink::packet_route::link::LinkMessage;
use tracing::{debug, info};
use weft_api::Cidr;
use weft_desired::{Subject, Trouble};

use super::faults::{Comparison, Fault, Names};
use super::{Switch, Switches};
use crate::net::link_cache::LinkCache;
use crate::net::link_local;
use crate::net::links::{group_of, name_of};
use crate::reconcile::KernelConfig;
use crate::reconcile::backoff::RepairBackoff;
use crate::reconcile::driver::trouble;
use crate::switch::bridge::{
    BridgeError, add_address, enslave_tap, ensure_bridge, open_port, set_container_port, set_router_port,
};
use crate::switch::bridge_link;
use crate::{Netlink, NetlinkError};

/// What is remembered between two rounds of repairs.
pub(super) struct Repairs {
    config: Arc<KernelConfig>,
    netlink: Netlink,
    cache: LinkCache,
    names: Names,
    backoff: RepairBackoff,
    /// The kernel's last error for each repair that failed.
    refusals: BTreeMap<String, String>,
}

impl Repairs {
    pub(super) fn new(config: Arc<KernelConfig>, netlink: Netlink) -> Self {
        Self {
            config,
            netlink,
            cache: LinkCache::new(GROUPS, MAX_AGE),
            names: Names::new(),
            backoff: RepairBackoff::default(),
            refusals: BTreeMap::new(),
        }
    }

    /// Waits for a change of links, addresses or routes.
    pub(super) async fn disturbed(&self) {
        self.cache.changed().await;
    }

    /// Compares and repairs until nothing more can be repaired now; returns what is still wrong.
    pub(super) async fn run(&mut self, switches: &mut Switches) -> Result<Vec<Trouble>, NetlinkError> {
        let mut tried = BTreeSet::new();
        let faults = loop {
            self.cache.refresh(&self.netlink).await?;
            let comparison = Comparison {
                config: &self.config,
                switches,
                links: self.cache.links().map(|link| (name_of(link), link)).collect(),
                addresses: self.netlink.addresses_by_link().await?,
            };
            let faults = comparison.faults(&self.names);
            self.names = comparison.names(&self.names);
            // Repairing the first fault may resolve later ones.
            let Some(first) = faults.iter().find(|fault| !tried.contains(*fault)) else {
                break faults;
            };
            for fault in &faults {
                if discriminant(fault) == discriminant(first) && tried.insert(fault.clone()) {
                    self.repair(fault, switches).await;
                }
            }
        };
        self.repair_routes(switches).await;
        self.repair_link_local(switches).await?;
        let things: BTreeSet<String> = faults.iter().map(Fault::to_string).collect();
        self.refusals.retain(|thing, _| things.contains(thing));
        let troubles = faults.iter().map(|fault| {
            let subject = if matches!(fault, Fault::Address(..)) { Subject::Exposed } else { Subject::Host };
            trouble(subject, &self.explain(fault))
        });
        Ok(troubles.collect())
    }

    fn explain(&self, fault: &Fault) -> String {
        let thing = fault.to_string();
        if let Some(refusal) = self.refusals.get(&thing) {
            return format!("{thing}, and cannot be repaired: {refusal}");
        }
        match self.backoff.wait(&thing, Instant::now()) {
            None => thing,
            Some(_) => format!(
                "{thing}, repeatedly: another program on this host changes it; make it leave weft's links alone (`nmcli device set LINK managed no`, or `Unmanaged=yes` in a .network file)"
            ),
        }
    }

    async fn repair(&mut self, fault: &Fault, switches: &mut Switches) {
        let (thing, now) = (fault.to_string(), Instant::now());
        if matches!(fault, Fault::NoTap { .. }) || self.backoff.wait(&thing, now).is_some() {
            return;
        }
        let repaired = self.correct(fault, switches).await;
        // That is no repair: every container's end is marked once.
        if let Fault::Unmarked { index, .. } = fault {
            return self.cache.invalidate(*index);
        }
        self.cache.invalidate_all();
        self.backoff.note(&thing, now);
        match repaired {
            Ok(()) => {
                info!("repaired: {thing}");
                self.refusals.remove(&thing);
            }
            Err(error) => drop(self.refusals.insert(thing, error.to_string())),
        }
    }

    async fn correct(&self, fault: &Fault, switches: &mut Switches) -> Result<(), BridgeError> {
        let netlink = &self.netlink;
        match fault {
            Fault::NoTap { .. } => {}
            Fault::Renamed { from, to } => netlink.rename(from, to).await?,
            Fault::Bridge { bridge } => {
                if let Some(switch) = switch_of(switches, bridge) {
                    self.correct_bridge(switch).await?;
                }
            }
            Fault::Tap { tap, bridge } => {
                enslave_tap(netlink, tap, bridge).await?;
                open_port(netlink, tap).await?;
                if let Some(switch) = switch_of(switches, bridge) {
                    switch.resets += 1;
                    netlink.set_note(tap, &switch.note).await?;
                }
            }
            Fault::Vxlan { device, bridge } => {
                netlink.set_master(device, bridge).await?;
                set_router_port(netlink, device, false).await?;
                if let Some(switch) = switch_of(switches, bridge) {
                    switch.resets += 1;
                }
            }
            Fault::Unmarked { end, bridge, .. } => netlink.set_group(end, group_of(bridge)).await?,
            Fault::End { end, bridge } => {
                netlink.set_master(end, bridge).await?;
                set_container_port(netlink, end).await?;
                netlink.set_mtu(end, self.config.mtu).await?;
                netlink.set_up(end).await?;
                open_port(netlink, end).await?;
            }
            Fault::BridgeLink { bridge, other } => bridge_link::plug(netlink, bridge, other).await?,
            Fault::Address(bridge, cidr) => add_address(netlink, bridge, *cidr).await?,
        }
        Ok(())
    }

    /// Has the host's addresses lead to their subnets again: the kernel makes those routes with the addresses, and not
    /// a second time. There is no list of routes that would show it, since a host may have a million.
    async fn repair_routes(&mut self, switches: &Switches) {
        for switch in switches.values() {
            let bridge = &switch.bridge.name;
            for cidr in switch.addresses().into_values() {
                let (thing, now) = (format!("no route to {cidr}"), Instant::now());
                if self.backoff.wait(&thing, now).is_some() {
                    continue;
                }
                match self.netlink.add_subnet_route(bridge, cidr).await {
                    Ok(false) => {}
                    Ok(true) => {
                        info!("repaired: {thing}");
                        self.backoff.note(&thing, now);
                    }
                    Err(error) => debug!(%error, "a route is missing"),
                }
            }
        }
    }

    /// Has each bridge's link-local address follow its other IPv6 addresses, whoever added or removed those.
    async fn repair_link_local(&mut self, switches: &Switches) -> Result<(), NetlinkError> {
        let addresses = self.netlink.host_addresses().await?;
        let is_bridge = |link: &&LinkMessage| switches.values().any(|switch| switch.bridge.name == name_of(link));
        for link in self.cache.links().filter(is_bridge) {
            let (bridge, now) = (name_of(link), Instant::now());
            let thing = format!("the link-local address of {bridge}");
            if self.backoff.wait(&thing, now).is_some() {
                continue;
            }
            let repaired = if !link_local::is_reconciled(link, &addresses) {
                link_local::reconcile(&self.netlink, bridge).await.map(|()| true)
            } else if let Some(addr) = link_local::wanted(link, &addresses) {
                self.netlink.add_subnet_route(bridge, Cidr::of(addr.into(), link_local::PREFIX)).await
            } else {
                continue;
            };
            match repaired {
                Ok(false) => continue,
                Ok(true) => info!("repaired: {thing}"),
                Err(error) => debug!(%error, "cannot repair {thing}"),
            }
            self.backoff.note(&thing, now);
        }
        Ok(())
    }

    /// A recreated bridge gets its old index, so that sockets bound to it receive again.
    async fn correct_bridge(&self, switch: &Switch) -> Result<(), BridgeError> {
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

fn switch_of<'a>(switches: &'a mut Switches, bridge: &str) -> Option<&'a mut Switch> {
    switches.values_mut().find(|switch| switch.bridge.name == bridge)
}

/// The group of neighbours is left out: it tells of every MAC that a bridge learns.
const GROUPS: i32 = RTMGRP_IPV4_IFADDR | RTMGRP_IPV4_ROUTE | RTMGRP_IPV4_RULE | RTMGRP_IPV6_IFADDR | RTMGRP_IPV6_ROUTE;
/// The longest time between two checks of all links.
pub(super) const MAX_AGE: Duration = Duration::from_secs(3);
