//! The only clock read that tests need: a base instant.

use std::time::Instant;

/// An arbitrary instant.
#[expect(clippy::disallowed_methods, reason = "an Instant cannot be made any other way")]
pub(crate) fn start() -> Instant {
    Instant::now()
}
