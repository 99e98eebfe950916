//! Keeps clients from the copies of a service with data that are not its home.
//!
//! A container's MAC is known only once it runs. So on the subnets of such a copy, a container accepts no TCP connection
//! until it is known to be another. The table has no owner, and outlasts the router.

use std::collections::BTreeSet;

use weft_api::Cidr;
use weft_wire::MacAddr;

use super::docker_bridges::DOCKER_PORT_PREFIX;
use super::interlock::PORT_PREFIX;
use crate::nft::Field::{Daddr, EtherDaddr, EtherSaddr, Iifname, Oifname};
use crate::nft::{Chain, Family, Hook, Rule, Set, Table, TableId, Type};

/// The id of the table.
pub const TABLE: TableId = TableId::new(Family::Bridge, "weft_fence");

/// The priority of all chains: before connection tracking and all other tables of weft.
const PRIORITY: i32 = -320;

/// The containers of this host that no client may reach, on any bridge.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fence {
    /// The MACs that exchange no frames at all, so that open connections end too.
    pub closed: BTreeSet<MacAddr>,
    /// The subnets in which only the `open` MACs accept connections.
    pub subnets: BTreeSet<Cidr>,
    /// The MACs that are known to belong to no such copy.
    pub open: BTreeSet<MacAddr>,
}

impl Fence {
    /// Returns whether the fence stops nothing.
    pub fn is_empty(&self) -> bool {
        self.closed.is_empty() && self.subnets.is_empty()
    }

    /// Builds the table; `None` if the fence is empty.
    pub fn table(&self) -> Option<Table> {
        if self.is_empty() {
            return None;
        }
        let mut table = Table::new(TABLE);
        table.add_set("closed", Set::new([Type::Mac]).with_keys(self.closed.iter().copied()));
        table.add_set("open", Set::new([Type::Mac]).with_keys(self.open.iter().copied()));

        let mut to_container = vec![
            Rule::new().in_set([EtherDaddr], "closed").drop(),
            Rule::new().in_set([EtherDaddr], "open").accept(),
            Rule::new().tcp_not_opening().accept(),
        ];
        to_container.extend(self.subnets.iter().map(|subnet| Rule::new().in_subnet(Daddr, *subnet).tcp().drop()));
        table.add_chain("to_container", Chain::new(to_container));

        let prefixes = [DOCKER_PORT_PREFIX, PORT_PREFIX];
        let from =
            prefixes.map(|prefix| Rule::new().starts_with(Iifname, prefix).in_set([EtherSaddr], "closed").drop());
        let to = prefixes.map(|prefix| Rule::new().starts_with(Oifname, prefix).goto("to_container"));
        table.add_chain("prerouting", Chain::filter(Hook::Prerouting, PRIORITY, from));
        table.add_chain("forward", Chain::filter(Hook::Forward, PRIORITY, to.clone()));
        table.add_chain("output", Chain::filter(Hook::Output, PRIORITY, to));
        Some(table)
    }
}
