//! Interfaces that a container engine moves into a container and configures there, as Docker does with those of a network
//! plugin.
//!
//! Whoever makes the link writes down what the engine will give it. Until all of that is there for the first time nothing is
//! put back: an engine fails if somebody else was quicker.

use std::net::{IpAddr, Ipv4Addr};

use weft_wire::MacAddr;

use super::record::Record;
use crate::{Netlink, NetlinkError};

/// Notes at a link what addresses an engine will give it.
///
/// # Errors
/// If there is no such link, or the kernel refuses.
pub async fn expect_addresses(
    links: &Netlink,
    link: &str,
    mac: MacAddr,
    mtu: u32,
    addresses: &[(IpAddr, u8)],
) -> Result<(), NetlinkError> {
    let record = Record {
        mac,
        addresses: addresses.to_vec(),
        mtu,
        is_awaited: true,
        ..Record::default()
    };
    record.write(links, link).await
}

/// Notes at such a link what routes it will get: whether multicast leaves by it, and a way to the resolver. One that is not
/// here any more stays as it is.
///
/// # Errors
/// If the kernel refuses.
pub async fn expect_routes(
    links: &Netlink,
    link: &str,
    multicast: bool,
    dns: Option<Ipv4Addr>,
) -> Result<(), NetlinkError> {
    let found = links.find_link(link).await?;
    let Some(mut record) = found.as_ref().and_then(Record::read) else {
        return Ok(());
    };
    record.multicast = multicast;
    record.dns = dns;
    record.write(links, link).await
}
