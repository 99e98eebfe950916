//! The life of the loops' threads: they wait, run, and are halted.
//!
//! They are spawned before they may run, so that a successor needs only microseconds to continue.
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
pub(super) const FAILED: i32 = 101;
/// How often a thread is interrupted until it has ended, and for how long.
const HALT_INTERVAL: Duration = Duration::from_micros(200);
const HALT_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the loops are to run.
#[derive(Debug, Default)]
pub(super) struct Phase {
    is_started: AtomicBool,
    is_halted: AtomicBool,
}

impl Phase {
    /// A loop checks this before each wait, and returns once it has sent what it holds.
    pub(super) fn is_halted(&self) -> bool {
        self.is_halted.load(Ordering::Relaxed)
    }
}

/// All threads of the data plane.
#[derive(Default)]
pub(super) struct Threads {
    phase: Arc<Phase>,
    /// Each with a channel that closes when it ends.
    all: Vec<(JoinHandle<()>, mpsc::Receiver<()>)>,
}

/// Notices the end of a thread, also by a panic.
struct Running {
    name: &'static str,
    phase: Arc<Phase>,
    _open: mpsc::Sender<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        if !self.phase.is_halted() {
            tracing::error!("the thread {} has failed: the router ends", self.name);
            process::exit(FAILED);
        }
    }
}

impl Threads {
    pub(super) fn phase(&self) -> Arc<Phase> {
        self.phase.clone()
    }

    /// Spawns a thread that runs from [`Self::start`] on.
    pub(super) fn spawn(&mut self, name: &'static str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let ((_open, ended), phase) = (mpsc::channel(), self.phase());
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            let running = Running { name, phase, _open };
            while !running.phase.is_started.load(Ordering::Acquire) {
                thread::park();
            }
            run();
        })?;
        self.all.push((thread, ended));
        Ok(())
    }

    pub(super) fn start(&self) {
        self.phase.is_started.store(true, Ordering::Release);
        self.all.iter().for_each(|(thread, _)| thread.thread().unpark());
    }

    /// Waits until all threads have ended. One that hangs is left behind: it can do no harm without its keys.
    pub(super) fn halt(&mut self) {
        self.phase.is_halted.store(true, Ordering::Relaxed);
        let deadline = Instant::now() + HALT_TIMEOUT;
        while let Some((_, ended)) = self.all.last().filter(|_| Instant::now() < deadline) {
            for (thread, _) in &self.all {
                thread.thread().unpark();
                // Without the signal it ends with its next frame.
                let _ = interrupt(thread);
            }
            if ended.recv_timeout(HALT_INTERVAL) == Err(mpsc::RecvTimeoutError::Disconnected) {
                self.all.pop();
            }
        }
    }
}
