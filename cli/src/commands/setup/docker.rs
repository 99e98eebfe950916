//! `weft setup docker` and `weft setup docker-plugin`: registers weft's runtime or its managed plugin with dockerd.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use tokio::time::Instant;
use weft_api::Client;
use weft_attach::docker_client;
use weft_docker::managed::{self, PluginOutcome};
use weft_docker::proxy::Daemon;
use weft_docker::proxy::info::{has_runtime_as_default, knows_runtime};
use weft_docker::setup::dockerd::{self, Dockerd};
use weft_docker::setup::{self, DaemonSettings, Resolver, Setup, Undo, stand_in};
use weft_terminal::caller::Caller;

use crate::commands::env::{DOCKER_SOCKET, POLL_INTERVAL};

/// Arguments of `setup docker`.
#[derive(Debug, Clone, Args)]
pub struct SetupDockerArgs {
    /// Remove the runtime
    #[arg(long, conflicts_with = "default_runtime")]
    pub undo: bool,
    /// Remove the runtime because weft is about to be deleted
    ///
    /// Containers that were made with weft's runtime start with runc alone from then on.
    #[arg(long, conflicts_with_all = ["undo", "default_runtime", "dns"])]
    pub uninstall: bool,
    /// Make it the default runtime
    #[arg(long)]
    pub default_runtime: bool,
    /// Make all containers use weft's resolver; takes effect when dockerd restarts
    #[arg(long, conflicts_with = "undo")]
    pub dns: bool,
    /// dockerd's configuration file
    #[arg(long, value_name = "FILE", default_value = weft_docker::setup::DAEMON_JSON)]
    pub config: PathBuf,
}

/// Arguments of `setup docker-plugin`.
#[derive(Debug, Clone, Args)]
pub struct SetupDockerPluginArgs {
    /// Uninstall the plugin
    #[arg(long)]
    pub undo: bool,
    /// Name of the plugin, the same on all nodes
    #[arg(long, value_name = "NAME", default_value = weft_docker::managed::NAME)]
    pub name: String,
}

/// Runs `weft setup docker`; returns notes for the user.
pub(crate) async fn setup(args: &SetupDockerArgs, caller: &mut Caller) -> anyhow::Result<Vec<String>> {
    let config = &args.config;
    let dockerd = Dockerd::find(Path::new(PID_FILE), config);
    if dockerd.is_none() && dockerd::is_elsewhere(Path::new(DOCKER_SOCKET), config) {
        bail!(
            "Docker answers on {DOCKER_SOCKET}, but no dockerd that reads {} runs here, as in a container: run this on the host itself, with the program weft there",
            config.display()
        );
    }
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    if args.uninstall {
        return uninstall(config, caller, dockerd, &program).await;
    }
    if args.undo {
        let mut undone = undo(config, caller, dockerd).await?;
        undone.notes.extend(still_used(&undone.users));
        return Ok(undone.notes);
    }

    let resolver = if args.dns { Some(resolver(&caller.client).await?) } else { None };
    let wanted =
        DaemonSettings { runtime: &setup::link(&program)?, default: args.default_runtime, resolver: resolver.as_ref() };
    let flags = dockerd.map(Dockerd::flags).unwrap_or_default();
    let installed = setup::install(config, wanted, &flags)?;
    let reloaded = match reload_with_runtime(dockerd, config).await {
        Ok(note) => note,
        Err(error) => {
            installed.roll_back()?;
            return Err(error);
        }
    };
    caller.output.record_change(!matches!(installed.done, Setup::Unchanged));
    let mut notes = vec![describe_change(config, &installed.done), reloaded.to_owned()];
    if args.dns {
        notes.push(READ_AT_START.to_owned());
    }
    Ok(notes)
}

/// The result of undoing the Docker setup.
struct Undone {
    notes: Vec<String>,
    /// The containers that still use the runtime.
    users: Vec<String>,
    /// True if dockerd has stopped giving the runtime to new containers.
    is_applied: bool,
}

