//! A Docker API client, to find a container's process and names.
//!
//! Only a local unix socket is supported, since namespaces on another host are inaccessible. Nothing here may run
//! inside a call from Docker to a plugin: it would deadlock.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper::Method;
use serde_json::json;
use thiserror::Error;
use weft_api::project::{Claim, project_of};
use weft_api::service::HEALTH_LABEL;
use weft_api::{ContainerId, ContainerIdError};

mod call;
mod daemon;
pub(crate) mod model;
mod names;
mod networks;
mod plugins;
mod restart;
mod service;

use call::{Call, escape};
pub(crate) use daemon::{Body, full};
pub use daemon::{Daemon, DaemonError};
use model::{ContainerDetails, ContainerSummary, EndpointSettings, EventMessage};
pub use names::DockerNames;
pub(crate) use names::{NameSources, aliases_at, is_made_up, project_service};
pub(crate) use networks::RunningEndpoint;
pub use service::Service;

/// The id prefix for interfaces on Docker's networks, and for their names.
pub const ENDPOINT_PREFIX: &str = weft_api::types::ENDPOINT_PREFIX;

/// A Docker daemon on this host.
#[derive(Debug)]
pub struct Docker {
    daemon: Daemon,
}

/// Docker's details of one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerContainer {
    /// Its whole id.
    pub id: ContainerId,
    /// What it is called.
    pub names: DockerNames,
    /// Its first process, while it runs.
    pub pid: Option<u32>,
}

/// A container in Docker's list.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedContainer {
    /// Its whole id.
    pub id: ContainerId,
    /// Its name, which may change.
    pub name: String,
    /// Whether it runs, paused or not.
    pub running: bool,
    /// What its health check says, if it has one, in Docker's words.
    pub health: Option<String>,
    /// The service of a Compose project that it answers for.
    pub service: Option<Claim>,
    /// Where it is on Docker's networks.
    pub endpoints: Vec<Endpoint>,
}

/// A container's interface to one of Docker's networks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    /// Docker's id for it.
    pub id: String,
    /// Of either family.
    pub addresses: Vec<IpAddr>,
}

/// An event from Docker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A container started.
    Began(ContainerId),
    /// A container does not run any more, or is removed.
    Ended(ContainerId),
    /// A container was renamed; this is its old name.
    Renamed(ContainerId, String),
    /// A container changed networks, resumed, or was created in a Compose project.
    Changed,
    /// A network came or went.
    Network,
}

