//! The time since this host booted.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// Returns the time since the host booted, including time spent suspended (`CLOCK_BOOTTIME`, which nobody can set).
///
/// The result is zero if the kernel has no such clock, which Linux has had since 2.6.39.
pub fn uptime() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptime_is_positive_and_never_decreases() {
        let first = uptime();
        assert!(first > Duration::ZERO);
        assert!(uptime() >= first);
    }
}
