//! The programs of earlier releases, from which tests upgrade.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use crate::capture::stdout_of;
use crate::step::cargo;
use crate::{built, command, failed_at};

/// The variable that names the programs, the oldest first and separated by colons.
pub(crate) const VARIABLE: &str = "WEFT_RELEASED";

/// A release whose program the tests can build for themselves.
#[derive(Debug, Clone, Copy)]
struct Release {
    version: &'static str,
    commit: &'static str,
}

/// The version of the last release.
pub(crate) const LAST_VERSION: &str = LAST.version;
const LAST: Release = Release { version: "0.5.0", commit: "7b3eb8f0" };
/// The release whose gateway bridge and Compose files the last release leaves on upgraded hosts.
const RELEASE_0_4_0: Release = Release { version: "0.4.0", commit: "60d1e43c" };

/// Returns a value for [`VARIABLE`] that ends with the last release: the user's own, or with the program of
/// [`build_missing`] added.
pub(crate) fn up_to_the_last() -> Result<String, String> {
    Ok(programs_up_to_the_last()?.join(":"))
}

/// Returns a value like that of [`up_to_the_last`], which also names release 0.4.0.
pub(crate) fn with_0_4_0() -> Result<String, String> {
    let mut programs = programs_up_to_the_last()?;
    if !programs.iter().any(|program| has_version(program, RELEASE_0_4_0.version)) {
        programs.insert(programs.len() - 1, RELEASE_0_4_0.program()?);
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

/// Builds the last release and release 0.4.0 from their commits, unless their programs are there.
pub(crate) fn build_missing() -> Result<(), String> {
    LAST.build_if_missing()?;
    RELEASE_0_4_0.build_if_missing()
}

/// Returns the program of the last release, and builds it if it is missing.
pub(crate) fn last_program() -> Result<PathBuf, String> {
    LAST.build_if_missing()?;
    Ok(LAST.program()?.into())
}

/// Unpacks the sources of the last release, and returns their folder.
pub(crate) fn last_sources() -> Result<PathBuf, String> {
    LAST.unpack()
}

impl Release {
    /// Returns the release's program: one that the user has named, or else the one that was built from its commit.
    fn program(self) -> Result<String, String> {
        let own = self.folder()?.join("target/debug/weft").display().to_string();
        given().into_iter().chain([own]).find(|program| has_version(program, self.version)).ok_or_else(|| {
            format!("run `cargo xtask last-release`, or add the path of weft {} to {VARIABLE}", self.version)
        })
    }

    fn build_if_missing(self) -> Result<(), String> {
        if self.program().is_ok() {
            return Ok(());
        }
        let name = format!("build of release {}", self.version);
        cargo(&name, "build --locked --target-dir target").current_dir(&self.unpack()?).run()
    }

    /// Unpacks the release's sources, and returns their folder.
    fn unpack(self) -> Result<PathBuf, String> {
        let folder = self.folder()?;
        fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
        let archive = folder.join("sources.tar");
        stdout_of(command("git").args(["archive", self.commit, "--output"]).arg(&archive))
            .map_err(|why| format!("{why}; a shallow clone needs `git fetch --unshallow`"))?;
        stdout_of(Command::new("tar").arg("-xf").arg(&archive).current_dir(&folder))?;
        Ok(folder)
    }

    fn folder(self) -> Result<PathBuf, String> {
        built(&format!("released/{}", self.version))
    }
}

fn programs_up_to_the_last() -> Result<Vec<String>, String> {
    let mut programs = given();
    if !programs.last().is_some_and(|program| has_version(program, LAST.version)) {
        programs.push(LAST.program()?);
    }
    Ok(programs)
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
