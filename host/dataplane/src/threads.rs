//! The lifecycle of the data-plane threads: they wait, run, and are halted.
//!
//! The threads are spawned before they may run, so that a successor needs only microseconds to continue.
//!
//! Invariant: if a thread ends without being halted, so does the process, and the service manager restarts it. Without
//! that thread a router would look healthy and forward nothing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{io, process};

use weft_linux::system::interrupt::interrupt;

/// The exit code when a loop fails, the same as for a panic.
pub(super) const THREAD_FAILURE_EXIT_CODE: i32 = 101;
/// The interval at which a halted thread is interrupted until it exits.
const HALT_INTERVAL: Duration = Duration::from_micros(200);
/// The longest time to wait for the halted threads to exit.
const HALT_TIMEOUT: Duration = Duration::from_secs(2);

/// The flags that start and halt the data-plane threads.
#[derive(Debug, Default)]
pub(super) struct Phase {
    is_started: AtomicBool,
    is_halted: AtomicBool,
}

impl Phase {
    /// Returns whether the threads must stop. Each checks this before it waits, sends the frames that it holds, and
    /// exits.
    pub(super) fn is_halted(&self) -> bool {
        self.is_halted.load(Ordering::Relaxed)
    }
}

/// All threads of the data plane.
#[derive(Default)]
pub(super) struct Threads {
    phase: Arc<Phase>,
    /// Each thread's handle, with a channel that closes when the thread exits.
    all: Vec<(JoinHandle<()>, mpsc::Receiver<()>)>,
}

/// A guard that exits the process if its thread returns or panics without having been halted.
struct ExitGuard {
    name: &'static str,
    phase: Arc<Phase>,
    _alive: mpsc::Sender<()>,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        if !self.phase.is_halted() {
            tracing::error!("the thread {} has failed, so the router exits", self.name);
            process::exit(THREAD_FAILURE_EXIT_CODE);
        }
    }
}

impl Threads {
    pub(super) fn phase(&self) -> Arc<Phase> {
        self.phase.clone()
    }

    /// Spawns a thread that calls `run` once [`Self::start`] has been called.
    pub(super) fn spawn(&mut self, name: &'static str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let (alive, ended) = mpsc::channel();
        let phase = self.phase();
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            let guard = ExitGuard { name, phase, _alive: alive };
            while !guard.phase.is_started.load(Ordering::Acquire) {
                thread::park();
            }
            run();
        })?;
        self.all.push((thread, ended));
        Ok(())
    }

    pub(super) fn start(&self) {
        self.phase.is_started.store(true, Ordering::Release);
        for (thread, _) in &self.all {
            thread.thread().unpark();
        }
    }

    /// Halts all threads and waits for them. A thread that hangs is left behind: it can do no harm without its keys.
    pub(super) fn halt(&mut self) {
        self.phase.is_halted.store(true, Ordering::Relaxed);
        let deadline = Instant::now() + HALT_TIMEOUT;
        while let Some((_, ended)) = self.all.last() {
            if Instant::now() >= deadline {
                break;
            }
            for (thread, _) in &self.all {
                thread.thread().unpark();
                // If the signal cannot be sent, the thread exits after its next frame.
                let _ = interrupt(thread);
            }
            if ended.recv_timeout(HALT_INTERVAL) == Err(mpsc::RecvTimeoutError::Disconnected) {
                self.all.pop();
            }
        }
    }
}
