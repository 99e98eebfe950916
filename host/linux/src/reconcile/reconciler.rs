//! The loop that runs one part of the reconciler: all waiting, debouncing, retrying, logging and reporting.
//!
//! ```text
//!   a new version ───────────────────────┐
//!   a disturbance ──▶ settle, and rest ──┼──▶ reconcile ──▶ log new errors, report
//!   the interval, or a retry ────────────┘
//! ```

use std::future::pending;
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{debug, warn};
use weft_rules::{Applied, Part, ReconcileFault, Report, Subject, Versioned};

/// Keeps one part of the desired state in the kernel. It has a thread to itself, so it may block.
pub(super) trait Reconcile {
    /// The desired state of this part.
    type Spec;
    /// The timers that decide when this part runs.
    const PACE: Pace;

    /// Reads the kernel and corrects what differs. A second run changes nothing.
    async fn reconcile(&mut self, spec: &Versioned<Self::Spec>) -> Outcome;

    /// Waits until something may have changed since the last run. It must be safe to cancel.
    async fn disturbed(&mut self) {
        pending().await
    }

    /// Returns the log message for an error that concerns the whole part.
    fn describe(&self, why: &str) -> String {
        why.to_owned()
    }
}

/// The timers that decide when a part runs. A new version of the desired state runs at once.
pub(super) struct Pace {
    /// The longest time between two runs of the part.
    pub(super) interval: Duration,
    /// The longest time between two runs while the part reports an error.
    pub(super) retry: Duration,
    /// The delay after a disturbance, since disturbances come in bursts and one run covers them all.
    pub(super) settle: Duration,
    /// The bounds of the pause between two runs that disturbances cause. Within them the pause grows with the time that
    /// a run takes, so that a program that keeps changing a large rule set does not cost a whole processor.
    pub(super) rest: RangeInclusive<Duration>,
}

impl Pace {
    /// Returns a pace that runs at this interval, and at once when disturbed.
    pub(super) const fn every(interval: Duration) -> Self {
        Self { interval, retry: interval, settle: Duration::ZERO, rest: Duration::ZERO..=Duration::ZERO }
    }
}

/// The result of one call of [`Reconcile::reconcile`].
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The errors that keep the kernel from the desired state.
    pub(super) errors: Vec<ReconcileFault>,
    /// The time of the next run, if it overrides the [`Pace`].
    pub(super) next: Option<Instant>,
    /// True if the earlier state was left in force, so that the version does not count as applied.
    pub(super) is_deferred: bool,
}

impl Outcome {
    /// Returns an outcome with these errors, which concern the host as a whole.
    pub(super) fn with_errors(messages: impl IntoIterator<Item = impl ToString>) -> Self {
        let errors = messages.into_iter().map(|message| error_for(Subject::Host, &message)).collect();
        Self { errors, ..Self::default() }
    }
}

/// Builds the error that is reported for a subject.
pub(super) fn error_for(subject: Subject, message: &impl ToString) -> ReconcileFault {
    ReconcileFault { subject, message: message.to_string() }
}

/// The channel on which the parts send reports to the peer.
#[derive(Debug, Clone)]
pub(super) struct Reports(pub(super) mpsc::Sender<Report>);

impl Reports {
    /// Sends a report as soon as the channel has capacity.
    pub(super) async fn send(&self, report: Report) {
        // Without a receiver the router is stopping.
        let _ = self.0.send(report).await;
    }
}

