//! The small nftables tables, each a function of a few inputs. Policies, services and gateways have their own modules.

pub mod docker_bridges;
pub mod docker_queries;
pub mod engine_bridges;
pub mod expose;
pub mod fence;
pub mod floods;
pub mod forwarding_guard;
pub mod gate;
pub mod gateway_bridge;
pub mod host_ports;
pub mod interlock;
pub mod resolver;
pub mod router_advertisements;
pub(crate) mod stray_resets;
pub mod vxlan_guard;
