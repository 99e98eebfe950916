//! Paths that the router and the commands must agree on.

use std::path::{Path, PathBuf};

/// The default state directory.
pub const DEFAULT_STATE_DIR: &str = "/var/lib/weft";
/// The socket at which dockerd looks for the plugin `weft`.
pub const DEFAULT_PLUGIN_SOCKET: &str = "/run/docker/plugins/weft.sock";

/// Returns the file in which the router with this control socket keeps its copy of the running containers' state.
pub fn runtime_copy_beside(socket: &Path) -> PathBuf {
    socket.with_extension("containers")
}

/// Returns the file in which an ephemeral host keeps its token until the next boot, given its router's control socket.
pub fn token_beside(socket: &Path) -> PathBuf {
    socket.with_extension("invitation")
}
