//! The configuration that weft gave a container's interface, stored in its note (`alias` in `ip link`). Any router can
//! restore it from there, even one started after the container was attached.
//!
//! ```text
//!   weft: 02:00:00:00:00:07 10.32.0.1/12 fd00::1/64 multicast dns=169.254.67.83
//! ```
//! Anyone who can edit the note can also edit the interface, so it grants the container no extra rights.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use rtnetlink::packet_route::link::LinkMessage;
use weft_api::Cidr;
use weft_wire::MacAddr;

use super::AttachSpec;
use crate::net::links::note_at;
use crate::{Netlink, NetlinkError};

/// What a container's interface should have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) mac: MacAddr,
    pub(crate) addresses: Vec<Cidr>,
    pub(crate) multicast: bool,
    pub(crate) dns: Option<Ipv4Addr>,
    /// See [`AttachSpec::reflect`].
    pub(crate) reflect: bool,
    /// See [`AttachSpec::mtu`]; a container may have set another one since.
    pub(crate) mtu: u32,
    /// See [`AttachSpec::bandwidth`].
    pub(crate) rate: Option<u64>,
    /// See [`AttachSpec::routes`].
    pub(crate) routes: Vec<(Cidr, IpAddr)>,
    /// Whether an engine has yet to apply this configuration, see [`super::by_engine`].
    pub(crate) is_awaited: bool,
}

impl Record {
    /// Reads a link's record; `None` if weft did not configure the link.
    pub(crate) fn read(link: &LinkMessage) -> Option<Self> {
        let mut words = note_at(link)?.strip_prefix(BEGIN)?.split(' ');
        let mut record = Self { mac: words.next()?.parse().ok()?, ..Self::default() };
        for word in words {
            record.addresses.extend(word.parse::<Cidr>().ok());
            let route = word.strip_prefix(ROUTE).and_then(|word| word.split_once('>'));
            let route = route.and_then(|(to, via)| Some((to.parse::<Cidr>().ok()?, via.parse().ok()?)));
            record.routes.extend(route);
            let mtu = word.strip_prefix(MTU).and_then(|mtu| mtu.parse().ok());
            record.mtu = mtu.unwrap_or(record.mtu);
            let rate = word.strip_prefix(RATE).and_then(|bits| bits.parse().ok());
            record.rate = record.rate.or(rate);
            record.multicast |= word == MULTICAST;
            record.reflect |= word == REFLECT;
            record.is_awaited |= word == AWAITED;
            let dns = word.strip_prefix(DNS).and_then(|addr| addr.parse().ok());
            record.dns = record.dns.or(dns);
        }
        Some(record)
    }

    /// Writes it at an interface. Addresses for which there is no room are left out.
    pub(crate) async fn write(&self, there: &Netlink, ifname: &str) -> Result<(), NetlinkError> {
        there.set_note(ifname, &self.text()).await
    }

    fn text(&self) -> String {
        let mut end = String::new();
        if self.multicast {
            end = format!(" {MULTICAST}");
        }
        if self.reflect {
            end = format!("{end} {REFLECT}");
        }
        if self.is_awaited {
            end = format!("{end} {AWAITED}");
        }
        if let Some(dns) = self.dns {
            // Writing to a string cannot fail.
            let _ = write!(end, " {DNS}{dns}");
        }
        let _ = write!(end, " {MTU}{}", self.mtu);
        if let Some(rate) = self.rate {
            let _ = write!(end, " {RATE}{rate}");
        }
        for (to, via) in &self.routes {
            let route = format!(" {ROUTE}{to}>{via}");
            if end.len() + route.len() <= MAX_NOTE / 2 {
                end += &route;
            }
        }
        let mut text = format!("{BEGIN}{}", self.mac);
        for address in &self.addresses {
            let cidr = format!(" {address}");
            if text.len() + cidr.len() + end.len() <= MAX_NOTE {
                text += &cidr;
            }
        }
        text + &end
    }
}

/// Adds an interface's new configuration to its existing record.
pub(super) async fn add(there: &Netlink, mac: MacAddr, spec: &AttachSpec) -> Result<(), NetlinkError> {
    let before = Record::read(&there.link(&spec.ifname).await?);
    let mut record = before.unwrap_or_default();
    record.mac = mac;
    record.mtu = spec.mtu;
    record.addresses.retain(|old| !spec.addresses.iter().any(|new| new.addr() == old.addr()));
    record.addresses.extend(&spec.addresses);
    record.multicast |= spec.multicast_route;
    record.dns = spec.dns.or(record.dns);
    record.reflect |= spec.reflect;
    record.rate = spec.bandwidth.or(record.rate);
    record.routes.retain(|route| !spec.routes.contains(route));
    record.routes.extend(&spec.routes);
    record.write(there, &spec.ifname).await
}

/// Removes these addresses from the record. Call this before removing them from the interface.
pub(super) async fn strike(there: &Netlink, ifname: &str, gone: &[Cidr]) -> Result<(), NetlinkError> {
    let Some(mut record) = Record::read(&there.link(ifname).await?) else {
        return Ok(());
    };
    record.addresses.retain(|cidr| !gone.iter().any(|other| other.addr() == cidr.addr()));
    record.write(there, ifname).await
}

const BEGIN: &str = "weft: ";
const MULTICAST: &str = "multicast";
const REFLECT: &str = "reflect";
const AWAITED: &str = "awaited";
const MTU: &str = "mtu=";
const RATE: &str = "rate=";
const ROUTE: &str = "to=";
const DNS: &str = "dns=";
/// The most bytes that the kernel keeps (`IFALIASZ` in linux/if.h, less the final zero).
const MAX_NOTE: usize = 255;

#[cfg(test)]
mod tests {
    use rtnetlink::packet_route::link::LinkAttribute;

    use super::*;

    fn read(text: &str) -> Option<Record> {
        let mut link = LinkMessage::default();
        link.attributes.push(LinkAttribute::IfAlias(text.to_owned()));
        Record::read(&link)
    }

    #[test]
    fn a_record_is_read_as_it_was_written() {
        let mut record = Record {
            mac: MacAddr::from_bytes([2, 0, 0, 0, 0, 7]),
            addresses: vec!["10.32.0.1/12".parse().unwrap(), "fd00::1/64".parse().unwrap()],
            multicast: true,
            dns: Some([169, 254, 67, 83].into()),
            reflect: true,
            mtu: 1376,
            rate: Some(8000),
            routes: vec![("0.0.0.0/0".parse().unwrap(), [10, 32, 0, 9].into())],
            is_awaited: true,
        };
        let text = "weft: 02:00:00:00:00:07 10.32.0.1/12 fd00::1/64 multicast reflect awaited dns=169.254.67.83 mtu=1376 rate=8000 to=0.0.0.0/0>10.32.0.9";
        assert_eq!(record.text(), text);
        assert_eq!(read(text), Some(record.clone()));
        // What a later release may add is passed over.
        assert_eq!(read(&format!("{text} more=1")), Some(record.clone()));
        for other in ["", "uplink", "weft: weft", "weft: 10.32.0.1/12"] {
            assert_eq!(read(other), None, "{other}");
        }
        record.addresses = (0..64).map(|n| Cidr::of([10, 32, 100, n].into(), 12)).collect();
        let long = record.text();
        assert!(long.len() <= MAX_NOTE && long.ends_with(">10.32.0.9"), "{long}");
    }
}
