//! Path MTU discovery for datagrams (RFC 8899): how long a datagram to a peer may be.
//!
//! ```text
//!                  nothing longer is useful, or gets through
//!   ┌─── Searching ──────────────────────────────────────▶ Search complete
//!   │      ▲ ▲ ▲                                             │  │
//!   └──────┘ │ └──── after 15 s … 4 min: longer ones? ───────┘  │
//!   the size │                                                  │
//!   in use   └── does the size in use still get through? ───────┘
//!   is lost:     frames flow, and it was not confirmed for 10 s,
//!   start from   or 2 s if nothing comes back
//!   the base
//! ```
//!
//! Only replies of the peer count, because routers drop long datagrams silently or report it to somebody else.
//! The search starts from a size that every path carries. The first probe is as long as is useful, so that on
//! most paths one round trip is enough; if it is lost, a binary search follows. A path that does not even carry the base
//! size is a *black hole*.
//!
//! Invariants: only a reply raises the limit; it falls at once when the size in use does not get through while
//! short datagrams do; and it is never above what is useful.

use std::time::{Duration, Instant};

use weft_wire::Backoff;
use weft_wire::frame::ETHERNET_HEADER;
use weft_wire::lane::Lane;
use weft_wire::message::{MAX_FRAME_HEADER, Probe};
use weft_wire::packet::OVERHEAD;

/// The state of path MTU discovery on one UDP path. Sizes are of UDP payload, in bytes.
#[derive(Debug)]
pub(crate) struct PathMtu {
    /// The largest size that the network's frames can make use of.
    max_useful: u16,
    /// The size of the longest datagram that is sent.
    limit: u16,
    /// The smallest size that is known, or believed, not to pass; more than `max_useful` if there is none.
    too_long: u16,
    /// The number of the last probe.
    number: u32,
    /// The first probe number of the current address. Replies to earlier probes refer to another path.
    first_number: u32,
    /// The last time at which a probe as long as the limit passed.
    confirmed_at: Option<Instant>,
    /// The probe in progress; `None` while idle.
    probing: Option<Probing>,
    /// The time of the next attempt to raise the limit, if longer datagrams are of use.
    raise_at: Option<Instant>,
    /// The interval between attempts to raise the limit.
    raise_interval: Backoff,
    /// True if probes of the base size were lost, and no probe has passed since.
    is_black_hole: bool,
    /// True if the last search has ended below the size that whole packets need.
    splits_packets: bool,
    /// The earliest time at which [`JUMBO_SIZE`] is probed.
    jumbo_at: Instant,
}

/// A size being probed, the attempts left, and when the next is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Probing {
    size: u16,
    attempts_left: u8,
    due: Instant,
}

/// A summary of a path's heartbeats, by which lost probes are judged.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reachability {
    /// The round-trip time, once known.
    pub(crate) rtt: Option<Duration>,
    /// True if heartbeats currently get through. If not, a lost probe says nothing about its size.
    pub(crate) reliable: bool,
}

impl PathMtu {
    /// Starts path MTU discovery for a network with this MTU. The first probe is due at once. Probes are numbered
    /// upwards from `first_number`, so that the replies on several paths can be told apart.
    pub(crate) fn new(mtu: u16, first_number: u32, now: Instant) -> Self {
        let max_useful = mtu.saturating_add(OVERHEAD_PER_FRAME + VLAN_TAGS).clamp(BASE_SIZE, MAX_SIZE);
        let mut path = Self {
            max_useful,
            limit: BASE_SIZE,
            too_long: max_useful + 1,
            number: first_number,
            first_number,
            confirmed_at: None,
            probing: None,
            raise_at: None,
            raise_interval: Backoff::doubling(MIN_MTU_RAISE_INTERVAL, MAX_MTU_RAISE_INTERVAL),
            is_black_hole: false,
            splits_packets: false,
            jumbo_at: now,
        };
        path.begin(now);
        path
    }

