//! The interfaces that container engines use, without the engines themselves.

mod cni;
mod docker_sockets;
mod kubernetes;
