//! A host's line in one direction: a rate, and a queue that the containers' bulk traffic fills.
//!
//! The bulk traffic is a fluid. The routers' own packets are too few to add to the queue, but wait in it, and are lost
//! with the same share as all others while it overflows.

use std::time::{Duration, Instant};

/// The direction of a host's line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Direction {
    Up,
    Down,
}

/// A line with a plain queue. Rates are in Mbit/s.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Line {
    pub(crate) rate: f64,
    buffer: Duration,
    offered: f64,
    /// The queue when the offered rate was last set.
    queue: Duration,
    since: Instant,
}

impl Line {
    pub(crate) fn new(rate: f64, buffer: Duration, now: Instant) -> Self {
        Self { rate, buffer, offered: 0.0, queue: Duration::ZERO, since: now }
    }

    pub(crate) fn offer(&mut self, offered: f64, now: Instant) {
        *self = Self { offered, queue: self.delay(now), since: now, ..*self };
    }

    /// Returns the time for which a packet waits.
    pub(crate) fn delay(&self, now: Instant) -> Duration {
        let growth = (now - self.since).as_secs_f64() * (self.offered / self.rate - 1.0);
        Duration::from_secs_f64((self.queue.as_secs_f64() + growth).max(0.0)).min(self.buffer)
    }

    /// Returns the share of packets that are lost, per mille.
    pub(crate) fn loss(&self, now: Instant) -> u64 {
        if self.delay(now) < self.buffer { 0 } else { (1000.0 * (1.0 - self.rate / self.offered)) as u64 }
    }
}
