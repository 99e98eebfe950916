//! The kernel's packet filter.
//!
//! * [`nftables`]: writes and reads weft's own tables.
//! * [`forward`]: lets frames through the tables of other programs.

pub mod forward;
pub mod gateway_bridge;
pub mod nftables;
