//! Puts the host itself on the network, by giving its bridge addresses.
//!
//! The router assigns them, since it must also restore them after a restart. This module only obtains and frees them,
//! as for any container.

use anyhow::bail;
use weft_api::endpoint::Detach;
use weft_api::types::Expose;
use weft_api::{Called, Cidr, Client, ContainerId};

use crate::calls::{add_name, ignore_not_found};
use crate::detach::selected;
use crate::{AddressSpec, AttachError, obtain};

/// The source addresses that the host masquerades in traffic between the network and the outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Masquerade {
    /// No traffic is masqueraded.
    Nobody,
    /// Traffic is masqueraded in both directions, since containers may have no return route to the outside.
    Everybody,
    /// Only traffic from containers, which use the host as their gateway, is masqueraded. Containers see the real
    /// clients of published ports.
    Containers,
}

/// Gives the host addresses on the network, and optionally a name. Repeating the call changes nothing and returns the
/// same result.
///
/// # Errors
/// No address is available, or the router refuses; partial changes are rolled back.
pub async fn expose(
    client: &Client,
    addresses: &[AddressSpec],
    name: Option<&str>,
    masquerade: Masquerade,
) -> anyhow::Result<Vec<Cidr>> {
    let id = ContainerId::expose();
    let (network, held) = tokio::try_join!(client.network(), client.addresses(&id))?;
    let request = obtain::request(addresses, &network, None)?;
    let obtained = match obtain::send(client, &id, &request, &held).await {
        Err(AttachError::Interrupted) => bail!("interrupted: nothing was exposed"),
        attached => attached?.addresses,
    };
    if let Err(error) = put_on_bridge(client, &obtained, name, masquerade).await {
        for cidr in obtained.iter().filter(|cidr| !held.contains(cidr)) {
            let _ = client.hide(*cidr).await;
        }
        obtain::undo(client, &id, &held).await;
        return Err(error.into());
    }
    Ok(obtained)
}

async fn put_on_bridge(client: &Client, addresses: &[Cidr], name: Option<&str>, masquerade: Masquerade) -> Called<()> {
    for cidr in addresses.iter().copied() {
        let request = Expose {
            cidr,
            masquerade: masquerade != Masquerade::Nobody,
            gateway: masquerade == Masquerade::Containers,
        };
        client.expose(&request).await?;
        if let Some(name) = name {
            add_name(client, &ContainerId::expose(), name, cidr.addr()).await?;
        }
    }
    Ok(())
}

/// Removes the given addresses from the host, or by default those in the default subnet. Returns the addresses removed,
/// which may be none.
///
/// # Errors
/// The router refused, or is not running. Completed steps are kept; hiding again resumes.
pub async fn hide(client: &Client, addresses: &[AddressSpec]) -> anyhow::Result<Vec<Cidr>> {
    let id = ContainerId::expose();
    let network = client.network().await?;
    let held = client.addresses(&id).await?;
    let to_remove = selected(addresses, &held, &network);
    for cidr in &to_remove {
        ignore_not_found(client.hide(*cidr).await)?;
        client.detach(&id, &Detach::Addresses(vec![cidr.addr()])).await?;
    }
    Ok(to_remove)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FakeRouter, cidr};

    #[tokio::test]
    async fn expose_is_idempotent_and_hide_removes_addresses_and_names() {
        let router = FakeRouter::start();
        let first = expose(&router.client, &[], Some("gw"), Masquerade::Everybody).await.unwrap();
        assert_eq!(first, [cidr("10.32.0.1/16")]);
        let again = expose(&router.client, &[], Some("gw"), Masquerade::Everybody).await.unwrap();
        assert_eq!(again, first);
        assert_eq!((router.exposed(), router.names().len()), (first.clone(), 1));
        assert_eq!(hide(&router.client, &[]).await.unwrap(), first);
        assert_eq!((router.held(), router.names()), (vec![], vec![]));
        assert_eq!(router.exposed(), []);
        assert_eq!(hide(&router.client, &[]).await.unwrap(), []);
    }

    #[tokio::test]
    async fn a_failed_expose_frees_only_its_new_addresses() {
        let router = FakeRouter::start();
        router.state().refuse_exposing = true;
        let error = expose(&router.client, &[], Some("gw"), Masquerade::Everybody).await.unwrap_err();
        assert_eq!(error.to_string(), "there is no nft");
        assert_eq!((router.held(), router.names()), (vec![], vec![]));

        router.state().refuse_exposing = false;
        let first = expose(&router.client, &[], None, Masquerade::Everybody).await.unwrap();
        router.state().refuse_names = true;
        let both = ["net:default", "10.99.0.1/24"].map(|text| text.parse().unwrap());
        expose(&router.client, &both, Some("gw"), Masquerade::Everybody).await.unwrap_err();
        assert_eq!((router.held(), router.exposed()), (first.clone(), first));
    }
}
