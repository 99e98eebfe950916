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
//! size is *blocked*.
//!
//! Invariants: only a reply raises the limit; it falls at once when the size in use does not get through while
//! short datagrams do; and it is never above what is useful.

use std::time::{Duration, Instant};

use weft_wire::Backoff;
use weft_wire::frame::ETHERNET_HEADER;
use weft_wire::lane::Lane;
use weft_wire::message::{MAX_FRAME_HEADER, Probe};
use weft_wire::packet::OVERHEAD;

/// How long the datagrams on the path to one peer may be; lengths are of UDP payload, in bytes.
#[derive(Debug)]
pub(crate) struct PathMtu {
    /// The largest useful size.
    useful: u16,
    /// The longest that is sent.
    limit: u16,
    /// The shortest that is known, or believed, not to pass; more than `useful` if none is.
    too_long: u16,
    /// The number of the last probe.
    number: u32,
    /// Replies to earlier probes refer to another path.
    since: u32,
    /// When a datagram as long as the limit passed last.
    confirmed: Option<Instant>,
    /// The probe in progress; `None` while idle.
    probing: Option<Probing>,
    /// When longer ones are tried again, if any are of use.
    raise_at: Option<Instant>,
    /// The interval between such attempts.
    raise_interval: Backoff,
    /// Whether probes of the base size were lost, and nothing has passed since.
    is_blocked: bool,
}

/// A size being probed, the attempts left, and when the next is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Probing {
    size: u16,
    tries: u8,
    due: Instant,
}

/// What heartbeats show about the path.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reachability {
    /// The round-trip time, once known.
    pub(crate) rtt: Option<Duration>,
    /// Whether heartbeats currently get through. If not, a lost probe says nothing about its size.
    pub(crate) reliable: bool,
}

impl PathMtu {
    /// For frames of a network with this MTU. The first probe is due at once. Probes are numbered upwards from
    /// `first_number`, so that the replies on several paths can be told apart.
    pub(crate) fn new(mtu: u16, first_number: u32, now: Instant) -> Self {
        let useful = mtu.saturating_add(OVERHEAD_PER_FRAME + VLAN_TAGS).clamp(BASE_SIZE, MAX_SIZE);
        let mut path = Self {
            useful,
            limit: BASE_SIZE,
            too_long: useful + 1,
            number: first_number,
            since: first_number,
            confirmed: None,
            probing: None,
            raise_at: None,
            raise_interval: Backoff::doubling(RAISE_INTERVAL, MAX_RAISE_INTERVAL),
            is_blocked: false,
        };
        path.begin(now);
        path
    }

    /// Continues with the limit that a predecessor found.
    pub(crate) fn resume(&mut self, limit: u16, now: Instant) {
        self.limit = limit.clamp(BASE_SIZE, self.useful);
        self.raise(now);
    }

    /// Starts over, because the peer's address has changed.
    pub(crate) fn begin(&mut self, now: Instant) {
        self.limit = BASE_SIZE;
        self.since = self.number.wrapping_add(1);
        self.confirmed = None;
        self.raise_interval.reset();
        self.raise(now);
    }

    /// The longest datagram that may be sent.
    pub(crate) fn limit(&self) -> u16 {
        self.limit
    }

    /// Whether the path drops datagrams of the base size, so that long frames cannot take it, even in pieces.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Whether a probe has passed, or the path is known to be blocked.
    pub(crate) fn is_known(&self) -> bool {
        self.limit > BASE_SIZE || self.probing.is_none() || self.confirmed.is_some()
    }

    /// The largest packet that fits one datagram: the known path MTU, capped at the network's MTU.
    pub(crate) fn mtu(&self) -> u16 {
        (self.limit - OVERHEAD_PER_FRAME).min(self.useful - OVERHEAD_PER_FRAME - VLAN_TAGS)
    }

    /// Frames were recently sent to the peer. `heard` says whether anything came back; nothing does if
    /// the path drops them all.
    pub(crate) fn handle_traffic(&mut self, heard: bool, now: Instant) {
        let good_for = if heard { CONFIRMED_LIFETIME } else { CONFIRMED_LIFETIME_UNHEARD };
        let old = self.confirmed.is_none_or(|at| now >= at + good_for);
        // Even the base size may stop passing. A path that is blocked already is tried again by a timer.
        if self.probing.is_none() && old && !self.is_blocked {
            self.probe(self.limit, MAX_CONFIRMATIONS, now);
        }
    }

