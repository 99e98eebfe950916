//! The host's timeout for half-closed connections, which is raised while the host has a table of services.
//!
//! The original value is kept in a file, because a later router may have to restore it.

use std::fs;
use std::path::Path;

use tracing::debug;

use crate::firewall::nftables::conntrack;

/// The name of the file in the state directory that records the host's original timeout for half-closed connections.
pub const HOST_TIMEOUT_FILE: &str = "close_wait";

/// Raises the host's timeout for half-closed connections, and records its original value in `file`.
pub(super) fn raise(file: &Path) {
    if let Some(before) = conntrack::raise_half_closed_timeout()
        && let Err(error) = fs::write(file, before.to_string())
    {
        debug!(%error, "the timeout of half-closed connections will not be restored");
    }
}

/// Restores the host's timeout for half-closed connections to the value recorded in `file`, if there is one.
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
