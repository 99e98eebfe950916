//! Restores missing weft configuration on a container's interface. The container's other changes are kept.

use std::net::IpAddr;

use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use rtnetlink::packet_route::route::{RouteMessage, RouteType};
use weft_api::Cidr;

use super::record::AliasRecord;
use super::{
    ATTACH_LOCK, AttachError, INTERFACE_PREFIX, Namespaces, enable_ipv6, host_namespace, multicast_range, train_len,
};
use crate::net::addresses::{MAIN_TABLE, Route, destination_of, link_of, table_of};
use crate::net::links::{mac_of, mtu_of, name_of};
use crate::net::netlink::attribute;
use crate::net::netns::{NetNs, with_netlink};
use crate::switch::bridge::has_hairpin_mode;
use crate::switch::fdb::fdb_pin;
use crate::{Netlink, NetlinkError};

/// A container's interface that is to be restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    /// The name of the host's end.
    pub(crate) port: String,
    /// The interface's index in the container's namespace.
    pub(crate) index: u32,
    /// The network's MTU in bytes.
    pub(crate) mtu: u32,
}

/// A container's interface after [`restore`] has checked it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Restored {
    pub(crate) ifname: String,
    pub(crate) record: AliasRecord,
    /// True if super-frames are limited to one train, see [`super::AttachSpec::trains`].
    pub(crate) trains: bool,
    /// Descriptions of the settings that were missing and have been restored.
    pub(crate) repairs: Vec<String>,
}

/// Checks an interface and restores what is missing. `None` if it does not exist, is not weft's, or is not configured
/// yet. Call this in the namespace of `inside`.
///
/// # Errors
/// If the kernel refuses.
pub(crate) async fn restore(
    host: &Netlink,
    inside: &Netlink,
    target: &Target,
) -> Result<Option<Restored>, AttachError> {
    let _lock = ATTACH_LOCK.lock().await;
    let links = inside.all_links().await?;
    let Some(link) = links.iter().find(|link| link.header.index == target.index) else {
        return Ok(None);
    };
    // Addresses are removed from the record before the interface, so read the record last.
    let current_addresses = inside.list_addresses(name_of(link)).await?;
    let link = &inside.link(name_of(link)).await?;
    let Some(mut record) = read_or_create_record(inside, link).await? else {
        return Ok(None);
    };

    if record.is_awaited {
        if !is_configured(inside, link, &record, &current_addresses).await? {
            return Ok(None);
        }
        record.is_awaited = false;
        record.write(inside, name_of(link)).await?;
    }
    // A new --mtu also applies to existing interfaces, unless their MTU was changed since.
    let has_old_network_mtu = mtu_of(link) == Some(record.mtu) && record.mtu != target.mtu;
    if has_old_network_mtu {
        record.mtu = target.mtu;
        record.write(inside, name_of(link)).await?;
    }

    let restorer = Restorer { inside, link, ifname: name_of(link), record: &record };
    let mut repairs = restorer.restore_link(target.mtu, has_old_network_mtu).await?;
    repairs.extend(restorer.restore_addresses(&current_addresses).await?);
    repairs.extend(restorer.restore_routes().await?);
    if !repairs.is_empty() {
        fdb_pin(host, record.mac, &target.port).await?;
        // If this fails, neighbours learn the MAC from the container's first frame.
        let _ = inside.announce(restorer.ifname, record.mac).await;
    }
    if record.hairpin && !has_hairpin_mode(&host.link(&target.port).await?) {
        host.enable_hairpin(&target.port).await?;
        repairs.push("hairpin mode of its bridge port".to_owned());
    }
    if let Some(bits) = record.rate {
        for (netlink, end) in [(host, target.port.as_str()), (inside, restorer.ifname)] {
            if netlink.rate_limit(end).await?.is_none() {
                netlink.set_rate_limit(end, bits).await?;
                repairs.push(format!("the rate limit of {end}"));
            }
        }
    }

    let max_segments = attribute!(link.attributes, LinkAttribute::GsoMaxSegs(max_segments) => *max_segments);
    Ok(Some(Restored {
        ifname: restorer.ifname.to_owned(),
        trains: max_segments.is_some_and(|max_segments| max_segments <= train_len(target.mtu)),
        repairs,
        record,
    }))
}

/// Reads the configuration of the link with this index in a namespace. Returns weft's record and true, or else the
/// link's current MAC and addresses and false. The record is preferred, as a container may have added a floating
/// address.
pub(crate) async fn read_configuration(ns: &NetNs, index: u32) -> Option<(AliasRecord, bool)> {
    let read = with_netlink(ns, async move |_, inside| {
        let links = inside.all_links().await.ok()?;
        let link = links.iter().find(|link| link.header.index == index)?;
        if let Some(record) = AliasRecord::read(link) {
            return Some((record, true));
        }
        let present = AliasRecord {
            mac: mac_of(link)?,
            addresses: inside.list_addresses(name_of(link)).await.ok()?,
            ..AliasRecord::default()
        };
        Some((present, false))
    });
    read.await.ok()?
}

/// Removes a weft interface whose other end is no longer on this host. Returns whether the name is now free in the
/// container.
///
/// # Errors
/// If the namespace cannot be entered, or the kernel refuses.
pub(crate) async fn remove_orphaned(ns: &NetNs, ifname: &str) -> Result<bool, AttachError> {
    let host_ns = host_namespace(ns)?;
    let ifname = ifname.to_owned();
    with_netlink(ns, async move |host, inside| {
        let _lock = ATTACH_LOCK.lock().await;
        let namespaces = Namespaces { host, inside, host_ns };
        let Some(link) = namespaces.inside.find_link(&ifname).await? else {
            return Ok(true);
        };
        let is_orphaned = AliasRecord::read(&link).is_some() && namespaces.host_end(&link).await?.is_none();
        if is_orphaned {
            namespaces.inside.del_link(&ifname).await?;
        }
        Ok(is_orphaned)
    })
    .await?
}

