//! Flooded frames: each is delivered once and passed on once.
//!
//! Broadcast trees agree only while views of the topology do, so a flooded frame can arrive twice, or
//! loop. It is therefore identified by its origin and a sequence number ([`FloodNumber`]), and each
//! peer remembers what it has received from each origin ([`DuplicateFilter`]).
//!
//! ```text
//!         │◀───────────── MAX_STEP ──────────────▶│◀────────────── MAX_STEP ───────────────▶│
//!  ───────┼───────────────────┬───────────────────┼─────────────────────────────────────────┼───▶ number
//!  another│  too old: not new │  window: looked up│newest      new: becomes the newest      │another
//!  run    │                   │◀DUPLICATE_WINDOW ▶│                                         │run
//! ```
//!
//! Numbers are serial (RFC 1982): they wrap around. A restarted origin starts at a random number,
//! which lies far from its last one with a probability of 1 − 2⁻¹⁵; then a new window is begun.
//! Otherwise its frames are treated as old until no new one has come for five seconds, after which
//! there can be no copies of what came before.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use weft_wire::PeerName;

/// Numbers the frames we flood; shared by the threads that capture.
#[derive(Debug)]
pub struct FloodNumber(AtomicU32);

impl FloodNumber {
    /// Creates a counter that begins at `start`, which must be random at each start of the router.
    pub fn starting_at(start: u32) -> Self {
        Self(AtomicU32::new(start))
    }

    /// Sets the number of the next flooded frame.
    pub fn set(&self, next: u32) {
        self.0.store(next, Ordering::Relaxed);
    }

    /// Returns the number for the next flooded frame, and advances the counter.
    pub fn next(&self) -> u32 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// Tracks which of the last [`DUPLICATE_WINDOW`] flooded frames of each origin have been seen.
///
/// Invariant: at most [`MAX_ORIGINS`] windows, half a kilobyte each.
#[derive(Debug, Default)]
pub struct DuplicateFilter {
    origins: HashMap<PeerName, Window>,
    /// A logical clock that advances with each frame, to find the origin that was seen least recently.
    clock: u64,
}

#[derive(Debug)]
struct Window {
    newest: u32,
    /// The time at which the newest number arrived.
    newest_at: Instant,
    /// One bit for each number of the window, at the number modulo [`DUPLICATE_WINDOW`].
    bits: Box<[u64; WORDS]>,
    /// The value of [`DuplicateFilter::clock`] at the origin's last frame.
    last_seen: u64,
}

impl DuplicateFilter {
    /// Marks frame `number` of `origin` as seen, and returns whether it is new.
    ///
    /// Allocates only for an origin that was not seen before, or not among the last
    /// [`MAX_ORIGINS`].
    pub fn mark_seen(&mut self, origin: PeerName, number: u32, now: Instant) -> bool {
        self.clock += 1;
        if let Some(window) = self.origins.get_mut(&origin) {
            window.last_seen = self.clock;
            return window.mark_seen(number, now);
        }
        if self.origins.len() >= MAX_ORIGINS {
            self.evict();
        }
        let window = Window::starting_with(number, self.clock, now);
        self.origins.insert(origin, window);
        true
    }

    /// Forgets the origin seen least recently. `last_seen` differs for all, so the result does not depend on
    /// the order of the map.
    fn evict(&mut self) {
        let oldest = self.origins.iter().min_by_key(|(_, window)| window.last_seen);
        if let Some(oldest) = oldest.map(|(origin, _)| *origin) {
            self.origins.remove(&oldest);
        }
    }
}

impl Window {
    fn starting_with(number: u32, last_seen: u64, now: Instant) -> Self {
        let mut window = Self { newest: number, newest_at: now, bits: Box::new([0; WORDS]), last_seen };
        window.set(number);
        window
    }

    fn mark_seen(&mut self, number: u32, now: Instant) -> bool {
        let ahead = number.wrapping_sub(self.newest);
        let behind = self.newest.wrapping_sub(number);
        let is_stale = now.saturating_duration_since(self.newest_at) >= DUPLICATE_LIFETIME;
        if ahead != 0 && ahead <= MAX_STEP {
            self.advance(ahead);
            self.newest_at = now;
        } else if behind > MAX_STEP || is_stale {
            *self.bits = [0; WORDS];
            self.newest = number;
            self.newest_at = now;
        } else if behind >= DUPLICATE_WINDOW {
            return false;
        }
        self.set(number)
    }

