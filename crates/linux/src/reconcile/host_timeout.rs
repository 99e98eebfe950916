//! The host's timeout for half-closed connections, which is raised while the host has a table of services.
//!
//! Its earlier value is kept in a file, because another router than the one that raised it may have to set it back.

use std::fs;
use std::path::Path;

use tracing::debug;

use crate::firewall::nftables::conntrack;

/// The name of that file in the state directory.
pub const HOST_TIMEOUT_FILE: &str = "close_wait";

/// Raises the timeout, and records its earlier value in `file`.
pub(super) fn raise(file: &Path) {
    if let Some(before) = conntrack::raise_half_closed_timeout() {
        if let Err(error) = fs::write(file, before.to_string()) {
            debug!(%error, "the timeout of half-closed connections will not be set back");
        }
    }
}

/// Sets the host's timeout for half-closed connections back to what `file` has recorded, if anything.
pub fn restore_host_timeout(file: &Path) {
    let Ok(text) = fs::read_to_string(file) else {
        return;
    };
    if let Ok(before) = text.parse() {
        conntrack::restore_half_closed_timeout(before);
    }
    // A record that stays is harmless: only weft's own value is replaced.
    let _ = fs::remove_file(file);
}
