//! `weft setup`: integrates weft with this host's container runtimes, and with scripts.

pub(super) mod docker;
mod kubernetes;
pub(super) mod record;
pub(super) mod weave;

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use weft_cni::{podman, rootless, setup};
use weft_compose::setup::SetupComposeArgs;
use weft_terminal::caller::{Caller, CommandResult};
use weft_weave::is_called_as_weave;

use self::docker::{SetupDockerArgs, SetupDockerPluginArgs};
use self::kubernetes::SetupKubernetesArgs;
use self::weave::SetupWeaveArgs;

/// Set up Compose, Docker, podman, Nomad or Kubernetes to use weft
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft setup compose      in a project's folder, to run it on several hosts
  weft setup docker       once, for `docker run --runtime=weft` and for `weft env`
  weft setup podman       for podman 5
  weft setup nomad        on each client of Nomad
  weft setup cni          for containerd and podman 4
  weft setup kubernetes   on a node where weft runs as a service")]
pub struct SetupArgs {
    /// The program to integrate weft with.
    #[command(subcommand)]
    pub what: Option<SetupCommand>,
}

/// The programs that `weft setup` integrates weft with.
#[derive(Debug, Clone, Subcommand)]
pub enum SetupCommand {
    /// Put the Compose project in this folder on weft, and place its services
    ///
    /// Writes compose.weft.yaml and the folder .weft, and includes them in the project's override file. Give all three
    /// to each host. The networks stay Docker's own bridges, which weft joins across hosts.
    Compose(SetupComposeArgs),
    /// Add the runtime `weft` to Docker
    ///
    /// From then on `docker run --runtime=weft` puts a container on the network before its first
    /// process runs. Running containers are not affected. A copy of the old daemon.json is kept beside it.
    Docker(SetupDockerArgs),
    /// Install the CNI plugin and a network `weft`, for containerd and podman 4
    ///
    /// Then `podman run --network weft` puts a container on the network.
    Cni(SetupCniArgs),
    /// Make weft the pod network of this Kubernetes node
    ///
    /// Waits for the router and attaches the host, which is the pods' gateway. Then it installs the CNI plugin. The
    /// Kubernetes manifest runs this on all nodes.
    Kubernetes(SetupKubernetesArgs),
    /// Install the network driver for podman 5
    ///
    /// Then: `podman network create -d weft NAME`, and `podman run --network NAME`. Quadlets start after weft's
    /// service.
    Podman(SetupPodmanArgs),
    /// Install the CNI plugin and a network `weft` for Nomad
    ///
    /// Then a group with `network { mode = "cni/weft" }` is on the network, as GROUP.JOB.weft.local.
    Nomad(SetupNomadArgs),
    /// Install the Docker plugin for a swarm
    ///
    /// On every node of the swarm, once, while the router runs. Then on a manager: `docker network create -d
    /// weft2:latest --ipam-driver weft2:latest --attachable NAME`.
    #[command(visible_alias = "swarm")]
    DockerPlugin(SetupDockerPluginArgs),
    /// Install the command `weave`, for scripts written for Weave Net
    ///
    /// Under that name weft reads Weave Net's variables and prints its formats. Weave Net's own script and CNI
    /// plugins are set aside, and Docker gets weft's runtime as with `weft setup docker`.
    Weave(SetupWeaveArgs),
}

/// Arguments of `setup cni`.
#[derive(Debug, Clone, Args)]
pub struct SetupCniArgs {
    /// Uninstall the plugin and the network
    #[arg(long)]
    pub undo: bool,
    /// Directory of CNI plugins
    #[arg(long, env = "WEFT_CNI_BIN_DIR", value_name = "DIR", default_value = weft_cni::setup::BIN_DIR)]
    pub bin_dir: PathBuf,
    /// Directory of CNI configurations
    #[arg(long, value_name = "DIR", default_value = weft_cni::setup::CONF_DIR)]
    pub conf_dir: PathBuf,
}

/// Arguments of `setup podman`.
#[derive(Debug, Clone, Args)]
pub struct SetupPodmanArgs {
    /// Uninstall the driver
    #[arg(long)]
    pub undo: bool,
    /// Directory of network drivers
    #[arg(long, value_name = "DIR", default_value = podman::DRIVER_DIR)]
    pub driver_dir: PathBuf,
}

/// Arguments of `setup nomad`.
#[derive(Debug, Clone, Args)]
pub struct SetupNomadArgs {
    /// Uninstall the plugin and the network
    #[arg(long)]
    pub undo: bool,
    /// Directory of CNI plugins: the client's `cni_path`
    #[arg(long, env = "WEFT_CNI_BIN_DIR", value_name = "DIR", default_value = setup::BIN_DIR)]
    pub bin_dir: PathBuf,
    /// Directory of CNI configurations: the client's `cni_config_dir`
    #[arg(long, value_name = "DIR", default_value = setup::NOMAD_CONF_DIR)]
    pub conf_dir: PathBuf,
}

