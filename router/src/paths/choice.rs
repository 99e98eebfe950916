//! Chooses the path that frames take, and ranks the other paths against it.
//!
//! * While the path in use works, frames leave it only for one that is measured, is not held down, and costs at least
//!   [`PATH_SWITCH_MARGIN`] less. A path with lesser [`Drawbacks`] need only cost no more. Verdicts do not change on a
//!   steady path, so neither does the choice.
//! * When the path in use fails, they take the cheapest that answers. That is how they fall back to TCP when UDP is
//!   blocked: see `UDP_BLOCKED_AFTER_HEARTBEATS` in [`crate::probes::liveness`].

use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::path::{Path, Source};
use super::{Action, Paths};
use crate::probes::path_mtu::PathMtu;
use crate::probes::quality::Loss;

/// The amount by which a path must cost less than the one in use, in milliseconds: more than a verdict on delay may be
/// wrong by.
const PATH_SWITCH_MARGIN: u16 = 10;

/// The status of a path in comparison with the path in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rank {
    /// Frames take the path.
    InUse,
    /// The path is better than the one in use, and frames are about to take it.
    Better,
    /// The path works, but is not enough cheaper than the one in use.
    NotBetter,
    /// The path may be better, and is being measured.
    OnTrial,
    /// The path is better, but frames have left it recently. They may return at this time.
    HeldDown(Instant),
    /// The path drops long datagrams.
    DropsLongDatagrams,
    /// The path does not answer heartbeats.
    Silent,
    /// The path is not probed, since it could not be better.
    NotTried,
    /// The path is UDP, and an operator has forced TCP.
    Forbidden,
}

/// The status of one path to a neighbour, as shown to operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathStatus {
    /// The neighbour's address.
    pub address: SocketAddr,
    /// True if the path is a data stream, false if it is UDP.
    pub is_tcp: bool,
    /// The result of comparing the path with the one in use.
    pub rank: Rank,
    /// The path's measurements, while it works.
    pub measured: Option<PathMeasurements>,
}

/// The measurements of a path that works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathMeasurements {
    /// The smoothed round trip.
    pub rtt: Duration,
    /// The level of heartbeat loss on the path.
    pub loss: Loss,
    /// The size of the largest packet that fits one datagram; `None` for TCP.
    pub mtu: Option<u16>,
    /// The path's cost in milliseconds.
    pub cost: u16,
}

/// What counts against a path among equally near ones, the gravest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    is_tcp: bool,
    is_untrusted: bool,
    is_tunnel: bool,
    splits_packets: bool,
    is_not_preferred: bool,
}

/// A move of a neighbour's frames to another path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathChange {
    to: SocketAddr,
    is_tcp: bool,
    why: &'static str,
}

impl fmt::Display for PathChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let transport = if self.is_tcp { "TCP" } else { "UDP" };
        write!(f, "frames take {transport} to {}, because {}", self.to, self.why)
    }
}

impl Paths {
    /// Returns the status of all paths, the one in use first.
    pub(crate) fn statuses(&self, now: Instant) -> Vec<PathStatus> {
        let others = self
            .others
            .iter()
            .filter(|path| !self.has_other_stream(path))
            .map(|path| status(path, self.rank(path, now)));
        std::iter::once(status(&self.in_use, Rank::InUse)).chain(others).collect()
    }

    /// Moves the frames to a better path, if there is one.
    pub(super) fn choose(&mut self, now: Instant) {
        let must_leave = self.must_leave_path_in_use();
        let candidates = self.others.iter().enumerate().filter(|(_, path)| {
            if must_leave { self.can_take_over(path) } else { self.rank(path, now) == Rank::Better }
        });
        let Some((best, path)) = candidates.min_by_key(|(_, path)| (path.cost(), self.drawbacks(path))) else {
            return;
        };
        let change = PathChange { to: path.address, is_tcp: path.is_tcp(), why: self.reason_to_take(path) };
        self.actions.push_back(Action::Report(change));

        let has_failed = self.in_use.is_failing() && self.in_use.liveness.has_answered();
        let old_address = self.in_use.address.ip();
        self.switch_to(best, now);
        if has_failed && self.in_use.address.ip() != old_address {
            self.actions.push_back(Action::AddressFailed(old_address));
        }
    }

