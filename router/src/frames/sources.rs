//! Keeps a host from impersonating another host's container, in a network with certificates.
//!
//! The source of a unicast frame is proven, by its link or by its tunnel. The origin of a flood is proven only where it
//! is the neighbour that has sent it. A relayed flood is therefore accepted only as far as a forgery would do little harm.
//!
//! MACs and addresses that no host has published are free to use, as on any Ethernet, so floating addresses work.

use weft_wire::ends::{PacketAddresses, PacketKind};
use weft_wire::{Frame, Network, PeerName};

use super::drop_reason::DropReason;
use super::macs::table::Location;
use super::macs::view::View;

/// The hop limits that operating systems give their packets. A packet with another one has passed a router.
const INITIAL_HOP_LIMITS: [u8; 3] = [64, 128, 255];

/// The route by which a flooded frame has reached this host.
#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    /// The neighbour that has sent the frame to this host.
    pub from: PeerName,
    /// The neighbour by which this host reaches the flood's origin.
    pub next_hop_to_origin: Option<PeerName>,
}

/// Checks a frame that is known to come from the host `source`.
pub(super) fn check_source(
    frame: &Frame<'_>,
    network: Network,
    source: PeerName,
    view: &View<'_>,
) -> Result<(), DropReason> {
    if !view.owners.is_enforced() {
        return Ok(());
    }
    if view.macs.registered_at(network, frame.src()).is_some_and(|location| location != Location::Peer(source)) {
        return Err(DropReason::ForeignSource);
    }
    let Some(ends) = PacketAddresses::parse(frame) else {
        return Ok(());
    };
    let is_foreign_source = view.owners.is_foreign(network, ends.source, source);
    let is_forged = match ends.content {
        // A routing container forwards the packets of others. A compromised host can fake that, so only a host without
        // a scope may do it.
        PacketKind::Data { hop_limit } => {
            is_foreign_source && (INITIAL_HOP_LIMITS.contains(&hop_limit) || view.owners.is_scoped(source))
        }
        PacketKind::Resolution { address, .. } => is_foreign_source || view.owners.is_foreign(network, address, source),
    };
    if is_forged { Err(DropReason::ForeignSource) } else { Ok(()) }
}

/// Checks a flooded frame that claims to come from the host `origin`.
pub(super) fn check_flood(
    frame: &Frame<'_>,
    network: Network,
    origin: PeerName,
    arrival: Arrival,
    view: &View<'_>,
) -> Result<(), DropReason> {
    check_source(frame, network, origin, view)?;
    if !view.owners.is_enforced() || arrival.from == origin {
        return Ok(());
    }
    if view.owners.is_scoped(arrival.from) && arrival.next_hop_to_origin == Some(origin) {
        return Err(DropReason::ForeignSource);
    }
    let Some(ends) = PacketAddresses::parse(frame).filter(|ends| view.owners.is_guarded(ends.claimed())) else {
        return Ok(());
    };
    let is_plausible = match ends.content {
        // A packet for a published container needs no flood.
        PacketKind::Data { .. } => {
            !view.owners.is_guarded(ends.destination) && view.macs.registered_at(network, frame.dst()).is_none()
        }
        // A claim that leads to the origin is harmless, whoever has made it.
        PacketKind::Resolution { mac, .. } => {
            mac.is_none_or(|mac| view.macs.registered_at(network, mac) == Some(Location::Peer(origin)))
        }
    };
    if is_plausible { Ok(()) } else { Err(DropReason::ForeignSource) }
}

