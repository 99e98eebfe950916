//! Weave Net's programs on this host: its script and its CNI plugins. Links to weft take their places, and they are kept
//! beside those.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::Context;
use weft_engines::cni::setup;

use super::cni;
use crate::commands::weave::{NAME, variable};

/// What only Weave Net's script has near its beginning, and how near.
const MARK: &str = "weaveexec";
const BEGINNING: u64 = 64 << 10;

/// Those that are installed.
pub(crate) fn installed() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).filter_map(|dir| fs::canonicalize(dir).ok());
    let mut found: Vec<_> = folders.map(|dir| dir.join(NAME)).filter(|it| is_script(it)).collect();
    found.sort();
    found.dedup();
    found.extend(plugins(&plugin_folder()).filter(|it| it.exists() && !is_ours(it)));
    found
}

/// Where Weave Net installs its CNI plugins.
pub(crate) fn plugin_folder() -> PathBuf {
    variable("WEAVE_CNI_PLUGIN_DIR").map_or_else(|| setup::BIN_DIR.into(), PathBuf::from)
}

/// The paths of the CNI plugins in a folder.
pub(crate) fn plugins(folder: &Path) -> impl Iterator<Item = PathBuf> {
    [cni::NET, cni::IPAM].map(|name| folder.join(name)).into_iter()
}

/// Whether a file is Weave Net's script.
pub(crate) fn is_script(path: &Path) -> bool {
    let mut text = Vec::new();
    let read = fs::File::open(path).and_then(|file| file.take(BEGINNING).read_to_end(&mut text));
    read.is_ok() && text.starts_with(b"#!") && String::from_utf8_lossy(&text).contains(MARK)
}

/// Whether a link points to this program, or to an earlier installation of it.
pub(crate) fn is_ours(link: &Path) -> bool {
    let is_this = |target: &Path| std::env::current_exe().is_ok_and(|own| own == target);
    fs::read_link(link).is_ok_and(|target| target.ends_with("weft") || is_this(&target))
}

/// Where a program is kept while a link has its place.
pub(crate) fn aside(path: &Path) -> PathBuf {
    path.with_extension("before-weft")
}

/// Puts a link to weft at this path, and keeps what was there.
pub(crate) fn replace(path: &Path) -> anyhow::Result<()> {
    let replaced = || {
        if path.symlink_metadata().is_ok() && !is_ours(path) {
            fs::rename(path, aside(path))?;
        }
        let (folder, name) = split(path);
        setup::link(folder, name).map(drop)
    };
    replaced().with_context(|| format!("cannot put a link to weft at {}", path.display()))
}

/// Removes that link, and puts back what was kept.
pub(crate) fn restore(path: &Path) -> anyhow::Result<()> {
    let restored = || {
        if is_ours(path) {
            fs::remove_file(path)?;
        }
        if aside(path).symlink_metadata().is_ok() && path.symlink_metadata().is_err() {
            fs::rename(aside(path), path)?;
        }
        std::io::Result::Ok(())
    };
    restored().with_context(|| format!("cannot put {} back", path.display()))
}

fn split(path: &Path) -> (&Path, &str) {
    let name = path.file_name().and_then(|name| name.to_str());
    (path.parent().unwrap_or(path), name.unwrap_or(NAME))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_kept_while_a_link_has_its_place() {
        let folder = tempfile::tempdir().unwrap();
        let (path, script) = (folder.path().join(NAME), "#!/bin/sh\nEXEC_IMAGE=weaveworks/weaveexec\n");
        fs::write(&path, "#!/bin/sh\n").unwrap();
        assert!(!is_script(&path));
        fs::write(&path, script).unwrap();
        assert!(is_script(&path));
        for _ in 0..2 {
            replace(&path).unwrap();
            assert!(is_ours(&path) && !is_script(&path));
        }
        for _ in 0..2 {
            restore(&path).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), script);
        }
    }
}
