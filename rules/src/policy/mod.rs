//! Kubernetes `NetworkPolicy` (networking.k8s.io/v1) for all containers, whatever engine runs them.
//!
//! ```text
//!   policies ─────────────────────────────────────┬──▶ Builder ──▶ the nftables table
//!   containers with their labels and addresses ───┴──▶ Verdicts ──▶ `weft policy test`
//! ```
//!
//! A container that no policy selects may receive and send anything. One that is selected for ingress or egress is
//! isolated in that direction: only traffic allowed by one of its policies passes. Each host filters in the kernel at
//! all ports of its own containers, so both the sender's and the receiver's policies must allow a connection.
//!
//! A `ClusterNetworkPolicy` has ordered rules that accept, deny or pass on. Those of the tier `Admin` are evaluated
//! before the policies of namespaces, and those of `Baseline` after them, for containers that they do not isolate.
//!
//! Nothing here does I/O or reads a clock. Start with [`Policy`], then [`Verdicts`], which defines what policies mean,
//! and [`Builder`].

mod admission;
pub mod closed_links;
mod container;
pub mod denied;
pub(crate) mod field;
mod id;
mod manifest;
mod published_labels;
mod selector;
mod table;
mod verdicts;

pub(crate) use admission::publishable;
pub use admission::{Rejected, admit};
pub use container::{ContainerList, PolicyContainer};
pub use field::{ManifestError, Step};
pub use id::{NameError, PolicyId};
pub(crate) use manifest::CLUSTER_KIND;
pub use manifest::{Direction, KIND, Policy, PolicyProtocol};
pub use published_labels::{NegatedKeys, label_keys};
pub use selector::{Labels, Namespaces, namespace};
pub use table::{Builder, Host, Interface, PUBLISHED_TABLE, PolicyRules, PublishedRules, TABLE};
pub use verdicts::openings::{End, Opening, Relabelled, openings};
pub use verdicts::{Denied, Outside, Packet, Verdict, Verdicts, compile};
