//! Reads the host's clocks.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use weft_peer::Now;

/// Returns the current time on the monotonic, wall and boot clocks.
pub(crate) fn now() -> Now {
    Now {
        instant: Instant::now(),
        unix: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
        uptime: weft_linux::uptime(),
    }
}
