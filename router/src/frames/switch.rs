//! The forwarding decision for one frame: the rules of the Ethernet segment that spans all hosts.
//!
//! ```text
//!  decide_captured   a frame off the TAP          Forward to its peer | Flood | Drop
//!  decide_unicast    a frame that a peer sent us  Deliver | Relay | Drop
//!  decide_flood      a flooded frame              Deliver, pass on or not | Drop
//! ```
//!
//! All three are pure functions of the frame and of what the control side knows ([`View`]; for
//! floods also of the frames already seen). They neither allocate nor lock, so any thread may call
//! them. The caller carries out the decision, since only it knows the connections.
//!
//! Invariants: a frame from a peer is never sent to a peer again but along its own route or tree,
//! so the mesh has no loop even though every bridge floods; nothing crosses that must end at a host
//! (link-local groups, ARP about the resolver's address). With certificates, `sources` also drops
//! frames in which a host impersonates another. Everything else passes, IPv6 router advertisements too.

use std::time::Instant;

use weft_wire::message::{FloodHeader, UnicastHeader};
use weft_wire::{Frame, Network, PeerName};

use crate::frames::drop_reason::DropReason;
use crate::frames::flood::DuplicateFilter;
use crate::frames::macs::table::Location;
pub use crate::frames::macs::view::View;
use crate::frames::sources::{self, Arrival};

/// The action for a frame captured on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Captured {
    /// Send the frame to this peer, over the next hop to it.
    Forward(PeerName),
    /// Send the frame to all peers, along our broadcast tree.
    Flood,
    /// Drop the captured frame for this reason.
    Drop(DropReason),
}

/// The action for a unicast frame received from a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Received {
    /// Inject the frame, which is for this host.
    Deliver,
    /// Send the frame to the next hop to its destination, with one hop less.
    Relay,
    /// Drop the received frame for this reason.
    Drop(DropReason),
}

/// The action for a flooded frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flooded {
    /// Inject the frame and send it on along the broadcast tree of its origin, with one hop less.
    DeliverAndPassOn,
    /// Inject the frame without passing it on, because it has no hops left.
    Deliver,
    /// Drop the flooded frame for this reason.
    Drop(DropReason),
}

/// Decides whether a frame read from the TAP of `network` is forwarded, flooded or dropped.
pub fn decide_captured(frame: &Frame<'_>, network: Network, view: &View<'_>) -> Captured {
    if let Err(reason) = check_may_cross(frame, view) {
        return Captured::Drop(reason);
    }
    if in_conflict(frame, view) {
        return Captured::Drop(DropReason::AddressConflict);
    }
    if frame.dst().is_multicast() {
        return Captured::Flood;
    }
    match view.macs.lookup(network, frame.dst()) {
        Some(Location::Local) => Captured::Drop(DropReason::LocalDestination),
        Some(Location::Peer(peer)) => match sources::check_destination(frame, network, peer, view) {
            Ok(()) => Captured::Forward(peer),
            Err(reason) => Captured::Drop(reason),
        },
        None => Captured::Flood,
    }
}

/// Decides whether a unicast frame from a peer is delivered, relayed or dropped.
pub fn decide_unicast(header: &UnicastHeader, frame: &Frame<'_>, view: &View<'_>) -> Received {
    match (decide_route(header, view.us), check_may_cross(frame, view)) {
        (Received::Drop(DropReason::Looped), _) => Received::Drop(DropReason::Looped),
        (_, Err(reason)) => Received::Drop(reason),
        (Received::Deliver, Ok(())) => match sources::check_source(frame, header.network, header.source, view) {
            Ok(()) => Received::Deliver,
            Err(reason) => Received::Drop(reason),
        },
        (decision, Ok(())) => decision,
    }
}

/// Decides on a unicast frame by its header alone, which is all that a relay sees of a frame in a tunnel.
pub fn decide_route(header: &UnicastHeader, us: PeerName) -> Received {
    if header.source == us {
        Received::Drop(DropReason::Looped)
    } else if header.destination == us {
        Received::Deliver
    } else if header.hops == 0 {
        Received::Drop(DropReason::HopLimit)
    } else {
        Received::Relay
    }
}

