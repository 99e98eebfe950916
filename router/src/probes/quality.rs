//! A path's delay and loss, from its heartbeats, as verdicts that change only when the path does.
//!
//! A verdict stands until many samples contradict it. It is *in question* from the first one that does, and the caller
//! then takes samples quickly, so a change is confirmed within seconds.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::probes::loss::{LossVerdict, Threshold};

/// The verdicts on one path, and the evidence against them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Quality {
    /// The round trip; zero on a path that is faster than [`TOLERANCE`].
    delay: Duration,
    /// Whether there is a verdict on it yet.
    is_measured: bool,
    /// The last round trips, as far as they all lie beyond the tolerance on the same side; before a verdict, all.
    outliers: Vec<Duration>,
    lossy: LossVerdict,
    heavy: LossVerdict,
    /// Samples that are still to be taken quickly, whatever they show.
    watched: u8,
    /// Samples since the path began to work.
    samples: u8,
    #[serde(skip)]
    busy_until: Option<Instant>,
}

/// How many heartbeats a path loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// Up to about 5 %.
    Tolerable,
    /// Enough to slow a TCP stream down.
    Lossy,
    /// More than about a fifth: TCP streams hardly move.
    Heavy,
}

impl Quality {
    /// Takes the round trip of a heartbeat, and whether any before it were lost. Losses in a row count as one, so that a
    /// short outage does not make a path lossy.
    pub(crate) fn sample(&mut self, rtt: Duration, follows_loss: bool, now: Instant) {
        self.watched = self.watched.saturating_sub(1);
        self.samples = self.samples.saturating_add(1);
        self.sample_delay(rtt, now);
        self.lossy.sample(follows_loss, Threshold::LOSSY);
        self.heavy.sample(follows_loss, Threshold::HEAVY);
    }

    /// The path has stopped working. Its verdicts stay, but it has to prove them again.
    pub(crate) fn interrupt(&mut self) {
        self.samples = 0;
    }

    /// Frames were lost. That may be congestion of their own making, so heartbeats have to confirm it.
    pub(crate) fn suspect(&mut self) {
        self.watched = WATCHED;
    }

    /// Frames may be filling a queue on the path. A route that fled from its own traffic would flap.
    pub(crate) fn note_busy(&mut self, now: Instant) {
        self.busy_until = Some(now + BUSY_FOR);
    }

    /// Whether more samples may change a verdict.
    pub(crate) fn is_in_question(&self) -> bool {
        let losses = self.lossy.is_in_question() || (self.heavy.holds() && self.heavy.is_in_question());
        losses || self.watched > 0 || !self.outliers.is_empty()
    }

    /// Whether the path was watched for long enough that frames may leave a working one for it.
    pub(crate) fn is_proven(&self) -> bool {
        self.samples >= SAMPLES_TO_PROVE && self.is_measured && !self.lossy.is_suspect(Threshold::LOSSY)
    }

    /// The verdict on the round trip, once there is one.
    pub(crate) fn delay(&self) -> Option<Duration> {
        self.is_measured.then_some(self.delay)
    }

    pub(crate) fn loss(&self) -> Loss {
        if self.heavy.holds() {
            Loss::Heavy
        } else if self.lossy.holds() {
            Loss::Lossy
        } else {
            Loss::Tolerable
        }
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
pub(crate) const TOLERANCE: Duration = Duration::from_millis(7);
/// How much longer it may be under load, and for how long after that was seen.
const OWN_QUEUE: Duration = Duration::from_millis(100);
const BUSY_FOR: Duration = Duration::from_secs(2);
/// Outliers in a row that move the verdict to their median. Jitter around it yields so many once in millions.
const OUTLIERS_TO_MOVE: usize = 32;
/// Samples that suffice for a new path if they are all within the tolerance of zero.
const FAST_SAMPLES: usize = 4;
/// Samples in which a loss of 10 % nearly always shows.
const SAMPLES_TO_PROVE: u8 = 64;
/// Quick samples that follow lost frames.
const WATCHED: u8 = 20;

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_core::{Rng, SeedableRng};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A path that is sampled.
    struct Sampled {
        quality: Quality,
        rng: ChaCha8Rng,
    }

    impl Sampled {
        fn new(seed: u64) -> Self {
            Self { quality: Quality::default(), rng: ChaCha8Rng::seed_from_u64(seed) }
        }

        /// The verdicts after each reply, while the path loses so many round trips in a thousand.
        fn verdicts(&mut self, loss: u32, rtt: u32, jitter: u32) -> impl Iterator<Item = (Option<Duration>, Loss)> {
            let now = crate::clock::start();
            std::iter::repeat_with(move || {
                let rtt = MS * (rtt + self.rng.next_u32() % (jitter + 1));
                self.quality.sample(rtt, self.rng.next_u32() % 1000 < loss, now);
                (self.quality.delay(), self.quality.loss())
            })
        }

        /// How many replies it takes until the verdict on loss is this one.
        fn replies_until(&mut self, wanted: Loss, loss: u32) -> Option<usize> {
            self.verdicts(loss, 1, 0).take(10_000).position(|(_, verdict)| verdict == wanted)
        }
    }

    #[test]
    fn a_path_that_loses_a_fifth_or_a_half_is_known_within_seconds() {
        for seed in 0..200 {
            assert!(Sampled::new(seed).replies_until(Loss::Lossy, 200).unwrap() < 240);
            assert!(Sampled::new(seed).replies_until(Loss::Heavy, 500).unwrap() < 120);
        }
    }

    #[test]
    fn a_tolerated_loss_earns_no_verdict_and_ends_one() {
        for seed in 0..20 {
            let mut path = Sampled::new(seed);
            assert_eq!(path.replies_until(Loss::Lossy, 30), None);
            path.replies_until(Loss::Heavy, 500).unwrap();
            assert!(path.replies_until(Loss::Tolerable, 30).unwrap() < 2000);
        }
    }

    #[test]
    fn no_steady_path_makes_its_verdicts_flap() {
        for loss in [0, 2, 5, 10, 15, 20, 30, 40, 50, 60, 70, 170, 200, 230, 500] {
            for jitter in [0, 10, 100] {
                // About an hour of constant watching.
                let mut all: Vec<_> = Sampled::new(loss.into()).verdicts(loss, 40, jitter).take(50_000).collect();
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
            assert!(!quality.is_in_question());
            quality.delay().unwrap().as_millis()
        };
        assert_eq!([5, 80, 85, 40, 1].map(|rtt| after(&mut quality, rtt)), [0, 80, 80, 40, 0]);
        quality.note_busy(now);
        assert_eq!([90, 200].map(|rtt| after(&mut quality, rtt)), [0, 200]);
    }
}
