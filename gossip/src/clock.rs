//! The only clock read that tests need: a base instant.

use std::time::Instant;

/// Returns an arbitrary instant, at which a test's virtual time starts.
#[expect(clippy::disallowed_methods, reason = "an Instant cannot be made any other way")]
pub(crate) fn start() -> Instant {
    Instant::now()
}
