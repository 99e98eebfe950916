//! Run numbers, which distinguish the runs of a peer and grow with each start regardless of the clock.
//!
//! A number consists of the start time in seconds and 16 random bits. Of two hosts with the same disk, the one that
//! started first wins, so a slow clock must not make a copy look older: no run starts before those recorded in its
//! state.

use std::time::{SystemTime, UNIX_EPOCH};

/// The wall-clock time in Unix seconds.
pub(crate) fn unix_seconds() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| d.as_secs())
}

/// The number of a run that starts now. It is greater than `before`, grows with the start time, and differs from that
/// of a clone of this host that starts in the same second.
///
/// A number that no clock could have produced was forged by a member, and would leave no room above it.
pub(crate) fn number(now: u64, random: u64, before: u64) -> u64 {
    let before = (before <= latest(now)).then_some(before >> SHIFT);
    let started = before.map_or(now, |before| now.max(before + 1));
    (started << SHIFT) | (random & ((1 << SHIFT) - 1))
}

/// The best estimate of when a run with this number started, in Unix seconds.
pub(crate) fn started(number: u64) -> u64 {
    number >> SHIFT
}

/// The highest valid run number at this time. It grows faster than runs start, so there is always room above an
/// accepted number.
pub(crate) fn latest(now: u64) -> u64 {
    horizon(now) << SHIFT
}

/// The latest timestamp accepted from a peer, in Unix seconds, allowing for wrong clocks. A later one was forged by a
/// member: nothing could supersede it.
pub(crate) fn horizon(now: u64) -> u64 {
    now.max(WRITTEN) + CENTURY
}

const SHIFT: u32 = 16;
/// The Unix time when this was written; no correct clock shows less.
const WRITTEN: u64 = 1_760_000_000;
/// In seconds.
const CENTURY: u64 = 100 * 365 * 86_400;

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000;

    #[test]
    fn a_run_is_newer_than_the_last_one_whatever_the_clock_shows() {
        let first = number(NOW, 7, 0);
        assert_eq!(started(first), NOW);
        assert!(number(NOW + 60, 0, first) > first);
        for clock in [0, NOW - 86_400, NOW] {
            let copy = number(clock, 0, first);
            assert!(copy > first && started(copy) > started(first), "{clock}");
        }
    }

    #[test]
    fn a_lie_does_not_last() {
        for lie in [u64::MAX, latest(NOW) + 1] {
            assert_eq!(started(number(NOW, 3, lie)), NOW);
        }
        // What others take in can be outdone, and that is taken in a moment later.
        let next = number(NOW, 0, latest(NOW));
        assert!(next > latest(NOW) && next <= latest(NOW + 2));
    }
}
