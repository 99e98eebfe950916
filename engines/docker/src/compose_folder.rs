//! The folder `/run/weft/compose`, in which the plugin gives Compose and its users what they need to know.
//!
//! ```text
//!   .env                 says which host this is, so that a project's files are the same on all hosts
//!   docker/NAME/.env     says the same, for each DOCKER_HOST and context that is known to be this host's Docker
//!   homes/PROJECT/.env   counts the containers of the project's services that have their home here
//!   weft.sock            answers the read-only calls about projects and the provider's own, for all who may use Docker
//! ```
//!
//! Compose removes surplus containers without waiting for any provider. So what must keep it from that is in variables,
//! which it reads before it does anything.
//!
//! Invariant: `.env` outlasts the router and the plugin, since Compose loads no placed project without it.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;
use tracing::warn;
use weft_api::{Client, routes};
use weft_attach::docker_client::Docker;
use weft_linux::system::files;
use weft_linux::system::socket::OwnedSocket;

use crate::jobs::Jobs;
use crate::proxy::place::copy_access;

/// The variable with the host's name.
pub const HOST_VARIABLE: &str = "WEFT_COMPOSE_HOST";
/// The subfolder with the variables for each name of this host's Docker.
pub const DOCKER_FOLDER: &str = "docker";
/// The subfolder with the variables for each project.
pub const HOMES_FOLDER: &str = "homes";
/// The usual values of `DOCKER_CONTEXT` and `DOCKER_HOST` for the Docker of the same host.
const LOCAL_DOCKERS: [&str; 3] = ["default", "unix:///var/run/docker.sock", "unix:///run/docker.sock"];
/// The format in which `docker info` prints what [`Docker::identity`] returns.
pub const DOCKER_IDENTITY: &str = "{{.ID}} {{.Name}}";
/// The pause between two attempts to reach a router that is starting.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The interval at which the socket follows the permissions of Docker's.
const ACCESS_INTERVAL: Duration = Duration::from_secs(2);

/// The numbers of the containers of the services that have their home on this host, by project and service.
pub(crate) type Homes = BTreeMap<String, BTreeMap<String, usize>>;

/// The folder for Compose.
#[derive(Debug)]
pub struct ComposeFolder(PathBuf);

impl ComposeFolder {
    /// Returns the folder of the router with this control socket.
    pub fn beside(router: &Path) -> Self {
        Self(router.with_file_name("compose"))
    }

    /// Returns the folder's path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns a client for the folder's socket.
    pub fn client(&self) -> Client {
        Client::new(self.socket()).escaping(true)
    }

    /// Returns the name by which placements know this host; `None` if weft has not run since the boot.
    pub fn host(&self) -> Option<String> {
        let text = fs::read_to_string(self.variables()).ok()?;
        Some(text.lines().next()?.strip_prefix(HOST_VARIABLE)?.strip_prefix('=')?.to_owned())
    }

    /// Removes weft's files, and the folder if it has no others.
    pub fn remove(&self) -> io::Result<()> {
        if self.host().is_some() {
            files::remove_if_present(&self.variables())?;
            files::remove_if_present(&self.socket())?;
            for subfolder in [DOCKER_FOLDER, HOMES_FOLDER] {
                let _ = fs::remove_dir_all(self.0.join(subfolder));
            }
            let _ = fs::remove_dir(&self.0);
        }
        Ok(())
    }

    /// Replaces the variables about homes.
    pub(crate) fn set_homes(&self, homes: &Homes) -> io::Result<()> {
        let folder = self.0.join(HOMES_FOLDER);
        for former in fs::read_dir(&folder).into_iter().flatten().flatten() {
            if !former.file_name().to_str().is_some_and(|project| homes.contains_key(project)) {
                fs::remove_dir_all(former.path())?;
            }
        }
        // An image can bring labels with any text.
        let is_plain = |name: &str| name.chars().all(is_in_host_names) && !name.starts_with('.');
        for (project, services) in homes.iter().filter(|(project, _)| is_plain(project)) {
            let plain = services.iter().filter(|(service, _)| is_plain(service));
            let lines = Vec::from_iter(plain.map(|(service, count)| format!("{}={count}\n", home_variable(service))));
            self.write_variables(&folder.join(project), &lines.concat())?;
        }
        Ok(())
    }