    /// Restores the limit that the previous process has handed over.
    pub(crate) fn resume(&mut self, limit: u16, now: Instant) {
        self.limit = limit.clamp(BASE_SIZE, self.max_useful);
        self.raise(now);
    }

    /// Restarts the search from the base size, because the peer's address has changed or the limit no longer passes.
    pub(crate) fn begin(&mut self, now: Instant) {
        self.limit = BASE_SIZE;
        self.first_number = self.number.wrapping_add(1);
        self.confirmed_at = None;
        self.raise_interval.reset();
        self.raise(now);
    }

    /// Returns the size of the longest datagram that may be sent.
    pub(crate) fn limit(&self) -> u16 {
        self.limit
    }

    /// Returns whether the path drops datagrams of the base size, so that long frames cannot take it, even in pieces.
    pub(crate) fn is_black_hole(&self) -> bool {
        self.is_black_hole
    }

    /// Returns whether a search has ended, so that it is known if whole packets pass.
    pub(crate) fn is_known(&self) -> bool {
        self.carries_whole_packets() || self.splits_packets || self.probing.is_none()
    }

    /// Returns whether the path is known to be too narrow for whole packets.
    pub(crate) fn splits_packets(&self) -> bool {
        self.splits_packets && !self.carries_whole_packets()
    }

    fn carries_whole_packets(&self) -> bool {
        self.limit >= self.max_useful - VLAN_TAGS
    }

    /// Probes now and then whether the path has jumbo frames, because bulk traffic could be cut into longer pieces.
    pub(crate) fn try_jumbo(&mut self, now: Instant) {
        if self.probing.is_none() && (self.max_useful..JUMBO_SIZE).contains(&self.limit) && now >= self.jumbo_at {
            self.jumbo_at = now + MAX_MTU_RAISE_INTERVAL;
            self.probe(JUMBO_SIZE, MAX_PROBES, now);
        }
    }

    /// Returns the largest packet that fits one datagram: the known path MTU, capped at the network's MTU.
    pub(crate) fn mtu(&self) -> u16 {
        (self.limit - OVERHEAD_PER_FRAME).min(self.max_useful - OVERHEAD_PER_FRAME - VLAN_TAGS)
    }

    /// Confirms the limit with a probe if its last confirmation is old, because frames were recently sent to the peer.
    /// `has_response` says whether anything came back; nothing does if the path drops all the frames.
    pub(crate) fn handle_traffic(&mut self, has_response: bool, now: Instant) {
        let lifetime = if has_response { CONFIRMATION_LIFETIME } else { CONFIRMATION_LIFETIME_WITHOUT_RESPONSE };
        let is_stale = self.confirmed_at.is_none_or(|at| now >= at + lifetime);
        // Even the base size may stop passing. A path that is a black hole already is tried again by a timer.
        if self.probing.is_none() && is_stale && !self.is_black_hole {
            self.probe(self.limit, MAX_CONFIRMATIONS, now);
        }
    }

    /// Shortens the wait for the next probe of a black hole to the minimum, because frames could use the path.
    pub(crate) fn hurry_if_black_hole(&mut self, now: Instant) {
        if self.is_black_hole {
            self.raise_interval.reset();
            self.raise_at = self.raise_at.map(|at| at.min(now + MIN_MTU_RAISE_INTERVAL));
        }
    }

    /// Handles a reply to one of our probes.
    pub(crate) fn handle_answer(&mut self, answer: Probe, now: Instant) {
        let last_offset = self.number.wrapping_sub(self.first_number);
        let is_ours = answer.number.wrapping_sub(self.first_number) <= last_offset && last_offset < u32::MAX / 2;
        if !is_ours || answer.size < self.limit || (answer.size > self.max_useful && answer.size != JUMBO_SIZE) {
            return;
        }
        self.confirmed_at = Some(now);
        self.is_black_hole = false;
        let old_limit = std::mem::replace(&mut self.limit, answer.size);
        if self.too_long <= self.limit {
            self.too_long = self.max_useful + 1;
        }
        match self.probing {
            // This probe ends a search. A mere confirmation must not postpone the next attempt to raise the limit.
            Some(probing) if probing.size == BASE_SIZE && self.raise_at.is_none() => self.search(now),
            Some(probing) if probing.size <= old_limit => self.probing = None,
            Some(probing) if probing.size <= self.limit => self.search(now),
            Some(_) | None => {}
        }
    }

