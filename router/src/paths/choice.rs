//! Which path frames take, and why each of the others does not get them.
//!
//! * While the path in use works, frames leave it only for one that is measured, is not held down, and costs at least
//!   [`MARGIN`] less. The preferred path need only cost no more. Verdicts stand still on a steady path, so the choice does.
//! * When the path in use fails, they take the cheapest that answers.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::path::{Path, Source};
use super::{Action, Paths};
use crate::probes::quality::Loss;

/// How much less a path must cost than the one in use, in milliseconds: more than a verdict on delay may be wrong by.
const MARGIN: u16 = 10;

/// How a path compares with the one in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rank {
    /// Frames take it.
    InUse,
    /// Frames are about to take it.
    Better,
    /// It works, and costs more, or too little less.
    NotBetter,
    /// It may be better, and is being measured.
    OnTrial,
    /// It is better, but frames have left it not long ago. They may return at this time.
    HeldDown(Instant),
    /// It drops long datagrams.
    Blocked,
    /// It does not answer.
    Silent,
    /// It is not probed, since it could not be better.
    NotTried,
    /// It is not probed, since the neighbour's release knows one path at a time.
    OldRelease,
    /// It is UDP, and an operator has forced TCP.
    Forbidden,
}

/// One path to a neighbour, for people.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathStatus {
    /// The neighbour's address.
    pub address: SocketAddr,
    /// Whether it is a data stream.
    pub is_tcp: bool,
    /// How it compares with the one in use.
    pub rank: Rank,
    /// Its measurements, while it works.
    pub measured: Option<Measured>,
}

/// The measurements of a path that works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Measured {
    /// The smoothed round trip.
    pub rtt: Duration,
    /// How many heartbeats it loses.
    pub loss: Loss,
    /// The largest packet that fits one datagram; none for TCP.
    pub mtu: Option<u16>,
    /// Its cost in milliseconds.
    pub cost: u16,
}

impl Paths {
    /// All paths, the one in use first.
    pub(crate) fn statuses(&self, now: Instant) -> Vec<PathStatus> {
        let others = self.others.iter().filter(|path| !self.has_other_stream(path));
        let others = others.map(|path| status(path, self.rank(path, now)));
        [status(&self.in_use, Rank::InUse)].into_iter().chain(others).collect()
    }

    /// Moves the frames to a better path, if there is one.
    pub(super) fn choose(&mut self, now: Instant) {
        let is_given_up = self.is_given_up();
        let candidates = self.others.iter().enumerate().filter(|(_, path)| {
            if is_given_up { self.can_take_over(path) } else { self.rank(path, now) == Rank::Better }
        });
        let Some((best, _)) = candidates.min_by_key(|(_, path)| (path.cost(), !path.is_preferred())) else {
            return;
        };
        let has_failed = self.in_use.is_failing() && self.in_use.liveness.rtt().is_some();
        let left = self.in_use.address.ip();
        self.switch_to(best, now);
        if has_failed && self.in_use.address.ip() != left {
            self.actions.push_back(Action::AddressFailed(left));
        }
    }

    /// Whether a path of this cost would win against the one in use.
    pub(super) fn would_win(&self, path: &Path, cost: u16) -> bool {
        let margin = if path.is_preferred() { 0 } else { MARGIN };
        cost.saturating_add(margin) <= self.in_use.cost()
    }

    /// Whether an operator has ruled a path out.
    pub(super) fn is_forbidden(&self, path: &Path) -> bool {
        self.options.is_some_and(|options| options.is_tcp_only) && !path.is_tcp()
    }

    /// Whether the neighbour lets us try a path while the one in use works. Release 0.2.0 takes every heartbeat for a move,
    /// and keeps a stream only while UDP fails.
    pub(super) fn may_try(&self, path: &Path) -> bool {
        self.options.is_some() || (self.in_use.is_tcp() && !path.is_tcp())
    }

    /// Takes the first path by TCP before it works, so that a connection that is forced to TCP sends no datagram at all.
    pub(super) fn begin_with_tcp(&mut self, now: Instant) {
        if let Some(first) = self.others.iter().position(|path| path.source == Source::First && path.is_tcp()) {
            self.switch_to(first, now);
        }
    }

    /// Whether any path that answers is better than the one in use.
    fn is_given_up(&self) -> bool {
        let never_worked = self.in_use.liveness.rtt().is_none() && self.in_use.is_doubtful();
        never_worked || self.in_use.is_failing() || self.is_forbidden(&self.in_use)
    }

    fn can_take_over(&self, path: &Path) -> bool {
        let is_fresh = path.liveness.replied_at() > self.in_use.liveness.replied_at();
        path.liveness.is_reliable() && is_fresh && !self.is_forbidden(path)
    }

    fn rank(&self, path: &Path, now: Instant) -> Rank {
        if self.is_forbidden(path) {
            Rank::Forbidden
        } else if path.plan.is_resting() {
            if self.may_try(path) { Rank::NotTried } else { Rank::OldRelease }
        } else if !path.liveness.is_alive() {
            if self.could_win_by_tcp(path) { Rank::Silent } else { Rank::NotBetter }
        } else if path.is_blocked() {
            Rank::Blocked
        } else if !self.may_try(path) || !self.would_win(path, path.cost()) {
            Rank::NotBetter
        } else if self.options.is_none() {
            // Release 0.2.0 closes its stream soon after UDP works again.
            Rank::Better
        } else if let Some(until) = path.hold_down.until(now) {
            Rank::HeldDown(until)
        } else if path.is_proven() && path.liveness.is_reliable() {
            Rank::Better
        } else {
            Rank::OnTrial
        }
    }

    /// False for a stream that was closed because it had lost its trial.
    fn could_win_by_tcp(&self, path: &Path) -> bool {
        !path.is_tcp() || path.liveness.rtt().is_none() || self.would_win(path, path.cost())
    }

    fn switch_to(&mut self, other: usize, now: Instant) {
        let Some(path) = self.others.get_mut(other) else {
            return;
        };
        std::mem::swap(&mut self.in_use, path);
        path.hold_down.begin(now);
        self.in_use.hold_down.recover(now);
        // The neighbour learns from the next request that we use it.
        self.in_use.liveness.hurry(now);
    }
}

fn status(path: &Path, rank: Rank) -> PathStatus {
    let is_current = match rank {
        Rank::InUse => path.liveness.is_alive(),
        Rank::Better | Rank::NotBetter | Rank::OnTrial | Rank::HeldDown(_) => true,
        Rank::Blocked | Rank::Silent | Rank::NotTried | Rank::OldRelease | Rank::Forbidden => false,
    };
    let measured = path.liveness.rtt().filter(|_| is_current).map(|rtt| Measured {
        rtt,
        loss: path.liveness.quality.loss(),
        mtu: path.mtu().map(|mtu| mtu.mtu()),
        cost: path.cost(),
    });
    PathStatus { address: path.address, is_tcp: path.is_tcp(), rank, measured }
}
