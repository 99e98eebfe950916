//! Asking one host whether it still has an address: a unicast ARP request (RFC 1122 §2.3.2.1) or neighbour
//! solicitation (RFC 4861 §7.3).
//!
//! The frame can be padded to the network's maximum size, which also tests that such frames get through; the receiver
//! ignores the padding. The source is the unspecified IPv4 address, as in an ARP probe (RFC 5227), or the link-local
//! address derived from the requester's MAC, so the requester needs no address of its own.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use etherparse::{
    ArpHardwareId, ArpOperation, ArpPacket, ArpPacketSlice, EtherType, Icmpv6Slice, Icmpv6Type, IpNumber,
    Ipv6HeaderSlice, PacketBuilder,
};

use crate::frame::{ETHERNET_HEADER, IPV6_HEADER};
use crate::resolution::{MIN_FRAME, ON_LINK, SOURCE_LINK_LAYER, link_layer_option};
use crate::{Frame, MacAddr};

/// Returns the ethertype of the reply to a poll for this address: ARP or IPv6.
pub const fn ethertype(addr: IpAddr) -> u16 {
    match addr {
        IpAddr::V4(_) => EtherType::ARP.0,
        IpAddr::V6(_) => EtherType::IPV6.0,
    }
}

/// Builds the frame in which `asker` asks `owner` whether it has an address, padded to at least `len` bytes.
pub fn poll(asker: MacAddr, owner: MacAddr, addr: IpAddr, len: usize) -> Vec<u8> {
    let builder = PacketBuilder::ethernet2(asker.to_bytes(), owner.to_bytes());
    let min_len = if addr.is_ipv6() { MIN_SOLICITATION } else { MIN_FRAME };
    let mut frame = vec![0; len.max(min_len)];
    // Both packets fit their headers and the frame, so writing them cannot fail.
    let _ = match addr {
        IpAddr::V4(addr) => ArpPacket::new(
            ArpHardwareId::ETHERNET,
            EtherType::IPV4,
            ArpOperation::REQUEST,
            &asker.to_bytes(),
            &Ipv4Addr::UNSPECIFIED.octets(),
            &owner.to_bytes(),
            &addr.octets(),
        )
        .ok()
        .and_then(|arp| builder.arp(arp).write_to_slice(&mut frame).ok()),
        IpAddr::V6(addr) => {
            let source_link_layer = link_layer_option(SOURCE_LINK_LAYER, asker);
            let body = [&addr.octets()[..], &source_link_layer].concat();
            builder
                .ipv6(link_local(asker).octets(), addr.octets(), ON_LINK)
                .icmpv6(Icmpv6Type::NeighborSolicitation)
                .write_to_slice(&mut frame, &body)
                .ok()
        }
    };
    frame
}

/// Returns whether a frame is a reply that claims this address.
pub fn is_reply(frame: &Frame<'_>, addr: IpAddr) -> bool {
    let packet = frame.bytes().get(ETHERNET_HEADER..).unwrap_or_default();
    match addr {
        IpAddr::V4(addr) => ArpPacketSlice::from_slice(packet).is_ok_and(|arp| {
            frame.ethertype() == EtherType::ARP.0
                && arp.operation() == ArpOperation::REPLY
                && arp.sender_protocol_addr() == addr.octets()
        }),
        IpAddr::V6(addr) => advertised_address(packet) == Some(addr),
    }
}

/// Returns the target address of a neighbour advertisement, or `None` for any other packet.
fn advertised_address(packet: &[u8]) -> Option<Ipv6Addr> {
    let header = Ipv6HeaderSlice::from_slice(packet).ok()?;
    let len = usize::from(header.payload_length());
    let body = packet.get(IPV6_HEADER..)?.get(..len)?;
    if header.next_header() != IpNumber::IPV6_ICMP {
        return None;
    }
    let icmp = Icmpv6Slice::from_slice(body).ok()?;
    if !matches!(icmp.icmp_type(), Icmpv6Type::NeighborAdvertisement(_)) {
        return None;
    }
    icmp.payload().first_chunk::<16>().copied().map(Ipv6Addr::from)
}

/// Returns the link-local address that is derived from a MAC (RFC 4291, appendix A).
fn link_local(mac: MacAddr) -> Ipv6Addr {
    let [a, b, c, d, e, f] = mac.to_bytes();
    let a = a ^ 2;
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a, b, c, 0xff, 0xfe, d, e, f])
}

/// The length of an unpadded solicitation: the Ethernet, IPv6 and ICMPv6 headers, the target, and the MAC option.
const MIN_SOLICITATION: usize = ETHERNET_HEADER + IPV6_HEADER + 8 + 16 + 8;

#[cfg(test)]
mod tests {
    use super::*;

    const ASKER: MacAddr = MacAddr::from_bytes([2, 0, 0, 0, 0, 1]);
    const OWNER: MacAddr = MacAddr::from_bytes([2, 0, 0, 0, 0, 2]);

    #[test]
    fn a_poll_is_padded_to_the_requested_length_and_is_not_a_reply() {
        for addr in ["10.32.0.2", "fd00::2"] {
            let addr: IpAddr = addr.parse().unwrap();
            for (wanted, len) in [(0, 60), (1390, 1390)] {
                let poll = poll(ASKER, OWNER, addr, wanted);
                let min_len = if addr.is_ipv6() { 86 } else { len };
                assert_eq!(poll.len(), len.max(min_len));
                let frame = Frame::new_checked(&poll).unwrap();
                assert_eq!((frame.src(), frame.dst()), (ASKER, OWNER));
                assert!(!is_reply(&frame, addr));
            }
        }
    }

    #[test]
    fn an_arp_reply_matches_only_the_polled_address() {
        let mut reply = poll(ASKER, OWNER, "0.0.0.0".parse().unwrap(), 0);
        reply[21] = 2;
        reply[28..32].copy_from_slice(&[10, 32, 0, 2]);
        let frame = Frame::new_checked(&reply).unwrap();
        assert!(is_reply(&frame, "10.32.0.2".parse().unwrap()));
        assert!(!is_reply(&frame, "10.32.0.3".parse().unwrap()));
        assert!(!is_reply(&frame, "fd00::2".parse().unwrap()));
    }

    #[test]
    fn an_advertisement_of_the_polled_address_is_a_reply() {
        let addr: IpAddr = "fd00::2".parse().unwrap();
        let mut reply = poll(OWNER, ASKER, addr, 0);
        // Change the ICMPv6 type from solicitation to advertisement.
        reply[54] = 136;
        assert!(is_reply(&Frame::new_checked(&reply).unwrap(), addr));
    }
}
