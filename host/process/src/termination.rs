//! Termination signals while the router's event loop does not read them: before it runs, after it has handed over, and
//! across a re-execution of this program.
//!
//! Invariant: a router that was told to stop exits. The default action would not ensure that, since the first process
//! of a container gets only the signals that it handles or blocks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT};
use signal_hook::flag;
use weft_linux::system::process::{TERMINATION_SIGNALS, set_termination_blocked};

/// The process's handling of termination signals.
#[derive(Debug)]
pub struct Termination {
    was_requested: Arc<AtomicBool>,
    exits_at_once: Arc<AtomicBool>,
}

impl Termination {
    /// Makes a signal end the process at once with the exit code 0, even one that has waited since a re-execution.
    ///
    /// # Errors
    /// Signals cannot be received.
    pub fn install() -> io::Result<Self> {
        let this = Self { was_requested: Arc::default(), exits_at_once: Arc::new(AtomicBool::new(true)) };
        for signal in TERMINATION_SIGNALS {
            flag::register(signal, Arc::clone(&this.was_requested))?;
            flag::register_conditional_shutdown(signal, 0, Arc::clone(&this.exits_at_once))?;
        }
        set_termination_blocked(false)?;
        Ok(this)
    }

    /// Leaves the signals to the event loop, which must be listening for them.
    pub fn leave_to_event_loop(&self) {
        self.exits_at_once.store(false, Ordering::SeqCst);
    }

    /// Prepares a re-execution, so that a later signal ends either this program or the next. Returns false if a signal
    /// has come already.
    ///
    /// # Errors
    /// The signals cannot be blocked.
    pub fn allows_re_execution(&self) -> io::Result<bool> {
        self.exits_at_once.store(true, Ordering::SeqCst);
        set_termination_blocked(true)?;
        Ok(!self.was_requested.load(Ordering::SeqCst))
    }
}

/// Lets this process outlive a Ctrl-C and the end of its terminal. The programs that it runs do not inherit that.
///
/// # Errors
/// Signals cannot be received.
pub fn ignore_interruptions() -> io::Result<()> {
    [SIGINT, SIGHUP].into_iter().try_for_each(|signal| flag::register(signal, Arc::default()).map(drop))
}
