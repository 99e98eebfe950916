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
//! Frames leave a path before it is lost. UDP counts as blocked, and frames fall back to TCP, after
//! [`UDP_BLOCKED_AFTER_HEARTBEATS`] unanswered requests.
//!
//! Invariant: only the reply to a pending request counts, so the peer can lie about nothing but its own delay.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_wire::Backoff;
use weft_wire::message::Heartbeat;

use crate::probes::path_mtu::Reachability;
use crate::probes::quality::{Loss, Quality};

/// Other paths are probed once more than this many heartbeats in a row are unanswered on the path in use. If that path
/// has never worked, frames then take any other that answers.
const PATH_DOUBTFUL_AFTER_HEARTBEATS: u32 = 4;

/// UDP counts as blocked once this many heartbeats in a row are unanswered: data streams are opened, and frames fall
/// back to TCP or to any other path that answers. A silent data stream is left after the same number.
///
/// With a short round trip, the last of these heartbeats is sent 1.6 s after the first on a new link, and 2.2 s after
/// the first on a path that has worked. A path that is known to be lossy is kept until it is lost.
const UDP_BLOCKED_AFTER_HEARTBEATS: u32 = 8;

/// A path is lost once this many heartbeats in a row are unanswered. If no other path works, frames take another route.
/// The module comment derives the number.
const PATH_LOST_AFTER_HEARTBEATS: u32 = 13;

/// On a path whose queue overflows, so many unanswered heartbeats count as one. A line that is offered three times its
/// rate then stays in use, and one that is cut is still lost before its connection ends.
const MISSES_PER_MISS_IN_OVERFLOW: u32 = 6;

/// On a path whose queue has lost no heartbeat yet, so many count as one: its first losses may come in a row.
const MISSES_PER_MISS_IN_QUEUE: u32 = 2;

/// The time for which a path's queue counts as overflowing after the last sign of that.
const OVERFLOW_PERIOD: Duration = Duration::from_secs(20);

/// The heartbeats on one path.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    state: State,
    /// The number of requests sent since the last reply.
    unanswered: u32,
    probed_at: Option<Instant>,
    /// True if the next request is due at once.
    is_urgent: bool,
    replied_at: Option<Instant>,
    /// The smoothed round-trip time.
    rtt: Option<Duration>,
    /// The last round-trip samples, the newest first.
    last_rtts: [Option<Duration>; 3],
    /// The stamps and send times of the last requests that are newer than any reply.
    pending: VecDeque<(u64, Instant)>,
    /// True if the last reply has waited behind weft's own frames, whose queue may begin to overflow at any time.
    is_queued: bool,
    /// The time until which weft's own frames count as overflowing a queue on the path.
    overflows_until: Option<Instant>,
    pub(crate) quality: Quality,
}

/// The intervals between heartbeat requests on one path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pace {
    /// The interval while the path is alive.
    pub(crate) alive: Duration,
    /// The interval while the path does not answer.
    pub(crate) silent: Duration,
}

/// The liveness state of a path.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    #[default]
    Unproven,
    Alive,
    /// The path is lost; holds the number of replies in a row since.
    Lost(u32),
}

impl Liveness {
    /// Restores the state and measurements that the previous process has handed over.
    pub(crate) fn resume(state: State, rtt: Option<Duration>, replied_at: Option<Instant>, quality: Quality) -> Self {
        Self { state, rtt, replied_at, quality, ..Self::default() }
    }

    /// Marks the path as unproven, because its data stream is gone. The verdicts on delay and loss are kept.
    pub(crate) fn reset(&mut self) {
        self.quality.interrupt();
        *self = Self::resume(State::Unproven, self.rtt, self.replied_at, std::mem::take(&mut self.quality));
    }

