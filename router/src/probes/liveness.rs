//! Liveness of one path to a peer, UDP or a data stream: whether it works both ways, and its round-trip time.
//!
//! ```text
//!              answered                   13 requests in a row without a reply
//!   Unproven ───────────▶ Alive ─────────────────────────────────────────────────▶ Lost
//!                           ▲                    3 replies                          │
//!                           └───────────────────────────────────────────────────────┘
//! ```
//!
//! The caller sets the [`Pace`] of requests. Only while a reply is overdue does a path that is alive go faster by itself:
//! after a second it sends a request every 200 ms.
//!
//! Missed replies count, as in BFD (RFC 5880), not time: a host too busy to send requests does not declare its
//! connections lost. There are many of them, so that a path that loses one datagram in five stays alive (all 13 are
//! lost by chance once in some 800 hours), while a path that is cut is lost within four seconds.
//!
//! Invariant: only the reply to a pending request counts, so the peer can lie about nothing but its own delay.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_wire::Backoff;

use crate::probes::path_mtu::Reachability;
use crate::probes::quality::{Loss, Quality};

/// The heartbeats on one path.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    state: State,
    /// Requests sent since the last reply.
    unanswered: u32,
    probed_at: Option<Instant>,
    /// Whether the next request is due at once.
    is_urgent: bool,
    replied_at: Option<Instant>,
    /// The smoothed round-trip time, and the last samples, the newest first.
    rtt: Option<Duration>,
    last_rtts: [Option<Duration>; 3],
    /// The last requests that are newer than any reply, by stamp.
    pending: VecDeque<(u64, Instant)>,
    pub(crate) quality: Quality,
}

/// The pauses between requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pace {
    /// While the path is alive.
    pub(crate) alive: Duration,
    /// While it does not answer.
    pub(crate) silent: Duration,
}

/// The state of a path.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    #[default]
    Unproven,
    Alive,
    /// The path is lost; holds the number of replies in a row since.
    Lost(u32),
}

impl Liveness {
    /// Continues with what a predecessor has found.
    pub(crate) fn resume(state: State, rtt: Option<Duration>, replied_at: Option<Instant>, quality: Quality) -> Self {
        Self { state, rtt, replied_at, quality, ..Self::default() }
    }

    /// Starts over, because the path's data stream is gone. The verdicts stay.
    pub(crate) fn reset(&mut self) {
        self.quality.interrupt();
        *self = Self::resume(State::Unproven, self.rtt, self.replied_at, std::mem::take(&mut self.quality));
    }

    /// Notes that a request with this stamp is sent.
    pub(crate) fn probe(&mut self, stamp: u64, now: Instant) {
        if self.state == State::Alive && self.unanswered >= MAX_UNANSWERED {
            self.state = State::Lost(0);
            self.quality.interrupt();
        }
        self.probed_at = Some(now);
        self.is_urgent = false;
        self.unanswered = self.unanswered.saturating_add(1);
        if self.pending.len() == MAX_PENDING {
            self.pending.pop_front();
        }
        self.pending.push_back((stamp, now));
    }

    /// Handles an authentic reply, and returns whether its request took this path. A path that `retransmits` loses no
    /// request, but delays it.
    pub(crate) fn handle_reply(&mut self, stamp: u64, retransmits: bool, now: Instant) -> bool {
        let Some(&(_, sent)) = self.pending.iter().find(|(pending, _)| *pending == stamp) else {
            return false;
        };
        let sample = now.saturating_duration_since(sent);
        let follows_loss = self.pending.front().is_some_and(|(oldest, _)| *oldest < stamp);
        let is_late = retransmits && self.last_rtts.iter().flatten().any(|last| sample > *last + RETRANSMISSION);
        self.pending.retain(|(pending, _)| *pending > stamp);
        // A new sample has a weight of 1/8, as in TCP (RFC 6298).
        self.rtt = Some(self.rtt.map_or(sample, |rtt| (rtt * 7 + sample) / 8));
        self.last_rtts = [Some(sample), self.last_rtts[0], self.last_rtts[1]];
        self.replied_at = Some(now);
        self.unanswered = 0;
        // Requests are lost for want of keys, or in an outage, which says nothing about a path that works.
        self.quality.sample(sample, (follows_loss || is_late) && self.is_alive(), now);
        self.state = match self.state {
            State::Lost(_) if follows_loss => State::Lost(1),
            State::Lost(replies) if replies + 1 < REPLIES_TO_RECOVER => State::Lost(replies + 1),
            State::Unproven | State::Alive | State::Lost(_) => State::Alive,
        };
        true
    }

