//! Keeps the containers on Docker's gateway bridge apart, if weft has created that bridge.
//!
//! Docker would do so itself, but turns on `br_netfilter` for it, after which the frames of all the host's bridges meet
//! Docker's firewall. The tables have no owner, so they outlast the router and the plugin.

use std::io;
use std::sync::Arc;

pub use weft_desired::tables::gateway_bridge::{BRIDGE, subnet};
use weft_desired::tables::gateway_bridge::{SEPARATION, separation};

use super::nftables::{self, TableWriter};
use crate::Netlink;

/// The writers of the tables that keep the containers apart.
#[derive(Debug)]
pub struct Separation([TableWriter; 2]);

impl Separation {
    /// Creates writers that notice the changes of other programs.
    pub fn watching() -> Self {
        Self(SEPARATION.map(TableWriter::watching))
    }

    /// Writes or repairs the tables.
    ///
    /// # Errors
    /// The kernel refuses a table.
    pub fn write(&mut self) -> io::Result<()> {
        for (writer, table) in self.0.iter_mut().zip(separation()) {
            writer.sync(Some(&Arc::new(table))).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Waits until another program may have changed the tables.
    pub async fn disturbed(&mut self) {
        let [bridged, routed] = &mut self.0;
        tokio::select! {
            () = bridged.disturbed() => {}
            () = routed.disturbed() => {}
        }
    }
}

/// Returns whether the host has a gateway bridge that weft has created.
pub async fn is_ours(netlink: &Netlink) -> bool {
    netlink.list_addresses(BRIDGE).await.is_ok_and(|addresses| addresses.iter().any(|cidr| cidr.subnet() == subnet()))
}

/// Writes the tables unless they exist.
///
/// # Errors
/// The kernel refuses a table.
pub fn separate() -> io::Result<()> {
    if SEPARATION.into_iter().all(nftables::exists) {
        return Ok(());
    }
    Separation(SEPARATION.map(TableWriter::new)).write()
}

/// Deletes the tables.
///
/// # Errors
/// The kernel refuses.
pub fn remove_tables() -> io::Result<()> {
    SEPARATION
        .into_iter()
        .filter(|id| nftables::exists(*id))
        .try_for_each(nftables::delete_table)
        .map_err(io::Error::other)
}
