//! Matches the clients from outside the network, which a rule names by the label `weft.outside`.
//!
//! They come from the ingress address of any host, or keep their own address when the container's own host routes them.

use super::spoofing::REGISTERED;
use super::{Host, Way};
use crate::nft::{Field, Ip, Rule, Set, Table, Type, versioned};

const INGRESS: &str = "ingress_addresses";
const HOST_MAC: &str = "host_mac";

/// Adds the sets that [`matches`] looks into.
pub(super) fn add_sets(table: &mut Table, host: &Host) {
    for ip in Ip::ALL {
        let ingress = host.ingress.iter().copied().filter(|addr| Ip::of(*addr) == ip);
        table.add_set(versioned(INGRESS, ip), Set::new([Type::Addr(ip)]).with_keys(ingress));
    }
    table.add_set(HOST_MAC, Set::new([Type::Mac]).with_keys([host.mac]));
}

/// Continues a rule once for each way in which such a client appears.
pub(super) fn matches(rule: Rule, ip: Ip, way: Way) -> Vec<Rule> {
    let address = way.peer()(ip);
    let mac = if way.is_inbound() { Field::EtherSaddr } else { Field::EtherDaddr };
    vec![
        rule.clone().in_set([address], versioned(INGRESS, ip)),
        rule.in_set([mac], HOST_MAC).not_in_set([address], versioned(REGISTERED, ip)),
    ]
}