    /// Something suggests that the path has failed, such as traffic that gets no response. That counts as one missed reply.
    pub(crate) fn doubt(&mut self, now: Instant) {
        if self.is_alive() && self.unanswered == 0 && !self.was_probed_within(REPLY_TIMEOUT, now) {
            self.unanswered = 1;
            self.is_urgent = true;
        }
    }

    /// Makes a request due at once, unless one has just been sent.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.is_urgent |= !self.was_probed_within(SEARCH_INTERVAL, now);
    }

    /// When the next request is due; `None` if that is at once.
    pub(crate) fn next_probe(&self, pace: Pace) -> Option<Instant> {
        if self.is_urgent {
            return None;
        }
        let rtt = self.rtt.unwrap_or_default();
        let pause = match (self.state, self.unanswered) {
            (State::Alive, 0) => pace.alive,
            (State::Alive, 1) if pace.alive >= REPLY_TIMEOUT => REPLY_TIMEOUT.max(rtt * 2),
            // However long the round trip, many replies can arrive before the last request is sent.
            (State::Alive, _) => RETRY_INTERVAL.max(rtt / 4),
            // The first ones may come before the peer has the keys.
            (State::Unproven, sent @ 1..=FIRST_RETRIES) => {
                Backoff::doubling(FIRST_RETRY, SEARCH_INTERVAL).pause_after(sent - 1)
            }
            // A path that has just answered again may be lossy, and must not wait for the slow pace after each loss.
            (State::Lost(_), 0..=FIRST_RETRIES) => SEARCH_INTERVAL,
            (State::Unproven | State::Lost(_), _) => pace.silent,
        };
        self.probed_at.map(|at| at + pause)
    }

    pub(crate) fn state(&self) -> State {
        self.state
    }

    /// Whether requests are answered, so that frames may use this path.
    pub(crate) fn is_alive(&self) -> bool {
        self.state == State::Alive
    }

    /// Whether the path is alive and no reply is overdue.
    pub(crate) fn is_reliable(&self) -> bool {
        self.is_alive() && self.unanswered <= 2
    }

    /// Whether the path is lost or may be, so that it is time to look for another.
    pub(crate) fn is_doubtful(&self) -> bool {
        matches!(self.state, State::Lost(_)) || self.unanswered > DOUBTFUL
    }

    /// Whether the path is lost or about to be, so that any other that works is better. A lossy path misses many replies in
    /// a row by chance.
    pub(crate) fn is_failing(&self) -> bool {
        let is_lossy = self.is_alive() && self.quality.loss() != Loss::Tolerable;
        matches!(self.state, State::Lost(_)) || (self.unanswered >= FAILING && !is_lossy)
    }

    /// Whether a request was ever sent.
    pub(crate) fn is_tried(&self) -> bool {
        self.probed_at.is_some()
    }

    pub(crate) fn replied_at(&self) -> Option<Instant> {
        self.replied_at
    }

    /// The smoothed round-trip time.
    pub(crate) fn rtt(&self) -> Option<Duration> {
        self.rtt
    }

    /// The round trip of the last heartbeat.
    pub(crate) fn last_rtt(&self) -> Option<Duration> {
        self.last_rtts[0].or(self.rtt)
    }

    /// What the probes of sizes and lanes need to know.
    pub(crate) fn reachability(&self) -> Reachability {
        Reachability { rtt: self.rtt, reliable: self.is_reliable() }
    }

    fn was_probed_within(&self, time: Duration, now: Instant) -> bool {
        self.probed_at.is_some_and(|at| now < at + time)
    }
}

