//! A Docker API client, to find a container's process and names.
//!
//! Only a local unix socket is supported, since namespaces on another host are inaccessible. Nothing here may run
//! inside a call from Docker to a plugin: it would deadlock.

mod call;
pub mod compose;
mod daemon;
mod discovery;
pub mod model;
mod names;
mod process;
pub mod storage;
pub(crate) mod swarm;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper::{Method, StatusCode};
use serde_json::json;
use thiserror::Error;
use weft_api::compose::Purpose;
use weft_api::docker_ports::PortRange;
use weft_api::project::{Claim, in_project, project_of, project_of_network};
use weft_api::service::{HEALTH_LABEL, NAME_LABEL, PAUSED_LABEL, Protocol};
use weft_api::types::is_engine_id;
use weft_api::{Cidr, ContainerId, ContainerIdError};
use weft_wire::MacAddr;

use self::compose::Replica;
use self::model::{Network, Plugin};
use self::names::parse_link;
use call::{Call, escape};
use model::{ContainerDetails, ContainerSummary, EventMessage};

pub use daemon::{Body, full};
pub use daemon::{Daemon, DaemonError};
pub use names::DockerNames;
pub use names::{NameSources, aliases_at, is_generated_name, project_service};

/// The id prefix for interfaces on Docker's networks, and for their names.
pub const ENDPOINT_PREFIX: &str = weft_api::types::ENDPOINT_PREFIX;

/// Returns a plugin's name as Docker lists its driver: with the tag `latest`, unless it has a tag.
pub fn with_tag(plugin: &str) -> String {
    // A colon before the last slash belongs to the port of a registry.
    let last_part = plugin.rsplit('/').next().unwrap_or(plugin);
    if last_part.contains(':') { plugin.to_owned() } else { format!("{plugin}:latest") }
}

/// Returns the id under which the router records the DNS names of a Docker endpoint.
pub fn endpoint_names_id(endpoint: &str) -> Option<ContainerId> {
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
    /// The container's full id.
    pub id: ContainerId,
    /// The container's names and labels.
    pub names: DockerNames,
    /// The PID of the container's first process, while it runs.
    pub pid: Option<u32>,
    /// The number of the stop signal that the container's image or user has chosen, if any.
    pub stop_signal: Option<i32>,
    /// The container's settings for Docker's resolver.
    pub resolution: Resolution,
}

impl DockerContainer {
    /// Returns the names by which Docker resolves the container on the network of one endpoint.
    pub fn names_at(&self, endpoint: &str) -> DockerNames {
        let mut names = DockerNames { service: None, ..self.names.clone() };
        names.aliases.retain(|(id, _)| id.is_empty() || id == endpoint);
        names.aliases.extend(self.resolution.hostname.clone().map(|hostname| (String::new(), hostname)));
        names
    }
}

/// The settings of a container that Docker's resolver heeds, beside its names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resolution {
    /// The path of the container's network namespace.
    pub sandbox: String,
    /// The host name, if it was given a domain too. Docker resolves it without the domain.
    pub hostname: Option<String>,
    /// The name of each linked container, by the link's alias; both in lower case.
    pub links: BTreeMap<String, String>,
    /// True if the container was given name servers with `--dns`.
    pub has_own_servers: bool,
}

/// A container in Docker's list.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedContainer {
    /// The container's full id.
    pub id: ContainerId,
    /// The container's name, which may change.
    pub name: String,
    /// True if the container is running or paused.
    pub running: bool,
    /// True if the container is paused.
    pub paused: bool,
    /// The result of the container's health check in Docker's words, if it has one.
    pub health: Option<String>,
    /// The Compose or stack service that the container belongs to.
    pub service: Option<Claim>,
    /// The container's part in a Compose project.
    pub replica: Option<Replica>,
    /// What discovery shows of the container.
    pub description: weft_api::discovery::DiscoveryContainer,
    /// True if the container mounts the discovery socket.
    pub uses_discovery: bool,
    /// The weft service that the container's labels declare.
    pub declared_service: Option<String>,
    /// The container's interfaces on Docker's networks.
    pub endpoints: Vec<Endpoint>,
    /// True if the container is on a user-defined network, so that Docker's resolver knows its names.
    pub has_resolver: bool,
    /// The id or name of the container whose network namespace this one shares.
    pub namespace_owner: Option<String>,
    /// The TCP and UDP ports that Docker publishes for the container, one by one.
    pub ports: BTreeSet<PortRange>,
}

impl ListedContainer {
    /// Returns the container's name without the slash in front.
    pub fn short_name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    /// Returns whether this container shares the network namespace of `owner`.
    pub fn is_behind(&self, owner: &Self) -> bool {
        let named = self.namespace_owner.as_deref();
        named.is_some_and(|named| named == owner.id.as_str() || named == owner.short_name())
    }
}

