//! Removes addresses from a container, and the interface along with the last one.
//!
//! Nothing here waits for other peers, so a container can always be taken down. The container need not be running, so a
//! dead one's addresses can be freed.

use anyhow::bail;
use weft_api::endpoint::Detach;
use weft_api::types::Network;
use weft_api::{Cidr, Client, ContainerId};

use crate::attach::find::FindError;
use crate::attach::obtain::or_default;
use crate::attach::{IFNAME, is_ifname};
use crate::{AddressSpec, Container, Target};

/// Removes the given addresses from a container, or by default those in the default subnet. Returns the addresses
/// removed, which may be none.
///
/// # Errors
/// The container is not found, or the router refuses. Completed steps are kept; detaching again resumes.
pub async fn detach(client: &Client, target: &Target, addresses: &[AddressSpec]) -> anyhow::Result<Vec<Cidr>> {
    let network = client.network().await?;
    let mut taken = Vec::new();
    for container in found(client, target).await? {
        taken.extend(detach_one(client, target, &container, addresses, &network).await?);
    }
    Ok(taken)
}

/// The container; for a process that is gone, all that were filed under its number.
async fn found(client: &Client, target: &Target) -> anyhow::Result<Vec<Container>> {
    let (error, pid) = match (Container::find(target).await, target) {
        (Ok(container), _) => return Ok(vec![container]),
        (Err(error @ FindError::NoProcess(_)), Target::Pid(pid)) => (error, *pid),
        (Err(error), Target::Pid(_) | Target::NetNs(_) | Target::Docker(_)) => {
            return Err(error.into());
        }
    };
    let endpoints = client.endpoints().await?.endpoints.into_iter();
    let mut ids: Vec<ContainerId> = endpoints.map(|endpoint| endpoint.id).collect();
    ids.retain(|id| Container::is_of_pid(id, pid));
    if ids.is_empty() {
        return Err(error.into());
    }
    let gone = |id| Container { id, ns: None, docker: None };
    Ok(ids.into_iter().map(gone).collect())
}

async fn detach_one(
    client: &Client,
    target: &Target,
    container: &Container,
    addresses: &[AddressSpec],
    network: &Network,
) -> anyhow::Result<Vec<Cidr>> {
    let held = client.addresses(&container.id).await?;
    let mut meant = selected(addresses, &held, network);
    // An address the router forgot, by a reset say, may still be on the interface.
    let views = match &container.ns {
        Some(ns) => weft_linux::container::attach::inspect(ns, IFNAME).await?,
        None => Vec::new(),
    };
    let ours = views.iter().filter(|view| is_ifname(&view.name));
    let there: Vec<_> = ours.flat_map(|view| &view.addresses).collect();
    let mut exact = false;
    for spec in addresses {
        let AddressSpec::Exact(cidr) = spec else {
            continue;
        };
        exact = true;
        let held = meant.iter().any(|held| held.addr() == cidr.addr());
        if !held && there.iter().any(|has| has.addr() == cidr.addr()) {
            meant.push(*cidr);
        }
    }
    if meant.is_empty() && !held.is_empty() && !exact {
        let held: Vec<String> = held.iter().map(Cidr::to_string).collect();
        let held = held.join(", ");
        bail!("{target} holds no such address; it holds {held}: name the one to take back");
    }
    if meant.is_empty() {
        return Ok(meant);
    }
    if let Some(ns) = &container.ns {
        for view in views.iter().filter(|view| is_ifname(&view.name)) {
            weft_linux::container::attach::detach(ns, &view.name, Some(&meant)).await?;
        }
    }
    client.detach(&container.id, &Detach::Addresses(meant.iter().map(|cidr| cidr.addr()).collect())).await?;
    Ok(meant)
}

/// The held addresses that are meant.
pub(crate) fn selected(specs: &[AddressSpec], held: &[Cidr], network: &Network) -> Vec<Cidr> {
    let meant = |held: &&Cidr| {
        let selects = |spec: &AddressSpec| spec.selects(**held, network.default_subnets());
        or_default(specs).iter().any(selects)
    };
    held.iter().filter(meant).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attach::{AttachOptions, attach};
    use crate::testing::{FakeRouter, Netns, cidr, container, on_a_host, on_interface};

    fn specs(texts: &[&str]) -> Vec<AddressSpec> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    async fn attached(router: &FakeRouter, target: &Target, addresses: &[&str]) {
        let options = AttachOptions { name: Some("c1".to_owned()), ..AttachOptions::default() };
        let done = attach(&router.client, target, &specs(addresses), &options).await;
        done.unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn addresses_go_one_by_one_and_the_interface_with_the_last() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let Netns { ns, target, .. } = &container();
            attached(&router, target, &["net:default", "10.99.0.5/24"]).await;
            let taken = detach(&router.client, target, &[]).await.unwrap();
            assert_eq!(taken, [cidr("10.32.0.1/16")]);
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
    fn what_a_dead_container_held_is_freed() {
        on_a_host(|| async {
            let router = FakeRouter::start();
            let container = container();
            attached(&router, &container.target, &[]).await;
            container.end();
            let taken = detach(&router.client, &container.target, &[]).await.unwrap();
            assert_eq!((taken.len(), router.held()), (1, vec![]));
        });
    }

    #[tokio::test]
    async fn what_a_dead_process_held_is_freed_by_its_number() {
        let router = FakeRouter::start();
        let held = |id: &str| (ContainerId::new(id).unwrap(), vec![cidr("10.32.0.9/16")]);
        let number = 4_000_000_001_u32;
        router.books().held.extend([held(&format!("pid-{number}-5")), held("pid-40-5")]);
        let target = Target::Pid(number);
        assert_eq!(detach(&router.client, &target, &[]).await.unwrap().len(), 1);
        assert_eq!(router.held().len(), 1);
        let error = detach(&router.client, &Target::Pid(number - 1), &[]).await;
        assert!(error.unwrap_err().is::<FindError>());
    }
}
