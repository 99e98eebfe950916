//! Switches IPv6 forwarding on without costing the host its routes.
//!
//! With `accept_ra=1` a link heeds router advertisements only while it does not forward, and the kernel deletes the
//! default routes learned from them as soon as it does. With `accept_ra=2` it keeps them.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Switches forwarding on if it is off. Links that heed router advertisements go on doing so, as will later ones.
///
/// # Errors
/// A setting cannot be written; forwarding is still off then.
pub fn switch_on() -> io::Result<()> {
    let all = Path::new(SETTINGS).join("all");
    if !is(&all, FORWARDING, "0") {
        return Ok(());
    }
    for link in fs::read_dir(SETTINGS)? {
        let link = link?.path();
        if link != all && is(&link, ACCEPT_RA, "1") && is(&link, FORWARDING, "0") {
            match fs::write(link.join(ACCEPT_RA), "2") {
                // The link has gone meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                written => written?,
            }
        }
    }
    fs::write(all.join(FORWARDING), "1")
}

fn is(link: &Path, setting: &str, value: &str) -> bool {
    fs::read_to_string(link.join(setting)).is_ok_and(|found| found.trim() == value)
}

/// Those of this thread's network namespace: a folder for each link, `default` for later ones, and `all`.
const SETTINGS: &str = "/proc/sys/net/ipv6/conf";
const FORWARDING: &str = "forwarding";
const ACCEPT_RA: &str = "accept_ra";
