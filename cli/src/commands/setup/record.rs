//! Remembers what was set up elsewhere than in the usual places, so that `weft uninstall` finds it.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use clap::Parser;
use weft_linux::system::files::{self, remove_if_present};
use weft_settings::paths::DEFAULT_STATE_DIR;

use super::SetupCommand;

/// The words after `weft setup` that undo a setup.
type Words = Vec<String>;

/// A setup that is being made or undone.
#[derive(Debug)]
pub(in crate::commands) struct Entry {
    words: Words,
    is_undone: bool,
}

#[derive(Parser)]
#[command(no_binary_name = true)]
struct Line {
    #[command(subcommand)]
    what: SetupCommand,
}

impl Entry {
    pub(in crate::commands) fn of(what: &SetupCommand) -> Self {
        let path = |flag: &str, path: &Path| {
            let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
            format!("--{flag}={}", path.display())
        };
        let dirs = |bin, conf| vec![path("bin-dir", bin), path("conf-dir", conf)];
        let (kind, is_undone, places) = match what {
            SetupCommand::Docker(it) => (DOCKER, it.undo || it.uninstall, vec![path("config", &it.config)]),
            SetupCommand::DockerPlugin(it) => (DOCKER_PLUGIN, it.undo, vec![format!("--name={}", it.name)]),
            SetupCommand::Cni(it) => (CNI, it.undo, dirs(&it.bin_dir, &it.conf_dir)),
            SetupCommand::Kubernetes(it) => (CNI, it.undo, dirs(&it.bin_dir, &it.conf_dir)),
            SetupCommand::Nomad(it) => (NOMAD, it.undo, dirs(&it.bin_dir, &it.conf_dir)),
            SetupCommand::Podman(it) => (PODMAN, it.undo, vec![path("driver-dir", &it.driver_dir)]),
            SetupCommand::Weave(it) => (WEAVE, it.undo, vec![path("bin-dir", &it.bin_dir)]),
        };
        Self { words: kind.map(str::to_owned).into_iter().chain(places).collect(), is_undone }
    }

    /// Adds it to the record, or takes it out.
    pub(in crate::commands) fn update(self) -> io::Result<()> {
        let mut all = read();
        let has_changed = if self.is_undone {
            all.remove(&self.words)
        } else {
            !usual().any(|what| Self::of(&what).words == self.words) && all.insert(self.words)
        };
        match (has_changed, file()) {
            (false, _) => Ok(()),
            (true, file) if all.is_empty() => remove_if_present(&file),
            (true, file) => {
                file.parent().map_or(Ok(()), |dir| fs::DirBuilder::new().recursive(true).mode(0o700).create(dir))?;
                files::write(&file, 0o600, serde_json::to_vec(&all)?.as_slice())
            }
        }
    }
}

/// What undoes each kind of setup in its usual places.
pub(in crate::commands) fn usual() -> impl Iterator<Item = SetupCommand> {
    let kinds = [DOCKER, DOCKER_PLUGIN, CNI, NOMAD, PODMAN, WEAVE];
    kinds.into_iter().filter_map(|words| Some(Line::try_parse_from(words).ok()?.what))
}

/// What undoes the other setups.
pub(in crate::commands) fn recorded() -> impl Iterator<Item = SetupCommand> {
    read().into_iter().filter_map(|words| Some(Line::try_parse_from(words).ok()?.what))
}

fn read() -> BTreeSet<Words> {
    serde_json::from_slice(&files::read(file(), files::MAX_SETTINGS).unwrap_or_default()).unwrap_or_default()
}

fn file() -> PathBuf {
    let dir = env::var_os("WEFT_STATE_DIR").filter(|dir| !dir.is_empty());
    dir.map_or_else(|| DEFAULT_STATE_DIR.into(), PathBuf::from).join("setup.json")
}

const DOCKER: [&str; 2] = ["docker", "--uninstall"];
const DOCKER_PLUGIN: [&str; 2] = ["docker-plugin", "--undo"];
const CNI: [&str; 2] = ["cni", "--undo"];
const NOMAD: [&str; 2] = ["nomad", "--undo"];
const PODMAN: [&str; 2] = ["podman", "--undo"];
const WEAVE: [&str; 2] = ["weave", "--undo"];

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_kind_of_setup_is_undone_by_the_words_that_are_recorded() {
        let undoing: Vec<Words> = usual().map(|what| Entry::of(&what).words).collect();
        for kind in Line::command().get_subcommands() {
            let made = Entry::of(&Line::parse_from([kind.get_name()]).what);
            assert!(!made.is_undone && undoing.contains(&made.words), "{made:?}");
            let undone = Entry::of(&Line::parse_from(&made.words).what);
            assert!(undone.is_undone && undone.words == made.words, "{undone:?}");
        }
    }
}
