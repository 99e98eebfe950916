//! The Docker network that is created automatically: `weft`, or `weave` if weft runs under that name.
//!
//! Only one network has that name, and it uses the router's default subnet. The subnet is passed explicitly: Docker
//! rejects an automatically chosen one if the host has a route to it or a name server in it.
//!
//! Invariant: a network that may belong to someone else is kept: one with another driver, custom options, or a
//! container.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use tokio::time::timeout;
use tracing::info;
use weft_api::{CallError, Client};
use weft_attach::docker_client::model::Network;
use weft_attach::docker_client::{Docker, DockerError};

use super::{DRIVER, gateway_bridge, is_our_driver};

/// The default name of the Docker network that weft creates.
pub const DOCKER_NETWORK: &str = "weft";
/// The time allowed for Docker to remove weft's network.
const NETWORK_REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns whether an error of [`reconcile_network`] may go away if the call is retried.
pub(crate) fn is_transient(error: &anyhow::Error) -> bool {
    match error.downcast_ref::<DockerError>() {
        Some(docker_error) => !docker_error.is_refusal(),
        None => error.is::<CallError>(),
    }
}

/// An existing Docker network that has the wanted name and weft's driver.
struct Candidate {
    id: String,
    subnet: String,
    /// True if a container, running or stopped, is on the network.
    is_used: bool,
    /// True if the network has settings that weft does not give it, so a user created it.
    is_customised: bool,
}

impl Candidate {
    async fn of(docker: &Docker, network: Network) -> Result<Self, DockerError> {
        let id = network.id;
        let config = network.ipam.config;
        let is_customised =
            config.len() != 1 || network.internal || !network.options.is_empty() || !network.labels.is_empty();
        Ok(Self {
            is_used: docker.is_network_used(&id).await?,
            subnet: config.into_iter().find_map(|config| config.subnet).unwrap_or_default(),
            is_customised,
            id,
        })
    }

    const fn is_removable(&self) -> bool {
        !self.is_used && !self.is_customised
    }
}

/// Creates the network of this name if it is missing, and removes surplus ones.
pub(crate) async fn reconcile_network(docker: &Docker, router: &Client, name: &str) -> anyhow::Result<()> {
    let mut subnets = router.network().await?.default_subnets();
    let subnet = subnets
        .find(|subnet| subnet.addr().is_ipv4())
        .context("no range of IPv4 addresses is set (--ipalloc-range), and this network needs one")?;
    let wanted = subnet.to_string();

    let mut ours = Vec::new();
    let mut foreign = None;
    for network in docker.networks_named(name).await? {
        if is_our_driver(&network.driver) {
            ours.push(Candidate::of(docker, network).await?);
        } else {
            let Network { driver, id, .. } = network;
            foreign = Some(anyhow!(
                "there is a network of that name of the driver {driver}: remove it with `docker network rm {id}` if nobody needs it, or make one for weft under another name with `docker network create -d {DRIVER} --ipam-driver {DRIVER} NAME`"
            ));
        }
    }

    // Sort the network that is to be kept first.
    ours.sort_by_key(|candidate| (!candidate.is_used, !candidate.is_customised, candidate.subnet != wanted));
    let mut kept: Vec<Candidate> = Vec::new();
    for candidate in ours {
        if candidate.is_removable() && (!kept.is_empty() || candidate.subnet != wanted) {
            docker.remove_network(&candidate.id).await?;
            info!(id = candidate.id, "removed a surplus Docker network {name}");
        } else {
            kept.push(candidate);
        }
    }
    if let Some(foreign) = foreign {
        return Err(foreign);
    }

    let id = match &*kept {
        [] => {
            let id = docker.create_network(name, DRIVER, subnet).await?;
            info!(%subnet, "Docker has the network {name}");
            id
        }
        [candidate] if candidate.is_customised || candidate.subnet == wanted => candidate.id.clone(),
        [candidate] => bail!(
            "it has the subnet {}, but new addresses are of {wanted}: remove the containers that are on it, and it is recreated",
            candidate.subnet
        ),
        _ => {
            let ids: Vec<_> = kept.into_iter().map(|candidate| candidate.id).collect();
            bail!(
                "there are several of that name with containers on them, {}: remove the containers of all but one, and the duplicates are removed automatically",
                ids.join(", ")
            )
        }
    };
    for container in docker.reconnect(name, &id).await? {
        info!(container, "the container's network was removed: it will start on the new one");
    }
    Ok(())
}

