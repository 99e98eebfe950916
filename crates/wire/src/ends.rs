//! What a frame says of its two ends, read as the kernel of the container that receives it would read it.
//!
//! A router drops frames by this, so no tag or extension header that Linux skips may hide an address here.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use etherparse::{ArpPacketSlice, EtherType, IpNumber, Ipv4HeaderSlice, Ipv6HeaderSlice};

use crate::frame::IPV6_HEADER;
use crate::{Frame, MacAddr};

/// The addresses of an IP packet or an ARP message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ends {
    /// The packet's source, or the sender of an ARP message.
    pub source: IpAddr,
    /// The packet's destination, or the target of an ARP message.
    pub destination: IpAddr,
    /// What the packet is for.
    pub content: Content,
}

/// What a packet is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    /// It carries data.
    Data {
        /// Its TTL or hop limit.
        hop_limit: u8,
    },
    /// It is ARP or neighbour discovery, and so may change the receiver's neighbour table.
    Resolution {
        /// The address that it is about. Only an advertisement or a redirect is about another than its source.
        address: IpAddr,
        /// The MAC that it gives for that address, if any.
        mac: Option<MacAddr>,
    },
}

impl Ends {
    /// Reads the ends of a frame; `None` unless it has IPv4, IPv6 or ARP for IPv4.
    pub fn parse(frame: &Frame<'_>) -> Option<Self> {
        let (kind, packet) = frame.packet()?;
        match kind {
            EtherType::IPV4 => {
                let header = Ipv4HeaderSlice::from_slice(packet).ok()?;
                let content = Content::Data { hop_limit: header.ttl() };
                Some(Self {
                    source: header.source_addr().into(),
                    destination: header.destination_addr().into(),
                    content,
                })
            }
            EtherType::IPV6 => {
                let header = Ipv6HeaderSlice::from_slice(packet).ok()?;
                let source = header.source_addr();
                let discovery = icmp(header.next_header(), packet).and_then(|message| discovery(source, message));
                let content = discovery.unwrap_or(Content::Data { hop_limit: header.hop_limit() });
                Some(Self { source: source.into(), destination: header.destination_addr().into(), content })
            }
            EtherType::ARP => {
                let arp = ArpPacketSlice::from_slice(packet).ok()?;
                let source = ipv4(arp.sender_protocol_addr())?;
                let mac = arp.sender_hw_addr().try_into().ok().map(MacAddr::from_bytes);
                let content = Content::Resolution { address: source, mac };
                Some(Self { source, destination: ipv4(arp.target_protocol_addr())?, content })
            }
            _ => None,
        }
    }

    /// The address that the sender says it has: the one that it advertises, or else its source.
    pub const fn claimed(&self) -> IpAddr {
        match self.content {
            Content::Data { .. } => self.source,
            Content::Resolution { address, .. } => address,
        }
    }
}

impl Frame<'_> {
    /// The IP address that the frame's sender says it has; `None` unless the frame has [`Ends`].
    pub fn sender(&self) -> Option<IpAddr> {
        Ends::parse(self).map(|ends| ends.claimed())
    }
}

fn ipv4(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).ok().map(|octets| Ipv4Addr::from(octets).into())
}

/// The ICMPv6 message of a packet, behind any extension headers. Linux takes no neighbour discovery from a fragment.
fn icmp(mut next: IpNumber, packet: &[u8]) -> Option<&[u8]> {
    let mut rest = packet.get(IPV6_HEADER..)?;
    while EXTENSIONS.contains(&next) {
        let [following, length] = *rest.first_chunk()?;
        next = IpNumber(following);
        rest = rest.get((usize::from(length) + 1) * UNIT..)?;
    }
    (next == IpNumber::IPV6_ICMP).then_some(rest)
}

/// What a message of neighbour discovery claims (RFC 4861 §4); `None` for any other.
fn discovery(source: Ipv6Addr, message: &[u8]) -> Option<Content> {
    let (options, option) = match *message.first()? {
        ROUTER_SOLICITATION => (8, SOURCE_MAC),
        ROUTER_ADVERTISEMENT => (16, SOURCE_MAC),
        NEIGHBOUR_SOLICITATION => (24, SOURCE_MAC),
        NEIGHBOUR_ADVERTISEMENT => (24, TARGET_MAC),
        REDIRECT => (40, TARGET_MAC),
        _ => return None,
    };
    let address = if option == TARGET_MAC { Ipv6Addr::from(*message.get(8..)?.first_chunk::<16>()?) } else { source };
    Some(Content::Resolution { address: address.into(), mac: find_mac(message.get(options..)?, option) })
}

/// The MAC in the first option of a type.
fn find_mac(mut options: &[u8], wanted: u8) -> Option<MacAddr> {
    loop {
        let [kind, length, mac @ ..] = *options.first_chunk::<UNIT>()?;
        if length == 0 {
            return None;
        }
        if kind == wanted {
            return Some(MacAddr::from_bytes(mac));
        }
        options = options.get(usize::from(length) * UNIT..)?;
    }
}

/// The lengths of extension headers and options count in so many bytes.
const UNIT: usize = 8;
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
                bytes.extend(vec![0; 6 + usize::from(*length) * UNIT]);
            }
            bytes.extend([NEIGHBOUR_ADVERTISEMENT, 0, 0, 0, 0, 0, 0, 0]);
            bytes.extend(TARGET.octets());
            bytes.extend([SOURCE_MAC, 1, 9, 9, 9, 9, 9, 9].repeat(options));
            bytes.extend([TARGET_MAC, 1].into_iter().chain(MAC));
            let ends = Ends::parse(&Frame::new_checked(&bytes).unwrap()).unwrap();
            let claim = Content::Resolution { address: TARGET.into(), mac: Some(MacAddr::from_bytes(MAC)) };
            prop_assert_eq!(ends.content, claim);
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(next in prop::sample::select(&[0_u8, 43, 58, 60][..]), rest: Vec<u8>) {
            let bytes = [vec![2; 12], vec![0x86, 0xdd, 0x60, 0, 0, 0, 0, 0, next, 255], vec![1; 32], rest].concat();
            prop_assert!(Ends::parse(&Frame::new_checked(&bytes).unwrap()).is_some());
        }
    }
}
