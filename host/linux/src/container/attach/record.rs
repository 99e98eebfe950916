//! The configuration that weft gave a container's interface, stored in its alias (see `ip link`). Any router can
//! restore it from there, even one started after the container was attached.
//!
//! ```text
//!   weft: 02:00:00:00:00:07 10.32.0.1/12 fd00::1/64 multicast dns=169.254.67.83
//! ```
//! Anyone who can edit the alias can also edit the interface, so it grants the container no extra rights.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use rtnetlink::packet_route::link::LinkMessage;
use weft_api::Cidr;
use weft_api::interface::InterfaceOptions;
use weft_wire::MacAddr;

use super::AttachSpec;
use crate::net::links::alias_of;
use crate::{Netlink, NetlinkError};

/// The configuration that weft gave a container's interface.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AliasRecord {
    pub(crate) mac: MacAddr,
    pub(crate) addresses: Vec<Cidr>,
    pub(crate) multicast: bool,
    pub(crate) dns: Option<Ipv4Addr>,
    /// True if the bridge port has hairpin mode, see [`AttachSpec::hairpin`].
    pub(crate) hairpin: bool,
    /// The MTU that weft set. The container may have set another one since.
    pub(crate) mtu: u32,
    /// The rate limit in bits per second, for each direction.
    pub(crate) rate: Option<u64>,
    /// Additional routes, each as subnet and next hop.
    pub(crate) routes: Vec<(Cidr, IpAddr)>,
    /// True if an engine has yet to apply this configuration, see [`super::by_engine`].
    pub(crate) is_awaited: bool,
    /// True if the interface is on a project network, where its name does not show that it is weft's.
    pub(crate) is_of_project: bool,
}

impl AliasRecord {
    /// Reads a link's record; `None` if weft did not configure the link.
    pub(crate) fn read(link: &LinkMessage) -> Option<Self> {
        let mut words = alias_of(link)?.strip_prefix(PREFIX)?.split(' ');
        let mut record = Self { mac: words.next()?.parse().ok()?, ..Self::default() };
        for word in words {
            if let Ok(address) = word.parse() {
                record.addresses.push(address);
            } else if let Some(route) = word.strip_prefix(ROUTE) {
                record.routes.extend(parse_route(route));
            } else if let Some(mtu) = word.strip_prefix(MTU) {
                record.mtu = mtu.parse().unwrap_or(record.mtu);
            } else if let Some(bits) = word.strip_prefix(RATE) {
                record.rate = record.rate.or(bits.parse().ok());
            } else if let Some(addr) = word.strip_prefix(DNS) {
                record.dns = record.dns.or(addr.parse().ok());
            } else {
                record.multicast |= word == MULTICAST;
                record.hairpin |= word == REFLECT;
                record.is_awaited |= word == AWAITED;
                record.is_of_project |= word == PROJECT;
            }
        }
        Some(record)
    }

    /// Returns the options with which the interface was attached.
    pub(crate) fn options(&self) -> InterfaceOptions {
        InterfaceOptions { multicast_route: self.multicast, dns: self.dns.is_some(), bandwidth: self.rate }
    }

    /// Stores the record in an interface's alias. Addresses and routes that do not fit are left out.
    pub(crate) async fn write(&self, inside: &Netlink, ifname: &str) -> Result<(), NetlinkError> {
        inside.set_alias(ifname, &self.text()).await
    }

    fn text(&self) -> String {
        // Writing to a string cannot fail.
        let mut options = String::new();
        for (flag, is_set) in [
            (MULTICAST, self.multicast),
            (REFLECT, self.hairpin),
            (AWAITED, self.is_awaited),
            (PROJECT, self.is_of_project),
        ] {
            if is_set {
                let _ = write!(options, " {flag}");
            }
        }
        if let Some(dns) = self.dns {
            let _ = write!(options, " {DNS}{dns}");
        }
        let _ = write!(options, " {MTU}{}", self.mtu);
        if let Some(rate) = self.rate {
            let _ = write!(options, " {RATE}{rate}");
        }
        for (to, via) in &self.routes {
            let route = format!(" {ROUTE}{to}>{via}");
            if options.len() + route.len() <= MAX_ALIAS_LEN / 2 {
                options += &route;
            }
        }

        let mut text = format!("{PREFIX}{}", self.mac);
        for address in &self.addresses {
            let cidr = format!(" {address}");
            if text.len() + cidr.len() + options.len() <= MAX_ALIAS_LEN {
                text += &cidr;
            }
        }
        text + &options
    }
}

