//! How often each path is probed: as rarely as its part in the choice allows.
//!
//! | path | probed |
//! | --- | --- |
//! | in use | every 2 to 5 s; every 20 s on a metered link that is idle |
//! | one that could be better | every 5 s while frames flow, and else every 15 s, or 60 s if metered |
//! | one that could not | never |
//! | all, while the one in use is in doubt | twice a second |
//!
//! While a verdict that matters is in question, samples are taken quickly: without limit while frames flow, and from a
//! [`Budget`](super::plan::Budget) on an idle link. So neither loss nor jitter makes an idle link expensive.

use std::time::{Duration, Instant};

use super::Paths;
use super::cost::price;
use super::path::{Path, Source};
use super::plan::Plan;
use crate::probes::liveness::{Pace, SEARCH_INTERVAL};
use crate::probes::quality::Loss;

impl Paths {
    /// Works out anew what is to be sent on each path.
    pub(super) fn plan(&mut self, now: Instant) {
        self.in_use.plan = self.plan_in_use(now);
        let plans: Vec<Plan> = self.others.iter().map(|path| self.plan_other(path, now)).collect();
        for (path, plan) in self.others.iter_mut().zip(plans) {
            // A path that is not measured closely may change unnoticed.
            if plan.is_resting() || path.is_blocked() {
                path.liveness.quality.interrupt();
            }
            path.plan = plan;
        }
    }

    /// The pause between the heartbeats of a path in use about which nothing is in question.
    pub(super) fn steady_interval(&self, is_tcp: bool, now: Instant) -> Duration {
        if self.is_metered() && !self.has_frames(now) {
            METERED_INTERVAL
        } else if is_tcp {
            // Each heartbeat in a stream causes acknowledgements too.
            MAX_INTERVAL
        } else {
            // A host spreads a fixed rate of requests over its neighbours, and with few it learns of trouble sooner.
            (PER_NEIGHBOUR * self.neighbours).clamp(MIN_INTERVAL, MAX_INTERVAL)
        }
    }

    /// Whether a path has no stream, while another one has one to the same host address.
    pub(super) fn has_other_stream(&self, path: &Path) -> bool {
        let is_closed = path.stream().is_some_and(|stream| stream.id().is_none());
        let mut open = self.all().filter(|other| other.is_tcp() && other.via().is_some());
        is_closed && open.any(|other| other.address.ip() == path.address.ip())
    }

    fn plan_in_use(&self, now: Instant) -> Plan {
        let path = &self.in_use;
        let steady = self.steady_interval(path.is_tcp(), now);
        let alive = self.sampling_interval(path, path.liveness.quality.is_in_question(), now).unwrap_or(steady);
        self.plan_at(path, Pace { alive, silent: SEARCH_INTERVAL }, true, now)
    }

    fn plan_other(&self, path: &Path, now: Instant) -> Plan {
        if self.is_forbidden(path) {
            return Plan::default();
        }
        let is_forced_out = self.is_forbidden(&self.in_use);
        if self.in_use.is_doubtful() || is_forced_out {
            let is_urgent = self.in_use.is_failing() || is_forced_out;
            let mut plan = self.plan_at(path, Pace { alive: SEARCH_INTERVAL, silent: SEARCH_INTERVAL }, is_urgent, now);
            if !is_urgent {
                plan.open_at = None;
            }
            return plan;
        }
        let could_win = self.may_try(path) && self.would_win(path, self.least_possible_cost(path));
        // The neighbour may use a stream that we do not, and it sends nothing before our first heartbeat.
        let is_open_stream = path.is_tcp() && path.via().is_some();
        if !could_win && !is_open_stream && !self.is_tcp_to_prove(path) {
            return Plan::default();
        }
        let standby = self.standby_interval(now);
        let is_contender = could_win && !path.is_blocked() && self.would_win(path, path.least_cost());
        let is_lossy = path.liveness.quality.loss() != Loss::Tolerable;
        let is_in_question = path.liveness.quality.is_in_question() || (!path.is_proven() && !is_lossy);
        let sampling = if is_contender { self.sampling_interval(path, is_in_question, now) } else { None };
        // Most addresses that have never answered belong to networks that we cannot reach.
        let is_remote = path.liveness.rtt().is_none() && path.source != Source::First && !self.has_frames(now);
        let silent = if is_remote { standby * 4 } else { standby };
        self.plan_at(path, Pace { alive: sampling.unwrap_or(standby), silent }, false, now)
    }