    /// Handles the kernel's refusal to send a datagram of this size, which exceeds the MTU of a local interface.
    pub(crate) fn handle_too_long(&mut self, size: u16, now: Instant) {
        if size <= self.limit {
            if self.limit > BASE_SIZE {
                self.begin(now);
            }
            return;
        }
        self.too_long = self.too_long.min(size);
        if self.probing.is_some_and(|probing| probing.size >= size) {
            self.search(now);
        }
    }

    /// Advances the search, and returns the probe that is due, if any.
    pub(crate) fn handle_timeout(&mut self, reachability: Reachability, now: Instant) -> Option<Probe> {
        if now < self.poll_timeout()? {
            return None;
        }
        match self.probing {
            None => self.raise(now),
            Some(Probing { size, attempts_left: 0, .. }) => self.handle_lost_probe(size, now),
            Some(_) => {}
        }

        let probing = self.probing.as_mut()?;
        let spacing =
            if probing.size > self.limit && reachability.reliable { MTU_PROBE_TIMEOUT } else { CONFIRMATION_TIMEOUT };
        probing.due = now + spacing.max(reachability.rtt.unwrap_or_default() * 3);
        if reachability.reliable {
            probing.attempts_left -= 1;
        }
        self.number = self.number.wrapping_add(1);
        Some(Probe { reply: false, lane: Lane::MAIN, size: probing.size, number: self.number })
    }

    /// Returns when [`Self::handle_timeout`] is due.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.probing.map(|probing| probing.due).or(self.raise_at)
    }

    /// Returns whether a size is being probed; if not, the next timeout is only an attempt to raise the limit.
    pub(crate) fn is_probing(&self) -> bool {
        self.probing.is_some()
    }

    /// Continues the search after all attempts to probe this size have gone unanswered.
    fn handle_lost_probe(&mut self, size: u16, now: Instant) {
        if size > self.limit {
            self.too_long = size;
            self.search(now);
        } else if size == BASE_SIZE {
            self.is_black_hole = true;
            self.search(now);
        } else {
            self.begin(now);
        }
    }

    /// Probes up to the largest useful size again.
    fn raise(&mut self, now: Instant) {
        self.too_long = self.max_useful + 1;
        self.probing = None;
        self.raise_at = None;
        if self.limit < self.max_useful {
            self.probe(self.max_useful, MAX_PROBES, now);
        }
    }

    /// Continues the search between the sizes known to pass and to fail.
    fn search(&mut self, now: Instant) {
        self.probing = None;
        self.raise_at = None;
        if self.limit >= self.max_useful {
            self.splits_packets = false;
            self.raise_interval.reset();
        } else if self.too_long - self.limit > SEARCH_STEP {
            self.probe(self.limit.midpoint(self.too_long), MAX_PROBES, now);
        } else if self.limit == BASE_SIZE && self.confirmed_at.is_none() && !self.is_black_hole {
            self.probe(BASE_SIZE, MAX_CONFIRMATIONS, now);
        } else {
            self.splits_packets = true;
            self.raise_at = Some(now + self.raise_interval.next_pause());
        }
    }

    fn probe(&mut self, size: u16, attempts_left: u8, now: Instant) {
        self.probing = Some(Probing { size, attempts_left, due: now });
    }
}

