//! What happens to the frames of containers.

pub(crate) mod fast_datapath;
mod link_layer;
mod macs;
mod traffic;
