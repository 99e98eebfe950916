//! A Docker API client, to find a container's process and names.
//!
//! Only a local unix socket is supported, since namespaces on another host are inaccessible. Nothing here may run
//! inside a call from Docker to a plugin: it would deadlock.

mod call;
mod daemon;
pub(crate) mod model;
mod names;
pub(crate) mod swarm;

use std::ffi::OsStr;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper::{Method, StatusCode};
use serde_json::json;
use thiserror::Error;
use weft_api::project::{Claim, project_of};
use weft_api::service::{HEALTH_LABEL, NAME_LABEL, PAUSED_LABEL};
use weft_api::types::is_engine_id;
use weft_api::{Cidr, ContainerId, ContainerIdError};
use weft_wire::MacAddr;

use self::model::{Network, Plugin};
use call::{Call, escape};
use model::{ContainerDetails, ContainerSummary, EndpointSettings, EventMessage};

pub(crate) use daemon::{Body, full};
pub use daemon::{Daemon, DaemonError};
pub use names::DockerNames;
pub(crate) use names::{NameSources, aliases_at, is_made_up, project_service};

/// The id prefix for interfaces on Docker's networks, and for their names.
pub const ENDPOINT_PREFIX: &str = weft_api::types::ENDPOINT_PREFIX;

/// Returns a plugin's name as Docker lists its driver: with the tag `latest`, unless it has a tag.
pub fn with_tag(plugin: &str) -> String {
    // A colon before the last slash belongs to the port of a registry.
    let last_part = plugin.rsplit('/').next().unwrap_or(plugin);
    if last_part.contains(':') { plugin.to_owned() } else { format!("{plugin}:latest") }
}

