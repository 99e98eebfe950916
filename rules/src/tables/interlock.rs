//! Fails closed while the table of policies is missing, as it is after `nft flush ruleset`.
//!
//! The policies stamp each frame of a container that they see, by setting its priority, which no frame keeps through a
//! veth pair. This table drops frames without the stamp, apart from segments of established TCP connections.
//!
//! This table is owned, so no other program can flush it, and it is deleted when the router exits. The table of
//! policies has no owner, because it must go on filtering while the router is down. Write this table after that one,
//! and remove it before.

use crate::nft::Field::{self, Iifgroup, Iifname, Oifgroup, Oifname, Priority};
use crate::nft::{Chain, Family, Hook, Rule, Set, Table, TableId};

/// The id of the nftables table that drops frames which the policies have not stamped.
///
/// The table's name ends in a space, which `nft` prints but does not read. A saved rule set therefore names another
/// table, which belongs to the `nft` that loads it, and is deleted when that exits. If it named this one, the kernel
/// would refuse the whole file.
pub const TABLE: TableId = TableId::new(Family::Bridge, "weft_interlock ");

/// The prefix of the names of containers' ports on the bridge.
pub const PORT_PREFIX: &str = "weftpl";
/// The link group of the containers' ports that weft has adopted on Docker's bridges, which keep Docker's names.
pub const ADOPTED: u32 = 6783;
/// The name of the set of the ports that containers have on bridges that are not weft's.
pub(crate) const OTHER_PORTS: &str = "other_ports";
/// The prefix of the names of the resolver's links, which every container may reach.
pub const RESOLVER_PREFIX: &str = "weftdns";
/// The priority of a frame from a container after priority -202 of the hooks `forward` and `input`. Its low bits, by
/// which queues choose a band, are 0.
pub const EGRESS_STAMP: u32 = 0x7765_0000;
/// The priority of a frame to a container after priority -200 of the hooks `forward` and `output`.
pub const INGRESS_STAMP: u32 = 0x7766_0000;

/// Returns the rules that match a frame from a container: on a port of weft's own, and on an adopted one.
pub(crate) fn from_container() -> [Rule; 2] {
    [Rule::new().starts_with(Iifname, PORT_PREFIX), Rule::new().eq(Iifgroup, ADOPTED)]
}

/// Returns the rules that match a frame to a container, like [`from_container`].
pub(crate) fn to_container() -> [Rule; 2] {
    [Rule::new().starts_with(Oifname, PORT_PREFIX), Rule::new().eq(Oifgroup, ADOPTED)]
}

/// Returns the interlock table without chains.
pub(crate) fn empty_table() -> Table {
    Table { is_owned: true, ..Table::new(TABLE) }
}

/// Adds the chains that check the stamps, also at these [`OTHER_PORTS`].
pub(crate) fn add_checks(table: &mut Table, other_ports: Set) {
    table.add_set(OTHER_PORTS, other_ports);
    table.add_chain("forward_egress", egress_chain(Hook::Forward));
    table.add_chain("input_egress", egress_chain(Hook::Input));
    table.add_chain("forward_ingress", ingress_chain(Hook::Forward));
    table.add_chain("output_ingress", ingress_chain(Hook::Output));
}

fn egress_chain(hook: Hook) -> Chain {
    Chain::filter(hook, -201, rules(EGRESS_STAMP, from_container(), [Iifname, Oifname]))
}

fn ingress_chain(hook: Hook) -> Chain {
    Chain::filter(hook, -199, rules(INGRESS_STAMP, to_container(), [Oifname, Iifname]))
}

/// Returns the rules that check one stamp. `port` is the field with the container's port, and `other` that with the
/// frame's other port.
fn rules(stamp: u32, [own, adopted]: [Rule; 2], [port, other]: [Field; 2]) -> [Rule; 6] {
    [
        Rule::new().eq(Priority, stamp).accept(),
        Rule::new().starts_with(other, RESOLVER_PREFIX).accept(),
        Rule::new().tcp_not_opening().accept(),
        own.drop(),
        adopted.drop(),
        Rule::new().in_set([port], OTHER_PORTS).drop(),
    ]
}
