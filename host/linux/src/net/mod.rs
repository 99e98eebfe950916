//! Network namespaces, and the links, addresses, routes and routing rules in them.
//!
//! [`netns`] opens namespaces and runs code in them. `netlink` is the socket to the kernel's tables, and the other
//! files add the requests of one subject each to [`Netlink`](crate::Netlink). `notices` reports when those tables
//! change.

pub(crate) mod addresses;
mod bandwidth;
pub(crate) mod ipv4_switches;
pub(crate) mod link_cache;
pub(crate) mod link_local;
pub(crate) mod links;
pub(crate) mod message;
pub(crate) mod netlink;
pub mod netns;
pub(crate) mod notices;
pub mod resolv_conf;
pub(crate) mod routing_rules;
pub(crate) mod sock_diag;
