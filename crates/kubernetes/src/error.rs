//! API request errors and their remedies.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use thiserror::Error;

/// What went wrong with a request.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ApiError {
    /// A service account file cannot be read, so no request can be made.
    #[error("cannot read {}: {why}; a pod has it unless automountServiceAccountToken is false", file.display())]
    File {
        /// The file of the service account.
        file: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The server's certificate is signed in a way that cannot be checked.
    #[error(
        "the cluster's authority signs with an algorithm that weft does not have, such as P-521: it has RSA, Ed25519, P-256 and P-384"
    )]
    Algorithm,
    /// There is no connection.
    #[error("{server} cannot be reached: {why}; is the API server up, and does kube-proxy run on this node?")]
    Unreachable {
        /// The server, with its port.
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
    /// A file of the service account cannot be used.
    pub(crate) fn file(file: &Path, why: impl ToString) -> Self {
        let (file, why) = (file.to_owned(), why.to_string());
        Self::File { file, why }
    }
}

/// The body of an error response.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Status {
    pub(crate) message: String,
    pub(crate) code: u16,
}

/// Advice for the operator, if the status suggests any.
const fn remedy(status: u16) -> &'static str {
    match status {
        401 => "; the service account's token is not valid: was the account deleted?",
        403 => {
            "; give the service account the verbs get, list and watch for nodes, pods, namespaces and networkpolicies, and the other rights of the manifest's ClusterRole"
        }
        _ => "",
    }
}
