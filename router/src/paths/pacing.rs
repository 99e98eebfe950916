//! The intervals at which paths are probed: each as rarely as its part in the choice allows.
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
//! A lossy path that has been clean for a while is sampled quickly until its next loss, so that a repair ends the alarm.
//!
//! When many links of a host are in question at once, the likely cause is that hosts lack processor time, and quick
//! samples would add to that. Those links share the rate of one, so a passing overload changes few verdicts.

use std::time::{Duration, Instant};

use super::Paths;
use super::cost::path_cost;
use super::path::{Path, Source};
use super::plan::Plan;
use crate::probes::liveness::{PATH_SEARCH_INTERVAL, Pace};
use crate::probes::quality::Loss;

/// The numbers of a host's neighbours, over which it spreads its heartbeats.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NeighbourCount {
    all: u32,
    /// The number of those whose path in use is due for quick samples.
    in_question: u32,
}

impl NeighbourCount {
    /// Counts the neighbours that these lists of paths lead to.
    pub(crate) fn of<'a>(lists: impl Iterator<Item = &'a Paths>) -> Self {
        let mut count = Self::default();
        for paths in lists {
            count.all += 1;
            count.in_question += u32::from(paths.in_use.plan.is_quick && paths.in_use.liveness.is_alive());
        }
        count
    }
}

impl Paths {
    /// Recomputes the schedule of probes for each path.
    pub(super) fn plan(&mut self, now: Instant) {
        self.in_use.plan = self.plan_in_use(now);
        let plans: Vec<Plan> = self.others.iter().map(|path| self.plan_other(path, now)).collect();
        for (path, plan) in self.others.iter_mut().zip(plans) {
            // A path that is not measured closely may change unnoticed.
            if plan.is_resting() || path.is_black_hole() {
                path.liveness.quality.interrupt();
            }
            path.plan = plan;
        }
    }

    /// Returns the interval between heartbeats on the path in use while none of its verdicts is in question.
    pub(super) fn steady_interval(&self, is_tcp: bool, now: Instant) -> Duration {
        if self.is_metered() && !self.has_frames(now) {
            METERED_HEARTBEAT_INTERVAL
        } else if is_tcp {
            // Each heartbeat in a stream causes acknowledgements too.
            MAX_HEARTBEAT_INTERVAL
        } else {
            // A host spreads a fixed rate of requests over its neighbours, so with few it detects failures sooner.
            (HEARTBEAT_INTERVAL_PER_NEIGHBOUR * self.neighbours.all)
                .clamp(MIN_HEARTBEAT_INTERVAL, MAX_HEARTBEAT_INTERVAL)
        }
    }

    /// Returns whether a TCP path is closed while another path has a ready data stream to the same IP address.
    pub(super) fn has_other_stream(&self, path: &Path) -> bool {
        let is_closed = path.stream().is_some_and(|stream| stream.id().is_none());
        let mut open = self.all().filter(|other| other.is_tcp() && other.via().is_some());
        is_closed && open.any(|other| other.address.ip() == path.address.ip())
    }

    fn plan_in_use(&self, now: Instant) -> Plan {
        let path = &self.in_use;
        let steady = self.steady_interval(path.is_tcp(), now);
        let alive = self.sampling_interval(path, path.liveness.quality.is_in_question(), steady, now);
        let mut plan = self.plan_with_pace(path, Pace { alive, silent: PATH_SEARCH_INTERVAL }, true, now);
        if plan.is_quick && self.neighbours.in_question > MAX_LINKS_AT_FULL_RATE {
            let alive = (alive * self.neighbours.in_question).min(steady);
            plan.pace = Some(Pace { alive, silent: PATH_SEARCH_INTERVAL });
        }
        plan
    }

    fn plan_other(&self, path: &Path, now: Instant) -> Plan {
        if self.is_forbidden(path) {
            return Plan::default();
        }
        let is_forced_out = self.is_forbidden(&self.in_use);
        if self.in_use.is_doubtful() || is_forced_out {
            let is_urgent = self.in_use.is_failing() || is_forced_out;
            let mut plan = self.plan_with_pace(
                path,
                Pace { alive: PATH_SEARCH_INTERVAL, silent: PATH_SEARCH_INTERVAL },
                is_urgent,
                now,
            );
            if !is_urgent {
                plan.open_at = None;
            }
            return plan;
        }

        let could_win = self.would_win(path, self.least_possible_cost(path));
        // The neighbour may use a stream that we do not, and it sends nothing before our first heartbeat.
        let is_open_stream = path.is_tcp() && path.via().is_some();
        if !could_win && !is_open_stream && !self.is_tcp_check(path) {
            return Plan::default();
        }

        let standby = self.standby_interval(now);
        let is_contender = could_win && !path.is_black_hole() && self.would_win(path, path.least_cost());
        let is_lossy = path.liveness.quality.loss() != Loss::Tolerable;
        let is_in_question = path.liveness.quality.is_in_question() || (!path.is_proven() && !is_lossy);
        let alive = if is_contender { self.sampling_interval(path, is_in_question, standby, now) } else { standby };
        // Most addresses that have never answered belong to networks that we cannot reach.
        let is_likely_unreachable =
            !path.liveness.has_answered() && path.source != Source::First && !self.has_frames(now);
        let silent = if is_likely_unreachable { standby * 4 } else { standby };
        self.plan_with_pace(path, Pace { alive, silent }, false, now)
    }

