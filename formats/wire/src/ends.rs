//! The source and destination addresses in a frame, read as the kernel of the container that receives it would read
//! them.
//!
//! A router drops frames by these addresses, so no tag or extension header that Linux skips may hide an address here.

use std::net::{IpAddr, Ipv6Addr};

use etherparse::{ArpPacketSlice, EtherType, IpNumber, Ipv4HeaderSlice, Ipv6HeaderSlice};

use crate::frame::{IPV6_HEADER, parse_ipv4};
use crate::{Frame, MacAddr};

/// The addresses of an IP packet or an ARP message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacketAddresses {
    /// The packet's source, or the sender of an ARP message.
    pub source: IpAddr,
    /// The packet's destination, or the target of an ARP message.
    pub destination: IpAddr,
    /// The kind of packet: data or address resolution.
    pub content: PacketKind,
}

/// The kind of a packet: data or address resolution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketKind {
    /// An IP packet other than neighbour discovery.
    Data {
        /// The packet's TTL or hop limit.
        hop_limit: u8,
    },
    /// An ARP or neighbour discovery message, which may change the receiver's neighbour table.
    Resolution {
        /// The IP address that the message claims. It differs from the source only in an advertisement or a redirect.
        address: IpAddr,
        /// The MAC that the message gives for the claimed address, if any.
        mac: Option<MacAddr>,
    },
}

impl PacketAddresses {
    /// Parses the addresses in a frame. Returns `None` unless the frame holds IPv4, IPv6 or ARP for IPv4.
    pub fn parse(frame: &Frame<'_>) -> Option<Self> {
        let (kind, packet) = frame.packet()?;
        match kind {
            EtherType::IPV4 => {
                let header = Ipv4HeaderSlice::from_slice(packet).ok()?;
                let content = PacketKind::Data { hop_limit: header.ttl() };
                Some(Self {
                    source: header.source_addr().into(),
                    destination: header.destination_addr().into(),
                    content,
                })
            }
            EtherType::IPV6 => {
                let header = Ipv6HeaderSlice::from_slice(packet).ok()?;
                let source = header.source_addr();
                let discovery = icmp(header.next_header(), packet).and_then(|message| parse_discovery(source, message));
                let content = discovery.unwrap_or(PacketKind::Data { hop_limit: header.hop_limit() });
                Some(Self { source: source.into(), destination: header.destination_addr().into(), content })
            }
            EtherType::ARP => {
                let arp = ArpPacketSlice::from_slice(packet).ok()?;
                let source = IpAddr::V4(parse_ipv4(arp.sender_protocol_addr())?);
                let destination = IpAddr::V4(parse_ipv4(arp.target_protocol_addr())?);
                let mac = arp.sender_hw_addr().try_into().ok().map(MacAddr::from_bytes);
                let content = PacketKind::Resolution { address: source, mac };
                Some(Self { source, destination, content })
            }
            _ => None,
        }
    }

    /// Returns the address that the sender claims to have: the one that it advertises, or else its source.
    pub const fn claimed(&self) -> IpAddr {
        match self.content {
            PacketKind::Data { .. } => self.source,
            PacketKind::Resolution { address, .. } => address,
        }
    }
}

impl Frame<'_> {
    /// Returns the IP address that the frame's sender claims to have, or `None` unless the frame holds IP or ARP.
    pub fn sender(&self) -> Option<IpAddr> {
        PacketAddresses::parse(self).map(|ends| ends.claimed())
    }
}

/// Returns the ICMPv6 message of a packet, after any extension headers. A fragment header is not skipped, because Linux
/// ignores neighbour discovery in fragments.
fn icmp(mut next: IpNumber, packet: &[u8]) -> Option<&[u8]> {
    let mut rest = packet.get(IPV6_HEADER..)?;
    while EXTENSIONS.contains(&next) {
        let [following, length] = *rest.first_chunk()?;
        next = IpNumber(following);
        rest = rest.get((usize::from(length) + 1) * LENGTH_UNIT..)?;
    }
    if next == IpNumber::IPV6_ICMP { Some(rest) } else { None }
}

