//! What `/proc` says of processes.

use std::fs;
use std::str::FromStr;

/// The ids of all processes; none if `/proc` cannot be read.
pub fn pids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Whether there is such a process, and it has not exited.
pub fn is_alive(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat_field::<char>(&stat, 3).is_some_and(|state| state != 'Z')
}

/// A field of `/proc/PID/stat` by its number in proc_pid_stat(5), from 3 on. Field 2 is the program's name in
/// parentheses, which may hold any character.
pub fn stat_field<T: FromStr>(stat: &str, number: usize) -> Option<T> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace();
    fields.nth(number.checked_sub(3)?)?.parse().ok()
}

/// The number of a signal that is written as engines take it, such as `3`, `QUIT`, `SIGQUIT` or `SIGRTMIN+3`.
pub fn signal_number(text: &str) -> Option<i32> {
    /// As the C library numbers it.
    const RTMIN: i32 = 34;
    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    let named = || format!("SIG{name}").parse::<nix::sys::signal::Signal>().ok().map(|signal| signal as i32);
    let realtime = || name.strip_prefix("RTMIN+")?.parse::<u8>().ok().map(|offset| RTMIN + i32::from(offset));
    name.parse().ok().or_else(named).or_else(realtime)
}

/// Sets the name by which `ps` and `pgrep` know this process. Call it on the main thread; later threads inherit it.
///
/// # Errors
/// The kernel refuses.
pub fn set_name(name: &std::ffi::CStr) -> std::io::Result<()> {
    Ok(nix::sys::prctl::set_name(name)?)
}

/// Ends a process at once.
///
/// # Errors
/// There is none, or it is another user's.
pub fn kill(pid: u32) -> std::io::Result<()> {
    let pid = nix::unistd::Pid::from_raw(i32::try_from(pid).map_err(std::io::Error::other)?);
    Ok(nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL)?)
}

/// Lets this process open as many files as its hard limit allows. Engines and shells set a soft one of 1,024.
///
/// # Errors
/// The kernel refuses.
pub fn raise_file_limit() -> std::io::Result<()> {
    use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
    let (_, hard) = getrlimit(RLIMIT_NOFILE)?;
    Ok(setrlimit(RLIMIT_NOFILE, hard, hard)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_read_as_engines_write_them() {
        for text in ["3", "QUIT", "SIGQUIT", "sigquit"] {
            assert_eq!(signal_number(text), Some(3), "{text}");
        }
        assert_eq!(signal_number("SIGRTMIN+3"), Some(37));
        assert_eq!(signal_number(""), None);
    }
}
