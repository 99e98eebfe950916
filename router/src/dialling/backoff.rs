//! The back-off between the dials of one destination.

use std::time::Duration;

use rand_core::Rng;
use weft_wire::Backoff;

/// Delays between dials that grow from one second to one minute. Each has a jitter of ±50%, so that peers that lost the
/// same neighbour do not all come back at once.
#[derive(Debug, Clone)]
pub(crate) struct DialBackoff(Backoff);

impl DialBackoff {
    pub(crate) fn new() -> Self {
        Self(Backoff::growing_by_half(FIRST_REDIAL_DELAY, MAX_REDIAL_DELAY))
    }

    /// Returns the delay before the next dial.
    pub(crate) fn wait(&mut self, rng: &mut impl Rng) -> Duration {
        with_jitter(self.0.next_pause(), rng).min(MAX_REDIAL_DELAY)
    }

    /// Returns the delay after a connection ended. A connection that was stable resets the back-off.
    pub(crate) fn wait_after(&mut self, connected_for: Option<Duration>, rng: &mut impl Rng) -> Duration {
        if connected_for.is_some_and(|connected_for| connected_for > CONNECTION_STABLE_AFTER) {
            self.0.reset();
        }
        self.wait(rng)
    }
}

/// Returns a random duration, uniformly distributed between 50% and 150% of `around`.
pub(crate) fn with_jitter(around: Duration, rng: &mut impl Rng) -> Duration {
    // 2^16 steps are fine enough, and the product stays far below the limit of Duration.
    let share = rng.next_u32() >> 16;
    around / 2 + around * share / (1 << 16)
}

/// The mean delay before the first retry of a dial.
const FIRST_REDIAL_DELAY: Duration = Duration::from_secs(1);
/// The longest delay between dials, and so about the longest that a peer which is back waits to be dialled.
const MAX_REDIAL_DELAY: Duration = Duration::from_secs(60);
/// A connection that lasted longer than this resets the back-off.
const CONNECTION_STABLE_AFTER: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    use super::*;

    #[test]
    fn dial_delays_grow_by_half_up_to_a_minute_with_jitter() {
        let mut rng = ChaCha20Rng::seed_from_u64(1);
        let mut backoff = DialBackoff::new();
        let mut middle = 1.0_f64;
        for _ in 0..20 {
            let wait = backoff.wait(&mut rng).as_secs_f64();
            assert!((middle / 2.0..=(middle * 1.5).min(60.0)).contains(&wait), "{wait} around {middle}");
            middle = (middle * 1.5).min(60.0);
        }
    }

    #[test]
    fn a_stable_connection_resets_the_back_off() {
        let mut rng = ChaCha20Rng::seed_from_u64(1);
        let mut backoff = DialBackoff::new();
        for _ in 0..20 {
            backoff.wait_after(Some(Duration::from_secs(59)), &mut rng);
        }
        assert!(backoff.wait(&mut rng) >= Duration::from_secs(30));
        let fresh = backoff.wait_after(Some(Duration::from_secs(61)), &mut rng);
        assert!(fresh <= Duration::from_millis(1500));
    }
}
