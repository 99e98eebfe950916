//! Installs the programs that a task needs.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::project::lock;
use crate::step::{Step, cargo};

/// Installs the Debian package of each missing program. Without root or apt, it only prints what is missing.
pub fn install_packages(needed: &[(&str, &'static str)]) -> Result<(), String> {
    let missing: Vec<_> =
        needed.iter().filter(|(program, _)| !is_installed(program)).map(|(_, package)| *package).collect();
    if missing.is_empty() {
        return Ok(());
    }
    // The system's package manager refuses to work for two at once.
    let _lock = lock(&env::temp_dir().join("weft-packages.lock"))?;
    let list = missing.join(" ");
    if !Path::new("/usr/bin/apt-get").exists() || !is_root() {
        println!("xtask: not installed: {list}");
        return Ok(());
    }
    apt_get().args(["-q", "update"]).run()?;
    apt_get().args(["-q", "-y", "install"]).args(missing).run()
}

/// Installs the Debian package of each missing program, and fails if one is still missing.
pub(crate) fn require_packages(needed: &[(&str, &'static str)]) -> Result<(), String> {
    install_packages(needed)?;
    match needed.iter().find(|(program, _)| !is_installed(program)) {
        None => Ok(()),
        Some((program, package)) => Err(format!("there is no {program} (Debian's {package}): install it")),
    }
}

fn apt_get() -> Step {
    Step::new("packages", "apt-get").env("DEBIAN_FRONTEND", "noninteractive")
}

/// Returns the path of a subcommand of cargo, such as `cargo-deny`, and builds it if it is missing.
pub(crate) fn cargo_subcommand(name: &str) -> Result<PathBuf, String> {
    if !is_installed(name) {
        // An unoptimised build takes half the time.
        cargo(name, "install --locked --debug").args([name]).run()?;
    }
    find(name).ok_or(format!("{name} is not in PATH: add the folder into which `cargo install` puts programs"))
}

/// Returns whether a program is in `PATH`, or among root's programs.
pub fn is_installed(program: &str) -> bool {
    find(program).is_some()
}

fn find(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let folders = env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    folders.map(|folder| folder.join(program)).find(|file| file.exists())
}

/// Returns whether this process runs as root.
pub fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|metadata| metadata.uid() == 0)
}
