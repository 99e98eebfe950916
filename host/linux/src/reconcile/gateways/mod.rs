//! Assigns the addresses of the gateways for which this host is active.
//!
//! ```text
//!   containers ── weft bridge: inner address ── this host ── uplink: outer address ── the world
//! ```
//!
//! This part checks each uplink every second. Packets are routed before they get the outer address, so if the host has
//! routing rules for that address, the gateway's users get equivalent rules, called detours.
//!
//! Invariant: a gateway's addresses expire after [`GATEWAY_ADDRESS_LIFETIME`], and each check renews them. A host whose
//! router died thus releases them by itself, leaving the host that takes over as their only holder.

mod inner_routes;
mod neighbours;
mod reply_routes;
mod route;
mod uplink;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, warn};
use weft_api::Cidr;
use weft_rules::gateway::Gateway;
use weft_rules::nft::Ip;
use weft_rules::tables::expose;
use weft_rules::{GatewayFault, GatewayInstance, GatewayStatus, Report, Versioned};
use weft_wire::resolution::announcement;

use super::Context;
use super::flows::TranslationChanged;
use super::reconciler::{Outcome, Pace, Reconcile, Reports};
use crate::firewall::forward::ip_forwarding;
use crate::firewall::nftables;
use crate::net::addresses::MAIN_TABLE;
use crate::net::link_local;
use crate::net::routing_rules::{self, Rule};
use crate::sockets::packet::PacketSender;
use crate::switch::bridge::allow_ipv6;
use crate::{Netlink, NetlinkError};
use neighbours::{Neighbour, Neighbours, Presence};
use reply_routes::ReplyRoutes;
use uplink::{GATEWAY_ADDRESS_LIFETIME, HostRoutes, Uplink};

/// An address that expires unless it is renewed, with the name of its link.
type TemporaryAddress = (String, Cidr);

/// The part of the reconciler that maintains the addresses, routes and routing rules of gateways.
pub(super) struct Gateways {
    netlink: Netlink,
    reports: Reports,
    bridge: String,
    /// The socket for announcements. It is kept open, since closing a packet socket is slow.
    sender: Option<PacketSender>,
    /// The addresses that the last round added or renewed.
    temporary: BTreeSet<TemporaryAddress>,
    neighbours: Neighbours,
    /// The gateways whose outer address another machine answers for too, while this host has it.
    contested: BTreeSet<String>,
    /// The number of rounds so far, which schedules the probes for address conflicts.
    round: u32,
    reply_routes: ReplyRoutes,
    /// True if the host may have gateway routes and routing rules.
    has_routes: bool,
    translation_changed: TranslationChanged,
    /// The gateways that could not be opened, by name.
    failed: BTreeMap<String, OpenFailure>,
    /// The statuses that were reported last, and the version of the desired state that they belong to.
    reported: (u64, BTreeMap<String, GatewayStatus>),
}

/// A failed attempt to open a gateway on this host.
struct OpenFailure {
    /// The time until which the gateway is left to other hosts.
    until: Instant,
    /// The gateway as it was at the attempt. A changed one is tried again at once.
    gateway: Arc<Gateway>,
    error: GatewayFault,
}

impl Reconcile for Gateways {
    type Spec = Vec<GatewayInstance>;
    const PACE: Pace = Pace::every(ADDRESS_RENEW_INTERVAL);

    async fn reconcile(&mut self, instances: &Versioned<Self::Spec>) -> Outcome {
        let statuses = match self.renew(instances).await {
            Ok(statuses) => (instances.version(), statuses),
            Err(error) => return Outcome::with_errors([error]),
        };
        if self.reported != statuses {
            self.reports.send(Report::Gateways(statuses.1.clone())).await;
            self.reported = statuses;
        }

        let ingress = instances.iter().filter(|instance| instance.gateway.is_ingress());
        let bridges = ingress.clone().flat_map(|instance| self.bridges_of(instance)).collect();
        let subnets: Vec<Cidr> = ingress.filter_map(|instance| Some(instance.gateway.inner()?.subnet())).collect();
        if let Err(error) = self.reply_routes.reconcile(&self.netlink, &bridges, &subnets).await {
            return Outcome::with_errors([error]);
        }
        if instances.is_empty() {
            return Outcome { next: Some(Instant::now() + NO_GATEWAYS_INTERVAL), ..Outcome::default() };
        }
        Outcome::default()
    }

