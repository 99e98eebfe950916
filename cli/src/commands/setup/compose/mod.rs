//! `weft setup compose`: writes the files that put a Compose project's networks on weft, and its services on hosts.
//!
//! Compose itself reads the project (`project`). `networks` derives weft's settings from that, with `subnets` that are
//! free in the `surroundings`. They are written into weft's `folder`, and `hook` makes Compose load that.
//! The `placement` of each `service` gives a `plan`, which becomes the `host_files`.
//!
//! Invariant: the files change only if Compose then has the networks on weft, with all their settings.

mod additions;
mod files;
mod folder;
mod hook;
mod host_files;
mod networks;
mod placement;
mod plan;
mod project;
mod service;
mod subnets;
mod surroundings;

use std::path::Path;

use anyhow::{anyhow, ensure};
use clap::Args;
use serde_json::json;
use weft_api::compose::Placement;

use self::files::Edit;
use self::folder::{FILE, Folder, Form};
use self::hook::Hook;
use self::networks::{Carrier, Networks};
use self::placement::Place;
use self::plan::Plan;
use self::project::Project;
use self::surroundings::Surroundings;
use crate::caller::{Caller, CommandResult};
use crate::commands::compose;

/// The note that follows one about a `docker compose up` that will replace networks.
const ADVICE_TO_RECREATE: &str = "add --force-recreate, and --profile for each profile that has containers: one that Compose does not recreate loses its names and links, or holds on to the old network";

/// Arguments of `setup compose`.
#[derive(Debug, Clone, Args)]
pub struct SetupComposeArgs {
    /// Run a service only on these hosts, as in web=node01,node02; without hosts, on any again
    #[arg(long, value_name = "SERVICE=HOSTS", value_parser = Place::parse, conflicts_with = "undo")]
    pub place: Vec<Place>,
    /// Give a service a read-only socket with the containers of all hosts, in place of Docker's
    #[arg(long, value_name = "SERVICE", conflicts_with = "undo")]
    pub discovery: Vec<String>,
    /// Give a service Docker's socket back
    #[arg(long, value_name = "SERVICE", conflicts_with = "undo")]
    pub no_discovery: Vec<String>,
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

pub(super) async fn run(caller: &mut Caller, args: &SetupComposeArgs) -> CommandResult {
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
        let project = Project::read_without_weft()?;
        let has_other_use = !args.place.is_empty() || !args.discovery.is_empty() || self.form == Some(Form::Folder);
        ensure!(
            has_other_use || project.own_networks().next().is_some(),
            "the project has no network of its own to put on weft: {}",
            project.limitations().join("; ")
        );
        let surroundings = Surroundings::survey(&compose::router(&caller.client).await, &project).await?;
        let on_driver = match self.form {
            Some(Form::SingleFile) => Networks::read(Path::new(FILE))?,
            Some(Form::Folder) | None => Networks::read(&self.folder.fallback())?,
        };
        // Without a router, nobody knows under which names a folder of release 0.4.0 runs.
        let is_on_driver = self.form == Some(Form::SingleFile)
            || !self.folder.record(&project.name).exists()
                && (on_driver.is_of_0_4_0() && !surroundings.has_router() || surroundings.has_on_driver(&project));
        let stays_on_driver = is_on_driver && !args.moves;
        if stays_on_driver && self.form != Some(Form::Folder) {
            ensure!(
                args.place.is_empty() && args.discovery.is_empty(),
                "the files of release 0.4.0 cannot hold a placement or discovery: add --move"
            );
            caller.print_notes(&Plan::new(&project, &Placement::default()).gaps());
            caller.output.note("these files are of release 0.4.0, so `--place` and `--discovery` need `--move` too");
            self.keep_on_driver(caller, &project, &on_driver, &surroundings)?;
            return Ok(caller.output.changed(self.edit.has_changes())?);
        }

        let recorded = host_files::read(&self.folder)?;
        let discovery = additions::decide(&project, recorded.discovery.clone(), args)?;
        let mut placement = placement::decide(&project, recorded, &args.place)?;
        placement.discovery = discovery;
        if stays_on_driver {
            self.keep_on_driver(caller, &project, &on_driver, &surroundings)?;
        } else {
            self.put_on_bridges(caller, &project, &on_driver, &surroundings)?;
        }
        caller.print_notes(&surroundings.describe_placement(&placement));
        self.place(caller, Plan::new(&project, &placement))
    }

