//! Decides which volumes and folders all hosts share, so that the services that use them may run apart.
//!
//! The record has what `--shared` declares and what this machine recognises, so that every machine gets the same
//! placement. It lacks the volumes that the project's files define as shared, since those definitions may change.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::ensure;
use weft_api::compose::PLACEMENT_FILE;
use weft_attach::docker_client::storage::is_shared_folder;
use weft_terminal::output::joined;

use super::project::Project;
use super::storage::{Source, absolute};

/// The storage that all hosts share, in the form of `Placement::shared`.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) all: BTreeSet<String>,
    /// The part that nobody has declared, and that the record lacked.
    recognised: BTreeSet<String>,
}

impl Shared {
    /// Adds what is `declared` and what is `found` to the record, and takes out what is `withdrawn` or no longer used.
    pub(super) fn decide(
        project: &Project,
        recorded: &BTreeSet<String>,
        found: BTreeSet<String>,
        declared: &[String],
        withdrawn: &[String],
    ) -> anyhow::Result<Self> {
        let mut all = recorded.clone();
        // A later volume of the same name may be local.
        all.retain(|name| project.profile_error.is_some() || is_mounted(project, name));
        for text in declared {
            let name = name_of_option(project, text);
            ensure!(
                is_mounted(project, &name),
                "no service mounts {text} from its own host: give `--shared` the name of a volume in the Compose file, or a path that begins with `./` or `/`"
            );
            all.insert(name);
        }
        let mut recognised = found;
        recognised.retain(|name| !contains(project, &all, name));
        for text in withdrawn {
            let name = name_of_option(project, text);
            ensure!(
                recorded.contains(&name) || is_mounted(project, &name),
                "no service mounts {text}: give `--no-shared` an item of `shared` in {PLACEMENT_FILE}"
            );
            all.remove(&name);
            recognised.remove(&name);
            ensure!(
                !contains(project, &all, &name),
                "{text} is a part of other shared storage: give `--no-shared` one of {}",
                joined(&all, ", ")
            );
        }
        all.extend(recognised.iter().cloned());
        Ok(Self { all, recognised })
    }

    /// Returns a sentence about the storage that was recognised, if there is any.
    pub(super) fn describe(&self) -> Option<String> {
        let first = self.recognised.first()?;
        Some(format!(
            "this host has {} on network storage, so all hosts are taken to see the same files there: if they do not, add `--no-shared {first}`",
            joined(&self.recognised, " and ")
        ))
    }
}

/// Returns the names of the project's folders that lie on a network file system here.
pub(super) fn folders_on_network(project: &Project) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for mount in project.mounts() {
        if let Some(Source::Path(path)) = Source::of(project, mount)
            && is_shared_folder(&path)
        {
            names.insert(if mount.kind == "volume" { mount.source.clone() } else { name_of_path(project, &path) });
        }
    }
    names
}

fn is_mounted(project: &Project, name: &str) -> bool {
    if !name.contains('/') && !project.volumes.contains_key(name) {
        return false;
    }
    let named = Source::named(project, name);
    project.mounts().filter_map(|mount| Source::of(project, mount)).any(|source| named.contains(&source))
}

fn contains(project: &Project, shared: &BTreeSet<String>, name: &str) -> bool {
    let source = Source::named(project, name);
    shared.iter().any(|other| Source::named(project, other).contains(&source))
}

/// Reads the value of an option as Compose reads the source of a mount.
fn name_of_option(project: &Project, text: &str) -> String {
    if text.starts_with('.') || text.contains('/') {
        name_of_path(project, &absolute(&project.directory, text))
    } else {
        text.to_owned()
    }
}

fn name_of_path(project: &Project, path: &Path) -> String {
    match path.strip_prefix(&project.directory) {
        Ok(within) => format!("./{}", within.display()),
        Err(_) => path.display().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn declared_storage_is_recorded_in_a_form_that_holds_in_every_checkout() {
        for (text, name) in [
            ("media", "media"),
            ("/shop/files/", "./files"),
            ("files/up", "./files/up"),
            (".", "./"),
            ("../mnt", "/mnt"),
        ] {
            assert_eq!(Vec::from_iter(decided(&[], &[], &[text], &[]).unwrap().all), [name]);
        }
        for text in ["files", "./other", "shop_media", ""] {
            assert!(decided(&[], &[], &[text], &[]).unwrap_err().to_string().starts_with("no service mounts"));
        }
    }

    #[test]
    fn recognised_storage_is_named_once_and_stays_shared_on_other_machines() {
        assert!(decided(&[], &["media"], &[], &[]).unwrap().describe().unwrap().contains("--no-shared media"));
        for found in [&["media"][..], &[]] {
            let again = decided(&["media"], found, &[], &[]).unwrap();
            assert!(again.all.contains("media") && again.describe().is_none());
        }
    }

    #[test]
    fn storage_that_is_withdrawn_or_unused_leaves_the_record() {
        assert!(decided(&["media", "gone"], &["media"], &[], &["media"]).unwrap().all.is_empty());
        assert!(decided(&[], &["media"], &[], &["media"]).unwrap().all.is_empty());
        assert!(decided(&["media"], &[], &[], &["medai"]).is_err());
        assert!(decided(&["./files"], &[], &[], &["./files/up"]).is_err());
    }

    fn decided(recorded: &[&str], found: &[&str], declared: &[&str], withdrawn: &[&str]) -> anyhow::Result<Shared> {
        let mounts = json!([
            { "type": "volume", "source": "media" },
            { "type": "bind", "source": "/shop/files/up" },
            { "type": "bind", "source": "/mnt/archive" },
        ]);
        let project =
            json!({ "services": { "web": { "volumes": mounts } }, "volumes": { "media": { "name": "shop_media" } } });
        let project = Project { directory: "/shop".into(), ..serde_json::from_value(project).unwrap() };
        Shared::decide(
            &project,
            &owned(recorded),
            owned(found),
            &owned::<Vec<_>>(declared),
            &owned::<Vec<_>>(withdrawn),
        )
    }

    fn owned<T: FromIterator<String>>(names: &[&str]) -> T {
        names.iter().map(ToString::to_string).collect()
    }
}
