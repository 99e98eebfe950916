//! Which MAC is behind which peer, and which of them have which addresses.

pub mod bindings;
pub mod claims;
pub mod local;
pub mod owners;
pub mod table;
pub mod view;
