//! The names under which Docker knows weft's network driver.

use std::path::Path;

/// The driver's name, as in `docker network create -d weft`. Docker derives it from the name of the plugin's socket.
pub const DRIVER: &str = "weft";
/// The directory in which dockerd looks for plugin sockets.
const PLUGIN_DIR: &str = "/run/docker/plugins";

/// Returns whether a Docker driver name refers to this plugin: it starts with `weft`, or its socket is a symbolic link
/// to weft's.
pub fn is_our_driver(name: &str) -> bool {
    if name.starts_with(DRIVER) {
        return true;
    }
    if name.contains('/') {
        return false;
    }
    let socket = Path::new(PLUGIN_DIR).join(format!("{name}.sock"));
    std::fs::read_link(socket).is_ok_and(|target| target.ends_with("weft.sock"))
}