/// Returns the address and MAC that a neighbour discovery message claims (RFC 4861 §4), or `None` for other ICMPv6.
fn parse_discovery(source: Ipv6Addr, message: &[u8]) -> Option<PacketKind> {
    let (options_offset, option) = match *message.first()? {
        ROUTER_SOLICITATION => (8, SOURCE_MAC),
        ROUTER_ADVERTISEMENT => (16, SOURCE_MAC),
        NEIGHBOUR_SOLICITATION => (24, SOURCE_MAC),
        NEIGHBOUR_ADVERTISEMENT => (24, TARGET_MAC),
        REDIRECT => (40, TARGET_MAC),
        _ => return None,
    };
    let address = if option == TARGET_MAC { Ipv6Addr::from(*message.get(8..)?.first_chunk::<16>()?) } else { source };
    Some(PacketKind::Resolution { address: address.into(), mac: find_mac(message.get(options_offset..)?, option) })
}

/// Returns the MAC in the first neighbour discovery option of the type `wanted`.
fn find_mac(mut options: &[u8], wanted: u8) -> Option<MacAddr> {
    loop {
        let [kind, length, mac @ ..] = *options.first_chunk::<LENGTH_UNIT>()?;
        if length == 0 {
            return None;
        }
        if kind == wanted {
            return Some(MacAddr::from_bytes(mac));
        }
        options = options.get(usize::from(length) * LENGTH_UNIT..)?;
    }
}

/// The unit, in bytes, of the length fields of extension headers and options.
const LENGTH_UNIT: usize = 8;
const EXTENSIONS: [IpNumber; 3] =
    [IpNumber::IPV6_HEADER_HOP_BY_HOP, IpNumber::IPV6_ROUTE_HEADER, IpNumber::IPV6_DESTINATION_OPTIONS];
const ROUTER_SOLICITATION: u8 = 133;
const ROUTER_ADVERTISEMENT: u8 = 134;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const REDIRECT: u8 = 137;
/// The types of the options with a link-layer address.
const SOURCE_MAC: u8 = 1;
const TARGET_MAC: u8 = 2;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TARGET: Ipv6Addr = Ipv6Addr::new(0xfd57, 0, 0, 0, 0, 0, 0, 9);
    const MAC: [u8; 6] = [2, 0, 0, 0, 0, 7];

    proptest! {
        #[test]
        fn no_tag_extension_header_or_option_hides_an_advertisement(
            tags in 0..3_usize,
            extensions in prop::collection::vec((0..EXTENSIONS.len(), 0..3_u8), 0..4),
            options in 0..3_usize,
        ) {
            let mut bytes = [vec![2; 12], [0x81, 0, 0, 0].repeat(tags), vec![0x86, 0xdd, 0x60, 0, 0, 0, 0, 0]].concat();
            let mut kinds = extensions.iter().map(|(kind, _)| EXTENSIONS[*kind].0).chain([58]);
            bytes.extend([kinds.next().unwrap(), 255]);
            bytes.extend([1; 32]);
            for (next, (_, length)) in kinds.zip(&extensions) {
                bytes.extend([next, *length]);
                bytes.extend(vec![0; 6 + usize::from(*length) * LENGTH_UNIT]);
            }
            bytes.extend([NEIGHBOUR_ADVERTISEMENT, 0, 0, 0, 0, 0, 0, 0]);
            bytes.extend(TARGET.octets());
            bytes.extend([SOURCE_MAC, 1, 9, 9, 9, 9, 9, 9].repeat(options));
            bytes.extend([TARGET_MAC, 1].into_iter().chain(MAC));
            let ends = PacketAddresses::parse(&Frame::new_checked(&bytes).unwrap()).unwrap();
            let claim = PacketKind::Resolution { address: TARGET.into(), mac: Some(MacAddr::from_bytes(MAC)) };
            prop_assert_eq!(ends.content, claim);
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(next in prop::sample::select(&[0_u8, 43, 58, 60][..]), rest: Vec<u8>) {
            let bytes = [vec![2; 12], vec![0x86, 0xdd, 0x60, 0, 0, 0, 0, 0, next, 255], vec![1; 32], rest].concat();
            prop_assert!(PacketAddresses::parse(&Frame::new_checked(&bytes).unwrap()).is_some());
        }
    }
}
