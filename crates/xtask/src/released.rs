//! The programs of earlier releases, from which tests upgrade.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use crate::capture::stdout_of;
use crate::step::cargo;
use crate::{built, command, failed_at};

/// The variable that names the programs, the oldest first and separated by colons.
pub(crate) const VARIABLE: &str = "WEFT_RELEASED";

/// The version of the last release.
pub(crate) const LAST_VERSION: &str = "0.4.0";
const LAST_COMMIT: &str = "60d1e43c";

/// Returns a value for [`VARIABLE`] that ends with the last release: the user's own, or with the program of
/// [`build_last`] added.
pub(crate) fn up_to_the_last() -> Result<String, String> {
    let mut programs = given();
    if !programs.last().is_some_and(|program| has_version(program, LAST_VERSION)) {
        let own = built("last-release/target/debug/weft")?.display().to_string();
        if !has_version(&own, LAST_VERSION) {
            return Err(format!(
                "run `cargo xtask last-release`, or end {VARIABLE} with the path of weft {LAST_VERSION}"
            ));
        }
        programs.push(own);
    }
    Ok(programs.join(":"))
}

/// Checks that the user has named releases 0.1.0 and 0.3.0, and the second of the two releases 0.2.0.
pub(crate) fn check_older() -> Result<(), String> {
    let programs = given();
    let has_both =
        ["0.1.0", "0.3.0"].iter().all(|version| programs.iter().any(|program| has_version(program, version)));
    if has_both && programs.iter().any(|program| has_version(program, "0.2.0") && can_invite(program)) {
        return Ok(());
    }
    Err(format!("name the programs of 0.1.0, of the 0.2.0 that has `weft invite`, and of 0.3.0 in {VARIABLE}"))
}

/// Builds the last release from its commit, unless its program is there.
pub(crate) fn build_last() -> Result<(), String> {
    if up_to_the_last().is_ok() {
        return Ok(());
    }
    cargo("build of the last release", "build --locked --target-dir target").current_dir(&last_sources()?).run()
}

/// Returns the program of the last release, and builds it if it is missing.
pub(crate) fn last_program() -> Result<PathBuf, String> {
    build_last()?;
    Ok(up_to_the_last()?.rsplit(':').next().unwrap_or_default().into())
}

/// Unpacks the sources of the last release, and returns their folder.
pub(crate) fn last_sources() -> Result<PathBuf, String> {
    let folder = built("last-release")?;
    fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
    let archive = folder.join("sources.tar");
    stdout_of(command("git").args(["archive", LAST_COMMIT, "--output"]).arg(&archive))
        .map_err(|why| format!("{why}; a shallow clone needs `git fetch --unshallow`"))?;
    stdout_of(Command::new("tar").arg("-xf").arg(&archive).current_dir(&folder))?;
    Ok(folder)
}

fn given() -> Vec<String> {
    env::var(VARIABLE).unwrap_or_default().split_terminator(':').map(str::to_owned).collect()
}

fn has_version(program: &str, version: &str) -> bool {
    stdout_of(Command::new(program).arg("--version")).is_ok_and(|text| text.split_whitespace().nth(1) == Some(version))
}

fn can_invite(program: &str) -> bool {
    stdout_of(Command::new(program).args(["invite", "--help"])).is_ok()
}
