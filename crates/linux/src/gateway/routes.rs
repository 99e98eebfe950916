//! Containers' routes via gateways.
//!
//! They have their own table, so a container's other routes are untouched and apply again once these are removed:
//!
//! ```text
//!   from an address at another interface     the container's own routes: answers leave by where questions came in
//!   where an own route leads, but a default one     there
//!   else                                     by way of a gateway, if one leads there
//!   else                                     by the container's own default route
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use nix::errno::Errno;
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use thiserror::Error;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::addresses::{MAIN, Route, destination_of, is_in, table_of};
use crate::netlink::{NetlinkResultExt, attribute};
use crate::netns::{EnterError, NetNs, with_netlink};
use crate::netns_lookup::behind;
use crate::watch_channel::send_if_new;
use crate::{Netlink, NetlinkError};

/// A subnet, and the gateway's address in the network.
pub type GatewayRoute = ((IpAddr, u8), IpAddr);

/// Why a container lacks its routes.
#[derive(Debug, Error)]
pub enum RoutesError {
    /// Its namespace cannot be entered.
    #[error(transparent)]
    Enter(#[from] EnterError),
    /// The kernel refused something.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// It is not in the gateway's subnet.
    #[error("the container has no address in the subnet of the gateway {0}")]
    Unreachable(IpAddr),
}

/// Replaces a container's routes through gateways.
///
/// # Errors
/// [`RoutesError`]; some may be there then.
pub async fn set(ns: &NetNs, routes: &[GatewayRoute]) -> Result<(), RoutesError> {
    let routes = routes.to_vec();
    with_netlink(ns, async move |_, there| {
        for is_ipv4 in [true, false] {
            let of_family = routes.iter().filter(|(_, via)| via.is_ipv4() == is_ipv4);
            let of_family: Vec<GatewayRoute> = of_family.copied().collect();
            set_family(&there, is_ipv4, &of_family).await?;
        }
        Ok(())
    })
    .await?
}

/// Replaces the routes of one address family in a container.
async fn set_family(
    there: &Netlink,
    is_ipv4: bool,
    routes: &[GatewayRoute],
) -> Result<(), RoutesError> {
    let mut before = match there.all_routes(is_ipv4).await {
        // Without IPv6 there are no routes of it.
        Err(_) if !is_ipv4 => Vec::new(),
        routes => routes?,
    };
    before.retain(|route| table_of(route) == TABLE);
    let addresses = there.addresses_by_link().await?;
    let mut links = BTreeSet::new();
    for (subnet, via) in routes {
        let reaches = |(_, cidr): &&(u32, (IpAddr, u8))| is_in(*via, *cidr);
        let link = addresses.iter().find(reaches);
        let (index, _) = link.ok_or(RoutesError::Unreachable(*via))?;
        links.insert(*index);
        let route = Route {
            subnet: *subnet,
            gateway: Some(*via),
            index: *index,
            table: TABLE,
        };
        there.replace_route(route).await?;
    }
    let stays =
        |route: &RouteMessage| { routes.iter() }.any(|(to, _)| *to == destination_of(route));
    for route in before.into_iter().filter(|route| !stays(route)) {
        there.del_route(route).await?;
    }
    let others = addresses
        .iter()
        .filter(|(index, (addr, _))| !links.contains(index) && !addr.is_loopback());
    let others = others.map(|(_, (addr, _))| *addr);
    let others = others.filter(|addr| addr.is_ipv4() == is_ipv4);
    let desired = match routes.is_empty() {
        true => BTreeSet::new(),
        false => others
            .map(Rule::OwnFrom)
            .chain([Rule::Own, Rule::Gateways])
            .collect(),
    };
    Ok(set_rules(there, is_ipv4, desired).await?)
}

/// Replaces our routing rules of one address family.
async fn set_rules(
    there: &Netlink,
    is_ipv4: bool,
    desired: BTreeSet<Rule>,
) -> Result<(), NetlinkError> {
    let mut missing = desired;
    for rule in there.routing_rules(is_ipv4).await? {
        match Rule::read(&rule) {
            Some(known) if missing.remove(&known) => {}
            Some(_) => there.del_rule(rule).await?,
            None => {}
        }
    }
    for rule in missing {
        let mut request = there.handle().rule().add();
        request = request
            .action(RuleAction::ToTable)
            .table_id(rule.table())
            .priority(rule.priority());
        let request = match is_ipv4 {
            true => rule.finish(request.v4()).execute().await,
            false => rule.finish(request.v6()).execute().await,
        };
        request.to_unless(Errno::EEXIST, || "add a routing rule".to_owned())?;
    }
    Ok(())
}

/// The routing rules, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    /// What is sent from this address goes by the container's own routes.
    OwnFrom(IpAddr),
    /// So does everything else, but for its default route.
    Own,
    /// Then come the routes by way of gateways.
    Gateways,
}

impl Rule {
    fn priority(self) -> u32 {
        match self {
            Self::OwnFrom(_) => PRIORITY,
            Self::Own => PRIORITY + 1,
            Self::Gateways => PRIORITY + 2,
        }
    }

