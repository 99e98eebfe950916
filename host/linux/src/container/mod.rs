//! Containers as the kernel sees them, whichever engine runs them.
//!
//! * [`attach`]: creates and removes a container's interface; [`big_tcp`]: lets long packets through it.
//! * [`survey`]: reads containers' interfaces back from the kernel; [`ports`]: the ports that are stale or were moved.
//! * [`docker_ports`]: the ports that Docker creates on its own bridges, and weft adopts.
//! * [`gateway_bridge`]: keeps the containers on Docker's gateway bridge apart.
//! * [`gateway_routes`]: a container's routes through gateways.
//! * [`inside`]: a container's listening sockets and files; [`poller`]: checks that a container answers.

mod arp;
pub mod attach;
pub mod big_tcp;
pub mod docker_ports;
pub mod docker_queries;
pub mod gateway_bridge;
pub mod gateway_routes;
pub mod inside;
pub mod listeners;
pub(crate) mod netns_lookup;
pub mod poller;
pub mod ports;
pub(crate) mod return_routes;
pub mod sandboxes;
pub mod survey;
