//! API request errors and their remedies.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use thiserror::Error;

/// The reason why a request to the Kubernetes API server failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ApiError {
    /// A service account file cannot be read, so no request can be made.
    #[error("cannot read {}: {why}; a pod has it unless automountServiceAccountToken is false", file.display())]
    File {
        /// The file of the service account.
        file: PathBuf,
        /// The reason why the file cannot be used.
        why: String,
    },
    /// The server's certificate is signed in a way that cannot be checked.
    #[error(
        "the cluster's authority signs with an algorithm that weft does not have, such as P-521: it has RSA, Ed25519, P-256 and P-384"
    )]
    Algorithm,
    /// No connection to the server can be opened.
    #[error("{server} cannot be reached: {why}; is the API server up, and does kube-proxy run on this node?")]
    Unreachable {
        /// The server's host and port.
        server: String,
        /// The system's error message.
        why: String,
    },
    /// The server returned an error status.
    #[error("the server refuses: {message}{}", remedy(*.status))]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The server's message.
        message: String,
    },
    /// The server is overloaded, and asks for a pause.
    #[error("the server is busy, and asks to wait {} s", .0.as_secs())]
    Busy(Duration),
    /// The connection broke during the request.
    #[error("the connection ended: {0}")]
    Broken(String),
    /// The server is connected but does not respond.
    #[error("no answer within {} s", .0.as_secs())]
    Silent(Duration),
    /// The response exceeds the size limit.
    #[error("an answer is longer than {0} MiB")]
    TooLong(usize),
    /// The response does not match the API.
    #[error("an answer cannot be read: {0}")]
    Unreadable(String),
}

impl ApiError {
    /// Creates the error for a file of the service account that cannot be used.
    pub(crate) fn file(file: &Path, why: impl ToString) -> Self {
        Self::File { file: file.to_owned(), why: why.to_string() }
    }

    /// Creates the error for a message that does not match the API.
    pub(crate) fn unreadable(why: impl ToString) -> Self {
        Self::Unreadable(why.to_string())
    }
}

/// The body of an error response.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Status {
    pub(crate) message: String,
    pub(crate) code: u16,
}

/// Returns advice for the operator on an HTTP status, or an empty text if there is none.
const fn remedy(status: u16) -> &'static str {
    match status {
        401 => "; the service account's token is not valid: was the account deleted?",
        403 => {
            "; give the service account the verbs get, list and watch for nodes, pods, namespaces and networkpolicies, and the other rights of the manifest's ClusterRole"
        }
        _ => "",
    }
}