    fn table(self) -> u32 {
        match self {
            Self::OwnFrom(_) | Self::Own => MAIN,
            Self::Gateways => TABLE,
        }
    }

    /// A rule of ours.
    fn read(rule: &RuleMessage) -> Option<Self> {
        let source = attribute!(rule.attributes, RuleAttribute::Source(addr) => *addr);
        let priority = attribute!(rule.attributes, RuleAttribute::Priority(priority) => *priority);
        match (priority?, source) {
            (PRIORITY, Some(source)) => Some(Self::OwnFrom(source)),
            (priority, None) if priority == PRIORITY + 1 => Some(Self::Own),
            (priority, None) if priority == PRIORITY + 2 => Some(Self::Gateways),
            _ => None,
        }
    }

    fn finish<T>(self, mut request: rtnetlink::RuleAddRequest<T>) -> rtnetlink::RuleAddRequest<T> {
        let message = request.message_mut();
        match self {
            Self::OwnFrom(addr) => {
                message.header.src_len = if addr.is_ipv4() { 32 } else { 128 };
                message.attributes.push(RuleAttribute::Source(addr));
            }
            Self::Own => message.attributes.push(RuleAttribute::SuppressPrefixLen(0)),
            Self::Gateways => {}
        }
        request
    }
}

/// The routes of this host's containers, by the host's ends of their interfaces.
type DesiredRoutes = BTreeMap<String, Vec<GatewayRoute>>;

/// Keeps the gateway routes of containers up to date until it is dropped.
#[derive(Debug)]
pub struct Reconciler {
    desired: watch::Sender<DesiredRoutes>,
    trouble: watch::Receiver<BTreeMap<String, String>>,
    _task: JoinSet<()>,
}

impl Reconciler {
    /// Begins with nothing to do. To be called on a tokio runtime.
    pub fn start(netlink: Netlink) -> Self {
        let (desired, those) = watch::channel(DesiredRoutes::new());
        let (sender, trouble) = watch::channel(BTreeMap::new());
        Self {
            desired,
            trouble,
            _task: JoinSet::from_iter([keep(netlink, those, sender)]),
        }
    }

    /// Sets the gateway routes of all containers.
    pub fn set(&self, desired: DesiredRoutes) {
        send_if_new(&self.desired, desired);
    }

    /// Why containers lack routes, by the host's ends of their interfaces.
    pub fn trouble(&self) -> BTreeMap<String, String> {
        self.trouble.borrow().clone()
    }
}

async fn keep(
    netlink: Netlink,
    mut desired: watch::Receiver<DesiredRoutes>,
    sender: watch::Sender<BTreeMap<String, String>>,
) {
    // Those that have no route of ours, which a container of an earlier run may.
    let mut bare = BTreeSet::new();
    loop {
        let now = desired.borrow_and_update().clone();
        bare.retain(|port| now.contains_key(port));
        let trouble = look(&netlink, &now, &mut bare).await;
        let every = if trouble.is_empty() {
            CHECK_INTERVAL
        } else {
            RETRY
        };
        let is_done = bare.len() == now.len();
        sender.send_replace(trouble);
        let changed = match is_done {
            true => Ok(desired.changed().await),
            false => timeout(every, desired.changed()).await,
        };
        if let Ok(Err(_)) = changed {
            return;
        }
        // Containers often start in bursts.
        sleep(SETTLE_DELAY).await;
    }
}

async fn look(
    netlink: &Netlink,
    desired: &DesiredRoutes,
    bare: &mut BTreeSet<String>,
) -> BTreeMap<String, String> {
    let is_due = |port: &&String| !bare.contains(*port) || !desired[*port].is_empty();
    let ports: BTreeSet<String> = desired.keys().filter(is_due).cloned().collect();
    let found = behind(netlink, &ports).await;
    let unknown = |error: &_| debug!(%error, "cannot find the containers of this host");
    let found = found.inspect_err(unknown).unwrap_or_default();
    let mut missing = ports;
    let mut trouble = BTreeMap::new();
    for (ports, ns, _) in found {
        let routes = ports.iter().flat_map(|port| desired[port].clone());
        let routes: BTreeMap<_, _> = routes.collect();
        let routes: Vec<GatewayRoute> = routes.into_iter().collect();
        let done = set(&ns, &routes).await;
        for port in ports {
            missing.remove(&port);
            match &done {
                Ok(()) if routes.is_empty() => bare.insert(port),
                Ok(()) => bare.remove(&port),
                Err(why) => trouble.insert(port, why.to_string()).is_some(),
            };
        }
    }
    for port in missing {
        match desired[&port].is_empty() {
            true => bare.insert(port),
            false => {
                let why = "its network namespace is not found".to_owned();
                trouble.insert(port, why).is_some()
            }
        };
    }
    trouble
}

/// The routing table, and the first rule's priority: weft's port number, which makes it recognisable in `ip rule`.
const TABLE: u32 = 6783;
const PRIORITY: u32 = 6783;
/// How often containers are checked: normally, and after a failure.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_secs(1);
const SETTLE_DELAY: Duration = Duration::from_millis(50);
