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

use super::{DRIVER, is_our_driver};
use crate::docker_client::model::Network;
use crate::docker_client::{Docker, DockerError};

/// Its default name.
pub const DOCKER_NETWORK: &str = "weft";
/// How long Docker may take to remove a network.
const REMOVING: Duration = Duration::from_secs(10);

/// Whether the error is transient.
pub(super) fn passes(trouble: &anyhow::Error) -> bool {
    match trouble.downcast_ref::<DockerError>() {
        Some(error) => !error.is_refusal(),
        None => trouble.is::<CallError>(),
    }
}

/// One of that name and of our driver.
struct Candidate {
    id: String,
    subnet: String,
    /// A container is on it, which may be stopped.
    used: bool,
    /// Somebody made it otherwise than we do.
    chosen: bool,
}

impl Candidate {
    async fn of(docker: &Docker, network: Network) -> Result<Self, DockerError> {
        let (id, config) = (network.id, network.ipam.config);
        let chosen = config.len() != 1 || network.internal || !network.options.is_empty() || !network.labels.is_empty();
        Ok(Self {
            used: docker.is_network_used(&id).await?,
            subnet: { config.into_iter() }.find_map(|config| config.subnet).unwrap_or_default(),
            chosen,
            id,
        })
    }

    const fn may_go(&self) -> bool {
        !self.used && !self.chosen
    }
}

