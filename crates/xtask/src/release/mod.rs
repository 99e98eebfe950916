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
use crate::capture::stdout_of;
use crate::{chart, failed_at, project_root, write_file};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Builds the release. If `with_trial` is set, also installs and runs its parts.
pub(crate) fn build(with_trial: bool) -> Result<(), String> {
    let folder = empty_folder("dist")?;
    let programs = Platform::ALL.iter().map(|platform| platform.program()).collect::<Result<Vec<_>, _>>()?;
    for program in &programs {
        archive(program)?;
        package::deb(program)?;
        package::rpm(program)?;
        image::router(program)?;
    }
    stdout_of(Command::new(chart::helm()?).arg("package").arg(project_root().join(chart::CHART)).current_dir(&folder))?;
    copy(&project_root().join("dist/kubernetes.yaml"), &folder.join("kubernetes.yaml"), 0o644)?;
    let sums = stdout_of(Command::new("sh").args(["-c", "sha256sum -- *"]).current_dir(&folder))?;
    write_file(&folder.join("SHA256SUMS"), &sums)?;
    print!("release: in target/dist\n{sums}");
    if with_trial { trial::run(&folder) } else { Ok(()) }
}

/// Writes the tar archive with only the program and its licence notices.
fn archive(program: &Program) -> Result<(), String> {
    let folder = empty_folder("stage/archive")?;
    copy(&program.file, &folder.join("weft"), 0o755)?;
    write(&folder.join("NOTICES"), notices::render(program.platform)?, 0o644)?;
    tar(&folder, &["-z", "weft", "NOTICES"], &output(&format!("weft-{VERSION}-{}.tar.gz", program.platform.machine))?)
}

/// Returns the path of a file of the release in `target/dist`, and creates that folder.
fn output(name: &str) -> Result<PathBuf, String> {
    let folder = project_root().join("target/dist");
    fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
    Ok(folder.join(name))
}

/// Creates an empty folder below `target`, deleting any previous contents.
fn empty_folder(name: &str) -> Result<PathBuf, String> {
    let folder = project_root().join("target").join(name);
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
    Ok(folder)
}

/// Writes a reproducible tar archive, which depends only on the files' names, contents and modes.
fn tar(folder: &Path, args: &[&str], to: &Path) -> Result<(), String> {
    let mut tar = Command::new("tar");
    tar.args(["-c", "--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner", "-f"]).arg(to);
    stdout_of(tar.arg("-C").arg(folder).args(args)).map(drop)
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
