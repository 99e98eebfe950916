//! Records setups with non-default paths or names, so that `weft uninstall` can undo them.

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
struct CommandLine {
    #[command(subcommand)]
    command: SetupCommand,
}

impl Entry {
    pub(in crate::commands) fn of(command: &SetupCommand) -> Option<Self> {
        let (kind, is_undone, flags) = match command {
            // Its files belong to the project, and not to this host.
            SetupCommand::Compose(_) => return None,
            SetupCommand::Docker(args) => {
                (DOCKER, args.undo || args.uninstall, vec![path_flag("config", &args.config)])
            }
            SetupCommand::DockerPlugin(args) => (DOCKER_PLUGIN, args.undo, vec![format!("--name={}", args.name)]),
            SetupCommand::Cni(args) => (CNI, args.undo, cni_flags(&args.bin_dir, &args.conf_dir)),
            SetupCommand::Kubernetes(args) => (CNI, args.undo, cni_flags(&args.bin_dir, &args.conf_dir)),
            SetupCommand::Nomad(args) => (NOMAD, args.undo, cni_flags(&args.bin_dir, &args.conf_dir)),
            SetupCommand::Podman(args) => (PODMAN, args.undo, vec![path_flag("driver-dir", &args.driver_dir)]),
            SetupCommand::Weave(args) => (WEAVE, args.undo, vec![path_flag("bin-dir", &args.bin_dir)]),
        };
        Some(Self { words: kind.map(str::to_owned).into_iter().chain(flags).collect(), is_undone })
    }

    /// Adds the setup to the record, or removes it if it was undone. A setup with the default paths is not recorded.
    pub(in crate::commands) fn update(self) -> io::Result<()> {
        let mut all = read();
        let has_changed = if self.is_undone {
            all.remove(&self.words)
        } else {
            !usual().any(|command| Self::of(&command).is_some_and(|usual| usual.words == self.words))
                && all.insert(self.words)
        };
        if !has_changed {
            return Ok(());
        }

        let file = file();
        if all.is_empty() {
            return remove_if_present(&file);
        }
        if let Some(dir) = file.parent() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        files::write(&file, 0o600, serde_json::to_vec(&all)?.as_slice())
    }
}

/// Formats `--FLAG=PATH` with an absolute path.
fn path_flag(flag: &str, path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    format!("--{flag}={}", path.display())
}

fn cni_flags(bin_dir: &Path, conf_dir: &Path) -> Vec<String> {
    vec![path_flag("bin-dir", bin_dir), path_flag("conf-dir", conf_dir)]
}

/// Returns the commands that undo each kind of setup with its default paths.
pub(in crate::commands) fn usual() -> impl Iterator<Item = SetupCommand> {
    let kinds = [DOCKER, DOCKER_PLUGIN, CNI, NOMAD, PODMAN, WEAVE];
    kinds.into_iter().filter_map(|words| Some(CommandLine::try_parse_from(words).ok()?.command))
}

/// Returns the commands that undo the recorded setups.
pub(in crate::commands) fn recorded() -> impl Iterator<Item = SetupCommand> {
    read().into_iter().filter_map(|words| Some(CommandLine::try_parse_from(words).ok()?.command))
}

fn read() -> BTreeSet<Words> {
    serde_json::from_slice(&files::read(file(), files::MAX_SETTINGS_FILE_SIZE).unwrap_or_default()).unwrap_or_default()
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
        let undoing: Vec<Words> = usual().map(|command| Entry::of(&command).unwrap().words).collect();
        for kind in CommandLine::command().get_subcommands().filter(|kind| kind.get_name() != "compose") {
            let made = Entry::of(&CommandLine::parse_from([kind.get_name()]).command).unwrap();
            assert!(!made.is_undone && undoing.contains(&made.words), "{made:?}");
            let undone = Entry::of(&CommandLine::parse_from(&made.words).command).unwrap();
            assert!(undone.is_undone && undone.words == made.words, "{undone:?}");
        }
    }

    #[test]
    fn the_record_of_release_0_5_0_undoes_its_setup() {
        let recorded = include_str!("../../../../tests/released/0.5.0/certificates/setup.json");
        let [words]: [Words; 1] = serde_json::from_str(recorded).unwrap();
        let SetupCommand::Cni(args) = CommandLine::try_parse_from(words).unwrap().command else {
            panic!("it is not `weft setup cni`");
        };
        assert!(args.undo);
        assert_eq!([args.bin_dir, args.conf_dir], ["/opt/plugins", "/etc/networks.d"].map(PathBuf::from));
    }
}
