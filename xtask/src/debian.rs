//! Debian's packages and releases, without installing anything on this machine.
//!
//! Downloads are kept between runs in a folder of the user's cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::capture::stdout_of;
use crate::{failed_at, install_packages};

/// Returns a folder in the user's cache for slow downloads and builds, and creates it if necessary.
pub fn cache(name: &str) -> Result<PathBuf, String> {
    let user_cache = match std::env::var_os("XDG_CACHE_HOME") {
        Some(folder) => PathBuf::from(folder),
        None => {
            let home = std::env::var_os("HOME").ok_or("there is no cache folder: set HOME or XDG_CACHE_HOME")?;
            PathBuf::from(home).join(".cache")
        }
    };
    let folder = user_cache.join("weft").join(name);
    fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
    Ok(folder)
}

/// Returns the URL of the Debian mirror in this machine's apt sources.
pub fn mirror() -> Result<String, String> {
    let mut files = vec![PathBuf::from("/etc/apt/sources.list")];
    let entries = fs::read_dir("/etc/apt/sources.list.d").into_iter().flatten();
    files.extend(entries.flatten().map(|entry| entry.path()));
    files
        .iter()
        .filter_map(|file| fs::read_to_string(file).ok())
        .flat_map(|text| source_urls(&text))
        .find(|url| url.trim_end_matches('/').ends_with("/debian"))
        .ok_or_else(|| "cannot download packages of other releases: /etc/apt names no Debian mirror".to_owned())
}

/// Returns the URLs in a list of apt sources, in the one-line format or in deb822.
fn source_urls(text: &str) -> Vec<String> {
    text.lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .flat_map(str::split_whitespace)
        .filter(|word| word.contains("://"))
        .map(str::to_owned)
        .collect()
}

/// Unpacks packages of a Debian release below `root`, unless an earlier call has completed that folder.
pub fn unpack(suite: &str, packages: &[&str], root: &Path) -> Result<(), String> {
    fetch(suite, &[&["download"], packages].concat(), None, root)
}

/// Unpacks packages and all their dependencies below `root`, once.
pub fn unpack_with_dependencies(suite: &str, packages: &[&str], root: &Path) -> Result<(), String> {
    fetch(suite, &[&WITH_DEPENDENCIES, packages].concat(), None, root)
}

/// Unpacks packages of the given architecture and all their dependencies below `root`, once.
pub fn unpack_for_architecture(architecture: &str, suite: &str, packages: &[&str], root: &Path) -> Result<(), String> {
    fetch(suite, &[&WITH_DEPENDENCIES, packages].concat(), Some(architecture), root)
}

/// The arguments that make `apt-get` download packages together with their dependencies.
const WITH_DEPENDENCIES: [&str; 3] = ["install", "--download-only", "--no-install-recommends"];

/// Runs `apt-get` with a private state directory, and unpacks the packages that it downloads below `root`.
fn fetch(suite: &str, apt_args: &[&str], architecture: Option<&str>, root: &Path) -> Result<(), String> {
    let marker = root.join("complete");
    let wanted = apt_args.join(" ");
    if fs::read_to_string(&marker).is_ok_and(|unpacked| unpacked == wanted) {
        return Ok(());
    }

    let state = root.join("apt");
    for folder in ["lists/partial", "packages/partial"] {
        let folder = state.join(folder);
        fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
    }
    let list = state.join("sources.list");
    let keys = "/usr/share/keyrings/debian-archive-keyring.gpg";
    let line = format!("deb [signed-by={keys}] {} {suite} main\n", mirror()?);
    fs::write(&list, line).map_err(failed_at(&list))?;
    // With an empty status file, apt also downloads the packages that are installed on this machine.
    let status_file = state.join("status");
    fs::write(&status_file, "").map_err(failed_at(&status_file))?;

    let options = [
        format!("Dir::Etc::sourcelist={}", list.display()),
        "Dir::Etc::sourceparts=/dev/null".to_owned(),
        format!("Dir::State::Lists={}", state.join("lists").display()),
        format!("Dir::State::status={}", status_file.display()),
        format!("Dir::Cache={}", state.join("cache").display()),
        format!("Dir::Cache::archives={}", state.join("packages").display()),
        "APT::Sandbox::User=root".to_owned(),
    ];
    for args in [&["update"], apt_args] {
        let mut apt = Command::new("apt-get");
        apt.arg("-qqy").current_dir(state.join("packages"));
        for option in &options {
            apt.args(["-o", option]);
        }
        if let Some(architecture) = architecture {
            apt.args(["APT::Architecture", "APT::Architectures"].map(|key| format!("-o{key}={architecture}")));
        }
        stdout_of(apt.args(args))?;
    }

    let archives = fs::read_dir(state.join("packages")).map_err(|e| e.to_string())?.flatten().map(|entry| entry.path());
    for archive in archives.filter(|path| path.extension().is_some_and(|end| end == "deb")) {
        let mut unpack = Command::new("dpkg-deb");
        stdout_of(unpack.arg("-x").arg(archive).arg(root))?;
    }
    fs::remove_dir_all(&state).map_err(failed_at(&state))?;
    fs::write(&marker, wanted).map_err(failed_at(&marker))
}

/// Patches a program below `root` to use the loader and libraries there. This machine's may be too old for it.
pub fn use_unpacked_libraries(root: &Path, program: &str) -> Result<(), String> {
    install_packages(&[("patchelf", "patchelf")])?;
    let loader = ["usr/lib64", "lib64"].map(|folder| root.join(folder).join("ld-linux-x86-64.so.2"));
    let Some(loader) = loader.iter().find(|loader| loader.exists()) else {
        return Err(format!("there is no loader below {}", root.display()));
    };
    let libraries = ["usr/lib", "lib"].map(|folder| {
        let folder = root.join(folder).join("x86_64-linux-gnu");
        folder.display().to_string()
    });
    let mut patch = Command::new("patchelf");
    patch.arg("--set-interpreter").arg(loader);
    patch.args(["--force-rpath", "--set-rpath", &libraries.join(":")]);
    stdout_of(patch.arg(root.join(program))).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirror_urls_are_found_in_both_formats_of_apt_sources() {
        let old = "# deb http://not.example/debian x main\ndeb [arch=amd64] http://a.example/debian bookworm main\n";
        let new = "Types: deb\nURIs: http://b.example/debian/\nSuites: trixie\n";
        assert_eq!(source_urls(old), ["http://a.example/debian"]);
        assert_eq!(source_urls(new), ["http://b.example/debian/"]);
    }
}
