//! The arguments of `weft setup`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Arguments of `setup`.
#[derive(Debug, Clone, Args)]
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
    /// Called so, weft takes Weave Net's variables and answers in its words.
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

/// Arguments of `setup kubernetes`.
#[derive(Debug, Clone, Args)]
pub struct SetupKubernetesArgs {
    /// Take plugin and network away again
    #[arg(long)]
    pub undo: bool,
    /// Stay until ended by a signal, and then take the network away if weft was removed from the cluster
    #[arg(long, conflicts_with = "undo")]
    pub stay: bool,
    /// Where plugins are
    #[arg(long, env = "WEFT_CNI_BIN_DIR", value_name = "DIR", default_value = weft_engines::cni::setup::BIN_DIR)]
    pub bin_dir: PathBuf,
    /// Where networks are described; the first by name is that of the pods
    #[arg(long, env = "WEFT_CNI_CONF_DIR", value_name = "DIR", default_value = weft_engines::cni::setup::CONF_DIR)]
    pub conf_dir: PathBuf,
    /// Folder of the service account, as given to `weft launch`
    #[arg(
        long,
        env = "WEFT_KUBERNETES_ACCOUNT",
        value_name = "DIR",
        default_value = weft_kubernetes::Account::FILES
    )]
    pub kubernetes_account: PathBuf,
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

/// Arguments of `setup docker-plugin`.
#[derive(Debug, Clone, Args)]
pub struct SetupDockerPluginArgs {
    /// Have Docker end and forget it
    #[arg(long)]
    pub undo: bool,
    /// What it is called, on all nodes alike
    #[arg(long, value_name = "NAME", default_value = weft_engines::managed::NAME)]
    pub name: String,
}

/// Arguments of `setup docker`.
#[derive(Debug, Clone, Args)]
pub struct SetupDockerArgs {
    /// Take it out again
    #[arg(long, conflicts_with = "default_runtime")]
    pub undo: bool,
    /// Take it out again because weft is about to be deleted
    ///
    /// Containers that were made with weft's runtime start with runc alone from then on.
    #[arg(long, conflicts_with_all = ["undo", "default_runtime", "dns"])]
    pub uninstall: bool,
    /// Make it the runtime of all new containers, where none is named
    #[arg(long)]
    pub default_runtime: bool,
    /// Have all containers ask weft's resolver for names; dockerd reads that when it starts
    #[arg(long, conflicts_with = "undo")]
    pub dns: bool,
    /// dockerd's configuration file
    #[arg(long, value_name = "FILE", default_value = weft_engines::setup::DAEMON_JSON)]
    pub config: PathBuf,
}

/// Arguments of `setup weave`.
#[derive(Debug, Clone, Args)]
pub struct SetupWeaveArgs {
    /// Take it away again
    #[arg(long)]
    pub undo: bool,
    /// Where shells find programs
    #[arg(long, value_name = "DIR", default_value = "/usr/local/bin")]
    pub bin_dir: PathBuf,
}
