//! The locations of MACs, and the IP addresses that are bound to them.

pub mod bindings;
pub mod claims;
pub mod local;
pub mod owners;
pub mod table;
pub mod view;
