//! Addresses and routes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use nix::errno::Errno;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::RouteNetlinkMessage::{
    DelAddress, DelRoute, DelRule, GetAddress, GetRoute, GetRule, NewAddress, NewNeighbour, NewRoute,
};
use rtnetlink::packet_route::address::{AddressAttribute, AddressCacheInfo, AddressFlags, AddressMessage};
use rtnetlink::packet_route::neighbour::NeighbourState;
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::packet_route::rule::RuleMessage;
use rtnetlink::{AddressMessageBuilder, NeighbourMessageBuilder, RouteMessageBuilder, RouteNextHopBuilder};
use weft_api::Cidr;
use weft_wire::{MacAddr, masked_v4, masked_v6};

use crate::net::links::name_of;
use crate::net::netlink::{NetlinkResultExt, attribute, reply};
use crate::{Netlink, NetlinkError};

impl Netlink {
    /// Adds an address and prefix length to a link. Succeeds if the link already has it. If only the prefix differs, it
    /// is replaced, so an address appears once per link.
    ///
    /// # Errors
    /// There is no such link.
    pub async fn add_address(&self, name: &str, cidr: Cidr) -> Result<(), NetlinkError> {
        let index = self.link_index(name).await?;
        let messages = self.addresses_of(index).await?;
        for existing in messages.iter().filter_map(cidr_of) {
            if existing.addr() == cidr.addr() && existing != cidr {
                self.keep_secondary_addresses(name).await?;
                self.del_address(name, existing).await?;
            }
        }
        self.put_address(index, name, cidr, None).await
    }

    /// Adds an address that expires unless it is renewed. The kernel adds no route to its subnet, and does not choose
    /// such an IPv6 address as a source by itself.
    ///
    /// # Errors
    /// There is no such link.
    pub async fn add_temporary_address(&self, name: &str, cidr: Cidr, lifetime: Duration) -> Result<(), NetlinkError> {
        let index = self.link_index(name).await?;
        // An address that is a subnet of its own has no secondaries, and its link may be the host's uplink.
        if cidr.addr().is_ipv4() && cidr.prefix() < 32 {
            self.keep_secondary_addresses(name).await?;
        }
        let mut lifetimes = AddressCacheInfo::default();
        lifetimes.ifa_valid = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
        let lifetimes = AddressAttribute::CacheInfo(lifetimes);
        self.put_address(index, name, cidr, Some(lifetimes)).await
    }

    /// Adds a permanent address for the routes that name it as their source. Like a temporary one, it brings no route.
    pub(crate) async fn add_source_address(&self, name: &str, addr: IpAddr) -> Result<(), NetlinkError> {
        self.add_temporary_address(name, single(addr), Duration::MAX).await
    }

    async fn put_address(
        &self,
        index: u32,
        name: &str,
        cidr: Cidr,
        lifetimes: Option<AddressAttribute>,
    ) -> Result<(), NetlinkError> {
        let mut address =
            AddressMessageBuilder::<IpAddr>::new().ifindex(index).address(cidr.addr(), cidr.prefix()).build();
        // Skip duplicate address detection: the ring guarantees uniqueness, and DAD would leave the address unusable
        // for a second.
        let mut flags = AddressFlags::empty();
        flags.set(AddressFlags::NoDad, cidr.addr().is_ipv6());
        flags.set(AddressFlags::NoPrefixRoute, lifetimes.is_some());
        let attributes = [AddressAttribute::Flags(flags)].into_iter().chain(lifetimes);
        address.attributes.extend(attributes);
        self.replace(NewAddress(address)).await.to(|| format!("add the address {cidr} to {name}"))
    }

    /// Adds a permanent neighbour entry. It needs no address resolution and does not count towards the limit of the
    /// kernel's neighbour table, which all network namespaces share (`net.ipv4.neigh.default.gc_thresh3`).
    pub async fn add_neighbour(&self, name: &str, addr: IpAddr, mac: MacAddr) -> Result<(), NetlinkError> {
        let index = self.link_index(name).await?;
        let entry = NeighbourMessageBuilder::new().ifindex(index).destination(addr).link_layer_address(&mac.to_bytes());
        let added = self.replace(NewNeighbour(entry.state(NeighbourState::Permanent).build())).await;
        added.to(|| format!("add the neighbour {addr} to {name}"))
    }

