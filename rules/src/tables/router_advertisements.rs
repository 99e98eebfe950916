//! Containers must not become this host's IPv6 router (CVE-2020-11091).
//!
//! A host that accepts router advertisements treats any sender as a router, so a sysctl disables them on weft's
//! bridges. If the sysctl is not writable, as in a container under Docker's AppArmor profile, this table drops them
//! instead.

use crate::nft::{Chain, Family, Field, Hook, Rule, Table, TableId};

/// The id of the nftables table that drops router advertisements.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft_routers");

const ROUTER_ADVERTISEMENT: u8 = 134;

/// Builds the table that drops router advertisements on these bridges; returns `None` without bridges.
pub fn table<'a>(bridges: impl IntoIterator<Item = &'a str>) -> Option<Table> {
    let rules = bridges
        .into_iter()
        .map(|bridge| Rule::new().eq(Field::Iifname, bridge).eq(Field::Icmpv6Type, ROUTER_ADVERTISEMENT).drop());
    let chain = Chain::filter(Hook::Input, -200, rules);
    if chain.rules.is_empty() {
        return None;
    }
    let mut table = Table::new(TABLE);
    table.add_chain("input", chain);
    Some(table)
}