/// Decides whether a flooded frame is delivered, passed on or dropped. The frame's number is recorded in `duplicates`
/// only if the frame passes all other checks.
pub fn decide_flood(
    header: &FloodHeader,
    frame: &Frame<'_>,
    arrival: Arrival,
    view: &View<'_>,
    duplicates: &mut DuplicateFilter,
    now: Instant,
) -> Flooded {
    if header.origin == view.us {
        return Flooded::Drop(DropReason::Looped);
    }
    if let Err(reason) = check_may_cross(frame, view) {
        return Flooded::Drop(reason);
    }
    if let Err(reason) = sources::check_flood(frame, header.network, header.origin, arrival, view) {
        return Flooded::Drop(reason);
    }
    if !duplicates.mark_seen(header.origin, header.number, now) {
        Flooded::Drop(DropReason::DuplicateFlood)
    } else if header.hops == 0 {
        Flooded::Deliver
    } else {
        Flooded::DeliverAndPassOn
    }
}

/// Returns whether a frame is sent from an address that was taken from its container. Independent rings may
/// have given one address out twice; when they meet, one of the two is cut off.
fn in_conflict(frame: &Frame<'_>, view: &View<'_>) -> bool {
    !view.conflicts.is_empty() && frame.sender().is_some_and(|addr| view.conflicts.binary_search(&addr).is_ok())
}

