//! The only clock read that tests need: a base instant.

use std::time::Instant;

/// Returns an arbitrary instant, from which a test counts its virtual time.
#[expect(clippy::disallowed_methods, reason = "an Instant cannot be made any other way")]
pub(crate) fn start() -> Instant {
    Instant::now()
}
