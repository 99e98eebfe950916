//! DNS queries on sockets, for the router's resolver and for Docker's plugin. `weft_dns` decides the answers.
#![forbid(unsafe_code)]

pub mod exchange;
pub mod plugin;
pub mod tcp;

/// The receive buffer of a socket for queries. The kernel doubles it, and it then holds some 2,500 short datagrams.
pub const QUERY_BUFFER_SIZE: usize = 1 << 20;
