//! The descriptors through which frames are sent and received. All calls are synchronous, for plain threads.
//!
//! * [`tap`]: the router's port on the bridge.
//! * [`udp`]: the socket to other peers; [`datagrams`]: many datagrams in one system call.
//! * [`packet`]: whole frames on one link.
//! * [`wait`]: waits for several of these at once.

pub mod backlog;
pub mod datagrams;
pub mod packet;
pub mod ready;
pub mod steering;
pub mod tap;
pub mod udp;
pub mod wait;