/// Why a query to Docker failed.
#[derive(Debug, Error)]
pub enum DockerError {
    /// There is no daemon.
    #[error("dockerd is not running, or not installed ({} does not exist): start it, or name the container as pid:N or netns:NAME", socket.display())]
    Absent {
        /// Where its socket would be.
        socket: PathBuf,
    },
    /// The daemon is somewhere else.
    #[error(
        "DOCKER_HOST={0} is not a unix socket (unix:///PATH): containers can be attached on their own host only"
    )]
    Remote(String),
    /// No such container.
    #[error("no container is called {0}: see `docker ps`")]
    NoContainer(String),
    /// The daemon's response lacks a field.
    #[error("Docker's answer about {name} has no {field}")]
    Incomplete {
        /// The container asked for.
        name: String,
        /// What is missing.
        field: &'static str,
    },
    /// A plugin cannot be ended.
    #[error(
        "the plugin {plugin} is in use: remove its networks first, with `docker network rm {networks}`"
    )]
    PluginInUse {
        /// What it is called.
        plugin: String,
        /// The networks that use it, separated by spaces.
        networks: String,
    },
    /// The id is not one we can keep.
    #[error("{0}")]
    Id(#[from] ContainerIdError),
    /// The daemon could not be asked, or refused.
    #[error(transparent)]
    Api(#[from] DaemonError),
}

impl Docker {
    /// Opens the daemon that `DOCKER_HOST` or the usual socket leads to.
    ///
    /// # Errors
    /// There is none, it is remote, or it does not answer.
    pub async fn open() -> Result<Self, DockerError> {
        let host = std::env::var("DOCKER_HOST").ok();
        Self::open_at(&socket(host.as_deref())?).await
    }

    /// Opens the daemon on this socket.
    ///
    /// # Errors
    /// There is none, or it does not answer.
    pub async fn open_at(socket: &Path) -> Result<Self, DockerError> {
        if !socket.exists() {
            let socket = socket.to_owned();
            return Err(DockerError::Absent { socket });
        }
        let docker = Self {
            daemon: socket.into(),
        };
        // The socket may be there with nobody behind it.
        docker.get("/version").run().await?;
        Ok(docker)
    }

    /// Whether the daemon accepts new calls; while shutting down it only finishes existing ones.
    pub async fn is_open(&self) -> bool {
        // Docker answers this whatever it is doing.
        let ping = self.get("/_ping").timeout(PING_TIMEOUT);
        !matches!(ping.run().await, Err(DaemonError::Failed(_)))
    }

    /// Looks a container up by name or id; it need not run.
    ///
    /// # Errors
    /// There is no such container, or the daemon's answer is of no use.
    pub async fn inspect(&self, name: &str) -> Result<DockerContainer, DockerError> {
        let found = self.details(name).find().await?;
        container(
            name,
            found.ok_or_else(|| DockerError::NoContainer(name.to_owned()))?,
        )
    }

    /// Ids of all running containers.
    pub async fn running(&self) -> Result<Vec<ContainerId>, DockerError> {
        let all: Vec<ContainerSummary> = self.get("/containers/json").read().await?;
        let ids = all.into_iter().filter_map(|summary| summary.id);
        ids.map(|id| Ok(ContainerId::new(id)?)).collect()
    }

    /// All containers, whether they run or not.
    pub async fn containers(&self) -> Result<Vec<ListedContainer>, DockerError> {
        let all: Vec<ContainerSummary> = self.get("/containers/json?all=true").read().await?;
        all.into_iter().filter_map(seen).collect()
    }

    /// Calls `heard` whenever a container came, went, was named or connected anew, or a network came or went;
    /// ends when the daemon does.
    pub async fn listen(&self, heard: impl Fn(Event)) -> Result<(), DockerError> {
        let filters = json!({ "type": ["container", "network"], "event": EVENTS });
        let events = self.get(&format!("/events?filters={}", escape(&filters.to_string())));
        let each = move |message| {
            if let Some(event) = told(message) {
                heard(event);
            }
        };
        Ok(events.follow(each).await?)
    }

    /// All containers, whether they run or not, of which this is so.
    async fn list(&self, filter: &str, value: &str) -> Result<Vec<ContainerSummary>, DockerError> {
        let filters = escape(&json!({ filter: [value] }).to_string());
        let path = format!("/containers/json?all=true&filters={filters}");
        Ok(self.get(&path).read().await?)
    }

    /// The call that answers with [`ContainerDetails`].
    fn details(&self, container: &str) -> Call<'_> {
        self.get(&format!("/containers/{}/json", escape(container)))
    }

    fn get(&self, target: &str) -> Call<'_> {
        self.daemon.call(Method::GET, target).timeout(TIMEOUT)
    }

    fn post(&self, target: &str) -> Call<'_> {
        self.daemon.call(Method::POST, target).timeout(TIMEOUT)
    }

    fn delete(&self, target: &str) -> Call<'_> {
        self.daemon.call(Method::DELETE, target).timeout(TIMEOUT)
    }
}