pub(super) async fn run(caller: &mut Caller, args: SetupArgs) -> CommandResult {
    let Some(what) = args.what else {
        caller.output.note("there is nothing to fetch; `weft setup docker` makes weft known to Docker");
        return Ok(());
    };
    let entry = record::Entry::of(&what);
    carry_out(caller, what).await?;
    if let Some(Err(error)) = entry.map(record::Entry::update) {
        caller.output.note(&format!("`weft uninstall` will not know of this, so undo it with --undo: {error}"));
    }
    Ok(())
}

pub(super) async fn carry_out(caller: &mut Caller, what: SetupCommand) -> CommandResult {
    match what {
        SetupCommand::Docker(args) => {
            let notes = docker::setup(&args, caller).await?;
            caller.print_notes(&notes);
            Ok(())
        }
        SetupCommand::Compose(args) => weft_compose::setup::run(caller, &args).await,
        SetupCommand::Cni(args) => setup_cni(caller, &args),
        SetupCommand::Kubernetes(args) => kubernetes::run(caller, &args).await,
        SetupCommand::Nomad(args) => setup_nomad(caller, &args),
        SetupCommand::Podman(args) => setup_podman(caller, &args),
        SetupCommand::DockerPlugin(args) => setup_docker_plugin(caller, &args).await,
        SetupCommand::Weave(args) => weave::run(caller, &args).await,
    }
}

pub(super) fn setup_cni(caller: &mut Caller, args: &SetupCniArgs) -> CommandResult {
    let next = "podman run --network weft IMAGE";
    set_up_plugin(caller, args.undo, &args.bin_dir, &args.conf_dir, next)
}

fn setup_nomad(caller: &mut Caller, args: &SetupNomadArgs) -> CommandResult {
    let next = "restart Nomad if it runs, then use `network { mode = \"cni/weft\" }`";
    set_up_plugin(caller, args.undo, &args.bin_dir, &args.conf_dir, next)
}

/// Installs the CNI plugin with a network and says what to do `next`, or undoes that.
fn set_up_plugin(caller: &mut Caller, undo: bool, bin: &Path, conf: &Path, next: &str) -> CommandResult {
    if undo {
        caller.output.record_change(setup::remove(bin, conf).context(NOT_SET_UP)?);
    } else {
        let setup::Installed { program, network, is_changed } = setup::install(bin, conf).context(NOT_SET_UP)?;
        caller.output.record_change(is_changed);
        caller.output.note(&format!("{} and {} are in place: {next}", program.display(), network.display()));
    }
    caller.print_notes(&setup::notes(conf));
    Ok(())
}

fn setup_podman(caller: &mut Caller, args: &SetupPodmanArgs) -> CommandResult {
    let quadlets = Path::new(podman::QUADLET_DIR);
    let ordered = if args.undo {
        caller.output.record_change(setup::unlink(&args.driver_dir, podman::DRIVER).context(NOT_SET_UP)?);
        podman::release_quadlets(quadlets)
    } else {
        let is_root = nix::unistd::geteuid().is_root();
        let linked = setup::link(&args.driver_dir, podman::DRIVER);
        caller.output.record_change(linked.context(if is_root { NOT_SET_UP } else { rootless::NEEDS_ROOT })?);
        let driver = args.driver_dir.join(podman::DRIVER);
        caller.output.note(&format!("{} is in place: podman network create -d weft NAME", driver.display()));
        podman::order_quadlets(quadlets)
    };
    if let Err(error) = ordered {
        caller.output.note(&format!(
            "cannot change {}, so add `After=weft.service` to your Quadlets yourself: {error}",
            quadlets.display()
        ));
    }
    Ok(())
}

async fn setup_docker_plugin(caller: &mut Caller, args: &SetupDockerPluginArgs) -> CommandResult {
    if !args.undo {
        caller.output.note("setting up the plugin; Docker may take some seconds to copy the program");
    }
    let (is_changed, note) = docker::setup_plugin(args, caller.client.socket()).await?;
    caller.output.note(&note);
    Ok(caller.output.changed(is_changed)?)
}

/// Runs `setup-cni`, which also installs Weave Net's CNI plugins if the program was called as `weave`.
pub(super) async fn setup_cni_as_called(caller: &mut Caller, args: &SetupCniArgs) -> CommandResult {
    if is_called_as_weave() {
        weave::install_plugins(caller, &args.bin_dir, args.undo).await?;
    }
    setup_cni(caller, args)
}

const NOT_SET_UP: &str = "it is not set up";
