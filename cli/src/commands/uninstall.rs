//! `weft uninstall`: takes weft off this host, and leaves every engine as it was before.
//!
//! Engines need weft's drivers to let go of its networks, so those go first, then the setups, then all that
//! `weft reset` removes, and the program last. A run that fails half way can be repeated.

use std::collections::BTreeSet;
use std::path::Path;
use std::{env, fs, io};

use anyhow::{Context, bail, ensure};
use clap::Args;
use weft_api::{CallError, Client, ContainerId, routes};
use weft_engines::attach::list::list;
use weft_engines::docker::driver::is_our_driver;
use weft_engines::docker::proxy::{Daemon, socket_beside};
use weft_engines::docker::setup::{DAEMON_JSON, users_of_runtime};
use weft_engines::docker_client::Docker;
use weft_engines::podman;

use super::env::{DOCKER_SOCKET, docker_socket};
use super::reset::{self, ResetArgs};
use super::setup::{self, SetupCommand, record};
use crate::caller::{Caller, Done};
use crate::service;

/// Where Docker keeps its networks.
const DOCKER_NETWORKS: &str = "/var/lib/docker/network";
/// Where the manual has the program installed by hand.
const PROGRAM: &str = "/usr/local/bin/weft";
/// Where packages have it.
const PACKAGED: &str = "/usr/bin/weft";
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
}

pub(super) async fn run(caller: &mut Caller, UninstallArgs { reset: args }: &UninstallArgs) -> Done {
    if let Err(CallError::NotRunning { .. }) = caller.client.network().await {
        reset::ensure_nothing_to_hand_over(args)?;
    }
    // A host of a lab sees the files of the machine that it runs on.
    let is_real = !super::lab::is_inside();
    let docker = match docker_socket(&socket_beside(caller.client.socket())) {
        Ok(socket) => Docker::open_at(&socket).await,
        Err(error) => Err(error),
    };
    if docker.is_err() && is_real && !args.force && Path::new(DOCKER_NETWORKS).exists() {
        bail!(
            "Docker does not answer, so it would keep weft's networks and wait for their driver: start it, or add --force"
        );
    }
    let docker = docker.ok();
    let of_podman = if is_real { podman::networks() } else { Ok(Vec::new()) };
    let of_podman = tolerate(caller, args.force, of_podman)?.unwrap_or_default();
    if !args.force {
        let dependents = dependents(caller, docker.as_ref(), &of_podman).await?;
        caller.explain(&dependents);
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
    for network in &of_podman {
        tolerate(caller, args.force, network.remove())?;
    }
    for what in record::recorded().chain(record::usual().filter(|_| is_real)) {
        let entry = record::Entry::of(&what);
        if is_there(&what, docker.is_some()) {
            let undone = setup::carry_out(caller, what).await;
            tolerate(caller, args.force, undone)?;
        }
        entry.update()?;
    }
    let notes = reset::reset(&caller.client, args).await?;
    caller.explain(&notes);
    if let Some(dir) =
        Path::new(routes::DEFAULT_SOCKET).parent().filter(|dir| caller.client.socket().parent() == Some(dir))
    {
        removed(dir, fs::remove_dir_all(dir))?;
    }
    if is_real {
        let note = remove_program()?;
        caller.output.note(&note);
    }
    Ok(())
}

/// With `force`, a step that fails is only mentioned.
fn tolerate<T>(caller: &mut Caller, force: bool, done: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match done {
        Err(error) if force => {
            caller.output.note(&format!("{error:#}"));
            Ok(None)
        }
        done => done.map(Some).context("weft stays for now; --force goes on regardless"),
    }
}

/// One line for each group of containers that would lose the network, or not start any more.
async fn dependents(
    caller: &Caller,
    docker: Option<&Docker>,
    of_podman: &[podman::Network],
) -> anyhow::Result<Vec<String>> {
    let mut groups = Vec::new();
    if let Some(docker) = docker {
        let networks = docker.containers_on(is_our_driver).await?.into_iter();
        groups.extend(networks.map(|(name, containers)| (format!("on Docker's network {name}"), containers)));
    }
    let users = users_of_runtime(Path::new(DAEMON_JSON), &Daemon::from(Path::new(DOCKER_SOCKET))).await;
    groups.push(("made with weft's runtime".to_owned(), users));
    groups.extend(of_podman.iter().map(|it| (format!("on podman's network {}", it.name), it.containers.clone())));
    let listed: Vec<&String> = groups.iter().flat_map(|(_, names)| names).collect();
    let others = attached_beside(&caller.client, &listed).await;
    groups.push(("attached now".to_owned(), others));
    groups.retain(|(_, containers)| !containers.is_empty());
    Ok(groups.iter().map(|(group, containers)| format!("{group}: {}", containers.join(", "))).collect())
}

/// The attached containers that have none of these names.
async fn attached_beside(client: &Client, names: &[&String]) -> Vec<String> {
    let mut named = client.containers().await.map(|all| all.containers).unwrap_or_default();
    named.retain(|one| one.port.is_some() && one.names.iter().any(|name| names.contains(&name)));
    let mut attached = list(client, &[]).await.unwrap_or_default();
    attached.retain(|one| {
        let is_named = one.addresses.iter().any(|own| named.iter().any(|other| other.addresses.contains(&own.addr())));
        !is_named && one.container != ContainerId::EXPOSE
    });
    let attached: BTreeSet<String> = attached.into_iter().map(|one| one.container).collect();
    attached.into_iter().collect()
}

/// Whether there is anything to undo, where undoing would fail otherwise.
fn is_there(what: &SetupCommand, has_docker: bool) -> bool {
    match what {
        SetupCommand::Docker(args) => args.config.exists(),
        SetupCommand::DockerPlugin(_) => has_docker,
        SetupCommand::Weave(args) => super::weave::setup::is_set_up(args),
        SetupCommand::Cni(_) | SetupCommand::Kubernetes(_) | SetupCommand::Nomad(_) | SetupCommand::Podman(_) => true,
    }
}

/// Disables the service, and deletes its files and the program unless they are a package's. Says what is left to do.
fn remove_program() -> anyhow::Result<String> {
    // It fails where there is no systemd, or no such unit.
    let _ = service::systemctl(&["disable", "--now", service::UNIT]);
    let program = env::current_exe().context("cannot tell where this program is")?;
    if program == Path::new(PACKAGED) {
        return Ok("weft is off this host; `apt-get purge weft` or `dnf remove weft` deletes its package".to_owned());
    }
    if program != Path::new(PROGRAM) {
        return Ok(format!("weft is off this host, except for the program {}", program.display()));
    }
    for file in SERVICE_FILES.into_iter().chain([PROGRAM]) {
        removed(Path::new(file), fs::remove_file(file))?;
    }
    // It stays if it has other files.
    let _ = fs::remove_dir("/etc/weft");
    let _ = service::systemctl(&["daemon-reload"]);
    Ok("weft is off this host".to_owned())
}

fn removed(path: &Path, done: io::Result<()>) -> Done {
    match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done.with_context(|| format!("cannot delete {}", path.display())),
    }
}
