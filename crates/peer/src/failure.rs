//! Why a command or query fails.

/// Why a request failed, with advice on what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// Whose fault it is.
    pub kind: FailureKind,
    /// What went wrong.
    pub error: String,
    /// What to do about it.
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

    /// See [`FailureKind::Bad`].
    pub fn bad(error: impl ToString) -> Self {
        Self::new(FailureKind::Bad, error)
    }

    /// See [`FailureKind::Missing`].
    pub fn missing(error: impl ToString) -> Self {
        Self::new(FailureKind::Missing, error)
    }

    /// See [`FailureKind::Taken`].
    pub fn taken(error: impl ToString) -> Self {
        Self::new(FailureKind::Taken, error)
    }

    /// See [`FailureKind::Unavailable`].
    pub fn unavailable(error: impl ToString) -> Self {
        Self::new(FailureKind::Unavailable, error)
    }

    /// See [`FailureKind::TimedOut`].
    pub(crate) fn timed_out(error: impl ToString) -> Self {
        Self::new(FailureKind::TimedOut, error)
    }

    /// Says which step of a longer command has failed.
    #[must_use]
    pub(crate) fn during(mut self, step: impl std::fmt::Display) -> Self {
        self.error = format!("{step}: {}", self.error);
        self
    }

    /// Adds advice.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}
