//! A path's delay and loss, from its heartbeats, as two verdicts that change only when the path does.
//!
//! A verdict stands until many samples contradict it. Heartbeats are rare while all samples agree with it, and frequent from
//! the first one that does not, so a change is confirmed within seconds.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// The verdicts on one path, and the evidence against them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Quality {
    /// The round trip; zero on a path that is faster than [`TOLERANCE`].
    delay: Duration,
    /// Whether there is a verdict on it yet.
    is_measured: bool,
    /// The last round trips, as far as they all lie beyond the tolerance on the same side; before a verdict, all.
    outliers: Vec<Duration>,
    is_lossy: bool,
    /// Losses beyond the tolerated share, in samples: a cumulative sum (CUSUM).
    excess: u16,
    /// Samples since the last loss.
    clean: u16,
    /// Samples that are still to be taken quickly, whatever they show.
    watched: u8,
    #[serde(skip)]
    busy_until: Option<Instant>,
}

impl Quality {
    /// Takes the round trip of a heartbeat, and whether any before it were lost. Losses in a row count as one, so that a
    /// short outage does not make a path lossy.
    pub(crate) fn sample(&mut self, rtt: Duration, follows_loss: bool, now: Instant) {
        self.watched = self.watched.saturating_sub(1);
        self.sample_delay(rtt, now);
        if follows_loss {
            self.excess = (self.excess + LOSS_WEIGHT).min(MAX_EXCESS);
            self.clean = 0;
            self.is_lossy |= self.excess == MAX_EXCESS;
        } else {
            self.excess = self.excess.saturating_sub(1);
            self.clean = self.clean.saturating_add(1);
            self.is_lossy &= self.clean < CLEAN_TO_RECOVER;
        }
    }

    /// Frames were lost. That may be congestion of their own making, so heartbeats have to confirm it.
    pub(crate) fn suspect(&mut self) {
        self.watched = WATCHED;
    }

    /// Frames may be filling a queue on the path. A route that fled from its own traffic would flap.
    pub(crate) fn note_busy(&mut self, now: Instant) {
        self.busy_until = Some(now + BUSY_FOR);
    }

    /// The pause between samples while a verdict is in question.
    pub(crate) fn interval(&self) -> Option<Duration> {
        if self.is_lossy {
            return Some(WHILE_LOSSY);
        }
        let is_in_question = self.excess > 0 || self.watched > 0 || !self.outliers.is_empty();
        is_in_question.then_some(WHILE_IN_QUESTION)
    }

    pub(crate) fn delay(&self) -> Duration {
        self.delay
    }

    pub(crate) fn is_lossy(&self) -> bool {
        self.is_lossy
    }

    fn sample_delay(&mut self, rtt: Duration, now: Instant) {
        if self.is_measured {
            let is_busy = self.busy_until.is_some_and(|until| now < until);
            let queue = if is_busy { OWN_QUEUE } else { Duration::ZERO };
            let delay = self.delay;
            let (is_above, is_below) = (rtt > delay + TOLERANCE + queue, rtt + TOLERANCE < delay);
            self.outliers.retain(|other| if *other > delay { is_above } else { is_below });
            self.outliers.extend((is_above || is_below).then_some(rtt));
        } else {
            self.outliers.push(rtt);
        }
        let is_fast = self.outliers.iter().all(|rtt| *rtt <= TOLERANCE);
        let enough = if is_fast && !self.is_measured { FAST_SAMPLES } else { OUTLIERS_TO_MOVE };
        if self.outliers.len() >= enough {
            self.outliers.sort_unstable();
            let median = self.outliers.get(enough / 2).copied();
            self.delay = median.filter(|rtt| *rtt > TOLERANCE).unwrap_or_default();
            self.outliers.clear();
            self.is_measured = true;
        }
    }
}

/// How far a round trip may be from the verdict. The errors of four links stay below the price of a hop.
const TOLERANCE: Duration = Duration::from_millis(7);
/// How much longer it may be under load, and for how long after that was seen.
const OWN_QUEUE: Duration = Duration::from_millis(100);
const BUSY_FOR: Duration = Duration::from_secs(2);
/// Outliers in a row that move the verdict to their median. Jitter around it yields so many once in millions.
const OUTLIERS_TO_MOVE: usize = 32;
/// Samples that suffice for a new path if they are all within the tolerance of zero.
const FAST_SAMPLES: usize = 4;
/// Clean samples that make up for one loss: a path may lose 4 % of the round trips.
const LOSS_WEIGHT: u16 = 24;
/// Five losses beyond that make a path lossy. At 20 % that takes some 35 samples, at 1 % about a million.
const MAX_EXCESS: u16 = 5 * (LOSS_WEIGHT + 1);
/// Clean samples in a row after which it is not: far stricter, so that no rate of loss makes the verdict flap.
const CLEAN_TO_RECOVER: u16 = 500;
/// Quick samples that follow lost frames.
const WATCHED: u8 = 20;
const WHILE_IN_QUESTION: Duration = Duration::from_millis(50);
const WHILE_LOSSY: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_core::{Rng, SeedableRng};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// The verdicts after each reply on a path that loses so many round trips in a thousand.
    fn verdicts(seed: u64, loss: u32, rtt: u32, jitter: u32) -> impl Iterator<Item = (Duration, bool)> {
        let (mut rng, now) = (ChaCha8Rng::seed_from_u64(seed), crate::clock::start());
        let mut quality = Quality::default();
        std::iter::repeat_with(move || {
            let rtt = MS * (rtt + rng.next_u32() % (jitter + 1));
            quality.sample(rtt, rng.next_u32() % 1000 < loss, now);
            (quality.delay(), quality.is_lossy())
        })
    }

    #[test]
    fn a_path_that_loses_a_fifth_is_known_within_seconds() {
        for seed in 0..200 {
            let samples = verdicts(seed, 200, 1, 0).position(|(_, is_lossy)| is_lossy);
            assert!(samples.unwrap() < 120, "{samples:?}");
        }
    }

    #[test]
    fn no_steady_path_makes_its_verdicts_flap() {
        for loss in [0, 2, 5, 10, 15, 20, 30, 40, 60, 200, 500] {
            for jitter in [0, 10, 100] {
                // About an hour of constant watching.
                let mut all: Vec<_> = verdicts(loss.into(), loss, 40, jitter).take(50_000).collect();
                all.dedup();
                assert!(all.len() <= 8, "{loss} ‰, {jitter} ms: {all:?}");
            }
        }
    }

    #[test]
    fn the_delay_follows_the_path_but_not_the_queue_of_its_own_frames() {
        let (mut quality, now) = (Quality::default(), crate::clock::start());
        let after = |quality: &mut Quality, rtt: u32| {
            (0..OUTLIERS_TO_MOVE).for_each(|_| quality.sample(MS * rtt, false, now));
            assert_eq!(quality.interval(), None);
            quality.delay().as_millis()
        };
        assert_eq!([5, 80, 85, 40, 1].map(|rtt| after(&mut quality, rtt)), [0, 80, 80, 40, 0]);
        quality.note_busy(now);
        assert_eq!([90, 200].map(|rtt| after(&mut quality, rtt)), [0, 200]);
    }
}
