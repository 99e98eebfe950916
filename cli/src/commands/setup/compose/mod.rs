//! `weft setup compose`: writes the file that puts a Compose project's networks on weft.
//!
//! Compose itself reads the project (`project`). `networks` derives weft's file from that, and `hook` makes Compose load
//! it.
//!
//! Invariant: the files change only if Compose then has the networks on weft.

mod files;
mod hook;
mod networks;
mod project;

use anyhow::{anyhow, ensure};
use clap::Args;
use weft_api::Cidr;
use weft_engines::docker_client::Docker;
use weft_linux::Netlink;

use self::hook::Hook;
use self::networks::{FILE, Networks};
use self::project::Project;
use crate::caller::{Caller, CommandResult};

/// Arguments of `setup compose`.
#[derive(Debug, Clone, Args)]
pub struct SetupComposeArgs {
    /// Remove what this command has written
    #[arg(long)]
    pub undo: bool,
}

pub(super) async fn run(caller: &mut Caller, args: &SetupComposeArgs) -> CommandResult {
    let hook = Hook::find()?;
    let before = files::read(FILE)?;
    let earlier = before.as_deref().map(Networks::parse).transpose()?.unwrap_or_default();
    if args.undo {
        undo()?;
        caller.output.note("the project has Docker's own networks after `docker compose down` and `up`");
        return Ok(());
    }
    if before.is_none() {
        // Compose refuses a project that includes a missing file.
        hook::remove_all()?;
    }

    let project = Project::read()?;
    let networks = Networks::choose(&project, &earlier, used_subnets(&project).await?)?;
    if let Err(error) = install(&networks, &hook) {
        before.map_or_else(undo, |text| files::write(FILE, &text))?;
        return Err(anyhow!("nothing was changed: {error:#}"));
    }

    caller.print_notes(&project.limitations());
    let names = Vec::from_iter(networks.names()).join(", ");
    caller.output.note(&format!("{FILE} and {} put these networks of {} on weft: {names}", hook.file, project.name));
    caller.output.note("give both files to each host, and run `docker compose up`; if the project runs, `down` first");
    Ok(())
}

fn install(networks: &Networks, hook: &Hook) -> anyhow::Result<()> {
    files::write(FILE, networks.to_string().as_bytes())?;
    hook.add()?;
    let project = Project::read()?;
    ensure!(
        networks.names().all(|name| project.networks.get(name).is_some_and(project::Network::is_project_network)),
        "Compose does not load {FILE} by way of {}: upgrade Compose, or if you set COMPOSE_FILE, do so in .env",
        hook.file
    );
    Ok(())
}

fn undo() -> anyhow::Result<()> {
    hook::remove_all()?;
    files::remove(FILE)
}

/// Returns the subnets that the project's containers must still reach: the host's routes, and external networks.
async fn used_subnets(project: &Project) -> anyhow::Result<Vec<Cidr>> {
    let mut used = Netlink::new()?.routed_subnets().await?;
    // The files may be prepared where no Docker runs.
    if let Ok(docker) = Docker::open().await {
        for network in project.networks.values().filter(|network| network.external) {
            used.extend(docker.subnets_of_network(&network.name).await?);
        }
    }
    Ok(used)
}
