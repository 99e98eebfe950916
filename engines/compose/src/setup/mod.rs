//! `weft setup compose`: writes the files that put a Compose project's networks on weft, and its services on hosts.
//!
//! Compose itself reads the project (`project`). `networks` derives weft's settings from that, with `subnets` that are
//! free in the `surroundings`. They are written into weft's `folder`, and `hook` makes Compose load that.
//! The `placement` keeps each `service` at its `homes` and with its `storage`, unless that is `shared`. With the `waits`
//! across hosts it gives a `plan`, which becomes the `host_files`, and whose `gaps` are printed.
//!
//! Invariant: the files change only if Compose then has the networks on weft, with all their settings.

mod additions;
mod files;
mod folder;
mod gaps;
mod git;
mod homes;
mod hook;
mod host_files;
mod networks;
mod placement;
mod plan;
mod project;
mod service;
mod shared;
mod storage;
mod subnets;
mod surroundings;
mod waits;

use std::path::Path;

use anyhow::{anyhow, ensure};
use clap::Args;
use serde_json::json;
use weft_api::compose::Placement;
use weft_terminal::caller::{Caller, CommandResult};

use self::files::Edit;
use self::folder::{FILE, Folder, Form};
use self::hook::Hook;
use self::networks::Networks;
use self::placement::Place;
use self::plan::Plan;
use self::project::{Network, Project};
use self::shared::Shared;
use self::surroundings::Surroundings;
use crate::provider;

/// The note that follows one about a `docker compose up` that will replace networks.
const ADVICE_TO_RECREATE: &str = "add --force-recreate, and --profile for each profile that has containers: one that Compose does not recreate loses its names and links, or holds on to the old network";

/// Arguments of `setup compose`.
#[derive(Debug, Clone, Args)]
pub struct SetupComposeArgs {
    /// Run a service only on these hosts, as in web=node01,node02; without hosts, on each again
    #[arg(long, value_name = "SERVICE=HOSTS", value_parser = Place::parse, conflicts_with = "undo")]
    pub place: Vec<Place>,
    /// Give a service a read-only socket with the containers of all hosts, in place of Docker's
    #[arg(long, value_name = "SERVICE", conflicts_with = "undo")]
    pub discovery: Vec<String>,
    /// Give a service Docker's socket back
    #[arg(long, value_name = "SERVICE", conflicts_with = "undo")]
    pub no_discovery: Vec<String>,
    /// Declare that all hosts see the same files in a volume or a folder, so that its services may run apart
    #[arg(long, value_name = "VOLUME|PATH", conflicts_with = "undo")]
    pub shared: Vec<String>,
    /// Take that declaration back
    #[arg(long, value_name = "VOLUME|PATH", conflicts_with = "undo")]
    pub no_shared: Vec<String>,
    /// Move a project from weft's network driver to Docker's bridges, at its next `docker compose up -d`
    #[arg(long = "move", conflicts_with = "undo")]
    pub moves: bool,
    /// Remove what this command has written
    #[arg(long)]
    pub undo: bool,
}

/// The files of the project in the working directory.
struct Setup {
    hook: Hook,
    folder: Folder,
    form: Option<Form>,
    edit: Edit,
}

/// Writes or removes the files of the project in the working directory.
pub async fn run(caller: &mut Caller, args: &SetupComposeArgs) -> CommandResult {
    let hook = Hook::find()?;
    let mut setup =
        Setup { folder: Folder::of(&hook.project_directory), hook, form: Form::find()?, edit: Edit::default() };
    let done = if args.undo { setup.undo(caller) } else { setup.install(caller, args).await };
    if let Err(error) = done {
        setup.edit.roll_back()?;
        return Err(anyhow!("nothing was changed: {error:#}"));
    }
    Ok(())
}

/// Reads the placement of the project in the working directory.
pub(crate) fn placement_here() -> anyhow::Result<Placement> {
    host_files::read(&Folder::of(&Hook::find()?.project_directory))
}

