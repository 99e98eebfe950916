//! Writes and reads nftables over netlink.
//!
//! A [`TableWriter`] keeps one of weft's tables as a [`weft_rules::nft::Table`] describes it. Every function here
//! blocks, and concerns the network namespace of the calling thread.
//!
//! ```text
//!   writer ─▶ listing ──────────▶ socket      what the kernel holds, read only if another program may have changed it
//!          ─▶ batch ─▶ rule ─▶ message        the difference, as one transaction
//!          ─▶ watch                           the kernel's notifications of other programs' changes
//! ```
//!
//! The numbers of attributes and flags are those of `linux/netfilter/nf_tables.h`, without the prefix `NFTA_` or `NFT_`.

mod batch;
pub(crate) mod conntrack;
mod error;
pub(crate) mod foreign;
mod listing;
mod message;
pub(crate) mod operands;
mod rule;
mod socket;
mod values;
mod watch;
mod writer;

use weft_rules::nft::{Element, TableId};

pub use error::Error;
use socket::Socket;
pub(crate) use watch::{Watch, Watched};
pub use writer::{Batches, Synced, TableWriter, validate};

/// Returns whether the kernel has nftables, and lets this process use it.
pub fn is_available() -> bool {
    Socket::open().and_then(|socket| listing::generation(&socket)).is_ok()
}

/// Returns whether a table exists; false if the kernel cannot be queried.
pub fn exists(table: TableId) -> bool {
    let flags = Socket::open().and_then(|socket| listing::table_flags(&socket, table));
    flags.is_ok_and(|flags| flags.is_some())
}

/// Deletes a table, if it exists.
///
/// # Errors
/// The kernel refused; the table is unchanged.
pub fn delete_table(table: TableId) -> Result<(), Error> {
    TableWriter::new(table).sync(None).map(drop)
}

/// Returns the elements of a named set; empty if there is no such set.
///
/// # Errors
/// The kernel refused to list them.
pub fn elements(table: TableId, set: &str) -> Result<Vec<Element>, Error> {
    if !exists(table) {
        return Ok(Vec::new());
    }
    let listed = Socket::open().and_then(|socket| listing::elements(&socket, table, set));
    listed.map_err(|errno| Error::unreadable(table, errno))
}

#[cfg(test)]
mod tests;
