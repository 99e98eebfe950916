//! `weft project take`: makes this host the home of a service with data, and says which data its clients get.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Context;
use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;
use weft_api::compose::Hosts;
use weft_api::home::{DataCopy, Role, Storage, Take};
use weft_attach::docker_client::Docker;
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::joined;

use crate::{config, setup};

/// Arguments of `project take`.
#[derive(Debug, Clone, Args)]
pub struct TakeArgs {
    /// The service's name in the Compose file
    #[arg(value_name = "SERVICE")]
    service: String,
    /// The name of the project; by default, that of the working directory
    #[arg(long, short, value_name = "NAME")]
    project: Option<String>,
}

/// What this host has of the service's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Data {
    /// The host is a home already.
    Current,
    /// The host is a home as far as it knows, but another that does not answer may have taken the service.
    Uncertain,
    /// Some of the storage is missing or empty.
    Empty,
    /// A container may have run on the storage, while clients have had another copy since.
    Older,
    /// Somebody has filled the storage of a container that has never run.
    Copied,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

/// Makes this host the home of a service.
pub async fn run(caller: &mut Caller, args: &TakeArgs) -> CommandResult {
    let service = &args.service;
    let project = match &args.project {
        Some(name) => name.clone(),
        None => {
            let read = config::read_services::<Named>(&[], &[service]);
            read.context("run this in the project's folder, or name the project with --project")?.name
        }
    };
    let here = caller.client.status().await?.router.nickname.to_lowercase();
    let placed_on = placed_on(caller, args, &project, &here).await?;
    let silent = Vec::from_iter(caller.client.survey().await?.silent.into_iter().map(|host| host.nickname));
    let before = copies(caller, &project, service).await?;
    let storage = storage_here(&before);
    let empty = empty_among(&storage).await?;
    let data = Data::of(before.iter().find(|copy| copy.is_local), !empty.is_empty(), silent.is_empty());
    let take = Take { project: project.clone(), service: service.clone(), placed_on: placed_on.clone() };
    caller.client.take_home(&take).await?;

    let is_namesake = |copy: &DataCopy| !copy.is_local && copy.host.eq_ignore_ascii_case(&here);
    let has_namesake = before.iter().any(|copy| copy.role == Role::Home && is_namesake(copy));
    match data {
        Data::Current | Data::Copied => {}
        Data::Uncertain => caller.output.note(&format!(
            "{service} may get older data: if {}, which does not answer, has taken it, this host lacks what clients have written there",
            joined(&silent, " or ")
        )),
        Data::Empty => caller.output.note(&format!(
            "{service} gets no data: {} on this host is empty or missing, so restore the data before clients write",
            joined(&empty, " and ")
        )),
        Data::Older if has_namesake => caller.output.note(&format!(
            "{service} gets {}: that is the data of the former {here} if this is the same machine, and otherwise older",
            joined(&storage, " and ")
        )),
        Data::Older => caller.output.note(&format!(
            "{service} gets older data: {} here lacks what clients have written elsewhere, unless you have replaced its files",
            joined(&storage, " and ")
        )),
    }
    let after = copies(caller, &project, service).await?;
    let left =
        before.iter().filter(|copy| copy.role == Role::Home && !copy.is_local && !is_namesake(copy) && !copy.is_plain);
    let left = Vec::from_iter(left.filter(|copy| !after.contains(copy)).map(|copy| &copy.host));
    if !left.is_empty() {
        caller.output.note(&format!("the data on {} stays there, and gets no more clients", joined(&left, " and ")));
    }
    if !placed_on.is_empty() && !placed_on.contains(&here) {
        caller.output.note(&format!(
            "now run `weft setup compose --place {service}={here}`, give all hosts the files, and run `docker compose up -d`"
        ));
    }
    let homes = Vec::from_iter(after.iter().filter(|copy| copy.role == Role::Home).map(|copy| &copy.host));
    let result = json!({ "changed": caller.client.has_changed(), "data": data, "homes": homes });
    caller.show(&result, |_| format!("{service} of {project} has its home on {}\n", joined(&homes, " and ")))
}

impl Data {
    fn of(own: Option<&DataCopy>, is_empty: bool, do_all_answer: bool) -> Self {
        match own {
            _ if is_empty => Self::Empty,
            Some(own) if own.role == Role::Home && do_all_answer => Self::Current,
            Some(own) if own.role == Role::Home => Self::Uncertain,
            Some(own) if !own.has_run => Self::Copied,
            Some(_) | None => Self::Older,
        }
    }
}

async fn copies(caller: &Caller, project: &str, service: &str) -> anyhow::Result<Vec<DataCopy>> {
    let mut copies = caller.client.copies().await?;
    copies.retain(|copy| copy.is_of(project, service));
    Ok(copies)
}

/// Returns the service's hosts by the files in the working directory, or else by those of its container here.
async fn placed_on(caller: &Caller, args: &TakeArgs, project: &str, here: &str) -> anyhow::Result<Hosts> {
    if args.project.is_none() {
        return Ok(setup::placement_here()?.hosts_of(&args.service).cloned().unwrap_or_default());
    }
    let mut all = caller.client.compose_services().await?.into_iter();
    let own = all.find(|one| one.project == project && one.service == args.service && one.host.to_lowercase() == here);
    Ok(own.and_then(|own| own.placed_on).unwrap_or_default())
}

/// Returns the service's storage on this host. Until this host has had a container, the names are those on the others.
fn storage_here(copies: &[DataCopy]) -> BTreeSet<&Storage> {
    match copies.iter().find(|copy| copy.is_local && !copy.storage.is_empty()) {
        Some(own) => own.storage.iter().collect(),
        None => copies.iter().flat_map(|copy| &copy.storage).collect(),
    }
}

/// Returns the storage that is missing or empty.
async fn empty_among<'a>(all: &BTreeSet<&'a Storage>) -> anyhow::Result<Vec<&'a Storage>> {
    let docker = Docker::open().await?;
    let mut empty = Vec::new();
    for storage in all.iter().copied() {
        let is_filled = match storage {
            Storage::Volume(name) => docker.volume(name).await?.is_some_and(|volume| has_data(&volume.mountpoint)),
            Storage::Folder(path) => has_data(path),
        };
        if !is_filled {
            empty.push(storage);
        }
    }
    Ok(empty)
}

fn has_data(path: &Path) -> bool {
    path.is_file() || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some())
}