impl Setup {
    fn undo(&mut self, caller: &mut Caller) -> CommandResult {
        let placement = host_files::read(&self.folder).unwrap_or_default();
        for service in &placement.discovery {
            caller.output.note(&format!("{service} loses the discovery socket, and gets the one that its file names"));
        }
        if !placement.hosts().is_empty() {
            caller.output.note("no service is placed any more, so `docker compose up -d` starts all on each host: run it only on the host that has the data");
        }
        hook::remove_all(&mut self.edit)?;
        host_files::remove(&self.folder, &mut self.edit)?;
        self.folder.remove(&mut self.edit)?;
        caller.output.note("the project has Docker's own networks from its next `docker compose up -d` on");
        caller.output.note(ADVICE_TO_RECREATE);
        Ok(caller.output.changed(self.edit.has_changes())?)
    }

    async fn install(&mut self, caller: &mut Caller, args: &SetupComposeArgs) -> CommandResult {
        // Compose refuses a project that includes a missing file.
        match self.form {
            None => hook::remove_all(&mut self.edit)?,
            Some(Form::Folder) => self.folder.prepare(&mut self.edit)?,
            Some(Form::SingleFile) => {}
        }
        caller.print_notes(&self.hook.hidden_overrides());
        let project = Project { directory: self.hook.absolute_directory()?, ..Project::read_without_weft()? };
        let has_other_use = !args.place.is_empty() || !args.discovery.is_empty() || self.form == Some(Form::Folder);
        ensure!(
            has_other_use || project.own_networks().next().is_some(),
            "the project has no network of its own to put on weft: {}",
            Some(project.limitations().join("; "))
                .filter(|reasons| !reasons.is_empty())
                .unwrap_or_else(|| "no service is on one".to_owned())
        );
        let surroundings = Surroundings::survey(&provider::router(&caller.client).await, &project).await?;
        ensure!(
            args.moves || !self.is_on_driver(&project, &surroundings)?,
            "the project {} is on weft's network driver, for which this command writes no files any more: add --move to move it to Docker's bridges, which restarts its containers at the next `docker compose up -d`",
            project.name
        );
        // A project that moves from the driver has no record either, but is known to be the one that runs.
        let is_first_setup = !args.moves && !self.folder.record(&project.name).exists();
        if is_first_setup && let Some(text) = files::read(&self.hook.first_file)? {
            surroundings.check_same_application(&project.name, &text)?;
        }

        let mut recorded = host_files::read(&self.folder)?;
        let found = surroundings.shared.clone();
        let shared = Shared::decide(&project, &recorded.shared, found, &args.shared, &args.no_shared)?;
        recorded.shared.clone_from(&shared.all);
        let discovery = additions::decide(&project, recorded.discovery.clone(), args)?;
        let mut placement = placement::decide(&project, recorded, &args.place)?;
        let mut notes = Vec::from_iter(shared.describe());
        notes.extend(surroundings.describe_missing_placement(&placement));
        notes.extend(surroundings.homes.place(&project, &mut placement)?);
        placement.discovery = discovery;
        surroundings.check_host_names(&placement)?;
        let plan = Plan::new(&project, &placement);
        plan.waits.check_required()?;
        surroundings.homes.check_plain(&placement)?;
        if is_first_setup && surroundings.has_router() {
            surroundings.homes.check_unrecorded(&plan, &surroundings.nickname.to_lowercase(), &surroundings.volumes)?;
        }
        self.write_fallback(caller, &project, &surroundings)?;
        self.put_on_bridges(caller, &project, &surroundings)?;
        notes.extend(surroundings.describe_unknown_hosts(&placement));
        notes.extend(surroundings.homes.describe(&plan));
        caller.print_notes(&notes);
        self.place(caller, plan)
    }

