//! `weft apply` and `weft export`: the network as files.

mod yaml;

use std::path::{Path, PathBuf};
use std::slice;

use anyhow::{Context, ensure};
use clap::Args;
use serde_json::json;
use weft_api::manifest::{AppliedManifests, ApplyManifests, Difference};
use weft_rules::manifest::Manifest;
use weft_terminal::caller::{Caller, CommandResult, is_interactive};
use weft_terminal::output::{count, lines};

use super::missed::MissedHosts;
use super::policy::documents::{self, Document};
use super::policy::manifests::{ignored_rules, refusal};
use crate::lookup::Names;

/// Set up policies, services, gateways, scopes and names from files
///
/// The files hold YAML or JSON documents, as `weft export` prints them. If any has a mistake, nothing changes.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft apply -f network.yaml
  weft apply -f network/ --prune --dry-run   what it takes to make the network match these files")]
pub struct ApplyArgs {
    /// A file, a directory with *.yaml, *.yml and *.json, or - for standard input; repeatable
    #[arg(short = 'f', long = "filename", value_name = "FILE|DIR", required = true, num_args = 1..)]
    paths: Vec<PathBuf>,
    /// Remove what the files lack, except the scopes of hosts
    #[arg(long)]
    prune: bool,
    /// Print the difference, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Print what `weft apply` reads
///
/// The output has no secrets. Services that labels declare and policies of Kubernetes are left out.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Example:\n  weft export >network.yaml")]
pub struct ExportArgs;

pub(super) async fn export(caller: &mut Caller) -> CommandResult {
    let manifests = caller.client.escaping(false).manifests().await?;
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": manifests });
    let documents = if manifests.is_empty() { slice::from_ref(&list) } else { &manifests };
    let documents = documents.iter().map(yaml::document).collect::<anyhow::Result<Vec<_>>>()?;
    caller.show(&list, |_| documents.join("---\n"))
}

pub(super) async fn run(caller: &mut Caller, args: &ApplyArgs) -> CommandResult {
    let mut documents = Vec::new();
    for path in &args.paths {
        for file in files(path)? {
            let found = documents::read(&file)?;
            ensure!(
                !(args.prune && found.is_empty()),
                "{} has no documents, which --prune takes for a mistake",
                documents::name(&file)
            );
            documents.extend(found);
        }
    }
    let manifests = Manifest::admit(documents.iter().map(|document| &document.value))
        .map_err(|rejected| refusal(&Vec::from_iter(&documents), &rejected))?;
    for (manifest, document) in manifests.iter().zip(&documents) {
        if let Manifest::Policy(policy) = manifest {
            caller.print_notes(&ignored_rules(policy, document));
        }
    }

    let mut request = ApplyManifests::default();
    request.manifests = manifests.iter().map(Manifest::to_json).collect();
    request.prune = args.prune;
    request.dry_run = args.dry_run || is_interactive();
    let names = Names::read(&caller.client).await?;
    let client = caller.client.clone();
    let send = async |request: &ApplyManifests| {
        client.apply_manifests(request).await.map_err(|error| located(error.into(), &manifests, &documents))
    };
    let mut applied = send(&request).await?;
    for notes in [&applied.notes, &applied.losses, &applied.openings, &applied.closings] {
        caller.print_notes(notes);
    }
    if request.dry_run && !args.dry_run {
        if !applied.losses.is_empty() {
            caller.confirm()?;
        }
        request.dry_run = false;
        applied = send(&request).await?;
    }
    if applied.changed {
        MissedHosts::note(caller, "changes").await;
    }
    caller.show(&applied, |applied| summary(applied, &names, args.dry_run))
}

/// Returns the manifests below a directory in the order of their names, or else the path itself.
fn files(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut found = Vec::new();
    collect_files(path, &mut found).with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(!found.is_empty(), "{} has no file that ends in .yaml, .yml or .json", path.display());
    found.sort();
    Ok(found)
}

fn collect_files(directory: &Path, found: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in directory.read_dir()? {
        let path = entry?.path();
        if path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".")) {
            continue;
        }
        if path.is_dir() {
            collect_files(&path, found)?;
        } else if path
            .extension()
            .is_some_and(|ending| ["yaml", "yml", "json"].iter().any(|known| ending.eq_ignore_ascii_case(known)))
        {
            found.push(path);
        }
    }
    Ok(())
}

/// Adds the file and line to a refusal that begins with the title of a manifest.
fn located(error: anyhow::Error, manifests: &[Manifest], documents: &[Document]) -> anyhow::Error {
    let text = error.to_string();
    let title = text.split(": ").next().unwrap_or_default();
    match manifests.iter().zip(documents).find(|(manifest, _)| title.ends_with(&manifest.title())) {
        Some((_, document)) => error.context(document.location(&[])),
        None => error,
    }
}

fn summary(applied: &AppliedManifests, names: &Names, is_dry_run: bool) -> String {
    let mut text = String::new();
    for Difference { object, before, after, .. } in &applied.changes {
        text += &match (before, after) {
            (None, _) => format!("+ {object}\n"),
            (_, None) => format!("- {object}\n"),
            (Some(before), Some(after)) => format!("~ {object}\n{}", lines(yaml::differences("", before, after))),
        };
    }
    let verb = if is_dry_run { "would lose" } else { "has lost" };
    for (direction, opened) in [("incoming", &applied.opened_ingress), ("outgoing", &applied.opened_egress)] {
        text += &lines(
            opened
                .iter()
                .map(|addr| format!("! {} {verb} all protection of its {direction} traffic", names.name_of(*addr))),
        );
    }
    text + &match applied.changes.len() {
        0 => "no changes\n".to_owned(),
        changes if is_dry_run => format!("{} to make\n", count(changes, "change")),
        changes => format!("{} made\n", count(changes, "change")),
    }
}
