//! Computes what a job does in this deployment, in a form that is the same on all hosts.
//!
//! Hosts may have the project in different folders, and different releases of Compose. So only the settings count that
//! say what runs, and no path does.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_api::compose::{self, JobChecksum, is_of_system};
use weft_attach::docker_client::Docker;

use super::invocation::Invocation;
use crate::config;

#[derive(Debug, Deserialize)]
struct Project {
    services: BTreeMap<String, Service>,
}

/// The settings of a service that say what runs. Those that are serialized give its checksum.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Service {
    image: String,
    entrypoint: Value,
    command: Value,
    environment: BTreeMap<String, Value>,
    build: Option<Build>,
    #[serde(skip_serializing)]
    volumes: Vec<Mount>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Build {
    #[serde(skip_serializing)]
    context: PathBuf,
    target: String,
    args: BTreeMap<String, Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Mount {
    /// The path on the host, or the name of a volume.
    source: PathBuf,
    target: String,
}

/// Returns the checksum of a job, for a service of this host. The image counts only if that service has it too, since
/// Compose pulls no other.
pub(super) async fn checksum(job: &str, local: &str, invocation: &Invocation) -> anyhow::Result<JobChecksum> {
    let project: Project = config::read_services(&invocation.of_compose, &[job, local])?;
    let service = project.services.get(job).with_context(|| format!("the project has no service {job}"))?;
    let mut checksum = service.checksum()?;
    let is_in_use = project.services.get(local).is_some_and(|own| own.image == service.image);
    // An image that each host builds has another digest on each, and no registry in its name.
    if is_in_use && service.build.is_none() && service.image.contains('/') {
        checksum.image = Docker::open().await?.image_digests(&service.image).await?;
    }
    Ok(checksum)
}

/// Returns the part in which a job's run differs from what this host expects, as far as both hosts know that part.
pub(super) fn difference(run: &JobChecksum, expected: &JobChecksum) -> Option<&'static str> {
    if run.settings != expected.settings {
        Some("another image, command or environment")
    } else if !run.image.is_empty() && !expected.image.is_empty() && run.image.is_disjoint(&expected.image) {
        Some("another version of its image")
    } else if run.sources.iter().any(|(place, sum)| expected.sources.get(place).is_some_and(|own| own != sum)) {
        Some("the files of another commit")
    } else {
        None
    }
}

impl Service {
    fn checksum(&self) -> anyhow::Result<JobChecksum> {
        let mounted = self.volumes.iter().map(|mount| (mount.target.as_str(), &mount.source));
        let built = self.build.iter().map(|build| ("build", &build.context));
        let sources = mounted.chain(built).filter_map(|(place, path)| Some((place.to_owned(), tracked_files(path)?)));
        let settings = compose::checksum(&serde_json::to_vec(self)?);
        Ok(JobChecksum { settings, sources: sources.collect(), ..JobChecksum::default() })
    }
}

/// Returns a checksum of the files that Git has at a path; `None` if it has none.
fn tracked_files(path: &Path) -> Option<String> {
    // Some hosts keep `/etc` in Git.
    if !path.is_absolute() || is_of_system(path, &std::env::current_dir().ok()?) {
        return None;
    }
    let (folder, name) = if path.is_dir() { (path, ".".as_ref()) } else { (path.parent()?, path.file_name()?) };
    let mut git = Command::new("git");
    git.current_dir(folder).args(["--literal-pathspecs", "ls-files", "--stage", "-z", "--"]).arg(name);
    let listed = git.stdin(Stdio::null()).output().ok()?.stdout;
    (!listed.is_empty()).then(|| compose::checksum(&listed))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_differs_by_what_it_runs_and_not_by_its_folder() {
        let first = job("app:1", Some("create table"));
        assert_eq!(difference(&job("app:1", Some("create table")), &first), None);
        assert_eq!(difference(&job("app:1", None), &first), None, "one host has no repository");
        assert_eq!(difference(&job("app:1", Some("alter table")), &first), Some("the files of another commit"));
        assert!(difference(&job("app:2", Some("create table")), &first).unwrap().contains("another image"));

        let [old, new] = ["a", "b"].map(|digest| JobChecksum { image: [digest.to_owned()].into(), ..first.clone() });
        assert_eq!(difference(&old, &new), Some("another version of its image"));
        assert_eq!(difference(&old, &first), None, "one host has not pulled the image");
    }

    /// Returns the checksum of a job in a new folder, which is a repository with this script if there is one.
    fn job(image: &str, script: Option<&str>) -> JobChecksum {
        let folder = tempfile::tempdir().unwrap();
        if let Some(script) = script {
            fs::write(folder.path().join("1.sql"), script).unwrap();
            for args in [&["init", "-q"], &["add", "."]] {
                assert!(Command::new("git").current_dir(&folder).args(args).status().unwrap().success());
            }
        }
        let service = json!({ "image": image, "volumes": [{ "source": folder.path(), "target": "/sql" }] });
        serde_json::from_value::<Service>(service).unwrap().checksum().unwrap()
    }
}