/// Undoes the setup, except for what containers need in order to start.
async fn undo(config: &Path, caller: &mut Caller, dockerd: Option<Dockerd>) -> anyhow::Result<Undone> {
    // Without a router, assume the default resolver.
    let resolver = resolver(&caller.client).await.unwrap_or_else(|_| Resolver {
        address: DEFAULT_RESOLVER,
        domain: DEFAULT_DOMAIN.to_owned(),
        others: setup::servers_of_host(),
        searched: Vec::new(),
    });
    let daemon = Daemon::from(Path::new(DOCKER_SOCKET));
    let users = setup::users_of_runtime(config, &daemon).await;
    let undo = Undo::plan(config, &resolver, !users.is_empty())?;
    let reloaded = if undo.write_for_reload()? {
        reload_without_runtime(dockerd, &daemon, !users.is_empty()).await
    } else {
        Ok(None)
    };
    let reloaded = match reloaded {
        Ok(reloaded) => reloaded,
        Err(error) => {
            undo.roll_back()?;
            return Err(error);
        }
    };

    let other_servers = undo.other_servers();
    let done = undo.finish()?;
    caller.output.record_change(!matches!(done, Setup::Unchanged));
    let mut notes = vec![describe_change(config, &done)];
    notes.extend(reloaded.map(str::to_owned));
    if let Some(others) = other_servers {
        if dockerd.is_some() {
            notes.push(ASKED_UNTIL_RESTART.to_owned());
        }
        if !others.is_empty() {
            notes.push(format!(
                "`dns` in {} still names {}: delete them there if they are not yours",
                config.display(),
                others.join(", ")
            ));
        }
    }
    Ok(Undone { notes, users, is_applied: reloaded != Some(RUNTIME_REMOVED_LATER) })
}

/// Undoes the setup for a program that is about to be deleted: containers that use the runtime fall back to runc.
async fn uninstall(
    config: &Path,
    caller: &mut Caller,
    dockerd: Option<Dockerd>,
    program: &Path,
) -> anyhow::Result<Vec<String>> {
    let place = stand_in::runtime_path(config, program);
    let undone = undo(config, caller, dockerd).await;
    if undone.as_ref().is_ok_and(|undone| undone.users.is_empty() && undone.is_applied) {
        stand_in::unlink(&place, program)?;
        return undone.map(|undone| undone.notes);
    }
    // Whatever went wrong, dockerd must not look for a program that is gone.
    stand_in::install_script(&place, program)?;
    let Undone { mut notes, users, .. } = undone?;
    if !users.is_empty() {
        notes.push(format!(
            "these containers were made with weft's runtime, and start with runc alone from here on: {}. They need the script {}: delete it when they are gone",
            users.join(", "),
            place.display()
        ));
    }
    Ok(notes)
}

/// Returns advice on the containers that still use weft's runtime, unless a stand-in script has replaced it.
pub(crate) fn still_used(users: &[String]) -> Option<String> {
    let program = std::env::current_exe().unwrap_or_else(|_| PathBuf::from("weft"));
    let runtime = stand_in::runtime_path(Path::new(setup::DAEMON_JSON), &program);
    if users.is_empty() || stand_in::is_script(&runtime) {
        return None;
    }
    Some(format!(
        "these containers were made with weft's runtime and cannot start without it, so dockerd must know it and {} must stay: {}. They start without a router too. When you have removed them (`docker rm`) or recreated them without weft, run `weft setup docker --undo`. To remove weft before them, run `weft setup docker --uninstall`",
        program.display(),
        users.join(", ")
    ))
}

fn describe_change(config: &Path, done: &Setup) -> String {
    let config = config.display();
    match done {
        Setup::Unchanged => format!("{config} is as it should be"),
        Setup::Written(None) => format!("wrote {config}"),
        Setup::Written(Some(copy)) => {
            format!("wrote {config}; the previous version is in {}", copy.display())
        }
        Setup::Removed => format!("removed {config}: nothing else was in it"),
    }
}

