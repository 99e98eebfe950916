//! The loop that keeps one part: all waiting, debouncing, retrying, logging and reporting.
//!
//! ```text
//!   a new version ───────────────────────┐
//!   a disturbance ──▶ settle, and rest ──┼──▶ reconcile ──▶ log new trouble, report
//!   the interval, or a retry ────────────┘
//! ```

use std::future::pending;
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{debug, warn};
use weft_desired::{Applied, Part, Report, Subject, Trouble, Versioned};

/// Keeps one part of the desired state in the kernel. It has a thread to itself, so it may block.
pub(super) trait Reconcile {
    /// What the kernel should hold.
    type Spec;
    /// When it runs.
    const PACE: Pace;

    /// Reads the kernel and corrects what differs. A second run changes nothing.
    async fn reconcile(&mut self, spec: &Versioned<Self::Spec>) -> Outcome;

    /// Waits until something may have changed since the last run. It must be safe to cancel.
    async fn disturbed(&mut self) {
        pending().await
    }

    /// The log's line for a trouble of the whole part.
    fn describe(&self, why: &str) -> String {
        why.to_owned()
    }
}

/// When a part runs. A new version waits for none of these.
pub(super) struct Pace {
    /// The longest time between two runs.
    pub(super) interval: Duration,
    /// The same while there is trouble.
    pub(super) retry: Duration,
    /// How long to wait after a disturbance, since they come in bursts and one run covers them all.
    pub(super) settle: Duration,
    /// The bounds of the rest between two runs for disturbances. Within them it grows with the time that a run takes, so
    /// that a program that keeps changing a large rule set does not cost a whole processor.
    pub(super) rest: RangeInclusive<Duration>,
}

impl Pace {
    /// Runs at this interval, and at once when disturbed.
    pub(super) const fn every(interval: Duration) -> Self {
        Self { interval, retry: interval, settle: Duration::ZERO, rest: Duration::ZERO..=Duration::ZERO }
    }
}

/// The result of a run.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// What is not as desired.
    pub(super) trouble: Vec<Trouble>,
    /// When to run next, in the place of what the [`Pace`] says.
    pub(super) next: Option<Instant>,
    /// The state of an earlier run was left in force, so the version does not count as applied.
    pub(super) is_deferred: bool,
}

impl Outcome {
    /// An outcome with these troubles of the part as a whole.
    pub(super) fn of(whys: impl IntoIterator<Item = impl ToString>) -> Self {
        let trouble = whys.into_iter().map(|why| trouble(Subject::Host, &why));
        Self { trouble: trouble.collect(), ..Self::default() }
    }
}

/// A trouble with this cause.
pub(super) fn trouble(subject: Subject, why: &impl ToString) -> Trouble {
    let why = why.to_string();
    Trouble { subject, why }
}

/// The way to the peer.
#[derive(Debug, Clone)]
pub(super) struct Reports(pub(super) mpsc::Sender<Report>);

impl Reports {
    /// Sends a report as soon as there is room.
    pub(super) async fn send(&self, report: Report) {
        // Without a receiver the router is ending.
        let _ = self.0.send(report).await;
    }
}

/// Keeps a part until the sender of its versions is dropped. Outcomes are reported as those of `part`, if it is one.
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
    let (mut reported_version, mut reported_trouble) = (0, Vec::new());
    let (mut was_disturbed, mut rested) = (false, Instant::now());
    loop {
        let spec = specs.borrow_and_update().clone();
        let (version, begun) = (spec.version(), Instant::now());
        let mut outcome = reconciler.reconcile(&spec).await;
        if was_disturbed {
            let rest = (begun.elapsed() * 4).clamp(*pace.rest.start(), *pace.rest.end());
            rested = Instant::now() + rest;
        }
        let pause = if outcome.trouble.is_empty() { pace.interval } else { pace.retry };
        let next = outcome.next.unwrap_or_else(|| Instant::now() + pause);

        outcome.trouble.sort_unstable();
        let is_news = version != reported_version || outcome.trouble != reported_trouble;
        if is_news && !outcome.is_deferred {
            for trouble in &outcome.trouble {
                if reported_trouble.binary_search(trouble).is_err() {
                    log(reconciler, trouble);
                }
            }
            (reported_version, reported_trouble) = (version, outcome.trouble.clone());
            if let Some(part) = part {
                let applied = Applied { part, version, trouble: outcome.trouble };
                reports.send(Report::Applied(applied)).await;
            }
        }

        let disturbance = async {
            reconciler.disturbed().await;
            let settled = rested.max(Instant::now() + pace.settle);
            // Even a sleep that is over takes a tick of the timer.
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

fn log(reconciler: &impl Reconcile, Trouble { subject, why }: &Trouble) {
    match subject {
        Subject::Host | Subject::Exposed | Subject::Tracking => warn!("{}", reconciler.describe(why)),
        Subject::Object(name) => warn!("{name}: {why}"),
        // Every container is in this state between its registration and its link.
        Subject::Routes(port) => debug!(port, why, "a container lacks its gateway routes"),
        Subject::Services(port) => debug!(port, why, "a container lacks its services"),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use tokio::sync::Notify;
    use tokio::time::sleep;

    use super::*;

    /// Notes the second in which each run begins. Its spec is its trouble, and a run takes a second.
    struct Timed<'a> {
        start: Instant,
        runs: &'a RefCell<Vec<u64>>,
        disturbance: &'a Notify,
        is_deferred: &'a Cell<bool>,
    }

    impl Reconcile for Timed<'_> {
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
            Outcome { is_deferred: self.is_deferred.get(), ..Outcome::of(**spec) }
        }

        async fn disturbed(&mut self) {
            self.disturbance.notified().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn versions_run_at_once_and_disturbances_after_a_pause() {
        let (start, runs) = (Instant::now(), RefCell::default());
        let (disturbance, is_deferred) = (Notify::new(), Cell::new(false));
        let mut timed = Timed { start, runs: &runs, disturbance: &disturbance, is_deferred: &is_deferred };
        let (sender, mut received) = mpsc::channel(16);
        let (specs, watched) = watch::channel(Versioned::<Option<&str>>::default());
        let at = |second| sleep_until(start + Duration::from_secs(second));
        let events = async {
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
        let driven = drive(&mut timed, watched, Some(Part::Links), &reports);
        tokio::join!(driven, events);
        assert_eq!(runs.take(), [5, 12, 17, 22, 43, 50, 151]);
        let mut applied = Vec::new();
        while let Ok(Report::Applied(one)) = received.try_recv() {
            applied.push((one.version, one.trouble.len()));
        }
        assert_eq!(applied, [(1, 0), (2, 1), (3, 0)]);
    }
}
