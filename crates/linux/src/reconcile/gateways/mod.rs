//! A host's part of gateways: their addresses, which this host has while it carries them.
//!
//! ```text
//!   containers ── weft bridge: inner address ── this host ── uplink: outer address ── the world
//! ```
//!
//! This part checks the uplink every second and assigns the addresses of the gateways that this host carries. Packets
//! are routed before they get the outer address, so where the host has routing rules for that, its users get them too.
//!
//! Invariant: these addresses expire after [`LIFETIME`], and each check renews them. A host whose router died thus
//! releases them by itself, leaving the host that takes over as their only holder.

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
use weft_desired::gateway::Gateway;
use weft_desired::nft::Ip;
use weft_desired::tables::expose;
use weft_desired::{GatewayInstance, GatewayStatus, GatewayTrouble, Report, Versioned};
use weft_wire::resolution::announcement;

use super::Context;
use super::driver::{Outcome, Pace, Reconcile, Reports};
use super::flows::Rewritten;
use crate::firewall::forward::ip_forwarding;
use crate::firewall::nftables;
use crate::net::addresses::MAIN;
use crate::net::link_local;
use crate::net::routing_rules::{self, Rule};
use crate::sockets::packet::PacketSender;
use crate::switch::bridge::allow_ipv6;
use crate::{Netlink, NetlinkError};
use neighbours::{Neighbour, Neighbours, Presence};
use reply_routes::ReplyRoutes;
use uplink::{HostRoutes, LIFETIME, Uplink};

/// An address that a link has for a while.
type TemporaryAddress = (String, Cidr);

/// The part for gateways' addresses.
pub(super) struct Gateways {
    netlink: Netlink,
    reports: Reports,
    bridge: String,
    /// Kept open, since closing one takes long.
    sender: Option<PacketSender>,
    temporary: BTreeSet<TemporaryAddress>,
    neighbours: Neighbours,
    /// The gateways whose outer address another machine answers for too, while this host has it.
    contested: BTreeSet<String>,
    /// Counts the rounds.
    round: u32,
    reply_routes: ReplyRoutes,
    /// Whether the host may have routes and routing rules of ours.
    is_steered: bool,
    rewritten: Rewritten,
    /// What could not be opened and why, and until when it is left to other hosts.
    failed: BTreeMap<String, (Instant, Arc<Gateway>, GatewayTrouble)>,
    /// The statuses that were reported last, and for which version.
    reported: (u64, BTreeMap<String, GatewayStatus>),
}

impl Reconcile for Gateways {
    type Spec = Vec<GatewayInstance>;
    const PACE: Pace = Pace::every(RENEW_INTERVAL);

    async fn reconcile(&mut self, instances: &Versioned<Self::Spec>) -> Outcome {
        let statuses = match self.renew(instances).await {
            Ok(statuses) => (instances.version(), statuses),
            Err(error) => return Outcome::of([error]),
        };
        if self.reported != statuses {
            self.reports.send(Report::Gateways(statuses.1.clone())).await;
            self.reported = statuses;
        }
        let ingress = instances.iter().filter(|instance| instance.gateway.is_ingress());
        let subnets: Vec<Cidr> = ingress.filter_map(|instance| Some(instance.gateway.inner()?.subnet())).collect();
        if let Err(error) = self.reply_routes.reconcile(&self.netlink, &self.bridge, &subnets).await {
            return Outcome::of([error]);
        }
        Outcome { next: instances.is_empty().then(|| Instant::now() + IDLE_INTERVAL), ..Outcome::default() }
    }

    fn describe(&self, why: &str) -> String {
        format!("gateways cannot be maintained: {why}")
    }
}