/// Translates a Docker event, if it is relevant.
fn told(mut event: EventMessage) -> Option<Event> {
    let container = || ContainerId::new(event.actor.id).ok();
    match (event.kind.as_str(), event.action.as_str()) {
        ("network", "create" | "destroy") => Some(Event::Network),
        // Its project has its name from now on.
        ("container", "create") => project_of(&event.actor.attributes).map(|_| Event::Changed),
        ("", _) | (_, "") => None,
        ("container", "start") => container().map(Event::Began),
        ("container", "die" | "destroy") => container().map(Event::Ended),
        ("container", "rename") => {
            let before = event.actor.attributes.remove("oldName").unwrap_or_default();
            let before = before.trim_start_matches('/').to_owned();
            container().map(|id| Event::Renamed(id, before))
        }
        _ => Some(Event::Changed),
    }
}

/// The socket a value of `DOCKER_HOST` means.
///
/// # Errors
/// It is on another host.
pub fn socket(docker_host: Option<&str>) -> Result<PathBuf, DockerError> {
    match docker_host {
        None | Some("") => Ok(PathBuf::from(DEFAULT_SOCKET)),
        Some(host) => match host.strip_prefix("unix://") {
            Some(path) => Ok(PathBuf::from(path)),
            None => Err(DockerError::Remote(host.to_owned())),
        },
    }
}

/// A container in a list; none if it has no id.
fn seen(summary: ContainerSummary) -> Option<Result<ListedContainer, DockerError>> {
    let id = match ContainerId::new(summary.id?) {
        Ok(id) => id,
        Err(error) => return Some(Err(error.into())),
    };
    let endpoint = |end: EndpointSettings| {
        let addresses = [end.ipv4, end.ipv6].into_iter();
        Endpoint {
            id: end.endpoint_id,
            addresses: addresses.filter_map(|addr| addr.parse().ok()).collect(),
        }
    };
    let networks = summary.network_settings.networks;
    let mut endpoints: Vec<_> = networks.into_values().map(endpoint).collect();
    endpoints.sort();
    Some(Ok(ListedContainer {
        id,
        name: summary.names.into_iter().next().unwrap_or_default(),
        running: matches!(summary.state.as_str(), "running" | "paused"),
        health: health(&summary.status),
        service: project_service(&summary.labels),
        endpoints,
    }))
}

/// What Docker writes behind the time for which a container has been up, such as `Up 5 minutes (healthy)`.
fn health(status: &str) -> Option<String> {
    let (_, end) = status.split_once(" (")?;
    let health = end.trim_end_matches(')');
    health.contains("health").then(|| health.to_owned())
}

pub(crate) fn container(
    name: &str,
    found: ContainerDetails,
) -> Result<DockerContainer, DockerError> {
    let missing = |field| DockerError::Incomplete {
        name: name.to_owned(),
        field,
    };
    if found.id.is_empty() {
        return Err(missing("id"));
    }
    let state = found.state.ok_or_else(|| missing("state"))?;
    let pid = u32::try_from(state.pid).ok();
    let mut labels = found.config.labels;
    if !matches!(state.health.status.as_str(), "" | "none") {
        labels.insert(HEALTH_LABEL.to_owned(), state.health.status);
    }
    let ends = found.network_settings.networks.into_values();
    let aliases = ends.flat_map(|end| aliases_at(end.endpoint_id, end.aliases));
    let told = NameSources {
        id: &found.id,
        name: &found.name,
        hostname: found.config.hostname,
        domain: found.config.domain,
        aliases: aliases.collect(),
        labels,
    };
    Ok(DockerContainer {
        names: told.names(),
        id: ContainerId::new(found.id)?,
        pid: pid.filter(|pid| state.running && *pid > 0),
    })
}

