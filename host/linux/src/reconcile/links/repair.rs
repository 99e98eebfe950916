//! Repairs what other programs and people do to weft's links. Everything else on the host is left alone.
//!
//! ```text
//!   links, addresses ──▶ faults ──▶ repair the first kind, and compare again
//!                           └─────▶ errors, for those that remain
//! ```
//!
//! The host's end of a container's interface has its bridge written in its link group. So it can be connected again
//! even after the bridge and the router that created it are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::libc::{RTMGRP_IPV4_IFADDR, RTMGRP_IPV4_ROUTE, RTMGRP_IPV4_RULE, RTMGRP_IPV6_IFADDR, RTMGRP_IPV6_ROUTE};
use tracing::{debug, info};
use weft_api::Cidr;
use weft_rules::{ReconcileFault, Subject};

use super::faults::{Comparison, Fault, KnownLinks};
use super::{Switch, Switches};
use crate::net::link_cache::LinkCache;
use crate::net::link_local;
use crate::net::links::{group_for_bridge, name_of};
use crate::reconcile::KernelConfig;
use crate::reconcile::backoff::RepairBackoff;
use crate::reconcile::reconciler::error_for;
use crate::switch::bridge::{BridgeError, add_address, enslave_tap, ensure_bridge, open_port, set_container_port};
use crate::switch::bridge_link;
use crate::{Netlink, NetlinkError};

/// The state of link repairs that is kept between two runs.
pub(super) struct Repairs {
    config: Arc<KernelConfig>,
    netlink: Netlink,
    cache: LinkCache,
    names: KnownLinks,
    backoff: RepairBackoff,
    /// The kernel's last error for each repair that failed.
    repair_errors: BTreeMap<String, String>,
}

impl Repairs {
    pub(super) fn new(config: Arc<KernelConfig>, netlink: Netlink) -> Self {
        Self {
            config,
            netlink,
            cache: LinkCache::new(NETLINK_GROUPS, LINK_CHECK_INTERVAL),
            names: KnownLinks::new(),
            backoff: RepairBackoff::default(),
            repair_errors: BTreeMap::new(),
        }
    }

    /// Waits for a change of links, addresses or routes.
    pub(super) async fn disturbed(&self) {
        self.cache.changed().await;
    }

    /// Compares and repairs until nothing more can be repaired now; returns the remaining faults as errors.
    pub(super) async fn run(&mut self, switches: &mut Switches) -> Result<Vec<ReconcileFault>, NetlinkError> {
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

        let descriptions: BTreeSet<String> = faults.iter().map(Fault::to_string).collect();
        self.repair_errors.retain(|description, _| descriptions.contains(description));
        let errors = faults.iter().map(|fault| {
            let subject = if matches!(fault, Fault::Address(..)) { Subject::Exposed } else { Subject::Host };
            error_for(subject, &self.explain(fault))
        });
        Ok(errors.collect())
    }

    /// Returns the warning for a fault that remains, with the reason why it was not repaired.
    fn explain(&self, fault: &Fault) -> String {
        let description = fault.to_string();
        if let Some(error) = self.repair_errors.get(&description) {
            return format!("{description}, and cannot be repaired: {error}");
        }
        match self.backoff.wait(&description, Instant::now()) {
            None => description,
            Some(_) => format!(
                "{description}, repeatedly: another program on this host changes it; make it leave weft's links alone (`nmcli device set LINK managed no`, or `Unmanaged=yes` in a .network file)"
            ),
        }
    }

    async fn repair(&mut self, fault: &Fault, switches: &mut Switches) {
        let description = fault.to_string();
        let now = Instant::now();
        if matches!(fault, Fault::NoTap { .. }) || self.backoff.wait(&description, now).is_some() {
            return;
        }
        let repaired = self.try_repair(fault, switches).await;
        // Marking is routine and not a repair: every container's port is marked once.
        if let Fault::Unmarked { index, .. } = fault {
            self.cache.invalidate(*index);
            return;
        }
        self.cache.invalidate_all();
        self.backoff.record(&description, now);
        match repaired {
            Ok(()) => {
                info!("repaired: {description}");
                self.repair_errors.remove(&description);
            }
            Err(error) => {
                self.repair_errors.insert(description, error.to_string());
            }
        }
    }

