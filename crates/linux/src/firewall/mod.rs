//! The kernel's packet filter.
//!
//! * [`nftables`]: writes and reads weft's own tables.
//! * [`forward`]: lets frames through the tables of other programs.
//! * [`owners_rules`]: finds the rules in those tables that depend on Docker's gateway bridge.
//! * [`gateway_bridge`]: keeps the containers on that bridge apart.

pub mod forward;
pub mod gateway_bridge;
pub mod nftables;
pub mod owners_rules;
