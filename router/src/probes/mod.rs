//! What probes show about one path to a peer: whether it works, how well, its MTU and its lanes.

pub(crate) mod lanes;
pub(crate) mod liveness;
pub(crate) mod loss;
pub(crate) mod path_mtu;
pub(crate) mod quality;
