//! Kubernetes `NetworkPolicy` (networking.k8s.io/v1) for all containers, whatever engine runs them.
//!
//! ```text
//!   manifest ──▶ SharedSet: what all peers agree on ──┐
//!                                                     ├──▶ compile ──▶ Verdicts ──▶ nftables script
//!   containers with their labels and addresses ───────┘                   └──────▶ `weft policy test`
//! ```
//!
//! A container that no policy selects may receive and send anything. One that is selected for ingress or egress is
//! isolated in that direction: only traffic allowed by one of its policies passes. Each host filters in the kernel at
//! its own containers' ports, so both the sender's and the receiver's policies must allow a connection.
//!
//! Nothing here does I/O or reads a clock. Start with [`Policy`], then [`compile`].

mod admission;
mod compile;
pub mod denied;
mod field;
mod id;
mod manifest;
pub mod script;
mod selector;
mod shared;
mod table;

pub use admission::{Rejected, admit};
pub use compile::{Container, Denied, Isolation, Namespaces, Packet, Verdict, Verdicts, compile};
pub use field::{ManifestError, Step};
pub use id::{NameError, PolicyId};
pub use manifest::{Direction, KIND, Policy, Protocol};
pub use script::{LIST_COMMAND, Parts, script};
pub use selector::{Labels, namespace};
pub use shared::{NegatedKeys, label_keys};
pub use table::{Builder, TABLE};
