//! The nftables table of a host that publishes ports, and routes its own packets by their source address.
//!
//! A backend's reply is routed while it still has the backend's address, so a rule such as `from 192.0.2.1 lookup 100`
//! misses it. This table marks the flow's packets by the address that the client has asked for, and weft's own routing
//! rules lead each mark to the table of the host's rule.

use weft_api::Cidr;

use crate::nft::Field::{OriginalDaddr, OriginalSaddr, ReplySaddr};
use crate::nft::{Chain, Family, Hook, Ip, Rule, Table, TableId};

/// The id of the nftables table that marks flows by their uplink.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft_uplinks");
/// The bits of a packet's mark that hold the number of an uplink: those below [`super::TO_CONTAINERS`].
pub const MASK: u32 = 0x0700_0000;

/// The priority of the chain that sets the mark: after all destinations are translated, and before routing.
const MARK_PRIORITY: i32 = -90;
/// The priority of the chain that clears the mark: before other programs' rules that follow routing.
const CLEAR_PRIORITY: i32 = -300;

/// Returns all packet marks that can stand for an uplink.
pub fn marks() -> impl Iterator<Item = u32> {
    let first = 1 << MASK.trailing_zeros();
    (first..=MASK).step_by(first as usize)
}

/// Builds the table that marks flows to backends in these `subnets`. `sources` are the host's addresses, each with the
/// mark of its uplink; the first that matches wins.
pub fn table(sources: &[(Cidr, u32)], subnets: &[Cidr]) -> Table {
    let mut rules = Vec::new();
    for (source, mark) in sources {
        let ip = Ip::of(source.addr());
        for subnet in subnets.iter().filter(|subnet| Ip::of(subnet.addr()) == ip) {
            let published =
                Rule::new().ip(ip).ct_dnat().in_subnet(OriginalDaddr, *source).in_subnet(ReplySaddr, *subnet);
            rules.push(published.not_in_subnet(OriginalSaddr, *subnet).set_mark_bits(*mark).accept());
        }
    }

    let mut table = Table::new(TABLE);
    table.add_chain("mark_arriving", Chain::filter(Hook::Prerouting, MARK_PRIORITY, rules));
    let translated = Rule::new().ct_dnat().clear_mark_bits(MASK);
    table.add_chain("unmark_forwarded", Chain::filter(Hook::Forward, CLEAR_PRIORITY, [translated]));
    table
}
