//! Liveness of one path to a peer, UDP or a data stream: two-way reachability, the peer's source address, and the round-trip time.
//!
//! ```text
//!              answered                   13 requests in a row without a reply
//!   Unproven ───────────▶ Alive ─────────────────────────────────────────────────▶ Lost
//!                           ▲                    3 replies                          │
//!                           └───────────────────────────────────────────────────────┘
//!
//!   Alive: a request every few seconds, or as its `Quality` asks; every 200 ms while one is not answered for 1 s, or
//!   traffic gets no response
//!   Unproven, Lost: a request every 500 ms, the first ones sooner; dead after 30 s without a reply
//! ```
//!
//! Missed replies count, as in BFD (RFC 5880), not time: a host too busy to send requests does not declare its
//! connections lost. There are many of them, so that a path that loses one datagram in five stays in use (all 13 are
//! lost by chance once in some 800 hours), while a path that is cut is left within four seconds.
//!
//! Stamps are our own clock in microseconds. The peer returns them, and can lie about nothing but its own delay.
//! Invariant: the peer's address follows the *newest* authentic heartbeat only, so that neither a replayed nor an
//! overtaken one moves it back.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_wire::Backoff;
use weft_wire::handover::Moment;
use weft_wire::message::Heartbeat;

use crate::probes::quality::Quality;

/// The heartbeats on one path.
#[derive(Debug)]
pub(crate) struct Liveness {
    /// What stamps are counted from.
    epoch: Instant,
    started: Instant,
    /// The peer's UDP address.
    remote: SocketAddr,
    state: State,
    /// Requests sent since the last reply.
    unanswered: u32,
    probed_at: Option<Instant>,
    next_probe: Instant,
    replied_at: Option<Instant>,
    rtt: Option<Duration>,
    /// Stamps of the newest heartbeats that came, of each kind.
    newest_request: Option<u64>,
    newest_reply: Option<u64>,
    /// Stamps of the last requests that are newer than any reply.
    pending: VecDeque<u64>,
    /// The pause between requests while nothing is in question.
    idle_interval: Duration,
    pub(crate) quality: Quality,
}

/// A [`Liveness`] in a handover.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HandedLiveness {
    remote: SocketAddr,
    state: State,
    unanswered: u32,
    replied_at: Option<Moment>,
    rtt: Option<Duration>,
    newest_request: Option<u64>,
    #[serde(default)]
    quality: Quality,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum State {
    Unproven,
    Alive,
    /// The path is lost; holds the number of replies in a row since.
    Lost(u32),
}

impl Liveness {
    /// The first request is due at once.
    pub(crate) fn new(epoch: Instant, remote: SocketAddr, now: Instant) -> Self {
        Self {
            epoch,
            started: now,
            remote,
            state: State::Unproven,
            unanswered: 0,
            probed_at: None,
            next_probe: now,
            replied_at: None,
            rtt: None,
            newest_request: None,
            newest_reply: None,
            pending: VecDeque::new(),
            idle_interval: PROBE_INTERVAL,
            quality: Quality::default(),
        }
    }

    pub(crate) fn hand_over(&self, now: Instant) -> HandedLiveness {
        HandedLiveness {
            remote: self.remote,
            state: self.state,
            unanswered: self.unanswered,
            replied_at: self.replied_at.map(|at| Moment::of(at, now)),
            rtt: self.rtt,
            newest_request: self.newest_request,
            quality: self.quality.clone(),
        }
    }

    /// Continues with the predecessor's `epoch`, so that stamps keep growing.
    pub(crate) fn resume(epoch: Instant, handed: &HandedLiveness, now: Instant) -> Self {
        Self {
            state: handed.state,
            unanswered: handed.unanswered,
            replied_at: handed.replied_at.map(|moment| moment.at(now)),
            rtt: handed.rtt,
            newest_request: handed.newest_request,
            quality: handed.quality.clone(),
            ..Self::new(epoch, handed.remote, now)
        }
    }

    /// Handles an authentic heartbeat; a request has already been answered. Returns the peer's
    /// source address if it has changed.
    pub(crate) fn handle(&mut self, from: SocketAddr, heartbeat: Heartbeat, now: Instant) -> Option<SocketAddr> {
        let Heartbeat { reply, stamp } = heartbeat;
        let newest = if reply { self.newest_reply } else { self.newest_request };
        let newer = newest.is_none_or(|newest| stamp > newest);
        if !newer || (reply && !self.is_ours(stamp, now)) {
            return None;
        }
        if reply {
            self.newest_reply = Some(stamp);
            self.take_reply(stamp, now);
        } else {
            self.newest_request = Some(stamp);
        }
        let moved = from != self.remote;
        self.remote = from;
        moved.then_some(from)
    }

