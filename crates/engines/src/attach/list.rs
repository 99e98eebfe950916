//! The interfaces that this host has on the network, as `weft ps` shows them.
//!
//! Addresses are read from the interfaces, not from the router's records, because this command is used to investigate
//! when the two disagree.

use std::collections::BTreeSet;
use std::str::FromStr;

use weft_api::endpoint::{Endpoint, Endpoints, Owner};
use weft_api::{CallError, Cidr, Client, ContainerId};
use weft_linux::container::attach::InterfaceView;
use weft_linux::net::netns::NetNs;
use weft_wire::MacAddr;

use crate::attach::{IFNAME, addresses_of, by_cni};
use crate::docker_client::{Docker, DockerError};
use crate::{Container, ParseTargetError, Target};

/// One interface on the network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The container as it was named; by its short id if it was not.
    pub container: String,
    /// The interface's address.
    pub mac: MacAddr,
    /// Its IP addresses.
    pub addresses: Vec<Cidr>,
}

/// Whose interfaces are meant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Which {
    /// The host's own, which it has by `weft expose`.
    Host,
    /// Those of a container.
    Container(Target),
}

impl FromStr for Which {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            ContainerId::EXPOSE => Ok(Self::Host),
            container => container.parse().map(Self::Container),
        }
    }
}

/// The interfaces of these, or of the host and all containers that run on it. A container that is not on
/// the network is left out.
pub async fn list(client: &Client, which: &[Which]) -> anyhow::Result<Vec<Listed>> {
    if which.is_empty() {
        return all(client).await;
    }
    let mut listed = Vec::new();
    for which in which {
        let target = match which {
            Which::Host => {
                listed.push(host(&client.endpoints().await?));
                continue;
            }
            Which::Container(target) => target,
        };
        let (found, name) = (Container::find(target).await, target.to_string());
        let attachments = by_cni::of(client, target, &found).await;
        if attachments.is_empty() {
            if let Some(ns) = &found?.ns {
                listed.extend(interfaces(&name, ns).await?);
            }
            continue;
        }
        let mut own = match &found {
            Ok(Container { ns: Some(ns), .. }) => interfaces(&name, ns).await?,
            Ok(_) | Err(_) => Vec::new(),
        };
        for one in attachments.iter().filter_map(attached_by_cni) {
            if own.iter().all(|other| other.mac != one.mac) {
                own.push(Listed { container: name.clone(), ..one });
            }
        }
        listed.extend(own);
    }
    Ok(listed)
}

/// The host, then every container that Docker runs or that holds an address.
async fn all(client: &Client) -> anyhow::Result<Vec<Listed>> {
    let records = match client.endpoints().await {
        Err(error @ CallError::NotRunning { .. }) => return of_docker(error).await,
        answered => answered?,
    };
    match Docker::open().await {
        Ok(docker) => of_holders(&records, Some(&docker)).await,
        Err(DockerError::Absent { .. }) => of_holders(&records, None).await,
        Err(error) => Err(error.into()),
    }
}

/// Docker's containers, whose interfaces are there without a router too. Without Docker there is only that to say.
async fn of_docker(no_router: CallError) -> anyhow::Result<Vec<Listed>> {
    let Ok(docker) = Docker::open().await else {
        return Err(no_router.into());
    };
    of_containers(docker.running().await?, Some(&docker)).await
}

async fn of_containers(
    ids: impl IntoIterator<Item = ContainerId>,
    docker: Option<&Docker>,
) -> anyhow::Result<Vec<Listed>> {
    let mut listed = Vec::new();
    for id in ids {
        // One that ended since, or is the host's own, has nothing to show.
        if let Some(Container { ns: Some(ns), .. }) = Container::of_id(&id, docker).await {
            listed.extend(interfaces(id.short(), &ns).await?);
        }
    }
    Ok(listed)
}

async fn of_holders(records: &Endpoints, docker: Option<&Docker>) -> anyhow::Result<Vec<Listed>> {
    let holders = records.endpoints.iter().filter(|endpoint| !endpoint.addresses.is_empty());
    let mut ids: BTreeSet<ContainerId> = holders.map(|endpoint| endpoint.id.clone()).collect();
    if let Some(docker) = docker {
        ids.extend(docker.running().await?);
    }
    let mut listed = vec![host(records)];
    listed.extend(of_containers(ids, docker).await?);
    listed.extend(records.of(Owner::Cni).filter_map(attached_by_cni));
    Ok(listed)
}

/// A container of podman or another engine that alone knows its namespace, as the router has it.
fn attached_by_cni(attachment: &Endpoint) -> Option<Listed> {
    Some(Listed {
        container: attachment.id.short().to_owned(),
        mac: attachment.interfaces.first()?.mac,
        addresses: attachment.addresses.clone(),
    })
}

/// The host: its bridge has the address made from the router's name.
fn host(records: &Endpoints) -> Listed {
    let exposed = records.get(&ContainerId::expose());
    Listed {
        container: ContainerId::EXPOSE.to_owned(),
        mac: records.peer.to_mac(),
        addresses: exposed.map(|host| host.addresses.clone()).unwrap_or_default(),
    }
}

async fn interfaces(container: &str, ns: &NetNs) -> anyhow::Result<Vec<Listed>> {
    let views = weft_linux::container::attach::inspect(ns, IFNAME).await?;
    let listed = |view: &InterfaceView| Listed {
        container: container.to_owned(),
        mac: view.mac,
        addresses: addresses_of(view).collect(),
    };
    Ok(views.iter().map(listed).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attach::{AttachOptions, attach};
    use crate::testing::{FakeRouter, Netns, cidr, container, on_a_host};

    #[test]
    #[ignore = "needs root"]
    fn the_host_comes_first_and_then_whoever_has_an_interface() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let Netns { target, .. } = &container();
            let unattached = container();
            let options = AttachOptions { name: None, multicast_route: false, dns: false, ..AttachOptions::default() };
            let done = attach(&router.client, target, &[], &options).await;
            let addresses = done.unwrap().addresses;
            let exposed = vec![cidr("10.32.0.200/16")];
            router.books().held.insert(ContainerId::expose(), exposed.clone());

            let listed = of_holders(&router.client.endpoints().await.unwrap(), None).await;
            let [host, one] = &listed.unwrap()[..] else {
                panic!("two are on the network");
            };
            assert_eq!(host.container, "weft:expose");
            assert_eq!((host.mac.to_string().as_str(), &host.addresses), ("02:00:00:00:00:01", &exposed));
            assert_eq!(one.addresses, addresses);

            let listed =
                list(&router.client, &[target.clone(), unattached.target.clone()].map(Which::Container)).await.unwrap();
            assert_eq!(listed.len(), 1);
            assert_eq!((&listed[0].container, listed[0].mac), (&target.to_string(), one.mac));
        });
    }
}
