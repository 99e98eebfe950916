//! The conventions by which a router recognises that it takes the place of Weave Net.

/// The name of Weave Net's bridge, and of weft's on a host where weft stands in for Weave Net.
pub const BRIDGE: &str = "weave";
/// The distance of weft's port from Weave Net's on the first host of a migration, where both routers run.
pub const FIRST_HOST_PORT_OFFSET: u16 = 10;
