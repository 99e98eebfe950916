//! weft's interface to Linux: the bridge, its TAP port, container interfaces, network namespaces, the UDP socket that
//! carries frames, and the firewall.
//!
//! It talks to the kernel through netlink ([`Netlink`], asynchronous), files and system calls; only filters written
//! with iptables need a tool. This crate knows nothing of peers, sessions or rings: higher layers make the decisions. Each error
//! says what was refused and how to fix it.
//!
//! * [`reconcile`]: keeps the kernel as the peer desires, by means of the modules below.
//! * [`bridge`], [`fdb`]: the switch all local containers are plugged into, and what it knows of
//!   remote MACs.
//! * [`tap`], [`udp`], [`wait`]: where frames come from and go to; synchronous, for plain threads.
//! * [`vxlan`]: kernel-to-kernel forwarding; [`packet`]: packet sockets.
//! * [`attach`]: a container's interface; [`survey`]: what is behind containers' ports; [`ports`]: those that
//!   are stale or were moved.
//! * [`resolver_address`]: where containers send DNS queries.
//! * [`netns`]: doing things in another network namespace.
//! * [`bridge_link`]: another bridge of the host on the same Ethernet.
//! * [`nftables`]: writes and reads weft's tables.
//! * [`forward`]: lets frames through the host's packet filter.
//! * [`overlap`]: host routes that conflict with weft's addresses.
//! * [`ownership`]: which links are weft's.
//! * [`gateway_routes`]: a container's routes through gateways.
//! * [`inside`]: what a container listens at, and its files; [`poller`]: whether it answers.
//! * [`sandbox`]: processes in namespaces of their own, for `weft lab`.
//! * [`busy_resources`]: waits for what an exiting router still holds.
//! * [`descriptors`]: passes open files to a successor; [`interrupt`]: wakes a thread that waits in a system call.
//! * [`allocator`]: keeps the memory of idle threads small.
//! * [`executor`]: a thread's tokio runtime; [`files`]: deleting, replacing and locking files; [`process`]: `/proc`.
//!
//! Invariant: this is the only crate with `unsafe`, and in it only the files that say so.
#![deny(unsafe_op_in_unsafe_fn)]

mod addresses;
pub mod allocator;
mod arp;
pub mod attach;
mod bandwidth;
pub mod big_tcp;
pub mod bridge;
pub mod bridge_link;
pub mod busy_resources;
pub mod capability;
pub mod datagrams;
pub mod descriptors;
pub mod executor;
pub mod fdb;
pub mod files;
pub mod forward;
pub mod gateway_routes;
pub mod host_lookup;
pub mod inside;
pub mod interrupt;
mod link_local;
mod links;
pub mod mounts;
mod netlink;
pub mod netns;
mod netns_lookup;
pub mod nftables;
mod notices;
pub mod overlap;
pub mod ownership;
pub mod packet;
pub mod poller;
pub mod ports;
pub mod priority;
pub mod process;
pub mod reconcile;
pub mod resolver_address;
mod routing_rules;
pub mod sandbox;
pub mod survey;
pub mod tap;
#[cfg(test)]
mod testing;
pub mod udp;
mod uptime;
pub mod vxlan;
pub mod wait;

pub use capability::has_net_admin;
pub use netlink::{Netlink, NetlinkError};
pub use uptime::uptime;