/// The container events that may affect names.
const EVENTS: &[&str] = &[
    "create",
    "start",
    "die",
    "destroy",
    "rename",
    "unpause",
    "connect",
    "disconnect",
    "health_status",
];
/// The error when the event stream ends.
pub(crate) const NO_EVENTS: &str = "Docker's event stream ended";
const PING_TIMEOUT: Duration = Duration::from_millis(500);
const DEFAULT_SOCKET: &str = "/var/run/docker.sock";
/// How long Docker may take for one answer: it is slow while it starts many containers.
const TIMEOUT: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::extract::Path as Segments;
    use axum::http::StatusCode;
    use axum::response::{IntoResponse, Json, Response};
    use axum::routing::get;
    use serde_json::json;
    use tempfile::TempDir;
    use tokio::net::UnixListener;

    use super::names::{COMPOSE_SERVICE, SWARM_SERVICE};
    use super::*;

    const ID: &str = "1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f";

    async fn inspect(Segments(name): Segments<String>) -> Response {
        let (running, pid, domain) = match name.as_str() {
            "web" => (true, 4242, "weft.local"),
            "halted" => (false, 0, ""),
            _ => {
                let no = json!({ "message": format!("No such container: {name}") });
                return (StatusCode::NOT_FOUND, Json(no)).into_response();
            }
        };
        Json(json!({
            "Id": ID,
            "Name": format!("/{name}"),
            "State": { "Running": running, "Pid": pid },
            "Config": {
                "Hostname": "www",
                "Domainname": domain,
                "Labels": { COMPOSE_SERVICE: "frontend", SWARM_SERVICE: "web" },
            },
            "NetworkSettings": { "Networks": { "n": {
                "EndpointID": "e1", "Aliases": ["w", &ID[..12]] } } },
        }))
        .into_response()
    }

    /// A daemon of an older version, with two containers.
    fn daemon() -> (TempDir, PathBuf) {
        let version = json!({ "ApiVersion": "1.41", "MinAPIVersion": "1.12" });
        let routes = Router::new()
            .route("/version", get(|| async move { Json(version) }))
            .route("/containers/{name}/json", get(inspect))
            .route(
                "/containers/json",
                get(|| async { Json(json!([{ "Id": ID }])) }),
            );
        let dir = TempDir::new().unwrap();
        let socket = dir.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move { axum::serve(listener, routes).await });
        (dir, socket)
    }

    #[tokio::test]
    async fn a_container_is_found_with_its_process_and_names() {
        let (_dir, socket) = daemon();
        let docker = Docker::open_at(&socket).await.unwrap();
        let web = docker.inspect("web").await.unwrap();
        let id = ContainerId::new(ID).unwrap();
        assert_eq!((&web.id, web.pid), (&id, Some(4242)));
        let named = DockerNames {
            name: "web".to_owned(),
            hostname: Some("www.weft.local".to_owned()),
            aliases: [("e1", "w"), ("", "frontend"), ("", "web")]
                .map(|(end, alias)| (end.to_owned(), alias.to_owned()))
                .into(),
            labels: [(COMPOSE_SERVICE, "frontend"), (SWARM_SERVICE, "web")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
        };
        assert_eq!(web.names, named);
        let halted = docker.inspect("halted").await.unwrap();
        assert_eq!(
            (halted.pid, halted.names.hostname.as_deref()),
            (None, Some("www"))
        );
        assert_eq!(docker.running().await.unwrap(), [id]);
    }

    #[tokio::test]
    async fn a_missing_container_is_said_by_its_name() {
        let (_dir, socket) = daemon();
        let docker = Docker::open_at(&socket).await.unwrap();
        let error = docker.inspect("wbe").await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "no container is called wbe: see `docker ps`"
        );
    }

    #[tokio::test]
    async fn without_docker_the_other_forms_are_named() {
        let error = Docker::open_at(Path::new("/nonexistent/docker.sock")).await;
        let error = error.unwrap_err().to_string();
        assert!(error.starts_with("dockerd is not running"), "{error}");
        assert!(error.contains("pid:N or netns:NAME"), "{error}");
    }

    #[test]
    fn only_local_daemons_will_do() {
        assert_eq!(socket(None).unwrap(), Path::new(DEFAULT_SOCKET));
        assert_eq!(
            socket(Some("unix:///x/d.sock")).unwrap(),
            Path::new("/x/d.sock")
        );
        assert!(matches!(
            socket(Some("tcp://h:2375")),
            Err(DockerError::Remote(_))
        ));
    }
}