/// Checks that a captured packet for another host's container does not go to a scoped host, whatever has made its sender
/// choose that MAC.
pub(super) fn check_destination(
    frame: &Frame<'_>,
    network: Network,
    host: PeerName,
    view: &View<'_>,
) -> Result<(), DropReason> {
    if !view.owners.is_enforced() || !view.owners.is_scoped(host) {
        return Ok(());
    }
    match PacketAddresses::parse(frame) {
        Some(ends) if view.owners.is_foreign(network, ends.destination, host) => Err(DropReason::ForeignDestination),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use weft_wire::MacAddr;

    use super::*;
    use crate::frames::macs::claims::{ClaimContext, Claims};
    use crate::frames::macs::owners::Rights;
    use crate::frames::macs::table::{ClaimKind, MacTable};

    const NET: Network = Network::DEFAULT;
    /// Each of these hosts has published one container, with its own number as MAC and address.
    const VICTIM: u8 = 1;
    const UNSCOPED: u8 = 2;
    const SCOPED: u8 = 3;
    /// An address that no host has published.
    const FLOATING: u8 = 8;
    /// The address that is reserved for a gateway.
    const GATEWAY: u8 = 9;
    const ALL: u8 = 255;

    #[test]
    fn a_foreign_source_address_passes_only_if_routed_by_an_unscoped_host() {
        for (from, mac, source, ttl, passes) in [
            (SCOPED, SCOPED, SCOPED, 64, true),
            (SCOPED, FLOATING, FLOATING, 64, true),
            (SCOPED, SCOPED, VICTIM, 63, false),
            (SCOPED, SCOPED, GATEWAY, 64, false),
            (UNSCOPED, UNSCOPED, GATEWAY, 64, true),
            (UNSCOPED, UNSCOPED, VICTIM, 63, true),
            (UNSCOPED, UNSCOPED, VICTIM, 64, false),
            (UNSCOPED, VICTIM, UNSCOPED, 64, false),
        ] {
            let checked = with_view(&packet(mac, source, FLOATING, ttl), |frame, view| {
                check_source(frame, NET, host(from), view)
            });
            assert_eq!(checked.is_ok(), passes, "{from} {mac} {source} {ttl}");
        }
    }

    #[test]
    fn a_relayed_flood_passes_only_if_it_is_multicast_or_a_true_arp_claim() {
        for (bytes, from, next_hop_to_origin, passes) in [
            (packet(VICTIM, VICTIM, ALL, 64), SCOPED, SCOPED, true),
            (packet(VICTIM, VICTIM, ALL, 64), SCOPED, VICTIM, false),
            (packet(VICTIM, VICTIM, UNSCOPED, 64), UNSCOPED, UNSCOPED, false),
            (packet(VICTIM, VICTIM, UNSCOPED, 64), VICTIM, VICTIM, true),
            (arp(VICTIM, VICTIM), UNSCOPED, UNSCOPED, true),
            (arp(VICTIM, UNSCOPED), UNSCOPED, UNSCOPED, false),
            (arp(GATEWAY, SCOPED), SCOPED, SCOPED, false),
        ] {
            let arrival = Arrival { from: host(from), next_hop_to_origin: Some(host(next_hop_to_origin)) };
            let checked = with_view(&bytes, |frame, view| check_flood(frame, NET, host(VICTIM), arrival, view));
            assert_eq!(checked.is_ok(), passes, "{bytes:?} {arrival:?}");
        }
    }

    #[test]
    fn a_scoped_host_gets_no_packet_for_a_container_of_another() {
        for (to, destination, passes) in
            [(SCOPED, SCOPED, true), (SCOPED, FLOATING, true), (SCOPED, VICTIM, false), (UNSCOPED, VICTIM, true)]
        {
            let bytes = packet(FLOATING, FLOATING, destination, 64);
            let checked = with_view(&bytes, |frame, view| check_destination(frame, NET, host(to), view));
            assert_eq!(checked.is_ok(), passes, "{to} {destination}");
        }
    }

    struct NoRing;

    impl ClaimContext for NoRing {
        fn is_reachable(&self, _: PeerName) -> bool {
            true
        }

        fn allocator_of(&self, _: IpAddr) -> Option<Location> {
            None
        }
    }

    fn with_view<T>(bytes: &[u8], check: impl FnOnce(&Frame<'_>, &View<'_>) -> T) -> T {
        let mut claims = Claims::default();
        let mut table = MacTable::default();
        let unscoped = Some([host(VICTIM), host(UNSCOPED)].into());
        let reserved = [(address(GATEWAY).into(), [].into())].into();
        claims.set_rights(Rights { is_enforced: true, unscoped, reserved }, &NoRing);
        for n in [VICTIM, UNSCOPED, SCOPED] {
            let mac = MacAddr::from_bytes(mac(n));
            let location = Location::Peer(host(n));
            claims.set((NET, mac), location, &[address(n).into()], &NoRing);
            table.claim(NET, mac, location, ClaimKind::Registered, crate::clock::start());
        }
        let view =
            View { us: host(0), macs: &table.view(), owners: claims.owners(), dns: [0; 4].into(), conflicts: &[] };
        check(&Frame::new_checked(bytes).unwrap(), &view)
    }

    /// Builds a broadcast frame with an IPv4 header.
    fn packet(from: u8, source: u8, destination: u8, ttl: u8) -> Vec<u8> {
        let header = [8, 0, 0x45, 0, 0, 20, 0, 0, 0, 0, ttl, 17, 0, 0];
        [&[0xff; 6][..], &mac(from), &header, &address(source), &address(destination)].concat()
    }

    /// Builds an ARP request from the victim's MAC, which claims that the address `claimed` is at the MAC `at`.
    fn arp(claimed: u8, at: u8) -> Vec<u8> {
        let header = [8, 6, 0, 1, 8, 0, 6, 4, 0, 1];
        [&[0xff; 6][..], &mac(VICTIM), &header, &mac(at), &address(claimed), &[0; 6], &address(FLOATING)].concat()
    }

    fn host(n: u8) -> PeerName {
        PeerName::from_bytes([6, 0, 0, 0, 0, n])
    }

    fn mac(n: u8) -> [u8; 6] {
        [2, 0, 0, 0, 1, n]
    }

    fn address(n: u8) -> [u8; 4] {
        [10, 32, 0, n]
    }
}