    /// Advances the window, and clears the numbers that leave it.
    fn advance(&mut self, by: u32) {
        if by >= DUPLICATE_WINDOW {
            *self.bits = [0; WORDS];
        } else {
            for step in 1..=by {
                let (word, bit) = bit_position(self.newest.wrapping_add(step));
                if let Some(word) = self.bits.get_mut(word) {
                    *word &= !bit;
                }
            }
        }
        self.newest = self.newest.wrapping_add(by);
    }

    /// Marks a number of the window; returns whether it was not marked.
    fn set(&mut self, number: u32) -> bool {
        let (word, bit) = bit_position(number);
        let Some(word) = self.bits.get_mut(word) else {
            return false;
        };
        let new = *word & bit == 0;
        *word |= bit;
        new
    }
}

/// Returns the index of the word and the mask of the bit that stand for a number in the window.
fn bit_position(number: u32) -> (usize, u64) {
    let at = number % DUPLICATE_WINDOW;
    ((at / u64::BITS) as usize, 1 << (at % u64::BITS))
}

/// The number of an origin's latest flooded frames among which duplicates are recognised.
///
/// Copies of a frame arrive within a second or so of each other; this is a second of one origin
/// flooding 4,000 frames in it. A power of two, so that it divides the numbers' 2³².
pub const DUPLICATE_WINDOW: u32 = 4096;
/// The most origins remembered: twice `topology::MAX_PEERS`.
pub const MAX_ORIGINS: usize = 4096;
/// A flood number further than this from the newest, in either direction, belongs to another run of its origin.
const MAX_STEP: u32 = 1 << 16;
/// All copies of a frame arrive within this time.
const DUPLICATE_LIFETIME: Duration = Duration::from_secs(5);
const WORDS: usize = (DUPLICATE_WINDOW / u64::BITS) as usize;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_duplicate_filter_agrees_with_a_reference_model(start: u32, steps in prop::collection::vec(step(), 0..200)) {
            let now = crate::clock::start();
            let mut filter = DuplicateFilter::default();
            let mut reference = ReferenceFilter::default();
            let mut at = start;
            for step in steps {
                at = at.wrapping_add_signed(step);
                prop_assert_eq!(filter.mark_seen(peer(1), at, now), reference.mark_seen(at), "number {}", at);
            }
        }