    /// Records that a heartbeat request with this stamp is sent. Marks the path as lost if too many are unanswered.
    pub(crate) fn probe(&mut self, stamp: u64, now: Instant) {
        self.overflows_until.take_if(|until| *until <= now);
        if self.state == State::Alive && self.misses() >= PATH_LOST_AFTER_HEARTBEATS {
            self.state = State::Lost(0);
            self.quality.interrupt();
        }
        self.probed_at = Some(now);
        self.is_urgent = false;
        self.unanswered = self.unanswered.saturating_add(1);
        if self.pending.len() == MAX_PENDING_HEARTBEATS {
            self.pending.pop_front();
        }
        self.pending.push_back((stamp, now));
    }

    /// Handles an authentic reply, and returns whether its request took this path. A path that `retransmits` loses no
    /// request, but delays it.
    pub(crate) fn handle_reply(&mut self, reply: Heartbeat, retransmits: bool, now: Instant) -> bool {
        let stamp = reply.stamp;
        let Some(&(_, sent_at)) = self.pending.iter().find(|(pending, _)| *pending == stamp) else {
            return false;
        };
        let sample = now.saturating_duration_since(sent_at);
        let follows_loss = self.pending.front().is_some_and(|(oldest, _)| *oldest < stamp);
        let is_late =
            retransmits && self.last_rtts.iter().flatten().any(|last| sample > *last + TCP_RETRANSMISSION_DELAY);

        self.pending.retain(|(pending, _)| *pending > stamp);
        // A new sample has a weight of 1/8, as in TCP (RFC 6298).
        self.rtt = Some(self.rtt.map_or(sample, |rtt| (rtt * 7 + sample) / 8));
        self.last_rtts = [Some(sample), self.last_rtts[0], self.last_rtts[1]];
        self.replied_at = Some(now);
        self.unanswered = 0;

        // Requests that were lost for lack of keys, or during an outage, say nothing about the loss of a working path.
        let is_loss = (follows_loss || is_late) && self.is_alive();
        self.is_queued = reply.loaded && self.quality.is_slow(sample);
        if self.is_queued {
            self.quality.sample_queued();
            if is_loss {
                self.overflows_until = Some(now + OVERFLOW_PERIOD);
            }
        } else {
            self.quality.sample(sample, is_loss);
        }
        self.state = match self.state {
            State::Lost(_) if follows_loss => State::Lost(1),
            State::Lost(replies) if replies + 1 < REPLIES_TO_RECOVER => State::Lost(replies + 1),
            State::Unproven | State::Alive | State::Lost(_) => State::Alive,
        };
        true
    }

    /// Counts one missed reply and makes a request due, because something suggests that the path has failed, such as
    /// traffic that gets no response. Does nothing if the path is not alive or was probed recently.
    pub(crate) fn doubt(&mut self, now: Instant) {
        if self.is_alive() && self.unanswered == 0 && !self.was_probed_within(HEARTBEAT_REPLY_TIMEOUT, now) {
            self.unanswered = 1;
            self.is_urgent = true;
        }
    }

