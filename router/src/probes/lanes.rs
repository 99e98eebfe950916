//! Probes the further [lanes](weft_wire::lane) to a peer, to find those that are open for frames.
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
    /// The lanes that have not replied in this round of probes; empty between rounds.
    unanswered: Lanes,
    probes_left: u8,
    due: Instant,
    /// The earliest time at which open lanes are probed again.
    confirm_at: Instant,
    /// The earliest time at which closed lanes are probed again.
    retry_at: Instant,
    retry_interval: Backoff,
}

impl LaneProbes {
    pub(crate) fn new(open: Lanes, now: Instant) -> Self {
        Self {
            open,
            unanswered: Lanes::NONE,
            probes_left: 0,
            due: now,
            confirm_at: now,
            retry_at: now,
            retry_interval: Backoff::doubling(MIN_LANE_RETRY_INTERVAL, MAX_LANE_RETRY_INTERVAL),
        }
    }

    pub(crate) fn open(&self) -> Lanes {
        self.open
    }

    /// Closes and probes all further lanes, because the main lane has begun to work or leads to another address.
    pub(crate) fn begin(&mut self, now: Instant) {
        *self = Self::new(Lanes::NONE, now);
        self.start_round(Lanes::ALL_BUT_MAIN, now);
    }

    /// Probes the lanes that the flows of recent frames belong on, unless they were probed recently.
    pub(crate) fn handle_traffic(&mut self, wanted: Lanes, now: Instant) {
        if self.unanswered != Lanes::NONE || now < self.confirm_at {
            return;
        }
        let mut wanted = wanted.without(Lanes::of(Lane::MAIN));
        if now < self.retry_at {
            let closed = wanted.without(self.open);
            wanted = wanted.without(closed);
        }
        self.start_round(wanted, now);
    }

    pub(crate) fn handle_answer(&mut self, lane: Lane) {
        if self.unanswered.contains(lane) {
            self.unanswered = self.unanswered.without(Lanes::of(lane));
            self.open = self.open.with(Lanes::of(lane));
        }
    }

    /// Returns the lanes that are due for a probe, and closes those that have not answered a whole round.
    pub(crate) fn handle_timeout(&mut self, main: Reachability, now: Instant) -> Lanes {
        if self.poll_timeout().is_none_or(|due| now < due) {
            return Lanes::NONE;
        }
        if !main.reliable {
            // The replies are lost anyway, so their absence says nothing.
            self.unanswered = Lanes::NONE;
        } else if self.probes_left == 0 {
            self.open = self.open.without(std::mem::take(&mut self.unanswered));
            self.retry_at = now + self.retry_interval.next_pause();
        } else {
            if self.probes_left == LANE_CLOSED_AFTER_PROBES - PROBE_ALL_LANES_AFTER_PROBES {
                // Lanes mostly fail together, and each would otherwise cost a flow its own wait.
                self.unanswered = self.unanswered.with(self.open);
            }
            self.probes_left -= 1;
            self.due = now + LANE_PROBE_INTERVAL.max(main.rtt.unwrap_or_default() / 2);
        }
        self.unanswered
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        (self.unanswered != Lanes::NONE).then_some(self.due)
    }

    fn start_round(&mut self, lanes: Lanes, now: Instant) {
        self.unanswered = lanes;
        self.probes_left = LANE_CLOSED_AFTER_PROBES;
        self.due = now;
        self.confirm_at = now + LANE_CONFIRM_INTERVAL;
    }
}

/// The number of lost probes on one lane after which all open lanes are probed too.
const PROBE_ALL_LANES_AFTER_PROBES: u8 = 2;
/// The number of lost probes after which a lane is closed. It is high because a congested lane loses some.
const LANE_CLOSED_AFTER_PROBES: u8 = 10;
/// The interval between the probes of one round, unless half the round-trip time is longer.
const LANE_PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which a lane is probed while frames take it.
const LANE_CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// The time until closed lanes are first probed again. It doubles with each failed round.
const MIN_LANE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The longest time until closed lanes are probed again.
const MAX_LANE_RETRY_INTERVAL: Duration = Duration::from_secs(80);