    /// Returns whether the project's files put it on weft's network driver, or it runs there without a record.
    fn is_on_driver(&self, project: &Project, surroundings: &Surroundings) -> anyhow::Result<bool> {
        let record = self.folder.record(&project.name);
        if self.form == Some(Form::SingleFile) {
            Ok(true)
        } else if record.exists() {
            networks::has_any_on_driver(&record)
        } else {
            Ok(surroundings.has_on_driver(project))
        }
    }

    /// Writes and prints the plan.
    fn place(&mut self, caller: &mut Caller, mut plan: Plan<'_>) -> CommandResult {
        if host_files::write(&self.folder, &plan, &mut self.edit).is_err() {
            // Not every build of Compose knows its version, so only this attempt shows whether it has providers.
            let loss = plan.drop_providers();
            host_files::write(&self.folder, &plan, &mut self.edit)?;
            caller.output.note(&loss);
        }
        caller.print_notes(&gaps::describe(&plan));
        let is_placed = !plan.placement.hosts().is_empty();
        let start = if is_placed { "run `docker compose up -d` there" } else { "start only its own services there" };
        let files = format!("{}, {FILE} and the folder {}", self.hook.file, self.folder.path().display());
        caller.output.note(&format!("give {files} to each host, and {start}"));
        let written = [Path::new(self.hook.file), Path::new(FILE), self.folder.path()];
        caller.print_notes(git::describe_ignored(Path::new("."), &written).as_slice());
        let result = json!({ "changed": self.edit.has_changes(), "placement": plan.placement });
        caller.show(&result, |_| if is_placed { plan.table().text(true) } else { String::new() })
    }

    /// Makes Compose refuse the project names without a record, unless some may run on weft's network driver. Any change
    /// of their definitions would make Compose recreate their networks.
    fn write_fallback(&mut self, caller: &mut Caller, project: &Project, surroundings: &Surroundings) -> CommandResult {
        let fallback = self.folder.fallback();
        if self.form == Some(Form::SingleFile) && surroundings.may_have_others_on_driver(project) {
            caller.output.note("other projects from this folder stay on weft's network driver until each is moved");
            self.edit.write(&fallback, &files::read(FILE)?.unwrap_or_default())
        } else if networks::has_any_on_driver(&fallback)? {
            Ok(())
        } else {
            self.folder.write_fallback(project.own_networks().next().is_some(), &mut self.edit)
        }
    }

    fn put_on_bridges(&mut self, caller: &mut Caller, project: &Project, surroundings: &Surroundings) -> CommandResult {
        self.folder.prepare(&mut self.edit)?;
        self.hook.add(&mut self.edit)?;
        // Compose could not leave a single file out.
        let reread = (self.form == Some(Form::SingleFile)).then(Project::read_without_weft).transpose()?;
        let project = reread.as_ref().unwrap_or(project);

        let recorded = self.folder.recorded_names();
        if let Some(other) = recorded.first()
            && !recorded.contains(&project.name)
        {
            caller.output.note(&format!(
                "these files were set up for the project {other}, and {} is a separate one: to be a part of {other}, give the folder that name, or put `name: {other}` into the Compose file",
                project.name
            ));
        }
        let earlier = Networks::read(&self.folder.record(&project.name))?;
        let networks = Networks::new(project, &earlier, surroundings)?;
        self.folder.write_record(&project.name, &networks.to_string(), &mut self.edit)?;
        let merged = Project::read()?;
        self.check_loaded(&networks, &merged)?;
        project.check_kept_in(&merged)?;

        caller.print_notes(&project.limitations());
        caller.print_notes(&surroundings.describe_changes(&merged));
        Ok(())
    }

    fn check_loaded(&self, networks: &Networks, merged: &Project) -> CommandResult {
        for name in networks.names() {
            ensure!(
                merged.networks.get(name).is_some_and(Network::is_bridged),
                "Compose does not load weft's settings for the network {name} by way of {}: upgrade Compose, or if you set COMPOSE_FILE, do so in .env",
                self.hook.file
            );
        }
        Ok(())
    }
}
