//! Why a call fails, in words for the person who typed it.

use std::io::Error as IoError;
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use super::{MAX_ANSWER, UNKNOWN_STATUS};
use crate::types::Refusal;

/// Why a call came back without what was asked for.
#[derive(Debug, Error)]
pub enum CallError {
    /// No socket, or nobody behind it.
    #[error("weft is not running (no router answers on {}): start it with `weft launch`", socket.display())]
    NotRunning {
        /// The socket tried.
        socket: PathBuf,
    },
    /// The socket is not ours to open.
    #[error("no permission to open {}: run this as root", socket.display())]
    Permission {
        /// The socket tried.
        socket: PathBuf,
    },
    /// The socket could not be opened for another reason.
    #[error("cannot open {}: {source}", socket.display())]
    Connect {
        /// The socket tried.
        socket: PathBuf,
        /// What the system says.
        source: IoError,
    },
    /// The router did not answer in time.
    #[error("the router on {} does not answer within {limit:?}: look at its log", socket.display())]
    Silent {
        /// The socket tried.
        socket: PathBuf,
        /// How long was waited.
        limit: Duration,
    },
    /// The connection ended before the answer did.
    #[error("the router ended the connection before it answered: is it stopping? ({source})")]
    Broken {
        /// What happened to the connection.
        source: hyper::Error,
    },
    /// The answer is longer than any answer should be.
    #[error("the answer to {path} is longer than {MAX_ANSWER} bytes")]
    TooLong {
        /// The path called.
        path: String,
    },
    /// The answer is not in the form this version expects.
    #[error(
        "the router's answer to {path} cannot be read ({source}): do `weft version` and the router agree?"
    )]
    Unreadable {
        /// The path called.
        path: String,
        /// What is wrong with it.
        source: serde_json::Error,
    },
    /// The router says no.
    #[error("{}", refusal.error)]
    Refused {
        /// HTTP status, 400 or above; 405 where the router does not know the call.
        status: u16,
        /// Why, and what to do.
        refusal: Refusal,
    },
}

impl CallError {
    /// Whether the router says that there is no such thing.
    pub const fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status: 404, .. })
    }

    /// Whether there is no router, or none that answers, so that the same call may succeed later.
    pub const fn is_absence(&self) -> bool {
        matches!(
            self,
            Self::NotRunning { .. } | Self::Silent { .. } | Self::Broken { .. }
        )
    }

    /// Whether the router does not know the call.
    pub const fn is_of_another_release(&self) -> bool {
        matches!(
            self,
            Self::Refused {
                status: UNKNOWN_STATUS,
                ..
            }
        )
    }

    /// Whether the router says that something else stands against it.
    pub const fn is_conflict(&self) -> bool {
        matches!(self, Self::Refused { status: 409, .. })
    }

    /// What to do about it, where the message does not say so itself.
    pub fn hint(&self) -> Option<&str> {
        let Self::Refused { refusal, .. } = self else {
            return None;
        };
        refusal.hint.as_deref()
    }
}
