//! Restores missing weft configuration on a container's interface. The container's other changes are kept.

use std::net::IpAddr;

use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use rtnetlink::packet_route::route::{RouteMessage, RouteType};
use weft_api::Cidr;

use super::record::Record;
use super::{ALONE, AttachError, Ends, OURS, multicast_range, own_namespace, switch_ipv6_on, train_len};
use crate::net::addresses::{MAIN, Route, destination_of, link_of, table_of};
use crate::net::links::{mac_of, mtu_of, name_of};
use crate::net::netlink::attribute;
use crate::net::netns::{NetNs, with_netlink};
use crate::switch::bridge::reflects;
use crate::switch::fdb::fdb_keep;
use crate::{Netlink, NetlinkError};

/// Where an interface of a container is, as seen from the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Place {
    /// The host's end of it.
    pub(crate) port: String,
    /// Its number in the container's namespace.
    pub(crate) index: u32,
    /// The network's MTU in bytes.
    pub(crate) mtu: u32,
}

/// An interface after restoring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Restored {
    pub(crate) ifname: String,
    pub(crate) record: Record,
    /// See [`super::AttachSpec::trains`].
    pub(crate) trains: bool,
    /// What was missing.
    pub(crate) missed: Vec<String>,
}

/// Checks an interface and restores what is missing. `None` if it does not exist, is not weft's, or is not configured
/// yet. Call this in the namespace of `there`.
///
/// # Errors
/// If the kernel refuses.
pub(crate) async fn restore(host: &Netlink, there: &Netlink, place: &Place) -> Result<Option<Restored>, AttachError> {
    let _alone = ALONE.lock().await;
    let links = there.all_links().await?;
    let Some(link) = links.iter().find(|link| link.header.index == place.index) else {
        return Ok(None);
    };
    // Addresses are removed from the record before the interface, so read the record last.
    let has = there.list_addresses(name_of(link)).await?;
    let link = &there.link(name_of(link)).await?;
    let Some(mut record) = recorded(there, link).await? else {
        return Ok(None);
    };
    if record.is_awaited {
        if !is_configured(there, link, &record, &has).await? {
            return Ok(None);
        }
        record.is_awaited = false;
        record.write(there, name_of(link)).await?;
    }
    // A new --mtu also applies to existing interfaces, unless their MTU was changed since.
    let follows = mtu_of(link) == Some(record.mtu) && record.mtu != place.mtu;
    if follows {
        record.mtu = place.mtu;
        record.write(there, name_of(link)).await?;
    }
    let look = Look { there, link, ifname: name_of(link), record: &record };
    let mut missed = look.link(place.mtu, follows).await?;
    missed.extend(look.addresses(&has).await?);
    missed.extend(look.routes().await?);
    if !missed.is_empty() {
        fdb_keep(host, record.mac, &place.port).await?;
        // They learn it from its first frame otherwise.
        let _ = there.announce(look.ifname, record.mac).await;
    }
    if record.reflect && !reflects(&host.link(&place.port).await?) {
        host.reflect(&place.port).await?;
        missed.push("hairpin mode of its bridge port".to_owned());
    }
    if let Some(bits) = record.rate {
        for (netlink, end) in [(host, place.port.as_str()), (there, look.ifname)] {
            if netlink.rate(end).await?.is_none() {
                netlink.limit(end, bits).await?;
                missed.push(format!("the limit of its rate at {end}"));
            }
        }
    }
    let most = attribute!(link.attributes, LinkAttribute::GsoMaxSegs(most) => *most);
    Ok(Some(Restored {
        ifname: look.ifname.to_owned(),
        trains: most.is_some_and(|most| most <= train_len(place.mtu)),
        missed,
        record,
    }))
}

/// The record at a link of a namespace and true, or else what the link has and false. The record comes first, as a
/// container may have added a floating address.
pub(crate) async fn look_inside(ns: &NetNs, index: u32) -> Option<(Record, bool)> {
    let look = with_netlink(ns, async move |_, there| {
        let links = there.all_links().await.ok()?;
        let link = links.iter().find(|link| link.header.index == index)?;
        if let Some(record) = Record::read(link) {
            return Some((record, true));
        }
        let present = Record {
            mac: mac_of(link)?,
            addresses: there.list_addresses(name_of(link)).await.ok()?,
            ..Record::default()
        };
        Some((present, false))
    });
    look.await.ok()?
}

/// Removes a weft interface whose other end is no longer on this host. Returns whether the name is now free in the
/// container.
///
/// # Errors
/// If the namespace cannot be entered, or the kernel refuses.
pub(crate) async fn remove_lost(ns: &NetNs, ifname: &str) -> Result<bool, AttachError> {
    let (own, ifname) = (own_namespace(ns)?, ifname.to_owned());
    with_netlink(ns, async move |host, there| {
        let _alone = ALONE.lock().await;
        let ends = Ends { host, there, own };
        let Some(link) = ends.there.find_link(&ifname).await? else {
            return Ok(true);
        };
        let is_lost = Record::read(&link).is_some() && ends.host_end(&link).await?.is_none();
        if is_lost {
            ends.there.del_link(&ifname).await?;
        }
        Ok(is_lost)
    })
    .await?
}