    /// Removes an address from a link. Succeeds if it is already absent.
    pub async fn del_address(&self, name: &str, cidr: Cidr) -> Result<(), NetlinkError> {
        let index = self.link_index(name).await?;
        let mut all = self.addresses_of(index).await?.into_iter();
        let Some(message) = all.find(|message| cidr_of(message) == Some(cidr)) else {
            return Ok(());
        };
        let deleted = self.modify(DelAddress(message)).await;
        deleted.to_unless(Errno::EADDRNOTAVAIL, || format!("delete the address {cidr} from {name}"))
    }

    /// Returns the addresses of a link with their prefixes, except IPv6 link-local addresses (`fe80::/10`).
    pub async fn list_addresses(&self, name: &str) -> Result<Vec<Cidr>, NetlinkError> {
        let index = self.link_index(name).await?;
        let messages = self.addresses_of(index).await?;
        Ok(messages.iter().filter_map(cidr_of).filter(is_not_ipv6_link_local).collect())
    }

    /// Returns the permanent addresses of a link, except IPv6 link-local addresses. Temporary addresses, such as a
    /// gateway's, are left out.
    pub async fn permanent_addresses(&self, name: &str) -> Result<Vec<Cidr>, NetlinkError> {
        let index = self.link_index(name).await?;
        let addresses = self.host_addresses().await?;
        Ok(addresses
            .into_iter()
            .filter(|address| address.index == index && address.remaining_lifetime.is_none())
            .map(|address| address.cidr)
            .filter(is_not_ipv6_link_local)
            .collect())
    }

    /// Returns the addresses of all links with their prefixes, except IPv6 link-local addresses.
    pub async fn all_addresses(&self) -> Result<Vec<Cidr>, NetlinkError> {
        let all = self.addresses_by_link().await?.into_iter();
        Ok(all.map(|(_, cidr)| cidr).collect())
    }

    /// Returns the addresses of all links other than `link`, which need not exist.
    ///
    /// # Errors
    /// The kernel refuses to list the addresses.
    pub async fn addresses_except(&self, link: &str) -> Result<Vec<Cidr>, NetlinkError> {
        let all = self.addresses_by_link().await?.into_iter();
        let except = self.link_index(link).await.ok();
        let others = all.filter(|(index, _)| Some(*index) != except);
        Ok(others.map(|(_, cidr)| cidr).collect())
    }

    /// Returns all addresses except IPv6 link-local ones, each with the index of its link.
    pub(crate) async fn addresses_by_link(&self) -> Result<Vec<(u32, Cidr)>, NetlinkError> {
        let addresses = self.host_addresses().await?;
        Ok(addresses
            .into_iter()
            .filter(|address| is_not_ipv6_link_local(&address.cidr))
            .map(|address| (address.index, address.cidr))
            .collect())
    }

    /// Returns all addresses of this host, with their remaining lifetimes.
    pub(crate) async fn host_addresses(&self) -> Result<Vec<HostAddress>, NetlinkError> {
        Ok(self.address_messages().await?.iter().filter_map(HostAddress::from_message).collect())
    }

    async fn addresses_of(&self, index: u32) -> Result<Vec<AddressMessage>, NetlinkError> {
        let mut messages = self.address_messages().await?;
        messages.retain(|message| message.header.index == index);
        Ok(messages)
    }

    async fn address_messages(&self) -> Result<Vec<AddressMessage>, NetlinkError> {
        self.dump(GetAddress(AddressMessage::default()), reply!(NewAddress)).await.to(|| "list addresses".to_owned())
    }

    /// Routes a subnet through a link, via a gateway if one is given. Replaces any route to the same subnet.
    ///
    /// # Errors
    /// There is no such link, or the gateway cannot be reached through it.
    pub async fn add_route(&self, subnet: Cidr, gateway: Option<IpAddr>, name: &str) -> Result<(), NetlinkError> {
        let index = self.link_index(name).await?;
        self.replace_route(Route::new(subnet, gateway, index)).await
    }

    pub(crate) async fn replace_route(&self, route: Route) -> Result<(), NetlinkError> {
        self.replace(NewRoute(route.message())).await.to(|| format!("add the route {route}"))
    }

    /// Adds or replaces a route whose packets get this source address, unless their socket has one.
    pub(crate) async fn replace_route_from(&self, route: Route, source: IpAddr) -> Result<(), NetlinkError> {
        let mut message = route.message();
        message.attributes.push(RouteAttribute::PrefSource(source.into()));
        self.replace(NewRoute(message)).await.to(|| format!("add the route {route}"))
    }

