//! The thread that writes the state to the disk, and may wait for it; the event loop never does.
//!
//! The thread holds the whole state and receives only changes, so the loop pays only for those. One job runs at a time;
//! all changes made meanwhile form the next one. The thread also watches what it wrote: it recreates a deleted file or
//! directory, and reports one that was mounted over.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tracing::{info, warn};
use weft_peer::state::{Changes, Machine, MachineMatch};

use super::store::{DirectoryStatus, Store};
use super::{History, Launched, NameState, PoolState, State, StateError};
use crate::host::machine_identity;

/// The interval at which the writer checks that the state file and its directory are still in place.
const STATE_FILE_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// A report from the writer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A job has finished: all changes are on the disk, or else the error says why none are.
    Done(Result<(), String>),
    /// The directory cannot be found by its path any more.
    Covered,
    /// The marks that were missing at the start are there: the state is a copy of another machine's.
    AnotherMachine,
}

/// A handle to the writer thread.
#[derive(Debug)]
pub(crate) struct Writer {
    jobs: mpsc::Sender<Changes>,
    outcomes: UnboundedReceiver<Outcome>,
}

impl Writer {
    /// Starts the thread with the state as it is on the disk. `unconfirmed_machine` has the marks of the machine it was
    /// written on, if it was not clear at the start whether that is this one.
    pub(crate) fn start(store: Store, state: State, unconfirmed_machine: Option<Machine>) -> io::Result<Self> {
        let (jobs, job_receiver) = mpsc::channel();
        let (outcome_sender, outcomes) = unbounded_channel();
        let worker = Worker {
            store,
            state,
            history: None,
            unconfirmed_machine,
            is_covered: false,
            is_certificate_recorded: false,
            outcome_sender,
        };
        thread::Builder::new().name("weft-disk".to_owned()).spawn(move || worker.run(&job_receiver))?;
        Ok(Self { jobs, outcomes })
    }

    /// Submits changes for writing. Only one job may run at a time; its [`Outcome::Done`] ends it.
    pub(crate) fn write(&self, changes: Changes) {
        // The thread ends after us.
        let _ = self.jobs.send(changes);
    }

    /// Waits for the writer's next report.
    pub(crate) async fn outcome(&mut self) -> Option<Outcome> {
        self.outcomes.recv().await
    }
}

/// The thread's state.
struct Worker {
    store: Store,
    state: State,
    /// A history that is not on the disk yet.
    history: Option<Arc<History>>,
    unconfirmed_machine: Option<Machine>,
    is_covered: bool,
    /// True once the record of this launch says that the host has a certificate.
    is_certificate_recorded: bool,
    outcome_sender: UnboundedSender<Outcome>,
}

