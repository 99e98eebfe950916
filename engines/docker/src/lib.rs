//! Everything about Docker.
//!
//! There are three ways onto the network: [`driver`] is Docker's network plugin, which [`managed`] has Docker run for a
//! swarm; [`runtime`] attaches a container before its first process runs; [`proxy`] gives that runtime to containers
//! created through it. [`setup`] writes dockerd's configuration, [`watch`] follows Docker's events, and [`adopt`] takes
//! over what Weave Net attached. All of them call dockerd through [`crate::docker_client`].

pub mod absent_plugin;
pub mod adopt;
pub mod driver;
pub mod managed;
pub mod proxy;
pub mod resolver;
pub mod runtime;
pub mod setup;
pub mod watch;
