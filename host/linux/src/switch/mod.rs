//! The links that weft creates on the host, which together are the switch for its containers.
//!
//! * [`bridge`], [`fdb`]: the bridge that all local containers are plugged into, and its entries for remote MACs.
//! * [`vxlan`]: the port for kernel-to-kernel forwarding; [`bridge_link`]: the port to another bridge of the host.
//! * [`docker_bridges`]: the bridges of Docker that stand in for weft's own.
//! * [`ownership`]: which links are weft's; [`overlap`]: host routes that conflict with weft's addresses.

pub mod bridge;
pub mod bridge_link;
pub mod docker_bridges;
pub mod fdb;
pub mod overlap;
pub mod ownership;
pub mod vxlan;
