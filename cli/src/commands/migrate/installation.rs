//! Detects Weave Net on this host: its router, and the containers that use it.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, ensure};
use weft_api::{Cidr, ContainerId};
use weft_attach::docker_client::{ContainerSettings, Docker, ListedContainer};
use weft_attach::{AttachableContainer, IFNAME};
use weft_docker::adopt::waiting::waits;
use weft_linux::Netlink;
use weft_linux::container::attach::inspect;
use weft_weave as weave;

use super::BRIDGE;
use super::masquerade::NatRules;
use super::weave_net::{Report, WeaveNet};
use crate::commands::env::DOCKER_SOCKET;

/// Weave Net's router on this host.
pub(super) struct Installation {
    pub(super) weave: WeaveNet,
    pub(super) report: Report,
    /// The name of the router's container.
    pub(super) container: String,
    pub(super) service: ContainerSettings,
    pub(super) docker: Docker,
    /// The addresses of the host on the bridge.
    pub(super) exposed: Vec<Cidr>,
    /// The exposed addresses whose subnets are not masqueraded; `None` if Weave Net's rules cannot be read.
    pub(super) unmasqueraded: Option<Vec<Cidr>>,
}

/// A container of Docker's that is on the network, or will be when it starts.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) id: ContainerId,
    pub(super) name: String,
    pub(super) state: State,
}

/// The relation of a [`Member`] to the network.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The container runs with these addresses.
    Running(Vec<Cidr>),
    /// The container runs in the network namespace of the container with this name, which owns the addresses.
    Sidecar(String),
    /// The container is stopped, and was created through the proxy.
    StoppedOfProxy,
    /// The container is stopped, and is on a network of the plugin.
    StoppedOfPlugin,
}

impl Member {
    /// Returns the container's own addresses on the network.
    pub(super) fn addresses(&self) -> &[Cidr] {
        match &self.state {
            State::Running(addresses) => addresses,
            State::Sidecar(_) | State::StoppedOfProxy | State::StoppedOfPlugin => &[],
        }
    }
}

impl Installation {
    pub(super) async fn detect() -> anyhow::Result<Self> {
        let container = weave::invocation::container_name();
        let docker = open_docker().await?;
        let service = docker.container_settings(&container).await?.filter(|service| service.running).with_context(|| {
            format!(
                "Docker has no running container {container}: start Weave Net first. Only what `weave launch` has started can be moved, and not Kubernetes' Weave Net"
            )
        })?;
        let bridge_dir = Path::new("/sys/class/net").join(BRIDGE).join("bridge");
        ensure!(
            bridge_dir.is_dir(),
            "Weave Net's `{BRIDGE}` is not a bridge but an Open vSwitch datapath, whose ports cannot be moved while in use: start Weave Net again without WEAVE_NO_BRIDGED_FASTDP first"
        );

        let weave = WeaveNet::of(&service);
        let report = weave.report().await?;
        let exposed = Netlink::new()?.list_addresses(BRIDGE).await?;
        let unmasqueraded =
            NatRules::read().map(|rules| exposed.iter().copied().filter(|cidr| !rules.masquerades(*cidr)).collect());
        Ok(Self { weave, report, container, service, docker, exposed, unmasqueraded })
    }
}

/// Connects to this host's Docker at its own socket, since `DOCKER_HOST` may lead to a proxy that is about to stop.
pub(super) async fn open_docker() -> anyhow::Result<Docker> {
    Ok(Docker::open_at(DOCKER_SOCKET.as_ref()).await?)
}

/// Returns the ids of all of Docker's containers.
pub(super) async fn container_ids(docker: &Docker) -> anyhow::Result<BTreeSet<String>> {
    Ok(docker.containers().await?.iter().map(|container| container.id.to_string()).collect())
}

/// Returns Docker's containers that use the network, sorted by name.
pub(super) async fn members(docker: &Docker) -> anyhow::Result<Vec<Member>> {
    let networks = docker.containers_on(|driver: &str| weft_docker::plugin::drivers(true).contains(&driver)).await?;
    let of_plugin: Vec<String> = networks.into_iter().flat_map(|(_, names)| names).collect();
    let containers = docker.containers().await?;
    let mut members = Vec::new();
    for listed in &containers {
        let id = listed.id.clone();
        let name = listed.name.trim_start_matches('/').to_owned();
        let state = if listed.running {
            running_state(docker, &id, &containers).await?
        } else if of_plugin.contains(&name) {
            Some(State::StoppedOfPlugin)
        } else {
            let service = docker.container_settings(id.as_str()).await?;
            service.filter(waits).map(|_| State::StoppedOfProxy)
        };
        members.extend(state.map(|state| Member { id, name, state }));
    }
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(members)
}

/// Returns how a running container is on the network, if it is.
async fn running_state(docker: &Docker, id: &ContainerId, all: &[ListedContainer]) -> anyhow::Result<Option<State>> {
    let addresses = addresses_of(docker, id).await;
    if addresses.is_empty() {
        return Ok(None);
    }
    let service = docker.container_settings(id.as_str()).await?;
    let Some(owner) = service.as_ref().and_then(ContainerSettings::namespace_owner) else {
        return Ok(Some(State::Running(addresses)));
    };
    let listed = all.iter().find(|container| container.id.as_str() == owner);
    let owner = listed.map_or(owner, |container| container.name.trim_start_matches('/'));
    Ok(Some(State::Sidecar(owner.to_owned())))
}

/// Returns a container's addresses on the network; none if it has just ended.
pub(super) async fn addresses_of(docker: &Docker, id: &ContainerId) -> Vec<Cidr> {
    let Some(ns) = AttachableContainer::of_id(id, Some(docker)).await.and_then(|container| container.ns) else {
        return Vec::new();
    };
    let views = inspect(&ns, IFNAME).await.unwrap_or_default();
    views.into_iter().flat_map(|view| view.addresses).collect()
}
