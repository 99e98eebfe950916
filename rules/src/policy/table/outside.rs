//! Matches the clients from outside the network, which a rule names by the label `weft.outside`.
//!
//! Such clients come from the ingress address of any host, are routed by the container's own host, or are on one of its
//! bridges that is not weft's.

use super::base::HOST;
use super::spoofing::REGISTERED;
use super::{HalfFlow, Host};
use crate::nft::{Field, Ip, Rule, Set, TO_HOST, Table, Type, versioned};
use crate::tables::interlock::OTHER_PORTS;

const INGRESS: &str = "ingress_addresses";
const HOST_MAC: &str = "host_mac";

/// Adds the sets by which rules recognise clients from outside the network.
pub(super) fn add_sets(table: &mut Table, host: &Host) {
    for ip in Ip::ALL {
        let ingress = host.ingress.iter().copied().filter(|addr| Ip::of(*addr) == ip);
        table.add_set(versioned(INGRESS, ip), Set::new([Type::Addr(ip)]).with_keys(ingress));
    }
    table.add_set(HOST_MAC, Set::new([Type::Mac]).with_keys([host.mac]));
}

/// Extends a rule into those that match clients from outside the network, one for each way by which they come.
pub(super) fn matches(rule: Rule, ip: Ip, half: HalfFlow) -> Vec<Rule> {
    let address = half.peer()(ip);
    let mut stranger = rule.clone().not_in_set([address], versioned(REGISTERED, ip));
    if half.is_inbound() {
        // A packet that the host has masqueraded may be a container's.
        stranger = stranger.not_in_set([address], versioned(HOST, ip));
    }
    // A frame that the host routes onto a bridge has come by no port.
    let (mac, routed) = if half.is_inbound() {
        (Field::EtherSaddr, stranger.clone().eq(Field::Iif, 0_u32))
    } else {
        (Field::EtherDaddr, stranger.clone().eq(Field::PacketType, TO_HOST))
    };
    vec![
        rule.in_set([address], versioned(INGRESS, ip)),
        routed,
        // On a bridge that weft has joined, weft's own bridge is behind a port.
        stranger.clone().in_set([mac], HOST_MAC),
        stranger.in_set([half.interface()], OTHER_PORTS),
    ]
}
