//! Registers which names each Compose project has, also while their containers do not run: see [`weft_api::project`].

use std::collections::{BTreeMap, BTreeSet};

use weft_api::endpoint::{Endpoints, Owner};
use weft_api::project::{CLAIM_ADDRESS, Claim};
use weft_api::{CallError, Client, ContainerId};

use crate::DockerNames;
use crate::attach::names::claims;
use crate::calls::{add_name, remove_names};
use crate::docker_client::ListedContainer;

/// Makes the registered claims those of the containers that Docker has. `called` has the names of running ones.
pub(super) async fn reconcile(
    router: &Client,
    records: &Endpoints,
    seen: &[ListedContainer],
    called: &BTreeMap<ListedContainer, DockerNames>,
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
    for container in seen {
        // Under the container's own id a claim would be suspended with its names.
        let holder = Owner::Compose.id(container.id.short())?;
        let held = |claim: Claim| (holder.clone(), claim);
        wanted.extend(container.service.clone().map(held));
        match called.get(container) {
            Some(names) => wanted.extend(claims(names, domain).into_iter().map(held)),
            // Docker's list has no aliases, so they stay as they were when it ran.
            None => wanted.extend(registered.iter().filter(|(of, _)| *of == holder).cloned()),
        }
    }
    for (holder, claim) in wanted.difference(&registered) {
        match add_name(router, holder, &claim.record(domain), CLAIM_ADDRESS).await {
            // What Docker allows is not always a name. The router logs that.
            Ok(()) | Err(CallError::Refused { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    for (holder, claim) in registered.difference(&wanted) {
        remove_names(router, holder, Some(&claim.record(domain)), None).await?;
    }
    Ok(())
}
