//! Removes addresses from a container, and the interface along with the last one.
//!
//! Nothing here waits for other peers, so a container can always be removed down. The container need not be running, so a
//! dead one's addresses can be freed.

use anyhow::bail;
use weft_api::endpoint::Detach;
use weft_api::types::Network;
use weft_api::{Cidr, Client, ContainerId};

use crate::find::FindError;
use crate::obtain::or_default;
use crate::{AddressSpec, AttachableContainer, IFNAME, Target, is_ifname};

/// Removes the given addresses from a container, or by default those in the default subnet. Returns the addresses
/// removed, which may be none.
///
/// # Errors
/// The container is not found, or the router refuses. Completed steps are kept; detaching again resumes.
pub async fn detach(client: &Client, target: &Target, addresses: &[AddressSpec]) -> anyhow::Result<Vec<Cidr>> {
    let network = client.network().await?;
    let mut removed = Vec::new();
    for container in find_containers(client, target).await? {
        removed.extend(detach_one(client, target, &container, addresses, &network).await?);
    }
    Ok(removed)
}

/// Finds the target's container. For a process that has exited, returns every recorded container with its PID.
async fn find_containers(client: &Client, target: &Target) -> anyhow::Result<Vec<AttachableContainer>> {
    let (error, pid) = match (AttachableContainer::find(target).await, target) {
        (Ok(container), _) => return Ok(vec![container]),
        (Err(error @ FindError::NoProcess(_)), Target::Pid(pid)) => (error, *pid),
        (Err(error), Target::Pid(_) | Target::NetNs(_) | Target::Docker(_)) => {
            return Err(error.into());
        }
    };
    let endpoints = client.endpoints().await?.endpoints.into_iter();
    let mut ids: Vec<ContainerId> = endpoints.map(|endpoint| endpoint.id).collect();
    ids.retain(|id| AttachableContainer::is_of_pid(id, pid));
    if ids.is_empty() {
        return Err(error.into());
    }
    Ok(ids.into_iter().map(|id| AttachableContainer { id, ns: None, docker: None }).collect())
}

async fn detach_one(
    client: &Client,
    target: &Target,
    container: &AttachableContainer,
    addresses: &[AddressSpec],
    network: &Network,
) -> anyhow::Result<Vec<Cidr>> {
    let held = client.addresses(&container.id).await?;
    let mut to_remove = selected(addresses, &held, network);
    // An address that the router has forgotten, for example in a reset, may still be on the interface.
    let views = match &container.ns {
        Some(ns) => weft_linux::container::attach::inspect(ns, IFNAME).await?,
        None => Vec::new(),
    };
    let ours = views.iter().filter(|view| is_ifname(&view.name));
    let on_interfaces: Vec<_> = ours.flat_map(|view| &view.addresses).collect();

    let mut has_exact_spec = false;
    for spec in addresses {
        let AddressSpec::Exact(cidr) = spec else {
            continue;
        };
        has_exact_spec = true;
        let is_selected = to_remove.iter().any(|selected| selected.addr() == cidr.addr());
        if !is_selected && on_interfaces.iter().any(|present| present.addr() == cidr.addr()) {
            to_remove.push(*cidr);
        }
    }

    if to_remove.is_empty() && !held.is_empty() && !has_exact_spec {
        let held: Vec<String> = held.iter().map(Cidr::to_string).collect();
        let held = held.join(", ");
        bail!("{target} holds no such address; it holds {held}: name the one to take back");
    }
    if to_remove.is_empty() {
        return Ok(to_remove);
    }

    if let Some(ns) = &container.ns {
        for view in views.iter().filter(|view| is_ifname(&view.name)) {
            weft_linux::container::attach::detach(ns, &view.name, Some(&to_remove)).await?;
        }
    }
    client.detach(&container.id, &Detach::Addresses(to_remove.iter().map(|cidr| cidr.addr()).collect())).await?;
    Ok(to_remove)
}

/// Returns the addresses in `held` that `specs` select. Empty `specs` select the default subnets.
pub(crate) fn selected(specs: &[AddressSpec], held: &[Cidr], network: &Network) -> Vec<Cidr> {
    held.iter()
        .copied()
        .filter(|cidr| or_default(specs).iter().any(|spec| spec.selects(*cidr, network.default_subnets())))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FakeRouter, Netns, cidr, container, on_a_host, on_interface};
    use crate::{AttachOptions, attach};

    fn specs(texts: &[&str]) -> Vec<AddressSpec> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    async fn attach_as_c1(router: &FakeRouter, target: &Target, addresses: &[&str]) {
        let options = AttachOptions { name: Some("c1".to_owned()), ..AttachOptions::default() };
        attach(&router.client, target, &specs(addresses), &options).await.unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn detaching_the_last_address_removes_the_interface() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let Netns { ns, target, .. } = &container();
            attach_as_c1(&router, target, &["net:default", "10.99.0.5/24"]).await;
            let removed = detach(&router.client, target, &[]).await.unwrap();
            assert_eq!(removed, [cidr("10.32.0.1/16")]);
            assert_eq!(on_interface(ns).await, Some(vec![cidr("10.99.0.5/24")]));
            assert_eq!(router.names().len(), 1);
            let [binding] = &router.bindings()[..] else {
                panic!("{:?}", router.bindings());
            };
            assert_eq!(binding.addresses, [cidr("10.99.0.5/24").addr()]);

            let error = detach(&router.client, target, &[]).await.unwrap_err();
            let expected = format!("{target} holds no such address; it holds 10.99.0.5/24: name the one to take back");
            assert_eq!(error.to_string(), expected);

            let last = specs(&["10.99.0.5/24"]);
            detach(&router.client, target, &last).await.unwrap();
            assert_eq!((router.held(), on_interface(ns).await), (vec![], None));
            assert_eq!((router.names(), router.bindings()), (vec![], vec![]));
            assert_eq!(detach(&router.client, target, &[]).await.unwrap(), []);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn detaching_a_dead_container_frees_its_addresses() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let container = container();
            attach_as_c1(&router, &container.target, &[]).await;
            container.end();
            let removed = detach(&router.client, &container.target, &[]).await.unwrap();
            assert_eq!((removed.len(), router.held()), (1, vec![]));
        });
    }

    #[tokio::test]
    async fn detaching_an_exited_process_by_pid_frees_its_addresses() {
        let router = FakeRouter::start();
        let held = |id: &str| (ContainerId::new(id).unwrap(), vec![cidr("10.32.0.9/16")]);
        let number = 4_000_000_001_u32;
        router.state().held.extend([held(&format!("pid-{number}-5")), held("pid-40-5")]);
        let target = Target::Pid(number);
        assert_eq!(detach(&router.client, &target, &[]).await.unwrap().len(), 1);
        assert_eq!(router.held().len(), 1);
        let error = detach(&router.client, &Target::Pid(number - 1), &[]).await;
        assert!(error.unwrap_err().is::<FindError>());
    }
}