impl Worker {
    fn run(mut self, jobs: &mpsc::Receiver<Changes>) {
        loop {
            let job = match jobs.recv_timeout(STATE_FILE_CHECK_INTERVAL) {
                Ok(changes) => Some(changes),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            self.reopen_directory_if_gone();
            match job {
                Some(changes) => {
                    self.apply(changes);
                    let done = self.save().map_err(|error| format!("{:#}", anyhow::Error::from(error)));
                    self.report(Outcome::Done(done));
                }
                None => self.check(),
            }
        }
    }

    /// Saves the history and the state. The history goes first: it has the passwords that the state is about to lose.
    fn save(&mut self) -> Result<(), StateError> {
        if let Some(history) = &self.history {
            self.store.save_history(history)?;
            self.history = None;
        }
        self.store.save(&self.state)?;
        if self.state.trust.is_some() && !self.is_certificate_recorded && !self.is_covered {
            match Launched::record_certificate(self.store.path()) {
                Ok(()) => self.is_certificate_recorded = true,
                Err(error) => warn!(%error, "cannot record for the next launch that this host has a certificate"),
            }
        }
        Ok(())
    }

    fn report(&self, outcome: Outcome) {
        // The receiver is gone if the router is stopping.
        let _ = self.outcome_sender.send(outcome);
    }

    fn apply(&mut self, changes: Changes) {
        let Changes { pools, names, sections, history } = changes;
        self.history = history.or(self.history.take());
        if let Some(sections) = sections {
            self.state.set_sections(Arc::unwrap_or_clone(sections));
        }
        for (pool, saved) in pools {
            match saved {
                Some(saved) => self.state.pools.insert(pool.to_string(), PoolState::new(&saved)),
                None => self.state.pools.remove(&pool.to_string()),
            };
        }
        if let Some(names) = names {
            self.state.names = names.own_primary_first().map(NameState::from).collect();
        }
    }

    /// If our directory is gone, continues at the path that the next start will use. Another directory that has a state
    /// is never written to.
    fn reopen_directory_if_gone(&mut self) {
        match self.store.directory_status() {
            DirectoryStatus::InPlace => {}
            DirectoryStatus::Covered => self.report_covered(),
            DirectoryStatus::Gone => match Store::open(self.store.path()) {
                Ok(fresh) if fresh.has_state() => self.report_covered(),
                Err(StateError::Locked(_)) => self.report_covered(),
                Ok(mut fresh) => {
                    warn!(path = %fresh.path().display(), "the state directory was deleted or moved: it is created again");
                    fresh.runtime_copy = self.store.runtime_copy.take();
                    self.store = fresh;
                }
                Err(error) => {
                    warn!(error = %anyhow::Error::from(error), "the state directory is gone");
                }
            },
        }
    }

    fn report_covered(&mut self) {
        if !std::mem::replace(&mut self.is_covered, true) {
            self.report(Outcome::Covered);
        }
    }

    /// Restores a deleted state file, and rechecks the machine's identity. Runs periodically while nothing changes.
    fn check(&mut self) {
        if !self.store.has_state() {
            match self.save() {
                Ok(()) => info!("the state file was gone: it is written again"),
                Err(error) => {
                    warn!(error = %anyhow::Error::from(error), "the state file is gone");
                }
            }
        }
        let verdict = self.unconfirmed_machine.as_ref().map(|was| was.compare(&machine_identity::read()));
        match verdict {
            Some(MachineMatch::Another) => self.report(Outcome::AnotherMachine),
            Some(MachineMatch::Same) => self.unconfirmed_machine = None,
            Some(MachineMatch::Undecided) | None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Instant;

    use super::super::tests::sample;
    use super::*;

    /// Waits until the state on the disk is the wanted one.
    #[track_caller]
    fn wait_for_state(path: &std::path::Path, wanted: &State) {
        let until = Instant::now() + Duration::from_secs(20);
        loop {
            let text = fs::read_to_string(path.join("state.json")).unwrap_or_default();
            if serde_json::from_str::<State>(&text).ok().as_ref() == Some(wanted) {
                return;
            }
            assert!(Instant::now() < until, "{text}");
            thread::sleep(Duration::from_millis(20));
        }
    }

    #[tokio::test]
    async fn changes_are_written_and_a_deleted_state_is_restored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("weft");
        let mut state = sample();
        let mut writer = Writer::start(Store::open(&path).unwrap(), state.clone(), None).unwrap();
        state.targets.push("host3:6783".to_owned());
        writer.write(Changes { sections: Some(Arc::new(state.sections())), ..Changes::default() });
        assert_eq!(writer.outcome().await, Some(Outcome::Done(Ok(()))));
        wait_for_state(&path, &state);
        fs::remove_file(path.join("state.json")).unwrap();
        wait_for_state(&path, &state);
        fs::remove_dir_all(&path).unwrap();
        wait_for_state(&path, &state);

        // Nothing is written where something else is by now.
        fs::rename(&path, dir.path().join("under")).unwrap();
        fs::create_dir(&path).unwrap();
        fs::write(path.join("state.json"), "another's").unwrap();
        assert_eq!(writer.outcome().await, Some(Outcome::Covered));
        writer.write(Changes::default());
        assert_eq!(writer.outcome().await, Some(Outcome::Done(Ok(()))));
        let text = fs::read_to_string(path.join("state.json")).unwrap();
        assert_eq!(text, "another's");
    }
}
