//! Takes a lab down if Ctrl-C interrupts its startup.

use std::process::exit;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use anyhow::{Context, Result};
use weft_linux::system::sandbox::{CaughtSignal, Signals};

use super::say;
use super::state::{LabDir, LabRecord};

/// A handle to the thread that watches for Ctrl-C, SIGTERM and terminal hangup.
#[derive(Debug, Clone)]
pub(crate) struct Interruption(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    happened: bool,
    lab: Option<(LabDir, LabRecord)>,
}

/// The shell's exit status for Ctrl-C.
const INTERRUPTED: i32 = 130;

impl Interruption {
    /// Starts watching; from now on an interruption takes the lab down and then exits this process.
    pub(crate) fn watch() -> Result<Self> {
        let signals = Signals::block().context("cannot block signals")?;
        let interruption = Self(Arc::default());
        let watcher = interruption.clone();
        thread::spawn(move || {
            while let Ok(caught) = signals.next() {
                match caught {
                    CaughtSignal::Child => {}
                    CaughtSignal::Keyboard | CaughtSignal::Terminate(_) => watcher.take_down_and_exit(),
                }
            }
        });
        Ok(interruption)
    }

    /// Registers the lab that an interruption takes down.
    pub(crate) fn register_lab(&self, dir: &LabDir, record: &LabRecord) {
        self.state().lab = Some((dir.clone(), record.clone()));
    }

    /// Blocks if an interruption is being handled, since any failure is then caused by it.
    pub(crate) fn block_if_interrupted(&self) {
        while self.state().happened {
            thread::park();
        }
    }

    fn take_down_and_exit(&self) -> ! {
        let lab = {
            let mut state = self.state();
            state.happened = true;
            state.lab.take()
        };
        if let Some((dir, record)) = lab {
            match record.end().and_then(|()| dir.remove()) {
                Ok(()) => say::progress("interrupted: the lab is down"),
                Err(error) => say::progress(&format!("interrupted, but the lab is not down: {error:#}")),
            }
        }
        exit(INTERRUPTED)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
