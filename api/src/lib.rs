//! The API between clients and the router: HTTP/1.1 with JSON bodies on a root-only unix socket.
//!
//! [`types`] has the requests and responses, [`report`] the large response behind `weft status` and `weft report`,
//! [`endpoint`] the records of local containers,
//! [`codes`] the codes of reasons and warnings,
//! [`survey`] the status of all hosts, [`directory`] their containers, [`inspection`] what a host sees of one,
//! [`policy`] network policies, [`gateway`] gateways, [`service`] services, [`trust`] certificates and invitations,
//! [`bypass`] the ways round policies, [`project`] the names of Compose projects, [`restart`] the state restored to
//! restarted containers, [`cni`] what the CNI plugin reports, and [`routes`] the paths. The server is in the root package.
//! The client is `client`, behind the feature of that name, so that crates that only need the types open no sockets.
//!
//! Invariant: the API carries only these types; the state machines' own are converted to them by hand at the boundary.
#![forbid(unsafe_code)]

pub mod bypass;
mod cidr;
#[cfg(feature = "client")]
pub mod client;
pub mod cni;
pub mod codes;
pub mod directory;
pub mod endpoint;
pub mod gateway;
pub mod inspection;
pub mod paths;
pub mod policy;
pub mod project;
pub mod report;
pub mod restart;
pub mod roster;
pub mod routes;
pub mod service;
pub mod survey;
pub mod trust;
pub mod types;
pub mod values;

pub use cidr::{Cidr, ParseCidrError};
#[cfg(feature = "client")]
pub use client::{CallError, Called, Client};
pub use report::Report;
pub use types::{ContainerId, ContainerIdError};
