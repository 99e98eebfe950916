//! An Ethernet frame as the router looks at it, and the network it belongs to.
//!
//! [`Frame::new_checked`] is called once per frame; after it no accessor can fail. Frames are forwarded by their
//! Ethernet headers. The payload is inspected only to drop some: ARP about the resolver's address, which exists on
//! every host at once (see [`Frame::arp`]), and packets from an address that is not their sender's (see `ends`).

use std::fmt;
use std::net::Ipv4Addr;

use etherparse::{ArpPacketSlice, EtherType, Ethernet2HeaderSlice};

use crate::{MacAddr, Malformed};

/// The number of an overlay network on the wire: 24 bits, 0 is the default network `weft`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Network(u32);

impl Network {
    /// The network every container joins unless told otherwise.
    pub const DEFAULT: Self = Self(0);

    /// Creates a network number from its three bytes on the wire.
    pub const fn from_bytes(bytes: [u8; 3]) -> Self {
        Self(u32::from_be_bytes([0, bytes[0], bytes[1], bytes[2]]))
    }

    /// Returns the network number as its three bytes on the wire.
    pub const fn to_bytes(self) -> [u8; 3] {
        let [_, a, b, c] = self.0.to_be_bytes();
        [a, b, c]
    }
}

impl From<Network> for u32 {
    fn from(network: Network) -> Self {
        network.0
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The length of an Ethernet header without VLAN tags, in bytes.
pub const ETHERNET_HEADER: usize = 14;

/// A view on a frame whose header is known to be complete.
#[derive(Debug, Clone)]
pub struct Frame<'a> {
    header: Ethernet2HeaderSlice<'a>,
    bytes: &'a [u8],
}

/// The sender and target addresses of an IPv4 ARP packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arp {
    /// The address of the host that sends the request or reply.
    pub sender: Ipv4Addr,
    /// The address that a request asks about, or that a reply is sent to.
    pub target: Ipv4Addr,
}

impl<'a> Frame<'a> {
    /// Creates a view of a frame, after checking that its Ethernet header is complete.
    pub fn new_checked(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let what = "Ethernet header";
        Ethernet2HeaderSlice::from_slice(bytes)
            .map(|header| Self { header, bytes })
            .map_err(|_| Malformed::Truncated { what })
    }

    /// Returns the frame's destination MAC.
    pub fn dst(&self) -> MacAddr {
        MacAddr::from_bytes(self.header.destination())
    }

    /// Returns the frame's source MAC.
    pub fn src(&self) -> MacAddr {
        MacAddr::from_bytes(self.header.source())
    }

    /// Returns the ethertype that follows the MACs. In a VLAN-tagged frame, that is the type of the tag.
    pub fn ethertype(&self) -> u16 {
        self.header.ether_type().0
    }

    /// Returns the whole frame, header included.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the payload and its type, after any VLAN tags: a host treats a frame with any number of VLAN 0 tags as
    /// untagged.
    pub(crate) fn packet(&self) -> Option<(EtherType, &'a [u8])> {
        let mut kind = self.header.ether_type();
        let mut rest = self.bytes.get(ETHERNET_HEADER..)?;
        while VLAN_TAGS.contains(&kind) {
            let (tag, packet) = rest.split_first_chunk::<4>()?;
            kind = EtherType(u16::from_be_bytes([tag[2], tag[3]]));
            rest = packet;
        }
        Some((kind, rest))
    }

    /// Returns the addresses of an ARP packet for IPv4, or `None` for every other frame.
    pub fn arp(&self) -> Option<Arp> {
        let (_, packet) = self.packet().filter(|(kind, _)| *kind == EtherType::ARP)?;
        let arp = ArpPacketSlice::from_slice(packet).ok()?;
        Some(Arp { sender: parse_ipv4(arp.sender_protocol_addr())?, target: parse_ipv4(arp.target_protocol_addr())? })
    }
}

/// Converts an ARP packet's protocol address to an IPv4 address. Returns `None` unless it has four bytes.
pub(crate) fn parse_ipv4(bytes: &[u8]) -> Option<Ipv4Addr> {
    <[u8; 4]>::try_from(bytes).ok().map(Ipv4Addr::from)
}

/// The ethertypes of VLAN tags, current and legacy.
const VLAN_TAGS: [EtherType; 3] =
    [EtherType::VLAN_TAGGED_FRAME, EtherType::PROVIDER_BRIDGING, EtherType::VLAN_DOUBLE_TAGGED_FRAME];
