//! What happens to the frames of containers.

pub(crate) mod fast_datapath;
pub(crate) mod fast_networks;
pub(crate) mod floods;
mod link_layer;
mod macs;
pub(crate) mod traffic;
mod workers;
