//! Containers must not become this host's IPv6 router (CVE-2020-11091).
//!
//! A host that accepts router advertisements treats any sender as a router, so a sysctl disables them on weft's
//! bridges. If the sysctl is not writable, as in a container under Docker's AppArmor profile, weft's table `inet
//! weft_routers` drops them instead.

use std::fs;
use std::io;

/// Makes the host ignore router advertisements on a bridge. Does nothing without IPv6.
pub(crate) fn ignore_advertisements(bridge: &str) -> io::Result<()> {
    let path = format!("/proc/sys/net/ipv6/conf/{bridge}/accept_ra");
    match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Ok(value) if value.trim_ascii() == b"0" => Ok(()),
        Ok(_) | Err(_) => fs::write(&path, "0"),
    }
}
