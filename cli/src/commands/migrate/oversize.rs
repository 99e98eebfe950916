//! Handles the packets from Weave Net's side that are too long for weft's, as an IPv4 router would.
//!
//! Without its fast datapath Weave Net gives containers an MTU of 65535, and relies on path MTU discovery. A bridge
//! silently drops frames that are too long for a port, so open connections to a moved container would stall.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;
use weft_linux::Netlink;
use weft_linux::sockets::packet::{PacketReceiver, PacketSender};
use weft_linux::switch::bridge_link;
use weft_wire::frame::ETHERNET_HEADER;

use super::BRIDGE;

/// The pause before looking again for the link between the bridges, which the router recreates if it is deleted.
const LINK_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_FRAME: usize = ETHERNET_HEADER + 65_535;
const ETHERTYPE_IPV4: [u8; 2] = [0x08, 0x00];
const MIN_HEADER: usize = 20;
const DONT_FRAGMENT: u16 = 0x4000;
const MORE_FRAGMENTS: u16 = 0x2000;
const OFFSET_MASK: u16 = 0x1fff;
/// The number of payload bytes that an ICMP error quotes after the header.
const QUOTED_LEN: usize = 64;

/// The frames that are sent instead of a frame that is too long.
#[derive(Debug, PartialEq, Eq)]
enum Replacement {
    /// An ICMP error "fragmentation needed", back to its sender.
    IcmpError(Vec<u8>),
    /// The packet's fragments, on to its destination.
    Fragments(Vec<Vec<u8>>),
}

/// Watches the link between the two bridges for as long as it is polled.
pub(super) async fn relay() -> Infallible {
    loop {
        let _ = relay_until_link_ends().await;
        sleep(LINK_RETRY_INTERVAL).await;
    }
}

async fn relay_until_link_ends() -> anyhow::Result<()> {
    let links = Netlink::new()?;
    let [ours, theirs] = bridge_link::veth_names(BRIDGE);
    let mtu = links.mtu(&ours).await?;
    if links.mtu(&theirs).await? <= mtu {
        return Ok(());
    }

    let ours = links.link_index(&ours).await?;
    let theirs = links.link_index(&theirs).await?;
    let receiver = PacketReceiver::long_outgoing(theirs, mtu + ETHERNET_HEADER as u32)?;
    let sender = PacketSender::new()?;
    let mtu = u16::try_from(mtu)?;
    let mut buffer = vec![0; MAX_FRAME];
    loop {
        let len = receiver.next(&mut buffer).await?;
        // A frame that is sent on one end of the link arrives at the other.
        let (end, frames) = match buffer.get(..len).and_then(|frame| replace_oversized(frame, mtu)) {
            Some(Replacement::IcmpError(frame)) => (ours, vec![frame]),
            Some(Replacement::Fragments(frames)) => (theirs, frames),
            None => continue,
        };
        for frame in frames {
            // A full queue drops the frame, as anywhere else on its path.
            let _ = sender.send(end, &frame);
        }
    }
}

/// Returns the ICMP error or the fragments for a frame that exceeds `mtu`, or `None` if it is not valid IPv4.
fn replace_oversized(frame: &[u8], mtu: u16) -> Option<Replacement> {
    let (ethernet, packet) = frame.split_first_chunk::<ETHERNET_HEADER>()?;
    let fixed = packet.first_chunk::<MIN_HEADER>()?;
    let header_len = usize::from(fixed[0] & 0x0f) * 4;
    if ethernet[12..] != ETHERTYPE_IPV4 || header_len < MIN_HEADER {
        return None;
    }
    let total = u16::from_be_bytes([fixed[2], fixed[3]]);
    let flags = u16::from_be_bytes([fixed[6], fixed[7]]);
    let (header, payload) = packet.get(..total.into())?.split_at_checked(header_len)?;

    // ICMP errors are never sent about multicast or broadcast packets, so those are fragmented in spite of their flags.
    let is_unicast = ethernet[0] & 1 == 0;
    if is_unicast && flags & DONT_FRAGMENT != 0 {
        let quoted = payload.get(..QUOTED_LEN).unwrap_or(payload);
        let mut icmp = [&[3, 4, 0, 0, 0, 0][..], &mtu.to_be_bytes(), header, quoted].concat();
        put_checksum(&mut icmp, 2);
        let ip = [&[0x45, 0, 0, 0, 0, 0, 0, 0, 64, 1, 0, 0][..], &fixed[16..], &fixed[12..16]];
        let back = [&ethernet[6..12], &ethernet[..6], &ETHERTYPE_IPV4].concat();
        return Some(Replacement::IcmpError(build(&back, &ip.concat(), 0, &icmp)?));
    }

    let capacity = usize::from(mtu).checked_sub(header_len)? / 8 * 8;
    let fragments = payload.chunks(capacity.max(8)).enumerate().map(|(index, piece)| {
        let offset = (flags & OFFSET_MASK).checked_add((index * capacity / 8).try_into().ok()?)?;
        let is_last = (index + 1) * capacity >= payload.len();
        let more = if is_last { flags & MORE_FRAGMENTS } else { MORE_FRAGMENTS };
        build(ethernet, header, offset & OFFSET_MASK | more, piece)
    });
    fragments.collect::<Option<_>>().map(Replacement::Fragments)
}

