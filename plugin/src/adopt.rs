//! Running containers that another system had put on the network of this host, taken over as they are: with their
//! interfaces, addresses and MACs. They notice nothing but a moment without frames.
//!
//! Their interfaces are ports of our bridge already; what is missing is that the router knows of them.

use std::fmt::Display;
use std::time::Duration;

use weft_api::Client;
use weft_net::attach::inspect;

use crate::attach::{AttachError, AttachOptions, IFNAME, addresses_of, attach_found};
use crate::docker::{Docker, DockerError};
use crate::network::adopt_endpoint;
use crate::{AddressSpec, Container, Target};

/// How long a container's own address may take.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(15);

/// What became of the containers.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Adopted {
    /// Those that are ours now, by the names Docker has for them.
    pub containers: Vec<String>,
    /// Those that are not, each with the reason.
    pub left: Vec<String>,
}

impl Adopted {
    /// Takes down what became of one, which may be none of the network's.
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
        let name = container.docker.as_ref().map(|docker| docker.name.clone());
        let name = name.unwrap_or_else(|| id.short().to_owned());
        let done = adopt_one(router, &name, &container).await;
        adopted.note(name, done);
    }
    for endpoint in docker.running_endpoints().await? {
        let done = adopt_endpoint(router, &endpoint).await;
        adopted.note(endpoint.container, done);
    }
    Ok(adopted)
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
