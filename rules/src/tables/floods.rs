//! Keeps one container's floods from burdening the others: a storm is held to a rate at its own port, and a multicast
//! group reaches only the ports that listen to it.
//!
//! The table is owned, so it ends with the router, which alone could add a new listener.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use weft_api::Cidr;
use weft_wire::MacAddr;

use super::interlock::from_container;
use crate::nft::Field::{Daddr, EtherDaddr, Iifname, Oifname};
use crate::nft::{Chain, Family, Hook, Rule, Set, Table, TableId, Type};

/// The id of the table. Its name ends in a space for the same reason as [the interlock's](super::interlock::TABLE).
pub const TABLE: TableId = TableId::new(Family::Bridge, "weft_floods ");

/// The most broadcasts and frames to link-local groups that a container may send in a second.
pub const MAX_FLOODS_PER_SECOND: u32 = 1000;
/// The set of the ports that have exceeded that rate in the last seconds.
pub const THROTTLED: &str = "throttled";

/// Builds the table from the groups of each port that does not need all.
pub fn table<'a>(ports: impl IntoIterator<Item = (&'a str, &'a BTreeSet<MacAddr>)>) -> Table {
    let mut selective = Set::new([Type::Ifname]);
    let mut listeners = Set::new([Type::Ifname, Type::Mac]);
    for (port, groups) in ports {
        selective.insert([port.into()]);
        for group in groups {
            listeners.insert([port.into(), (*group).into()]);
        }
    }
    let mut table = Table::new(TABLE);
    table.is_owned = true;
    table.add_set("selective", selective);
    table.add_set("listeners", listeners);
    table.add_set("senders", Set::dynamic([Type::Ifname], Duration::from_secs(10), 4096));
    table.add_set(THROTTLED, Set::dynamic([Type::Ifname], Duration::from_secs(5), 4096));

    let link_local =
        [to_ipv4_groups(24), to_ipv6_groups(0xff02, 16), to_ipv6_groups(0xff12, 16), to_ipv6_groups(0xff32, 16)];
    let broadcast = Rule::new().eq(EtherDaddr, MacAddr::from_bytes([0xff; 6]));
    let storms = link_local.iter().cloned().chain([broadcast]).map(|rule| rule.goto("limit_senders"));
    let limits =
        from_container().map(|rule| rule.over_rate([Iifname], "senders", MAX_FLOODS_PER_SECOND).goto("throttle"));
    table.add_chain("throttle", Chain::new([Rule::new().update(THROTTLED, [Iifname]), Rule::new().drop()]));
    table.add_chain("limit_senders", Chain::new(limits));
    table.add_chain("storms", Chain::filter(Hook::Prerouting, -300, storms));

    let unwanted = Rule::new().in_set([Oifname], "selective").not_in_set([Oifname, EtherDaddr], "listeners").drop();
    table.add_chain("group", Chain::new(link_local.map(Rule::accept).into_iter().chain([unwanted])));
    let groups = [to_ipv4_groups(4), to_ipv6_groups(0xff00, 8)].map(|rule| rule.goto("group"));
    table.add_chain("groups", Chain::filter(Hook::Forward, -300, groups));
    table
}

fn to_ipv4_groups(prefix: u8) -> Rule {
    Rule::new().in_subnet(Daddr, Cidr::of(Ipv4Addr::new(224, 0, 0, 0).into(), prefix))
}

fn to_ipv6_groups(first: u16, prefix: u8) -> Rule {
    Rule::new().in_subnet(Daddr, Cidr::of(Ipv6Addr::new(first, 0, 0, 0, 0, 0, 0, 0).into(), prefix))
}
