//! Threads that can be woken from a system call in which they wait.
//!
//! A thread that blocks in a read of a TAP is the fastest way to get its frames, and only a signal ends that read.

#![allow(unsafe_code)]

use std::io;
use std::os::unix::thread::JoinHandleExt;
use std::thread::JoinHandle;

use nix::libc;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

/// The signal that interrupts a thread. `SIGURG` is ignored by default, and the kernel sends it only to processes that
/// ask for it.
const SIGNAL: Signal = Signal::SIGURG;

/// Makes the system call in which a thread waits fail with `EINTR`. A call that starts just afterwards is not affected,
/// so repeat the interruption until the thread has reacted.
///
/// # Errors
/// The signal's handler cannot be installed.
pub fn interrupt<T>(thread: &JoinHandle<T>) -> io::Result<()> {
    extern "C" fn nothing(_: libc::c_int) {}
    // Without `SA_RESTART`, so that the kernel does not resume the system call.
    let action = SigAction::new(SigHandler::Handler(nothing), SaFlags::empty(), SigSet::empty());
    // SAFETY: the handler does nothing, and weft has no other use for the signal.
    unsafe { sigaction(SIGNAL, &action) }?;
    // SAFETY: the thread has not been joined, since its handle is borrowed. If it has ended, the call does nothing.
    unsafe { libc::pthread_kill(thread.as_pthread_t() as libc::pthread_t, SIGNAL as libc::c_int) };
    Ok(())
}