pub(crate) const IPV6_HEADER: usize = 40;

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv6Addr};

    use super::*;

    #[test]
    fn ethernet_header_fields_are_read_from_their_offsets() {
        let mut bytes = vec![1, 2, 3, 4, 5, 6, 11, 12, 13, 14, 15, 16, 0x88, 0xb5];
        bytes.extend_from_slice(b"payload");
        let frame = Frame::new_checked(&bytes).unwrap();
        assert_eq!(frame.dst().to_string(), "01:02:03:04:05:06");
        assert_eq!(frame.src().to_string(), "0b:0c:0d:0e:0f:10");
        assert_eq!(frame.ethertype(), 0x88b5);
        assert_eq!(frame.arp(), None);
        assert!(Frame::new_checked(&bytes[..13]).is_err());
    }

    #[test]
    fn the_sender_and_target_of_an_arp_packet_are_parsed() {
        let mut bytes = vec![0xff; 6];
        bytes.extend([2, 0, 0, 0, 0, 1, 8, 6, 0, 1, 8, 0, 6, 4, 0, 1]);
        bytes.extend([2, 0, 0, 0, 0, 1, 10, 32, 0, 1]);
        bytes.extend([0, 0, 0, 0, 0, 0, 169, 254, 67, 83]);
        let arp = Frame::new_checked(&bytes).unwrap().arp().unwrap();
        assert_eq!(arp.sender, Ipv4Addr::new(10, 32, 0, 1));
        assert_eq!(arp.target, Ipv4Addr::new(169, 254, 67, 83));
        let sender = Frame::new_checked(&bytes).unwrap().sender();
        assert_eq!(sender, Some(arp.sender.into()));
        assert_eq!(Frame::new_checked(&bytes[..30]).unwrap().arp(), None);
    }

    #[test]
    fn vlan_tags_do_not_hide_arp_or_the_sender() {
        let mut arp = vec![0xff; 6];
        arp.extend([2, 0, 0, 0, 0, 1, 8, 6, 0, 1, 8, 0, 6, 4, 0, 2]);
        arp.extend([2, 0, 0, 0, 0, 1, 169, 254, 67, 83]);
        arp.extend([0, 0, 0, 0, 0, 0, 10, 32, 0, 1]);
        let mut packet = vec![2; 12];
        packet.extend([8, 0, 0x45, 0, 0, 20, 0, 0, 0, 0, 64, 17, 0, 0]);
        packet.extend([10, 32, 0, 1, 10, 32, 0, 2]);
        let plain = Frame::new_checked(&arp).unwrap().arp();
        assert_eq!(plain.unwrap().sender, Ipv4Addr::new(169, 254, 67, 83));
        for tags in [&[0x81, 0x00][..], &[0x88, 0xa8, 0x81, 0x00], &[0x81, 0x00, 0x81, 0x00, 0x81, 0x00]] {
            let tags: Vec<u8> = tags.chunks(2).flat_map(|kind| [kind[0], kind[1], 0, 0]).collect();
            for bytes in [&arp, &packet] {
                let tagged = [&bytes[..12], &tags, &bytes[12..]].concat();
                let tagged = Frame::new_checked(&tagged).unwrap();
                let plain = Frame::new_checked(bytes).unwrap();
                assert_eq!(tagged.arp(), plain.arp(), "{tags:?}");
                assert!(tagged.sender().is_some() && tagged.sender() == plain.sender(), "{tags:?}");
            }
            // A frame that ends within its first tag has no sender.
            let cut = [&arp[..12], &tags[..2]].concat();
            assert_eq!(Frame::new_checked(&cut).unwrap().sender(), None);
        }
    }

    #[test]
    fn the_sender_of_an_ipv4_packet_is_its_source() {
        let mut bytes = vec![2; 12];
        bytes.extend([8, 0, 0x45, 0, 0, 20, 0, 0, 0, 0, 64, 17, 0, 0]);
        bytes.extend([10, 32, 0, 1, 10, 32, 0, 2]);
        let frame = Frame::new_checked(&bytes).unwrap();
        assert_eq!(frame.sender(), Some(Ipv4Addr::new(10, 32, 0, 1).into()));
        assert_eq!(Frame::new_checked(&bytes[..33]).unwrap().sender(), None);
    }

    fn ip(host: u16) -> Ipv6Addr {
        Ipv6Addr::new(0xfd57, 0, 0, 0, 0, 0, 0, host)
    }

    /// Builds an ICMPv6 message of this type from address 1 to address 2, with address 3 in its body.
    fn icmpv6_frame(kind: u8) -> Vec<u8> {
        let mut bytes = vec![2; 12];
        bytes.extend([0x86, 0xdd, 0x60, 0, 0, 0, 0, 24, 58, 255]);
        bytes.extend([ip(1).octets(), ip(2).octets()].concat());
        bytes.extend([kind, 0, 0, 0, 0, 0, 0, 0]);
        bytes.extend(ip(3).octets());
        bytes
    }

    fn sender_of(bytes: &[u8]) -> Option<IpAddr> {
        Frame::new_checked(bytes).unwrap().sender()
    }

    #[test]
    fn the_sender_of_an_ipv6_packet_is_its_source_or_the_advertised_address() {
        assert_eq!(sender_of(&icmpv6_frame(128)), Some(ip(1).into()));
        assert_eq!(sender_of(&icmpv6_frame(136)), Some(ip(3).into()));
        // A truncated advertisement claims no address, so its source is used.
        assert_eq!(sender_of(&icmpv6_frame(136)[..77]), Some(ip(1).into()));
        assert_eq!(sender_of(&icmpv6_frame(136)[..53]), None);
    }

    #[test]
    fn a_network_number_is_encoded_in_three_bytes() {
        let network = Network::from_bytes([1, 2, 3]);
        assert_eq!(network.to_bytes(), [1, 2, 3]);
        assert_eq!(network.to_string(), "66051");
        assert_eq!(Network::DEFAULT.to_bytes(), [0, 0, 0]);
    }
}