/// Who holds the names of an endpoint.
pub(crate) fn names_holder(endpoint: &str) -> Option<ContainerId> {
    let short = endpoint.get(..12).unwrap_or(endpoint);
    ContainerId::new(format!("{ENDPOINT_PREFIX}{short}")).ok()
}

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
    /// The number of the signal that its image or its user has chosen to stop it, if any.
    pub stop_signal: Option<i32>,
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
    /// Whether it is paused.
    pub paused: bool,
    /// What its health check says, if it has one, in Docker's words.
    pub health: Option<String>,
    /// The service of a Compose project that it answers for.
    pub service: Option<Claim>,
    /// The service of weft's that its labels declare.
    pub declares: Option<String>,
    /// Where it is on Docker's networks.
    pub endpoints: Vec<Endpoint>,
    /// Whether one of them is user-defined, so that Docker's resolver knows its names.
    pub has_resolver: bool,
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
    /// A container was sent the signal of this number.
    Signalled(ContainerId, i32),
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
    #[error("DOCKER_HOST={0} is not a unix socket (unix:///PATH): containers can be attached on their own host only")]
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
    #[error("the plugin {plugin} is in use: remove its networks first, with `docker network rm {networks}`")]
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
        let docker = Self { daemon: socket.into() };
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
        container(name, found.ok_or_else(|| DockerError::NoContainer(name.to_owned()))?)
    }

    /// Ids of all running containers.
    pub async fn running(&self) -> Result<Vec<ContainerId>, DockerError> {
        let all: Vec<ContainerSummary> = self.get("/containers/json").read().await?;
        all.into_iter().filter_map(|summary| summary.id).map(|id| Ok(ContainerId::new(id)?)).collect()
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
            if let Some(event) = relevant_event(message) {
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

    /// All networks of this name: Docker allows several.
    pub(crate) async fn networks_called(&self, name: &str) -> Result<Vec<Network>, DockerError> {
        self.networks_with(|network| network.name == name).await
    }

    /// All networks of some drivers.
    pub(crate) async fn networks(&self, driver: impl Fn(&str) -> bool) -> Result<Vec<Network>, DockerError> {
        self.networks_with(|network| driver(&network.driver)).await
    }

    async fn networks_with(&self, wanted: impl Fn(&Network) -> bool) -> Result<Vec<Network>, DockerError> {
        let mut networks: Vec<Network> = self.get("/networks").read().await?;
        networks.retain(wanted);
        Ok(networks)
    }

    /// The driver of the network called so; none if there is no such network.
    pub async fn driver_of_network(&self, name: &str) -> Result<Option<String>, DockerError> {
        let path = format!("/networks/{}", escape(name));
        let found = self.get(&path).find::<Network>().await?;
        Ok(found.map(|found| found.driver))
    }

    /// The interfaces of all running containers, as far as they have a MAC.
    pub(crate) async fn running_endpoints(&self) -> Result<Vec<RunningEndpoint>, DockerError> {
        let cidr = |addr: &str, prefix: i64| Cidr::new(addr.parse().ok()?, prefix.try_into().ok()?).ok();
        let mut found = Vec::new();
        for id in self.running().await? {
            // It may have ended meanwhile.
            let Some(details) = self.details(id.as_str()).find::<ContainerDetails>().await? else {
                continue;
            };
            for end in details.network_settings.networks.into_values() {
                let addresses = [cidr(&end.ipv4, end.ipv4_prefix), cidr(&end.ipv6, end.ipv6_prefix)];
                if let Ok(mac) = end.mac.parse() {
                    found.push(RunningEndpoint {
                        id: end.endpoint_id,
                        container: details.name.trim_start_matches('/').to_owned(),
                        sandbox: details.network_settings.sandbox_key.clone(),
                        mac,
                        addresses: addresses.into_iter().flatten().collect(),
                    });
                }
            }
        }
        Ok(found)
    }

    /// The names of all containers on networks of some drivers, whether they run or not, and what each network is called.
    ///
    /// # Errors
    /// The daemon does not answer.
    pub async fn containers_on(
        &self,
        driver: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, Vec<String>)>, DockerError> {
        let mut found = Vec::new();
        for network in self.networks(driver).await? {
            let listed = self.list("network", &network.id).await?;
            let mut names: Vec<_> = listed
                .iter()
                .filter_map(|listed| listed.names.first())
                .map(|name| name.trim_start_matches('/').to_owned())
                .collect();
            names.sort();
            if !names.is_empty() {
                found.push((network.name, names));
            }
        }
        Ok(found)
    }

    /// Whether a container is on this network, or will be when it starts.
    pub async fn is_network_used(&self, id: &str) -> Result<bool, DockerError> {
        Ok(!self.list("network", id).await?.is_empty())
    }

    /// Removes a network that no container is on.
    ///
    /// # Errors
    /// The daemon does not answer, or a container is on it.
    pub async fn remove_network(&self, name: &str) -> Result<(), DockerError> {
        let path = format!("/networks/{}", escape(name));
        Ok(self.delete(&path).run().await?)
    }

    /// Makes a network with one subnet, whose addresses the same driver gives out; its id.
    ///
    /// # Errors
    /// The daemon does not answer, or its driver refuses.
    pub(crate) async fn create_network(&self, name: &str, driver: &str, subnet: Cidr) -> Result<String, DockerError> {
        let ipam = json!({ "Driver": driver, "Config": [{ "Subnet": subnet.to_string() }] });
        let network = json!({ "Name": name, "Driver": driver, "IPAM": ipam });
        let made: Network = self.post("/networks/create").json(&network).read().await?;
        Ok(made.id)
    }

    /// Takes a container off a network, whether it runs or not.
    async fn disconnect(&self, network: &str, container: &str) -> Result<(), DockerError> {
        let leave = json!({ "Container": container, "Force": true });
        let path = format!("/networks/{}/disconnect", escape(network));
        Ok(self.post(&path).json(&leave).run().await?)
    }

    /// Takes all containers off this host's own networks of some drivers, and removes those. A swarm's networks stay.
    pub async fn remove_networks(&self, driver: impl Fn(&str) -> bool) -> Result<(), DockerError> {
        for network in self.networks_with(|it| driver(&it.driver) && it.scope != "swarm").await? {
            for container in self.list("network", &network.id).await?.into_iter().filter_map(|it| it.id) {
                self.disconnect(&network.name, &container).await?;
            }
            self.remove_network(&network.id).await?;
        }
        Ok(())
    }

    /// Moves stopped containers from a deleted network of this name to the new one, and returns their names. Docker
    /// refers to networks by id, so they would otherwise fail to start.
    pub async fn reconnect(&self, name: &str, id: &str) -> Result<Vec<String>, DockerError> {
        let mut moved = Vec::new();
        for summary in self.list("network", name).await? {
            let stopped = matches!(summary.state.as_str(), "exited" | "created");
            let Some(container) = summary.id.filter(|_| stopped) else {
                continue;
            };
            let mut details: ContainerDetails = self.details(&container).read().await?;
            let end = details.network_settings.networks.remove(name);
            let Some(mut end) = end.filter(|end| !["", id].contains(&end.network_id.as_str())) else {
                continue;
            };
            self.disconnect(name, &container).await?;
            end.aliases.retain(|alias| !is_made_up(alias, &container));
            let settings = json!({
                "Aliases": end.aliases,
                "IPAMConfig": end.ipam_config,
                "Links": end.links,
                "DriverOpts": end.driver_opts,
                "GwPriority": end.gateway_priority,
                "MacAddress": end.mac,
            });
            let join = json!({ "Container": container, "EndpointConfig": settings });
            let path = format!("/networks/{}/connect", escape(id));
            self.post(&path).json(&join).run().await?;
            moved.push(details.name.trim_start_matches('/').to_owned());
        }
        Ok(moved)
    }

    /// Whether Docker runs its plugin of this name; none if it has none.
    pub async fn plugin_is_enabled(&self, name: &str) -> Result<Option<bool>, DockerError> {
        let path = format!("/plugins/{}/json", escape(name));
        let found = self.get(&path).find::<Plugin>().await?;
        Ok(found.map(|found| found.enabled))
    }

    /// Makes a plugin of an archive with its `config.json` and its `rootfs`.
    pub async fn create_plugin(&self, name: &str, archive: Vec<u8>) -> Result<(), DockerError> {
        let create = self.post(&format!("/plugins/create?name={}", escape(name)));
        Ok(create.tar(archive).timeout(CREATE_TIMEOUT).run().await?)
    }

    /// Enables a plugin.
    ///
    /// # Errors
    /// The daemon does not answer, or the plugin does not come up.
    pub async fn enable_plugin(&self, name: &str) -> Result<(), DockerError> {
        // Docker refuses the call without a timeout.
        let path = format!("/plugins/{}/enable?timeout={PLUGIN_START_SECONDS}", escape(name));
        Ok(self.post(&path).run().await?)
    }

    /// Disables a plugin.
    ///
    /// # Errors
    /// The daemon does not answer, or networks use the plugin.
    pub async fn disable_plugin(&self, name: &str) -> Result<(), DockerError> {
        let path = format!("/plugins/{}/disable", escape(name));
        match self.post(&path).run().await {
            Err(error) if error.status() == Some(StatusCode::CONFLICT) => {
                let tagged = with_tag(name);
                let networks = self.networks(|driver| driver == name || driver == tagged);
                let networks: Vec<_> = networks.await?.into_iter().map(|n| n.name).collect();
                if networks.is_empty() {
                    return Err(error.into());
                }
                let (plugin, networks) = (name.to_owned(), networks.join(" "));
                Err(DockerError::PluginInUse { plugin, networks })
            }
            done => Ok(done?),
        }
    }

    /// Removes a disabled plugin.
    pub async fn remove_plugin(&self, name: &str) -> Result<(), DockerError> {
        let path = format!("/plugins/{}", escape(name));
        Ok(self.delete(&path).run().await?)
    }

    /// Ids and names of containers that should restart but that Docker failed to start because of weft. `network` names
    /// Docker's weft network. Containers that never ran or were stopped have no such error.
    ///
    /// Docker tries only once, whatever the restart policy: the policy applies only after a successful start.
    pub async fn given_up(&self, network: &str) -> Result<Vec<(String, String)>, DockerError> {
        let mut found = Vec::new();
        for summary in self.list("status", "exited").await? {
            // A container that Docker failed to start never has exit code 0.
            let well = summary.status.contains("(0)");
            let Some(id) = summary.id.filter(|_| !well) else {
                continue;
            };
            let details = self.details(&id).find().await?;
            if let Some(details) = details.filter(|found| is_given_up(found, network)) {
                found.push((id, details.name.trim_start_matches('/').to_owned()));
            }
        }
        Ok(found)
    }

    /// Starts a container.
    ///
    /// # Errors
    /// The daemon does not answer, or cannot start it.
    pub async fn start(&self, name: &str) -> Result<(), DockerError> {
        let path = format!("/containers/{}/start", escape(name));
        Ok(self.post(&path).run().await?)
    }

    /// # Errors
    /// The daemon does not answer, or there is no such container.
    pub(crate) async fn hosts_file(&self, name: &str) -> Result<HostsFile, DockerError> {
        let found: ContainerDetails = self.details(name).read().await?;
        if found.hosts_path.is_empty() {
            return Err(DockerError::Incomplete { name: name.to_owned(), field: "path of /etc/hosts" });
        }
        let (id, path) = (found.id, PathBuf::from(found.hosts_path));
        let is_its = !id.is_empty() && path.ancestors().skip(1).any(|dir| dir.ends_with(&id));
        Ok(HostsFile {
            is_own: is_its || is_of_a_container(&path),
            path,
            hostname: found.config.hostname,
            domain: found.config.domain,
        })
    }

    /// Where a container's `resolv.conf` is on the host, and the servers that it was given with `--dns`.
    pub(crate) async fn dns_settings(&self, name: &str) -> Result<(PathBuf, Vec<String>), DockerError> {
        let found: ContainerDetails = self.details(name).read().await?;
        Ok((found.resolv_conf_path, found.host_config.dns))
    }

    /// The container called so; none if there is none.
    pub async fn service(&self, name: &str) -> Result<Option<Service>, DockerError> {
        let found = self.details(name).find::<ContainerDetails>().await?;
        Ok(found.map(|found| {
            let state = found.state.unwrap_or_default();
            let mounts = found.mounts.into_iter();
            Service {
                running: state.running,
                pid: u32::try_from(state.pid).ok().filter(|pid| *pid > 0),
                has_run_before: !state.finished_at.is_empty() && !state.finished_at.starts_with(NEVER),
                restart: found.host_config.restart_policy.name,
                network_mode: found.host_config.network_mode,
                variables: found.config.env,
                program: found.program,
                arguments: found.args,
                mounts: mounts.map(|it| (it.destination, it.source)).collect(),
            }
        }))
    }

    /// Sets a container's restart policy, in the form of [`Service::restart`].
    ///
    /// # Errors
    /// The daemon does not answer, or there is no such container.
    pub async fn set_restart(&self, name: &str, restart: &str) -> Result<(), DockerError> {
        // Docker 20.10 gives a container without a policy an empty one.
        let is_known = restart.is_empty() || RESTARTING.contains(&restart);
        let policy = if is_known { restart } else { "no" };
        let change = json!({ "RestartPolicy": { "Name": policy } });
        let path = format!("/containers/{}/update", escape(name));
        Ok(self.post(&path).json(&change).run().await?)
    }

    /// Stops a container, and kills it after `seconds`.
    ///
    /// # Errors
    /// The daemon does not answer, or there is no such container.
    pub async fn stop(&self, name: &str, seconds: i32) -> Result<(), DockerError> {
        let path = format!("/containers/{}/stop?t={seconds}", escape(name));
        Ok(self.post(&path).run().await?)
    }
}

/// Translates a Docker event, if it is relevant.
fn relevant_event(mut event: EventMessage) -> Option<Event> {
    let container = || ContainerId::new(event.actor.id).ok();
    match (event.kind.as_str(), event.action.as_str()) {
        ("network", "create" | "destroy") => Some(Event::Network),
        // Its project has its name from now on.
        ("container", "create") => project_of(&event.actor.attributes).map(|_| Event::Changed),
        ("", _) | (_, "") => None,
        ("container", "start") => container().map(Event::Began),
        ("container", "kill") => {
            let signal = event.actor.attributes.get("signal")?.parse().ok()?;
            container().map(|id| Event::Signalled(id, signal))
        }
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
        Endpoint { id: end.endpoint_id, addresses: addresses.filter_map(|addr| addr.parse().ok()).collect() }
    };
    let networks = summary.network_settings.networks;
    let has_resolver = networks.keys().any(|name| !matches!(name.as_str(), "bridge" | "host" | "none"));
    let mut endpoints: Vec<_> = networks.into_values().map(endpoint).collect();
    endpoints.sort();
    Some(Ok(ListedContainer {
        id,
        name: summary.names.into_iter().next().unwrap_or_default(),
        running: matches!(summary.state.as_str(), "running" | "paused"),
        paused: summary.state == "paused",
        health: health(&summary.status),
        service: project_service(&summary.labels),
        declares: summary.labels.get(NAME_LABEL).cloned(),
        endpoints,
        has_resolver,
    }))
}

/// What Docker writes behind the time for which a container has been up, such as `Up 5 minutes (healthy)`.
fn health(status: &str) -> Option<String> {
    let (_, end) = status.split_once(" (")?;
    let health = end.trim_end_matches(')');
    health.contains("health").then(|| health.to_owned())
}

pub(crate) fn container(name: &str, found: ContainerDetails) -> Result<DockerContainer, DockerError> {
    let missing = |field| DockerError::Incomplete { name: name.to_owned(), field };
    if found.id.is_empty() {
        return Err(missing("id"));
    }
    let state = found.state.ok_or_else(|| missing("state"))?;
    let pid = u32::try_from(state.pid).ok();
    let mut labels = found.config.labels;
    if !matches!(state.health.status.as_str(), "" | "none") {
        labels.insert(HEALTH_LABEL.to_owned(), state.health.status);
    }
    labels.remove(PAUSED_LABEL);
    if state.paused {
        labels.insert(PAUSED_LABEL.to_owned(), true.to_string());
    }
    let ends = found.network_settings.networks.into_values();
    let aliases = ends.flat_map(|end| aliases_at(end.endpoint_id, end.aliases));
    let sources = NameSources {
        id: &found.id,
        name: &found.name,
        hostname: found.config.hostname,
        domain: found.config.domain,
        aliases: aliases.collect(),
        labels,
    };
    Ok(DockerContainer {
        names: sources.names(),
        id: ContainerId::new(found.id)?,
        stop_signal: weft_linux::system::process::signal_number(&found.config.stop_signal),
        pid: pid.filter(|pid| state.running && *pid > 0),
    })
}

/// The container events that may affect names and services.
const EVENTS: &[&str] = &[
    "create",
    "start",
    "kill",
    "die",
    "destroy",
    "rename",
    "pause",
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

/// A running container's interface to one of Docker's networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RunningEndpoint {
    /// Docker's id for it.
    pub(crate) id: String,
    /// The container's name.
    pub(crate) container: String,
    /// The path of its network namespace.
    pub(crate) sandbox: String,
    pub(crate) mac: MacAddr,
    pub(crate) addresses: Vec<Cidr>,
}

/// How long Docker may take to unpack and compress tens of megabytes, on a small host with other work.
const CREATE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a plugin may take until it answers Docker.
const PLUGIN_START_SECONDS: i32 = 20;
/// Substrings of Docker's error that show weft prevented a start: our error prefix, and Docker's messages for a missing
/// or unresponsive plugin.
const OUR_WORDS: [&str; 3] = ["weft: ", "plugin \"weft\" not found", "plugins%2Fweft.sock"];
/// What stands before our errors if Docker puts its own words there.
const BEFORE_OURS: &str = ": ";
/// The prefix of the zero timestamp.
const NEVER: &str = "0001-01-01";
/// The restart policies by which Docker starts a container again.
const RESTARTING: [&str; 3] = ["always", "unless-stopped", "on-failure"];

impl DockerError {
    /// Whether Docker itself refused, and will again, as opposed to weft's plugin, which may be waiting for the router.
    pub(crate) fn is_refusal(&self) -> bool {
        let Self::Api(DaemonError::Refused { message, .. }) = self else {
            return false;
        };
        let [begin, ..] = OUR_WORDS;
        let is_ours = |at: usize| at == 0 || message[..at].ends_with(BEFORE_OURS);
        let by_plugin = message.match_indices(begin).any(|(at, _)| is_ours(at));
        let without_plugin = OUR_WORDS[1..].iter().any(|words| message.contains(words));
        !by_plugin && !without_plugin
    }
}

/// See [`Docker::given_up`].
fn is_given_up(found: &ContainerDetails, network: &str) -> bool {
    let Some(state) = &found.state else {
        return false;
    };
    let error = &state.error;
    let on_ours = found.network_settings.networks.contains_key(network);
    let network_was_gone = error.starts_with("network ") && error.ends_with(" not found");
    let because_of_us = (on_ours && network_was_gone) || OUR_WORDS.iter().any(|ours| error.contains(ours));
    let ran = !state.started_at.is_empty() && !state.started_at.starts_with(NEVER);
    let again = RESTARTING.contains(&found.host_config.restart_policy.name.as_str());
    because_of_us && ran && again
}

/// What such a container was started with.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Service {
    /// Whether it runs.
    pub running: bool,
    /// Its first process, if it has one.
    pub pid: Option<u32>,
    /// Whether it has ended at least once.
    pub has_run_before: bool,
    /// Its network, as `docker run --network` says it.
    pub network_mode: String,
    /// When Docker starts it by itself, as `docker run --restart` says it.
    pub restart: String,
    /// Its variables, as NAME=VALUE.
    pub variables: Vec<String>,
    /// The program of its first process.
    pub program: String,
    /// What that was called with.
    pub arguments: Vec<String>,
    /// Its mounts: each path in it, and the host's path behind that.
    pub mounts: Vec<(PathBuf, PathBuf)>,
}

