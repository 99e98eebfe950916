//! Registers the names that each Compose project claims, even while its containers are stopped: see
//! [`weft_api::project`].

use std::collections::BTreeSet;

use weft_api::endpoint::{Endpoints, Owner};
use weft_api::project::{CLAIM_ADDRESS, Claim};
use weft_api::{CallError, Client, ContainerId};
use weft_attach::calls::{add_name, remove_names};
use weft_attach::docker_client::ListedContainer;
use weft_attach::names::claims;

use super::inventory::Inventory;

/// Reconciles the registered claims with Docker's containers.
pub(super) async fn reconcile(
    router: &Client,
    records: &Endpoints,
    containers: &[ListedContainer],
    inventory: &Inventory,
) -> anyhow::Result<()> {
    let Some(domain) = &records.network.domain else {
        return Ok(());
    };
    let registered: BTreeSet<(ContainerId, Claim)> = records
        .of(Owner::Compose)
        .flat_map(|holder| &holder.names)
        .filter_map(|record| Some((record.container.clone(), Claim::parse(&record.name, domain)?)))
        .collect();

    let mut wanted = BTreeSet::new();
    // The services whose containers have their name on no network, as with `use_service_name_alias: false`.
    let mut withheld = BTreeSet::new();
    for container in containers {
        // Under the container's own id a claim would be suspended with its names.
        let holder = Owner::Compose.id(container.id.short())?;
        if let Some(names) = inventory.names_of(container) {
            let own = claims(names, domain);
            withheld.extend(container.service.as_ref().filter(|service| !own.contains(service)));
            wanted.extend(own.into_iter().map(|claim| (holder.clone(), claim)));
        } else {
            // Docker's list has no aliases, so a stopped container keeps the claims that it had while running.
            wanted.extend(registered.iter().filter(|(of, _)| *of == holder).cloned());
            wanted.extend(container.service.clone().map(|claim| (holder, claim)));
        }
    }

    // A project keeps the names of removed containers while it has others here, so that no other project answers for them.
    let present: BTreeSet<Claim> = wanted.iter().map(|(_, claim)| claim.clone()).collect();
    let projects: BTreeSet<&String> = present.iter().map(|claim| &claim.project).collect();
    let absent = registered.iter().filter(|(_, claim)| !present.contains(claim) && !withheld.contains(claim));
    wanted.extend(absent.filter(|(_, claim)| projects.contains(&claim.project)).cloned());

    for (holder, claim) in wanted.difference(&registered) {
        match add_name(router, holder, &claim.record(domain), CLAIM_ADDRESS).await {
            // Docker allows names that are invalid in DNS. The router logs the refusal.
            Ok(()) | Err(CallError::Refused { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    for (holder, claim) in registered.difference(&wanted) {
        remove_names(router, holder, Some(&claim.record(domain)), None).await?;
    }
    Ok(())
}
