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

/// An invalid name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not a valid name: at most 253 lower-case letters, digits, dots and hyphens")]
pub struct NameError(String);

impl PolicyId {
    /// The id of a policy in a namespace.
    ///
    /// # Errors
    /// The namespace or the name is invalid.
    pub fn new(namespace: &str, name: &str) -> Result<Self, NameError> {
        match [namespace, name].into_iter().find(|text| !is_name(text)) {
            Some(wrong) => Err(NameError(wrong.to_owned())),
            None => Ok(Self { namespace: namespace.to_owned(), name: name.to_owned() }),
        }
    }

    /// The id of a cluster-wide policy: `_cluster/NAME`.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn of_cluster(name: &str) -> Result<Self, NameError> {
        Ok(Self { namespace: CLUSTER.to_owned(), ..Self::new(DEFAULT_NAMESPACE, name)? })
    }

    /// Whether it is a cluster-wide policy's.
    pub fn is_of_cluster(&self) -> bool {
        self.namespace == CLUSTER
    }

    /// Whether this is the id under which release 0.2.0 publishes the selector of a dry run.
    pub fn is_trial(&self) -> bool {
        self.name == TRIAL
    }

    /// Its name in the namespace.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The namespace whose containers it applies to.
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
    let fits = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, b'-' | b'.');
    (1..=MAX_NAME).contains(&text.len())
        && text.bytes().all(fits)
        && !text.starts_with(['-', '.'])
        && !text.ends_with(['-', '.'])
}

/// Stands in the place of a namespace, none of which can have this name.
const CLUSTER: &str = "_cluster";
/// The name of a dry-run policy, which only tests its selector.
const TRIAL: &str = "dry-run";
/// Maximum length of a name, in bytes.
const MAX_NAME: usize = 253;