impl Service {
    /// Returns the name or id of the container whose network namespace this one shares, if it shares one.
    pub fn namespace_owner(&self) -> Option<&str> {
        self.network_mode.strip_prefix("container:")
    }

    /// The value of a variable, unless that is empty.
    pub fn variable(&self, name: &str) -> Option<&str> {
        let mut pairs = self.variables.iter().filter_map(|pair| pair.split_once('='));
        pairs.find(|(known, _)| *known == name).map(|(_, value)| value).filter(|value| !value.is_empty())
    }
}

/// A container's `/etc/hosts`, and what the container is called there.
#[derive(Debug)]
pub(crate) struct HostsFile {
    pub(crate) path: PathBuf,
    /// Whether the engine made it, for this container or for the one whose network it shares. Else somebody mounted it there,
    /// and it may be the host's own.
    pub(crate) is_own: bool,
    pub(crate) hostname: String,
    pub(crate) domain: String,
}

/// Whether this is where Docker keeps the `/etc/hosts` of a container, whichever: `.../containers/ID/hosts`.
fn is_of_a_container(path: &Path) -> bool {
    let folder = path.parent().filter(|_| path.ends_with("hosts"));
    let id = folder.and_then(Path::file_name).and_then(OsStr::to_str);
    let all = folder.and_then(Path::parent);
    id.is_some_and(is_engine_id) && all.is_some_and(|all| all.ends_with("containers"))
}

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
            .route("/containers/json", get(|| async { Json(json!([{ "Id": ID }])) }));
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
        assert_eq!((halted.pid, halted.names.hostname.as_deref()), (None, Some("www")));
        assert_eq!(docker.running().await.unwrap(), [id]);
    }

    #[tokio::test]
    async fn a_missing_container_is_said_by_its_name() {
        let (_dir, socket) = daemon();
        let docker = Docker::open_at(&socket).await.unwrap();
        let error = docker.inspect("wbe").await.unwrap_err();
        assert_eq!(error.to_string(), "no container is called wbe: see `docker ps`");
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
        assert_eq!(socket(Some("unix:///x/d.sock")).unwrap(), Path::new("/x/d.sock"));
        assert!(matches!(socket(Some("tcp://h:2375")), Err(DockerError::Remote(_))));
    }

    #[test]
    fn a_variable_is_found_unless_it_is_empty() {
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        let service =
            Service { variables: texts(&["PATH=/bin", "WEAVE_PASSWORD=a=b", "EMPTY="]), ..Service::default() };
        assert_eq!(service.variable("WEAVE_PASSWORD"), Some("a=b"));
        assert_eq!(service.variable("EMPTY"), None);
    }
}