    fn describe(&self, error: &str) -> String {
        format!("gateways cannot be maintained: {error}")
    }
}

impl Gateways {
    pub(super) fn new(Context { config, netlink, reports }: Context, translation_changed: TranslationChanged) -> Self {
        Self {
            neighbours: Neighbours::default(),
            contested: BTreeSet::new(),
            round: 0,
            reply_routes: ReplyRoutes::new(),
            has_routes: true,
            translation_changed,
            netlink,
            reports,
            bridge: config.links.bridge.clone(),
            sender: None,
            temporary: BTreeSet::new(),
            failed: BTreeMap::new(),
            reported: Default::default(),
        }
    }

    /// Checks the uplinks, renews the addresses of active gateways and removes all others.
    async fn renew(&mut self, instances: &[GatewayInstance]) -> Result<BTreeMap<String, GatewayStatus>, NetlinkError> {
        let mut statuses = BTreeMap::new();
        let mut temporary = BTreeSet::new();
        let mut routes_by_family = BTreeMap::new();
        let mut rules = BTreeSet::new();
        let mut inner_addresses = BTreeSet::new();
        self.neighbours.start_round();
        self.round = self.round.wrapping_add(1);

        for instance in instances {
            let gateway = &instance.gateway;
            let name = &gateway.spec().name;
            let host_routes = match routes_by_family.entry(gateway.ip()) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    entry.insert(HostRoutes::read(&self.netlink, &self.bridge, gateway.ip() == Ip::V4).await?)
                }
            };
            let has_address = gateway.addresses().all(|addr| host_routes.has_temporary(addr));
            // A new run may not have decided yet whether it is active for the gateway, whose connections go on
            // meanwhile.
            inner_addresses.extend(gateway.inner().filter(|inner| host_routes.has_temporary(inner.addr())));

            let mut result = host_routes.uplink(gateway, &mut self.neighbours).await.map_err(GatewayFault::Other);
            if let (Ok(uplink), true) = (&result, instance.is_active) {
                rules.extend(self.detours(instance, uplink));
                if let Err(error) = self.open(instance, uplink, host_routes, &mut temporary).await {
                    let until = Instant::now() + GATEWAY_OPEN_RETRY_DELAY;
                    self.failed
                        .insert(name.clone(), OpenFailure { until, gateway: gateway.clone(), error: error.clone() });
                    result = Err(error);
                } else {
                    inner_addresses.extend(gateway.inner());
                }
            } else if let Some(failure) = self.failed.get(name) {
                // An address conflict no longer matters once the instance stops probing for one.
                let is_obsolete = !instance.probes && failure.error.is_conflict();
                if Instant::now() < failure.until && failure.gateway == *gateway && !is_obsolete {
                    result = result.and(Err(failure.error.clone()));
                } else {
                    self.failed.remove(name);
                }
            }

