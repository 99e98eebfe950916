//! Keeps a child process running: starts it when it is needed, and again after it ends.
//!
//! The pause between two starts grows while the child keeps ending early, since each failure is logged.

use std::cell::Cell;
use std::io;
use std::process::{Child, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tracing::{debug, warn};
use weft_wire::Backoff;

/// The interval at which a supervisor checks whether its child is needed. Each check costs a few system calls.
const DEMAND_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The rules for one child process.
#[derive(Debug, Clone, Copy)]
pub struct Supervisor {
    /// The child's name in the log.
    pub name: &'static str,
    /// The exits after which the child is started again.
    pub restart: Restart,
    /// The shortest pause before the child is started again.
    pub shortest_pause: Duration,
    /// The upper limit of the pause. A child that has run for longer than this resets the pause to the shortest.
    pub longest_pause: Duration,
}

/// The exits after which a child is started again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// Every exit.
    Always,
    /// An exit with an error or by a signal.
    OnFailure,
}

/// The time at which a child that is not running should be started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Demand {
    Now,
    Later,
    Never,
}

/// A supervisor's first attempt to start its child.
#[derive(Debug)]
pub struct FirstStart(oneshot::Receiver<()>);

impl FirstStart {
    /// Waits until the attempt has succeeded or failed, or the child has turned out not to be needed yet.
    pub async fn wait(self) {
        // The supervisor sends nothing: it drops the sender.
        let _ = self.0.await;
    }
}

impl Supervisor {
    /// Supervises the child on a thread with this name, for as long as this process runs.
    pub fn spawn(
        self,
        thread_name: &str,
        mut is_needed: impl FnMut() -> bool + Send + 'static,
        mut start: impl FnMut() -> io::Result<Child> + Send + 'static,
    ) -> FirstStart {
        let (sender, receiver) = oneshot::channel();
        let supervise = move || {
            let first_start = Cell::new(Some(sender));
            let demand = || {
                if is_needed() {
                    return Demand::Now;
                }
                first_start.set(None);
                Demand::Later
            };
            self.run(demand, || {
                // Dropping the sender ends the wait for the first start, so it is held until `start` has returned.
                let _pending = first_start.take();
                start()
            });
        };
        if let Err(error) = thread::Builder::new().name(thread_name.to_owned()).spawn(supervise) {
            warn!(%error, "{} is not started", self.name);
        }
        FirstStart(receiver)
    }

    /// Supervises the child on this thread, until it is not to be started again.
    pub(crate) fn run(self, mut demand: impl FnMut() -> Demand, mut start: impl FnMut() -> io::Result<Child>) {
        let mut backoff = Backoff::doubling(self.shortest_pause, self.longest_pause);
        loop {
            match demand() {
                Demand::Now => {}
                Demand::Later => {
                    thread::sleep(DEMAND_POLL_INTERVAL);
                    continue;
                }
                Demand::Never => return,
            }
            let started = Instant::now();
            match start().and_then(wait) {
                Ok(status) if status.success() && self.restart == Restart::OnFailure => return,
                Ok(status) if status.success() => debug!("{} has ended", self.name),
                Ok(status) => warn!(%status, "{} has ended; starting it again", self.name),
                Err(error) => warn!(%error, "{} cannot be started", self.name),
            }
            thread::sleep(self.pause(&mut backoff, started.elapsed()));
        }
    }

    /// Returns the pause after a run of this length. The run time is deducted from the back-off.
    fn pause(&self, backoff: &mut Backoff, run_time: Duration) -> Duration {
        if run_time > self.longest_pause {
            backoff.reset();
        }
        backoff.next_pause().saturating_sub(run_time).max(self.shortest_pause)
    }
}

/// Waits for a child and keeps its standard input open meanwhile. `Child::wait` would close that pipe, which the proxy
/// takes for the end of the router.
fn wait(mut child: Child) -> io::Result<ExitStatus> {
    let _stdin = child.stdin.take();
    child.wait()
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn the_restart_pause_doubles_and_resets_after_a_long_run() {
        let supervisor = supervisor(Restart::Always);
        let mut backoff = Backoff::doubling(supervisor.shortest_pause, supervisor.longest_pause);
        let pauses = [0, 0, 0, 3, 0, 9, 0].map(|run| supervisor.pause(&mut backoff, run * MILLISECOND).as_millis());
        assert_eq!(pauses, [1, 2, 4, 5, 8, 1, 2]);
    }

    #[test]
    fn a_child_is_started_again_until_it_succeeds_or_is_not_needed() {
        for (restart, expected) in [(Restart::OnFailure, 3), (Restart::Always, 4)] {
            let mut demands = [Demand::Now; 4].into_iter();
            let mut starts = 0;
            supervisor(restart).run(
                || demands.next().unwrap_or(Demand::Never),
                || {
                    starts += 1;
                    match starts {
                        1 => Err(io::ErrorKind::NotFound.into()),
                        2 => Command::new("false").spawn(),
                        _ => Command::new("true").spawn(),
                    }
                },
            );
            assert_eq!(starts, expected, "{restart:?}");
        }
    }

    #[tokio::test]
    async fn the_first_start_is_over_when_start_returns_or_the_child_is_not_needed() {
        let (began, has_begun) = std::sync::mpsc::channel();
        let (end, may_end) = std::sync::mpsc::channel();
        let start = move || {
            began.send(()).unwrap();
            may_end.recv().unwrap();
            Command::new("true").spawn()
        };
        let mut first_start = supervisor(Restart::OnFailure).spawn("needed", || true, start);
        has_begun.recv().unwrap();
        assert_eq!(first_start.0.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        end.send(()).unwrap();

        let unneeded = supervisor(Restart::OnFailure).spawn("unneeded", || false, || Command::new("true").spawn());
        for first_start in [first_start, unneeded] {
            tokio::time::timeout(Duration::from_secs(60), first_start.wait()).await.unwrap();
        }
    }

    #[test]
    fn the_standard_input_of_a_child_stays_open() {
        let child = Command::new("timeout").args(["0.2", "cat"]).stdin(Stdio::piped()).spawn().unwrap();
        assert!(!wait(child).unwrap().success(), "cat has read the end of its input");
    }

    fn supervisor(restart: Restart) -> Supervisor {
        Supervisor { name: "the child", restart, shortest_pause: MILLISECOND, longest_pause: 8 * MILLISECOND }
    }
}
