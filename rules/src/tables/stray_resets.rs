//! Keeps a stray TCP segment from resetting a translated connection. It is a chain of the tables that translate.
//!
//! Connection tracking calls a segment outside the window invalid, and does not translate it. The local kernel then
//! knows no such connection, and answers with a reset, which the sender's end takes for real. That reset belongs to no
//! tracked flow either, which distinguishes it from all other resets.
//!
//! `nf_conntrack_tcp_be_liberal` would do the same, but a router in a container cannot write it, and on a host it would
//! loosen the operator's firewall.

use crate::nft::{Chain, Field, Hook, Rule, Table};

/// Adds the chain that drops the local kernel's resets that belong to no tracked flow.
pub(crate) fn add_chain(table: &mut Table) {
    let reset = Rule::new().ct_invalid().masked_eq(Field::TcpFlags, RST, RST);
    table.add_chain("stray_resets", Chain::filter(Hook::Output, PRIORITY, [reset.drop()]));
}

const RST: u32 = 0x04;
/// The priority of the chain that drops stray resets: after connection tracking, at -200.
const PRIORITY: i32 = -150;
