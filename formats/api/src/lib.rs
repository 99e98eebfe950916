//! The API between clients and the router: HTTP/1.1 with JSON bodies on a root-only unix socket.
//!
//! | module | contents |
//! | --- | --- |
//! | [`routes`] | the URL paths, each with its methods, request and response |
//! | [`types`] | requests and responses about peers, addresses, networks, names, passwords and settings |
//! | [`report`] | the large response behind `weft status` and `weft report` |
//! | [`codes`] | the machine-readable codes of reasons and warnings |
//! | [`survey`], [`directory`] | the status and the containers of all hosts |
//! | [`paths`], [`inspection`] | the network paths to a host, and probes of a container |
//! | [`endpoint`], [`restart`] | the records of local containers, and the state restored when they restart |
//! | [`interface`] | the options of a container's interface |
//! | [`policy`], [`docker_ports`] | network policies, and the ports that Docker publishes |
//! | [`gateway`], [`service`] | gateways and services |
//! | [`trust`], [`roster`] | certificates, invitations and the hosts that may connect |
//! | [`project`], [`cni`] | the names of Compose projects, and the settings of CNI attachments |
//! | [`compose`], [`project_faults`] | the placement and the state of Compose services, and what is wrong with them |
//! | [`container_fault`] | the settings inside Docker's containers that cannot be restored |
//! | [`gateway_bridge`] | the faults of Docker's gateway bridge |
//! | [`time`] | the API's Unix times as text |
//! | [`values`] | decoding and cleaning of values that users write |
//!
//! The server is in the root package. The client is the module `client`, behind the feature of that name, so that
//! crates that only need the types open no sockets.
//!
//! Invariant: the API carries only these types; the state machines' own are converted to them by hand at the boundary.
#![forbid(unsafe_code)]

mod cidr;
#[cfg(feature = "client")]
pub mod client;
pub mod cni;
pub mod codes;
pub mod compose;
pub mod container_fault;
pub mod directory;
pub mod discovery;
pub mod docker_ports;
pub mod endpoint;
pub mod gateway;
pub mod gateway_bridge;
pub mod home;
pub mod inspection;
pub mod interface;
pub mod manifest;
pub mod monitoring;
pub mod paths;
pub mod policy;
pub mod project;
pub mod project_faults;
pub mod report;
pub mod restart;
pub mod roster;
pub mod routes;
pub mod service;
pub mod survey;
pub mod time;
pub mod trust;
pub mod types;
pub mod values;

pub use cidr::{Cidr, ParseCidrError};
#[cfg(feature = "client")]
pub use client::{CallError, Called, Client};
pub use report::Report;
pub use types::{ContainerId, ContainerIdError};
