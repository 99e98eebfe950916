//! weft's interface to Linux: the bridge, its TAP port, container interfaces, network namespaces, the UDP socket that
//! carries frames, and the firewall.
//!
//! This crate talks to the kernel through netlink ([`Netlink`], asynchronous), files and system calls; only iptables
//! and firewalld need external tools. It knows nothing of peers, sessions or rings: higher layers make the decisions.
//! Each error says what was refused and how to fix it.
//!
//! Each of these modules uses only those below it:
//!
//! * [`reconcile`]: keeps the kernel in the state that the peer desires.
//! * [`resolver_address`]: the address to which containers send DNS queries.
//! * [`container`]: containers' interfaces, routes and namespaces.
//! * [`switch`]: the bridge and its other ports.
//! * [`firewall`]: weft's nftables tables, and its rules in those of other programs.
//! * [`sockets`]: the TAP device and the sockets that carry frames.
//! * [`net`]: namespaces, links, addresses and routes.
//! * [`system`]: files, processes, threads and capabilities.
//!
//! Invariant: this is the only crate with `unsafe`, and in it only the files that say so.
#![deny(unsafe_op_in_unsafe_fn)]

pub mod container;
pub mod firewall;
pub mod net;
pub mod reconcile;
pub mod resolver_address;
pub mod sockets;
pub mod switch;
pub mod system;
#[cfg(test)]
mod testing;

pub use net::netlink::{Netlink, NetlinkError};
pub use system::capability::has_net_admin;
pub use system::uptime::uptime;
