//! Names of policies.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use crate::policy::selector::DEFAULT_NAMESPACE;

/// A policy's id: `NAMESPACE/NAME`. Both parts are DNS labels or names of at most 253 bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PolicyId {
    namespace: String,
    name: String,
}

/// The error for an invalid name of a policy or namespace.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not a valid name: at most 253 lower-case letters, digits, dots and hyphens")]
pub struct NameError(String);

impl PolicyId {
    /// Creates the id of a policy in a namespace.
    ///
    /// # Errors
    /// The namespace or the name is invalid.
    pub fn new(namespace: &str, name: &str) -> Result<Self, NameError> {
        match [namespace, name].into_iter().find(|text| !is_name(text)) {
            Some(wrong) => Err(NameError(wrong.to_owned())),
            None => Ok(Self { namespace: namespace.to_owned(), name: name.to_owned() }),
        }
    }

    /// Creates the id of a cluster-wide policy: `_cluster/NAME`.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn of_cluster(name: &str) -> Result<Self, NameError> {
        Ok(Self { namespace: CLUSTER.to_owned(), ..Self::new(DEFAULT_NAMESPACE, name)? })
    }

    /// Returns whether this is the id of a cluster-wide policy.
    pub fn is_of_cluster(&self) -> bool {
        self.namespace == CLUSTER
    }

    /// Returns the policy's name within its namespace.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the namespace whose containers the policy applies to.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }
}

/// Parses `NAMESPACE/NAME`, or a bare name in the namespace `default`.
impl FromStr for PolicyId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('/').unwrap_or((DEFAULT_NAMESPACE, text)) {
            (CLUSTER, name) => Self::of_cluster(name),
            (namespace, name) => Self::new(namespace, name),
        }
    }
}

impl fmt::Display for PolicyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

fn is_name(text: &str) -> bool {
    (1..=MAX_NAME).contains(&text.len())
        && text.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, b'-' | b'.'))
        && !text.starts_with(['-', '.'])
        && !text.ends_with(['-', '.'])
}

/// The namespace part of a cluster-wide policy's id. No real namespace can have this name.
const CLUSTER: &str = "_cluster";
/// The maximum length in bytes of the name of a policy or namespace, as for objects in Kubernetes.
const MAX_NAME: usize = 253;
