//! A path's delay and loss, from its heartbeats, as verdicts that change only when the path does.
//!
//! A verdict stands until many samples contradict it. It is *in question* from the first one that does, and the caller
//! then takes samples quickly, so a change is confirmed within seconds.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::probes::loss::{LossVerdict, Threshold};

/// The verdicts on one path, and the evidence against them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Quality {
    /// The verdict on the round-trip time; zero on a path that is faster than [`DELAY_TOLERANCE`].
    delay: Duration,
    /// True once there is a verdict on the delay.
    is_measured: bool,
    /// The latest run of round-trip times that all lie beyond the tolerance on the same side of the verdict. Before the
    /// first verdict, this holds all samples.
    outliers: Vec<Duration>,
    lossy: LossVerdict,
    heavy: LossVerdict,
    /// The number of samples that are still to be taken quickly, whatever they show.
    watched: u8,
    /// The number of samples since the path began to work.
    samples: u8,
    /// The number of samples since the last loss.
    clean_run: u8,
}

/// The level of heartbeat loss on a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The path loses up to about 5 %.
    Tolerable,
    /// The path loses enough to slow a TCP stream down.
    Lossy,
    /// The path loses more than about a fifth, so that TCP streams hardly move.
    Heavy,
}

impl Quality {
    /// Records the round trip of a heartbeat, and whether any before it were lost. Losses in a row count as one, so that a
    /// short outage does not make a path lossy.
    pub(crate) fn sample(&mut self, rtt: Duration, follows_loss: bool) {
        self.count_sample();
        self.clean_run = if follows_loss { 0 } else { self.clean_run.saturating_add(1) };
        self.sample_delay(rtt);
        self.lossy.sample(follows_loss, Threshold::LOSSY);
        self.heavy.sample(follows_loss, Threshold::HEAVY);
    }

    /// Records a heartbeat that may have waited behind weft's own frames. It counts in favour of the standing verdicts,
    /// because frames that left a queue of their own making would only take it along.
    pub(crate) fn sample_queued(&mut self) {
        self.count_sample();
        self.clean_run = 0;
        self.outliers.clear();
        self.lossy.sample(self.lossy.holds(), Threshold::LOSSY);
        self.heavy.sample(self.heavy.holds(), Threshold::HEAVY);
    }

    /// Returns whether a round trip is longer than the verdict on delay allows.
    pub(crate) fn is_slow(&self, rtt: Duration) -> bool {
        self.is_measured && rtt > self.delay + DELAY_TOLERANCE
    }

    /// Marks the path as unproven, because it has stopped working or is no longer measured. The verdicts are kept.
    pub(crate) fn interrupt(&mut self) {
        self.samples = 0;
    }

    /// Requests quick samples because frames were lost. The frames may have caused congestion themselves, so heartbeats
    /// have to confirm the loss.
    pub(crate) fn suspect_loss(&mut self) {
        self.watched = SAMPLES_AFTER_LOST_FRAMES;
    }

    /// Returns whether more samples may change a verdict.
    pub(crate) fn is_in_question(&self) -> bool {
        let is_loss_in_question = self.lossy.is_in_question() || (self.heavy.holds() && self.heavy.is_in_question());
        is_loss_in_question || self.watched > 0 || !self.outliers.is_empty()
    }

    /// Returns whether the path counts as lossy, but has lost none of this many last samples.
    pub(crate) fn is_recovering(&self, samples: u32) -> bool {
        self.lossy.holds() && u32::from(self.clean_run) >= samples
    }

    /// Returns whether the path was measured for long enough that frames may leave a working path for it.
    pub(crate) fn is_proven(&self) -> bool {
        self.samples >= SAMPLES_TO_PROVE && self.is_measured && !self.lossy.is_suspect(Threshold::LOSSY)
    }

    /// Returns the verdict on the round-trip time, once there is one.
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

    fn count_sample(&mut self) {
        self.watched = self.watched.saturating_sub(1);
        self.samples = self.samples.saturating_add(1);
    }

    fn sample_delay(&mut self, rtt: Duration) {
        if self.is_measured {
            let is_above = self.is_slow(rtt);
            let is_below = rtt + DELAY_TOLERANCE < self.delay;
            self.outliers.retain(|outlier| if *outlier > self.delay { is_above } else { is_below });
            if is_above || is_below {
                self.outliers.push(rtt);
            }
        } else {
            self.outliers.push(rtt);
        }

        // Busy hosts make a near path look far, but nothing makes a far path look near.
        let fast_samples = self.outliers.iter().filter(|rtt| **rtt <= MAX_FAST_RTT).count();
        let is_near = !self.is_measured && fast_samples >= FAST_SAMPLES;
        let samples_needed = if is_near { FAST_SAMPLES } else { OUTLIERS_TO_MOVE };
        if self.outliers.len() >= samples_needed {
            self.outliers.sort_unstable();
            let median = self.outliers.get(samples_needed / 2).copied();
            self.delay = median.filter(|rtt| *rtt > DELAY_TOLERANCE).unwrap_or_default();
            self.outliers.clear();
            self.is_measured = true;
        }
    }
}

