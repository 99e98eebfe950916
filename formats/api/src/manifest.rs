//! Requests and responses about all that admins have set up, as the documents of `weft apply`.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The request `PUT /manifests`: applies documents, all or none. An error that one of them causes begins with its kind
/// and name, as in `service web: `.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ApplyManifests {
    /// The documents.
    pub manifests: Vec<Value>,
    /// True to remove what the documents lack.
    pub prune: bool,
    /// True to change nothing.
    pub dry_run: bool,
}

/// The response to [`ApplyManifests`]: what has changed, or would.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AppliedManifests {
    /// True if there are any `changes`.
    pub changed: bool,
    /// The objects that differ.
    pub changes: Vec<Difference>,
    /// The containers whose incoming traffic no policy restricts any more, each by its first address.
    pub opened_ingress: Vec<IpAddr>,
    /// The same for outgoing traffic.
    pub opened_egress: Vec<IpAddr>,
    /// A sentence for each protection or thing in use that ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<String>,
    /// Sentences about the connections that policies have denied, and allow from then on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub openings: Vec<String>,
    /// Sentences about some of the connections that policies have allowed, and deny from then on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub closings: Vec<String>,
    /// Sentences about documents that have no effect at present.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The change of one object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Difference {
    /// The kind and the name, as in `service web`.
    pub object: String,
    /// The former document; `None` if the object is new.
    pub before: Option<Value>,
    /// The new document; `None` if the object is removed.
    pub after: Option<Value>,
}
