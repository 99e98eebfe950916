//! The errors of the CNI plugin, with the codes of the CNI specification.

use std::fmt::Display;
use std::io;

use serde_json::json;
use thiserror::Error;
use weft_api::CallError;
use weft_attach::AttachError;

use crate::rootless;

/// An error of the CNI plugin, with its code from the specification.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{message}")]
pub(super) struct Failure {
    code: u32,
    message: String,
    details: String,
    is_router_missing: bool,
}

impl Failure {
    fn new(code: u32, message: impl Display) -> Self {
        Self { code, message: format!("weft: {message}"), details: String::new(), is_router_missing: false }
    }

    pub(super) fn version(version: &str) -> Self {
        Self::new(1, format!("version {version:?} of the specification is not supported"))
    }

    pub(super) fn variable(name: &str, why: impl Display) -> Self {
        Self::new(4, format!("{name} {why}"))
    }

    pub(super) fn io(error: &io::Error) -> Self {
        Self::new(5, error)
    }

    pub(super) fn config(why: impl Display) -> Self {
        Self::new(7, why)
    }

    /// Creates an error that tells the engine to try again later.
    pub(super) fn later(why: impl Display) -> Self {
        Self::new(11, why)
    }

    /// Creates the error of a `CHECK` that finds the attachment changed since `ADD`.
    pub(super) fn changed(why: impl Display) -> Self {
        Self::new(100, why)
    }

    /// Gives the error the code by which `STATUS` reports that the plugin is not available.
    pub(super) fn not_ready(self) -> Self {
        Self { code: 50, ..self }
    }

    /// Rewords the error about a missing router for a Kubernetes node, where nobody launches a router by hand.
    pub(super) fn on_node(self) -> Self {
        let why = "no router runs on this node: see `kubectl get pods -n kube-system -l app=weft -o wide`";
        if self.is_router_missing { Self::new(self.code, why) } else { self }
    }

    /// Creates the error for any other failure while attaching a container.
    pub(super) fn attaching(why: impl Display) -> Self {
        Self::new(101, why)
    }

    pub(super) fn json(&self, version: &str) -> String {
        let Self { code, message, details, .. } = self;
        json!({ "cniVersion": version, "code": code, "msg": message, "details": details }).to_string()
    }
}

impl From<AttachError> for Failure {
    fn from(error: AttachError) -> Self {
        if let AttachError::Call(error) = error {
            error.into()
        } else if matches!(error, AttachError::NoAddressYet(_)) {
            Self::later(error)
        } else {
            Self::attaching(error)
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        if error.is_absence() && rootless::is_started_by_rootless_podman() {
            return Self::attaching(rootless::NEEDS_ROOT);
        }
        let mut failure = if error.is_absence() { Self::later(&error) } else { Self::attaching(&error) };
        failure.is_router_missing = matches!(error, CallError::NotRunning { .. });
        failure.details = error.hint().unwrap_or_default().to_owned();
        failure
    }
}