/// Parses `SUBNET>NEXT_HOP`.
fn parse_route(text: &str) -> Option<(Cidr, IpAddr)> {
    let (subnet, next_hop) = text.split_once('>')?;
    Some((subnet.parse().ok()?, next_hop.parse().ok()?))
}

/// Adds an interface's new configuration to its existing record. Returns whether it has other settings.
pub(super) async fn add(inside: &Netlink, mac: MacAddr, spec: &AttachSpec) -> Result<bool, NetlinkError> {
    let before = AliasRecord::read(&inside.link(&spec.ifname).await?);
    let mut record = before.clone().unwrap_or_default();
    record.mac = mac;
    record.mtu = spec.mtu;
    record.addresses.retain(|old| !spec.addresses.iter().any(|new| new.addr() == old.addr()));
    record.addresses.extend(&spec.addresses);
    record.multicast |= spec.options.multicast_route;
    record.dns = spec.routed_resolver().or(record.dns);
    record.hairpin |= spec.hairpin;
    record.rate = spec.options.bandwidth.or(record.rate);
    record.routes.retain(|route| !spec.routes.contains(route));
    record.routes.extend(&spec.routes);
    record.write(inside, &spec.ifname).await?;
    let settings = |record: &AliasRecord| (record.options(), record.dns, record.hairpin);
    Ok(before.as_ref().map(settings) != Some(settings(&record)))
}

/// Removes these addresses from the record. Call this before removing them from the interface.
pub(super) async fn remove_addresses(inside: &Netlink, ifname: &str, removed: &[Cidr]) -> Result<(), NetlinkError> {
    let Some(mut record) = AliasRecord::read(&inside.link(ifname).await?) else {
        return Ok(());
    };
    record.addresses.retain(|cidr| !removed.iter().any(|other| other.addr() == cidr.addr()));
    record.write(inside, ifname).await
}

const PREFIX: &str = "weft: ";
const MULTICAST: &str = "multicast";
const REFLECT: &str = "reflect";
const AWAITED: &str = "awaited";
const PROJECT: &str = "project";
const MTU: &str = "mtu=";
const RATE: &str = "rate=";
const ROUTE: &str = "to=";
const DNS: &str = "dns=";
/// The maximum length of an alias in bytes (`IFALIASZ` in linux/if.h, less the final zero).
const MAX_ALIAS_LEN: usize = 255;

#[cfg(test)]
mod tests {
    use rtnetlink::packet_route::link::LinkAttribute;

    use super::*;

    fn read(text: &str) -> Option<AliasRecord> {
        let mut link = LinkMessage::default();
        link.attributes.push(LinkAttribute::IfAlias(text.to_owned()));
        AliasRecord::read(&link)
    }

    #[test]
    fn a_record_is_read_as_it_was_written() {
        let mut record = AliasRecord {
            mac: MacAddr::from_bytes([2, 0, 0, 0, 0, 7]),
            addresses: vec!["10.32.0.1/12".parse().unwrap(), "fd00::1/64".parse().unwrap()],
            multicast: true,
            dns: Some([169, 254, 67, 83].into()),
            hairpin: true,
            mtu: 1376,
            rate: Some(8000),
            routes: vec![("0.0.0.0/0".parse().unwrap(), [10, 32, 0, 9].into())],
            is_awaited: true,
            is_of_project: true,
        };
        let text = "weft: 02:00:00:00:00:07 10.32.0.1/12 fd00::1/64 multicast reflect awaited project dns=169.254.67.83 mtu=1376 rate=8000 to=0.0.0.0/0>10.32.0.9";
        assert_eq!(record.text(), text);
        assert_eq!(read(text), Some(record.clone()));
        // Unknown words, which a later release may add, are ignored.
        assert_eq!(read(&format!("{text} more=1")), Some(record.clone()));
        for other in ["", "uplink", "weft: weft", "weft: 10.32.0.1/12"] {
            assert_eq!(read(other), None, "{other}");
        }
        record.addresses = (0..64).map(|n| Cidr::of([10, 32, 100, n].into(), 12)).collect();
        let long = record.text();
        assert!(long.len() <= MAX_ALIAS_LEN && long.ends_with(">10.32.0.9"), "{long}");
    }
}