/// Checks that a frame may go from host to host at all, in either direction.
fn check_may_cross(frame: &Frame<'_>, view: &View<'_>) -> Result<(), DropReason> {
    if frame.src().is_multicast() {
        return Err(DropReason::MulticastSource);
    }
    if frame.dst().is_link_local_group() {
        return Err(DropReason::LinkLocalGroup);
    }
    match frame.arp() {
        Some(arp) if arp.sender == view.dns || arp.target == view.dns => Err(DropReason::DnsAddress),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};
    use std::sync::LazyLock;

    use weft_wire::MacAddr;
    use weft_wire::message::HOP_LIMIT;

    use super::*;
    use crate::frames::macs::owners::Owners;
    use crate::frames::macs::table::{MacTable, MacView};

    #[test]
    fn known_unicast_is_forwarded_and_unknown_unicast_is_flooded() {
        let macs = macs();
        let decide = |dst| decide_captured(&TestFrame::to(dst).frame(), NET, &view(&macs));
        assert_eq!(decide(REMOTE), Captured::Forward(THEM));
        assert_eq!(decide(mac(99)), Captured::Flood);
        assert_eq!(decide(LOCAL), Captured::Drop(DropReason::LocalDestination));
    }

    #[test]
    fn a_mac_known_in_one_network_is_unknown_in_another() {
        let macs = macs();
        let other = Network::from_bytes([0, 0, 9]);
        let decided = decide_captured(&TestFrame::to(REMOTE).frame(), other, &view(&macs));
        assert_eq!(decided, Captured::Flood);
    }

    #[test]
    fn broadcast_and_multicast_frames_are_flooded() {
        let macs = macs();
        let mdns = MacAddr::from_bytes([1, 0, 0x5e, 0, 0, 0xfb]);
        // The destination of IPv6 router advertisements.
        let all_nodes = MacAddr::from_bytes([0x33, 0x33, 0, 0, 0, 1]);
        for dst in [MacAddr::BROADCAST, mdns, all_nodes] {
            let decided = decide_captured(&TestFrame::to(dst).frame(), NET, &view(&macs));
            assert_eq!(decided, Captured::Flood, "{dst}");
        }
    }

    #[test]
    fn frames_to_link_local_groups_or_from_multicast_macs_are_dropped() {
        let lldp = TestFrame::to(MacAddr::from_bytes([1, 0x80, 0xc2, 0, 0, 0x0e]));
        assert_never_crosses(&lldp, DropReason::LinkLocalGroup);
        let mut forged = TestFrame::to(REMOTE);
        forged.0[6] |= 1;
        assert_never_crosses(&forged, DropReason::MulticastSource);
    }

    #[test]
    fn arp_about_the_resolvers_address_is_dropped() {
        let container = Ipv4Addr::new(10, 32, 0, 1);
        assert_never_crosses(&TestFrame::arp(container, DNS), DropReason::DnsAddress);
        assert_never_crosses(&TestFrame::arp(DNS, container), DropReason::DnsAddress);
        let other = TestFrame::arp(container, Ipv4Addr::new(10, 32, 0, 2));
        let macs = macs();
        let decided = decide_captured(&other.frame(), NET, &view(&macs));
        assert_eq!(decided, Captured::Flood);
    }

    #[test]
    fn a_frame_for_this_host_is_delivered_even_on_its_last_hop() {
        for hops in [HOP_LIMIT, 0] {
            assert_eq!(unicast(THEM, US, hops), Received::Deliver);
        }
    }

    #[test]
    fn a_frame_for_another_host_is_relayed_while_it_has_hops_left() {
        assert_eq!(unicast(THEM, OTHER, 1), Received::Relay);
        let dropped = Received::Drop(DropReason::HopLimit);
        assert_eq!(unicast(THEM, OTHER, 0), dropped);
    }

    #[test]
    fn own_frames_that_loop_back_are_dropped() {
        let looped = Received::Drop(DropReason::Looped);
        assert_eq!(unicast(US, US, 3), looped);
        assert_eq!(unicast(US, OTHER, 3), looped);
        let flooded = flood(US, 1, 3, &mut DuplicateFilter::default());
        assert_eq!(flooded, Flooded::Drop(DropReason::Looped));
    }

    #[test]
    fn a_flood_is_delivered_and_passed_on_once() {
        let mut duplicates = DuplicateFilter::default();
        assert_eq!(flood(THEM, 1, 3, &mut duplicates), Flooded::DeliverAndPassOn);
        let again = Flooded::Drop(DropReason::DuplicateFlood);
        assert_eq!(flood(THEM, 1, 9, &mut duplicates), again);
        assert_eq!(flood(OTHER, 1, 3, &mut duplicates), Flooded::DeliverAndPassOn);
    }

    #[test]
    fn a_flood_without_hops_left_is_delivered_but_not_passed_on() {
        let mut duplicates = DuplicateFilter::default();
        assert_eq!(flood(THEM, 1, 0, &mut duplicates), Flooded::Deliver);
        let again = Flooded::Drop(DropReason::DuplicateFlood);
        assert_eq!(flood(THEM, 1, 3, &mut duplicates), again);
    }

    #[test]
    fn frames_from_a_conflicting_address_are_dropped() {
        fn ipv4_from(sender: u8, view: &View<'_>) -> Captured {
            let mut bytes = [REMOTE.to_bytes(), LOCAL.to_bytes()].concat();
            bytes.extend([8, 0, 0x45, 0, 0, 20, 0, 0, 0, 0, 64, 17, 0, 0]);
            bytes.extend([10, 32, 0, sender, 10, 32, 0, 1]);
            decide_captured(&Frame::new_checked(&bytes).unwrap(), NET, view)
        }

        fn icmpv6_from(source: u16, kind: u8, target: u16, view: &View<'_>) -> Captured {
            let mut bytes = [REMOTE.to_bytes(), LOCAL.to_bytes()].concat();
            bytes.extend([0x86, 0xdd, 0x60, 0, 0, 0, 0, 24, 58, 255]);
            bytes.extend([ipv6(source), ipv6(1)].concat());
            bytes.extend([kind, 0, 0, 0, 0, 0, 0, 0]);
            bytes.extend(ipv6(target));
            decide_captured(&Frame::new_checked(&bytes).unwrap(), NET, view)
        }

        fn ipv6(n: u16) -> [u8; 16] {
            Ipv6Addr::new(0xfd57, 0, 0, 0, 0, 0, 0, n).octets()
        }

        let macs = macs();
        let taken = ["10.32.0.7", "10.32.0.9", "fd57::9"].map(|text| text.parse().unwrap());
        let view = View { conflicts: &taken, ..view(&macs) };
        let dropped = Captured::Drop(DropReason::AddressConflict);
        assert_eq!(ipv4_from(9, &view), dropped);
        assert_eq!(ipv4_from(8, &view), Captured::Forward(THEM));

        // Echo requests (128) are judged by their source, and neighbour advertisements (136) by their target.
        for (source, kind, target, expected) in [
            (9, 128, 1, dropped),
            (8, 128, 9, Captured::Forward(THEM)),
            (8, 136, 9, dropped),
            (8, 136, 8, Captured::Forward(THEM)),
        ] {
            assert_eq!(icmpv6_from(source, kind, target, &view), expected, "{source} {kind} {target}");
        }
    }

    const NET: Network = Network::DEFAULT;
    const US: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
    const THEM: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 2]);
    const OTHER: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 3]);
    const DNS: Ipv4Addr = Ipv4Addr::new(169, 254, 67, 83);
    const LOCAL: MacAddr = mac(10);
    const REMOTE: MacAddr = mac(20);
    const DIRECT: Arrival = Arrival { from: THEM, next_hop_to_origin: Some(THEM) };
    static NO_OWNERS: LazyLock<Owners> = LazyLock::new(Owners::default);

    fn view(macs: &MacView) -> View<'_> {
        View { us: US, macs, owners: &NO_OWNERS, dns: DNS, conflicts: &[] }
    }

    fn macs() -> MacView {
        let now = crate::clock::start();
        let mut table = MacTable::default();
        table.learn(NET, LOCAL, Location::Local, now);
        table.learn(NET, REMOTE, Location::Peer(THEM), now);
        table.view()
    }

    fn unicast(source: PeerName, destination: PeerName, hops: u8) -> Received {
        let header = UnicastHeader { hops, unfinished: false, network: NET, source, destination };
        decide_unicast(&header, &TestFrame::to(LOCAL).frame(), &view(&macs()))
    }

    fn flood(origin: PeerName, number: u32, hops: u8, duplicates: &mut DuplicateFilter) -> Flooded {
        let header = FloodHeader { hops, network: NET, origin, number };
        let frame = TestFrame::to(MacAddr::BROADCAST);
        decide_flood(&header, &frame.frame(), DIRECT, &view(&macs()), duplicates, crate::clock::start())
    }

    /// Asserts that the frame is dropped for this reason whether it is captured, received or flooded, and that its
    /// flood number is not marked as seen.
    fn assert_never_crosses(test_frame: &TestFrame, reason: DropReason) {
        let macs = macs();
        let frame = test_frame.frame();
        let view = view(&macs);
        let captured = decide_captured(&frame, NET, &view);
        assert_eq!(captured, Captured::Drop(reason));
        for destination in [US, OTHER] {
            let header = UnicastHeader { hops: 3, unfinished: false, network: NET, source: THEM, destination };
            let received = decide_unicast(&header, &frame, &view);
            assert_eq!(received, Received::Drop(reason));
        }
        let header = FloodHeader { hops: 3, network: NET, origin: THEM, number: 1 };
        let mut duplicates = DuplicateFilter::default();
        let flooded = decide_flood(&header, &frame, DIRECT, &view, &mut duplicates, crate::clock::start());
        assert_eq!(flooded, Flooded::Drop(reason));
        assert!(duplicates.mark_seen(THEM, 1, crate::clock::start()));
    }

    struct TestFrame(Vec<u8>);

    impl TestFrame {
        fn to(dst: MacAddr) -> Self {
            let mut bytes = dst.to_bytes().to_vec();
            bytes.extend(mac(30).to_bytes());
            bytes.extend([0x88, 0xb5, 1, 2, 3]);
            Self(bytes)
        }

        fn arp(sender: Ipv4Addr, target: Ipv4Addr) -> Self {
            let mut bytes = MacAddr::BROADCAST.to_bytes().to_vec();
            bytes.extend(mac(30).to_bytes());
            bytes.extend([8, 6, 0, 1, 8, 0, 6, 4, 0, 1]);
            bytes.extend(mac(30).to_bytes());
            bytes.extend(sender.octets());
            bytes.extend([0; 6]);
            bytes.extend(target.octets());
            Self(bytes)
        }

        fn frame(&self) -> Frame<'_> {
            Frame::new_checked(&self.0).unwrap()
        }
    }

    const fn mac(n: u8) -> MacAddr {
        MacAddr::from_bytes([2, 0, 0, 0, 1, n])
    }
}
