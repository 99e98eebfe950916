//! The host's services to the router: the time, randomness, the machine's identity, sockets and containers.

pub(crate) mod backends;
pub(crate) mod clock;
pub(crate) mod inspection;
pub(crate) mod machine_identity;
pub(crate) mod random;
pub(crate) mod socket;
pub(crate) mod traffic;
