//! Back-off for repairs that another program keeps undoing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_wire::Backoff;

/// Recent repairs, and how often each was made.
#[derive(Debug, Default)]
pub(super) struct RepairBackoff {
    mended: BTreeMap<String, Mended>,
}

#[derive(Debug)]
struct Mended {
    times: u32,
    last: Instant,
}

impl RepairBackoff {
    /// How long to wait before the next repair of `thing`; `None` if it may be made now.
    pub(super) fn wait(&self, thing: &str, now: Instant) -> Option<Duration> {
        let mended = self.mended.get(thing)?;
        let wait = (mended.last + pause(mended.times)).saturating_duration_since(now);
        (!wait.is_zero()).then_some(wait)
    }

    /// Notes a repair, successful or not.
    pub(super) fn note(&mut self, thing: &str, now: Instant) {
        self.mended.retain(|_, mended| now < mended.last + pause(mended.times) + FORGOTTEN_AFTER);
        let mended = self.mended.entry(thing.to_owned());
        let mended = mended.or_insert(Mended { times: 0, last: now });
        mended.times = mended.times.saturating_add(1);
        mended.last = now;
    }
}

fn pause(times: u32) -> Duration {
    let beyond = times.saturating_sub(AT_ONCE);
    if beyond == 0 {
        return Duration::ZERO;
    }
    Backoff::doubling(FIRST_PAUSE, MAX_PAUSE).pause_after(beyond - 1)
}

/// Repairs in a row that are made without a delay.
const AT_ONCE: u32 = 8;
/// The delay after the next repair.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
/// The longest delay.
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// How long after its last delay a repair is forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_goes_on_undoing_is_given_way_to_and_forgiven() {
        let (mut repair_backoff, start) = (RepairBackoff::default(), Instant::now());
        for _ in 0..AT_ONCE {
            assert_eq!(repair_backoff.wait("weft", start), None);
            repair_backoff.note("weft", start);
        }
        assert_eq!(repair_backoff.wait("weft", start), None);
        for seconds in [2, 4, 8] {
            repair_backoff.note("weft", start);
            let wait = Some(Duration::from_secs(seconds));
            assert_eq!(repair_backoff.wait("weft", start), wait);
            assert_eq!(repair_backoff.wait("other", start), None);
        }
        for _ in 0..100 {
            repair_backoff.note("weft", start);
        }
        assert_eq!(repair_backoff.wait("weft", start), Some(MAX_PAUSE));
        let later = start + MAX_PAUSE + FORGOTTEN_AFTER;
        repair_backoff.note("other", later);
        repair_backoff.note("weft", later);
        assert_eq!(repair_backoff.wait("weft", later), None);
    }
}
