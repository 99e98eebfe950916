//! The cost that we publish for a link: how much worse than a perfect one it is, in milliseconds.
//!
//! Bad news is published at once, and good news after a hold-down that doubles with each relapse, as in route flap damping
//! (RFC 2439). So a link that is bad only while it is in use is tried ever more rarely.

use std::time::{Duration, Instant};

use weft_wire::Backoff;

use crate::probes::quality::Quality;

/// A link's published cost.
#[derive(Debug)]
pub(crate) struct Cost {
    published: u16,
    hold_down: Backoff,
    rose_at: Instant,
    /// When it fell, unless it has risen since.
    fell_at: Option<Instant>,
}

impl Cost {
    pub(crate) fn new(published: u16, now: Instant) -> Self {
        Self { published, hold_down: Backoff::doubling(HOLD_DOWN, MAX_HOLD_DOWN), rose_at: now, fell_at: None }
    }

    pub(crate) fn published(&self) -> u16 {
        self.published
    }

    /// Follows the cost that was [`measure`]d; returns whether the published one has changed.
    pub(crate) fn update(&mut self, measured: u16, now: Instant) -> bool {
        if measured > self.published {
            match self.fell_at.take() {
                Some(at) if now < at + RELAPSE => self.hold_down.grow(),
                Some(_) => self.hold_down.reset(),
                None => {}
            }
            self.rose_at = now;
        } else if measured < self.published && now >= self.rose_at + self.hold_down.pause() {
            self.fell_at = Some(now);
        } else {
            return false;
        }
        self.published = measured;
        true
    }
}

/// What a path of this quality costs at present.
pub(crate) fn measure(quality: &Quality, is_over_tcp: bool) -> u16 {
    let delay = u16::try_from(quality.delay().as_millis()).unwrap_or(u16::MAX);
    delay.saturating_add(if quality.is_lossy() { LOSSY } else { 0 }).saturating_add(if is_over_tcp {
        OVER_TCP
    } else {
        0
    })
}

/// Loss slows a TCP stream more than any detour on earth.
const LOSSY: u16 = 500;
/// TCP is the last resort: all flows in it wait for each segment that is lost.
const OVER_TCP: u16 = 1000;
const HOLD_DOWN: Duration = Duration::from_secs(15);
const MAX_HOLD_DOWN: Duration = Duration::from_secs(16 * 60);
/// A rise so soon after a fall is a relapse.
const RELAPSE: Duration = Duration::from_secs(10 * 60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_that_is_bad_whenever_it_is_used_is_tried_ever_more_rarely() {
        let start = crate::clock::start();
        let mut cost = Cost::new(0, start);
        let falls = (0..3600).filter(|second| {
            let is_used = cost.published() == 0;
            let now = start + Duration::from_secs(*second);
            cost.update(measure(&Quality::default(), is_used), now) && !is_used
        });
        assert_eq!(falls.collect::<Vec<_>>(), [15, 46, 107, 228, 469, 950, 1911, 2872]);
    }
}
