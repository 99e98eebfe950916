//! Processes: their entries in `/proc`, signals, and this process's name and limits.

use std::ffi::CStr;
use std::time::Duration;
use std::{fs, io};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{self, SigSet, Signal};
use nix::unistd::Pid;
use procfs::FromRead;
pub use procfs::process::Stat;

/// The numbers of the signals that tell a process to stop.
pub const TERMINATION_SIGNALS: [i32; 2] = [Signal::SIGTERM as i32, Signal::SIGINT as i32];

/// Returns the ids of all processes; none if `/proc` cannot be read.
pub fn pids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns whether a process exists and is not a zombie.
pub fn is_alive(pid: u32) -> bool {
    stat(pid).is_some_and(|stat| stat.state != 'Z')
}

/// Waits until a process has exited. It need not be a child.
pub async fn wait_for_exit(pid: u32) {
    while is_alive(pid) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Reads a process's name, state, parent and start time; `None` if it is gone or hidden.
pub fn stat(pid: u32) -> Option<Stat> {
    Stat::from_file(format!("/proc/{pid}/stat")).ok()
}

/// Returns whether a process runs under this name.
pub fn has_name(pid: u32, name: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm.trim_end() == name)
}

/// Parses a signal in the forms that container engines accept, such as `3`, `QUIT`, `SIGQUIT` or `SIGRTMIN+3`.
pub fn signal_number(text: &str) -> Option<i32> {
    /// The number of the first real-time signal in the C library.
    const RTMIN: i32 = 34;
    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    if let Ok(number) = name.parse() {
        return Some(number);
    }
    if let Ok(signal) = format!("SIG{name}").parse::<Signal>() {
        return Some(signal as i32);
    }
    let offset: u8 = name.strip_prefix("RTMIN+")?.parse().ok()?;
    Some(RTMIN + i32::from(offset))
}

/// Sets the name by which `ps` and `pgrep` know this process. Call it on the main thread; later threads inherit it.
///
/// # Errors
/// The kernel refuses.
pub fn set_name(name: &CStr) -> io::Result<()> {
    Ok(nix::sys::prctl::set_name(name)?)
}

/// Kills a process with `SIGKILL`.
///
/// # Errors
/// There is no such process, or it belongs to another user.
pub fn kill(pid: u32) -> io::Result<()> {
    let pid = Pid::from_raw(i32::try_from(pid).map_err(io::Error::other)?);
    Ok(signal::kill(pid, Signal::SIGKILL)?)
}

/// Blocks or unblocks the [`TERMINATION_SIGNALS`] in this thread. A blocked signal stays pending across an `exec`.
///
/// # Errors
/// The kernel refuses.
pub fn set_termination_blocked(is_blocked: bool) -> io::Result<()> {
    let signals: SigSet = TERMINATION_SIGNALS.into_iter().map(Signal::try_from).collect::<Result<_, _>>()?;
    Ok(if is_blocked { signals.thread_block() } else { signals.thread_unblock() }?)
}

/// Lets this process open as many files as its hard limit allows. Engines and shells set a soft limit of 1,024.
///
/// # Errors
/// The kernel refuses.
pub fn raise_file_limit() -> io::Result<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?)
}

/// Returns the effective user id of this process.
pub fn effective_user() -> u32 {
    nix::unistd::geteuid().as_raw()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_read_whatever_the_process_is_called() {
        let named = std::thread::spawn(|| {
            set_name(c"a) Z (c").unwrap();
            let thread = nix::unistd::gettid().as_raw().cast_unsigned();
            assert!(has_name(thread, "a) Z (c") && is_alive(thread));
            assert_eq!(stat(thread).unwrap().ppid.cast_unsigned(), std::os::unix::process::parent_id());
        });
        named.join().unwrap();
    }

    #[test]
    fn signals_are_parsed_by_number_and_by_name() {
        for text in ["3", "QUIT", "SIGQUIT", "sigquit"] {
            assert_eq!(signal_number(text), Some(3), "{text}");
        }
        assert_eq!(signal_number("SIGRTMIN+3"), Some(37));
        assert_eq!(signal_number(""), None);
    }
}
