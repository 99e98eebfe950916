//! Why an API server does not tell what is asked, and what to do about it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use thiserror::Error;

/// What went wrong with a request.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ApiError {
    /// Without the file nobody can be asked.
    #[error("cannot read {}: {why}; a pod has it unless automountServiceAccountToken is false", file.display())]
    File {
        /// The file of the service account.
        file: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// There is no connection.
    #[error(
        "{server} cannot be reached: {why}; is the API server up, and does kube-proxy run on this node?"
    )]
    Unreachable {
        /// The server, with its port.
        server: String,
        /// What the system says.
        why: String,
    },
    /// The server answers something else.
    #[error("the server refuses: {message}{}", remedy(*.status))]
    Refused {
        /// The HTTP status.
        status: u16,
        /// What the server says.
        message: String,
    },
    /// The connection ended in between.
    #[error("the connection ended: {0}")]
    Broken(String),
    /// It is there, but nothing comes.
    #[error("no answer within {} s", .0.as_secs())]
    Silent(Duration),
    /// More than there is room for.
    #[error("an answer is longer than {0} MiB")]
    TooLong(usize),
    /// It is not what the API promises.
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

/// What a server says where something is wrong.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Status {
    pub(crate) message: String,
    pub(crate) code: u16,
}

/// What an operator can do where the status says it.
const fn remedy(status: u16) -> &'static str {
    match status {
        401 => "; the service account's token is not valid: was the account deleted?",
        403 => {
            "; give the service account the verbs get, list and watch for nodes, pods, namespaces and networkpolicies"
        }
        _ => "",
    }
}
