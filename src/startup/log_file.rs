//! The file that a router in the background logs to.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::log;
use crate::state::make_directory;

const NAME: &str = "weft.log";

/// Opens the log for appending: in the state directory or, if that is not writable, beside the control socket. An
/// unwritable log is no reason to keep containers off the network.
///
/// # Errors
/// Neither is writable. The error is that of the state directory.
pub fn open(state_dir: &Path, socket: &Path) -> anyhow::Result<(PathBuf, File)> {
    open_in(state_dir).or_else(|error| {
        let fallback = fallback_dir(socket);
        let made = fs::create_dir_all(fallback).map_err(anyhow::Error::from);
        made.and_then(|()| open_in(fallback)).map_err(|_| error)
    })
}

/// The paths that [`open`] may have chosen.
pub(super) fn paths(state_dir: &Path, socket: &Path) -> [PathBuf; 2] {
    [state_dir.join(NAME), fallback_dir(socket).join(NAME)]
}

fn fallback_dir(socket: &Path) -> &Path {
    socket.parent().unwrap_or(Path::new("/run"))
}

fn open_in(dir: &Path) -> anyhow::Result<(PathBuf, File)> {
    let path = dir.join(NAME);
    let open = || -> anyhow::Result<File> {
        make_directory(dir)?;
        let log = File::options().create(true).append(true).read(true).mode(0o600).open(&path)?;
        log::file::shorten(&log, &path)?;
        log::file::try_out(&log)?;
        Ok(log)
    };
    let log = open().with_context(|| {
        format!("cannot write the router's log {}: run weft as root, or choose another --state-dir", path.display())
    })?;
    Ok((path, log))
}
