//! The interfaces that this host has on the network, as `weft ps` shows them.
//!
//! Addresses are read from the interfaces, not from the router's records, because this command is used to investigate
//! when the two disagree.

use std::collections::BTreeSet;
use std::str::FromStr;

use weft_api::endpoint::{Endpoint, Endpoints, Owner};
use weft_api::{CallError, Cidr, Client, ContainerId};
use weft_linux::net::netns::NetNs;
use weft_wire::MacAddr;

use crate::docker_client::{Docker, DockerError};
use crate::{AttachableContainer, IFNAME, ParseTargetError, Target, addresses_of, by_cni};

/// A container's or the host's interface on the network, as `weft ps` lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedInterface {
    /// The container as the user named it, or its short id if the user listed all containers.
    pub container: String,
    /// The interface's MAC address.
    pub mac: MacAddr,
    /// The interface's IP addresses.
    pub addresses: Vec<Cidr>,
}

/// The host or container whose interfaces are to be listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListTarget {
    /// The host, with the addresses that `weft attach --host` gave it.
    Host,
    /// The container that this target names.
    Container(Target),
}

impl FromStr for ListTarget {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            ContainerId::EXPOSE => Ok(Self::Host),
            container => container.parse().map(Self::Container),
        }
    }
}

/// Lists the interfaces of the given targets or, without any, of the host and all its running containers. A container
/// that is not on the network is left out.
pub async fn list(client: &Client, which: &[ListTarget]) -> anyhow::Result<Vec<ListedInterface>> {
    if which.is_empty() {
        return all(client).await;
    }
    let mut listed = Vec::new();
    for which in which {
        let target = match which {
            ListTarget::Host => {
                listed.push(host(&client.endpoints().await?));
                continue;
            }
            ListTarget::Container(target) => target,
        };
        let found = AttachableContainer::find(target).await;
        let name = target.to_string();
        let attachments = by_cni::attachments_of(client, target, &found).await;
        if attachments.is_empty() {
            if let Some(ns) = &found?.ns {
                listed.extend(interfaces(&name, ns).await?);
            }
            continue;
        }

        let mut own = match &found {
            Ok(AttachableContainer { ns: Some(ns), .. }) => interfaces(&name, ns).await?,
            Ok(_) | Err(_) => Vec::new(),
        };
        for recorded in attachments.iter().filter_map(attached_by_cni) {
            if own.iter().all(|other| other.mac != recorded.mac) {
                own.push(ListedInterface { container: name.clone(), ..recorded });
            }
        }
        listed.extend(own);
    }
    Ok(listed)
}

/// Lists the host, then every container that Docker runs or that holds an address.
async fn all(client: &Client) -> anyhow::Result<Vec<ListedInterface>> {
    let records = match client.endpoints().await {
        Err(error @ CallError::NotRunning { .. }) => return list_without_router(error).await,
        result => result?,
    };
    match Docker::open().await {
        Ok(docker) => list_with_records(&records, Some(&docker)).await,
        Err(DockerError::Absent { .. } | DockerError::Stopped) => list_with_records(&records, None).await,
        Err(error) => Err(error.into()),
    }
}

/// Lists Docker's containers while no router runs, since their interfaces still exist. Without Docker, returns the
/// error `no_router`.
async fn list_without_router(no_router: CallError) -> anyhow::Result<Vec<ListedInterface>> {
    let Ok(docker) = Docker::open().await else {
        return Err(no_router.into());
    };
    list_containers(docker.running().await?, Some(&docker)).await
}

async fn list_containers(
    ids: impl IntoIterator<Item = ContainerId>,
    docker: Option<&Docker>,
) -> anyhow::Result<Vec<ListedInterface>> {
    let mut listed = Vec::new();
    for id in ids {
        // An id whose container has stopped meanwhile, or that is no container's, has nothing to show.
        if let Some(AttachableContainer { ns: Some(ns), .. }) = AttachableContainer::of_id(&id, docker).await {
            listed.extend(interfaces(id.short(), &ns).await?);
        }
    }
    Ok(listed)
}

async fn list_with_records(records: &Endpoints, docker: Option<&Docker>) -> anyhow::Result<Vec<ListedInterface>> {
    let holders = records.endpoints.iter().filter(|endpoint| !endpoint.addresses.is_empty());
    let mut ids: BTreeSet<ContainerId> = holders.map(|endpoint| endpoint.id.clone()).collect();
    if let Some(docker) = docker {
        ids.extend(docker.running().await?);
    }
    let mut listed = vec![host(records)];
    listed.extend(list_containers(ids, docker).await?);
    listed.extend(records.of(Owner::Cni).filter_map(attached_by_cni));
    Ok(listed)
}

/// Describes a CNI attachment from the router's record, because only its engine knows its namespace.
fn attached_by_cni(attachment: &Endpoint) -> Option<ListedInterface> {
    Some(ListedInterface {
        container: attachment.id.short().to_owned(),
        mac: attachment.interfaces.first()?.mac,
        addresses: attachment.addresses.clone(),
    })
}

/// Describes the host. Its bridge has the MAC address that is derived from the router's peer name.
fn host(records: &Endpoints) -> ListedInterface {
    let exposed = records.get(&ContainerId::expose());
    ListedInterface {
        container: ContainerId::EXPOSE.to_owned(),
        mac: records.peer.to_mac(),
        addresses: exposed.map(|host| host.addresses.clone()).unwrap_or_default(),
    }
}

async fn interfaces(container: &str, ns: &NetNs) -> anyhow::Result<Vec<ListedInterface>> {
    let views = weft_linux::container::attach::inspect(ns, IFNAME).await?;
    Ok(views
        .iter()
        .map(|view| ListedInterface {
            container: container.to_owned(),
            mac: view.mac,
            addresses: addresses_of(view).collect(),
        })
        .collect())
}

#[cfg(test)]
mod tests {
    use weft_api::interface::InterfaceOptions;

    use super::*;
    use crate::testing::{FakeRouter, Netns, cidr, container, on_a_host};
    use crate::{AttachOptions, attach};

    #[test]
    #[ignore = "needs root"]
    fn the_host_is_listed_first_and_then_only_attached_containers() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let Netns { target, .. } = &container();
            let unattached = container();
            let interface = InterfaceOptions { multicast_route: false, dns: false, bandwidth: None };
            let options = AttachOptions { name: None, interface, ..AttachOptions::default() };
            let done = attach(&router.client, target, &[], &options).await;
            let addresses = done.unwrap().addresses;
            let exposed = vec![cidr("10.32.0.200/16")];
            router.state().held.insert(ContainerId::expose(), exposed.clone());

            let listed = list_with_records(&router.client.endpoints().await.unwrap(), None).await;
            let [host, attached] = &listed.unwrap()[..] else {
                panic!("two are on the network");
            };
            assert_eq!(host.container, "weft:expose");
            assert_eq!((host.mac.to_string().as_str(), &host.addresses), ("02:00:00:00:00:01", &exposed));
            assert_eq!(attached.addresses, addresses);

            let listed = list(&router.client, &[target.clone(), unattached.target.clone()].map(ListTarget::Container))
                .await
                .unwrap();
            assert_eq!(listed.len(), 1);
            assert_eq!((&listed[0].container, listed[0].mac), (&target.to_string(), attached.mac));
        });
    }
}
