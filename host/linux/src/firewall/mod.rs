//! The kernel's packet filter.
//!
//! * [`nftables`]: writes and reads weft's own tables.
//! * [`forward`]: lets frames through the tables of other programs.
//! * [`owners_rules`]: finds the rules in those tables that depend on Docker's gateway bridge.

pub mod forward;
pub mod nftables;
pub mod owners_rules;