/// Creates the network of this name if it is missing, and removes surplus ones.
pub(super) async fn reconcile_network(docker: &Docker, router: &Client, name: &str) -> anyhow::Result<()> {
    let mut subnets = router.network().await?.default_subnets();
    let subnet = subnets
        .find(|subnet| subnet.addr().is_ipv4())
        .context("no range of IPv4 addresses is set (--ipalloc-range), and this network needs one")?;
    let wanted = subnet.to_string();
    let (mut ours, mut foreign) = (Vec::new(), None);
    for network in docker.networks_called(name).await? {
        if is_our_driver(&network.driver) {
            ours.push(Candidate::of(docker, network).await?);
        } else {
            let Network { driver, id, .. } = network;
            foreign = Some(anyhow!(
                "there is a network of that name of the driver {driver}: remove it with `docker network rm {id}` if nobody needs it, or make one for weft under another name with `docker network create -d {DRIVER} --ipam-driver {DRIVER} NAME`"
            ));
        }
    }
    // The one that stays comes first.
    ours.sort_by_key(|one| (!one.used, !one.chosen, one.subnet != wanted));
    let mut left: Vec<Candidate> = Vec::new();
    for one in ours {
        if one.may_go() && (!left.is_empty() || one.subnet != wanted) {
            docker.remove_network(&one.id).await?;
            info!(id = one.id, "removed a surplus Docker network {name}");
        } else {
            left.push(one);
        }
    }
    if let Some(foreign) = foreign {
        return Err(foreign);
    }
    let id = match &*left {
        [] => {
            let id = docker.create_network(name, DRIVER, subnet).await?;
            info!(%subnet, "Docker has the network {name}");
            id
        }
        [one] if one.chosen || one.subnet == wanted => one.id.clone(),
        [one] => bail!(
            "it has the subnet {}, but new addresses are of {wanted}: remove the containers that are on it, and it is recreated",
            one.subnet
        ),
        _ => {
            let ids: Vec<_> = left.into_iter().map(|one| one.id).collect();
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

/// Removes all networks of that name that belong to this plugin.
///
/// # Errors
/// Docker does not answer in time, or refuses: containers are on the network.
pub async fn remove_docker_network(name: &str, socket: &Path) -> anyhow::Result<()> {
    let remove = async {
        let docker = match Docker::open_at(socket).await {
            Err(DockerError::Absent { .. }) => return Ok(()),
            opened => opened?,
        };
        for network in docker.networks_called(name).await? {
            if network.driver == DRIVER {
                docker.remove_network(&network.id).await?;
            }
        }
        Ok(())
    };
    timeout(REMOVING, remove).await.with_context(|| format!("Docker does not answer within {REMOVING:?}"))?
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{FakeDocker, FakeRouter};

    fn network(id: &str, driver: &str, subnet: &str) -> Value {
        let config = json!([{ "Subnet": subnet }]);
        json!({ "Id": id, "Name": DOCKER_NETWORK, "Driver": driver, "IPAM": { "Config": config } })
    }

    fn ids(docker: &FakeDocker) -> Vec<String> {
        let contents = docker.contents();
        contents.networks.iter().map(|network| &network["Id"]).map(|id| id.as_str().unwrap().to_owned()).collect()
    }

    #[tokio::test]
    async fn there_is_one_with_the_default_subnet_whatever_became_of_it() {
        let (router, docker) = (FakeRouter::start(), FakeDocker::start());
        let api = docker.open().await;
        for there in [
            vec![],
            vec![network("a", "weft", "10.32.0.0/16"), network("b", "weft", "10.32.0.0/16")],
            vec![network("a", "weft", "10.48.0.0/16"), network("b", "weft", "10.32.0.0/16")],
            vec![network("a", "weft", "10.48.0.0/16")],
        ] {
            docker.contents().networks = there;
            for _ in 0..2 {
                reconcile_network(&api, &router.client, DOCKER_NETWORK).await.unwrap();
                assert_eq!(ids(&docker).len(), 1);
            }
            let made = docker.contents().networks[0].clone();
            assert_eq!(made["IPAM"]["Config"][0]["Subnet"], "10.32.0.0/16");
            assert_eq!(made["Driver"], "weft");
        }
    }

    #[tokio::test]
    async fn what_docker_itself_refuses_does_not_pass_and_what_weft_does() {
        let (router, docker) = (FakeRouter::start(), FakeDocker::start());
        let api = docker.open().await;
        // Podman's answer, and Docker's that a plugin's errors come with.
        for (why, passes) in [
            ("unsupported driver weft: invalid argument", false),
            ("weft: the router does not answer", true),
            ("failed to create network: weft: there was no address", true),
            ("error looking up plugin: plugin \"weft\" not found", true),
        ] {
            docker.contents().refuse_networks = Some(why);
            let made = reconcile_network(&api, &router.client, DOCKER_NETWORK).await;
            assert_eq!(super::passes(&made.unwrap_err()), passes, "{why}");
        }
    }

    #[tokio::test]
    async fn what_is_used_or_somebody_elses_stays() {
        let (router, docker) = (FakeRouter::start(), FakeDocker::start());
        let api = docker.open().await;
        let message = async || {
            let done = reconcile_network(&api, &router.client, DOCKER_NETWORK).await;
            done.err().map(|trouble| trouble.to_string()).unwrap_or_default()
        };
        let foreign = network("a", "bridge", "172.18.0.0/16");
        docker.contents().networks = vec![foreign];
        assert!(message().await.contains("docker network rm a"));
        assert_eq!(ids(&docker), ["a"]);

        // A stopped container is on the second.
        let container = json!({ "Id": "c", "State": "exited",
            "NetworkSettings": { "Networks": { "weft": { "NetworkID": "b" } } } });
        docker.contents().containers.insert("c", container);
        let mut chosen = network("c", "weft", "10.50.0.0/16");
        chosen["Options"] = json!({ "weft.network": "blue" });
        let two = [network("a", "weft", "10.32.0.0/16"), network("b", "weft", "10.48.0.0/16")];
        docker.contents().networks = two.to_vec();
        assert!(message().await.contains("10.48.0.0/16"));
        assert_eq!(ids(&docker), ["b"]);
        docker.contents().networks.push(chosen);
        assert!(message().await.contains("b, c"));
        assert_eq!(ids(&docker), ["b", "c"]);
    }
}
