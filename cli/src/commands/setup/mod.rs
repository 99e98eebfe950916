//! `weft setup`: integrates weft with this host's container runtimes, and with scripts.

pub(super) mod docker;
mod kubernetes;
pub(super) mod weave;

use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Subcommand};
use weft_engines::cni::setup;

use self::docker::{SetupDockerArgs, SetupDockerPluginArgs};
use self::kubernetes::SetupKubernetesArgs;
use self::weave::SetupWeaveArgs;
use crate::caller::{Caller, Done};
use crate::weave_name;

/// Set up Docker, podman or Kubernetes on this host to use weft
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft setup docker       once, for `docker run --runtime=weft` and for `weft env`
  weft setup cni          for podman 4
  weft setup kubernetes   on a node where weft runs as a service")]
pub struct SetupArgs {
    /// To what.
    #[command(subcommand)]
    pub what: Option<SetupCommand>,
}

/// What `setup` makes weft known to.
#[derive(Debug, Clone, Subcommand)]
pub enum SetupCommand {
    /// Add the runtime `weft` to dockerd's configuration, and make dockerd reload it
    ///
    /// From then on `docker run --runtime=weft` puts a container on the network before its first
    /// process runs. Running containers are not affected. A copy of the old file is kept beside it.
    Docker(SetupDockerArgs),
    /// Put the CNI plugin and a network `weft` where podman and containerd look for them
    ///
    /// Then `podman run --network weft` puts a container on the network.
    Cni(SetupCniArgs),
    /// Make this host a node of Kubernetes whose pods are on the network
    ///
    /// Waits for the router and for the host's address on the network, which is the pods' gateway. Then it copies the CNI
    /// plugin into place, and the network last. The manifest for Kubernetes runs it on all nodes.
    Kubernetes(SetupKubernetesArgs),
    /// Put the network driver `weft` where podman looks for it from release 5 on
    ///
    /// Then: `podman network create -d weft NAME`, and `podman run --network NAME`.
    Podman(SetupPodmanArgs),
    /// Install weft's plugin for the networks of a swarm
    ///
    /// On every node of the swarm, once, while the router runs. Then on a manager: `docker network create -d
    /// weft2:latest --ipam-driver weft2:latest --attachable NAME`.
    DockerPlugin(SetupDockerPluginArgs),
    /// Make weft available as `weave`, for scripts written for Weave Net
    ///
    /// Called so, weft takes Weave Net's variables and answers in its words. Weave Net's own script and CNI
    /// plugins are set aside, and Docker gets weft's runtime as by `weft setup docker`.
    Weave(SetupWeaveArgs),
}

/// Arguments of `setup cni`.
#[derive(Debug, Clone, Args)]
pub struct SetupCniArgs {
    /// Take plugin and network away again
    #[arg(long)]
    pub undo: bool,
    /// Where plugins are
    #[arg(long, env = "WEFT_CNI_BIN_DIR", value_name = "DIR", default_value = weft_engines::cni::setup::BIN_DIR)]
    pub bin_dir: PathBuf,
    /// Where networks are described
    #[arg(long, value_name = "DIR", default_value = weft_engines::cni::setup::CONF_DIR)]
    pub conf_dir: PathBuf,
}

/// Arguments of `setup podman`.
#[derive(Debug, Clone, Args)]
pub struct SetupPodmanArgs {
    /// Take it away again
    #[arg(long)]
    pub undo: bool,
    /// Where network drivers are
    #[arg(long, value_name = "DIR", default_value = weft_engines::cni::setup::DRIVER_DIR)]
    pub driver_dir: PathBuf,
}

pub(super) async fn run(caller: &mut Caller, args: SetupArgs) -> Done {
    match args.what {
        None => {
            caller
                .output
                .note("there is nothing to fetch; `weft setup docker` makes weft known to Docker");
            Ok(())
        }
        Some(SetupCommand::Docker(args)) => {
            let notes = docker::setup(&args, &caller.client).await?;
            caller.explain(&notes);
            Ok(())
        }
        Some(SetupCommand::Cni(args)) => setup_cni(caller, &args),
        Some(SetupCommand::Kubernetes(args)) => kubernetes::run(caller, &args).await,
        Some(SetupCommand::Podman(args)) => setup_podman(caller, &args),
        Some(SetupCommand::DockerPlugin(args)) => setup_docker_plugin(caller, &args).await,
        Some(SetupCommand::Weave(args)) => weave::run(caller, &args).await,
    }
}

pub(super) fn setup_cni(caller: &mut Caller, args: &SetupCniArgs) -> Done {
    let (bin, conf) = (&args.bin_dir, &args.conf_dir);
    if args.undo {
        setup::remove(bin, conf).context(NOT_SET_UP)?;
        caller.explain(&setup::notes(conf));
        return Ok(());
    }
    let [program, network] = setup::install(bin, conf).context(NOT_SET_UP)?;
    let (program, network) = (program.display(), network.display());
    let note = format!("{program} and {network} are in place: podman run --network weft IMAGE");
    caller.output.note(&note);
    caller.explain(&setup::notes(conf));
    Ok(())
}

fn setup_podman(caller: &mut Caller, args: &SetupPodmanArgs) -> Done {
    if args.undo {
        return setup::unlink(&args.driver_dir, setup::DRIVER).context(NOT_SET_UP);
    }
    let driver = setup::link(&args.driver_dir, setup::DRIVER).context(NOT_SET_UP)?;
    let driver = driver.display();
    let note = format!("{driver} is in place: podman network create -d weft NAME");
    caller.output.note(&note);
    Ok(())
}

async fn setup_docker_plugin(caller: &mut Caller, args: &SetupDockerPluginArgs) -> Done {
    if !args.undo {
        let note = "setting up the plugin; Docker may take some seconds to copy the program";
        caller.output.note(note);
    }
    let note = docker::setup_plugin(args, caller.client.socket()).await?;
    caller.output.note(&note);
    Ok(())
}

/// `setup-cni`, which under the name `weave` also installs that one's plugins.
pub(super) async fn setup_cni_as_called(caller: &mut Caller, args: &SetupCniArgs) -> Done {
    if weave_name::is_called() {
        weave::install_plugins(&args.bin_dir, args.undo).await?;
    }
    setup_cni(caller, args)
}

const NOT_SET_UP: &str = "it is not set up";
