//! Containers must not become this host's IPv6 router (CVE-2020-11091).
//!
//! A host that accepts router advertisements treats any sender as a router, so a sysctl disables them on weft's
//! bridges. If the sysctl is not writable, as in a container under Docker's AppArmor profile, weft's table `inet
//! weft_routers` drops them instead.

use std::fmt::Write as _;
use std::fs;
use std::io;

/// Makes the host ignore router advertisements on a bridge. Does nothing without IPv6.
pub(crate) fn ignore(bridge: &str) -> io::Result<()> {
    let path = format!("/proc/sys/net/ipv6/conf/{bridge}/accept_ra");
    match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Ok(value) if value.trim_ascii() == b"0" => Ok(()),
        Ok(_) | Err(_) => fs::write(&path, "0"),
    }
}

/// A script that drops them on the bridges where that setting is not writable; empty if there are none.
pub(super) fn script<'a>(bridges: impl Iterator<Item = &'a String>) -> String {
    let mut script = String::new();
    for bridge in bridges.filter(|bridge| ignore(bridge).is_err()) {
        if script.is_empty() {
            script.push_str(BEGIN);
        }
        // Writing to a string cannot fail.
        let _ = writeln!(
            script,
            "add rule inet weft_routers input iifname \"{bridge}\" icmpv6 type nd-router-advert drop"
        );
    }
    script
}

/// A table that is not there cannot be deleted, so it is added first.
const BEGIN: &str = "\
add table inet weft_routers
delete table inet weft_routers
add table inet weft_routers
add chain inet weft_routers input { type filter hook input priority -200; policy accept; }
";
pub(super) const LIST: &[&str] = &["list", "table", "inet", "weft_routers"];
pub(super) const DELETE: &[&str] = &["delete", "table", "inet", "weft_routers"];