    /// Writes the `.env` of this folder or of one within it, which all users may read, unless it has this text already.
    fn write_variables(&self, folder: &Path, text: &str) -> io::Result<()> {
        let path = folder.join(".env");
        if fs::read(&path).is_ok_and(|before| before == text.as_bytes()) {
            return Ok(());
        }
        fs::create_dir_all(folder)?;
        for level in folder.ancestors().take_while(|level| level.starts_with(&self.0)) {
            fs::set_permissions(level, Permissions::from_mode(0o755))?;
        }
        files::write(&path, 0o644, text.as_bytes())
    }

    fn socket(&self) -> PathBuf {
        self.0.join("weft.sock")
    }

    fn variables(&self) -> PathBuf {
        self.0.join(".env")
    }

    async fn serve(&self, nickname: &str, calls: Router) -> anyhow::Result<()> {
        let host = nickname.to_lowercase().replace(|letter| !is_in_host_names(letter), "_");
        let variables = format!("{HOST_VARIABLE}={host}\n{}={host}\n", variable_of(&host));
        self.write_variables(&self.0, &variables)?;
        let docker = Docker::socket()?;
        for name in LOCAL_DOCKERS.into_iter().chain([format!("unix://{}", docker.display()).as_str()]) {
            self.write_variables(&self.0.join(DOCKER_FOLDER).join(name), &variables)?;
        }

        let socket = self.socket();
        let (_, listener) = OwnedSocket::bind_reserved(&socket, 0o600)?;
        tokio::spawn(axum::serve(listener, calls).into_future());
        while copy_access(&docker, &socket).is_ok() {
            sleep(ACCESS_INTERVAL).await;
        }
        Ok(())
    }
}

/// Returns whether the name of a host in a placement may have this character.
pub fn is_in_host_names(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-_.".contains(letter)
}

/// Returns the variable that only this host sets, to its name. Compose can test for a variable, but not for a value.
pub fn variable_of(host: &str) -> String {
    format!("WEFT_ON_{}", host.replace(['-', '.'], "_"))
}

/// Returns the variable that the home of a service sets, to the number of its containers.
pub fn home_variable(service: &str) -> String {
    format!("WEFT_HOME_OF_{}", service.replace(['-', '.'], "_"))
}

/// Fills the folder as soon as the router answers, and serves its socket.
pub(super) async fn serve(router: Client, jobs: Arc<Jobs>) {
    let nickname = loop {
        match router.status().await {
            Ok(report) => break report.router.nickname,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    };
    let folder = ComposeFolder::beside(router.socket());
    let calls = read_only_calls().with_state(router).merge(providers_calls().with_state(jobs));
    if let Err(error) = folder.serve(&nickname, calls).await {
        warn!(%error, "Compose projects with a placement may not start on this host");
    }
}

fn read_only_calls() -> Router<Client> {
    Router::new()
        .route(routes::NETWORK, get(async |router: State<Client>| pass_on(router.network().await)))
        .route(routes::PROJECT_NETWORKS, get(async |router: State<Client>| pass_on(router.project_networks().await)))
        .route(routes::COMPOSE_SERVICES, get(async |router: State<Client>| pass_on(router.compose_services().await)))
        .route(routes::COPIES, get(async |router: State<Client>| pass_on(router.copies().await)))
        .route(routes::STATUS, get(async |router: State<Client>| pass_on(router.status().await)))
}

fn providers_calls() -> Router<Arc<Jobs>> {
    let announce = async |jobs: State<Arc<Jobs>>, Json(run)| pass_on(jobs.announce(run).await);
    let identify = async || pass_on(async { Docker::open().await?.identity().await }.await);
    Router::new().route(routes::JOBS, post(announce)).route(routes::DOCKER, get(identify))
}

fn pass_on(answer: Result<impl Serialize, impl Display>) -> Response {
    match answer {
        Ok(value) => Json(value).into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, Json(json!({ "error": error.to_string() }))).into_response(),
    }
}
