//! `weft uninstall`: takes weft off this host, and leaves every engine as it was before.
//!
//! Engines need weft's drivers to let go of its networks, so those go first, then the setups, then all that
//! `weft reset` removes, and the program last. A run that fails half way can be repeated.

mod package;

use std::collections::BTreeSet;
use std::path::Path;
use std::{env, fs, io};

use anyhow::{Context, bail, ensure};
use clap::Args;
use weft_api::{CallError, Client, ContainerId, routes};
use weft_attach::docker_client::Docker;
use weft_attach::list::list;
use weft_cni::podman;
use weft_docker::absent_plugin;
use weft_docker::driver::{BRIDGE_IPAM, DRIVER, is_our_driver};
use weft_docker::proxy::{Daemon, socket_beside};
use weft_docker::setup::{DAEMON_JSON, users_of_runtime};
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::joined;

use super::env::{DOCKER_SOCKET, docker_socket};
use super::reset::{self, ResetArgs};
use super::setup::{self, SetupCommand, record};
use crate::service;

/// The directory in which Docker keeps its networks.
const DOCKER_NETWORKS: &str = "/var/lib/docker/network";
/// The path of the program after a manual installation.
const MANUAL_PROGRAM: &str = "/usr/local/bin/weft";
/// The path at which packages install the program.
const PACKAGED_PROGRAM: &str = "/usr/bin/weft";
/// The service's files, if it was installed by hand.
const SERVICE_FILES: [&str; 3] = ["/etc/systemd/system/weft.service", "/etc/default/weft", "/etc/weft/weft.toml"];

/// Remove weft from this host
///
/// Undoes every `weft setup`, resets the host, and deletes the service. Refuses while containers depend on weft.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft uninstall   while the router runs, so that another host gets this one's addresses")]
#[command(mut_arg("identity", |arg| arg.hide(true)))]
#[command(mut_arg("force", |arg| arg.long_help(None).help("Go on even if containers lose the network, or the router is not running")))]
pub struct UninstallArgs {
    #[command(flatten)]
    reset: ResetArgs,
    /// Keep the host's state and its containers, as a package does before its program is deleted
    #[arg(long, hide = true)]
    package: bool,
}

pub(super) async fn run(caller: &mut Caller, UninstallArgs { reset: args, package }: &UninstallArgs) -> CommandResult {
    if *package {
        return package::run(caller, args).await;
    }
    if let Err(CallError::NotRunning { .. }) = caller.client.network().await {
        reset::ensure_nothing_to_hand_over(args)?;
    }
    // A host of a lab sees the files of the machine that it runs on.
    let is_real_host = !weft_lab::is_inside();
    let docker = match docker_socket(&socket_beside(caller.client.socket())) {
        Ok(socket) => Docker::open_at(&socket).await,
        Err(error) => Err(error),
    };
    if docker.is_err() && is_real_host && !args.force && Path::new(DOCKER_NETWORKS).exists() {
        bail!(
            "Docker does not answer, so it would keep weft's networks and wait for their driver: start it, or add --force"
        );
    }
    let docker = docker.ok();

    let podman_networks = if is_real_host { podman::networks() } else { Ok(Vec::new()) };
    let podman_networks = tolerate(caller, args.force, podman_networks)?.unwrap_or_default();
    caller.print_notes(&Vec::from_iter(project_advice(docker.as_ref()).await));
    if !args.force {
        let dependents = dependents(caller, docker.as_ref(), &podman_networks).await?;
        caller.print_notes(&dependents);
        ensure!(
            dependents.is_empty(),
            "containers depend on weft: remove them, or add --force to take them off the network"
        );
    }

    reset::confirm_departure(caller, args).await?;

    if let Some(docker) = &docker {
        let removed = docker.remove_networks(is_our_driver).await;
        tolerate(caller, args.force, removed.map_err(Into::into))?;
    }
    if is_real_host {
        tolerate(caller, args.force, absent_plugin::remove_all().map_err(Into::into))?;
        if docker.is_none() {
            let described = describe_absent(caller, possible_drivers());
            tolerate(caller, args.force, described)?;
        }
    }
    for network in &podman_networks {
        tolerate(caller, args.force, network.remove())?;
    }
    let usual_setups = if is_real_host { Some(record::usual()) } else { None };
    for command in record::recorded().chain(usual_setups.into_iter().flatten()) {
        let entry = record::Entry::of(&command);
        if needs_undoing(&command, docker.as_ref()).await {
            let undone = setup::carry_out(caller, command).await;
            tolerate(caller, args.force, undone)?;
        }
        entry.map(record::Entry::update).transpose()?;
    }
    let notes = reset::reset(&caller.client, &mut caller.output, args).await?;
    caller.print_notes(&notes);
    if let Some(dir) =
        Path::new(routes::DEFAULT_SOCKET).parent().filter(|dir| caller.client.socket().parent() == Some(dir))
    {
        check_deletion(dir, fs::remove_dir_all(dir))?;
    }
    if is_real_host {
        let note = remove_program()?;
        caller.output.note(&note);
    }
    Ok(())
}

/// Passes the result of a step on. With `force`, prints a failure as a note and returns `None` instead.
fn tolerate<T>(caller: &mut Caller, force: bool, done: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match done {
        Err(error) if force => {
            caller.output.note(&format!("{error:#}"));
            Ok(None)
        }
        done => done.map(Some).context("weft is still installed; use --force to continue despite this error"),
    }
}

