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

pub(crate) fn is_on() -> bool {
    !fs::read(SETTING).is_ok_and(|value| value.starts_with(b"0"))
}

/// That of this thread's network namespace.
const SETTING: &str = "/proc/sys/net/ipv4/ip_forward";
