//! Debian's packages and releases, without installing anything on this machine.
//!
//! What is fetched is kept between runs in a folder of the user's cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{failed_at, install_packages, words};

/// Where what takes minutes to get is kept, below the user's cache folder.
pub(crate) fn cache(name: &str) -> Result<PathBuf, String> {
    let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache"));
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let folder = cache
        .or_else(home)
        .ok_or("HOME is not set: there is no place for what is kept between runs")?
        .join("weft")
        .join(name);
    fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
    Ok(folder)
}

/// The mirror this machine gets its own packages from.
pub(crate) fn mirror() -> Result<String, String> {
    let mut files = vec![PathBuf::from("/etc/apt/sources.list")];
    let more = fs::read_dir("/etc/apt/sources.list.d").into_iter().flatten();
    files.extend(more.flatten().map(|entry| entry.path()));
    files
        .iter()
        .filter_map(|file| fs::read_to_string(file).ok())
        .flat_map(|text| addresses(&text))
        .find(|address| address.trim_end_matches('/').ends_with("/debian"))
        .ok_or_else(|| "no mirror of Debian is named in /etc/apt: packages of other releases cannot be had".to_owned())
}

/// The addresses in a list of package sources, of the old format or the new one.
fn addresses(text: &str) -> Vec<String> {
    text.lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .flat_map(str::split_whitespace)
        .filter(|word| word.contains("://"))
        .map(str::to_owned)
        .collect()
}

/// Unpacks packages of a release below a folder; once, as long as the folder stays.
pub(crate) fn unpack(suite: &str, packages: &[&str], root: &Path) -> Result<(), String> {
    fetch(suite, &[&["download"], packages].concat(), None, root)
}

/// The same with all packages that these need.
pub(crate) fn unpack_whole(suite: &str, packages: &[&str], root: &Path) -> Result<(), String> {
    fetch(suite, &[&WHOLE, packages].concat(), None, root)
}

/// The same for any architecture.
pub(crate) fn unpack_whole_for(architecture: &str, suite: &str, packages: &[&str], root: &Path) -> Result<(), String> {
    fetch(suite, &[&WHOLE, packages].concat(), Some(architecture), root)
}

const WHOLE: [&str; 3] = ["install", "--download-only", "--no-install-recommends"];

/// Unpacks what `apt-get` gets when it is asked by these words.
fn fetch(suite: &str, get: &[&str], architecture: Option<&str>, root: &Path) -> Result<(), String> {
    let done = root.join("complete");
    if done.exists() {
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
    // Nothing is installed as far as it knows, so that it gets what this machine has, too.
    let none = state.join("status");
    fs::write(&none, "").map_err(failed_at(&none))?;
    let options = [
        format!("Dir::Etc::sourcelist={}", list.display()),
        "Dir::Etc::sourceparts=/dev/null".to_owned(),
        format!("Dir::State::Lists={}", state.join("lists").display()),
        format!("Dir::State::status={}", none.display()),
        format!("Dir::Cache={}", state.join("cache").display()),
        format!("Dir::Cache::archives={}", state.join("packages").display()),
        "APT::Sandbox::User=root".to_owned(),
    ];
    let apt = |words: &[&str]| {
        let mut apt = Command::new("apt-get");
        apt.arg("-qqy").current_dir(state.join("packages"));
        for option in &options {
            apt.args(["-o", option]);
        }
        if let Some(architecture) = architecture {
            apt.args(["APT::Architecture", "APT::Architectures"].map(|key| format!("-o{key}={architecture}")));
        }
        apt.args(words);
        apt
    };
    finish(&mut apt(&["update"]))?;
    finish(&mut apt(get))?;
    let archives = fs::read_dir(state.join("packages")).map_err(|e| e.to_string())?.flatten().map(|entry| entry.path());
    for archive in archives.filter(|path| path.extension().is_some_and(|end| end == "deb")) {
        let mut unpack = Command::new("dpkg-deb");
        finish(unpack.arg("-x").arg(archive).arg(root))?;
    }
    fs::remove_dir_all(&state).map_err(failed_at(&state))?;
    fs::write(&done, "").map_err(failed_at(&done))
}

/// Has a program below this folder take the libraries there: this machine's may be older than it needs.
pub(crate) fn take_own_libraries(root: &Path, program: &str) -> Result<(), String> {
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
    finish(patch.arg(root.join(program))).map(drop)
}

/// Runs a command that prints only what went wrong.
pub(crate) fn finish(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|e| format!("{}: {e}", command.get_program().to_string_lossy()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed);
    let lines: Vec<&str> = printed.trim().lines().collect();
    let last = lines[lines.len().saturating_sub(8)..].join("\n");
    Err(format!("{} ({}): {last}", words(command), output.status))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_of_both_formats_name_their_mirror() {
        let old = "# deb http://not.example/debian x main\ndeb [arch=amd64] http://a.example/debian bookworm main\n";
        let new = "Types: deb\nURIs: http://b.example/debian/\nSuites: trixie\n";
        assert_eq!(addresses(old), ["http://a.example/debian"]);
        assert_eq!(addresses(new), ["http://b.example/debian/"]);
    }
}
