//! Probes of one path to a peer: its liveness, delay and loss, its MTU and its lanes.
//!
//! The limit after which UDP counts as blocked is in [`liveness`].

pub(crate) mod lanes;
pub(crate) mod liveness;
pub(crate) mod loss;
pub(crate) mod path_mtu;
pub(crate) mod quality;
