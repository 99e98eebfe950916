//! Thread priorities.
//!
//! A thread that forwards bulk traffic should not wait until another time slice ends, most likely the sender's.
//!
//! The event loop runs above normal priority too, but below these threads: where containers use all processors, late
//! heartbeats would cost the host its connections. The event loop is raised only after the other threads have started,
//! because they would inherit its priority, and a thread that preempts the sender of short frames wakes for each frame.
//!
//! Invariant: only the calling thread is changed, and the threads and processes that it starts later.
#![allow(unsafe_code)]

use std::cell::OnceCell;
use std::io;

use nix::libc;

/// The highest priority that weft uses, as a nice value: above normal (0), and below what the host's operator puts
/// first (−20).
const HIGHEST_NICE: libc::c_int = -10;
const SECOND_HIGHEST_NICE: libc::c_int = HIGHEST_NICE + 1;
/// The nice value of the event loop, halfway between normal and the threads that forward frames.
const EVENT_LOOP_NICE: libc::c_int = -5;

thread_local! {
    /// The nice value that this thread had before it was first raised.
    static ORIGINAL_NICE: OnceCell<libc::c_int> = const { OnceCell::new() };
}

/// Gives the calling thread the highest priority that weft uses.
///
/// # Errors
/// The capability `CAP_SYS_NICE` is missing. Everything still works, but more slowly.
pub fn raise_highest() -> io::Result<()> {
    set(HIGHEST_NICE)
}

/// Gives the calling thread the second highest priority that weft uses.
///
/// # Errors
/// The capability `CAP_SYS_NICE` is missing.
pub fn raise_second_highest() -> io::Result<()> {
    set(SECOND_HIGHEST_NICE)
}

/// Gives the calling thread a raised priority, below that of threads that forward frames.
///
/// # Errors
/// The capability `CAP_SYS_NICE` is missing.
pub fn raise_control() -> io::Result<()> {
    set(EVENT_LOOP_NICE)
}

/// Gives the calling thread the priority that it had before it was first raised.
///
/// # Errors
/// The kernel refuses, which is not known to happen.
pub fn restore() -> io::Result<()> {
    set(original_nice())
}

/// Returns the calling thread's original nice value, which the first call records.
fn original_nice() -> libc::c_int {
    // SAFETY: no memory is handed over. 0 stands for the calling thread, as below.
    ORIGINAL_NICE.with(|nice| *nice.get_or_init(|| unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) }))
}

fn set(nice: libc::c_int) -> io::Result<()> {
    // Record the original value before it is changed.
    original_nice();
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
        let (_, after_name) = stat.rsplit_once(')').unwrap();
        after_name.split_whitespace().nth(16).unwrap().parse().unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn only_the_calling_thread_is_raised() {
        let before = nice();
        let changed = thread::spawn(|| {
            [raise_highest, raise_second_highest, raise_control, restore]
                .map(|change| change().map(|()| nice()).unwrap())
        });
        let expected = [HIGHEST_NICE.into(), SECOND_HIGHEST_NICE.into(), EVENT_LOOP_NICE.into(), before];
        assert_eq!(changed.join().unwrap(), expected);
        assert_eq!(nice(), before);
    }
}
