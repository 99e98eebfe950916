//! `weft setup weave`: all that scripts for Weave Net need on a host.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use clap::{Args, Command, FromArgMatches};
use weft_attach::docker_client::Docker;
use weft_terminal::caller::{Caller, CommandResult};
use weft_weave::{NAME, programs};

use crate::commands::env::DOCKER_SOCKET;
use crate::commands::setup::docker::{self, SetupDockerArgs};

/// Arguments of `setup weave`.
#[derive(Debug, Clone, Args)]
pub struct SetupWeaveArgs {
    /// Uninstall it, and restore Weave Net's programs
    #[arg(long)]
    pub undo: bool,
    /// Directory for the command
    #[arg(long, value_name = "DIR", default_value = "/usr/local/bin")]
    pub bin_dir: PathBuf,
}

pub(crate) async fn run(caller: &mut Caller, args: &SetupWeaveArgs) -> CommandResult {
    let link = args.bin_dir.join(NAME);
    if link.symlink_metadata().is_ok() && !programs::is_ours(&link) && !programs::is_script(&link) {
        bail!("{} is another program: move it away, or choose another --bin-dir", link.display());
    }
    let folder = programs::plugin_folder();
    let plugins = programs::plugins(&folder).filter(|plugin| plugin.symlink_metadata().is_ok());
    let all: Vec<PathBuf> = plugins.chain([link.clone()]).collect();
    if args.undo {
        return change_each(caller, &all, programs::restore);
    }

    if all.iter().any(|path| path.exists() && !programs::is_ours(path)) {
        refuse_beside_weave_net().await?;
    }
    change_each(caller, &all, programs::replace)?;
    caller.output.note(&format!("{} is weft: `weave launch` starts it", link.display()));
    if Path::new(DOCKER_SOCKET).exists() {
        let notes = set_up_docker(caller).await?;
        caller.print_notes(&notes);
    } else {
        caller.output.note(
            "Docker is not running: run this again once it is. Until then, containers start before they have their interface",
        );
    }
    Ok(())
}

/// Returns whether there are links to weft that `--undo` would remove.
pub(crate) fn is_set_up(args: &SetupWeaveArgs) -> bool {
    let folder = programs::plugin_folder();
    programs::plugins(&folder).chain([args.bin_dir.join(NAME)]).any(|link| programs::is_ours(&link))
}

/// Installs Weave Net's CNI plugins, as `weave setup` does.
pub(crate) async fn install_plugins(caller: &mut Caller, folder: &Path, undo: bool) -> CommandResult {
    let plugins = Vec::from_iter(programs::plugins(folder));
    if undo {
        return change_each(caller, &plugins, programs::restore);
    }
    if plugins.iter().any(|path| path.exists() && !programs::is_ours(path)) {
        refuse_beside_weave_net().await?;
    }
    change_each(caller, &plugins, programs::replace)
}

fn change_each(caller: &mut Caller, paths: &[PathBuf], change: fn(&Path) -> anyhow::Result<bool>) -> CommandResult {
    for path in paths {
        caller.output.record_change(change(path)?);
    }
    Ok(())
}

/// Fails if Weave Net is running, since it still needs its programs.
async fn refuse_beside_weave_net() -> anyhow::Result<()> {
    let Ok(docker) = Docker::open_at(DOCKER_SOCKET.as_ref()).await else {
        return Ok(());
    };
    let found = docker.container_settings(&weft_weave::invocation::container_name()).await?;
    ensure!(
        found.is_none_or(|router| !router.running),
        "Weave Net runs on this host: `weft migrate` moves it to weft, and replaces its programs too"
    );
    Ok(())
}

/// Runs `weft setup docker`; returns notes for the user.
pub(crate) async fn set_up_docker(caller: &mut Caller) -> anyhow::Result<Vec<String>> {
    let command = SetupDockerArgs::augment_args(Command::new("docker"));
    let defaults = SetupDockerArgs::from_arg_matches(&command.try_get_matches_from(["docker"])?)?;
    docker::setup(&defaults, caller).await
}
