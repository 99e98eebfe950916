//! Which further [lanes](weft_wire::lane) to a peer are open, so that frames may take them.
//!
//! A firewall or NAT may pass one flow and no other, and one path of a fabric may fail alone. So all lanes are probed when
//! the main one begins to work, and after that those that frames want. They open before they are needed because a flow
//! that changed its lane could overtake itself.
//!
//! Invariant: only a reply opens a lane.

use std::time::{Duration, Instant};

use weft_wire::Backoff;
use weft_wire::lane::{Lane, Lanes};

use crate::probes::path_mtu::Reachability;

/// The state of the further lanes to one peer.
#[derive(Debug)]
pub(crate) struct LaneProbes {
    open: Lanes,
    /// Those that have not replied in this round of probes; none between rounds.
    asked: Lanes,
    tries: u8,
    due: Instant,
    /// When open lanes may be probed again, and when closed ones.
    confirm_at: Instant,
    retry_at: Instant,
    retry_interval: Backoff,
}

impl LaneProbes {
    pub(crate) fn new(open: Lanes, now: Instant) -> Self {
        Self {
            open,
            asked: Lanes::NONE,
            tries: 0,
            due: now,
            confirm_at: now,
            retry_at: now,
            retry_interval: Backoff::doubling(FIRST_RETRY, MAX_RETRY),
        }
    }

    pub(crate) fn open(&self) -> Lanes {
        self.open
    }

    /// Starts over, because the main lane has begun to work, or leads to another address.
    pub(crate) fn begin(&mut self, now: Instant) {
        *self = Self::new(Lanes::NONE, now);
        self.ask(Lanes::FURTHER, now);
    }

    /// Frames were sent whose flows belong on these lanes.
    pub(crate) fn handle_traffic(&mut self, wanted: Lanes, now: Instant) {
        if self.asked != Lanes::NONE || now < self.confirm_at {
            return;
        }
        let mut wanted = wanted.without(Lanes::of(Lane::MAIN));
        if now < self.retry_at {
            wanted = wanted.without(wanted.without(self.open));
        }
        self.ask(wanted, now);
    }

    pub(crate) fn handle_answer(&mut self, lane: Lane) {
        if self.asked.contains(lane) {
            self.asked = self.asked.without(Lanes::of(lane));
            self.open = self.open.with(Lanes::of(lane));
        }
    }

    /// The lanes that are due for a probe.
    pub(crate) fn handle_timeout(&mut self, main: Reachability, now: Instant) -> Lanes {
        if self.poll_timeout().is_none_or(|due| now < due) {
            return Lanes::NONE;
        }
        if !main.reliable {
            // The replies are lost anyway, so their absence says nothing.
            self.asked = Lanes::NONE;
        } else if self.tries == 0 {
            self.open = self.open.without(std::mem::take(&mut self.asked));
            self.retry_at = now + self.retry_interval.next_pause();
        } else {
            if self.tries == TRIES - SUSPICIOUS {
                // Lanes mostly fail together, and each would otherwise cost a flow its own wait.
                self.asked = self.asked.with(self.open);
            }
            self.tries -= 1;
            self.due = now + SPACING.max(main.rtt.unwrap_or_default() / 2);
        }
        self.asked
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        (self.asked != Lanes::NONE).then_some(self.due)
    }

    fn ask(&mut self, lanes: Lanes, now: Instant) {
        (self.asked, self.tries, self.due) = (lanes, TRIES, now);
        self.confirm_at = now + CONFIRM_INTERVAL;
    }
}

/// Lost probes after which all open lanes are probed too.
const SUSPICIOUS: u8 = 2;
/// Lost probes after which a lane is closed, and the time between them. A lane that is full loses some.
const TRIES: u8 = 10;
const SPACING: Duration = Duration::from_millis(200);
/// How often a lane is probed while frames take it.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// The time until closed lanes are tried again: at first, and at most.
const FIRST_RETRY: Duration = Duration::from_secs(5);
const MAX_RETRY: Duration = Duration::from_secs(80);