    fn plan_with_pace(&self, path: &Path, pace: Pace, is_urgent: bool, now: Instant) -> Plan {
        // A member may name a third party's address for its peer, which must get no long datagrams before it has answered.
        let is_address_verified =
            path.liveness.is_alive() || (self.is_direct && path.is_preferred() && !path.is_failing());
        let needs_mtu = path.mtu().is_some_and(|mtu| mtu.is_probing() || mtu.is_black_hole()) || self.has_frames(now);
        let is_quick = pace.alive == QUICK_SAMPLE_INTERVAL;
        Plan {
            pace: Some(pace),
            is_quick,
            is_budgeted: is_quick && !self.has_frames(now) && path.budget.has_reserve(now),
            probes_size: is_address_verified && needs_mtu,
            open_at: self.next_opening(path, is_urgent, now),
        }
    }

    /// Returns the interval between heartbeats on a path whose verdicts matter, which may be shorter than the `usual` one.
    fn sampling_interval(&self, path: &Path, is_in_question: bool, usual: Duration, now: Instant) -> Duration {
        let has_frames = self.has_frames(now);
        let quality = &path.liveness.quality;
        let clean_run =
            if path.budget.has_reserve(now) { CLEAN_PERIOD.div_duration_f32(usual) as u32 } else { LONG_CLEAN_RUN };
        // A stream hides its losses, so its clean runs say little.
        let may_be_repaired = !path.is_tcp() && !self.is_metered() && quality.is_recovering(clean_run);
        if may_be_repaired || is_in_question && (has_frames || path.budget.has_tokens(now)) {
            QUICK_SAMPLE_INTERVAL
        } else if has_frames && quality.loss() != Loss::Tolerable {
            LOSSY_SAMPLE_INTERVAL
        } else {
            usual
        }
    }

    fn standby_interval(&self, now: Instant) -> Duration {
        match (self.has_frames(now), self.is_metered()) {
            (true, _) => BUSY_STANDBY_INTERVAL,
            (false, false) => IDLE_STANDBY_INTERVAL,
            (false, true) => METERED_STANDBY_INTERVAL,
        }
    }

    /// Returns the lowest cost that a path could have, however it has changed. A data stream is as slow as UDP to the
    /// same address.
    fn least_possible_cost(&self, path: &Path) -> u16 {
        if !path.is_tcp() {
            return 0;
        }
        let udp_path = self
            .all()
            .filter(|other| !other.is_tcp() && other.address.ip() == path.address.ip())
            .find(|other| other.liveness.is_alive() && !other.plan.is_resting());
        path_cost(udp_path.map_or_default(Path::least_delay), Loss::Tolerable, true)
    }

    /// Returns when to open a path's stream, if it is closed and we can open it.
    fn next_opening(&self, path: &Path, is_urgent: bool, now: Instant) -> Option<Instant> {
        let stream = path.stream().filter(|stream| stream.id().is_none())?;
        let can_open = match path.source {
            Source::First => self.is_direct,
            Source::Named => true,
            Source::Learned => false,
        };
        // The neighbour's ticket comes with its options.
        if !can_open || self.options.is_none() || self.has_other_stream(path) {
            return None;
        }

        let pause = match (is_urgent, self.has_frames(now), self.is_metered()) {
            (true, _, _) => URGENT_STREAM_REOPEN_INTERVAL,
            (false, true, _) => stream.retry.pause(),
            (false, false, false) if self.is_tcp_check(path) => TCP_CHECK_INTERVAL,
            (false, false, false) => IDLE_STREAM_REOPEN_INTERVAL,
            (false, false, true) => METERED_STREAM_REOPEN_INTERVAL,
        };
        let due = stream.tried_at.map_or(now, |at| at + pause);
        match path.hold_down.until(now) {
            Some(held_until) if !is_urgent => Some(held_until.max(due)),
            Some(_) | None => Some(due),
        }
    }
}

/// The shortest steady interval between heartbeats on the path in use.
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The longest steady interval between heartbeats on the path in use, unless the link is metered and idle.
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The time that each neighbour adds to the heartbeat interval, so that a host sends 2.5 requests a second in all.
const HEARTBEAT_INTERVAL_PER_NEIGHBOUR: Duration = Duration::from_millis(400);
/// The interval between heartbeats on an idle metered link. NATs keep a mapping for at least 30 s.
const METERED_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(20);
/// The interval between heartbeats on a standby path, one that could be better than the path in use, while frames flow.
const BUSY_STANDBY_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between heartbeats on a standby path of an idle link.
const IDLE_STANDBY_INTERVAL: Duration = Duration::from_secs(15);
/// The interval between heartbeats on a standby path of an idle metered link.
const METERED_STANDBY_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between heartbeats while a verdict on the path's delay or loss is in question.
const QUICK_SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The time for which a lossy path must have lost no heartbeat to be sampled quickly.
const CLEAN_PERIOD: Duration = Duration::from_secs(30);
/// The number of clean samples that is so rare on a lossy path that quick samples after it need no budget.
const LONG_CLEAN_RUN: u32 = 18;
/// The most links of a host that each take quick samples at the full rate: all links in a network of five hosts.
const MAX_LINKS_AT_FULL_RATE: u32 = 4;
/// The interval between heartbeats on a lossy path while frames flow, so that its recovery shows within seconds.
const LOSSY_SAMPLE_INTERVAL: Duration = Duration::from_millis(400);
/// The interval between attempts to open a data stream while the path in use is failing or forbidden.
const URGENT_STREAM_REOPEN_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between attempts to open a data stream on an idle link, to check whether TCP still passes.
const TCP_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The interval between attempts to open a data stream on an idle link.
const IDLE_STREAM_REOPEN_INTERVAL: Duration = Duration::from_mins(10);
/// The interval between attempts to open a data stream on an idle metered link.
const METERED_STREAM_REOPEN_INTERVAL: Duration = Duration::from_hours(1);
