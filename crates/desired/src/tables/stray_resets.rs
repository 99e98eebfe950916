//! Keeps a stray TCP segment from resetting a translated connection. It is a chain of the tables that translate.
//!
//! Connection tracking calls a segment outside the window invalid, and does not translate it. The local kernel then knows
//! no such connection, and answers with a reset, which the sender's end takes for real. That reset belongs to no tracked
//! flow either, and so is told from all others.
//!
//! `nf_conntrack_tcp_be_liberal` would do the same, but a router in a container cannot write it, and on a host it would
//! loosen the operator's firewall.

use crate::nft::{Chain, Field, Hook, Rule, Table};

/// Adds the chain that drops such resets.
pub(crate) fn add_chain(table: &mut Table) {
    let reset = Rule::new().ct_invalid().masked_eq(Field::TcpFlags, RST, RST);
    table.add_chain("stray_resets", Chain::filter(Hook::Output, PRIORITY, [reset.drop()]));
}

const RST: u32 = 0x04;
/// After connection tracking.
const PRIORITY: i32 = -150;