    /// Writes and prints the plan.
    fn place(&mut self, caller: &mut Caller, mut plan: Plan<'_>) -> CommandResult {
        if host_files::write(&self.folder, &plan, &mut self.edit).is_err() {
            // Not every build of Compose knows its version, so only this attempt shows whether it has providers.
            let loss = plan.drop_providers();
            host_files::write(&self.folder, &plan, &mut self.edit)?;
            caller.output.note(&loss);
        }
        caller.print_notes(&plan.gaps());
        let is_placed = !plan.placement.hosts().is_empty();
        let start = if is_placed { "run `docker compose up -d` there" } else { "start only its own services there" };
        let files = format!("{}, {FILE} and the folder {}", self.hook.file, self.folder.path().display());
        caller.output.note(&format!("give {files} to each host, and {start}"));
        let result = json!({ "changed": self.edit.has_changes(), "placement": plan.placement });
        caller.show(&result, |_| if is_placed { plan.table().text(true) } else { String::new() })
    }

    /// Updates a project that is on weft's network driver, so that Compose recreates none of its networks.
    fn keep_on_driver(
        &mut self,
        caller: &mut Caller,
        project: &Project,
        earlier: &Networks,
        surroundings: &Surroundings,
    ) -> CommandResult {
        let networks = Networks::on_driver(project, earlier, surroundings, earlier.is_fallback())?;
        let form = self.form.unwrap_or(Form::SingleFile);
        let file = if form == Form::Folder { self.folder.fallback() } else { FILE.into() };
        self.edit.write(&file, networks.to_string().as_bytes())?;
        self.hook.add(form, &mut self.edit)?;
        self.check_loaded(&networks, &Project::read()?)?;

        caller.print_notes(&project.limitations());
        caller.print_notes(&project.options_without_effect());
        let names = Vec::from_iter(networks.names()).join(", ");
        caller.output.note(&format!(
            "{} and {} keep these networks of {} on weft's network driver: {names}",
            file.display(),
            self.hook.file,
            project.name
        ));
        caller
            .output
            .note("give both files to each host; `weft setup compose --move` moves the project to Docker's bridges");
        Ok(())
    }

    fn put_on_bridges(
        &mut self,
        caller: &mut Caller,
        project: &Project,
        on_driver: &Networks,
        surroundings: &Surroundings,
    ) -> CommandResult {
        // Any change of the fallback would make Compose recreate the networks of the projects that run on it.
        let is_in_use =
            on_driver.is_of_0_4_0() && surroundings.may_have_others_on(&project.name, &on_driver.subnets(project));
        let fallback = Networks::on_driver(project, on_driver, surroundings, !is_in_use)?;
        self.edit.write(&self.folder.fallback(), fallback.to_string().as_bytes())?;
        self.folder.prepare(&mut self.edit)?;
        self.hook.add(Form::Folder, &mut self.edit)?;
        // Compose could not leave a single file out.
        let reread = (self.form == Some(Form::SingleFile)).then(Project::read_without_weft).transpose()?;
        let project = reread.as_ref().unwrap_or(project);

        let recorded = self.folder.recorded_names();
        if let Some(other) = recorded.first().filter(|_| !recorded.contains(&project.name)) {
            caller.output.note(&format!(
                "these files were set up for the project {other}, and {} is a separate one: to be a part of {other}, give the folder that name, or put `name: {other}` into the Compose file",
                project.name
            ));
        }
        let earlier = Networks::read(&self.folder.record(&project.name))?;
        let networks = Networks::on_bridges(project, &earlier, &fallback, surroundings)?;
        self.folder.write_record(&project.name, &networks.to_string(), &mut self.edit)?;
        let merged = Project::read()?;
        self.check_loaded(&networks, &merged)?;
        project.check_kept_in(&merged)?;

        caller.print_notes(&project.limitations());
        if is_in_use {
            caller.output.note("other projects from this folder stay on weft's network driver until each is moved");
            caller.print_notes(&project.options_without_effect());
        }
        caller.print_notes(&surroundings.describe_changes(&merged));
        Ok(())
    }

    fn check_loaded(&self, networks: &Networks, merged: &Project) -> CommandResult {
        for (name, definition) in networks.iter() {
            let is_loaded = merged.networks.get(name).is_some_and(|network| match definition.carrier {
                Carrier::Bridge { .. } => network.is_bridged(),
                Carrier::Driver { .. } => network.is_on_driver(),
            });
            ensure!(
                is_loaded,
                "Compose does not load weft's settings for the network {name} by way of {}: upgrade Compose, or if you set COMPOSE_FILE, do so in .env",
                self.hook.file
            );
        }
        Ok(())
    }
}
