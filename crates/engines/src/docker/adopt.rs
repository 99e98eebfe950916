//! Takes over running containers that another system attached on this host, keeping their interfaces, addresses and
//! MACs. They see only a brief interruption of traffic.
//!
//! Their interfaces are already ports of weft's bridge; they only need registering with the router.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use weft_api::Client;
use weft_linux::attach::inspect;

use crate::attach::{AttachError, AttachOptions, IFNAME, addresses_of, attach_found};
use crate::docker::driver::{adopt_endpoint, host_end};
use crate::docker_client::{Docker, DockerError, ENDPOINT_PREFIX};
use crate::{AddressSpec, Container, Target};

/// How long a container's own address may take.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(15);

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

/// Takes over all containers of this Docker.
pub async fn adopt(router: &Client, docker: &Docker) -> Result<Adopted, DockerError> {
    let mut adopted = Adopted::default();
    for id in docker.running().await? {
        // It ended meanwhile.
        let Some(container) = Container::of_id(&id, Some(docker)).await else {
            continue;
        };
        let name = container
            .docker
            .as_ref()
            .map(|docker| docker.name.clone())
            .unwrap_or_else(|| id.short().to_owned());
        let done = adopt_one(router, &name, &container).await;
        adopted.note(name, done);
    }
    for endpoint in docker.running_endpoints().await? {
        let done = adopt_endpoint(router, &endpoint).await;
        adopted.note(endpoint.container, done);
    }
    Ok(adopted)
}

/// The ids by which the router knows the endpoints of running containers, by the host's ends that they would have.
///
/// # Errors
/// Docker does not answer.
pub async fn endpoints_by_port() -> Result<BTreeMap<String, String>, DockerError> {
    let endpoints = Docker::open().await?.running_endpoints().await?;
    let named = endpoints.iter().filter_map(|endpoint| {
        Some((
            host_end(&endpoint.id)?,
            format!("{ENDPOINT_PREFIX}{}", endpoint.id),
        ))
    });
    Ok(named.collect())
}

/// Whether the container has an interface of the network's, and is ours now.
async fn adopt_one(
    router: &Client,
    name: &str,
    container: &Container,
) -> Result<bool, AttachError> {
    let Some(ns) = &container.ns else {
        return Ok(false);
    };
    let views = inspect(ns, IFNAME).await?;
    let Some(view) = views.into_iter().find(|view| view.name == IFNAME) else {
        return Ok(false);
    };
    let addresses: Vec<_> = addresses_of(&view).map(AddressSpec::Exact).collect();
    let options = AttachOptions {
        timeout: Some(ADDRESS_TIMEOUT),
        ..AttachOptions::default()
    };
    let target = Target::Docker(name.to_owned());
    attach_found(router, &target, container, &addresses, &options).await?;
    Ok(true)
}
