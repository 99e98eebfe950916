//! Back-off for repairs that another program keeps undoing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_wire::Backoff;

/// Recent repairs, and how often each was made.
#[derive(Debug, Default)]
pub(super) struct RepairBackoff {
    repairs: BTreeMap<String, RepairHistory>,
}

#[derive(Debug)]
struct RepairHistory {
    count: u32,
    last: Instant,
}

impl RepairBackoff {
    /// Returns the time until the repair called `name` may be made again; `None` if it may be made now.
    pub(super) fn wait(&self, name: &str, now: Instant) -> Option<Duration> {
        let history = self.repairs.get(name)?;
        let wait = (history.last + delay_after(history.count)).saturating_duration_since(now);
        if wait.is_zero() { None } else { Some(wait) }
    }

    /// Records a repair, successful or not.
    pub(super) fn record(&mut self, name: &str, now: Instant) {
        self.repairs.retain(|_, history| now < history.last + delay_after(history.count) + REPAIR_HISTORY_LIFETIME);
        let history = self.repairs.entry(name.to_owned()).or_insert(RepairHistory { count: 0, last: now });
        history.count = history.count.saturating_add(1);
        history.last = now;
    }
}

fn delay_after(count: u32) -> Duration {
    let delayed_repairs = count.saturating_sub(IMMEDIATE_REPAIRS);
    if delayed_repairs == 0 {
        return Duration::ZERO;
    }
    Backoff::doubling(FIRST_REPAIR_DELAY, MAX_REPAIR_DELAY).pause_after(delayed_repairs - 1)
}

/// The number of consecutive repairs that are not followed by a delay.
const IMMEDIATE_REPAIRS: u32 = 8;
/// The first delay between repairs. It doubles with each further repair.
const FIRST_REPAIR_DELAY: Duration = Duration::from_secs(2);
/// The longest delay between two repairs of the same thing.
const MAX_REPAIR_DELAY: Duration = Duration::from_mins(5);
/// The time after the end of its last delay at which a repair is forgotten.
const REPAIR_HISTORY_LIFETIME: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_repairs_are_delayed_until_a_quiet_period_resets_the_count() {
        let mut repair_backoff = RepairBackoff::default();
        let start = Instant::now();
        for _ in 0..IMMEDIATE_REPAIRS {
            assert_eq!(repair_backoff.wait("weft", start), None);
            repair_backoff.record("weft", start);
        }
        assert_eq!(repair_backoff.wait("weft", start), None);
        for seconds in [2, 4, 8] {
            repair_backoff.record("weft", start);
            let wait = Some(Duration::from_secs(seconds));
            assert_eq!(repair_backoff.wait("weft", start), wait);
            assert_eq!(repair_backoff.wait("other", start), None);
        }
        for _ in 0..100 {
            repair_backoff.record("weft", start);
        }
        assert_eq!(repair_backoff.wait("weft", start), Some(MAX_REPAIR_DELAY));
        let later = start + MAX_REPAIR_DELAY + REPAIR_HISTORY_LIFETIME;
        repair_backoff.record("other", later);
        repair_backoff.record("weft", later);
        assert_eq!(repair_backoff.wait("weft", later), None);
    }
}