        #[test]
        fn within_one_run_no_frame_is_new_twice(start: u32, offsets in prop::collection::vec(0..20_000_u32, 0..300)) {
            let now = crate::clock::start();
            let mut filter = DuplicateFilter::default();
            let mut new = BTreeSet::new();
            for number in offsets.into_iter().map(|offset| start.wrapping_add(offset)) {
                if filter.mark_seen(peer(1), number, now) {
                    prop_assert!(new.insert(number));
                }
            }
        }
    }

    #[test]
    fn each_origin_has_its_own_window() {
        let now = crate::clock::start();
        let mut filter = DuplicateFilter::default();
        assert!(filter.mark_seen(peer(1), 7, now));
        assert!(filter.mark_seen(peer(2), 7, now));
        assert!(!filter.mark_seen(peer(1), 7, now));
        assert!(!filter.mark_seen(peer(2), 7, now));
    }

    #[test]
    fn late_frames_are_accepted_only_within_the_window() {
        let now = crate::clock::start();
        let mut filter = DuplicateFilter::default();
        assert!(filter.mark_seen(peer(1), 10_000, now));
        assert!(filter.mark_seen(peer(1), 10_000 - (DUPLICATE_WINDOW - 1), now));
        assert!(!filter.mark_seen(peer(1), 10_000 - (DUPLICATE_WINDOW - 1), now));
        assert!(!filter.mark_seen(peer(1), 10_000 - DUPLICATE_WINDOW, now));
    }

    #[test]
    fn duplicates_are_detected_when_numbers_wrap_around() {
        let now = crate::clock::start();
        let mut filter = DuplicateFilter::default();
        for number in [u32::MAX - 1, 0, u32::MAX] {
            assert!(filter.mark_seen(peer(1), number, now));
            assert!(!filter.mark_seen(peer(1), number, now));
        }
    }

    #[test]
    fn an_origin_that_restarts_at_a_distant_number_is_accepted_at_once() {
        let now = crate::clock::start();
        for far in [MAX_STEP + 1, 1 << 31, u32::MAX - MAX_STEP] {
            let mut filter = DuplicateFilter::default();
            assert!(filter.mark_seen(peer(1), 5, now));
            let number = far.wrapping_add(5);
            assert!(filter.mark_seen(peer(1), number, now));
            assert!(!filter.mark_seen(peer(1), number, now));
            assert!(filter.mark_seen(peer(1), number.wrapping_add(1), now));
        }
    }

    #[test]
    fn an_origin_that_restarts_slightly_behind_is_accepted_after_the_duplicate_lifetime() {
        let now = crate::clock::start();
        for behind in [0, 1, DUPLICATE_WINDOW + 10, MAX_STEP] {
            let mut filter = DuplicateFilter::default();
            assert!(filter.mark_seen(peer(1), 100_000, now));
            let mut number = 100_000 - behind;
            let mut later = now + Duration::from_millis(500);
            while later < now + DUPLICATE_LIFETIME {
                let is_new = filter.mark_seen(peer(1), number, later);
                assert!(behind < DUPLICATE_WINDOW || !is_new, "{behind}");
                number += 1;
                later += Duration::from_secs(1);
            }
            for _ in 0..10 {
                assert!(filter.mark_seen(peer(1), number, later), "{behind}");
                assert!(!filter.mark_seen(peer(1), number, later), "{behind}");
                number += 1;
                later += Duration::from_secs(1);
            }
        }
    }

    #[test]
    fn the_least_recently_seen_origin_is_evicted() {
        let now = crate::clock::start();
        let mut filter = DuplicateFilter::default();
        for n in 0..MAX_ORIGINS {
            assert!(filter.mark_seen(peer(n), 1, now));
        }
        assert!(!filter.mark_seen(peer(0), 1, now));
        assert!(filter.mark_seen(peer(MAX_ORIGINS), 1, now));
        assert!(!filter.mark_seen(peer(0), 1, now), "seen a moment ago");
        assert!(filter.mark_seen(peer(1), 1, now), "was evicted");
        assert_eq!(filter.origins.len(), MAX_ORIGINS);
    }

    #[test]
    fn own_flood_numbers_increase_and_wrap_around() {
        let numbers = FloodNumber::starting_at(u32::MAX);
        assert_eq!([numbers.next(), numbers.next()], [u32::MAX, 0]);
    }

    /// A model of the filter without a bitmap: it keeps all numbers seen since the origin's last restart.
    #[derive(Default)]
    struct ReferenceFilter {
        newest: Option<u32>,
        seen: BTreeSet<u32>,
    }

    impl ReferenceFilter {
        fn mark_seen(&mut self, number: u32) -> bool {
            let Some(newest) = self.newest else {
                self.newest = Some(number);
                return self.seen.insert(number);
            };
            let distance = i64::from(number.wrapping_sub(newest) as i32);
            if distance.abs() > i64::from(MAX_STEP) {
                self.seen.clear();
            }
            if distance > 0 || distance.abs() > i64::from(MAX_STEP) {
                self.newest = Some(number);
            }
            let may_be_new = distance > -i64::from(DUPLICATE_WINDOW) || distance < -i64::from(MAX_STEP);
            may_be_new && self.seen.insert(number)
        }
    }

    /// Generates steps between flood numbers: mostly small, sometimes at the limits, sometimes arbitrary.
    fn step() -> impl Strategy<Value = i32> {
        let window = DUPLICATE_WINDOW as i32;
        let restart = MAX_STEP as i32;
        prop_oneof![
            6 => -70..70_i32,
            3 => -2 * window..2 * window,
            1 => restart - 2..restart + 3,
            1 => -restart - 2..-restart + 3,
            1 => any::<i32>(),
        ]
    }

    fn peer(n: usize) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, (n >> 8) as u8, n as u8])
    }
}
