//! Takes over running containers that another system attached on this host, keeping their interfaces, addresses and
//! MACs. They see only a brief interruption of traffic.
//!
//! Their interfaces are already ports of weft's bridge; they only need registering with the router.

pub mod waiting;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use weft_api::{Client, ContainerId};
use weft_linux::container::attach::inspect;

use crate::attach::names::of_container;
use crate::attach::{AttachError, AttachOptions, IFNAME, addresses_of, attach_found};
use crate::calls::{add_name, remove_names};
use crate::docker::driver::{adopt_endpoint, host_end};
use crate::docker::runtime::files;
use crate::docker_client::{Docker, DockerError, ENDPOINT_PREFIX, RunningEndpoint, names_holder};
use crate::{AddressSpec, Container, Target};

/// How long a container's own address may take.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(15);
/// How many containers are adopted at a time, so that they share the router's writes to its disk.
const AT_ONCE: usize = 16;

/// The result of adoption.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Adopted {
    /// The Docker names of the adopted containers.
    pub containers: Vec<String>,
    /// The containers that were not adopted, each with the reason.
    pub left: Vec<String>,
}

impl Adopted {
    /// Records the result for one container, which may not be on the network at all.
    fn note(&mut self, name: String, done: Result<bool, impl Display>) {
        match done {
            Ok(false) => {}
            Ok(true) => self.containers.push(name),
            Err(error) => self.left.push(format!("{name}: {error}")),
        }
    }
}

/// Takes over all containers of this Docker. They keep the names that the router has under their ids, and get no others.
pub async fn adopt(router: &Client, docker: &Docker, multicast_route: bool) -> Result<Adopted, DockerError> {
    let mut adopted = Adopted::default();
    let one = async |id: ContainerId| {
        // The container may have ended meanwhile. A sidecar sees an interface that belongs to another container.
        if docker.service(id.as_str()).await.ok()??.namespace_owner().is_some() {
            return None;
        }
        let container = Container::of_id(&id, Some(docker)).await?;
        let name = container.docker.as_ref()?.name.clone();
        let done = adopt_one(router, &name, &container, multicast_route).await;
        Some((name, done))
    };
    for ids in docker.running().await?.chunks(AT_ONCE) {
        let done = join_all(ids.iter().cloned().map(one)).await;
        for (name, done) in done.into_iter().flatten() {
            adopted.note(name, done);
        }
    }
    for endpoint in docker.running_endpoints().await? {
        let done = adopt_endpoint(router, &endpoint).await;
        if matches!(done, Ok(true)) {
            // If this fails, they go when the container stops.
            let _ = hand_names_over(router, docker, &endpoint).await;
        }
        adopted.note(endpoint.container, done);
    }
    Ok(adopted)
}

/// Files the names that Docker gives a container on its networks under the endpoint, so that they end with it.
async fn hand_names_over(router: &Client, docker: &Docker, endpoint: &RunningEndpoint) -> anyhow::Result<()> {
    let (records, container) = (router.endpoints().await?, docker.inspect(&endpoint.container).await?);
    let (Some(domain), Some(holder)) = (&records.network.domain, names_holder(&endpoint.id)) else {
        return Ok(());
    };
    let of_docker = of_container(&container.names.at(&endpoint.id), domain);
    for record in records.names().filter(|record| record.container == container.id) {
        let (name, addr) = (&record.name, record.addr);
        let is_its = endpoint.addresses.iter().any(|cidr| cidr.addr() == addr);
        if is_its && of_docker.iter().any(|known| known == name) {
            add_name(router, &holder, name, addr).await?;
            remove_names(router, &container.id, Some(name), Some(addr)).await?;
        }
    }
    Ok(())
}

/// Has the running containers that ask weft's resolver ask another one, for a host that leaves weft; returns their
/// names. That lasts until they are started again.
///
/// # Errors
/// Docker does not answer.
pub async fn redirect_resolvers(docker: &Docker, from: IpAddr, to: IpAddr) -> Result<Vec<String>, DockerError> {
    let [from, to] = [from, to].map(|server| format!("nameserver {server}\n"));
    let mut redirected = Vec::new();
    for container in docker.containers().await?.iter().filter(|it| it.running) {
        let Ok((file, _)) = docker.dns_settings(container.id.as_str()).await else {
            continue;
        };
        let mut asks = false;
        let change = |text: &str| {
            asks = text.contains(&from);
            asks.then(|| text.replace(&from, &to))
        };
        // A file elsewhere is one that the user has mounted.
        let is_own = file.parent().is_some_and(|dir| dir.ends_with(container.id.as_str()));
        if is_own && files::rewrite(&file, change).is_ok() && asks {
            redirected.push(container.name.trim_start_matches('/').to_owned());
        }
    }
    Ok(redirected)
}

/// The ids by which the router knows the endpoints of running containers, by the host's ends that they would have.
///
/// # Errors
/// Docker does not answer.
pub async fn endpoints_by_port() -> Result<BTreeMap<String, String>, DockerError> {
    let endpoints = Docker::open().await?.running_endpoints().await?;
    let named = endpoints
        .iter()
        .filter_map(|endpoint| Some((host_end(&endpoint.id)?, format!("{ENDPOINT_PREFIX}{}", endpoint.id))));
    Ok(named.collect())
}

/// Whether the container has an interface of the network's, and is ours now.
async fn adopt_one(
    router: &Client,
    name: &str,
    container: &Container,
    multicast_route: bool,
) -> Result<bool, AttachError> {
    let Some(ns) = &container.ns else {
        return Ok(false);
    };
    let views = inspect(ns, IFNAME).await?;
    let Some(view) = views.into_iter().find(|view| view.name == IFNAME) else {
        return Ok(false);
    };
    let addresses: Vec<_> = addresses_of(&view).map(AddressSpec::Exact).collect();
    let options =
        AttachOptions { timeout: Some(ADDRESS_TIMEOUT), own_names: false, multicast_route, ..AttachOptions::default() };
    let target = Target::Docker(name.to_owned());
    attach_found(router, &target, container, &addresses, &options).await?;
    Ok(true)
}