    /// Returns whether a path of this cost would win against the one in use.
    pub(super) fn would_win(&self, path: &Path, cost: u16) -> bool {
        // TCP is no nearer than UDP to the same address. It only seems so while the verdict on UDP's delay lags behind.
        if path.is_tcp() && path.address.ip() == self.in_use.address.ip() && self.in_use.is_flawless_udp() {
            return false;
        }
        let margin = if self.drawbacks(path) < self.drawbacks(&self.in_use) { 0 } else { PATH_SWITCH_MARGIN };
        cost.saturating_add(margin) <= self.in_use.cost()
    }

    /// Returns whether an operator has ruled a path out.
    pub(super) fn is_forbidden(&self, path: &Path) -> bool {
        self.options.is_some_and(|options| options.is_tcp_only) && !path.is_tcp()
    }

    /// Selects the first TCP path before it works, so that a connection that is forced to TCP sends no datagram at all.
    pub(super) fn begin_with_tcp(&mut self, now: Instant) {
        if let Some(first) = self.others.iter().position(|path| path.source == Source::First && path.is_tcp()) {
            self.switch_to(first, now);
        }
    }

    /// Returns whether the path in use is failing or forbidden, so that any path that answers is better.
    fn must_leave_path_in_use(&self) -> bool {
        let never_worked = !self.in_use.liveness.has_answered() && self.in_use.is_doubtful();
        never_worked || self.in_use.is_failing() || self.is_forbidden(&self.in_use)
    }

    fn drawbacks(&self, path: &Path) -> Drawbacks {
        Drawbacks {
            is_tcp: path.is_tcp(),
            is_untrusted: !self.underlay.is_trusted(path.address.ip()),
            is_tunnel: self.underlay.is_tunnel(path.address.ip()),
            splits_packets: path.mtu().is_some_and(PathMtu::splits_packets),
            is_not_preferred: !path.is_preferred(),
        }
    }

    /// Returns why frames leave the path in use for this one.
    fn reason_to_take(&self, path: &Path) -> &'static str {
        let old = self.drawbacks(&self.in_use);
        let new = self.drawbacks(path);
        let reasons = [
            (self.awaits_allowed_path(), "--force-tcp rules out UDP"),
            (self.must_leave_path_in_use(), "the former path does not answer"),
            (self.in_use.is_black_hole(), "the former path drops long datagrams"),
            (self.in_use.liveness.quality.loss() != Loss::Tolerable, "the former path loses packets"),
            (old.is_tcp && !new.is_tcp, "UDP works again"),
            (path.cost() < self.in_use.cost(), "its round trip is shorter"),
            (old.is_untrusted && !new.is_untrusted, "its subnet is trusted"),
            (old.is_tunnel && !new.is_tunnel, "the former path leads through a tunnel"),
            (old.splits_packets && !new.splits_packets, "it carries whole packets"),
        ];
        reasons.into_iter().find(|(holds, _)| *holds).map_or("the connection was made at that address", |(_, why)| why)
    }

    fn can_take_over(&self, path: &Path) -> bool {
        let is_fresh = path.liveness.replied_at() > self.in_use.liveness.replied_at();
        path.liveness.is_reliable() && is_fresh && !self.is_forbidden(path)
    }

    fn rank(&self, path: &Path, now: Instant) -> Rank {
        if self.is_forbidden(path) {
            Rank::Forbidden
        } else if path.plan.is_resting() {
            Rank::NotTried
        } else if !path.liveness.is_alive() {
            if self.is_still_candidate(path) { Rank::Silent } else { Rank::NotBetter }
        } else if path.is_black_hole() {
            Rank::DropsLongDatagrams
        } else if !self.would_win(path, path.cost()) {
            Rank::NotBetter
        } else if let Some(until) = path.hold_down.until(now) {
            Rank::HeldDown(until)
        } else if path.is_proven() && path.liveness.is_reliable() {
            Rank::Better
        } else {
            Rank::OnTrial
        }
    }

    /// Returns whether a path that is not alive could still win. False for a data stream that was closed because it had
    /// lost its trial.
    fn is_still_candidate(&self, path: &Path) -> bool {
        !path.is_tcp() || !path.liveness.has_answered() || self.would_win(path, path.cost())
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
        Rank::DropsLongDatagrams | Rank::Silent | Rank::NotTried | Rank::Forbidden => false,
    };
    let rtt = if is_current { path.liveness.rtt() } else { None };
    let measured = rtt.map(|rtt| PathMeasurements {
        rtt,
        loss: path.liveness.quality.loss(),
        mtu: path.mtu().map(|mtu| mtu.mtu()),
        cost: path.cost(),
    });
    PathStatus { address: path.address, is_tcp: path.is_tcp(), rank, measured }
}