/// Builds a frame with an IPv4 header whose length, flags and checksum are set for this payload.
fn build(ethernet: &[u8], header: &[u8], flags: u16, payload: &[u8]) -> Option<Vec<u8>> {
    let total = u16::try_from(header.len() + payload.len()).ok()?;
    let mut header = header.to_vec();
    header.get_mut(2..4)?.copy_from_slice(&total.to_be_bytes());
    header.get_mut(6..8)?.copy_from_slice(&flags.to_be_bytes());
    header.get_mut(10..12)?.fill(0);
    put_checksum(&mut header, 10);
    Some([ethernet, &header, payload].concat())
}

/// Writes the Internet checksum into its field, which is zero so far.
fn put_checksum(bytes: &mut [u8], at: usize) {
    let sum = etherparse::checksum::Sum16BitWords::new().add_slice(bytes);
    if let Some(field) = bytes.get_mut(at..at + 2) {
        field.copy_from_slice(&sum.ones_complement().to_ne_bytes());
    }
}

#[cfg(test)]
mod tests {
    use etherparse::icmpv4::DestUnreachableHeader;
    use etherparse::{Icmpv4Slice, Icmpv4Type, Ipv4Slice};

    use super::*;

    const MTU: u16 = 1376;
    const TO_ONE: [u8; 14] = [2, 0, 0, 0, 0, 2, 2, 0, 0, 0, 0, 1, 8, 0];
    const HEADER: [u8; 20] = [0x45, 0, 0, 0, 0, 7, 0, 0, 64, 17, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2];

    fn packet(frame: &[u8]) -> Ipv4Slice<'_> {
        let packet = Ipv4Slice::from_slice(&frame[ETHERNET_HEADER..]).unwrap();
        let header = packet.header().to_header();
        assert_eq!(header.header_checksum, header.calc_header_checksum());
        packet
    }

    #[test]
    fn a_packet_with_dont_fragment_gets_an_icmp_error_with_the_mtu() {
        let frame = build(&TO_ONE, &HEADER, DONT_FRAGMENT, &[9; 1394]).unwrap();
        let Some(Replacement::IcmpError(answer)) = replace_oversized(&frame, MTU) else {
            panic!("no refusal");
        };
        assert_eq!(answer[..6], TO_ONE[6..12]);
        let packet = packet(&answer);
        assert_eq!(packet.header().destination(), [10, 0, 0, 1]);
        let icmp = Icmpv4Slice::from_slice(packet.payload().payload).unwrap();
        let needed = DestUnreachableHeader::FragmentationNeeded { next_hop_mtu: MTU };
        assert_eq!(icmp.icmp_type(), Icmpv4Type::DestinationUnreachable(needed));
        assert_eq!(icmp.checksum(), icmp.icmp_type().calc_checksum(icmp.payload()));
        assert!(frame[ETHERNET_HEADER..].starts_with(icmp.payload()));
    }

    #[test]
    fn fragmentable_and_multicast_packets_are_fragmented_to_fit() {
        let payload: Vec<u8> = (0..3000_u32).map(|index| (index % 251) as u8).collect();
        let mut to_many = TO_ONE;
        to_many[0] = 1;
        for (ethernet, flags) in [(TO_ONE, 0), (TO_ONE, MORE_FRAGMENTS | 100), (to_many, DONT_FRAGMENT)] {
            let frame = build(&ethernet, &HEADER, flags, &payload).unwrap();
            let Some(Replacement::Fragments(frames)) = replace_oversized(&frame, MTU) else {
                panic!("no fragments");
            };
            let mut whole = Vec::<u8>::new();
            for frame in &frames {
                assert!(frame.len() <= ETHERNET_HEADER + usize::from(MTU));
                let packet = packet(frame);
                let offset = packet.header().fragments_offset().value() - (flags & OFFSET_MASK);
                assert_eq!(usize::from(offset) * 8, whole.len());
                whole.extend(packet.payload().payload);
                let continues = whole.len() < payload.len() || flags & MORE_FRAGMENTS != 0;
                assert_eq!(packet.header().more_fragments(), continues);
            }
            assert_eq!(whole, payload);
        }
    }

    #[test]
    fn truncated_frames_are_ignored() {
        let frame = build(&TO_ONE, &HEADER, 0, &[0; 1400]).unwrap();
        assert!((0..frame.len()).all(|len| replace_oversized(&frame[..len], MTU).is_none()));
    }
}
