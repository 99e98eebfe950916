//! The error type of commands and queries.

/// The error of a failed request, with advice on what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The class of the failure.
    pub kind: FailureKind,
    /// The message that says what went wrong.
    pub error: String,
    /// Advice on how to fix the problem.
    pub hint: Option<String>,
}

/// The classes of failures, which callers treat differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The request itself is wrong.
    Bad,
    /// The named object does not exist, or the feature is switched off.
    Missing,
    /// The request conflicts with the present state.
    Taken,
    /// The request is valid but cannot be served now.
    Unavailable,
    /// The time that the caller has allowed is over.
    TimedOut,
}

impl Failure {
    fn new(kind: FailureKind, error: impl ToString) -> Self {
        Self { kind, error: error.to_string(), hint: None }
    }

    /// Creates the failure of an invalid request.
    pub fn bad(error: impl ToString) -> Self {
        Self::new(FailureKind::Bad, error)
    }

    /// Creates the failure of a request for a missing object or a feature that is switched off.
    pub fn missing(error: impl ToString) -> Self {
        Self::new(FailureKind::Missing, error)
    }

    /// Creates the failure of a request that conflicts with the present state.
    pub fn taken(error: impl ToString) -> Self {
        Self::new(FailureKind::Taken, error)
    }

    /// Creates the failure of a valid request that cannot be served now.
    pub fn unavailable(error: impl ToString) -> Self {
        Self::new(FailureKind::Unavailable, error)
    }

    /// Creates the failure of a request whose time limit has passed.
    pub(crate) fn timed_out(error: impl ToString) -> Self {
        Self::new(FailureKind::TimedOut, error)
    }

    /// Prefixes the message with the step of a longer command that has failed.
    #[must_use]
    pub fn during(mut self, step: impl std::fmt::Display) -> Self {
        self.error = format!("{step}: {}", self.error);
        self
    }

    /// Adds advice on how to fix the problem.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}
