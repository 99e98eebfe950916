//! Exempts traffic between containers and their resolver from the host's NAT.
//!
//! That is needed only while bridged frames traverse the host's packet filter; [`untracked`] says why.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use weft_desired::tables::resolver::{UNTRACKED, untracked};

use super::table::ResolverTable;

/// The table that exempts the resolver's traffic.
#[derive(Debug)]
pub struct Untracked {
    addr: Ipv4Addr,
    table: ResolverTable,
}

impl Untracked {
    /// Begins, for a resolver with this address that is at no bridge yet.
    pub fn start(addr: Ipv4Addr) -> Self {
        let harm = "containers whose addresses this host translates may get no DNS answers";
        Self { addr, table: ResolverTable::new(UNTRACKED, harm) }
    }

    /// Sets the bridges that the resolver is on. Call this periodically, since bridge filtering may be enabled later.
    pub async fn set(&mut self, bridges: &BTreeSet<String>) {
        self.table.sync(untracked(self.addr, bridges).filter(|_| is_filtered())).await;
    }

    /// Waits until another program may have changed the table, so that it should be set again.
    pub async fn disturbed(&mut self) {
        self.table.disturbed().await;
    }
}

/// Whether the kernel shows bridged frames to the packet filter.
fn is_filtered() -> bool {
    let setting = fs::read("/proc/sys/net/bridge/bridge-nf-call-iptables");
    setting.is_ok_and(|value| value.trim_ascii() != b"0")
}
