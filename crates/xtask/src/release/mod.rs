//! `cargo xtask release`: all that is published, for each platform, in `target/dist`.

pub(crate) mod image;
mod notices;
pub(crate) mod package;
mod platform;
mod trial;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) use self::platform::{Platform, Program};
use crate::debian::finish;
use crate::{chart, failed_at, project, write_file};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Builds the release, and installs and runs its parts if `tries`.
pub(crate) fn build(tries: bool) -> Result<(), String> {
    let folder = fresh("dist")?;
    let programs = Platform::ALL.iter().map(|platform| platform.program()).collect::<Result<Vec<_>, _>>()?;
    for program in &programs {
        archive(program)?;
        package::deb(program)?;
        package::rpm(program)?;
        image::router(program)?;
    }
    finish(Command::new(chart::helm()?).arg("package").arg(project().join(chart::CHART)).current_dir(&folder))?;
    copy(&project().join("dist/kubernetes.yaml"), &folder.join("kubernetes.yaml"), 0o644)?;
    let sums = finish(Command::new("sh").args(["-c", "sha256sum -- *"]).current_dir(&folder))?;
    write_file(&folder.join("SHA256SUMS"), &sums)?;
    print!("release: in target/dist\n{sums}");
    if tries { trial::run(&folder) } else { Ok(()) }
}

/// The program alone, with its notices.
fn archive(program: &Program) -> Result<(), String> {
    let folder = fresh("stage/archive")?;
    copy(&program.file, &folder.join("weft"), 0o755)?;
    write(&folder.join("NOTICES"), notices::of(program.platform)?, 0o644)?;
    tar(&folder, &["-z", "weft", "NOTICES"], &output(&format!("weft-{VERSION}-{}.tar.gz", program.platform.machine))?)
}

/// Where a part of the release goes.
fn output(name: &str) -> Result<PathBuf, String> {
    let folder = project().join("target/dist");
    fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
    Ok(folder.join(name))
}

/// An empty folder below `target`.
fn fresh(name: &str) -> Result<PathBuf, String> {
    let folder = project().join("target").join(name);
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
    Ok(folder)
}

/// An archive that depends on nothing but the files' contents and modes.
fn tar(folder: &Path, args: &[&str], to: &Path) -> Result<(), String> {
    let mut tar = Command::new("tar");
    tar.args(["-c", "--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner", "-f"]).arg(to);
    finish(tar.arg("-C").arg(folder).args(args)).map(drop)
}

fn copy(from: &Path, to: &Path, mode: u32) -> Result<(), String> {
    write(to, fs::read(from).map_err(failed_at(from))?, mode)
}

fn write(to: &Path, contents: impl AsRef<[u8]>, mode: u32) -> Result<(), String> {
    write_file(to, contents)?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode)).map_err(failed_at(to))
}

fn read(path: &Path) -> Result<String, String> {
    let bytes = fs::read(path).map_err(failed_at(path))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