/// The datagram size that every path carries: IPv4 guarantees 576 bytes including headers (RFC 1122 §3.3.2), and IPv6
/// more.
pub(crate) const BASE_SIZE: u16 = 576 - 20 - 8;
/// The datagram size on a path with jumbo frames: an eighth of the longest packet, which any MTU near 9,000 carries.
const JUMBO_SIZE: u16 = 8160;
/// The longest datagram over IPv4.
const MAX_SIZE: u16 = u16::MAX - 20 - 8;
/// The datagram overhead around the packet in an untagged frame.
const OVERHEAD_PER_FRAME: u16 = (ETHERNET_HEADER + MAX_FRAME_HEADER + OVERHEAD) as u16;
/// The length of two VLAN tags, which no MTU includes.
const VLAN_TAGS: u16 = 8;
/// The search for the path MTU ends when its two bounds are within this many bytes of each other.
const SEARCH_STEP: u16 = 8;
/// The number of lost probes after which a size counts as too long. If one datagram in five is lost each way, one size
/// in twenty is wrongly rejected, until longer sizes are tried again.
const MAX_PROBES: u8 = 3;
/// The number of lost probes after which the size in use is given up.
const MAX_CONFIRMATIONS: u8 = 6;
/// Time between two probes of a size, unless the round-trip time is longer.
const MTU_PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// Time between two probes of the size in use: long enough that a burst of losses does not hit them all. Also used
/// while nothing gets through.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(400);
/// The time for which a confirmation of the size in use is valid.
const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(10);
/// The time for which a confirmation of the size in use is valid while frames are sent and nothing comes back.
const CONFIRMATION_LIFETIME_WITHOUT_RESPONSE: Duration = Duration::from_secs(2);
/// The time until longer sizes are first tried again. It doubles with each search that ends below the useful size.
const MIN_MTU_RAISE_INTERVAL: Duration = Duration::from_secs(15);
/// The longest time until longer sizes are tried again.
const MAX_MTU_RAISE_INTERVAL: Duration = Duration::from_secs(240);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand_chacha::ChaCha20Rng;
    use rand_core::{Rng, SeedableRng};

    use super::*;

    /// The largest useful datagram size for a network with an MTU of 1376.
    const USEFUL_SIZE: u16 = 1447;
    const RTT: Duration = Duration::from_millis(20);

    /// A simulated path that drops datagrams above a size, and others at random.
    struct SimulatedPath {
        mtu: PathMtu,
        now: Instant,
        start: Instant,
        /// The longest datagram that the path carries.
        path_limit: u16,
        /// The longest datagram that the local interface sends.
        local_limit: u16,
        /// The percentage of datagrams that are lost, in each direction.
        loss: u32,
        rng: ChaCha20Rng,
        /// True if frames get a response from the peer.
        has_response: bool,
        answers: Vec<(Instant, Probe)>,
        probed_sizes: Vec<u16>,
    }

    impl SimulatedPath {
        fn new(path_limit: u16) -> Self {
            let now = crate::clock::start();
            Self {
                mtu: PathMtu::new(1376, 0, now),
                now,
                start: now,
                path_limit,
                local_limit: u16::MAX,
                loss: 0,
                rng: ChaCha20Rng::seed_from_u64(1),
                has_response: true,
                answers: vec![],
                probed_sizes: vec![],
            }
        }

        /// Lets time pass, with frames being sent all the while.
        fn run(&mut self, duration: Duration) {
            let end = self.now + duration;
            let mut traffic = self.now;
            loop {
                let answer = self.answers.iter().map(|(at, _)| *at).min();
                let due = [self.mtu.poll_timeout(), answer, Some(traffic)];
                let next = due.into_iter().flatten().min().unwrap().max(self.now);
                if next > end {
                    break;
                }
                self.now = next;
                if traffic <= self.now {
                    self.mtu.handle_traffic(self.has_response, self.now);
                    traffic = self.now + Duration::from_millis(500);
                }
                self.step();
            }
            self.now = end;
        }

        fn step(&mut self) {
            let now = self.now;
            let (due, later): (Vec<_>, Vec<_>) = self.answers.drain(..).partition(|(at, _)| *at <= now);
            self.answers = later;
            for (_, answer) in due {
                self.mtu.handle_answer(answer, now);
            }
            let reachability = Reachability { rtt: Some(RTT), reliable: self.path_limit > 0 };
            while let Some(probe) = self.mtu.handle_timeout(reachability, now) {
                self.probed_sizes.push(probe.size);
                assert!(self.probed_sizes.len() < 5000, "probing never ends");
                if probe.size > self.local_limit {
                    self.mtu.handle_too_long(probe.size, now);
                } else if probe.size <= self.path_limit && self.escapes_loss() && self.escapes_loss() {
                    self.answers.push((now + RTT, probe.answer().unwrap()));
                }
            }
            let limit = self.mtu.limit();
            assert!((BASE_SIZE..=USEFUL_SIZE).contains(&limit), "{limit}");
        }

        fn escapes_loss(&mut self) -> bool {
            self.rng.next_u32() % 100 >= self.loss
        }

        /// Runs until the limit is within a search step of the best possible one, and returns how long that took.
        fn run_until_settled(&mut self, within: Duration) -> Duration {
            let begin = self.now;
            let best = self.path_limit.min(self.local_limit).min(USEFUL_SIZE);
            while !(best - SEARCH_STEP..=best).contains(&self.mtu.limit()) {
                assert!(self.now - begin < within, "{} for {best} after {:?}", self.mtu.limit(), self.now - self.start);
                self.run(Duration::from_millis(10));
            }
            self.now - begin
        }
    }

    #[test]
    fn the_full_mtu_is_found_in_one_round_trip() {
        let mut sim = SimulatedPath::new(1472);
        assert_eq!(sim.run_until_settled(RTT), RTT);
        assert_eq!(sim.mtu.limit(), USEFUL_SIZE);
        assert_eq!(sim.mtu.mtu(), 1376);
        sim.run(Duration::from_secs(9));
        assert_eq!(sim.probed_sizes, [USEFUL_SIZE]);
    }

    #[test]
    fn an_idle_path_is_not_probed_after_the_search() {
        let mut sim = SimulatedPath::new(1472);
        sim.run_until_settled(RTT);
        assert_eq!(sim.mtu.poll_timeout(), None);
    }

    #[test]
    fn the_size_in_use_is_confirmed_every_ten_seconds() {
        let mut sim = SimulatedPath::new(1472);
        sim.run(Duration::from_hours(1));
        let count = sim.probed_sizes.len();
        assert!((300..=361).contains(&count), "{count}");
        assert_eq!(sim.mtu.limit(), USEFUL_SIZE);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn any_path_mtu_is_found_within_four_seconds(path_limit in BASE_SIZE..1500, local_limit in BASE_SIZE..1500) {
            let mut sim = SimulatedPath { local_limit, ..SimulatedPath::new(path_limit) };
            sim.run_until_settled(Duration::from_secs(4));
            sim.run(Duration::from_secs(60));
            sim.run_until_settled(Duration::ZERO);
        }

        #[test]
        fn a_changed_path_mtu_is_detected(first in BASE_SIZE..1500, second in BASE_SIZE..1500, at in 0_u64..60) {
            let mut sim = SimulatedPath::new(first);
            sim.run(Duration::from_secs(at));
            sim.path_limit = second;
            // A smaller MTU shows at the next confirmation, and a larger one at the next attempt to raise the limit.
            let within = if second < first { 20 } else { 250 };
            sim.run_until_settled(Duration::from_secs(within));
        }
    }

    #[test]
    fn a_limit_at_the_base_size_rises_again_under_traffic() {
        let mut sim = SimulatedPath::new(BASE_SIZE);
        sim.run(Duration::from_secs(3));
        sim.path_limit = BASE_SIZE + SEARCH_STEP + 1;
        sim.run_until_settled(Duration::from_secs(250));
    }

    #[test]
    fn the_limit_falls_within_thirteen_seconds_if_long_datagrams_are_dropped() {
        let mut sim = SimulatedPath::new(1472);
        sim.run(Duration::from_secs(101));
        sim.path_limit = 672;
        let begin = sim.now;
        while sim.mtu.limit() > 672 {
            sim.run(Duration::from_millis(10));
        }
        assert!(sim.now - begin < Duration::from_secs(13));
        let search_time = sim.run_until_settled(Duration::from_secs(4));
        assert!(search_time > Duration::ZERO);
        sim.path_limit = 1472;
        sim.run_until_settled(Duration::from_secs(250));
    }

    #[test]
    fn unanswered_frames_make_the_limit_fall_sooner() {
        let mut sim = SimulatedPath::new(1472);
        sim.run(Duration::from_secs(101));
        sim.path_limit = 672;
        sim.has_response = false;
        sim.run(Duration::from_secs(5));
        assert!(sim.mtu.limit() <= 672);
    }

    #[test]
    fn a_datagram_refused_by_the_kernel_lowers_the_limit_at_once() {
        let mut sim = SimulatedPath::new(1472);
        sim.run(Duration::from_secs(5));
        sim.local_limit = 1172;
        sim.mtu.handle_too_long(1447, sim.now);
        assert_eq!(sim.mtu.limit(), BASE_SIZE);
        sim.run_until_settled(Duration::from_secs(1));
    }

    #[test]
    fn loss_of_a_fifth_rarely_lowers_the_limit() {
        let mut sim = SimulatedPath { loss: 20, ..SimulatedPath::new(1472) };
        let mut full = 0;
        for _ in 0..3600 {
            sim.run(Duration::from_secs(1));
            full += u32::from(sim.mtu.limit() == USEFUL_SIZE);
        }
        assert!(full > 3400, "{full} of 3600 seconds");
    }

    #[test]
    fn a_total_outage_keeps_the_limit() {
        let mut sim = SimulatedPath::new(1472);
        sim.run(Duration::from_secs(5));
        sim.path_limit = 0;
        sim.run(Duration::from_secs(60));
        assert_eq!(sim.mtu.limit(), USEFUL_SIZE);
        let probe_count = sim.probed_sizes.len();
        assert!(probe_count < 150, "{probe_count} probes");
        sim.path_limit = 1472;
        sim.run(Duration::from_secs(2));
        assert_eq!(sim.mtu.limit(), USEFUL_SIZE);
    }

    #[test]
    fn a_new_address_restarts_the_search_and_ignores_old_replies() {
        let mut sim = SimulatedPath::new(1472);
        sim.run(Duration::from_secs(1));
        let old = Probe { reply: true, lane: Lane::MAIN, size: USEFUL_SIZE, number: sim.mtu.number };
        sim.mtu.begin(sim.now);
        assert_eq!(sim.mtu.limit(), BASE_SIZE);
        sim.mtu.handle_answer(old, sim.now);
        assert_eq!(sim.mtu.limit(), BASE_SIZE, "an answer of the old path");
        assert_eq!(sim.run_until_settled(RTT), RTT);
    }

    #[test]
    fn unsolicited_replies_do_not_raise_the_limit() {
        let mut path = PathMtu::new(1376, 0, crate::clock::start());
        for number in [0, 1, 2, u32::MAX] {
            let answer = Probe { reply: true, lane: Lane::MAIN, size: 1000, number };
            path.handle_answer(answer, crate::clock::start());
        }
        assert_eq!(path.limit(), BASE_SIZE);
    }

    #[test]
    fn sizes_stay_in_range_for_any_network_mtu() {
        let now = crate::clock::start();
        for mtu in [0, 68, 576, 1376, 9000, u16::MAX] {
            let path = PathMtu::new(mtu, 0, now);
            assert!(path.mtu() <= mtu.max(BASE_SIZE));
            assert!(path.max_useful <= MAX_SIZE);
        }
    }
}
