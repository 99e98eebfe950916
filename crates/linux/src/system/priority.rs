//! Thread priorities.
//!
//! A thread that forwards bulk traffic should not wait until another time slice ends, most likely the sender's.
//!
//! The event loop runs above normal priority too, but below these threads: where containers use all processors, late
//! heartbeats would cost the host its connections. It is raised after the other threads were started, which would have
//! its priority: a thread that goes before the sender of short frames wakes for each one.
//!
//! Invariant: only the calling thread is changed, and what it starts later.
#![allow(unsafe_code)]

use std::cell::OnceCell;
use std::io;

use nix::libc;

/// Ahead of whatever has the usual priority, behind what the host's operator puts first (−20).
const HIGHEST: libc::c_int = -10;
const SECOND_HIGHEST: libc::c_int = HIGHEST + 1;
const CONTROL: libc::c_int = -5;

thread_local! {
    /// What this thread had before it was raised.
    static USUAL: OnceCell<libc::c_int> = const { OnceCell::new() };
}

/// Gives the calling thread the highest priority that weft uses.
///
/// # Errors
/// Without the capability `CAP_SYS_NICE`. Everything still works, but more slowly.
pub fn raise_highest() -> io::Result<()> {
    set(HIGHEST)
}

/// Gives the calling thread the second highest priority that weft uses.
///
/// # Errors
/// As [`raise_highest`].
pub fn raise() -> io::Result<()> {
    set(SECOND_HIGHEST)
}

/// Gives the calling thread a raised priority, below that of threads that forward frames.
///
/// # Errors
/// As [`raise_highest`].
pub fn raise_control() -> io::Result<()> {
    set(CONTROL)
}

/// Gives the calling thread the priority that it had before it was first raised.
///
/// # Errors
/// None are known.
pub fn restore() -> io::Result<()> {
    set(usual())
}

fn usual() -> libc::c_int {
    // SAFETY: no memory is handed over. 0 stands for the calling thread, as below.
    USUAL.with(|usual| *usual.get_or_init(|| unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) }))
}

fn set(nice: libc::c_int) -> io::Result<()> {
    usual();
    // SAFETY: no memory is handed over. On Linux 0 stands for the calling thread, not its whole process
    // (setpriority(2), "C library/kernel differences").
    match unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::thread;

    use super::*;

    fn nice() -> i64 {
        let stat = fs::read_to_string("/proc/thread-self/stat").unwrap();
        let (_, behind_name) = stat.rsplit_once(')').unwrap();
        behind_name.split_whitespace().nth(16).unwrap().parse().unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn only_the_calling_thread_is_raised() {
        let before = nice();
        let changed = thread::spawn(|| {
            [raise_highest, raise, raise_control, restore].map(|change| change().map(|()| nice()).unwrap())
        });
        let expected = [HIGHEST.into(), SECOND_HIGHEST.into(), CONTROL.into(), before];
        assert_eq!(changed.join().unwrap(), expected);
        assert_eq!(nice(), before);
    }
}
