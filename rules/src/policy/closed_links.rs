//! Closes the interfaces of an isolated container that lead to no bridge of its host, such as macvlan's.
//!
//! The host sees none of their frames, so this table is in the container, and admits nobody.

use std::collections::BTreeSet;

use crate::nft::Field::{Iifname, Oifname};
use crate::nft::{Chain, Family, Hook, Rule, Table, TableId};
use crate::policy::manifest::Direction;

/// The id of the table.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft_closed");

/// The priority of both chains: after connection tracking, and before addresses are translated.
const PRIORITY: i32 = -150;

/// A container's interfaces by their names, each with a direction in which it is closed.
pub type ClosedLinks = BTreeSet<(String, Direction)>;

/// Builds the table; `None` if nothing is closed. Replies and open TCP connections pass, as they do under a policy.
pub fn table(links: &ClosedLinks) -> Option<Table> {
    if links.is_empty() {
        return None;
    }
    let mut table = Table::new(TABLE);
    for (direction, hook, field) in
        [(Direction::Ingress, Hook::Prerouting, Iifname), (Direction::Egress, Hook::Postrouting, Oifname)]
    {
        let closed = links.iter().filter(|(_, closed)| *closed == direction);
        let drops = closed.map(|(name, _)| Rule::new().eq(field, name).ct_original().drop());
        let rules = [Rule::new().tcp_not_opening().accept()].into_iter().chain(drops);
        table.add_chain(direction.label(), Chain::filter(hook, PRIORITY, rules));
    }
    Some(table)
}