async fn resolver(router: &Client) -> anyhow::Result<Resolver> {
    let network = router.network().await?;
    match (network.dns, network.domain) {
        (Some(address), Some(domain)) => Ok(Resolver {
            address,
            others: setup::servers_of_host(),
            searched: setup::domains_of_host(&domain),
            domain,
        }),
        (None, _) | (_, None) => {
            bail!("DNS is switched off on this router: start it without --no-dns, or leave --dns out")
        }
    }
}

/// Runs `weft setup docker-plugin`; returns whether it has changed anything, and a note for the user.
pub(crate) async fn setup_plugin(args: &SetupDockerPluginArgs, router: &Path) -> anyhow::Result<(bool, String)> {
    let name = &args.name;
    let done = if args.undo { managed::undo(name).await? } else { managed::install(name, router).await? };
    let driver = docker_client::with_tag(name);
    let next_step =
        format!("on a manager, `docker network create -d {driver} --ipam-driver {driver} --attachable NETWORK`");
    let note = match done {
        PluginOutcome::Created => {
            format!("Docker runs the plugin {name}; when it does on all nodes: {next_step}")
        }
        PluginOutcome::Enabled => format!("Docker runs the plugin {name} again"),
        PluginOutcome::Unchanged => {
            format!("Docker runs a plugin {name} already; to replace it, remove it first (--undo)")
        }
        PluginOutcome::Removed => format!("Docker no longer has the plugin {name}"),
        PluginOutcome::Absent => format!("Docker has no plugin {name}"),
    };
    Ok((!matches!(done, PluginOutcome::Unchanged | PluginOutcome::Absent), note))
}

/// Reloads a running dockerd, and waits until it knows the runtime.
async fn reload_with_runtime(dockerd: Option<Dockerd>, config: &Path) -> anyhow::Result<&'static str> {
    let Some(dockerd) = dockerd else {
        return Ok("dockerd is not running; it reads this when it starts");
    };
    dockerd.reload().context(NOT_RELOADED)?;
    let daemon = Daemon::from(Path::new(DOCKER_SOCKET));
    let started = Instant::now();
    while started.elapsed() < RELOAD_TIMEOUT {
        if knows_runtime(&daemon).await? {
            return Ok(RUNTIME_ADDED);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!(
        "dockerd did not take the runtime from {}, so that file has been restored. The log of dockerd says why; it may have been started with --add-runtime or another --config-file",
        config.display()
    )
}

/// Reloads a running dockerd, and waits until our runtime is no longer the default and, unless `kept`, is unregistered.
async fn reload_without_runtime(
    dockerd: Option<Dockerd>,
    daemon: &Daemon,
    kept: bool,
) -> anyhow::Result<Option<&'static str>> {
    let Some(dockerd) = dockerd else {
        return Ok(None);
    };
    dockerd.reload().context(NOT_RELOADED)?;
    let started = Instant::now();
    while started.elapsed() < RELOAD_TIMEOUT {
        let known = knows_runtime(daemon).await?;
        if !has_runtime_as_default(daemon).await? && known == kept {
            return Ok(if kept { None } else { Some(RUNTIME_REMOVED) });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(Some(RUNTIME_REMOVED_LATER))
}

const NOT_RELOADED: &str = "cannot make dockerd reload its configuration";
const RUNTIME_ADDED: &str = "dockerd knows the runtime: `docker run --runtime=weft` puts a container on the network";
const RUNTIME_REMOVED: &str = "dockerd no longer has the runtime";
const RUNTIME_REMOVED_LATER: &str =
    "dockerd has not applied this yet, and will at its next start; until then containers may get weft's runtime";
const READ_AT_START: &str =
    "dockerd reads the resolver when it starts: restart it, and new containers find names of other hosts";
const ASKED_UNTIL_RESTART: &str = "dockerd reads the resolver when it starts: restart it, or containers keep asking weft's, which takes seconds for each name where no router runs";
const DEFAULT_RESOLVER: Ipv4Addr = Ipv4Addr::new(169, 254, 67, 83);
const DEFAULT_DOMAIN: &str = "weft.local";
const PID_FILE: &str = "/var/run/docker.pid";
/// The time that dockerd may take to reload its configuration: usually milliseconds, but many seconds on a busy host.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
