//! UDP probes: peer liveness and path MTU discovery.

pub(crate) mod liveness;
pub(crate) mod path_mtu;
