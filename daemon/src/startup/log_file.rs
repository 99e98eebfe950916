//! The file that a router in the background logs to.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use weft_process::log;

use crate::state::make_directory;

const LOG_FILE: &str = "weft.log";

/// Opens the log for appending: in the state directory or, if that is not writable, beside the control socket. An
/// unwritable log is no reason to keep containers off the network.
///
/// # Errors
/// Neither is writable. The error is that of the state directory.
pub fn open(state_dir: &Path, socket: &Path) -> anyhow::Result<(PathBuf, File)> {
    open_in(state_dir).or_else(|error| {
        let fallback = fallback_dir(socket);
        let created = fs::create_dir_all(fallback).map_err(anyhow::Error::from);
        created.and_then(|()| open_in(fallback)).map_err(|_| error)
    })
}

/// Returns the paths that [`open`] may have chosen.
pub(super) fn paths(state_dir: &Path, socket: &Path) -> [PathBuf; 2] {
    [state_dir.join(LOG_FILE), fallback_dir(socket).join(LOG_FILE)]
}

fn fallback_dir(socket: &Path) -> &Path {
    socket.parent().unwrap_or(Path::new("/run"))
}

fn open_in(dir: &Path) -> anyhow::Result<(PathBuf, File)> {
    let path = dir.join(LOG_FILE);

    let log = open_for_append(dir, &path).with_context(|| {
        format!("cannot write the router's log {}: run weft as root, or choose another --state-dir", path.display())
    })?;
    Ok((path, log))
}

fn open_for_append(dir: &Path, path: &Path) -> anyhow::Result<File> {
    make_directory(dir)?;
    let log = File::options().create(true).append(true).read(true).mode(0o600).open(path)?;
    log::file::rotate_if_long(&log, path)?;
    log::file::check_free_space(&log)?;
    Ok(log)
}
