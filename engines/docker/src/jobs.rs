//! Remembers for which deployment each Compose job has last succeeded on this host, also after its container is pruned.
//!
//! Compose's provider announces a job with its checksum before Compose starts it, and only a run that starts after that
//! counts. The record is a file in the router's state directory, which a plugin and its successor may both use.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use weft_api::compose::{ComposeService, JobRun, PROJECT_LABEL, State};
use weft_attach::docker_client::Docker;
use weft_linux::system::files::{self, Durability};

use crate::files::read_json;

/// The name of the file in the state directory. Its temporary files start with this name too.
pub const JOBS_FILE: &str = "compose-jobs.json";
/// The most jobs that are remembered: more than a host has containers.
const MAX_JOBS: usize = 1024;
/// The time for which an announced job may lack a container, while Compose waits for its dependencies.
const CREATION_TIMEOUT: Duration = Duration::from_hours(1);

/// The jobs that were announced on this host.
#[derive(Debug)]
pub(crate) struct Jobs {
    /// The path of the file, locked from each read until the write that follows.
    path: Mutex<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Job {
    run: JobRun,
    announced_at: SystemTime,
    has_succeeded: bool,
}

impl Jobs {
    pub(crate) fn in_folder(state_dir: &Path) -> Self {
        Self { path: Mutex::new(state_dir.join(JOBS_FILE)) }
    }

    /// Records that Compose is about to run a job. An earlier run with the same checksum still counts.
    pub(crate) async fn announce(&self, run: JobRun) -> io::Result<()> {
        let path = self.path.lock().await;
        let mut jobs: Vec<Job> = read_json(&path).unwrap_or_default();
        if jobs.iter().any(|job| job.run == run) {
            return Ok(());
        }
        jobs.retain(|job| job.run.project != run.project || job.run.service != run.service);
        jobs.insert(0, Job { run, announced_at: SystemTime::now(), has_succeeded: false });
        jobs.truncate(MAX_JOBS);
        write(&path, &jobs)
    }

    /// Gives each job that has succeeded its checksum, and adds those whose containers are gone.
    pub(crate) async fn add_outcomes(&self, services: &mut Vec<ComposeService>, docker: &Docker) -> anyhow::Result<()> {
        let path = self.path.lock().await;
        let before: Vec<Job> = read_json(&path).unwrap_or_default();
        let mut jobs = Vec::new();
        for mut job in before.clone() {
            let JobRun { project, service, checksum } = &job.run;
            if let Some(found) = services.iter_mut().find(|one| one.project == *project && one.service == *service) {
                let have_ended = found.containers.values().all(|state| *state == State::Exited(0));
                job.has_succeeded = have_ended && (job.has_succeeded || job.has_run(found, docker).await?);
                found.completed = job.has_succeeded.then(|| checksum.clone());
            } else if !job.has_succeeded {
                if job.announced_at.elapsed().is_ok_and(|age| age > CREATION_TIMEOUT) {
                    continue;
                }
            } else if has_network(project, docker).await? {
                let mut pruned = ComposeService::default();
                pruned.project.clone_from(project);
                pruned.service.clone_from(service);
                pruned.completed = Some(checksum.clone());
                services.push(pruned);
            } else {
                // `docker compose down` has removed the networks, and perhaps what the job has done.
                continue;
            }
            jobs.push(job);
        }
        if jobs != before {
            write(&path, &jobs)?;
        }
        Ok(())
    }
}

impl Job {
    /// Returns whether all containers of the job have succeeded, in runs that started after its announcement.
    async fn has_run(&self, service: &ComposeService, docker: &Docker) -> anyhow::Result<bool> {
        for name in service.containers.keys() {
            if docker.start_of_success(name).await?.is_none_or(|time| time < self.announced_at) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

async fn has_network(project: &String, docker: &Docker) -> anyhow::Result<bool> {
    Ok(!docker.networks_with(|network| network.labels.get(PROJECT_LABEL) == Some(project)).await?.is_empty())
}

fn write(path: &Path, jobs: &[Job]) -> io::Result<()> {
    let text = serde_json::to_vec(jobs)?;
    let temporary = path.with_added_extension(std::process::id().to_string());
    files::replace(path, &temporary, 0o600, Durability::Synced, |file| file.write_all(&text))
}
