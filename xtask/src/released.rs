//! The program of the last release, from which tests upgrade.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::capture::stdout_of;
use crate::step::cargo;
use crate::{built, command, failed_at};

/// The variable that names the program.
pub(crate) const VARIABLE: &str = "WEFT_RELEASED";
/// The version of the last release.
pub const LAST_VERSION: &str = "0.5.0";
const LAST_COMMIT: &str = "7b3eb8f0";

/// Returns the program that the user has named, or else the one that was built from the release's commit.
pub(crate) fn program() -> Result<PathBuf, String> {
    let own = folder()?.join("target/debug/weft");
    env::var_os(VARIABLE).map(PathBuf::from).into_iter().chain([own]).find(|program| is_last(program)).ok_or_else(
        || format!("run `cargo xtask last-release`, or name the program of weft {LAST_VERSION} in {VARIABLE}"),
    )
}

/// Builds the last release from its commit, unless its program is there.
pub(crate) fn build_if_missing() -> Result<(), String> {
    if program().is_ok() {
        return Ok(());
    }
    cargo("build of the last release", "build --locked --target-dir target").current_dir(&unpack_sources()?).run()
}

/// Unpacks the sources of the last release, and returns their folder.
pub(crate) fn unpack_sources() -> Result<PathBuf, String> {
    let folder = folder()?;
    fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
    let archive = folder.join("sources.tar");
    stdout_of(command("git").args(["archive", LAST_COMMIT, "--output"]).arg(&archive))
        .map_err(|why| format!("{why}; a shallow clone needs `git fetch --unshallow`"))?;
    stdout_of(Command::new("tar").arg("-xf").arg(&archive).current_dir(&folder))?;
    Ok(folder)
}

fn folder() -> Result<PathBuf, String> {
    built(&format!("released/{LAST_VERSION}"))
}

fn is_last(program: &Path) -> bool {
    let version = stdout_of(Command::new(program).arg("--version"));
    version.is_ok_and(|text| text.split_whitespace().nth(1) == Some(LAST_VERSION))
}
