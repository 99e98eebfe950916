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
use weft_api::interface::InterfaceOptions;
use weft_api::{Client, ContainerId};
use weft_attach::calls::{add_name, remove_names};
use weft_attach::docker_client::{Docker, DockerError, ENDPOINT_PREFIX, RunningEndpoint, endpoint_names_id};
use weft_attach::names::of_container;
use weft_attach::{
    AddressSpec, AttachError, AttachOptions, AttachableContainer, IFNAME, Target, addresses_of, attach_found,
};
use weft_linux::container::attach::inspect;

use crate::driver::{adopt_endpoint, host_end};
use crate::runtime::files;

/// The time allowed for claiming the address that an adopted container already has.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of containers adopted concurrently, so that they share the router's disk writes.
const CONCURRENT_ADOPTIONS: usize = 16;

/// The result of adoption.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Adopted {
    /// The Docker names of the adopted containers.
    pub containers: Vec<String>,
    /// The containers that were not adopted, each with the reason.
    pub failed: Vec<String>,
}

impl Adopted {
    /// Records the result for one container. `Ok(false)` means that the container is not on the network.
    fn record(&mut self, name: String, result: Result<bool, impl Display>) {
        match result {
            Ok(false) => {}
            Ok(true) => self.containers.push(name),
            Err(error) => self.failed.push(format!("{name}: {error}")),
        }
    }
}

/// Takes over all containers of this Docker. They keep the names that the router has under their ids, and get no others.
pub async fn adopt(router: &Client, docker: &Docker, multicast_route: bool) -> Result<Adopted, DockerError> {
    let mut adopted = Adopted::default();
    for ids in docker.running().await?.chunks(CONCURRENT_ADOPTIONS) {
        let results = join_all(ids.iter().map(|id| adopt_container(router, docker, id, multicast_route))).await;
        for (name, result) in results.into_iter().flatten() {
            adopted.record(name, result);
        }
    }

    for endpoint in docker.running_endpoints().await? {
        let result = adopt_endpoint(router, &endpoint).await;
        if matches!(result, Ok(true)) {
            // If this fails, the names are still removed when the container stops.
            let _ = hand_names_over(router, docker, &endpoint).await;
        }
        adopted.record(endpoint.container, result);
    }
    Ok(adopted)
}

/// Adopts one container, and returns its name with the result. Returns `None` if the container has exited meanwhile, or
/// is a sidecar, whose interface belongs to another container.
async fn adopt_container(
    router: &Client,
    docker: &Docker,
    id: &ContainerId,
    multicast_route: bool,
) -> Option<(String, Result<bool, AttachError>)> {
    if docker.container_settings(id.as_str()).await.ok()??.namespace_owner().is_some() {
        return None;
    }
    let container = AttachableContainer::of_id(id, Some(docker)).await?;
    let name = container.docker.as_ref()?.name.clone();
    let result = adopt_interface(router, &name, &container, multicast_route).await;
    Some((name, result))
}

/// Moves a container's Docker names from the container's record to the endpoint's, so that they are removed with it.
async fn hand_names_over(router: &Client, docker: &Docker, endpoint: &RunningEndpoint) -> anyhow::Result<()> {
    let records = router.endpoints().await?;
    let container = docker.inspect(&endpoint.container).await?;
    let (Some(domain), Some(holder)) = (&records.network.domain, endpoint_names_id(&endpoint.id)) else {
        return Ok(());
    };
    let docker_names = of_container(&container.names_at(&endpoint.id), domain);
    for record in records.names().filter(|record| record.container == container.id) {
        let name = &record.name;
        let addr = record.addr;
        let is_endpoint_address = endpoint.addresses.iter().any(|cidr| cidr.addr() == addr);
        if is_endpoint_address && docker_names.iter().any(|known| known == name) {
            add_name(router, &holder, name, addr).await?;
            remove_names(router, &container.id, Some(name), Some(addr)).await?;
        }
    }
    Ok(())
}

/// Replaces the name server `from` with `to` in the `resolv.conf` of running containers, for a host that leaves weft.
/// Returns the names of the changed containers. The change lasts until they restart.
///
/// # Errors
/// Fails if Docker does not answer.
pub async fn redirect_resolvers(docker: &Docker, from: IpAddr, to: IpAddr) -> Result<Vec<String>, DockerError> {
    let [from, to] = [from, to].map(|server| format!("nameserver {server}\n"));
    let mut redirected = Vec::new();
    for container in docker.containers().await?.iter().filter(|container| container.running) {
        let Ok((file, _)) = docker.dns_settings(container.id.as_str()).await else {
            continue;
        };
        // A file outside the container's directory is one that the user has mounted.
        if !file.parent().is_some_and(|dir| dir.ends_with(container.id.as_str())) {
            continue;
        }
        let mut uses_old_server = false;
        let rewritten = files::rewrite(&file, |text| {
            uses_old_server = text.contains(&from);
            if uses_old_server { Some(text.replace(&from, &to)) } else { None }
        });
        if rewritten.is_ok() && uses_old_server {
            redirected.push(container.name.trim_start_matches('/').to_owned());
        }
    }
    Ok(redirected)
}

/// Maps the name of the host-side veth that each running Docker endpoint would have to the router's id for it.
///
/// # Errors
/// Fails if Docker does not answer.
pub async fn endpoints_by_port() -> Result<BTreeMap<String, String>, DockerError> {
    let endpoints = Docker::open().await?.running_endpoints().await?;
    let pairs = endpoints
        .iter()
        .filter_map(|endpoint| Some((host_end(&endpoint.id)?, format!("{ENDPOINT_PREFIX}{}", endpoint.id))));
    Ok(pairs.collect())
}

/// Registers a container's existing interface with the router. Returns false if it has none on the network.
async fn adopt_interface(
    router: &Client,
    name: &str,
    container: &AttachableContainer,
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
    let interface = InterfaceOptions { multicast_route, ..InterfaceOptions::default() };
    let options =
        AttachOptions { timeout: Some(ADDRESS_TIMEOUT), own_names: false, interface, ..AttachOptions::default() };
    let target = Target::Docker(name.to_owned());
    attach_found(router, &target, container, &addresses, &options).await?;
    Ok(true)
}