/// Restores one interface from its record. Each method returns descriptions of the settings that it restored.
struct Restorer<'a> {
    inside: &'a Netlink,
    link: &'a LinkMessage,
    ifname: &'a str,
    record: &'a AliasRecord,
}

impl Restorer<'_> {
    async fn restore_link(&self, mtu: u32, has_old_network_mtu: bool) -> Result<Vec<String>, NetlinkError> {
        let mut repairs = Vec::new();
        // Another CNI plugin may have changed the MAC of a pod's interface.
        if has_weft_name(self.ifname) && mac_of(self.link) != Some(self.record.mac) {
            self.inside.set_mac(self.ifname, self.record.mac).await?;
            repairs.push(format!("the MAC {}", self.record.mac));
        }
        if has_old_network_mtu || mtu_of(self.link) > Some(mtu) {
            self.inside.set_mtu(self.ifname, mtu).await?;
            repairs.push(format!("the MTU {mtu}"));
        }
        if !self.link.header.flags.contains(LinkFlags::Up) {
            self.inside.set_up(self.ifname).await?;
            repairs.push("the state UP".to_owned());
        }
        Ok(repairs)
    }

    async fn restore_addresses(&self, current_addresses: &[Cidr]) -> Result<Vec<String>, AttachError> {
        let mut repairs = Vec::new();
        for cidr in &self.record.addresses {
            if !current_addresses.contains(cidr) {
                if cidr.addr().is_ipv6() {
                    enable_ipv6(self.ifname)?;
                }
                self.inside.add_address(self.ifname, *cidr).await?;
                repairs.push(format!("the address {cidr}"));
            }
            if self.inside.add_subnet_route(self.ifname, *cidr).await? {
                repairs.push(format!("the route to the subnet of {cidr}"));
            }
        }
        Ok(repairs)
    }

    /// Adds the recorded routes that are missing. Routes that the container itself redirected are kept.
    async fn restore_routes(&self) -> Result<Vec<String>, NetlinkError> {
        let mut existing = self.inside.all_routes(true).await?;
        if self.record.routes.iter().any(|(to, _)| to.addr().is_ipv6()) {
            existing.extend(self.inside.all_routes(false).await?);
        }
        existing.retain(|route| table_of(route) == MAIN_TABLE && route.header.kind == RouteType::Unicast);

        let mut wanted = Vec::new();
        if self.record.multicast {
            wanted.push((multicast_range(), None));
        }
        if let Some(dns) = self.record.dns {
            wanted.push((Cidr::of(dns.into(), 32), None));
        }
        wanted.extend(self.record.routes.iter().map(|(to, via)| (*to, Some(*via))));

        let mut repairs = Vec::new();
        for (subnet, gateway) in wanted {
            if !has_route_to(&existing, subnet) {
                let route = Route::new(subnet, gateway, self.link.header.index);
                self.inside.add_missing_route(route).await?;
                repairs.push(format!("the route {route}"));
            }
        }
        Ok(repairs)
    }
}

fn has_route_to(routes: &[RouteMessage], to: Cidr) -> bool {
    routes.iter().any(|route| destination_of(route) == to)
}

/// Returns whether an interface is up and has the addresses, multicast route and resolver route of its record.
async fn is_configured(
    inside: &Netlink,
    link: &LinkMessage,
    record: &AliasRecord,
    current_addresses: &[Cidr],
) -> Result<bool, NetlinkError> {
    let is_up = link.header.flags.contains(LinkFlags::Up);
    if !is_up || !record.addresses.iter().all(|cidr| current_addresses.contains(cidr)) {
        return Ok(false);
    }
    let routes = inside.list_routes(MAIN_TABLE).await?;
    let multicast = !record.multicast || has_route_to(&routes, multicast_range());
    Ok(multicast && record.dns.is_none_or(|dns| has_route_to(&routes, Cidr::of(dns.into(), 32))))
}

/// Reads an interface's record. An interface that an earlier release created has none, so its current configuration is
/// recorded first.
async fn read_or_create_record(inside: &Netlink, link: &LinkMessage) -> Result<Option<AliasRecord>, NetlinkError> {
    let ifname = name_of(link);
    if let Some(record) = AliasRecord::read(link) {
        return Ok(Some(record));
    }
    if !has_weft_name(ifname) {
        return Ok(None);
    }
    let Some(mac) = mac_of(link) else {
        return Ok(None);
    };

    let addresses = inside.list_addresses(ifname).await?;
    if addresses.is_empty() || !link.header.flags.contains(LinkFlags::Up) {
        return Ok(None);
    }
    let mut routes = inside.list_routes(MAIN_TABLE).await?;
    routes.retain(|route| link_of(route) == Some(link.header.index));
    let dns = routes.iter().map(destination_of).find_map(|to| match to.addr() {
        IpAddr::V4(addr) if to.prefix() == 32 && addr.is_link_local() => Some(addr),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    });
    let record = AliasRecord {
        mac,
        addresses,
        multicast: has_route_to(&routes, multicast_range()),
        dns,
        mtu: mtu_of(link).unwrap_or_default(),
        ..AliasRecord::default()
    };
    record.write(inside, ifname).await?;
    Ok(Some(record))
}

/// Returns whether an interface has a name that only weft assigns. Docker appends a number to the name from its plugin.
fn has_weft_name(ifname: &str) -> bool {
    let rest = ifname.strip_prefix(INTERFACE_PREFIX);
    rest.is_some_and(|rest| rest.starts_with('-') || rest.bytes().all(|c| c.is_ascii_digit()))
}
