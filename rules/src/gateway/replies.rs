//! The nftables table of a container that uses a gateway, for the flows that its routes alone would send the wrong way.
//!
//! * If the container's own default route leads over weft's interface, a connection to its published port has come by
//!   its own host, from an address that the gateway's route covers. So its replies are marked, and a routing rule sends
//!   them by the container's own routes.
//! * A connection that began before the container had the gateway's routes has the address of another interface. So
//!   such a flow is marked, a routing rule sends it to the gateway, and it gets the container's address on weft.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::nft::Field::{CtStatus, Mark, Oifname, Saddr};
use crate::nft::{Chain, Family, Hook, Ip, Rule, Table, TableId};

/// The id of the nftables table that marks a container's flows.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft_replies");
/// The packet mark of a reply. The mark does not leave the container.
pub const MARK: u32 = 6783;
/// The packet mark of a request from the address of another interface. It is a single bit, which [`MARK`] lacks.
pub const REQUEST_MARK: u32 = 0x0040_0000;

/// `IPS_SEEN_REPLY`: the status of a tracked flow that has been answered.
const ANSWERED: u32 = 0x02;
/// `IPS_SRC_NAT`: the status of a tracked flow whose source is translated.
const TRANSLATED: u32 = 0x10;

/// The flows of a container that need a mark.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MarkedFlows {
    /// True if the container's default route leads over weft's interface.
    pub has_default_over_weft: bool,
    /// The container's addresses on the interfaces that lead to no gateway.
    pub other_addresses: BTreeSet<IpAddr>,
    /// The names of the interfaces that lead to gateways.
    pub gateway_links: BTreeSet<String>,
}

impl MarkedFlows {
    /// Builds the table; `None` if no flow needs a mark. It leaves the container's own marks alone.
    pub fn table(&self) -> Option<Table> {
        if !self.has_default_over_weft && self.other_addresses.is_empty() {
            return None;
        }
        let mut table = Table::new(TABLE);
        let unmarked = Rule::new().eq(Mark, 0_u32);
        let mut marks = Vec::new();
        if self.has_default_over_weft {
            marks.push(unmarked.clone().ct_reply().set(Mark, MARK));
        }
        for &addr in &self.other_addresses {
            let request = unmarked.clone().eq(Saddr(Ip::of(addr)), addr).ct_original();
            // A connection that is older than the gateway keeps its way.
            marks.push(request.clone().masked_ne(CtStatus, TRANSLATED, 0).set(Mark, REQUEST_MARK));
            marks.push(request.clone().tcp_not_opening().accept());
            marks.push(request.masked_eq(CtStatus, ANSWERED, 0).set(Mark, REQUEST_MARK));
        }
        table.add_chain("replies", Chain::route(-140, marks));
        if !self.other_addresses.is_empty() {
            let request = Rule::new().eq(Mark, REQUEST_MARK);
            let translations = self.gateway_links.iter().map(|link| request.clone().eq(Oifname, link).masquerade());
            table.add_chain("requests", Chain::nat(Hook::Postrouting, 110, translations));
        }
        Some(table)
    }
}