impl Gateways {
    pub(super) fn new(Context { config, netlink, reports }: Context, rewritten: Rewritten) -> Self {
        Self {
            neighbours: Neighbours::default(),
            contested: BTreeSet::new(),
            round: 0,
            reply_routes: ReplyRoutes::new(),
            is_steered: true,
            rewritten,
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
        let mut found = BTreeMap::new();
        let mut temporary = BTreeSet::new();
        let (mut families, mut rules) = (BTreeMap::new(), BTreeSet::new());
        let mut inner_addresses = BTreeSet::new();
        self.neighbours.begin_round();
        self.round = self.round.wrapping_add(1);
        for instance in instances {
            let (gateway, name) = (&instance.gateway, &instance.gateway.spec().name);
            let seen = match families.entry(gateway.ip()) {
                Entry::Occupied(seen) => seen.into_mut(),
                Entry::Vacant(unseen) => {
                    unseen.insert(HostRoutes::read(&self.netlink, &self.bridge, gateway.ip() == Ip::V4).await?)
                }
            };
            let has_address = gateway.addresses().all(|addr| seen.has_temporary(addr));
            // A new run may not have decided yet whether it carries the gateway, whose connections go on meanwhile.
            inner_addresses.extend(gateway.inner().filter(|inner| seen.has_temporary(inner.addr())));
            let mut done = seen.uplink(gateway, &mut self.neighbours).await.map_err(GatewayTrouble::Other);
            if let (Ok(uplink), true) = (&done, instance.is_active) {
                rules.extend(self.detours(instance, uplink));
                if let Err(why) = self.open(instance, uplink, seen, &mut temporary).await {
                    self.failed.insert(name.clone(), (Instant::now() + OPEN_RETRY_DELAY, gateway.clone(), why.clone()));
                    done = Err(why);
                } else {
                    inner_addresses.extend(gateway.inner());
                }
            } else if let Some((until, failed, why)) = self.failed.get(name) {
                let is_explained = !instance.probes && why.is_conflict();
                if Instant::now() < *until && failed == gateway && !is_explained {
                    done = done.and(Err(why.clone()));
                } else {
                    self.failed.remove(name);
                }
            }
            let trouble = done.map_or_else(Some, |uplink| uplink.is_last_resort.then_some(GatewayTrouble::LastResort));
            if !instance.is_active {
                self.contested.remove(name);
            }
            found.insert(
                name.clone(),
                GatewayStatus { trouble, has_address, is_contested: self.contested.contains(name) },
            );
        }
        let is_steered = !rules.is_empty() || !inner_addresses.is_empty();
        if self.is_steered || is_steered {
            self.is_steered = true;
            steer(&self.netlink, &self.bridge, &inner_addresses, rules).await?;
            self.is_steered = is_steered;
        }
        for (link, cidr) in self.temporary.difference(&temporary) {
            if let Err(error) = self.netlink.del_address(link, *cidr).await {
                debug!(addr = %cidr.addr(), link, %error, "a gateway's address stays until it expires");
            }
        }
        let has_changed = self.temporary != temporary;
        self.temporary = temporary;
        if has_changed {
            self.rewritten.notify_one();
            if let Err(error) = link_local::reconcile(&self.netlink, &self.bridge).await {
                debug!(%error, "the bridge's link-local address is left to the next repair");
            }
        }
        self.failed.retain(|name, _| found.contains_key(name));
        self.contested.retain(|name| found.contains_key(name));
        Ok(found)
    }

    /// The routing rules by which a gateway's users leave as the host does from the outer address.
    fn detours(&self, instance: &GatewayInstance, uplink: &Uplink) -> Vec<Rule> {
        let mut rules = Vec::new();
        for ((to, table), user) in
            uplink.detours.iter().flat_map(|detour| instance.users.iter().map(move |user| (detour, user)))
        {
            let rule = Rule {
                priority: DETOUR_PRIORITY + 1,
                is_ipv4: user.is_ipv4(),
                from: Some(*user),
                to: (to.prefix() > 0).then_some(*to),
                iif: Some(self.bridge.clone()),
                table: *table,
                ..Rule::default()
            };
            // Other containers and the host's own subnets stay where they are.
            rules.push(Rule { priority: DETOUR_PRIORITY, table: MAIN, skips_default: true, ..rule.clone() });
            rules.push(rule);
        }
        rules
    }

    /// Adds or renews its addresses on the host, once nobody else has answered for the outer one (RFC 5227).
    async fn open(
        &mut self,
        instance: &GatewayInstance,
        uplink: &Uplink,
        seen: &HostRoutes,
        temporary: &mut BTreeSet<TemporaryAddress>,
    ) -> Result<(), GatewayTrouble> {
        let gateway = &instance.gateway;
        let outer = gateway.spec().address.zip(uplink.link.as_ref());
        if let Some((addr, link)) = outer.filter(|(_, link)| instance.probes && link.is_on_link) {
            let in_use = || GatewayTrouble::AddressInUse { place: format!("{addr} on {}", link.name) };
            if !seen.has_temporary(addr) {
                match self.neighbours.ask(&self.netlink, (link.index, addr)).await {
                    Presence::Answers => return Err(in_use()),
                    Presence::Unknown => return Ok(()),
                    Presence::Silent => {}
                }
            } else if self.is_contested(instance, (link.index, addr)).await && instance.yields {
                return Err(in_use());
            }
        } else {
            self.contested.remove(&gateway.spec().name);
        }
        if gateway.ip() == Ip::V4 {
            // Forwarding waits for its guard, which another part writes.
            if !nftables::exists(expose::TABLE) {
                // A flush of the firewall must not cost an open gateway its addresses.
                if !gateway.addresses().all(|addr| seen.has_temporary(addr)) {
                    return Ok(());
                }
            } else if let Err(error) = ip_forwarding::enable_ipv4() {
                return Err(GatewayTrouble::Other(format!(
                    "this host does not forward packets, and cannot be told to ({error}): run `sysctl -w net.ipv4.ip_forward=1`"
                )));
            }
        } else {
            allow_ipv6(&self.bridge);
        }
        let inner = gateway.inner().map(|inner| (self.bridge.clone(), inner));
        let outer =
            outer.map(|(addr, link)| (link.name.clone(), Cidr::of(addr, if addr.is_ipv4() { 32 } else { 128 })));
        for address in [inner, outer].into_iter().flatten() {
            let (link, cidr) = &address;
            let addr = cidr.addr();
            let is_new = !self.temporary.contains(&address);
            // Release 0.2.0 has left it with a route in the main table, which a renewal does not take away. That route
            // serves until the round after the first, when the others are in place.
            if !is_new && seen.has_routed(*cidr) {
                let deleted = self.netlink.del_address(link, *cidr).await;
                deleted.map_err(|error| error.to_string())?;
            }
            let given = self.netlink.add_temporary_address(link, *cidr, LIFETIME);
            given.await.map_err(|error| error.to_string())?;
            if is_new || instance.announces {
                if let Err(error) = self.announce(link, addr).await {
                    warn!(%addr, link, %error, "a gateway's address is not announced to the LAN");
                }
            }
            temporary.insert(address);
        }
        Ok(())
    }

    /// Whether another machine answers for an outer address that this host has (RFC 5227, section 2.4). The kernel ignores
    /// such answers for IPv6.
    async fn is_contested(&mut self, instance: &GatewayInstance, address: Neighbour) -> bool {
        let name = &instance.gateway.spec().name;
        let is_due = instance.yields || self.contested.contains(name) || self.round % WATCH_PERIOD < WATCH_ROUNDS;
        if is_due && address.1.is_ipv4() {
            match self.neighbours.ask(&self.netlink, address).await {
                Presence::Answers => drop(self.contested.insert(name.clone())),
                Presence::Silent => drop(self.contested.remove(name)),
                Presence::Unknown => {}
            }
        }
        self.contested.contains(name)
    }

    async fn announce(&mut self, link: &str, addr: IpAddr) -> io::Result<()> {
        let link = self.netlink.link(link).await.map_err(io::Error::other)?;
        let Some(mac) = crate::net::links::mac_of(&link) else {
            // A point-to-point link has no neighbours to tell.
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
    steer(netlink, bridge, &BTreeSet::new(), BTreeSet::new()).await
}

/// Replaces the host's routes from these inner addresses, and its routing rules for detours.
async fn steer(
    netlink: &Netlink,
    bridge: &str,
    inner_addresses: &BTreeSet<Cidr>,
    detours: BTreeSet<Rule>,
) -> Result<(), NetlinkError> {
    inner_routes::replace(netlink, bridge, inner_addresses).await?;
    routing_rules::replace(netlink, DETOUR_PRIORITY..=DETOUR_PRIORITY + 1, detours).await
}

/// The priority of the first rule for detours: after that of the resolver.
const DETOUR_PRIORITY: u32 = 6784;
/// How often addresses are renewed and uplinks checked.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// In how many rounds of each period the LAN is asked for an address that this host has. An answer takes two.
const WATCH_ROUNDS: u32 = 2;
const WATCH_PERIOD: u32 = 8;
/// The interval of a host without gateways, which has nothing to check.
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);
/// How long a gateway that could not be opened is left to other hosts: each attempt breaks the connections of one that
/// works.
const OPEN_RETRY_DELAY: Duration = Duration::from_secs(60);
