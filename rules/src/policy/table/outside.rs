//! Matches the clients from outside the network, which a rule names by the label `weft.outside`.
//!
//! Such clients come from the ingress address of any host, or keep their own address when the container's own host
//! routes them.

use super::spoofing::REGISTERED;
use super::{HalfFlow, Host};
use crate::nft::{Field, Ip, Rule, Set, Table, Type, versioned};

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

/// Extends a rule into two that match clients from outside the network: one for those that come from an ingress
/// address, and one for those that this host routes.
pub(super) fn matches(rule: Rule, ip: Ip, half: HalfFlow) -> Vec<Rule> {
    let address = half.peer()(ip);
    let mac = if half.is_inbound() { Field::EtherSaddr } else { Field::EtherDaddr };
    vec![
        rule.clone().in_set([address], versioned(INGRESS, ip)),
        rule.in_set([mac], HOST_MAC).not_in_set([address], versioned(REGISTERED, ip)),
    ]
}