/// The pause between requests while a path is looked for.
pub(crate) const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between the first two requests on a path. It doubles with each of the first retries.
const FIRST_RETRY: Duration = Duration::from_millis(20);
const FIRST_RETRIES: u32 = 5;
/// How long to wait for a reply before requests are sent faster.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between requests while a reply is missing.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Missed replies in a row after which other paths are probed, after which frames take one of them, and after which they
/// take another route.
const DOUBTFUL: u32 = 4;
const FAILING: u32 = 8;
const MAX_UNANSWERED: u32 = 13;
/// More requests than are ever on their way at once.
const MAX_PENDING: usize = 32;
/// Replies in a row after which a lost path is alive again.
const REPLIES_TO_RECOVER: u32 = 3;
/// A queue grows gradually, while TCP waits at least 200 ms before it sends a lone segment again.
const RETRANSMISSION: Duration = Duration::from_millis(150);

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha20Rng;
    use rand_core::{Rng, SeedableRng};

    use super::*;

    const PACE: Pace = Pace { alive: Duration::from_secs(5), silent: SEARCH_INTERVAL };

    /// A path, and a clock that moves from one request to the next.
    struct Probed {
        liveness: Liveness,
        start: Instant,
        now: Instant,
        stamp: u64,
    }

    impl Probed {
        fn new() -> Self {
            let start = crate::clock::start();
            Self { liveness: Liveness::default(), start, now: start, stamp: 0 }
        }

        fn alive() -> Self {
            let mut path = Self::new();
            path.probe();
            path.reply();
            path
        }

        /// Sends the next request, and returns when that was, in milliseconds.
        fn probe(&mut self) -> u128 {
            self.now = self.liveness.next_probe(PACE).map_or(self.now, |at| at.max(self.now));
            self.stamp += 1;
            self.liveness.probe(self.stamp, self.now);
            (self.now - self.start).as_millis()
        }

        fn reply(&mut self) {
            assert!(self.liveness.handle_reply(self.stamp, false, self.now));
        }

        fn probe_until_lost(&mut self) -> Vec<u128> {
            std::iter::from_fn(|| self.liveness.is_alive().then(|| self.probe())).collect()
        }
    }

    #[test]
    fn requests_come_often_until_the_path_answers_and_then_at_the_pace() {
        let mut path = Probed::new();
        assert_eq!([(); 7].map(|()| path.probe()), [0, 20, 60, 140, 300, 620, 1120]);
        path.reply();
        assert_eq!(path.probe(), 6120);
    }

    #[test]
    fn a_path_is_lost_after_thirteen_missed_replies() {
        let urgent = (0..13).map(|n| 6000 + n * 200);
        let expected: Vec<_> = [5000].into_iter().chain(urgent).collect();
        assert_eq!(Probed::alive().probe_until_lost(), expected);
    }

    #[test]
    fn traffic_without_a_response_causes_a_request_at_most_once_a_second() {
        let mut path = Probed::alive();
        path.liveness.doubt(path.now + ms(999));
        assert_eq!(path.liveness.next_probe(PACE), Some(path.now + PACE.alive));
        path.now += ms(1000);
        path.liveness.doubt(path.now);
        assert_eq!(path.probe_until_lost().last(), Some(&3400));
    }

    #[test]
    fn a_lost_path_is_alive_again_after_three_replies_in_a_row() {
        let mut path = Probed::alive();
        path.probe_until_lost();
        for expected in [false, false, true] {
            path.probe();
            path.reply();
            assert_eq!(path.liveness.is_alive(), expected);
        }
    }

    #[test]
    fn random_loss_keeps_the_path_alive() {
        for percent in [5, 20] {
            let mut rng = ChaCha20Rng::seed_from_u64(percent);
            let mut path = Probed::alive();
            while path.probe() < 40 * 3600 * 1000 {
                if (0..2).all(|_| u64::from(rng.next_u32()) % 100 >= percent) {
                    path.reply();
                }
                assert!(path.liveness.is_alive(), "{percent} %, {:?}", path.now - path.start);
            }
        }
    }

    #[test]
    fn a_host_that_is_too_busy_to_probe_keeps_its_path() {
        let mut path = Probed::alive();
        for _ in 0..2 {
            path.now += ms(11_000);
            path.probe();
            assert!(path.liveness.is_reliable());
        }
    }

    #[test]
    fn a_reply_counts_once_and_only_if_it_was_asked_for() {
        let mut path = Probed::new();
        path.probe();
        assert!(!path.liveness.handle_reply(99, false, path.now));
        assert!(!path.liveness.is_alive());
        path.reply();
        assert!(!path.liveness.handle_reply(path.stamp, false, path.now));
    }

    #[test]
    fn retransmissions_make_a_stream_lossy_and_a_growing_queue_does_not() {
        let loss_of = |rtt_of: fn(u64) -> u64| {
            let mut path = Probed::alive();
            for sample in 0..200 {
                path.probe();
                path.liveness.handle_reply(path.stamp, true, path.now + ms(rtt_of(sample)));
            }
            path.liveness.quality.loss()
        };
        assert_eq!(loss_of(|sample| if sample % 6 == 0 { 220 } else { 20 }), Loss::Lossy);
        assert_eq!(loss_of(|sample| sample * 20 % 1000), Loss::Tolerable);
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }
}