    /// Frames could use this path. If it is blocked, it is tried again at the shortest interval.
    pub(crate) fn hurry_if_blocked(&mut self, now: Instant) {
        if self.is_blocked {
            self.raise_interval.reset();
            self.raise_at = self.raise_at.map(|at| at.min(now + RAISE_INTERVAL));
        }
    }

    /// Handles a reply to one of our probes.
    pub(crate) fn handle_answer(&mut self, answer: Probe, now: Instant) {
        let asked = self.number.wrapping_sub(self.since);
        let ours = answer.number.wrapping_sub(self.since) <= asked && asked < u32::MAX / 2;
        if !ours || answer.size < self.limit || answer.size > self.useful {
            return;
        }
        self.confirmed = Some(now);
        self.is_blocked = false;
        let before = std::mem::replace(&mut self.limit, answer.size);
        if self.too_long <= self.limit {
            self.too_long = self.useful + 1;
        }
        match self.probing {
            Some(probing) if probing.size == BASE_SIZE => self.search(now),
            Some(probing) if probing.size <= before => self.probing = None,
            Some(probing) if probing.size <= self.limit => self.search(now),
            Some(_) | None => {}
        }
    }

    /// The kernel would not send a datagram of this size: a link of this host is too narrow.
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

    /// The probe that is due, if any.
    pub(crate) fn handle_timeout(&mut self, reachability: Reachability, now: Instant) -> Option<Probe> {
        if now < self.poll_timeout()? {
            return None;
        }
        match self.probing {
            None => self.raise(now),
            Some(Probing { size, tries: 0, .. }) => self.is_lost(size, now),
            Some(_) => {}
        }
        let (limit, probing) = (self.limit, self.probing.as_mut()?);
        let spacing = if probing.size > limit && reachability.reliable { PROBE_TIMEOUT } else { CONFIRMATION_TIMEOUT };
        probing.due = now + spacing.max(reachability.rtt.unwrap_or_default() * 3);
        probing.tries -= u8::from(reachability.reliable);
        self.number = self.number.wrapping_add(1);
        Some(Probe { reply: false, lane: Lane::MAIN, size: probing.size, number: self.number })
    }

    /// When [`Self::handle_timeout`] has something to do.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.probing.map(|probing| probing.due).or(self.raise_at)
    }

    /// Whether a size is being probed; if not, the next timeout is only an attempt to raise the limit.
    pub(crate) fn is_probing(&self) -> bool {
        self.probing.is_some()
    }

    /// A probe has used up its attempts.
    fn is_lost(&mut self, size: u16, now: Instant) {
        if size > self.limit {
            self.too_long = size;
            self.search(now);
        } else if size == BASE_SIZE {
            self.is_blocked = true;
            self.search(now);
        } else {
            self.begin(now);
        }
    }

    /// Probes up to the largest useful size again.
    fn raise(&mut self, now: Instant) {
        self.too_long = self.useful + 1;
        (self.probing, self.raise_at) = (None, None);
        if self.limit < self.useful {
            self.probe(self.useful, MAX_PROBES, now);
        }
    }

    /// Continues the search between the sizes known to pass and to fail.
    fn search(&mut self, now: Instant) {
        (self.probing, self.raise_at) = (None, None);
        if self.limit == self.useful {
            self.raise_interval.reset();
        } else if self.too_long - self.limit > SEARCH_STEP {
            self.probe(self.limit.midpoint(self.too_long), MAX_PROBES, now);
        } else if self.limit == BASE_SIZE && self.confirmed.is_none() && !self.is_blocked {
            self.probe(BASE_SIZE, MAX_CONFIRMATIONS, now);
        } else {
            self.raise_at = Some(now + self.raise_interval.next_pause());
        }
    }

    fn probe(&mut self, size: u16, tries: u8, now: Instant) {
        self.probing = Some(Probing { size, tries, due: now });
    }
}