    fn plan_at(&self, path: &Path, pace: Pace, is_urgent: bool, now: Instant) -> Plan {
        // A member may name a third party's address for its peer, which must get no long datagrams before it has answered.
        let is_vouched_for = path.liveness.is_alive() || (self.is_direct && path.is_preferred() && !path.is_failing());
        let has_use = path.mtu().is_some_and(|mtu| mtu.is_probing() || mtu.is_blocked()) || self.has_frames(now);
        Plan {
            pace: Some(pace),
            is_budgeted: pace.alive == WHILE_IN_QUESTION && !self.has_frames(now),
            probes_size: is_vouched_for && has_use,
            open_at: self.next_opening(path, is_urgent, now),
        }
    }

    /// The pause between the samples of a path whose verdicts matter, if they are to come faster than usual.
    fn sampling_interval(&self, path: &Path, is_in_question: bool, now: Instant) -> Option<Duration> {
        let has_frames = self.has_frames(now);
        if is_in_question && (has_frames || path.budget.is_left(now)) {
            Some(WHILE_IN_QUESTION)
        } else if has_frames && path.liveness.quality.loss() != Loss::Tolerable {
            Some(WHILE_LOSSY)
        } else {
            None
        }
    }

    fn standby_interval(&self, now: Instant) -> Duration {
        match (self.has_frames(now), self.is_metered()) {
            (true, _) => STANDBY_WITH_FRAMES,
            (false, false) => STANDBY,
            (false, true) => STANDBY_METERED,
        }
    }

    /// The least that a path could cost, however it has changed. A stream is as slow as UDP to the same address.
    fn least_possible_cost(&self, path: &Path) -> u16 {
        if !path.is_tcp() {
            return 0;
        }
        let is_twin = |other: &&Path| !other.is_tcp() && other.address.ip() == path.address.ip();
        let twin = self.all().filter(is_twin).find(|twin| twin.liveness.is_alive() && !twin.plan.is_resting());
        price(twin.map(Path::least_delay).unwrap_or_default(), Loss::Tolerable, true)
    }

    /// When to open a path's stream, if it is closed and we can open it.
    fn next_opening(&self, path: &Path, is_urgent: bool, now: Instant) -> Option<Instant> {
        let stream = path.stream().filter(|stream| stream.id().is_none())?;
        let can_open = match path.source {
            Source::First => self.has_streams,
            Source::Named => self.options.is_some(),
            Source::Learned => false,
        };
        if !can_open || self.has_other_stream(path) {
            return None;
        }
        let pause = match (is_urgent, self.has_frames(now), self.is_metered()) {
            (true, _, _) => REOPEN_URGENTLY,
            (false, true, _) => stream.retry.pause(),
            (false, false, false) if self.is_tcp_to_prove(path) => REOPEN_IN_DOUBT,
            (false, false, false) => REOPEN,
            (false, false, true) => REOPEN_METERED,
        };
        let due = stream.tried_at.map_or(now, |at| at + pause);
        Some(if is_urgent { due } else { path.hold_down.until(now).map_or(due, |until| until.max(due)) })
    }
}

/// The pause between the heartbeats of a path in use: at least, at most, and for each neighbour.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(5);
const PER_NEIGHBOUR: Duration = Duration::from_millis(400);
/// The same on a metered link that is idle. NATs keep a mapping for at least 30 s.
const METERED_INTERVAL: Duration = Duration::from_secs(20);
/// The pause between the heartbeats of a path that could be better.
const STANDBY_WITH_FRAMES: Duration = Duration::from_secs(5);
const STANDBY: Duration = Duration::from_secs(15);
const STANDBY_METERED: Duration = Duration::from_secs(60);
/// The pause between quick samples.
const WHILE_IN_QUESTION: Duration = Duration::from_millis(50);
/// The pause between the samples of a lossy path while frames flow: its recovery shows within seconds.
const WHILE_LOSSY: Duration = Duration::from_millis(400);
/// The pause between two attempts to open a stream: while no path works, while TCP is in doubt, and on an idle link.
const REOPEN_URGENTLY: Duration = Duration::from_secs(5);
const REOPEN_IN_DOUBT: Duration = Duration::from_secs(30);
const REOPEN: Duration = Duration::from_secs(10 * 60);
const REOPEN_METERED: Duration = Duration::from_secs(60 * 60);
