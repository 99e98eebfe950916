//! The nftables table of a container whose own default route leads over weft's interface, and that uses a gateway.
//!
//! A connection to its published port has come by its own host, from an address that the gateway's route covers. So its
//! replies are marked, and a routing rule sends what is marked by the container's own routes.

use crate::nft::{Chain, Family, Field, Rule, Table, TableId};

/// The id of the nftables table that marks a container's replies.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft_replies");
/// The packet mark of a reply. The mark does not leave the container.
pub const MARK: u32 = 6783;

/// Builds the table that marks replies. It leaves the container's own marks alone.
pub fn table() -> Table {
    let mark = Rule::new().ct_reply().eq(Field::Mark, 0_u32).set(Field::Mark, MARK);
    let mut table = Table::new(TABLE);
    table.add_chain("replies", Chain::route(-140, [mark]));
    table
}