    /// Makes a request due at once, unless one has just been sent.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.is_urgent |= !self.was_probed_within(PATH_SEARCH_INTERVAL, now);
    }

    /// Returns when the next heartbeat request is due, or `None` if it is due at once.
    pub(crate) fn next_probe(&self, pace: Pace) -> Option<Instant> {
        if self.is_urgent {
            return None;
        }
        let rtt = self.rtt.unwrap_or_default();
        let pause = match (self.state, self.unanswered) {
            (State::Alive, 0) => pace.alive,
            (State::Alive, 1) if pace.alive >= HEARTBEAT_REPLY_TIMEOUT => HEARTBEAT_REPLY_TIMEOUT.max(rtt * 2),
            // However long the round trip, many replies can arrive before the last request is sent.
            (State::Alive, _) => HEARTBEAT_RETRY_INTERVAL.max(rtt / 4),
            // The first requests may arrive before the peer has the keys.
            (State::Unproven, sent @ 1..=QUICK_RETRIES) => {
                Backoff::doubling(INITIAL_HEARTBEAT_INTERVAL, PATH_SEARCH_INTERVAL).pause_after(sent - 1)
            }
            // A path that has just answered again may be lossy, and must not wait for the slow pace after each loss.
            (State::Lost(_), 0..=QUICK_RETRIES) => PATH_SEARCH_INTERVAL,
            (State::Unproven | State::Lost(_), _) => pace.silent,
        };
        self.probed_at.map(|at| at + pause)
    }

    pub(crate) fn state(&self) -> State {
        self.state
    }

    /// Returns whether requests are answered, so that frames may use this path.
    pub(crate) fn is_alive(&self) -> bool {
        self.state == State::Alive
    }

    /// Returns whether the path is alive and at most two requests are unanswered.
    pub(crate) fn is_reliable(&self) -> bool {
        self.is_alive() && self.unanswered <= 2
    }

    /// Returns whether the path is lost or has missed enough replies that other paths should be probed.
    pub(crate) fn is_doubtful(&self) -> bool {
        matches!(self.state, State::Lost(_)) || self.misses() > PATH_DOUBTFUL_AFTER_HEARTBEATS
    }

    /// Returns whether the path is lost or about to be, so that any working path is better. A lossy path fails only
    /// when it is lost, because it misses many replies in a row by chance.
    pub(crate) fn is_failing(&self) -> bool {
        let is_lossy = self.is_alive() && self.quality.loss() != Loss::Tolerable;
        matches!(self.state, State::Lost(_)) || (self.misses() >= UDP_BLOCKED_AFTER_HEARTBEATS && !is_lossy)
    }

    /// Returns whether a heartbeat request was ever sent on the path.
    pub(crate) fn was_probed(&self) -> bool {
        self.probed_at.is_some()
    }

    /// Returns whether the path has ever answered a heartbeat.
    pub(crate) fn has_answered(&self) -> bool {
        self.rtt.is_some()
    }

    pub(crate) fn replied_at(&self) -> Option<Instant> {
        self.replied_at
    }

    /// Returns the smoothed round-trip time, or `None` if the path has never answered.
    pub(crate) fn rtt(&self) -> Option<Duration> {
        self.rtt
    }

    /// Returns the round-trip time of the last heartbeat, or the smoothed one if there is no sample.
    pub(crate) fn last_rtt(&self) -> Option<Duration> {
        self.last_rtts[0].or(self.rtt)
    }

    /// Returns the summary of the heartbeats that path MTU discovery and lane probes need.
    pub(crate) fn reachability(&self) -> Reachability {
        Reachability { rtt: self.rtt, reliable: self.is_reliable() && !self.overflows() }
    }

    /// Returns whether weft's own frames overflow a queue on the path.
    pub(crate) fn overflows(&self) -> bool {
        self.overflows_until.is_some()
    }

    /// Returns the number of unanswered requests that count against the path.
    fn misses(&self) -> u32 {
        if self.overflows() {
            self.unanswered / MISSES_PER_MISS_IN_OVERFLOW
        } else if self.is_queued {
            self.unanswered / MISSES_PER_MISS_IN_QUEUE
        } else {
            self.unanswered
        }
    }

    fn was_probed_within(&self, period: Duration, now: Instant) -> bool {
        self.probed_at.is_some_and(|at| now < at + period)
    }
}

