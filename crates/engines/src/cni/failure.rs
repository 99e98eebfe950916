//! Why something failed, with the codes of the CNI specification.

use std::fmt::Display;
use std::io;

use serde_json::json;
use thiserror::Error;
use weft_api::CallError;

use crate::attach::AttachError;
use crate::rootless;

/// Why something failed, with the specification's code for it.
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

    /// What could succeed later.
    pub(super) fn later(why: impl Display) -> Self {
        Self::new(11, why)
    }

    /// What is not as `ADD` left it.
    pub(super) fn changed(why: impl Display) -> Self {
        Self::new(100, why)
    }

    /// The same as an answer to `STATUS`.
    pub(super) fn not_ready(self) -> Self {
        Self { code: 50, ..self }
    }

    /// The same on a node of Kubernetes, where nobody launches a router by hand.
    pub(super) fn on_node(self) -> Self {
        let why = "no router runs on this node: see `kubectl get pods -n kube-system -l app=weft -o wide`";
        if self.is_router_missing { Self::new(self.code, why) } else { self }
    }

    /// Anything that went wrong while a container was attached.
    pub(super) fn attaching(why: impl Display) -> Self {
        Self::new(101, why)
    }

    pub(super) fn json(&self, version: &str) -> String {
        let (code, message, details) = (self.code, &self.message, &self.details);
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
        if error.is_absence() && rootless::is_parent() {
            return Self::attaching(rootless::NEEDS_ROOT);
        }
        let mut failure = if error.is_absence() { Self::later(&error) } else { Self::attaching(&error) };
        failure.is_router_missing = matches!(error, CallError::NotRunning { .. });
        failure.details = error.hint().unwrap_or_default().to_owned();
        failure
    }
}