/// Reads a published port in Docker's list; `None` if it is only exposed.
fn published_port(port: &model::Port) -> Option<PortRange> {
    let protocol = [Protocol::Tcp, Protocol::Udp].into_iter().find(|known| known.label() == port.protocol)?;
    let at = SocketAddr::new(port.host_address.parse().ok()?, port.host_port);
    Some(PortRange::single(protocol, at, port.container_port))
}

/// A container's interface to one of Docker's networks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    /// Docker's id of the endpoint.
    pub id: String,
    /// The name of the network.
    pub network: String,
    /// The priority of the network for the default route and for names.
    pub priority: i64,
    /// The endpoint's MAC, while its container runs.
    pub mac: Option<MacAddr>,
    /// The endpoint's IPv4 and IPv6 addresses.
    pub addresses: Vec<IpAddr>,
    /// The addresses that the container asks for by number.
    pub fixed: Vec<IpAddr>,
}

/// An event from Docker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A container started.
    Started(ContainerId),
    /// A container was sent the signal of this number.
    Signalled(ContainerId, i32),
    /// A container stopped or was removed.
    Stopped(ContainerId),
    /// A container was renamed; this is its old name.
    Renamed(ContainerId, String),
    /// A container was created in a Compose project.
    Created,
    /// A container changed networks, or resumed.
    Changed,
    /// A volume was removed.
    VolumeRemoved,
    /// A network was created or removed.
    Network,
}

