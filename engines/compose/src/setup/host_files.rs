//! The files that give each host its part of a project. All are committed, and none depends on where it is checked out.
//!
//! ```text
//!   .weft/placement.json        the record, from which the others are derived
//!   .weft/services.yaml         includes the next two, with the variables of /run/weft/compose/.env
//!   .weft/_hosts/known.yaml     fails with a message if that file is missing, or DOCKER_HOST leads to another host
//!   .weft/_hosts/select.yaml    includes the file of the host that those variables name, with those about its homes
//!   .weft/_hosts/on-HOST.yaml   scales the services of other hosts to 0, and adds the providers
//! ```
//!
//! If no service is placed, `services.yaml` has the `additions` itself.
//! The other folders are named after projects, whose names cannot begin with `_`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::Value;
use weft_api::compose::{PLACEMENT_FILE, Placement};
use weft_api::routes::DEFAULT_SOCKET;
use weft_docker::compose_folder::{ComposeFolder, DOCKER_FOLDER, HOMES_FOLDER, HOST_VARIABLE, variable_of};

use super::additions;
use super::files::{self, Edit};
use super::folder::{Folder, SERVICES};
use super::placement::{OTHER_HOSTS, all_hosts, runs_on};
use super::plan::Plan;
use super::project::Project;
use crate::config::{NONE, SERVICES_SELECTOR};

/// Reads the recorded placement, which is empty if there is none.
pub(super) fn read(folder: &Folder) -> anyhow::Result<Placement> {
    let Some(text) = files::read_text(record(folder))? else {
        ensure!(
            !folder.path().join("_hosts").exists(),
            "{PLACEMENT_FILE} is missing: restore it, or remove the folder `_hosts` beside it and place all services again"
        );
        return Ok(Placement::default());
    };
    serde_json::from_str(&text).with_context(|| format!("{PLACEMENT_FILE} is damaged: correct it, or restore it"))
}

/// Replaces the files, and fails unless Compose then runs on each host only what the plan says.
pub(super) fn write(folder: &Folder, plan: &Plan<'_>, edit: &mut Edit) -> anyhow::Result<()> {
    let hosts = plan.placement.hosts();
    let for_all = plan.services_for(OTHER_HOSTS);
    if hosts.is_empty() && for_all.is_empty() && plan.placement.shared.is_empty() {
        remove(folder, edit)?;
        return folder.prepare(edit);
    }
    let texts = if hosts.is_empty() { [(SERVICES.to_owned(), as_yaml(&for_all))].into() } else { by_host(plan) };
    edit.write(&record(folder), format!("{}\n", serde_json::to_string_pretty(plan.placement)?).as_bytes())?;
    for (name, text) in &texts {
        folder.write(name, text, edit)?;
    }
    for former in in_hosts(folder).iter().filter(|path| !texts.keys().any(|name| path.ends_with(name))) {
        edit.remove(former)?;
    }
    folder.prepare(edit)?;
    all_hosts(plan.placement).try_for_each(|host| check_loaded(plan, host))
}

/// Returns the files of a project with placed services, by name.
fn by_host(plan: &Plan<'_>) -> BTreeMap<String, String> {
    let hosts = plan.placement.hosts();
    let run = ComposeFolder::beside(Path::new(DEFAULT_SOCKET));
    let run = format!("${{WEFT_COMPOSE_FOLDER:-{}}}", run.path().display());
    let includes = format!(
        "include:\n  - path: _hosts/known.yaml\n    project_directory: {run}/{DOCKER_FOLDER}/${{DOCKER_HOST:-${{DOCKER_CONTEXT:-default}}}}\n  - path: _hosts/select.yaml\n    env_file: {run}/.env\n"
    );
    let unknown = format!(
        "the services of this project are placed on hosts, and weft has not said which host this is. Run Compose on the host itself and without DOCKER_HOST, start or upgrade weft here, or set {SERVICES_SELECTOR}={NONE} to get the services of all hosts, as for a build"
    );
    let choice = hosts.iter().rfold(OTHER_HOSTS.to_owned(), |rest, host| format!("${{{}:-{rest}}}", variable_of(host)));
    let selection = format!(
        "include:\n  - path: \"{}\"\n    project_directory: {run}/{HOMES_FOLDER}/${{COMPOSE_PROJECT_NAME}}\n",
        file_of(&choice)
    );
    let mut texts = BTreeMap::from([
        (SERVICES.to_owned(), includes),
        ("_hosts/known.yaml".to_owned(), format!("x-weft-host: \"${{{HOST_VARIABLE}:?{unknown}}}\"\n")),
        ("_hosts/select.yaml".to_owned(), selection),
    ]);
    texts.extend(
        all_hosts(plan.placement).map(|host| (format!("_hosts/{}", file_of(host)), as_yaml(&plan.services_for(host)))),
    );
    texts
}