    /// Routes a subnet through any of several links.
    pub(crate) async fn replace_multipath_route(
        &self,
        subnet: Cidr,
        links: &[u32],
        table: u32,
    ) -> Result<(), NetlinkError> {
        let Some((&index, others)) = links.split_first() else {
            return Ok(());
        };
        let route = Route { subnet, gateway: None, index, table };
        let mut message = route.message();
        if !others.is_empty() {
            let hops = links.iter().map(|index| RouteNextHopBuilder::new_ipv4().interface(*index).build()).collect();
            message.attributes.retain(|attribute| !matches!(attribute, RouteAttribute::Oif(_)));
            message.attributes.push(RouteAttribute::MultiPath(hops));
        }
        self.replace(NewRoute(message)).await.to(|| format!("add the route {route}"))
    }

    /// Adds a route unless there is one to that subnet already, through whatever link.
    pub(crate) async fn add_missing_route(&self, route: Route) -> Result<(), NetlinkError> {
        self.create(NewRoute(route.message())).await.to_unless(Errno::EEXIST, || format!("add the route {route}"))
    }

    /// Restores the route to an address's subnet, which the kernel normally adds with the address. Returns whether the
    /// route was missing.
    pub(crate) async fn add_subnet_route(&self, name: &str, cidr: Cidr) -> Result<bool, NetlinkError> {
        let route = Route::new(cidr, None, self.link_index(name).await?);
        let mut message = route.message();
        message.header.protocol = RouteProtocol::Kernel;
        message.attributes.push(match cidr.addr() {
            // An address that is a subnet of its own has no such route.
            IpAddr::V4(_) if cidr.prefix() == 32 => return Ok(false),
            IpAddr::V4(_) => RouteAttribute::PrefSource(RouteAddress::from(cidr.addr())),
            IpAddr::V6(_) => RouteAttribute::Priority(IPV6_SUBNET_METRIC),
        });
        let added = self.create(NewRoute(message)).await.map(|()| true);
        added.to_unless(Errno::EEXIST, || format!("add the route {route}"))
    }

    /// Returns the IPv4 or IPv6 routes of all routing tables.
    pub(crate) async fn all_routes(&self, is_ipv4: bool) -> Result<Vec<RouteMessage>, NetlinkError> {
        let wanted = if is_ipv4 {
            RouteMessageBuilder::<Ipv4Addr>::new().build()
        } else {
            RouteMessageBuilder::<Ipv6Addr>::new().build()
        };
        let routes = self.dump(GetRoute(wanted), reply!(NewRoute));
        routes.await.to(|| "list the routes".to_owned())
    }

    /// Returns all unicast IPv4 routes of a routing table.
    pub(crate) async fn list_routes(&self, table: u32) -> Result<Vec<RouteMessage>, NetlinkError> {
        let mut routes = self.all_routes(true).await?;
        routes.retain(|route| table_of(route) == table && route.header.kind == RouteType::Unicast);
        Ok(routes)
    }

    /// Lists the IPv4 and IPv6 routes of all tables.
    pub(crate) async fn routes_of_both_families(&self) -> Result<Vec<RouteMessage>, NetlinkError> {
        let mut routes = self.all_routes(true).await?;
        // A kernel without IPv6 has no such routes.
        routes.extend(self.all_routes(false).await.unwrap_or_default());
        Ok(routes)
    }

    /// Returns the destinations of this host's routes in all tables, apart from weft's own and from default routes,
    /// which a VPN may split into halves.
    ///
    /// # Errors
    /// The kernel does not list its routes.
    pub async fn routed_subnets(&self) -> Result<Vec<Cidr>, NetlinkError> {
        let mut routes = self.routes_of_both_families().await?;
        let links = self.all_links().await?;
        let ours: Vec<u32> =
            links.iter().filter(|link| name_of(link).starts_with("weft")).map(|link| link.header.index).collect();
        routes.retain(|route| link_of(route).is_some_and(|link| !ours.contains(&link)));
        Ok(routes.iter().map(destination_of).filter(|subnet| subnet.prefix() >= 8).collect())
    }

