//! Whether the host forwards IPv4 packets at all, as one with a way out for containers must.

use std::{fs, io};

/// Switches it on if it is off.
///
/// # Errors
/// The setting cannot be written.
pub fn switch_on() -> io::Result<()> {
    if !is_on() {
        fs::write(SETTING, "1")?;
    }
    Ok(())
}

/// Sets whether packets from and to 127.0.0.0/8 may pass a link.
pub(crate) fn route_loopback(link: &str, is_on: bool) -> io::Result<()> {
    let setting = format!("/proc/sys/net/ipv4/conf/{link}/route_localnet");
    let value = if is_on { "1\n" } else { "0\n" };
    if fs::read_to_string(&setting)? != value {
        fs::write(setting, value)?;
    }
    Ok(())
}

pub(crate) fn is_on() -> bool {
    !fs::read(SETTING).is_ok_and(|value| value.starts_with(b"0"))
}

/// That of this thread's network namespace.
const SETTING: &str = "/proc/sys/net/ipv4/ip_forward";
