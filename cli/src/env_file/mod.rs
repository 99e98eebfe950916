//! The service's file of variables, `/etc/default/weft`.
//!
//! systemd skips a line or a whole file that it cannot read, starts the service all the same, and logs such a line with
//! the password in it. So weft reads the file: the first process [applies](apply) it by running this program again,
//! with the variables set and `WEFT_ARGS` among the arguments.
//!
//! Invariant: a line takes effect, or is named in a warning or a refusal. Neither quotes a value.

mod review;
mod sources;
mod syntax;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::Context;
use weft_daemon::process::program::{PASSWORD, UNIT, is_service};
use weft_linux::system::files;

use self::review::Review;
pub(crate) use self::sources::{Circumstances, Sources};
use crate::variables::{ARGS, Known, SOURCES};

/// How a unit names the file, right after `launch`. A release that cannot read the file refuses this argument, and so
/// does not start without its password.
const FLAG: &str = "--env-file=";
const USUAL: &str = "/etc/default/weft";

/// If this is a `weft launch` with a file of variables, replaces this process with one that has them.
///
/// # Errors
/// The file cannot be read, or has a line that hides a setting.
pub(crate) fn apply(words: &[OsString], definition: fn() -> clap::Command) -> anyhow::Result<()> {
    let Some((path, arguments)) = file_of(words) else {
        return Ok(());
    };
    let name = path.to_string_lossy();
    let bytes = read(&path).with_context(|| format!("cannot read {name}"))?;
    let entries = syntax::entries(&syntax::text(&bytes), PASSWORD);
    let review = Review::of(&name, entries, &Known::of(&definition()), |name| env::var(name).ok())
        .map_err(anyhow::Error::msg)?;

    let mut command = Command::new("/proc/self/exe");
    command.arg0("weft").arg("launch").args(arguments);
    // If the variable is set already, systemd has made arguments of it.
    if env::var_os(ARGS).is_none_or(|inherited| inherited.is_empty()) {
        command.args(review.set.get(ARGS).into_iter().flat_map(|text| syntax::words(text)));
    }
    for name in &review.unset {
        command.env_remove(name);
    }
    let error = command.envs(&review.set).env(SOURCES, serde_json::to_string(&review.sources)?).exec();
    Err(error).with_context(|| format!("cannot start with the variables of {name}"))
}

/// The file that this command line is to be given, and the other arguments of `launch`.
fn file_of(words: &[OsString]) -> Option<(PathBuf, &[OsString])> {
    let [_, command, arguments @ ..] = words else {
        return None;
    };
    if command != "launch" {
        return None;
    }
    if let [first, others @ ..] = arguments {
        if let Some(path) = first.to_str().and_then(|word| word.strip_prefix(FLAG)) {
            return Some((path.into(), others));
        }
    }
    // A unit of an earlier release, or a drop-in with an `ExecStart` of its own, does not name the file.
    (env::var_os(SOURCES).is_none() && is_usual_service()).then(|| (USUAL.into(), arguments))
}

fn is_usual_service() -> bool {
    is_service()
        && fs::read_to_string("/proc/self/cgroup")
            .is_ok_and(|groups| groups.lines().any(|group| group.rsplit('/').next() == Some(UNIT)))
}

/// The content of the file. A host needs none, but a link that leads nowhere stands for settings that are lost.
fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    match files::read(path, files::MAX_SETTINGS) {
        Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => Ok(Vec::new()),
        read => read,
    }
}
