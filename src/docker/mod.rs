//! The two processes that Docker talks to: the network plugin, and the proxy for Docker's API.

pub mod compose;
pub mod discovery;
mod names;
pub mod plugin;
mod plugin_server;
pub mod proxy;
pub mod sockets;