            let error = match result {
                Ok(uplink) if uplink.is_last_resort => Some(GatewayFault::LastResort),
                Ok(_) => None,
                Err(error) => Some(error),
            };
            if !instance.is_active {
                self.contested.remove(name);
            }
            statuses.insert(
                name.clone(),
                GatewayStatus { fault: error, has_address, is_contested: self.contested.contains(name) },
            );
        }

        let has_routes = !rules.is_empty() || !inner_addresses.is_empty();
        if self.has_routes || has_routes {
            self.has_routes = true;
            let elsewhere = instances.iter().flat_map(|instance| instance.elsewhere.clone()).collect();
            replace_routes(&self.netlink, &self.bridge, &inner_addresses, &elsewhere, rules).await?;
            self.has_routes = has_routes;
        }
        self.release_addresses_except(temporary, instances).await;
        self.failed.retain(|name, _| statuses.contains_key(name));
        self.contested.retain(|name| statuses.contains_key(name));
        Ok(statuses)
    }

    /// Removes the addresses of the last round that are not in `temporary`, and remembers those that are.
    async fn release_addresses_except(&mut self, temporary: BTreeSet<TemporaryAddress>, instances: &[GatewayInstance]) {
        for (link, cidr) in self.temporary.difference(&temporary) {
            if let Err(error) = self.netlink.del_address(link, *cidr).await {
                debug!(addr = %cidr.addr(), link, %error, "a gateway's address stays until it expires");
            }
        }
        let has_changed = self.temporary != temporary;
        self.temporary = temporary;
        if has_changed {
            self.translation_changed.notify_one();
            let others = instances.iter().flat_map(|instance| instance.elsewhere.values());
            for bridge in others.chain([&self.bridge]).collect::<BTreeSet<_>>() {
                if let Err(error) = link_local::reconcile(&self.netlink, bridge).await {
                    debug!(%error, "the bridge's link-local address is left to the next repair");
                }
            }
        }
    }

    /// Returns the bridges that need a gateway's inner address.
    fn bridges_of(&self, instance: &GatewayInstance) -> BTreeSet<String> {
        instance.elsewhere.values().chain([&self.bridge]).cloned().collect()
    }

    /// Returns the routing rules that make the packets of a gateway's users leave as the host's own would from the
    /// outer address.
    fn detours(&self, instance: &GatewayInstance, uplink: &Uplink) -> Vec<Rule> {
        let mut rules = Vec::new();
        for (to, table) in &uplink.detours {
            for user in &instance.users {
                let rule = Rule {
                    priority: DETOUR_PRIORITY + 1,
                    is_ipv4: user.is_ipv4(),
                    from: Some(*user),
                    to: (to.prefix() > 0).then_some(*to),
                    iif: Some(instance.elsewhere.get(user).unwrap_or(&self.bridge).clone()),
                    table: *table,
                    ..Rule::default()
                };
                // Packets to other containers and to the host's own subnets still use the main table.
                rules.push(Rule { priority: DETOUR_PRIORITY, table: MAIN_TABLE, skips_default: true, ..rule.clone() });
                rules.push(rule);
            }
        }
        rules
    }

    /// Adds or renews a gateway's addresses on the host, and inserts them into `temporary`. Nothing is added until a
    /// probe has shown that no other machine answers for the outer address (RFC 5227).
    async fn open(
        &mut self,
        instance: &GatewayInstance,
        uplink: &Uplink,
        host_routes: &HostRoutes,
        temporary: &mut BTreeSet<TemporaryAddress>,
    ) -> Result<(), GatewayFault> {
        let gateway = &instance.gateway;
        let outer = gateway.spec().address.zip(uplink.link.as_ref());
        if let Some((addr, link)) = outer.filter(|(_, link)| instance.probes && link.is_on_link) {
            let is_in_use = if host_routes.has_temporary(addr) {
                self.is_contested(instance, (link.index, addr)).await && instance.yields
            } else {
                match self.neighbours.probe(&self.netlink, (link.index, addr)).await {
                    Presence::Answers => true,
                    Presence::Silent => false,
                    Presence::Unknown => return Ok(()),
                }
            };
            if is_in_use {
                return Err(GatewayFault::AddressInUse { place: format!("{addr} on {}", link.name) });
            }
        } else {
            self.contested.remove(&gateway.spec().name);
        }

        if gateway.ip() == Ip::V4 {
            // Forwarding waits for its guard, which another part writes.
            if !nftables::exists(expose::TABLE) {
                // A flush of the firewall must not cost an open gateway its addresses.
                if !gateway.addresses().all(|addr| host_routes.has_temporary(addr)) {
                    return Ok(());
                }
            } else if let Err(error) = ip_forwarding::enable_ipv4() {
                return Err(GatewayFault::Other(format!(
                    "this host does not forward packets, and cannot be told to ({error}): run `sysctl -w net.ipv4.ip_forward=1`"
                )));
            }
        } else {
            self.bridges_of(instance).iter().for_each(|bridge| allow_ipv6(bridge));
        }

        let inner = self.bridges_of(instance).into_iter().filter_map(|bridge| Some((bridge, gateway.inner()?)));
        let outer =
            outer.map(|(addr, link)| (link.name.clone(), Cidr::of(addr, if addr.is_ipv4() { 32 } else { 128 })));
        for address in inner.chain(outer) {
            let (link, cidr) = &address;
            let addr = cidr.addr();
            let is_new = !self.temporary.contains(&address);
            match self.netlink.add_temporary_address(link, *cidr, GATEWAY_ADDRESS_LIFETIME).await {
                // A network that is being removed must not cost the others their gateway.
                Err(_) if instance.elsewhere.values().any(|bridge| bridge == link) => continue,
                added => added.map_err(|error| error.to_string())?,
            }
            if (is_new || instance.announces)
                && let Err(error) = self.announce(link, addr).await
            {
                warn!(%addr, link, %error, "a gateway's address is not announced to the LAN");
            }
            temporary.insert(address);
        }
        Ok(())
    }

    /// Returns whether another machine answers for an outer address that this host has (RFC 5227, section 2.4). The
    /// kernel ignores such answers for IPv6.
    async fn is_contested(&mut self, instance: &GatewayInstance, address: Neighbour) -> bool {
        let name = &instance.gateway.spec().name;
        let is_due = instance.yields
            || self.contested.contains(name)
            || self.round % CONFLICT_PROBE_PERIOD < CONFLICT_PROBE_ROUNDS;
        if is_due && address.1.is_ipv4() {
            match self.neighbours.probe(&self.netlink, address).await {
                Presence::Answers => {
                    self.contested.insert(name.clone());
                }
                Presence::Silent => {
                    self.contested.remove(name);
                }
                Presence::Unknown => {}
            }
        }
        self.contested.contains(name)
    }

    async fn announce(&mut self, link: &str, addr: IpAddr) -> io::Result<()> {
        let link = self.netlink.link(link).await.map_err(io::Error::other)?;
        let Some(mac) = crate::net::links::mac_of(&link) else {
            // A point-to-point link has no neighbours to notify.
            return Ok(());
        };
        let sender = match self.sender.take() {
            Some(sender) => sender,
            None => PacketSender::new()?,
        };
        let sent = sender.send(link.header.index, &announcement(mac, addr));
        self.sender = Some(sender);
        sent
    }
}

