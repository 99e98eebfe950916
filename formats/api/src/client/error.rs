//! Errors of API calls, worded for the user.

use std::io::Error as IoError;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

use super::MAX_RESPONSE_BYTES;
use crate::routes::failure_beside;
use crate::types::Refusal;

/// The error of a failed API call.
#[derive(Debug, Error)]
pub enum CallError {
    /// The socket does not exist, or nothing listens on it.
    #[error("weft is not running (no router answers on {}): {}", socket.display(), remedy_for_absence(socket))]
    NotRunning {
        /// The socket tried.
        socket: PathBuf,
    },
    /// The caller has no permission to open the socket.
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
        /// The OS error.
        source: IoError,
    },
    /// The router did not answer in time.
    #[error("the router on {} does not answer within {limit:?}: look at its log, with `journalctl -u weft` or in /var/lib/weft/weft.log", socket.display())]
    Silent {
        /// The socket tried.
        socket: PathBuf,
        /// The timeout that expired.
        limit: Duration,
    },
    /// The connection closed before the response was complete.
    #[error("the router ended the connection before it answered: is it stopping? ({source})")]
    Broken {
        /// The connection error.
        source: weft_http::HttpError,
    },
    /// The response exceeds the size limit.
    #[error("the answer to {path} is longer than {MAX_RESPONSE_BYTES} bytes")]
    TooLong {
        /// The path called.
        path: String,
    },
    /// The response does not have the form that this version expects.
    #[error("the router's answer to {path} cannot be read ({source}): do `weft version` and the router agree?")]
    Unreadable {
        /// The path called.
        path: String,
        /// The parse error.
        source: serde_json::Error,
    },
    /// The router refused the request.
    #[error("{}", refusal.error)]
    Refused {
        /// The HTTP status, 400 or above; 405 if the router does not know the call.
        status: u16,
        /// The router's error message and hint.
        refusal: Refusal,
    },
}

fn remedy_for_absence(socket: &Path) -> String {
    match std::fs::read_to_string(failure_beside(socket)) {
        Ok(cause) => format!("its service has failed: {cause}. Mend that, and run `systemctl restart weft`"),
        Err(_) => "start it with `weft launch`, or with `systemctl start weft` if it is a service".to_owned(),
    }
}

impl CallError {
    /// Returns whether the router reported that the resource does not exist.
    pub const fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status: 404, .. })
    }

    /// Returns whether the router is down or unresponsive, so that a retry may succeed.
    pub const fn is_absence(&self) -> bool {
        matches!(self, Self::NotRunning { .. } | Self::Silent { .. } | Self::Broken { .. })
    }

    /// Returns whether the router reported a conflict (status 409).
    pub const fn is_conflict(&self) -> bool {
        matches!(self, Self::Refused { status: 409, .. })
    }

    /// Returns the fix that the router suggests, if it sent one apart from the message.
    pub fn hint(&self) -> Option<&str> {
        let Self::Refused { refusal, .. } = self else {
            return None;
        };
        refusal.hint.as_deref()
    }
}