/// Runs a part until the sender of its versions is dropped. Outcomes are reported under `part`, or only logged if that
/// is `None`.
pub(super) async fn drive<R: Reconcile>(
    reconciler: &mut R,
    mut specs: watch::Receiver<Versioned<R::Spec>>,
    part: Option<Part>,
    reports: &Reports,
) {
    if specs.wait_for(|spec| spec.version() > 0).await.is_err() {
        return;
    }
    let pace = R::PACE;
    let mut reported_version = 0;
    let mut reported_errors = Vec::new();
    let mut was_disturbed = false;
    let mut rest_until = Instant::now();
    loop {
        let spec = specs.borrow_and_update().clone();
        let version = spec.version();
        let started = Instant::now();
        let mut outcome = reconciler.reconcile(&spec).await;
        if was_disturbed {
            let rest = (started.elapsed() * 4).clamp(*pace.rest.start(), *pace.rest.end());
            rest_until = Instant::now() + rest;
        }
        let pause = if outcome.errors.is_empty() { pace.interval } else { pace.retry };
        let next = outcome.next.unwrap_or_else(|| Instant::now() + pause);

        outcome.errors.sort_unstable();
        let has_changed = version != reported_version || outcome.errors != reported_errors;
        if has_changed && !outcome.is_deferred {
            for error in &outcome.errors {
                if reported_errors.binary_search(error).is_err() {
                    log(reconciler, error);
                }
            }
            reported_version = version;
            reported_errors = outcome.errors.clone();
            if let Some(part) = part {
                let applied = Applied { part, version, faults: outcome.errors };
                reports.send(Report::Applied(applied)).await;
            }
        }

        let disturbance = async {
            reconciler.disturbed().await;
            let settled = rest_until.max(Instant::now() + pace.settle);
            // Even a sleep whose deadline has passed would take a tick of the timer.
            if settled > Instant::now() {
                sleep_until(settled).await;
            }
        };
        was_disturbed = tokio::select! {
            biased;
            changed = specs.changed() => match changed {
                Ok(()) => false,
                Err(_) => return,
            },
            waited = timeout_at(next, disturbance) => waited.is_ok(),
        };
    }
}

fn log(reconciler: &impl Reconcile, ReconcileFault { subject, message: why }: &ReconcileFault) {
    match subject {
        Subject::Host | Subject::Exposed | Subject::Tracking => warn!("{}", reconciler.describe(why)),
        Subject::Object(name) => warn!("{name}: {why}"),
        // Every container is in this state between its registration and its link.
        Subject::Routes(port) => debug!(port, why, "a container lacks its gateway routes"),
        Subject::Services(port) => debug!(port, why, "a container lacks its services"),
        Subject::Floods(port) => warn!(port, why, "a container's broadcasts are dropped"),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use tokio::sync::Notify;
    use tokio::time::sleep;

    use super::*;

    /// A part that records the second in which each run starts. It reports its spec as an error, and a run takes a
    /// second.
    struct TimedPart<'a> {
        start: Instant,
        runs: &'a RefCell<Vec<u64>>,
        disturbance: &'a Notify,
        is_deferred: &'a Cell<bool>,
    }

    impl Reconcile for TimedPart<'_> {
        type Spec = Option<&'static str>;
        const PACE: Pace = Pace {
            interval: Duration::from_secs(100),
            retry: Duration::from_secs(20),
            settle: Duration::from_secs(2),
            rest: Duration::ZERO..=Duration::from_secs(60),
        };

        async fn reconcile(&mut self, spec: &Versioned<Self::Spec>) -> Outcome {
            self.runs.borrow_mut().push(self.start.elapsed().as_secs());
            sleep(Duration::from_secs(1)).await;
            Outcome { is_deferred: self.is_deferred.get(), ..Outcome::with_errors(**spec) }
        }

        async fn disturbed(&mut self) {
            self.disturbance.notified().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_runs_at_once_for_a_new_version_and_after_a_delay_for_a_disturbance() {
        let start = Instant::now();
        let runs = RefCell::default();
        let disturbance = Notify::new();
        let is_deferred = Cell::new(false);
        let mut part = TimedPart { start, runs: &runs, disturbance: &disturbance, is_deferred: &is_deferred };
        let (sender, mut received) = mpsc::channel(16);
        let (specs, watched) = watch::channel(Versioned::<Option<&str>>::default());
        let at = |second| sleep_until(start + Duration::from_secs(second));
        let events = async {
            // Moved in here, so that the reconciler stops when the events end.
            let specs = specs;
            at(5).await;
            specs.send_modify(|spec| spec.set(None));
            for second in [10, 14, 21] {
                at(second).await;
                disturbance.notify_one();
            }
            at(22).await;
            specs.send_modify(|spec| spec.set(Some("broken")));
            at(50).await;
            is_deferred.set(true);
            specs.send_modify(|spec| spec.set(None));
            at(60).await;
            is_deferred.set(false);
            at(160).await;
        };
        let reports = Reports(sender);
        let driven = drive(&mut part, watched, Some(Part::Links), &reports);
        tokio::join!(driven, events);
        assert_eq!(runs.take(), [5, 12, 17, 22, 43, 50, 151]);
        let mut applied = Vec::new();
        while let Ok(Report::Applied(report)) = received.try_recv() {
            applied.push((report.version, report.faults.len()));
        }
        assert_eq!(applied, [(1, 0), (2, 1), (3, 0)]);
    }
}
