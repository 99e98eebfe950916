//! Everything about Docker.
//!
//! There are three ways onto the network: [`driver`] is Docker's network plugin, which [`managed`] has Docker run for a
//! swarm; [`runtime`] attaches a container before its first process runs; [`proxy`] gives that runtime to containers
//! created through it. [`setup`] writes dockerd's configuration, [`watch`] follows Docker's events, and [`adopt`] takes
//! over what Weave Net attached. All of them call dockerd through [`weft_attach::docker_client`].
//!
//! Docker talks to two processes, [`plugin`] and [`proxy_process`], whose [`sockets`] the router keeps. The plugin also
//! passes on the containers' DNS queries (`names`), and serves [`discovery`] and the [`compose_folder`], at
//! which Compose announces its `jobs`.
#![forbid(unsafe_code)]

pub mod absent_plugin;
pub mod adopt;
pub mod compose_folder;
pub mod discovery;
pub mod driver;
mod driver_name;
mod files;
mod jobs;
pub mod managed;
mod names;
pub mod plugin;
mod plugin_server;
pub mod proxy;
pub mod proxy_process;
pub mod resolver;
pub mod runtime;
pub mod setup;
pub mod sockets;
pub mod watch;

pub use jobs::JOBS_FILE;
