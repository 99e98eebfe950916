//! Which MAC is behind which peer, and which of them have which addresses.

pub mod bindings;
pub mod local;
pub mod table;
pub mod view;