/// The interval between heartbeats while a working path is being searched for.
pub(crate) const PATH_SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between the first two heartbeats on a path. It doubles with each quick retry.
const INITIAL_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(20);
/// The number of retries on a new or lost path before heartbeats slow down to [`Pace::silent`].
const QUICK_RETRIES: u32 = 5;
/// The time to wait for a heartbeat's reply before requests are sent faster.
const HEARTBEAT_REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between heartbeats while a reply is overdue.
const HEARTBEAT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The most unanswered requests that are remembered: more than are ever in flight at once.
const MAX_PENDING_HEARTBEATS: usize = 32;
/// The number of replies in a row after which a lost path is alive again.
const REPLIES_TO_RECOVER: u32 = 3;
/// A jump in a data stream's round-trip time by more than this counts as a retransmission. A queue grows gradually,
/// while TCP waits at least 200 ms before it sends a lone segment again.
const TCP_RETRANSMISSION_DELAY: Duration = Duration::from_millis(150);

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha20Rng;
    use rand_core::{Rng, SeedableRng};

    use super::*;

    const PACE: Pace = Pace { alive: Duration::from_secs(5), silent: PATH_SEARCH_INTERVAL };

    /// A path, and a clock that moves from one request to the next.
    struct ProbedPath {
        liveness: Liveness,
        start: Instant,
        now: Instant,
        stamp: u64,
    }

    impl ProbedPath {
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
            assert!(self.liveness.handle_reply(reply_to(self.stamp), false, self.now));
        }

        fn probe_until_lost(&mut self) -> Vec<u128> {
            let mut send_times = Vec::new();
            while self.liveness.is_alive() {
                send_times.push(self.probe());
            }
            send_times
        }
    }

    fn reply_to(stamp: u64) -> Heartbeat {
        Heartbeat { reply: true, trial: false, loaded: false, stamp }
    }

    #[test]
    fn heartbeats_are_frequent_until_the_first_reply_and_then_slow_down() {
        let mut path = ProbedPath::new();
        assert_eq!([(); 7].map(|()| path.probe()), [0, 20, 60, 140, 300, 620, 1120]);
        path.reply();
        assert_eq!(path.probe(), 6120);
    }

    #[test]
    fn a_path_is_lost_after_thirteen_missed_replies() {
        let urgent = (0..13).map(|n| 6000 + n * 200);
        let expected: Vec<_> = [5000].into_iter().chain(urgent).collect();
        assert_eq!(ProbedPath::alive().probe_until_lost(), expected);
    }

    #[test]
    fn traffic_without_a_response_causes_a_request_at_most_once_a_second() {
        let mut path = ProbedPath::alive();
        path.liveness.doubt(path.now + ms(999));
        assert_eq!(path.liveness.next_probe(PACE), Some(path.now + PACE.alive));
        path.now += ms(1000);
        path.liveness.doubt(path.now);
        assert_eq!(path.probe_until_lost().last(), Some(&3400));
    }

    #[test]
    fn a_lost_path_is_alive_again_after_three_replies_in_a_row() {
        let mut path = ProbedPath::alive();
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
            let mut path = ProbedPath::alive();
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
        let mut path = ProbedPath::alive();
        for _ in 0..2 {
            path.now += ms(11_000);
            path.probe();
            assert!(path.liveness.is_reliable());
        }
    }

    #[test]
    fn unsolicited_and_duplicate_replies_are_ignored() {
        let mut path = ProbedPath::new();
        path.probe();
        assert!(!path.liveness.handle_reply(reply_to(99), false, path.now));
        assert!(!path.liveness.is_alive());
        path.reply();
        assert!(!path.liveness.handle_reply(reply_to(path.stamp), false, path.now));
    }

    #[test]
    fn retransmissions_make_a_stream_lossy_and_a_growing_queue_does_not() {
        fn loss_of(rtt_of: fn(u64) -> u64) -> Loss {
            let mut path = ProbedPath::alive();
            for sample in 0..200 {
                path.probe();
                path.liveness.handle_reply(reply_to(path.stamp), true, path.now + ms(rtt_of(sample)));
            }
            path.liveness.quality.loss()
        }

        assert_eq!(loss_of(|sample| if sample % 6 == 0 { 220 } else { 20 }), Loss::Lossy);
        assert_eq!(loss_of(|sample| sample * 20 % 1000), Loss::Tolerable);
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }
}
