//! API request errors and their remedies.

use std::error::Error as StdError;
use std::iter;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http_body_util::LengthLimitError;
use hyper_util::client::legacy;
use kube::core::Status;
use thiserror::Error;

/// The maximum size of one response in bytes, which is enough for a list of ten thousand nodes.
pub(crate) const MAX_RESPONSE_SIZE: usize = 256 << 20;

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
    /// Classifies an error of a request to this server.
    pub(crate) fn of(error: kube::Error, server: String) -> Self {
        let causes = || iter::successors(Some::<&(dyn StdError + 'static)>(&error), |&error| error.source());
        let innermost = causes().last().unwrap_or(&error);
        if let kube::Error::Api(status) = &error {
            Self::refused(status)
        } else if let Some(own) = innermost.downcast_ref::<Self>() {
            own.clone()
        } else if innermost.is::<LengthLimitError>() {
            Self::TooLong(MAX_RESPONSE_SIZE >> 20)
        } else if matches!(error, kube::Error::SerdeError(_) | kube::Error::FromUtf8(_)) {
            Self::unreadable(innermost)
        } else if innermost.to_string().contains("UnsupportedSignatureAlgorithm") {
            Self::Algorithm
        } else if causes().any(|cause| cause.downcast_ref().is_some_and(legacy::Error::is_connect)) {
            Self::unreachable(server, innermost)
        } else {
            Self::Broken(innermost.to_string())
        }
    }

    /// Creates the error for a status that the server has sent in place of a response or an event.
    pub(crate) fn refused(status: &Status) -> Self {
        let message =
            if status.message.is_empty() { format!("status {}", status.code) } else { status.message.clone() };
        Self::Refused { status: status.code, message }
    }

    pub(crate) fn unreachable(server: String, why: impl ToString) -> Self {
        Self::Unreachable { server, why: why.to_string() }
    }

    /// Creates the error for a file of the service account that cannot be used.
    pub(crate) fn file(file: &Path, why: impl ToString) -> Self {
        Self::File { file: file.to_owned(), why: why.to_string() }
    }

    /// Creates the error for a message that does not match the API.
    pub(crate) fn unreadable(why: impl ToString) -> Self {
        Self::Unreadable(why.to_string())
    }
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