    /// Returns the IPv4 or IPv6 routing rules, in the order in which the kernel evaluates them.
    pub(crate) async fn routing_rules(&self, is_ipv4: bool) -> Result<Vec<RuleMessage>, NetlinkError> {
        let mut wanted = RuleMessage::default();
        wanted.header.family = if is_ipv4 { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let rules = self.dump(GetRule(wanted), reply!(NewRule)).await;
        empty_if_unsupported(rules.to(|| "list the routing rules".to_owned()))
    }

    pub(crate) async fn del_rule(&self, rule: RuleMessage) -> Result<(), NetlinkError> {
        let deleted = self.modify(DelRule(rule)).await;
        deleted.to_unless(Errno::ENOENT, || "delete a routing rule".to_owned())
    }

    pub(crate) async fn del_route(&self, route: RouteMessage) -> Result<(), NetlinkError> {
        let deleted = self.modify(DelRoute(route)).await;
        deleted.to_unless(Errno::ESRCH, || "delete a route".to_owned())
    }
}

/// Turns the error of a kernel without routing rules (`CONFIG_IP_MULTIPLE_TABLES`) into an empty list.
fn empty_if_unsupported(rules: Result<Vec<RuleMessage>, NetlinkError>) -> Result<Vec<RuleMessage>, NetlinkError> {
    let unsupported = [Errno::EOPNOTSUPP, Errno::EAFNOSUPPORT].map(Some);
    match rules {
        Err(error) if unsupported.contains(&error.errno()) => Ok(Vec::new()),
        rules => rules,
    }
}

/// An address of this host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostAddress {
    /// The index of the link that has the address.
    pub(crate) index: u32,
    pub(crate) cidr: Cidr,
    /// True for a temporary IPv6 address (RFC 8981), which ends within days.
    pub(crate) is_temporary: bool,
    /// The address's remaining lifetime; `None` if it is permanent.
    pub(crate) remaining_lifetime: Option<Duration>,
}

impl HostAddress {
    fn from_message(message: &AddressMessage) -> Option<Self> {
        let cidr = cidr_of(message)?;
        let flags = attribute!(message.attributes, AddressAttribute::Flags(flags) => *flags);
        let valid = match attribute!(message.attributes, AddressAttribute::CacheInfo(info) => info.ifa_valid) {
            None | Some(u32::MAX) => None,
            Some(seconds) => Some(Duration::from_secs(seconds.into())),
        };
        // IPv6 gives this flag of IPv4 another meaning.
        let is_temporary = cidr.addr().is_ipv6() && flags.is_some_and(|flags| flags.contains(AddressFlags::Secondary));
        Some(Self { index: message.header.index, cidr, is_temporary, remaining_lifetime: valid })
    }
}

/// A route to a subnet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Route {
    pub(crate) subnet: Cidr,
    pub(crate) gateway: Option<IpAddr>,
    /// The index of the outgoing link.
    pub(crate) index: u32,
    pub(crate) table: u32,
}

/// The main routing table.
pub(crate) const MAIN_TABLE: u32 = RouteHeader::RT_TABLE_MAIN as u32;

impl Route {
    /// Creates a route for the main table.
    pub(crate) fn new(subnet: Cidr, gateway: Option<IpAddr>, index: u32) -> Self {
        Self { subnet, gateway, index, table: MAIN_TABLE }
    }

    pub(crate) fn message(&self) -> RouteMessage {
        let prefix = self.subnet.prefix();
        let mut message = match self.subnet.addr() {
            IpAddr::V4(addr) => RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(masked_v4(addr, prefix), prefix)
                .output_interface(self.index)
                .table_id(self.table)
                .build(),
            IpAddr::V6(addr) => RouteMessageBuilder::<Ipv6Addr>::new()
                .destination_prefix(masked_v6(addr, prefix), prefix)
                .output_interface(self.index)
                .table_id(self.table)
                .build(),
        };
        message.header.kind = RouteType::Unicast;
        message.header.protocol = RouteProtocol::Static;
        match self.gateway {
            Some(gateway) => {
                let gateway = RouteAttribute::Gateway(RouteAddress::from(gateway));
                message.attributes.push(gateway);
            }
            None => message.header.scope = RouteScope::Link,
        }
        message
    }
}

impl std::fmt::Display for Route {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "to {}", self.subnet)
    }
}

/// The metric of the routes that the kernel adds with IPv6 addresses (`IP6_RT_PRIO_ADDRCONF`).
const IPV6_SUBNET_METRIC: u32 = 256;

/// Returns false for the link-local addresses (`fe80::/10`) that IPv6 gives every link, and true for all others.
fn is_not_ipv6_link_local(cidr: &Cidr) -> bool {
    match cidr.addr() {
        IpAddr::V4(_) => true,
        IpAddr::V6(addr) => !addr.is_unicast_link_local(),
    }
}

