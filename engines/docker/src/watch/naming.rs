//! Keeps containers' names in sync with Docker.
//!
//! For containers on the plugin's networks we own all names, and reconcile them fully. Other containers' names were
//! registered when they were attached and may be user-chosen, so only Docker's changes are applied to them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tracing::warn;
use weft_api::endpoint::{Endpoints, Owner};
use weft_api::project::project_of;
use weft_api::{CallError, Client, ContainerId};
use weft_attach::DockerNames;
use weft_attach::calls::{add_name, remove_names};
use weft_attach::docker_client::{DockerContainer, Endpoint, ListedContainer, endpoint_names_id};
use weft_attach::names::{of_container, primary_name};
use weft_dns::docker;

use super::inventory::Inventory;

/// A DNS record as the router stores it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct NameRecord {
    /// The name with its domain, without a trailing dot.
    name: String,
    holder: ContainerId,
    addr: IpAddr,
}

impl NameRecord {
    fn new(name: &str, holder: &ContainerId, addr: IpAddr) -> Self {
        Self { name: name.to_owned(), holder: holder.clone(), addr }
    }
}

/// The state kept between reconciliations of containers' names.
#[derive(Debug, Default)]
pub(super) struct Naming {
    /// The fully qualified Docker names of attached containers at the previous reconciliation.
    previous: BTreeMap<ContainerId, Vec<String>>,
    /// The names that containers had before Docker renamed them, until the rename has been applied.
    former: BTreeMap<ContainerId, Vec<String>>,

    /// Names that the router rejected, so that each is logged once.
    refused: BTreeSet<String>,
}

impl Naming {
    /// Records containers' former names.
    pub(super) fn add_former_names(&mut self, renamed: Vec<(ContainerId, String)>) {
        for (id, name) in renamed {
            self.former.entry(id).or_default().push(name);
        }
    }

    /// Reconciles the router's names with Docker's containers.
    pub(super) async fn reconcile(
        &mut self,
        router: &Client,
        records: &Endpoints,
        containers: &[ListedContainer],
        inventory: &Inventory,
    ) -> anyhow::Result<()> {
        let Some(domain) = &records.network.domain else {
            return Ok(());
        };

        let attached: BTreeSet<&ContainerId> = inventory
            .running()
            .filter(|(container, _)| inventory.is_attached(container))
            .map(|(container, _)| &container.id)
            .collect();
        let registered =
            registered(records, |id| Owner::of(id.as_str()) == Owner::DockerEndpoint || attached.contains(id));
        let mut wanted = BTreeSet::new();
        let mut current = BTreeMap::new();
        for (container, details) in inventory.running() {
            for endpoint in inventory.plugin_endpoints(container) {
                let Some(holder) = endpoint_names_id(&endpoint.id) else {
                    continue;
                };
                for name in names_at(details, endpoint, domain) {
                    let addresses = endpoint.addresses.iter();
                    wanted.extend(addresses.map(|addr| NameRecord::new(&name, &holder, *addr)));
                }
            }
            if attached.contains(&container.id) {
                let names = of_container(&details.names, domain);
                let held: Vec<&NameRecord> = registered.iter().filter(|record| record.holder == container.id).collect();
                let previous = self.previous_names(&container.id, &names, &held, domain);
                wanted.extend(apply_rename(held.into_iter(), &previous, &names));
                current.insert(container.id.clone(), names);
            }
        }

        let primary_names =
            inventory.running().filter_map(|(_, details)| primary_name(&details.names, domain)).collect();
        self.apply_changes(router, &wanted, &registered, &primary_names).await?;
        self.previous = current;
        // Keep the former names of a stopped container: they apply when it gets its names back at its next start.
        self.former.retain(|id, _| {
            let is_there = containers.iter().any(|container| container.id == *id);
            is_there && !self.previous.contains_key(id)
        });
        Ok(())
    }

    /// Returns the Docker names that an attached container had before this reconciliation. `names` are its current
    /// Docker names, and `held` its records in the router.
    fn previous_names(&self, id: &ContainerId, names: &[String], held: &[&NameRecord], domain: &str) -> Vec<String> {
        let former: Vec<String> = (self.former.get(id).into_iter().flatten())
            .flat_map(|name| of_container(&DockerNames { name: name.clone(), ..DockerNames::default() }, domain))
            .collect();
        let holds = |name: &String| held.iter().any(|record| record.name == *name);
        let mut previous = match self.previous.get(id) {
            Some(seen) if former.iter().all(|name| seen.contains(name) || !holds(name)) => seen.clone(),
            // A container seen for the first time lacks any of its Docker names on purpose, unless it was renamed.
            None if former.is_empty() => names.to_vec(),
            // It was never seen under the name that it was attached with.
            Some(_) | None => names.iter().filter(|name| holds(name)).cloned().collect(),
        };
        previous.extend(former);
        previous
    }

    async fn apply_changes(
        &mut self,
        router: &Client,
        wanted: &BTreeSet<NameRecord>,
        registered: &BTreeSet<NameRecord>,
        primary: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        for gone in registered.difference(wanted) {
            remove_names(router, &gone.holder, Some(&gone.name), Some(gone.addr)).await?;
        }
        self.refused.retain(|name| wanted.iter().any(|record| record.name == *name));
        let mut missing = Vec::from_iter(wanted.difference(registered));
        missing.sort_by_key(|record| !primary.contains(&record.name));
        for new in missing {
            match add_name(router, &new.holder, &new.name, new.addr).await {
                // Docker allows names that are invalid in DNS.
                Err(CallError::Refused { refusal, .. }) => {
                    if self.refused.insert(new.name.clone()) {
                        warn!(
                            name = new.name,
                            why = refusal.error,
                            "a container is not found by this name: --hostname or --network-alias gives it another"
                        );
                    }
                }
                result => result?,
            }
        }
        Ok(())
    }
}

/// Returns the fully qualified names of a container on one of the plugin's networks, with its unlisted ones.
fn names_at(container: &DockerContainer, endpoint: &Endpoint, domain: &str) -> Vec<String> {
    let names = container.names_at(&endpoint.id);
    let project = project_of(&names.labels);
    let unlisted = docker::records(container.id.short(), &names.name, names.others(), project.as_deref());
    let mut all = of_container(&names, domain);
    all.extend(unlisted.into_iter().map(|name| format!("{name}.{}", domain.trim_matches('.'))));
    all
}

/// Returns the records of an attached container after its Docker names changed from `previous` to `current`. A
/// container with none of its Docker names was named by hand and is left unchanged.
fn apply_rename<'a>(
    held: impl Iterator<Item = &'a NameRecord>,
    previous: &[String],
    current: &[String],
) -> BTreeSet<NameRecord> {
    let mut records: BTreeSet<NameRecord> = held.cloned().collect();
    let of_docker = records.iter().filter(|record| previous.contains(&record.name));
    let owners: BTreeSet<_> = of_docker.map(|record| (record.holder.clone(), record.addr)).collect();
    records.retain(|record| current.contains(&record.name) || !previous.contains(&record.name));
    for name in current.iter().filter(|name| !previous.contains(name)) {
        records.extend(owners.iter().map(|(holder, addr)| NameRecord::new(name, holder, *addr)));
    }
    records
}

/// Returns the names registered on this host whose holder matches `ids`.
fn registered(records: &Endpoints, ids: impl Fn(&ContainerId) -> bool) -> BTreeSet<NameRecord> {
    records
        .names()
        .filter(|name| ids(&name.container))
        .map(|name| NameRecord::new(&name.name, &name.container, name.addr))
        .collect()
}