/// Removes all of the files.
pub(super) fn remove(folder: &Folder, edit: &mut Edit) -> anyhow::Result<()> {
    let mut all = in_hosts(folder);
    all.extend([folder.path().join(SERVICES), record(folder)]);
    all.iter().try_for_each(|path| edit.remove(path))
}

fn check_loaded(plan: &Plan<'_>, host: &str) -> anyhow::Result<()> {
    let file =
        if plan.placement.hosts().is_empty() { SERVICES.to_owned() } else { format!("_hosts/{}", file_of(host)) };
    let merged = Project::read_with_services(&file)?;
    additions::check_loaded(&merged, &plan.placement.discovery)?;
    for (name, service) in merged.services {
        ensure!(
            runs_on(plan.placement, &name, host) || service.scale == Some(0),
            "Compose would start {name} on other hosts too: move its number of replicas in front of weft's lines in the override file"
        );
    }
    Ok(())
}

/// Formats a Compose file with one line for each service. JSON is YAML too.
fn as_yaml(services: &BTreeMap<String, Value>) -> String {
    if services.is_empty() {
        return "services: {}\n".to_owned();
    }
    services.iter().fold("services:\n".to_owned(), |text, (name, service)| format!("{text}  {name:?}: {service}\n"))
}

fn file_of(host: &str) -> String {
    format!("on-{host}.yaml")
}

fn in_hosts(folder: &Folder) -> Vec<PathBuf> {
    folder.path().join("_hosts").read_dir().into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn record(folder: &Folder) -> PathBuf {
    folder.path().with_file_name(PLACEMENT_FILE)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_placement_of_release_0_5_0_is_read_whole_and_gives_each_host_the_same_services() {
        let recorded =
            Folder::of(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released/0.5.0/compose/folder"));
        let placement = read(&recorded).unwrap();
        assert_eq!(Vec::from_iter(placement.hosts()), ["node01", "node02"]);
        let text = std::fs::read_to_string(record(&recorded)).unwrap();
        assert_eq!(serde_json::to_string_pretty(&placement).unwrap(), text.trim_end());

        let services = json!({
            "db": { "volumes": [{ "type": "volume", "source": "data", "target": "/data" }] },
            "web": { "depends_on": { "db": { "condition": "service_started", "required": true } } },
        });
        let project = json!({ "name": "shop", "services": services, "volumes": { "data": { "name": "shop_data" } } });
        let project: Project = serde_json::from_value(project).unwrap();
        let texts = by_host(&Plan::new(&project, &placement));
        assert_eq!(texts.len(), in_hosts(&recorded).len() + 1);

        for (name, now) in texts {
            let before = std::fs::read_to_string(recorded.path().join(&name)).unwrap();
            assert_eq!(left_out(&now), left_out(&before), "{name}");
        }
    }

    /// Returns the services that a host's file scales to 0.
    fn left_out(text: &str) -> Vec<&str> {
        let lines = text.lines().filter(|line| line.contains(r#""replicas":"#));
        lines.map(|line| line.split_once(':').unwrap().0).collect()
    }
}
