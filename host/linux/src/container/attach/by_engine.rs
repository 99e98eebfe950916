//! Interfaces that a container engine moves into a container and configures there, as Docker does with those of a network
//! plugin.
//!
//! The link's creator records what the engine will configure. Nothing is repaired until that configuration has been
//! complete once, because an engine fails if another program gets there first.

use std::net::Ipv4Addr;

use rtnetlink::packet_route::link::LinkMessage;
use weft_api::Cidr;
use weft_wire::MacAddr;

use super::record::AliasRecord;
use crate::net::links::{mac_of, name_of};
use crate::{Netlink, NetlinkError};

/// Records on a link the addresses that an engine will assign.
///
/// # Errors
/// If there is no such link, or the kernel refuses.
pub async fn expect_addresses(
    netlink: &Netlink,
    link: &str,
    mac: MacAddr,
    mtu: u32,
    addresses: &[Cidr],
) -> Result<(), NetlinkError> {
    let record = AliasRecord { mac, addresses: addresses.to_vec(), mtu, is_awaited: true, ..AliasRecord::default() };
    record.write(netlink, link).await
}

/// Records on a link the routes that an engine will add: for multicast, and to the resolver. A link that is no longer
/// in this namespace is left unchanged.
///
/// # Errors
/// If the kernel refuses.
pub async fn expect_routes(
    netlink: &Netlink,
    link: &str,
    multicast: bool,
    dns: Option<Ipv4Addr>,
    is_of_project: bool,
) -> Result<(), NetlinkError> {
    let found = netlink.find_link(link).await?;
    let Some(mut record) = found.as_ref().and_then(AliasRecord::read) else {
        return Ok(());
    };
    record.multicast = multicast;
    record.dns = dns;
    record.is_of_project = is_of_project;
    record.write(netlink, link).await
}

/// Records that a container's interface, which is the engine's own, is on a project network.
pub(crate) async fn mark_as_of_project(inside: &Netlink, link: &LinkMessage) -> Result<(), NetlinkError> {
    let record = AliasRecord { mac: mac_of(link).unwrap_or_default(), is_of_project: true, ..AliasRecord::default() };
    record.write(inside, name_of(link)).await
}

/// Returns whether a container's interface is on a project network.
pub(crate) fn is_of_project(link: &LinkMessage) -> bool {
    AliasRecord::read(link).is_some_and(|record| record.is_of_project)
}
