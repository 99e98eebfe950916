//! The service's file of variables, `/etc/default/weft`.
//!
//! systemd skips a line or a whole file that it cannot read, starts the service all the same, and logs such a line with
//! the password in it. So weft reads the file: the first process [applies](apply) it by running this program again,
//! with the variables set and `WEFT_ARGS` among the arguments.
//!
//! Invariant: a line takes effect, or is named in a warning or a refusal. Neither quotes a value.

mod changes;
mod sources;
mod syntax;

use std::env;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use weft_linux::system::files;
use weft_process::program::{PASSWORD, is_service};

use self::changes::EnvChanges;
pub(crate) use self::sources::{EnvFileRecord, PasswordState};
use crate::service;
use crate::variables::{ARGS, KnownVariables, SOURCES};

/// The flag with which a unit names the environment file, right after `launch`. A release that cannot read the file refuses this argument, and so
/// does not start without its password.
const ENV_FILE_FLAG: &str = "--env-file=";
/// The file that the service reads.
pub(crate) const DEFAULT_ENV_FILE: &str = "/etc/default/weft";

/// If this is a `weft launch` with a file of variables, replaces this process with one that has them.
///
/// # Errors
/// The file cannot be read, or has a line that hides a setting.
pub(crate) fn apply(words: &[OsString], definition: fn() -> clap::Command) -> anyhow::Result<()> {
    let Some((path, arguments)) = env_file_and_arguments(words) else {
        return Ok(());
    };
    let name = path.to_string_lossy();
    let text = read(&path).with_context(|| format!("cannot read {name}"))?;
    let entries = syntax::entries(&text, PASSWORD);
    let changes = EnvChanges::of(&name, entries, &KnownVariables::of(&definition()), |name| env::var(name).ok())
        .map_err(anyhow::Error::msg)?;

    let mut command = Command::new("/proc/self/exe");
    command.arg0("weft").arg("launch").args(arguments);
    // If the variable is set already, systemd has made arguments of it.
    if env::var_os(ARGS).is_none_or(|inherited| inherited.is_empty()) {
        command.args(changes.set.get(ARGS).into_iter().flat_map(|text| syntax::words(text)));
    }
    for name in &changes.unset {
        command.env_remove(name);
    }
    let error = command.envs(&changes.set).env(SOURCES, serde_json::to_string(&changes.sources)?).exec();
    Err(error).with_context(|| format!("cannot start with the variables of {name}"))
}

/// Returns whether this command line is the service's `weft launch`, before or after it has applied its file.
pub(crate) fn is_launch_of_service(words: &[OsString]) -> bool {
    let has_applied_file = words.get(1).is_some_and(|command| command == "launch") && env::var_os(SOURCES).is_some();
    has_applied_file || env_file_and_arguments(words).is_some()
}

/// Returns the environment file that applies to this command line, if any, and the other arguments of `launch`.
fn env_file_and_arguments(words: &[OsString]) -> Option<(PathBuf, &[OsString])> {
    let [_, command, arguments @ ..] = words else {
        return None;
    };
    if command != "launch" {
        return None;
    }
    if let [first, others @ ..] = arguments
        && let Some(path) = first.to_str().and_then(|word| word.strip_prefix(ENV_FILE_FLAG))
    {
        return Some((path.into(), others));
    }
    // A unit of an earlier release, or a drop-in with an `ExecStart` of its own, does not name the file.
    if env::var_os(SOURCES).is_none() && is_service() && service::is_in_unit() {
        return Some((DEFAULT_ENV_FILE.into(), arguments));
    }
    None
}

/// Returns whether the service's file has anything but comments.
pub(crate) fn has_entries() -> anyhow::Result<bool> {
    let text = read(Path::new(DEFAULT_ENV_FILE)).with_context(|| format!("cannot read {DEFAULT_ENV_FILE}"))?;
    Ok(!syntax::entries(&text, PASSWORD).is_empty())
}

/// Reads the environment file. A missing file is treated as empty, but a dangling symlink is an error: settings are lost.
fn read(path: &Path) -> std::io::Result<String> {
    match files::read_text(path, files::MAX_SETTINGS_FILE_SIZE) {
        Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => Ok(String::new()),
        read => read,
    }
}