/// The most that a round-trip time may differ from the verdict without counting as an outlier. The errors of four links
/// stay below the cost of a hop.
pub(crate) const DELAY_TOLERANCE: Duration = Duration::from_millis(7);
/// The number of outliers in a row that move the verdict on delay to their median. Jitter around the verdict yields so
/// many once in millions of samples.
const OUTLIERS_TO_MOVE: usize = 32;
/// The number of fast samples that make zero the first verdict on delay, whatever others show.
const FAST_SAMPLES: usize = 4;
/// The longest round trip of a fast sample. It lies well within the tolerance, or the best samples of a path with jitter
/// would give it a verdict that most later ones put in question.
const MAX_FAST_RTT: Duration = Duration::from_millis(4);
/// The number of samples that prove a path: enough that a loss of 10 % nearly always shows.
const SAMPLES_TO_PROVE: u8 = 64;
/// The number of heartbeats that are sent quickly after frames were lost.
const SAMPLES_AFTER_LOST_FRAMES: u8 = 20;

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_core::{Rng, SeedableRng};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A simulated path with random loss and jitter.
    struct SampledPath {
        quality: Quality,
        rng: ChaCha8Rng,
    }

    impl SampledPath {
        fn new(seed: u64) -> Self {
            Self { quality: Quality::default(), rng: ChaCha8Rng::seed_from_u64(seed) }
        }

        /// Yields the verdicts after each reply, while the path loses `loss` round trips in a thousand.
        fn verdicts(&mut self, loss: u32, rtt: u32, jitter: u32) -> impl Iterator<Item = (Option<Duration>, Loss)> {
            std::iter::repeat_with(move || {
                let rtt = MS * (rtt + self.rng.next_u32() % (jitter + 1));
                self.quality.sample(rtt, self.rng.next_u32() % 1000 < loss);
                (self.quality.delay(), self.quality.loss())
            })
        }

        /// Returns the number of replies until the verdict on loss is `wanted`.
        fn replies_until(&mut self, wanted: Loss, loss: u32) -> Option<usize> {
            self.verdicts(loss, 1, 0).take(10_000).position(|(_, verdict)| verdict == wanted)
        }
    }

    #[test]
    fn loss_of_a_fifth_or_a_half_is_detected_within_seconds() {
        for seed in 0..200 {
            assert!(SampledPath::new(seed).replies_until(Loss::Lossy, 200).unwrap() < 240);
            assert!(SampledPath::new(seed).replies_until(Loss::Heavy, 500).unwrap() < 120);
        }
    }

    #[test]
    fn loss_of_three_percent_is_tolerable_even_after_heavy_loss() {
        for seed in 0..20 {
            let mut path = SampledPath::new(seed);
            assert_eq!(path.replies_until(Loss::Lossy, 30), None);
            path.replies_until(Loss::Heavy, 500).unwrap();
            assert!(path.replies_until(Loss::Tolerable, 30).unwrap() < 2000);
        }
    }

    #[test]
    fn steady_loss_and_jitter_do_not_make_verdicts_flap() {
        for loss in [0, 2, 5, 10, 15, 20, 30, 40, 50, 60, 70, 170, 200, 230, 500] {
            for jitter in [0, 10, 100] {
                // About an hour of constant watching.
                let mut verdicts: Vec<_> =
                    SampledPath::new(loss.into()).verdicts(loss, 40, jitter).take(50_000).collect();
                verdicts.dedup();
                assert!(verdicts.len() <= 8, "{loss} ‰, {jitter} ms: {verdicts:?}");
            }
        }
    }

    #[test]
    fn a_new_path_between_busy_hosts_is_near_if_some_samples_are_fast() {
        let mut quality = Quality::default();
        for rtt in [90, 40, 1].repeat(11) {
            quality.sample(MS * rtt, false);
        }
        assert_eq!(quality.delay(), Some(Duration::ZERO));
    }

    #[test]
    fn a_new_path_whose_jitter_reaches_into_the_tolerance_gets_its_median() {
        let mut quality = Quality::default();
        for rtt in [6, 12, 12, 18].repeat(9) {
            quality.sample(MS * rtt, false);
        }
        assert_eq!(quality.delay(), Some(MS * 12));
        assert!(!quality.is_in_question());
    }

    #[test]
    fn the_delay_follows_the_path() {
        fn delay_after(quality: &mut Quality, rtt: u32) -> u128 {
            for _ in 0..OUTLIERS_TO_MOVE {
                quality.sample(MS * rtt, false);
            }
            assert!(!quality.is_in_question());
            quality.delay().unwrap().as_millis()
        }

        let mut quality = Quality::default();

        assert_eq!([5, 80, 85, 40, 1].map(|rtt| delay_after(&mut quality, rtt)), [0, 80, 80, 40, 0]);
    }
}