    /// We recently sent traffic to the peer and received nothing back.
    pub(crate) fn handle_no_traffic(&mut self, now: Instant) {
        let probed_at = self.probed_at.is_some_and(|at| now < at + REPLY_TIMEOUT);
        if self.state == State::Alive && self.unanswered == 0 && !probed_at {
            // The traffic counts as an unanswered request.
            self.unanswered = 1;
            self.next_probe = now;
        }
    }

    /// Frames from the peer were lost.
    pub(crate) fn handle_loss(&mut self, now: Instant) {
        if self.state == State::Alive && self.unanswered == 0 && self.quality.interval().is_none() {
            self.next_probe = now;
        }
        self.quality.suspect();
    }

    /// Spreads a fixed rate of requests over all neighbours: a host with few of them learns of trouble sooner.
    pub(crate) fn share_with(&mut self, neighbours: usize) {
        let neighbours = u32::try_from(neighbours).unwrap_or(u32::MAX);
        self.idle_interval = (PER_NEIGHBOUR * neighbours).clamp(MIN_PROBE_INTERVAL, PROBE_INTERVAL);
    }

    /// The request that is due, if any.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> Option<Heartbeat> {
        if now < self.next_probe {
            return None;
        }
        if self.state == State::Alive && self.unanswered >= MAX_UNANSWERED {
            self.state = State::Lost(0);
        }
        Some(self.probe(now))
    }

    /// Creates a request, whether due or not.
    pub(crate) fn probe(&mut self, now: Instant) -> Heartbeat {
        let rtt = self.rtt.unwrap_or_default();
        let is_idle = self.unanswered == 0 && self.quality.interval().is_none();
        let pause = match self.state {
            // Another path keeps the connection alive.
            State::Unproven | State::Lost(_) if self.is_dead(now) => self.idle_interval,
            // The first ones may come before the peer has the keys.
            State::Unproven => Backoff::doubling(FIRST_RETRY, SEARCH_INTERVAL).pause_after(self.unanswered),
            State::Lost(_) => SEARCH_INTERVAL,
            State::Alive if is_idle => REPLY_TIMEOUT.max(rtt * 2),
            // However long the round trip, many replies can arrive before the last request is sent.
            State::Alive => RETRY_INTERVAL.max(rtt / 4),
        };
        self.probed_at = Some(now);
        self.unanswered += 1;
        self.next_probe = now + pause;
        let stamp = self.stamp(now);
        if self.pending.len() == MAX_PENDING {
            self.pending.pop_front();
        }
        self.pending.push_back(stamp);
        Heartbeat { reply: false, stamp }
    }

    /// When the next request is due. While none is answered that is often enough to see
    /// [`Self::is_alive`] and [`Self::is_dead`] change.
    pub(crate) fn poll_timeout(&self) -> Instant {
        self.next_probe
    }

    /// Whether requests are answered, so that frames may use this path.
    pub(crate) fn is_alive(&self) -> bool {
        self.state == State::Alive
    }

    /// Whether the path is alive and no reply is overdue.
    pub(crate) fn is_reliable(&self) -> bool {
        self.state == State::Alive && self.unanswered <= 2
    }

    /// Whether the path is lost or about to be, so that it is time to look for another.
    pub(crate) fn is_failing(&self) -> bool {
        matches!(self.state, State::Lost(_)) || self.unanswered >= FAILING
    }

    /// When the peer counts as dead if nothing more comes.
    pub(crate) fn dead_at(&self) -> Instant {
        self.replied_at.unwrap_or(self.started) + DEAD_TIMEOUT
    }

    /// No request was answered for too long.
    pub(crate) fn is_dead(&self, now: Instant) -> bool {
        now >= self.dead_at()
    }

    /// Requests sent since the last reply.
    pub(crate) fn unanswered(&self) -> u32 {
        self.unanswered
    }

    /// The peer's UDP address.
    pub(crate) fn remote(&self) -> SocketAddr {
        self.remote
    }

    /// The smoothed round-trip time.
    pub(crate) fn rtt(&self) -> Option<Duration> {
        self.rtt
    }

    fn take_reply(&mut self, stamp: u64, now: Instant) {
        let sent = self.epoch + Duration::from_micros(stamp);
        let sample = now.saturating_duration_since(sent);
        // A new sample has a weight of 1/8, as in TCP (RFC 6298).
        self.rtt = Some(self.rtt.map_or(sample, |rtt| (rtt * 7 + sample) / 8));
        self.replied_at = Some(now);
        self.unanswered = 0;
        let follows_loss = self.pending.front().is_some_and(|oldest| *oldest < stamp);
        self.pending.retain(|pending| *pending > stamp);
        // Requests are lost for want of keys, or in an outage, which says nothing about a path that works.
        let was_alive = self.state == State::Alive;
        self.quality.sample(sample, follows_loss && was_alive, now);
        self.state = match self.state {
            State::Lost(_) if follows_loss => State::Lost(1),
            State::Lost(answers) if answers + 1 < REPLIES_TO_RECOVER => State::Lost(answers + 1),
            State::Unproven | State::Alive | State::Lost(_) => State::Alive,
        };
        let pause = match self.state {
            State::Alive => self.quality.interval().unwrap_or(self.idle_interval),
            State::Unproven | State::Lost(_) => SEARCH_INTERVAL,
        };
        self.next_probe = self.probed_at.unwrap_or(sent) + pause;
    }

    fn is_ours(&self, stamp: u64, now: Instant) -> bool {
        let now = self.stamp(now);
        stamp <= now && now - stamp < u64::try_from(DEAD_TIMEOUT.as_micros()).unwrap_or(u64::MAX)
    }

    fn stamp(&self, now: Instant) -> u64 {
        let passed = now.saturating_duration_since(self.epoch).as_micros();
        u64::try_from(passed).unwrap_or(u64::MAX)
    }
}