/// Returns one line for each group of containers that would lose the network, or not start any more.
async fn dependents(
    caller: &Caller,
    docker: Option<&Docker>,
    podman_networks: &[podman::Network],
) -> anyhow::Result<Vec<String>> {
    let mut groups = Vec::new();
    if let Some(docker) = docker {
        let networks = docker.containers_on(is_our_driver).await?.into_iter();
        groups.extend(networks.map(|(name, containers)| (format!("on Docker's network {name}"), containers)));
    }
    let users = users_of_runtime(Path::new(DAEMON_JSON), &Daemon::from(Path::new(DOCKER_SOCKET))).await;
    groups.push(("made with weft's runtime".to_owned(), users));
    groups.extend(
        podman_networks
            .iter()
            .map(|network| (format!("on podman's network {}", network.name), network.containers.clone())),
    );
    let listed: Vec<&String> = groups.iter().flat_map(|(_, names)| names).collect();
    let others = other_attached_containers(&caller.client, &listed).await;
    groups.push(("attached now".to_owned(), others));
    groups.retain(|(_, containers)| !containers.is_empty());
    Ok(groups.iter().map(|(group, containers)| format!("{group}: {}", containers.join(", "))).collect())
}

/// Returns the drivers that the networks of a Docker may need which does not answer.
fn possible_drivers() -> BTreeSet<String> {
    if Path::new(DOCKER_NETWORKS).exists() { [DRIVER, BRIDGE_IPAM].map(str::to_owned).into() } else { BTreeSet::new() }
}

/// Keeps Docker from waiting for the drivers of the networks that stay.
fn describe_absent(caller: &mut Caller, drivers: BTreeSet<String>) -> CommandResult {
    let files = drivers.iter().map(|name| absent_plugin::describe(name)).collect::<Result<Vec<_>, _>>()?;
    if !files.is_empty() {
        let files = joined(files.iter().map(|file| file.display()), " and ");
        caller.output.note(&format!(
            "Docker may keep networks of weft's, so {files} will tell it not to wait for them. To remove those networks, install weft again, and run `weft uninstall --force` while Docker runs"
        ));
    }
    Ok(())
}

/// Says how the Compose projects of this host get off weft, if there are any.
async fn project_advice(docker: Option<&Docker>) -> Option<String> {
    let projects = docker?.projects_on(is_our_driver).await.ok().filter(|projects| !projects.is_empty())?;
    Some(format!(
        "the files of these Compose projects need weft: {}. Run `weft setup compose --undo` in their folders while the program is installed; this or any other host's will do",
        joined(projects, ", ")
    ))
}

/// Returns the attached containers that have none of these names.
async fn other_attached_containers(client: &Client, names: &[&String]) -> Vec<String> {
    let mut named = client.containers().await.map(|all| all.containers).unwrap_or_default();
    named.retain(|container| container.port.is_some() && container.names.iter().any(|name| names.contains(&name)));
    let mut attached = list(client, &[]).await.unwrap_or_default();
    attached.retain(|container| {
        let is_named =
            container.addresses.iter().any(|own| named.iter().any(|other| other.addresses.contains(&own.addr())));
        !is_named && container.container != ContainerId::EXPOSE
    });
    let attached: BTreeSet<String> = attached.into_iter().map(|listed| listed.container).collect();
    attached.into_iter().collect()
}

/// Returns false for a setup whose target is gone, so that undoing it would fail.
async fn needs_undoing(command: &SetupCommand, docker: Option<&Docker>) -> bool {
    match command {
        SetupCommand::Docker(args) => args.config.exists(),
        SetupCommand::DockerPlugin(args) => match docker {
            Some(docker) => !matches!(docker.plugin_is_enabled(&args.name).await, Ok(None)),
            None => false,
        },
        // The files of a project belong to its repository, and other hosts use them too.
        SetupCommand::Compose(_) => false,
        SetupCommand::Weave(args) => super::setup::weave::is_set_up(args),
        SetupCommand::Cni(_) | SetupCommand::Kubernetes(_) | SetupCommand::Nomad(_) | SetupCommand::Podman(_) => true,
    }
}

/// Disables the service, and deletes its files and the program unless they are a package's. Returns a closing note.
fn remove_program() -> anyhow::Result<String> {
    // Ignore the result: the command fails where there is no systemd, or no such unit.
    let _ = service::systemctl(&["disable", "--now", service::UNIT]);
    let program = env::current_exe().context("cannot tell where this program is")?;
    if program == Path::new(PACKAGED_PROGRAM) {
        return Ok("weft is off this host; `apt-get purge weft` or `dnf remove weft` deletes its package".to_owned());
    }
    if program != Path::new(MANUAL_PROGRAM) {
        return Ok(format!("weft is off this host, except for the program {}", program.display()));
    }
    for file in SERVICE_FILES.into_iter().chain([MANUAL_PROGRAM]) {
        check_deletion(Path::new(file), fs::remove_file(file))?;
    }
    // The directory stays if it has other files.
    let _ = fs::remove_dir("/etc/weft");
    let _ = service::systemctl(&["daemon-reload"]);
    Ok("weft is off this host".to_owned())
}

/// Adds the path to the error of a deletion. A path that does not exist is not an error.
fn check_deletion(path: &Path, done: io::Result<()>) -> CommandResult {
    match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done.with_context(|| format!("cannot delete {}", path.display())),
    }
}
