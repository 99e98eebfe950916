//! What a service leaves behind if its router cannot start: the cause, and a plugin that gives it to Docker.
//!
//! Nobody sees such a failure when it happens. Other commands find the cause beside the control socket.

use std::ffi::OsString;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::{env, fs};

use weft_api::routes::{DEFAULT_SOCKET, failure_beside};
use weft_docker::plugin;
use weft_linux::system::files;

use crate::env_file;

/// Records a failure of this process, if it is the service's `weft launch` and no router runs. Whatever fails here is
/// ignored, since the cause is printed too.
pub(super) fn record(cause: &str) {
    let words: Vec<OsString> = env::args_os().collect();
    let socket = env::var_os("WEFT_SOCKET").map_or_else(|| DEFAULT_SOCKET.into(), PathBuf::from);
    if !env_file::is_launch_of_service(&words) || UnixStream::connect(&socket).is_ok() {
        return;
    }
    let _ = socket.parent().map(fs::create_dir_all);
    let _ = files::write(&failure_beside(&socket), 0o600, cause.as_bytes());
    let _ = plugin::start_without_router(&socket);
}