/// An error from a query to Docker.
#[derive(Debug, Error)]
pub enum DockerError {
    /// dockerd's socket does not exist.
    #[error("dockerd is not running, or not installed ({} does not exist): start it, or name the container as pid:N or netns:NAME", socket.display())]
    Absent {
        /// The path at which the socket was expected.
        socket: PathBuf,
    },
    /// dockerd is stopped, and systemd would start it for a caller.
    #[error("dockerd is stopped, and weft does not start it: run `systemctl start docker`")]
    Stopped,
    /// `DOCKER_HOST` names something other than a local Unix socket.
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
        /// The name of the missing field.
        field: &'static str,
    },
    /// A plugin cannot be disabled because networks use it.
    #[error("the plugin {plugin} is in use: remove its networks first, with `docker network rm {networks}`")]
    PluginInUse {
        /// The plugin's name.
        plugin: String,
        /// The networks that use it, separated by spaces.
        networks: String,
    },
    /// Docker's id is not a valid container id.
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
    /// The daemon is absent or remote, or does not answer.
    pub async fn open() -> Result<Self, DockerError> {
        Self::open_at(&Self::socket()?).await
    }

    /// Returns the socket of [`Docker::open`].
    ///
    /// # Errors
    /// The daemon is remote.
    pub fn socket() -> Result<PathBuf, DockerError> {
        socket(std::env::var("DOCKER_HOST").ok().as_deref())
    }

    /// Returns whether the socket of [`Docker::open`] exists.
    pub fn has_socket() -> bool {
        Self::socket().is_ok_and(|socket| socket.exists())
    }

    /// Opens the daemon on this socket.
    ///
    /// # Errors
    /// The daemon is absent or does not answer.
    pub async fn open_at(socket: &Path) -> Result<Self, DockerError> {
        if !socket.exists() {
            let socket = socket.to_owned();
            return Err(DockerError::Absent { socket });
        }
        if process::would_start_dockerd(socket) {
            return Err(DockerError::Stopped);
        }
        let docker = Self { daemon: socket.into() };
        // The socket may exist without a daemon listening on it.
        docker.get("/version").run().await?;
        Ok(docker)
    }

    /// Returns the id of the daemon's process, if that is visible.
    pub fn process(&self) -> Option<u32> {
        process::dockerd_at(&self.daemon.0)
    }

    /// Returns whether the daemon accepts new calls; while shutting down it only finishes existing ones.
    pub async fn is_open(&self) -> bool {
        // Docker answers this whatever it is doing.
        let ping = self.get("/_ping").timeout(DOCKER_PING_TIMEOUT);
        !matches!(ping.run().await, Err(DaemonError::Failed(_)))
    }

    /// Returns whether the daemon answers in time, as one does not that is frozen.
    pub async fn answers(&self) -> bool {
        self.get("/_ping").timeout(DOCKER_SILENCE_TIMEOUT).run().await.is_ok()
    }

    /// Returns the daemon's id and the name of its host. Machines from one disk image may share either.
    pub async fn identity(&self) -> Result<String, DockerError> {
        let info = self.daemon.info().await?;
        Ok(format!("{} {}", info.id, info.name))
    }

    /// Looks a container up by name or id; it need not run.
    ///
    /// # Errors
    /// There is no such container, or the daemon's answer is of no use.
    pub async fn inspect(&self, name: &str) -> Result<DockerContainer, DockerError> {
        let found = self.details(name).find().await?;
        container(name, found.ok_or_else(|| DockerError::NoContainer(name.to_owned()))?)
    }

    /// Returns the ids of all running containers.
    pub async fn running(&self) -> Result<Vec<ContainerId>, DockerError> {
        let all: Vec<ContainerSummary> = self.get("/containers/json").read().await?;
        all.into_iter().filter_map(|summary| summary.id).map(|id| Ok(ContainerId::new(id)?)).collect()
    }

    /// Lists all containers, running or not.
    pub async fn containers(&self) -> Result<Vec<ListedContainer>, DockerError> {
        let all: Vec<ContainerSummary> = self.get("/containers/json?all=true").read().await?;
        all.into_iter().filter_map(listed_container).collect()
    }

    /// Calls `on_event` for each [`Event`] that Docker reports. Returns when the daemon closes the event stream.
    pub async fn listen(&self, on_event: impl Fn(Event)) -> Result<(), DockerError> {
        let filters = json!({ "type": ["container", "network", "volume"], "event": EVENTS });
        let events = self.get(&format!("/events?filters={}", escape(&filters.to_string())));
        events
            .stream_lines(move |message| {
                if let Some(event) = relevant_event(message) {
                    on_event(event);
                }
            })
            .await?;
        Ok(())
    }

    /// Lists all containers, running or not, that match one filter of Docker's API.
    async fn list(&self, filter: &str, value: &str) -> Result<Vec<ContainerSummary>, DockerError> {
        let filters = escape(&json!({ filter: [value] }).to_string());
        let path = format!("/containers/json?all=true&filters={filters}");
        Ok(self.get(&path).read().await?)
    }

    /// Prepares the call that returns a container's [`ContainerDetails`].
    fn details(&self, container: &str) -> Call<'_> {
        self.get(&format!("/containers/{}/json", escape(container)))
    }

    fn get(&self, target: &str) -> Call<'_> {
        self.daemon.call(Method::GET, target).timeout(DOCKER_CALL_TIMEOUT)
    }

    fn post(&self, target: &str) -> Call<'_> {
        self.daemon.call(Method::POST, target).timeout(DOCKER_CALL_TIMEOUT)
    }

    fn delete(&self, target: &str) -> Call<'_> {
        self.daemon.call(Method::DELETE, target).timeout(DOCKER_CALL_TIMEOUT)
    }

    /// Returns all networks with this name: Docker allows several.
    pub async fn networks_named(&self, name: &str) -> Result<Vec<Network>, DockerError> {
        self.networks_with(|network| network.name == name).await
    }

    /// Returns all networks whose driver matches the predicate.
    pub async fn networks(&self, driver: impl Fn(&str) -> bool) -> Result<Vec<Network>, DockerError> {
        self.networks_with(|network| driver(&network.driver)).await
    }

    /// Returns the network with this name or id, and its containers.
    pub async fn network(&self, name: &str) -> Result<Network, DockerError> {
        Ok(self.get(&format!("/networks/{}", escape(name))).read().await?)
    }

    /// Returns all networks that match the predicate.
    pub async fn networks_with(&self, wanted: impl Fn(&Network) -> bool) -> Result<Vec<Network>, DockerError> {
        let mut networks: Vec<Network> = self.get("/networks").read().await?;
        networks.retain(wanted);
        Ok(networks)
    }

    /// Returns the subnets of the networks with this name.
    pub async fn subnets_of_network(&self, name: &str) -> Result<Vec<Cidr>, DockerError> {
        Ok(self.networks_named(name).await?.iter().flat_map(Network::subnets).collect())
    }

    /// Returns the driver that carries the network with this name; `None` if there is no such network.
    pub async fn driver_of_network(&self, name: &str) -> Result<Option<String>, DockerError> {
        let path = format!("/networks/{}", escape(name));
        let found = self.get(&path).find::<Network>().await?;
        Ok(found.map(|found| found.carrier().to_owned()))
    }

    /// Returns those interfaces of all running containers that have a MAC address.
    pub async fn running_endpoints(&self) -> Result<Vec<RunningEndpoint>, DockerError> {
        let mut found = Vec::new();
        for id in self.running().await? {
            // The container may have been removed meanwhile.
            let Some(details) = self.details(id.as_str()).find::<ContainerDetails>().await? else {
                continue;
            };
            for end in details.network_settings.networks.into_values() {
                let addresses = [parse_cidr(&end.ipv4, end.ipv4_prefix), parse_cidr(&end.ipv6, end.ipv6_prefix)];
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

    /// Returns, for each network in use whose driver matches, its name and the names of its containers, running or not.
    ///
    /// # Errors
    /// The daemon does not answer.
    pub async fn containers_on(
        &self,
        driver: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, Vec<String>)>, DockerError> {
        let mut found = Vec::new();
        for network in self.networks_with(|network| driver(network.carrier())).await? {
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

    /// Returns whether any container is on this network, or will be when it starts.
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

    /// Creates a network with one subnet, with `driver` as its IPAM driver too, and returns its id.
    ///
    /// # Errors
    /// The daemon does not answer, or its driver refuses.
    pub async fn create_network(&self, name: &str, driver: &str, subnet: Cidr) -> Result<String, DockerError> {
        let ipam = json!({ "Driver": driver, "Config": [{ "Subnet": subnet.to_string() }] });
        let network = json!({ "Name": name, "Driver": driver, "IPAM": ipam });
        self.create_network_from(&network).await
    }

    /// Creates a network from its description in Docker's API, and returns its id.
    pub async fn create_network_from(&self, network: &serde_json::Value) -> Result<String, DockerError> {
        let created: Network = self.post("/networks/create").json(network).read().await?;
        Ok(created.id)
    }

    /// Disconnects a container, running or not, from a network.
    async fn disconnect(&self, network: &str, container: &str) -> Result<(), DockerError> {
        let leave = json!({ "Container": container, "Force": true });
        let path = format!("/networks/{}/disconnect", escape(network));
        Ok(self.post(&path).json(&leave).run().await?)
    }

    /// Disconnects all containers from the local networks whose driver matches, and removes those networks. A swarm's
    /// networks stay.
    pub async fn remove_networks(&self, driver: impl Fn(&str) -> bool) -> Result<(), DockerError> {
        for network in self.networks_with(|network| driver(network.carrier()) && network.scope != "swarm").await? {
            for container in self.list("network", &network.id).await?.into_iter().filter_map(|summary| summary.id) {
                self.disconnect(&network.name, &container).await?;
            }
            self.remove_network(&network.id).await?;
        }
        Ok(())
    }

    /// Removes the local networks whose driver matches and that no container needs. Returns the drivers of the others.
    pub async fn remove_unused_networks(&self, driver: impl Fn(&str) -> bool) -> Result<BTreeSet<String>, DockerError> {
        let mut needed = BTreeSet::new();
        for network in self.networks_with(|network| driver(network.carrier()) && network.scope != "swarm").await? {
            if self.is_network_used(&network.id).await? {
                needed.insert(network.carrier().to_owned());
            } else {
                self.remove_network(&network.id).await?;
            }
        }
        Ok(needed)
    }

    /// Returns the Compose projects that have a network whose driver matches.
    pub async fn projects_on(&self, driver: impl Fn(&str) -> bool) -> Result<BTreeSet<String>, DockerError> {
        let networks = self.networks_with(|network| driver(network.carrier())).await?;
        Ok(networks.iter().filter_map(|network| project_of_network(&network.labels)).collect())
    }

    /// Moves stopped containers from a deleted network of this name to the new one, and returns their names. Docker
    /// refers to networks by id, so they would otherwise fail to start.
    pub async fn reconnect(&self, name: &str, id: &str) -> Result<Vec<String>, DockerError> {
        let mut moved = Vec::new();
        for summary in self.list("network", name).await? {
            if !matches!(summary.state.as_str(), "exited" | "created") {
                continue;
            }
            let Some(container) = summary.id else {
                continue;
            };
            let mut details: ContainerDetails = self.details(&container).read().await?;
            let end = details.network_settings.networks.remove(name);
            let Some(mut end) = end.filter(|end| !["", id].contains(&end.network_id.as_str())) else {
                continue;
            };

            self.disconnect(name, &container).await?;
            end.aliases.retain(|alias| !is_generated_name(alias, &container));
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

    /// Returns whether the plugin with this name is enabled; `None` if it is not installed.
    pub async fn plugin_is_enabled(&self, name: &str) -> Result<Option<bool>, DockerError> {
        let path = format!("/plugins/{}/json", escape(name));
        let found = self.get(&path).find::<Plugin>().await?;
        Ok(found.map(|found| found.enabled))
    }

    /// Creates a plugin from a tar archive with its `config.json` and its `rootfs`.
    pub async fn create_plugin(&self, name: &str, archive: Vec<u8>) -> Result<(), DockerError> {
        let create = self.post(&format!("/plugins/create?name={}", escape(name)));
        Ok(create.tar(archive).timeout(PLUGIN_CREATE_TIMEOUT).run().await?)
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
                let networks = self.networks(|driver| driver == name || driver == tagged).await?;
                if networks.is_empty() {
                    return Err(error.into());
                }
                let names: Vec<_> = networks.into_iter().map(|network| network.name).collect();
                Err(DockerError::PluginInUse { plugin: name.to_owned(), networks: names.join(" ") })
            }
            done => Ok(done?),
        }
    }

    /// Removes a disabled plugin.
    pub async fn remove_plugin(&self, name: &str) -> Result<(), DockerError> {
        let path = format!("/plugins/{}", escape(name));
        Ok(self.delete(&path).run().await?)
    }

    /// Returns the ids and names of containers that should restart but that Docker failed to start because of weft, in
    /// the order in which to start them. `network` names Docker's weft network. Containers that never ran or were
    /// stopped have no such error.
    ///
    /// Docker tries only once, whatever the restart policy: the policy applies only after a successful start.
    pub async fn failed_restarts(&self, network: &str) -> Result<Vec<(String, String)>, DockerError> {
        let mut found: Vec<(String, String)> = Vec::new();
        let mut others = Vec::new();
        // Docker lists the newest first, and a container is usually younger than those that it needs.
        for summary in self.list("status", "exited").await?.into_iter().rev() {
            // A container that Docker failed to start never has exit code 0.
            if summary.status.contains("(0)") {
                continue;
            }
            let Some(id) = summary.id else {
                continue;
            };
            let Some(details) = self.details(&id).find().await?.filter(should_restart) else {
                continue;
            };
            let container = (id, details.name.trim_start_matches('/').to_owned());
            if has_failed_by_weft(&details, network) {
                found.push(container);
            } else {
                others.extend(details.state.map(|state| (container, state.error)));
            }
        }
        // A container that shares a namespace of one of these has failed with it.
        others.retain(|(_, error)| error.contains("running") && found.iter().any(|owner| is_named_in(error, owner)));
        found.extend(others.into_iter().map(|(container, _)| container));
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

    /// Returns the location of a container's `/etc/hosts`, with its host name and domain.
    ///
    /// # Errors
    /// The daemon does not answer, or there is no such container.
    pub async fn hosts_file(&self, name: &str) -> Result<HostsFile, DockerError> {
        let found: ContainerDetails = self.details(name).read().await?;
        if found.hosts_path.is_empty() {
            return Err(DockerError::Incomplete { name: name.to_owned(), field: "path of /etc/hosts" });
        }
        let id = found.id;
        let path = PathBuf::from(found.hosts_path);
        let is_in_own_folder = !id.is_empty() && path.ancestors().skip(1).any(|dir| dir.ends_with(&id));
        Ok(HostsFile {
            is_own: is_in_own_folder || is_of_a_container(&path),
            path,
            hostname: found.config.hostname,
            domain: found.config.domain,
        })
    }

    /// Returns the host path of a container's `resolv.conf`, and the servers that it was given with `--dns`.
    pub async fn dns_settings(&self, name: &str) -> Result<(PathBuf, Vec<String>), DockerError> {
        let found: ContainerDetails = self.details(name).read().await?;
        Ok((found.resolv_conf_path, found.host_config.dns))
    }

    /// Returns the state and start-up settings of the container with this name; `None` if there is none.
    pub async fn container_settings(&self, name: &str) -> Result<Option<ContainerSettings>, DockerError> {
        let found = self.details(name).find::<ContainerDetails>().await?;
        Ok(found.map(|found| {
            let state = found.state.unwrap_or_default();
            let mounts = found.mounts.into_iter();
            ContainerSettings {
                running: state.running,
                pid: u32::try_from(state.pid).ok().filter(|pid| *pid > 0),
                has_run_before: !state.finished_at.is_empty() && !state.finished_at.starts_with(ZERO_TIMESTAMP_PREFIX),
                restart: match found.host_config.restart_policy {
                    policy if policy.retries > 0 => format!("{}:{}", policy.name, policy.retries),
                    policy => policy.name,
                },
                network_mode: found.host_config.network_mode,
                variables: found.config.env,
                program: found.program,
                arguments: found.args,
                mounts: mounts.map(|mount| (mount.destination, mount.source)).collect(),
            }
        }))
    }

    /// Sets a container's restart policy, in the form of [`ContainerSettings::restart`].
    ///
    /// # Errors
    /// The daemon does not answer, or there is no such container.
    pub async fn set_restart(&self, name: &str, restart: &str) -> Result<(), DockerError> {
        let (restart, retries) = restart.split_once(':').unwrap_or((restart, ""));
        // Docker 20.10 gives a container without a policy an empty one.
        let is_known = restart.is_empty() || RESTARTING_POLICIES.contains(&restart);
        let policy = if is_known { restart } else { "no" };
        let mut change = json!({ "RestartPolicy": { "Name": policy } });
        if let Ok(retries) = retries.parse::<u32>() {
            change["RestartPolicy"]["MaximumRetryCount"] = retries.into();
        }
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

fn parse_cidr(addr: &str, prefix: i64) -> Option<Cidr> {
    Cidr::new(addr.parse().ok()?, prefix.try_into().ok()?).ok()
}

/// Translates a Docker event, if it is relevant.
fn relevant_event(mut event: EventMessage) -> Option<Event> {
    let container = ContainerId::new(event.actor.id).ok();
    match (event.kind.as_str(), event.action.as_str()) {
        ("network", "create" | "destroy") => Some(Event::Network),
        // A Compose project claims its service's name as soon as the container exists.
        ("container", "create") => project_of(&event.actor.attributes).map(|_| Event::Created),
        ("volume", action) => (action == "destroy").then_some(Event::VolumeRemoved),
        ("", _) | (_, "") => None,
        ("container", "start") => container.map(Event::Started),
        ("container", "kill") => {
            let signal = event.actor.attributes.get("signal")?.parse().ok()?;
            container.map(|id| Event::Signalled(id, signal))
        }
        ("container", "die" | "destroy") => container.map(Event::Stopped),
        ("container", "rename") => {
            let old_name = event.actor.attributes.remove("oldName").unwrap_or_default();
            container.map(|id| Event::Renamed(id, old_name.trim_start_matches('/').to_owned()))
        }
        _ => Some(Event::Changed),
    }
}

/// Returns the socket path for a value of `DOCKER_HOST`, or Docker's default if it is unset or empty.
///
/// # Errors
/// The value is not a Unix socket address.
pub fn socket(docker_host: Option<&str>) -> Result<PathBuf, DockerError> {
    match docker_host {
        None | Some("") => Ok(PathBuf::from(DEFAULT_SOCKET)),
        Some(host) => match host.strip_prefix("unix://") {
            Some(path) => Ok(PathBuf::from(path)),
            None => Err(DockerError::Remote(host.to_owned())),
        },
    }
}

/// Converts an entry of Docker's container list; returns `None` if it has no id.
fn listed_container(summary: ContainerSummary) -> Option<Result<ListedContainer, DockerError>> {
    let replica = Replica::parse(&summary);
    let description = discovery::describe(&summary);
    let id = match ContainerId::new(summary.id?) {
        Ok(id) => id,
        Err(error) => return Some(Err(error.into())),
    };
    let networks = summary.network_settings.networks;
    let has_resolver = networks.keys().any(|name| !matches!(name.as_str(), "bridge" | "host" | "none"));
    let mut endpoints: Vec<_> = networks
        .into_iter()
        .map(|(network, settings)| Endpoint {
            network,
            priority: settings.gateway_priority.as_i64().unwrap_or(0),
            fixed: ["IPv4Address", "IPv6Address"]
                .iter()
                .filter_map(|family| settings.ipam_config[family].as_str()?.parse().ok())
                .collect(),
            id: settings.endpoint_id,
            mac: settings.mac.parse().ok(),
            addresses: [settings.ipv4, settings.ipv6].into_iter().filter_map(|addr| addr.parse().ok()).collect(),
        })
        .collect();
    endpoints.sort();
    Some(Ok(ListedContainer {
        id,
        // The names that links give a container have a second slash.
        name: summary.names.into_iter().min_by_key(|name| name.matches('/').count()).unwrap_or_default(),
        running: matches!(summary.state.as_str(), "running" | "paused"),
        paused: summary.state == "paused",
        health: health(&summary.status),
        service: project_service(&summary.labels),
        replica,
        description,
        uses_discovery: summary.mounts.iter().any(|mount| mount.source.ends_with(weft_api::discovery::SOCKET)),
        declared_service: match summary.labels.get(NAME_LABEL) {
            Some(name) if !Purpose::of(&summary.labels).is_task() => Some(in_project(name, &summary.labels)),
            Some(_) | None => None,
        },
        endpoints,
        has_resolver,
        ports: summary.ports.iter().filter_map(published_port).collect(),
        namespace_owner: summary.host_config.network_mode.strip_prefix("container:").map(str::to_owned),
    }))
}

/// Extracts the health from a status text such as `Up 5 minutes (healthy)`.
fn health(status: &str) -> Option<String> {
    let (_, end) = status.split_once(" (")?;
    let health = end.trim_end_matches(')');
    health.contains("health").then(|| health.to_owned())
}

/// Converts Docker's details of a container. `name` is used in errors only.
pub fn container(name: &str, found: ContainerDetails) -> Result<DockerContainer, DockerError> {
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

    let links = found.network_settings.networks.values().flat_map(|end| end.links.iter().flatten());
    let resolution = Resolution {
        links: links.map(|link| parse_link(link)).collect(),
        sandbox: found.network_settings.sandbox_key,
        hostname: (!found.config.domain.is_empty()).then(|| found.config.hostname.clone()),
        has_own_servers: !found.host_config.dns.is_empty(),
    };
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
        resolution,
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
pub const EVENT_STREAM_ENDED: &str = "Docker's event stream ended";
/// The timeout of `GET /_ping`, which an open daemon answers at once.
const DOCKER_PING_TIMEOUT: Duration = Duration::from_millis(500);
/// The time without an answer to a ping after which a daemon counts as frozen, and not as busy.
const DOCKER_SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_SOCKET: &str = "/var/run/docker.sock";
/// The timeout of an ordinary call. Docker is slow while it starts many containers.
const DOCKER_CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A running container's interface to one of Docker's networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningEndpoint {
    /// Docker's id of the endpoint.
    pub id: String,
    /// The container's name.
    pub container: String,
    /// The path of the container's network namespace.
    pub sandbox: String,
    /// The MAC address of the container's interface.
    pub mac: MacAddr,
    /// The addresses of that interface.
    pub addresses: Vec<Cidr>,
}

/// The timeout for creating a plugin: Docker unpacks and compresses tens of megabytes, maybe on a small, busy host.
const PLUGIN_CREATE_TIMEOUT: Duration = Duration::from_secs(300);
/// The time that an enabled plugin gets to answer Docker, in seconds.
const PLUGIN_START_SECONDS: i32 = 20;
/// The prefix of the errors that weft's plugin and runtime report to Docker.
const WEFT_ERROR_PREFIX: &str = "weft: ";
/// Substrings of Docker's errors for a missing or unresponsive weft plugin.
const MISSING_PLUGIN_ERRORS: [&str; 4] = [
    "plugin \"weft-bridge\" not found",
    "plugins%2Fweft-bridge.sock",
    "plugin \"weft\" not found",
    "plugins%2Fweft.sock",
];
/// The separator between Docker's own text and an error from weft that it wraps.
const WRAPPED_ERROR_SEPARATOR: &str = ": ";
/// The prefix of Go's zero timestamp, which Docker reports for something that has never happened.
const ZERO_TIMESTAMP_PREFIX: &str = "0001-01-01";
/// The restart policies by which Docker starts a container again.
pub const RESTARTING_POLICIES: [&str; 3] = ["always", "unless-stopped", "on-failure"];

impl DockerError {
    /// Returns whether Docker itself refused, and will again, as opposed to weft's plugin, which may be waiting for the
    /// router.
    pub fn is_refusal(&self) -> bool {
        let Self::Api(DaemonError::Refused { message, .. }) = self else {
            return false;
        };
        let is_from_plugin = message
            .match_indices(WEFT_ERROR_PREFIX)
            .any(|(start, _)| start == 0 || message[..start].ends_with(WRAPPED_ERROR_SEPARATOR));
        !is_from_plugin && !is_missing_plugin_error(message)
    }
}

fn is_missing_plugin_error(message: &str) -> bool {
    MISSING_PLUGIN_ERRORS.iter().any(|text| message.contains(text))
}

/// Returns whether a container has run before, and has a policy by which Docker starts it again.
fn should_restart(found: &ContainerDetails) -> bool {
    let started_at = found.state.as_ref().map_or("", |state| &state.started_at);
    let has_run = !started_at.is_empty() && !started_at.starts_with(ZERO_TIMESTAMP_PREFIX);
    has_run && RESTARTING_POLICIES.contains(&found.host_config.restart_policy.name.as_str())
}

/// Returns whether a container's last start has failed because of weft, whose Docker network has this name.
fn has_failed_by_weft(found: &ContainerDetails, network: &str) -> bool {
    let error = found.state.as_ref().map_or("", |state| &state.error);
    let is_on_weft_network = found.network_settings.networks.contains_key(network);
    let network_was_gone = error.starts_with("network ") && error.ends_with(" not found");
    (is_on_weft_network && network_was_gone) || error.contains(WEFT_ERROR_PREFIX) || is_missing_plugin_error(error)
}

/// Returns whether one of Docker's errors has a container's id or name among its words.
fn is_named_in(error: &str, (id, name): &(String, String)) -> bool {
    error.split([' ', ':', '/']).any(|word| word == id || word == name)
}

/// The state and start-up settings of a Docker container, such as Weave Net's router.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerSettings {
    /// True if the container is running.
    pub running: bool,
    /// The PID of the container's first process, if it has one.
    pub pid: Option<u32>,
    /// True if the container has exited at least once.
    pub has_run_before: bool,
    /// The container's network, in the form of `docker run --network`.
    pub network_mode: String,
    /// The container's restart policy, in the form of `docker run --restart`.
    pub restart: String,
    /// The container's environment variables, as `NAME=VALUE`.
    pub variables: Vec<String>,
    /// The program of the container's first process.
    pub program: String,
    /// The arguments of the container's first process.
    pub arguments: Vec<String>,
    /// The container's mounts, each as the path in the container and the path on the host.
    pub mounts: Vec<(PathBuf, PathBuf)>,
}

impl ContainerSettings {
    /// Returns the name or id of the container whose network namespace this one shares, if it shares one.
    pub fn namespace_owner(&self) -> Option<&str> {
        self.network_mode.strip_prefix("container:")
    }

    /// Returns the value of an environment variable of the container, unless it is unset or empty.
    pub fn variable(&self, name: &str) -> Option<&str> {
        let mut pairs = self.variables.iter().filter_map(|pair| pair.split_once('='));
        pairs.find(|(known, _)| *known == name).map(|(_, value)| value).filter(|value| !value.is_empty())
    }
}

/// The host path of a container's `/etc/hosts`, and the container's host name and domain.
#[derive(Debug)]
pub struct HostsFile {
    /// The file's path on the host.
    pub path: PathBuf,
    /// True if the engine created the file, for this container or for the one whose network it shares. Otherwise
    /// somebody mounted it, and it may be the host's own.
    pub is_own: bool,
    /// The container's host name.
    pub hostname: String,
    /// The container's domain, which may be empty.
    pub domain: String,
}

/// Returns whether the path has the form in which Docker keeps any container's `/etc/hosts`: `.../containers/ID/hosts`.
fn is_of_a_container(path: &Path) -> bool {
    if !path.ends_with("hosts") {
        return false;
    }
    let folder = path.parent();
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

    use weft_api::compose::SERVICE_LABEL;

    use super::names::SWARM_SERVICE;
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
                "Labels": { SERVICE_LABEL: "frontend", SWARM_SERVICE: "web" },
            },
            "NetworkSettings": { "Networks": { "n": {
                "EndpointID": "e1", "Aliases": ["w", &ID[..12]] } } },
        }))
        .into_response()
    }

    /// Starts a fake daemon of an older API version, with two containers.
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
            service: None,
            aliases: [("e1", "w"), ("", "web")].map(|(end, alias)| (end.to_owned(), alias.to_owned())).into(),
            labels: [(SERVICE_LABEL, "frontend"), (SWARM_SERVICE, "web")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
        };
        assert_eq!(web.names, named);
        let halted = docker.inspect("halted").await.unwrap();
        assert_eq!((halted.pid, halted.names.hostname.as_deref()), (None, Some("www")));
        assert_eq!(docker.running().await.unwrap(), [id]);
    }

    #[tokio::test]
    async fn the_error_for_a_missing_container_names_it() {
        let (_dir, socket) = daemon();
        let docker = Docker::open_at(&socket).await.unwrap();
        let error = docker.inspect("wbe").await.unwrap_err();
        assert_eq!(error.to_string(), "no container is called wbe: see `docker ps`");
    }

    #[tokio::test]
    async fn without_docker_the_error_suggests_pid_and_netns_targets() {
        let error = Docker::open_at(Path::new("/nonexistent/docker.sock")).await.unwrap_err().to_string();
        assert!(error.starts_with("dockerd is not running"), "{error}");
        assert!(error.contains("pid:N or netns:NAME"), "{error}");
    }

    #[test]
    fn docker_host_must_be_a_unix_socket() {
        assert_eq!(socket(None).unwrap(), Path::new(DEFAULT_SOCKET));
        assert_eq!(socket(Some("unix:///x/d.sock")).unwrap(), Path::new("/x/d.sock"));
        assert!(matches!(socket(Some("tcp://h:2375")), Err(DockerError::Remote(_))));
    }

    #[test]
    fn a_variable_is_found_unless_it_is_empty() {
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        let service = ContainerSettings {
            variables: texts(&["PATH=/bin", "WEAVE_PASSWORD=a=b", "EMPTY="]),
            ..ContainerSettings::default()
        };
        assert_eq!(service.variable("WEAVE_PASSWORD"), Some("a=b"));
        assert_eq!(service.variable("EMPTY"), None);
    }
}
