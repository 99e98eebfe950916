//! The tables around Docker's gateway bridge, by which containers on weft's Docker networks reach the outside.

use std::net::{IpAddr, Ipv4Addr};

use weft_api::Cidr;

use crate::nft::Field::{Daddr, Iifname, Oifname, Saddr};
use crate::nft::{Chain, Family, Hook, Ip, Rule, Table, TableId};

/// The name of the bridge, and of its Docker network.
pub const BRIDGE: &str = "docker_gwbridge";
/// The ids of the host's tables that keep the containers on the bridge apart.
pub const SEPARATION: [TableId; 2] =
    [TableId::new(Family::Bridge, "weft_gwbridge"), TableId::new(Family::Inet, "weft_gwbridge")];
/// The id of the table in a container that hides its address on the bridge from its programs.
pub const OWN_ADDRESS: TableId = TableId::new(Family::Ip, "weft_own_address");

/// The prefix of the names of the bridge's ports.
const PORT_PREFIX: &str = "veth";

/// Returns the subnet that weft gives the bridge. It is link-local, so programs that look for an address to announce to
/// their peers pass over it.
pub fn subnet() -> Cidr {
    Cidr::of(Ipv4Addr::new(169, 254, 128, 0).into(), 20)
}

/// Builds the tables that drop what containers send each other across the bridge, or by way of the host.
pub fn separation() -> [Table; 2] {
    let [mut bridged, mut routed] = SEPARATION.map(Table::new);
    let between_ports = Rule::new().starts_with(Iifname, PORT_PREFIX).starts_with(Oifname, PORT_PREFIX);
    let rules = [Saddr, Daddr].map(|end| between_ports.clone().in_subnet(end, subnet()).drop());
    bridged.add_chain("forward", Chain::filter(Hook::Forward, -10, rules));
    let turned_back = Rule::new().eq(Iifname, BRIDGE).eq(Oifname, BRIDGE);
    routed.add_chain("forward", Chain::filter(Hook::Forward, -10, [turned_back.drop()]));
    [bridged, routed]
}

/// Builds the table that translates between a container's `own` address and its address on the `link` to the bridge.
pub fn own_address(own: IpAddr, link: &str, on_bridge: IpAddr) -> Table {
    let mut table = Table::new(OWN_ADDRESS);
    let arriving = Rule::new().eq(Iifname, link).eq(Daddr(Ip::V4), on_bridge);
    // The container's own translations, at the usual priorities of -100 and 100, come first.
    table.add_chain("arrive", Chain::nat(Hook::Prerouting, -90, [arriving.dnat_address(own)]));
    table.add_chain("leave", Chain::nat(Hook::Postrouting, 110, [Rule::new().eq(Oifname, link).masquerade()]));
    table
}
