//! Tells the multicast frames that go only to listeners from those that are flooded (RFC 4541).

use crate::frame::ETHERNET_HEADER;
use crate::{Frame, MacAddr};

const IPV4: u16 = 0x0800;
const IPV6: u16 = 0x86dd;
const IGMP: u8 = 2;
const HOP_BY_HOP: u8 = 0;
const MLD_REPORT: u8 = 131;
const MLD_DONE: u8 = 132;
const MLD_V2_REPORT: u8 = 143;
/// The offset of an MLD message in its packet: after the IPv6 header and the router alert.
const MLD_OFFSET: usize = 48;
/// The length of an MLDv2 record that lists no sources.
const MLD_RECORD_LEN: usize = 20;

/// Returns whether a MAC belongs to IP multicast groups, and not to the link-local ones that every interface joins.
pub fn is_prunable(mac: MacAddr) -> bool {
    match mac.to_bytes() {
        [0x01, 0x00, 0x5e, 0, 0, _] | [0x33, 0x33, 0, 0, 0, _] | [0x33, 0x33, 0xff, ..] => false,
        [0x01, 0x00, 0x5e, ..] | [0x33, 0x33, ..] => true,
        _ => false,
    }
}

impl Frame<'_> {
    /// Returns the MAC of the frame's multicast group, if only its listeners need the frame.
    pub fn prunable_group(&self) -> Option<MacAddr> {
        let packet = self.bytes().get(ETHERNET_HEADER..)?;
        let is_for_listeners = match self.ethertype() {
            IPV4 => *packet.get(9)? != IGMP,
            IPV6 => is_beyond_link(packet.get(24..)?),
            _ => false,
        };
        Some(self.dst()).filter(|mac| is_for_listeners && is_prunable(*mac))
    }

    /// Returns whether the frame may announce that its sender has joined or left a prunable group.
    pub fn changes_membership(&self) -> bool {
        let packet = self.bytes().get(ETHERNET_HEADER..).unwrap_or_default();
        match self.ethertype() {
            IPV4 => packet.get(9) == Some(&IGMP),
            IPV6 if packet.get(6) == Some(&HOP_BY_HOP) => {
                match packet.get(MLD_OFFSET..).and_then(<[u8]>::split_first_chunk::<8>) {
                    Some(([MLD_REPORT | MLD_DONE, ..], group)) => is_beyond_link(group),
                    Some(([MLD_V2_REPORT, ..], records)) => {
                        records.chunks(MLD_RECORD_LEN).filter_map(|record| record.get(4..)).any(is_beyond_link)
                    }
                    _ => false,
                }
            }
            _ => false,
        }
    }
}

/// Returns whether these bytes begin with an IPv6 group whose scope is wider than a link.
fn is_beyond_link(group: &[u8]) -> bool {
    matches!(group, [0xff, scope, ..] if scope & 0xf > 2)
}
