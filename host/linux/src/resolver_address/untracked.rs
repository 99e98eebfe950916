//! Exempts traffic between containers and their resolver from the host's NAT.
//!
//! The exemption is needed only while bridged frames traverse the host's packet filter. The documentation of
//! [`untracked`] gives the reason.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use weft_rules::tables::resolver::{UNTRACKED, untracked};

use super::table::ResolverTable;

/// The nftables table that exempts the resolver's traffic from connection tracking.
#[derive(Debug)]
pub struct Untracked {
    addr: Ipv4Addr,
    table: ResolverTable,
}

impl Untracked {
    /// Prepares the table for a resolver at `addr` that is on no bridge yet. Nothing is written.
    pub fn start(addr: Ipv4Addr) -> Self {
        let consequence = "containers whose addresses this host translates may get no DNS answers";
        Self { addr, table: ResolverTable::new(UNTRACKED, consequence) }
    }

    /// Sets the bridges that the resolver is on. Call this periodically, since bridge filtering may be enabled later.
    pub async fn set(&mut self, bridges: &BTreeSet<String>) {
        let table = if bridged_frames_are_filtered() { untracked(self.addr, bridges) } else { None };
        self.table.sync(table).await;
    }

    /// Waits until another program may have changed the table, so that it should be set again.
    pub async fn disturbed(&mut self) {
        self.table.disturbed().await;
    }
}

/// Returns whether the kernel passes bridged frames through the packet filter.
fn bridged_frames_are_filtered() -> bool {
    let setting = fs::read("/proc/sys/net/bridge/bridge-nf-call-iptables");
    setting.is_ok_and(|value| value.trim_ascii() != b"0")
}