/// Removes all routes and routing rules of gateways and published ports.
pub(super) async fn remove_routes(netlink: &Netlink, bridge: &str) -> Result<(), NetlinkError> {
    reply_routes::replace_rules(netlink, BTreeSet::new()).await?;
    replace_routes(netlink, bridge, &BTreeSet::new(), &BTreeMap::new(), BTreeSet::new()).await
}

/// Replaces the host's routes from these inner addresses, and its routing rules for detours.
async fn replace_routes(
    netlink: &Netlink,
    bridge: &str,
    inner_addresses: &BTreeSet<Cidr>,
    elsewhere: &BTreeMap<IpAddr, String>,
    detours: BTreeSet<Rule>,
) -> Result<(), NetlinkError> {
    inner_routes::replace(netlink, bridge, inner_addresses, elsewhere).await?;
    routing_rules::replace(
        netlink,
        |rule| (DETOUR_PRIORITY..=DETOUR_PRIORITY + 1).contains(&rule.priority) && rule.iif.is_some(),
        detours,
    )
    .await
}

/// The priority of the first rule for detours: after that of the resolver.
const DETOUR_PRIORITY: u32 = 6784;
/// The interval at which gateways' addresses are renewed and their uplinks checked.
const ADDRESS_RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive rounds in each period in which the LAN is probed for an address that this host has.
/// Getting an answer takes two.
const CONFLICT_PROBE_ROUNDS: u32 = 2;
/// The period of the probes for address conflicts, in rounds.
const CONFLICT_PROBE_PERIOD: u32 = 8;
/// The interval between runs on a host without gateways, which has nothing to check.
const NO_GATEWAYS_INTERVAL: Duration = Duration::from_secs(3600);
/// The time for which a gateway that could not be opened is left to other hosts: each attempt breaks the connections of
/// a host on which it works.
const GATEWAY_OPEN_RETRY_DELAY: Duration = Duration::from_secs(60);
