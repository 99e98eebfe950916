//! Replaces Weave Net's programs on this host, its script and its CNI plugins, with links to weft. The originals are
//! kept beside the links.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::Context;
use weft_cni::setup;

use super::cni;
use crate::{NAME, variable};

/// A word that only Weave Net's script has, within its first [`MARKER_SEARCH_LEN`] bytes.
const SCRIPT_MARKER: &str = "weaveexec";
const MARKER_SEARCH_LEN: u64 = 64 << 10;

/// Returns the paths of Weave Net's script and CNI plugins on this host.
pub fn installed() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).filter_map(|dir| fs::canonicalize(dir).ok());
    let mut found: Vec<_> = folders.map(|dir| dir.join(NAME)).filter(|file| is_script(file)).collect();
    found.sort();
    found.dedup();
    found.extend(plugins(&plugin_folder()).filter(|plugin| plugin.exists() && !is_ours(plugin)));
    found
}

/// Returns the directory in which Weave Net installs its CNI plugins.
pub fn plugin_folder() -> PathBuf {
    variable("WEAVE_CNI_PLUGIN_DIR").map_or_else(|| setup::BIN_DIR.into(), PathBuf::from)
}

/// Returns the paths that Weave Net's CNI plugins have in a directory.
pub fn plugins(folder: &Path) -> impl Iterator<Item = PathBuf> {
    [cni::NET, cni::IPAM].map(|name| folder.join(name)).into_iter()
}

/// Returns whether a file is Weave Net's script.
pub fn is_script(path: &Path) -> bool {
    let mut text = Vec::new();
    let read = fs::File::open(path).and_then(|file| file.take(MARKER_SEARCH_LEN).read_to_end(&mut text));
    read.is_ok() && text.starts_with(b"#!") && String::from_utf8_lossy(&text).contains(SCRIPT_MARKER)
}

/// Returns whether a link points to this program, or to an earlier installation of it.
pub fn is_ours(link: &Path) -> bool {
    fs::read_link(link)
        .is_ok_and(|target| target.ends_with("weft") || std::env::current_exe().is_ok_and(|own| own == target))
}

/// Returns the path at which a program is kept while a link to weft replaces it.
pub fn aside(path: &Path) -> PathBuf {
    path.with_extension("before-weft")
}

/// Puts a link to weft at this path, and keeps what was there. Returns false if the link is there already.
pub fn replace(path: &Path) -> anyhow::Result<bool> {
    set_aside_and_link(path).with_context(|| format!("cannot put a link to weft at {}", path.display()))
}

fn set_aside_and_link(path: &Path) -> std::io::Result<bool> {
    if path.symlink_metadata().is_ok() && !is_ours(path) {
        fs::rename(path, aside(path))?;
    }
    let (folder, name) = split(path);
    setup::link(folder, name)
}

/// Removes the link to weft at this path, and puts the original program back. Returns false if there is neither.
pub fn restore(path: &Path) -> anyhow::Result<bool> {
    unlink_and_put_back(path).with_context(|| format!("cannot put {} back", path.display()))
}

fn unlink_and_put_back(path: &Path) -> std::io::Result<bool> {
    let is_linked = is_ours(path);
    if is_linked {
        fs::remove_file(path)?;
    }
    let is_aside = aside(path).symlink_metadata().is_ok() && path.symlink_metadata().is_err();
    if is_aside {
        fs::rename(aside(path), path)?;
    }
    Ok(is_linked || is_aside)
}

fn split(path: &Path) -> (&Path, &str) {
    let name = path.file_name().and_then(|name| name.to_str());
    (path.parent().unwrap_or(path), name.unwrap_or(NAME))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_program_is_restored_and_both_steps_are_idempotent() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(NAME);
        let script = "#!/bin/sh\nEXEC_IMAGE=weaveworks/weaveexec\n";
        fs::write(&path, "#!/bin/sh\n").unwrap();
        assert!(!is_script(&path));
        fs::write(&path, script).unwrap();
        assert!(is_script(&path));
        for is_first in [true, false] {
            assert_eq!(replace(&path).unwrap(), is_first);
            assert!(is_ours(&path) && !is_script(&path));
        }
        for is_first in [true, false] {
            assert_eq!(restore(&path).unwrap(), is_first);
            assert_eq!(fs::read_to_string(&path).unwrap(), script);
        }
    }
}