/// Removes all networks of that name that belong to this plugin, which must be running.
///
/// # Errors
/// Fails if Docker does not answer in time, or refuses because containers are on the network.
pub async fn remove_docker_network(name: &str, socket: &Path) -> anyhow::Result<()> {
    remove_from_docker(socket, async |docker| {
        for network in docker.networks_named(name).await? {
            if network.driver == DRIVER {
                docker.remove_network(&network.id).await?;
            }
        }
        Ok(())
    })
    .await
}

/// Removes the gateway bridge, if weft has created it and no container is on it. The plugin must have exited, since it
/// may be replacing the bridge until then.
///
/// # Errors
/// Fails if Docker does not answer in time.
pub async fn remove_gateway_bridge(socket: &Path) -> anyhow::Result<()> {
    remove_from_docker(socket, gateway_bridge::remove).await
}

/// Runs a removal with a time limit, if the host has Docker.
async fn remove_from_docker(
    socket: &Path,
    remove: impl AsyncFnOnce(&Docker) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let removal = async {
        match Docker::open_at(socket).await {
            Err(DockerError::Absent { .. }) => Ok(()),
            opened => remove(&opened?).await,
        }
    };
    timeout(NETWORK_REMOVAL_TIMEOUT, removal)
        .await
        .with_context(|| format!("Docker does not answer within {NETWORK_REMOVAL_TIMEOUT:?}"))?
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use weft_attach::testing::{FakeDocker, FakeRouter};

    use super::*;

    fn network(id: &str, driver: &str, subnet: &str) -> Value {
        let config = json!([{ "Subnet": subnet }]);
        json!({ "Id": id, "Name": DOCKER_NETWORK, "Driver": driver, "IPAM": { "Config": config } })
    }

    fn ids(docker: &FakeDocker) -> Vec<String> {
        let contents = docker.contents();
        contents.networks.iter().map(|network| &network["Id"]).map(|id| id.as_str().unwrap().to_owned()).collect()
    }

    #[tokio::test]
    async fn reconciling_leaves_exactly_one_network_with_the_default_subnet() {
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let api = docker.open().await;
        for existing in [
            vec![],
            vec![network("a", "weft", "10.32.0.0/16"), network("b", "weft", "10.32.0.0/16")],
            vec![network("a", "weft", "10.48.0.0/16"), network("b", "weft", "10.32.0.0/16")],
            vec![network("a", "weft", "10.48.0.0/16")],
        ] {
            docker.contents().networks = existing;
            for _ in 0..2 {
                reconcile_network(&api, &router.client, DOCKER_NETWORK).await.unwrap();
                assert_eq!(ids(&docker).len(), 1);
            }
            let created = docker.contents().networks[0].clone();
            assert_eq!(created["IPAM"]["Config"][0]["Subnet"], "10.32.0.0/16");
            assert_eq!(created["Driver"], "weft");
        }
    }

    #[tokio::test]
    async fn dockers_refusals_are_permanent_and_plugin_errors_are_transient() {
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let api = docker.open().await;
        // The first error is Podman's; the others are plugin errors as Docker reports them.
        for (why, is_transient) in [
            ("unsupported driver weft: invalid argument", false),
            ("weft: the router does not answer", true),
            ("failed to create network: weft: there was no address", true),
            ("error looking up plugin: plugin \"weft\" not found", true),
        ] {
            docker.contents().refuse_networks = Some(why);
            let created = reconcile_network(&api, &router.client, DOCKER_NETWORK).await;
            assert_eq!(super::is_transient(&created.unwrap_err()), is_transient, "{why}");
        }
    }

    #[tokio::test]
    async fn used_customised_and_foreign_networks_are_kept() {
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let api = docker.open().await;
        let message = async || {
            let result = reconcile_network(&api, &router.client, DOCKER_NETWORK).await;
            result.err().map(|error| error.to_string()).unwrap_or_default()
        };
        let foreign = network("a", "bridge", "172.18.0.0/16");
        docker.contents().networks = vec![foreign];
        assert!(message().await.contains("docker network rm a"));
        assert_eq!(ids(&docker), ["a"]);

        // A stopped container is on the second.
        let container = json!({ "Id": "c", "State": "exited",
            "NetworkSettings": { "Networks": { "weft": { "NetworkID": "b" } } } });
        docker.contents().containers.insert("c", container);
        let mut is_customised = network("c", "weft", "10.50.0.0/16");
        is_customised["Options"] = json!({ "weft.network": "blue" });
        let two = [network("a", "weft", "10.32.0.0/16"), network("b", "weft", "10.48.0.0/16")];
        docker.contents().networks = two.to_vec();
        assert!(message().await.contains("10.48.0.0/16"));
        assert_eq!(ids(&docker), ["b"]);
        docker.contents().networks.push(is_customised);
        assert!(message().await.contains("b, c"));
        assert_eq!(ids(&docker), ["b", "c"]);
    }
}
