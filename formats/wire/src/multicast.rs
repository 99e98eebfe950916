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
/// The last byte of `ff02::2`, to which each new interface sends a router solicitation.
const ALL_ROUTERS: u8 = 2;
/// The last byte of `ff02::16`, to which each new interface sends MLDv2 reports.
const ALL_MLD_ROUTERS: u8 = 0x16;

/// Returns whether a MAC belongs to IP multicast groups, and not to the link-local ones that every interface joins.
pub fn is_prunable(mac: MacAddr) -> bool {
    match mac.to_bytes() {
        [0x01, 0x00, 0x5e, 0, 0, _] | [0x33, 0x33, 0, 0, 0, _] | [0x33, 0x33, 0xff, ..] => is_of_routers(mac),
        [0x01, 0x00, 0x5e, ..] | [0x33, 0x33, ..] => true,
        _ => false,
    }
}

/// Returns whether a MAC belongs to one of the two link-local groups that only IPv6 routers join.
pub fn is_of_routers(mac: MacAddr) -> bool {
    matches!(mac.to_bytes(), [0x33, 0x33, 0, 0, 0, ALL_ROUTERS | ALL_MLD_ROUTERS])
}

impl Frame<'_> {
    /// Returns the MAC of the frame's multicast group, if only its listeners need the frame. All hosts need to know
    /// that a membership changes.
    pub fn prunable_group(&self) -> Option<MacAddr> {
        let packet = self.bytes().get(ETHERNET_HEADER..)?;
        let is_for_listeners = match self.ethertype() {
            IPV4 => true,
            IPV6 => is_prunable_ipv6(packet.get(24..)?),
            _ => false,
        };
        Some(self.dst()).filter(|mac| is_for_listeners && is_prunable(*mac) && !self.changes_membership())
    }

    /// Returns whether the frame may announce that its sender has joined or left a prunable group.
    pub fn changes_membership(&self) -> bool {
        let packet = self.bytes().get(ETHERNET_HEADER..).unwrap_or_default();
        match self.ethertype() {
            IPV4 => packet.get(9) == Some(&IGMP),
            IPV6 if packet.get(6) == Some(&HOP_BY_HOP) => {
                match packet.get(MLD_OFFSET..).and_then(<[u8]>::split_first_chunk::<8>) {
                    Some(([MLD_REPORT | MLD_DONE, ..], group)) => is_prunable_ipv6(group),
                    Some(([MLD_V2_REPORT, ..], records)) => reported_groups(records).any(is_prunable_ipv6),
                    _ => false,
                }
            }
            _ => false,
        }
    }
}

/// Returns the group of each record of an MLDv2 report (RFC 3810, section 5.2).
fn reported_groups(mut records: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (&[_, auxiliary_words, sources @ ..], rest) = records.split_first_chunk::<4>()?;
        let (group, rest) = rest.split_at_checked(16)?;
        let skipped = 16 * usize::from(u16::from_be_bytes(sources)) + 4 * usize::from(auxiliary_words);
        records = rest.get(skipped..).unwrap_or_default();
        Some(group)
    })
}

/// Returns whether these bytes begin with an IPv6 group that is wider than a link, or is for the link's routers.
fn is_prunable_ipv6(group: &[u8]) -> bool {
    match group.first_chunk::<16>() {
        Some([0xff, 2, .., 0, 0, 0, ALL_ROUTERS | ALL_MLD_ROUTERS]) => true,
        Some([0xff, scope, ..]) => scope & 0xf > 2,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    fn octets(address: &str) -> [u8; 16] {
        address.parse::<Ipv6Addr>().unwrap().octets()
    }

    fn is_pruned(group: &str, mld: &[u8]) -> bool {
        let group = octets(group);
        let ethernet = [&[0x33, 0x33], &group[12..], &[2; 6], &IPV6.to_be_bytes()].concat();
        let frame = [&ethernet[..], &[0; 24], &group, &[0; 8], mld].concat();
        Frame::new_checked(&frame).unwrap().prunable_group().is_some()
    }

    #[test]
    fn of_the_link_local_groups_only_those_of_routers_are_pruned() {
        let groups = ["ff02::1", "ff02::2", "ff02::12", "ff02::16", "ff02::fb", "ff02::1:2", "ff02::1:ff00:2"];
        let pruned: Vec<_> = groups.into_iter().filter(|group| is_pruned(group, &[])).collect();
        assert_eq!(pruned, ["ff02::2", "ff02::16"]);
    }

    #[test]
    fn a_report_reaches_all_hosts_only_if_its_group_is_pruned() {
        let report = |group| [&[MLD_V2_REPORT][..], &[0; 11], &octets(group)].concat();
        assert!(is_pruned("ff02::16", &report("ff02::1:ff00:2")));
        assert!(!is_pruned("ff02::16", &report("ff02::2")));
        assert!(!is_pruned("ff02::16", &report("ff05::1:3")));
        assert!(!is_pruned("ff05::1:3", &[&[MLD_REPORT][..], &[0; 7], &octets("ff05::1:3")].concat()));
    }

    #[test]
    fn a_group_is_found_behind_a_record_with_sources_and_auxiliary_data() {
        let first = [&[1, 2, 0, 1][..], &octets("ff02::fb"), &octets("fd00::1"), &[0; 8]].concat();
        let report = |group| [&[MLD_V2_REPORT][..], &[0; 7], &first, &[0; 4], &octets(group)].concat();
        assert!(!is_pruned("ff02::16", &report("ff05::1:3")));
        assert!(is_pruned("ff02::16", &report("ff02::1:2")));
    }
}