struct Look<'a> {
    there: &'a Netlink,
    link: &'a LinkMessage,
    ifname: &'a str,
    record: &'a Record,
}

impl Look<'_> {
    async fn link(&self, mtu: u32, follows: bool) -> Result<Vec<String>, NetlinkError> {
        let mut missed = Vec::new();
        // Another CNI plugin may have changed the MAC of a pod's interface.
        if is_ours(self.ifname) && mac_of(self.link) != Some(self.record.mac) {
            self.there.set_mac(self.ifname, self.record.mac).await?;
            missed.push(format!("the MAC {}", self.record.mac));
        }
        if follows || mtu_of(self.link) > Some(mtu) {
            self.there.set_mtu(self.ifname, mtu).await?;
            missed.push(format!("the MTU {mtu}"));
        }
        if !self.link.header.flags.contains(LinkFlags::Up) {
            self.there.set_up(self.ifname).await?;
            missed.push("that it is up".to_owned());
        }
        Ok(missed)
    }

    async fn addresses(&self, has: &[Cidr]) -> Result<Vec<String>, AttachError> {
        let mut missed = Vec::new();
        for cidr in &self.record.addresses {
            if !has.contains(cidr) {
                if cidr.addr().is_ipv6() {
                    switch_ipv6_on(self.ifname)?;
                }
                self.there.add_address(self.ifname, *cidr).await?;
                missed.push(format!("the address {cidr}"));
            }
            if self.there.add_subnet_route(self.ifname, *cidr).await? {
                missed.push(format!("the route to the subnet of {cidr}"));
            }
        }
        Ok(missed)
    }

    /// Routes that the container itself redirected are kept.
    async fn routes(&self) -> Result<Vec<String>, NetlinkError> {
        let mut there = self.there.all_routes(true).await?;
        if self.record.routes.iter().any(|(to, _)| to.addr().is_ipv6()) {
            there.extend(self.there.all_routes(false).await?);
        }
        let multicast = self.record.multicast.then(multicast_range);
        let dns = self.record.dns.map(|dns| Cidr::of(dns.into(), 32));
        let direct = multicast.into_iter().chain(dns).map(|to| (to, None));
        let routes = self.record.routes.iter();
        let mut missed = Vec::new();
        for (subnet, gateway) in direct.chain(routes.map(|(to, via)| (*to, Some(*via)))) {
            let leads = |route: &RouteMessage| {
                table_of(route) == MAIN && route.header.kind == RouteType::Unicast && destination_of(route) == subnet
            };
            if !there.iter().any(leads) {
                let route = Route::new(subnet, gateway, self.link.header.index);
                self.there.add_missing_route(route).await?;
                missed.push(format!("the route {route}"));
            }
        }
        Ok(missed)
    }
}

fn leads(routes: &[RouteMessage], to: Cidr) -> bool {
    routes.iter().any(|route| destination_of(route) == to)
}

/// Whether an interface has all that is in its record.
async fn is_configured(
    there: &Netlink,
    link: &LinkMessage,
    record: &Record,
    has: &[Cidr],
) -> Result<bool, NetlinkError> {
    let is_up = link.header.flags.contains(LinkFlags::Up);
    if !is_up || !record.addresses.iter().all(|cidr| has.contains(cidr)) {
        return Ok(false);
    }
    let routes = there.list_routes(MAIN).await?;
    let multicast = !record.multicast || leads(&routes, multicast_range());
    Ok(multicast && record.dns.is_none_or(|dns| leads(&routes, Cidr::of(dns.into(), 32))))
}

/// What an interface should have. For one that an earlier release made, that is what it has now.
async fn recorded(there: &Netlink, link: &LinkMessage) -> Result<Option<Record>, NetlinkError> {
    let ifname = name_of(link);
    let (Some(mac), None) = (mac_of(link).filter(|_| is_ours(ifname)), Record::read(link)) else {
        return Ok(Record::read(link));
    };
    let addresses = there.list_addresses(ifname).await?;
    if addresses.is_empty() || !link.header.flags.contains(LinkFlags::Up) {
        return Ok(None);
    }
    let mut routes = there.list_routes(MAIN).await?;
    routes.retain(|route| link_of(route) == Some(link.header.index));
    let resolver = |to: Cidr| match to.addr() {
        IpAddr::V4(addr) if to.prefix() == 32 && addr.is_link_local() => Some(addr),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    };
    let record = Record {
        mac,
        addresses,
        multicast: leads(&routes, multicast_range()),
        dns: routes.iter().map(destination_of).find_map(resolver),
        mtu: mtu_of(link).unwrap_or_default(),
        ..Record::default()
    };
    record.write(there, ifname).await?;
    Ok(Some(record))
}

/// Whether an interface has a name that only weft assigns. Docker appends a number to the name from its plugin.
fn is_ours(ifname: &str) -> bool {
    let rest = ifname.strip_prefix(OURS);
    rest.is_some_and(|rest| rest.starts_with('-') || rest.bytes().all(|c| c.is_ascii_digit()))
}