/// Returns the subnet that has only this address.
pub(crate) fn single(addr: IpAddr) -> Cidr {
    Cidr::of(addr, if addr.is_ipv4() { 32 } else { 128 })
}

/// Returns the subnet that a route leads to, of either family.
pub(crate) fn destination_of(route: &RouteMessage) -> Cidr {
    let destination = match attribute!(route.attributes, RouteAttribute::Destination(addr) => addr.clone()) {
        Some(RouteAddress::Inet(addr)) => addr.into(),
        Some(RouteAddress::Inet6(addr)) => addr.into(),
        // A default route has no destination attribute.
        _ if route.header.address_family == AddressFamily::Inet6 => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    Cidr::of(destination, route.header.destination_prefix_length)
}

/// Returns the index of a route's outgoing link; `None` if it has several.
pub(crate) fn link_of(route: &RouteMessage) -> Option<u32> {
    attribute!(route.attributes, RouteAttribute::Oif(index) => *index)
}

/// Returns the source address that an IPv4 route prefers, if it names one.
pub(crate) fn source_of(route: &RouteMessage) -> Option<IpAddr> {
    attribute!(route.attributes, RouteAttribute::PrefSource(RouteAddress::Inet(addr)) => IpAddr::from(*addr))
}

pub(crate) fn table_of(route: &RouteMessage) -> u32 {
    let attribute_value = attribute!(route.attributes, RouteAttribute::Table(table) => *table);
    attribute_value.unwrap_or(route.header.table.into())
}

/// Returns the address and prefix in a message; on a point-to-point link, that of the local end.
fn cidr_of(message: &AddressMessage) -> Option<Cidr> {
    let local = attribute!(message.attributes, AddressAttribute::Local(addr) => *addr);
    let address = attribute!(message.attributes, AddressAttribute::Address(addr) => *addr);
    Some(Cidr::of(local.or(address)?, message.header.prefix_len))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    #[ignore = "needs root"]
    fn adding_or_deleting_an_address_leaves_the_others_alone() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_bridge("weft").await.unwrap();
            netlink.keep_secondary_addresses("weft").await.unwrap();
            let first = "10.32.0.1/12".parse().unwrap();
            let second = "10.32.0.2/12".parse().unwrap();
            let third = "fd00::1/64".parse().unwrap();
            for cidr in [first, second, third, first, third] {
                netlink.add_address("weft", cidr).await.unwrap();
            }
            assert_eq!(netlink.list_addresses("weft").await.unwrap(), [first, second, third]);
            // The second is in the subnet of the first, and by default would be deleted with it.
            netlink.del_address("weft", first).await.unwrap();
            netlink.del_address("weft", first).await.unwrap();
            assert_eq!(netlink.list_addresses("weft").await.unwrap(), [second, third]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn adding_a_route_twice_leaves_one_route() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_bridge("weft").await.unwrap();
            netlink.set_up("weft").await.unwrap();
            let subnet = "10.40.0.0/16".parse().unwrap();
            netlink.add_route(subnet, None, "weft").await.unwrap();
            netlink.add_route(subnet, None, "weft").await.unwrap();
            let routes = netlink.list_routes(254).await.unwrap();
            assert_eq!(routes.len(), 1);
            assert_eq!(destination_of(&routes[0]), subnet);
            assert_eq!(link_of(&routes[0]), Some(netlink.link_index("weft").await.unwrap()));
            netlink.del_route(routes[0].clone()).await.unwrap();
            assert!(netlink.list_routes(254).await.unwrap().is_empty());
        });
    }

    #[test]
    fn a_kernel_without_policy_routing_lists_no_rules() {
        fn refused(errno: Errno) -> Result<Vec<RuleMessage>, NetlinkError> {
            Err(NetlinkError::Refused { action: "list the routing rules".to_owned(), errno })
        }
        assert_eq!(empty_if_unsupported(refused(Errno::EOPNOTSUPP)).unwrap(), []);
        assert!(empty_if_unsupported(refused(Errno::EPERM)).is_err());
    }

    #[test]
    #[ignore = "needs root"]
    fn a_route_through_an_unreachable_gateway_is_refused() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_bridge("weft").await.unwrap();
            netlink.set_up("weft").await.unwrap();
            let subnet = "10.40.0.0/16".parse().unwrap();
            let gateway = "192.0.2.1".parse().unwrap();
            let error = netlink.add_route(subnet, Some(gateway), "weft").await.unwrap_err();
            assert!(error.to_string().starts_with("cannot add the route to 10.40.0.0/16: "), "{error}");
        });
    }
}
