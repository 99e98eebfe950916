//! A client that reads a few kinds of objects from a Kubernetes API server, and keeps them up to date.
//!
//! ```text
//!   service account ──▶ Client ──▶ list, then watch ──▶ Cursor ──▶ Update, Update, …
//! ```
//!
//! [`reflect`] never ends. Errors are reported as [`Update::Fault`] and retried; meanwhile earlier updates remain
//! valid. The logic is in `cursor`, which does no I/O; `connection` sends the requests by kube.
#![forbid(unsafe_code)]

mod account;
mod connection;
mod cursor;
mod error;
mod objects;
mod reflector;
mod update;

pub use account::{Account, AccountError};
pub use connection::Client;
pub use error::ApiError;
pub use kube::core::ObjectList;
pub use objects::{ClusterNetworkPolicy, Metadata, Namespace, NetworkPolicy, Node, Object, Pod, Port, ServiceCidr};
pub use reflector::{WatchTimeouts, reflect};
pub use update::Update;