    async fn try_repair(&self, fault: &Fault, switches: &mut Switches) -> Result<(), BridgeError> {
        let netlink = &self.netlink;
        match fault {
            Fault::NoTap { .. } => {}
            Fault::Renamed { from, to } => netlink.rename(from, to).await?,
            Fault::Bridge { bridge } => {
                if let Some(switch) = switch_of(switches, bridge) {
                    self.repair_bridge(switch).await?;
                }
            }
            Fault::Tap { tap, bridge } => {
                enslave_tap(netlink, tap, bridge).await?;
                open_port(netlink, tap).await?;
                if let Some(switch) = switch_of(switches, bridge) {
                    switch.resets += 1;
                    netlink.set_alias(tap, &switch.alias).await?;
                }
            }
            Fault::Unmarked { end, bridge, .. } => netlink.set_group(end, group_for_bridge(bridge)).await?,
            Fault::End { end, bridge } => {
                netlink.set_master(end, bridge).await?;
                set_container_port(netlink, end).await?;
                netlink.set_mtu(end, self.config.mtu).await?;
                netlink.set_up(end).await?;
                open_port(netlink, end).await?;
            }
            Fault::BridgeLink { bridge, other } => bridge_link::connect(netlink, bridge, other).await?,
            Fault::Address(bridge, cidr) => add_address(netlink, bridge, *cidr).await?,
        }
        Ok(())
    }

    /// Restores the routes to the subnets of the host's exposed addresses: the kernel creates them only once, with the
    /// addresses. Each is added without listing the routes first, since a host may have a million.
    async fn repair_routes(&mut self, switches: &Switches) {
        for switch in switches.values() {
            let bridge = &switch.bridge.name;
            for cidr in switch.addresses().into_values() {
                let description = format!("no route to {cidr}");
                let now = Instant::now();
                if self.backoff.wait(&description, now).is_some() {
                    continue;
                }
                match self.netlink.add_subnet_route(bridge, cidr).await {
                    Ok(false) => {}
                    Ok(true) => {
                        info!("repaired: {description}");
                        self.backoff.record(&description, now);
                    }
                    Err(error) => debug!(%error, "a route is missing"),
                }
            }
        }
    }

    /// Gives each bridge a link-local address exactly while it has other IPv6 addresses, whoever added or removed
    /// those.
    async fn repair_link_local(&mut self, switches: &Switches) -> Result<(), NetlinkError> {
        let addresses = self.netlink.host_addresses().await?;
        for link in self.cache.links() {
            let bridge = name_of(link);
            if !switches.values().any(|switch| switch.bridge.name == bridge) {
                continue;
            }
            let now = Instant::now();
            let description = format!("the link-local address of {bridge}");
            if self.backoff.wait(&description, now).is_some() {
                continue;
            }
            let repaired = if !link_local::is_reconciled(link, &addresses) {
                link_local::reconcile(&self.netlink, bridge).await.map(|()| true)
            } else if let Some(addr) = link_local::wanted(link, &addresses) {
                self.netlink.add_subnet_route(bridge, Cidr::of(addr.into(), link_local::PREFIX_LEN)).await
            } else {
                continue;
            };
            match repaired {
                Ok(false) => continue,
                Ok(true) => info!("repaired: {description}"),
                Err(error) => debug!(%error, "cannot repair {description}"),
            }
            self.backoff.record(&description, now);
        }
        Ok(())
    }

    /// Recreates or reconfigures a bridge. A recreated bridge gets its old index, so that sockets bound to it receive
    /// again.
    async fn repair_bridge(&self, switch: &Switch) -> Result<(), BridgeError> {
        let name = &switch.bridge.name;
        if !self.netlink.exists(name).await? {
            let index = self.names.iter().find(|(_, (known, _))| known == name).map(|(index, _)| *index);
            self.netlink.add_bridge_again(name, index).await?;
        }
        ensure_bridge(&self.netlink, &switch.bridge).await?;
        self.netlink.set_alias(name, &switch.alias).await?;
        Ok(())
    }
}

fn switch_of<'a>(switches: &'a mut Switches, bridge: &str) -> Option<&'a mut Switch> {
    switches.values_mut().find(|switch| switch.bridge.name == bridge || switch.bridge_of_ports() == bridge)
}

/// The netlink groups that trigger a check, beside that of links. The neighbour group is left out, because it reports
/// every MAC that a bridge learns.
const NETLINK_GROUPS: i32 =
    RTMGRP_IPV4_IFADDR | RTMGRP_IPV4_ROUTE | RTMGRP_IPV4_RULE | RTMGRP_IPV6_IFADDR | RTMGRP_IPV6_ROUTE;
/// The longest time between two checks of all links.
pub(super) const LINK_CHECK_INTERVAL: Duration = Duration::from_secs(3);