/// Interval of heartbeats while they are answered: at most, at least, and for each neighbour. NATs keep a mapping for at
/// least 30 s.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const MIN_PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PER_NEIGHBOUR: Duration = Duration::from_millis(400);
/// Interval while the path is down or not proven yet.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// Delay between the first two heartbeats; it doubles with each one that follows.
const FIRST_RETRY: Duration = Duration::from_millis(20);
/// How long to wait for a reply before heartbeats are sent faster.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval while a reply is missing.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Missed replies in a row after which frames take another path.
const MAX_UNANSWERED: u32 = 13;
/// Missed replies in a row after which that path is prepared, a second earlier.
const FAILING: u32 = 8;
/// More requests than are ever on their way at once.
const MAX_PENDING: usize = 32;
/// Replies in a row after which they come back.
const REPLIES_TO_RECOVER: u32 = 3;
/// The connection ends after this long without a reply.
const DEAD_TIMEOUT: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use rand_chacha::ChaCha20Rng;
    use rand_core::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn questions_come_often_until_the_path_is_measured_and_then_every_five_seconds() {
        let (mut liveness, start) = start();
        let mut probed_at = vec![];
        let mut now = start;
        while now < start + Duration::from_secs(13) {
            now = liveness.poll_timeout();
            if let Some(request) = liveness.handle_timeout(now) {
                probed_at.push((now - start).as_millis());
                if now >= start + Duration::from_secs(1) {
                    liveness.handle(addr(1), reply(request), now + ms(2));
                }
            }
        }
        assert_eq!(probed_at, [0, 20, 60, 140, 300, 620, 1120, 1170, 1220, 1270, 6270, 11270, 16270]);
        assert_eq!(liveness.rtt(), Some(ms(2)));
    }

    #[test]
    fn without_answers_it_stops_being_alive_and_then_is_dead() {
        let (mut liveness, start) = start();
        assert!(!liveness.is_alive());
        answer_at_once(&mut liveness, start);
        let mut probed_at = vec![];
        while liveness.is_alive() {
            let now = liveness.poll_timeout();
            assert!(liveness.handle_timeout(now).is_some());
            probed_at.push((now - start).as_millis());
        }
        // The last one is the first of those that are asked in vain.
        let urgent = (0..12).map(|n| 6000 + n * 200);
        let expected: Vec<_> = [5000].into_iter().chain(urgent).chain([8400]).collect();
        assert_eq!(probed_at, expected);
        assert_eq!(liveness.poll_timeout(), start + ms(8900));
        assert!(!liveness.is_dead(start + ms(29_999)));
        assert!(liveness.is_dead(start + ms(30_000)));
    }

    #[test]
    fn what_is_sent_in_vain_is_a_question_at_once() {
        let (mut liveness, start) = start();
        answer_at_once(&mut liveness, start);
        // A flow that is answered by nothing but our own heartbeats asks for one a second.
        let mut probed_at = 0;
        for at in (0..10_000).step_by(500) {
            let now = start + ms(at);
            liveness.handle_no_traffic(now);
            if let Some(request) = liveness.handle_timeout(now) {
                liveness.handle(addr(1), reply(request), now + ms(1));
                probed_at += 1;
            }
        }
        assert_eq!(probed_at, 9);
        let cut = start + ms(10_100);
        liveness.handle_no_traffic(cut);
        while liveness.is_alive() {
            let now = liveness.poll_timeout();
            liveness.handle_timeout(now);
        }
        assert_eq!(liveness.poll_timeout() - cut, ms(2400 + 500));
    }

    #[test]
    fn one_that_was_lost_is_alive_again_after_three_answers() {
        let (mut liveness, start) = start();
        let request = liveness.probe(start);
        liveness.handle(addr(1), reply(request), start);
        while liveness.is_alive() {
            liveness.handle_timeout(liveness.poll_timeout());
        }
        for expected in [false, false, true] {
            let now = liveness.poll_timeout();
            let request = liveness.handle_timeout(now).unwrap();
            liveness.handle(addr(1), reply(request), now);
            assert_eq!(liveness.is_alive(), expected);
        }
    }

    #[test]
    fn chance_does_not_take_a_connection_down() {
        for (percent, hours) in [(5, 40), (20, 40)] {
            let mut rng = ChaCha20Rng::seed_from_u64(percent);
            let mut passes = || u64::from(rng.next_u32()) % 100 >= percent;
            let (mut liveness, start) = start();
            let request = liveness.probe(start);
            liveness.handle(addr(1), reply(request), start + ms(50));
            let end = start + Duration::from_secs(hours * 3600);
            let mut on_the_way: VecDeque<(Instant, Heartbeat)> = VecDeque::new();
            while liveness.poll_timeout() < end {
                let now = liveness.poll_timeout();
                let arrived = on_the_way.partition_point(|(at, _)| *at <= now);
                for (at, reply) in on_the_way.drain(..arrived) {
                    liveness.handle(addr(1), reply, at);
                }
                let request = liveness.handle_timeout(now);
                if let Some(request) = request.filter(|_| passes() && passes()) {
                    on_the_way.push_back((now + ms(50), reply(request)));
                }
                assert!(liveness.is_alive(), "{percent} %, {:?}", now - start);
            }
        }
    }

    #[test]
    fn a_host_that_asks_seldom_keeps_its_connections() {
        let (mut liveness, start) = start();
        let request = liveness.probe(start);
        liveness.handle(addr(1), reply(request), start);
        // Six seconds without a turn, and the answer is in the queue behind the clock.
        let late = start + ms(11_000);
        let request = liveness.handle_timeout(late).unwrap();
        assert!(liveness.is_alive());
        let later = late + ms(6_000);
        assert!(liveness.handle_timeout(later).is_some());
        assert!(liveness.is_alive());
        liveness.handle(addr(1), reply(request), later);
        assert!(liveness.is_reliable());
    }

    #[test]
    fn the_address_follows_the_newest_heartbeat_and_not_an_older_one() {
        let (mut liveness, now) = start();
        let request = |stamp| Heartbeat { reply: false, stamp };
        assert_eq!(liveness.handle(addr(2), request(10), now), Some(addr(2)));
        let late = liveness.handle(addr(1), request(9), now);
        assert_eq!((late, liveness.remote()), (None, addr(2)));
        assert_eq!(liveness.handle(addr(2), request(11), now), None);
    }

    #[test]
    fn answers_to_what_was_never_asked_count_for_nothing() {
        let (mut liveness, start) = start();
        let forged = Heartbeat { reply: true, stamp: 99_000_000 };
        assert_eq!(liveness.handle(addr(2), forged, start), None);
        assert!(!liveness.is_alive());
        let now = start + Duration::from_secs(60);
        let old = Heartbeat { reply: true, stamp: 1 };
        assert_eq!(liveness.handle(addr(2), old, now), None);
        assert_eq!(liveness.remote(), addr(1));
    }

    fn start() -> (Liveness, Instant) {
        let now = crate::clock::start();
        (Liveness::new(now, addr(1), now), now)
    }

    /// Makes it alive, on a path that has been measured.
    fn answer_at_once(liveness: &mut Liveness, now: Instant) {
        for _ in 0..4 {
            liveness.quality.sample(Duration::ZERO, false, now);
        }
        let request = liveness.probe(now);
        liveness.handle(addr(1), reply(request), now);
    }

    fn reply(request: Heartbeat) -> Heartbeat {
        Heartbeat { reply: true, ..request }
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn addr(n: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, n], 6783))
    }
}