/// What every path carries: IPv4 promises datagrams of 576 bytes with their headers (RFC 1122 §3.3.2),
/// IPv6 more.
pub(crate) const BASE_SIZE: u16 = 576 - 20 - 8;
/// The longest datagram over IPv4.
const MAX_SIZE: u16 = u16::MAX - 20 - 8;
/// The datagram overhead around the packet in an untagged frame.
const OVERHEAD_PER_FRAME: u16 = (ETHERNET_HEADER + MAX_FRAME_HEADER + OVERHEAD) as u16;
/// Two tags, which no MTU counts.
const VLAN_TAGS: u16 = 8;
/// The search ends when its two limits are this close.
const SEARCH_STEP: u16 = 8;
/// Lost probes after which a size counts as too long. If one datagram in five is lost each way, one size in twenty is
/// wrongly rejected, until longer ones are tried again.
const MAX_PROBES: u8 = 3;
/// Lost probes after which the size in use is given up.
const MAX_CONFIRMATIONS: u8 = 6;
/// Time between two probes of a size, unless the round-trip time is longer.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// Time between two probes of the size in use: long enough that a burst of losses does not hit them all. Also used
/// while nothing gets through.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(400);
/// How long a confirmation of the size in use is valid.
const CONFIRMED_LIFETIME: Duration = Duration::from_secs(10);
/// The same while frames are sent and nothing comes back.
const CONFIRMED_LIFETIME_UNHEARD: Duration = Duration::from_secs(2);
/// Time until longer sizes are tried again: at first, and at most.
const RAISE_INTERVAL: Duration = Duration::from_secs(15);
const MAX_RAISE_INTERVAL: Duration = Duration::from_secs(240);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand_chacha::ChaCha20Rng;
    use rand_core::{Rng, SeedableRng};

    use super::*;

    /// What a network with an MTU of 1376 wants.
    const WANTED: u16 = 1447;
    const RTT: Duration = Duration::from_millis(20);

    /// A way that carries datagrams up to a size, some of them.
    struct World {
        path: PathMtu,
        now: Instant,
        start: Instant,
        carries: u16,
        /// What the link of this host carries.
        link: u16,
        /// So many of a hundred are lost, each way.
        loss: u32,
        rng: ChaCha20Rng,
        /// Whether frames are answered by others.
        heard: bool,
        answers: Vec<(Instant, Probe)>,
        asked: Vec<u16>,
    }

    impl World {
        fn new(carries: u16) -> Self {
            let now = crate::clock::start();
            Self {
                path: PathMtu::new(1376, 0, now),
                now,
                start: now,
                carries,
                link: u16::MAX,
                loss: 0,
                rng: ChaCha20Rng::seed_from_u64(1),
                heard: true,
                answers: vec![],
                asked: vec![],
            }
        }

        /// Lets time pass, with frames being sent all the while.
        fn run(&mut self, duration: Duration) {
            let end = self.now + duration;
            let mut traffic = self.now;
            loop {
                let answer = self.answers.iter().map(|(at, _)| *at).min();
                let due = [self.path.poll_timeout(), answer, Some(traffic)];
                let next = due.into_iter().flatten().min().unwrap().max(self.now);
                if next > end {
                    break;
                }
                self.now = next;
                if traffic <= self.now {
                    self.path.handle_traffic(self.heard, self.now);
                    traffic = self.now + Duration::from_millis(500);
                }
                self.step();
            }
            self.now = end;
        }

        fn step(&mut self) {
            let now = self.now;
            let (due, later) = self.answers.drain(..).partition(|(at, _)| *at <= now);
            self.answers = later;
            let due: Vec<(Instant, Probe)> = due;
            for (_, answer) in due {
                self.path.handle_answer(answer, now);
            }
            let reachability = Reachability { rtt: Some(RTT), reliable: self.carries > 0 };
            while let Some(probe) = self.path.handle_timeout(reachability, now) {
                self.asked.push(probe.size);
                assert!(self.asked.len() < 5000, "it asks without end");
                let mut passes = || self.rng.next_u32() % 100 >= self.loss;
                if probe.size > self.link {
                    self.path.handle_too_long(probe.size, now);
                } else if probe.size <= self.carries && passes() && passes() {
                    self.answers.push((now + RTT, probe.answer().unwrap()));
                }
            }
            let limit = self.path.limit();
            assert!((BASE_SIZE..=WANTED).contains(&limit), "{limit}");
        }

        /// The time until the limit is that, or near enough.
        fn settles(&mut self, within: Duration) -> Duration {
            let begin = self.now;
            let best = self.carries.min(self.link).min(WANTED);
            let good = |path: &PathMtu| (best - SEARCH_STEP..=best).contains(&path.limit());
            while !good(&self.path) {
                assert!(
                    self.now - begin < within,
                    "{} for {best} after {:?}",
                    self.path.limit(),
                    self.now - self.start
                );
                self.run(Duration::from_millis(10));
            }
            self.now - begin
        }
    }

    #[test]
    fn on_most_paths_one_round_trip_tells_all() {
        let mut world = World::new(1472);
        assert_eq!(world.settles(RTT), RTT);
        assert_eq!(world.path.limit(), WANTED);
        assert_eq!(world.path.mtu(), 1376);
        world.run(Duration::from_secs(9));
        assert_eq!(world.asked, [WANTED]);
    }

    #[test]
    fn without_frames_nothing_is_asked() {
        let mut world = World::new(1472);
        world.settles(RTT);
        assert_eq!(world.path.poll_timeout(), None);
    }

    #[test]
    fn the_size_in_use_is_confirmed_every_ten_seconds() {
        let mut world = World::new(1472);
        world.run(Duration::from_secs(3600));
        let count = world.asked.len();
        assert!((300..=361).contains(&count), "{count}");
        assert_eq!(world.path.limit(), WANTED);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn whatever_a_path_carries_is_found_out(carries in BASE_SIZE..1500, link in BASE_SIZE..1500) {
            let mut world = World { link, ..World::new(carries) };
            world.settles(Duration::from_secs(4));
            world.run(Duration::from_secs(60));
            world.settles(Duration::ZERO);
        }

        #[test]
        fn a_path_that_changes_is_found_out(first in BASE_SIZE..1500, second in BASE_SIZE..1500, at in 0_u64..60) {
            let mut world = World::new(first);
            world.run(Duration::from_secs(at));
            world.carries = second;
            // What is narrower shows at the next confirmation, what is wider when it is looked for.
            let within = if second < first { 20 } else { 250 };
            world.settles(Duration::from_secs(within));
        }
    }

    #[test]
    fn a_path_that_begins_to_swallow_long_datagrams_is_narrow_within_thirteen_seconds() {
        let mut world = World::new(1472);
        world.run(Duration::from_secs(101));
        world.carries = 672;
        let begin = world.now;
        while world.path.limit() > 672 {
            world.run(Duration::from_millis(10));
        }
        assert!(world.now - begin < Duration::from_secs(13));
        let more = world.settles(Duration::from_secs(4));
        assert!(more > Duration::ZERO);
        world.carries = 1472;
        world.settles(Duration::from_secs(250));
    }

    #[test]
    fn frames_that_nothing_answers_make_it_look_sooner() {
        let mut world = World::new(1472);
        world.run(Duration::from_secs(101));
        (world.carries, world.heard) = (672, false);
        world.run(Duration::from_secs(5));
        assert!(world.path.limit() <= 672);
    }

    #[test]
    fn a_link_that_becomes_narrow_is_believed_at_once() {
        let mut world = World::new(1472);
        world.run(Duration::from_secs(5));
        world.link = 1172;
        world.path.handle_too_long(1447, world.now);
        assert_eq!(world.path.limit(), BASE_SIZE);
        world.settles(Duration::from_secs(1));
    }

    #[test]
    fn one_datagram_in_five_lost_costs_little() {
        let mut world = World { loss: 20, ..World::new(1472) };
        let mut full = 0;
        for _ in 0..3600 {
            world.run(Duration::from_secs(1));
            full += u32::from(world.path.limit() == WANTED);
        }
        assert!(full > 3400, "{full} of 3600 seconds");
    }

    #[test]
    fn silence_of_all_sizes_tells_nothing() {
        let mut world = World::new(1472);
        world.run(Duration::from_secs(5));
        world.carries = 0;
        world.run(Duration::from_secs(60));
        assert_eq!(world.path.limit(), WANTED);
        let seldom = world.asked.len();
        assert!(seldom < 150, "{seldom} questions");
        world.carries = 1472;
        world.run(Duration::from_secs(2));
        assert_eq!(world.path.limit(), WANTED);
    }

    #[test]
    fn another_address_is_another_path() {
        let mut world = World::new(1472);
        world.run(Duration::from_secs(1));
        let old = Probe { reply: true, lane: Lane::MAIN, size: WANTED, number: world.path.number };
        world.path.begin(world.now);
        assert_eq!(world.path.limit(), BASE_SIZE);
        world.path.handle_answer(old, world.now);
        assert_eq!(world.path.limit(), BASE_SIZE, "an answer of the old path");
        assert_eq!(world.settles(RTT), RTT);
    }

    #[test]
    fn answers_that_were_not_asked_for_change_nothing() {
        let mut path = PathMtu::new(1376, 0, crate::clock::start());
        for number in [0, 1, 2, u32::MAX] {
            let answer = Probe { reply: true, lane: Lane::MAIN, size: 1000, number };
            path.handle_answer(answer, crate::clock::start());
        }
        assert_eq!(path.limit(), BASE_SIZE);
    }

    #[test]
    fn any_mtu_has_its_sizes() {
        let now = crate::clock::start();
        for mtu in [0, 68, 576, 1376, 9000, u16::MAX] {
            let path = PathMtu::new(mtu, 0, now);
            assert!(path.mtu() <= mtu.max(BASE_SIZE));
            assert!(path.useful <= MAX_SIZE);
        }
    }
}
