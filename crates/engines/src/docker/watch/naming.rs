//! Keeps containers' names in sync with Docker.
//!
//! For containers on the plugin's networks we own all names, and reconcile them fully. Other containers' names were
//! registered when they were attached and may be user-chosen, so only Docker's changes are applied to them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tokio::sync::watch;
use tracing::warn;
use weft_api::endpoint::{Endpoints, Owner};
use weft_api::service::{HEALTH_LABEL, PAUSED_LABEL, STOPPING};
use weft_api::{CallError, Client, ContainerId};

use super::{LocalNames, claims};
use crate::DockerNames;
use crate::attach::names::{of_container, primary_name};
use crate::calls::{add_name, remove_names};
use crate::docker::driver::host_end;
use crate::docker_client::{Docker, DockerError, ENDPOINT_PREFIX, Endpoint, ListedContainer, endpoint_names_id};

/// The labels that change while a container runs.
const CHANGING_LABELS: [&str; 2] = [HEALTH_LABEL, PAUSED_LABEL];
const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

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

/// The state kept between reconciliations of containers' names and labels.
#[derive(Debug, Default)]
pub(super) struct Naming {
    /// A cache of the Docker names of running containers. An entry is fetched again when the container's listing
    /// changes.
    docker_names: BTreeMap<ListedContainer, DockerNames>,
    /// The fully qualified Docker names of attached containers at the previous reconciliation.
    previous: BTreeMap<ContainerId, Vec<String>>,
    /// The names that containers had before Docker renamed them, until the rename has been applied.
    former: BTreeMap<ContainerId, Vec<String>>,
    /// The signals that containers were sent since they started.
    pub(super) signals: BTreeSet<(ContainerId, i32)>,
    /// The stop signals of those running containers that have chosen one.
    stop_signals: BTreeMap<ContainerId, i32>,
    /// The values of the [`CHANGING_LABELS`] that were last reported to the router, by record id.
    reported: BTreeMap<String, [Option<String>; 2]>,
    /// Names that the router rejected, so that each is logged once.
    refused: BTreeSet<String>,
    /// The channel that publishes local containers' names to the DNS forwarder.
    pub(super) local_names: watch::Sender<LocalNames>,
}

impl Naming {
    /// Records containers' former names.
    pub(super) fn add_former_names(&mut self, renamed: Vec<(ContainerId, String)>) {
        for (id, name) in renamed {
            self.former.entry(id).or_default().push(name);
        }
    }

    /// Reconciles the router's names and labels with Docker's containers. `host_ends` are the host-side veths of all
    /// containers' interfaces, `attached` the ids of the containers that were attached.
    pub(super) async fn reconcile(
        &mut self,
        router: &Client,
        docker: &Docker,
        records: &Endpoints,
        containers: &[ListedContainer],
        host_ends: &BTreeSet<String>,
        attached: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        // First, since Docker is slow to describe a container that is starting.
        claims::reconcile(router, records, containers, &self.docker_names).await?;
        self.refresh_docker_names(docker, containers, |container| {
            attached.contains(container.id.as_str()) || container.has_resolver
        })
        .await?;
        self.local_names.send_replace(LocalNames::new(&self.docker_names));
        self.update_labels(router, records, host_ends, attached).await;
        let Some(domain) = &records.network.domain else {
            return Ok(());
        };

        let attached: BTreeSet<&ContainerId> = self
            .docker_names
            .keys()
            .map(|container| &container.id)
            .filter(|id| attached.contains(id.as_str()))
            .collect();
        let registered =
            registered(records, |id| Owner::of(id.as_str()) == Owner::DockerEndpoint || attached.contains(id));
        let mut wanted = BTreeSet::new();
        let mut current = BTreeMap::new();
        for (container, docker_names) in &self.docker_names {
            for (holder, endpoint) in plugin_endpoints(container, host_ends) {
                for name in of_container(&docker_names.at(&endpoint.id), domain) {
                    let addresses = endpoint.addresses.iter();
                    wanted.extend(addresses.map(|addr| NameRecord::new(&name, &holder, *addr)));
                }
            }
            if attached.contains(&container.id) {
                let names = of_container(docker_names, domain);
                let held: Vec<&NameRecord> = registered.iter().filter(|record| record.holder == container.id).collect();
                let previous = self.previous_names(&container.id, &names, &held, domain);
                wanted.extend(apply_rename(held.into_iter(), &previous, &names));
                current.insert(container.id.clone(), names);
            }
        }

        let primary_names =
            self.docker_names.values().filter_map(|docker_names| primary_name(docker_names, domain)).collect();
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
        let former_names = self.former.get(id);
        let mut previous = match self.previous.get(id) {
            Some(previous) => previous.clone(),
            // A container seen for the first time lacks any of its Docker names on purpose, unless it was renamed.
            None if former_names.is_none() => names.to_vec(),
            None => names.iter().filter(|name| held.iter().any(|record| record.name == **name)).cloned().collect(),
        };
        for name in former_names.into_iter().flatten() {
            let former = DockerNames { name: name.clone(), ..DockerNames::default() };
            previous.extend(of_container(&former, domain));
        }
        previous
    }

    /// Sends the router any labels it lacks, without which every policy isolates a container, and any changes in
    /// health.
    async fn update_labels(
        &mut self,
        router: &Client,
        records: &Endpoints,
        host_ends: &BTreeSet<String>,
        attached: &BTreeSet<String>,
    ) {
        let unlabelled: BTreeSet<&str> =
            records.endpoints.iter().filter(|record| record.lacks_labels).map(|record| record.id.as_str()).collect();
        let mut published = BTreeMap::new();
        for (listed, docker_names) in &self.docker_names {
            // The ids of the container's possible records, each with whether it has an interface of weft's.
            let interfaces = listed
                .endpoints
                .iter()
                .map(|endpoint| (format!("{ENDPOINT_PREFIX}{}", endpoint.id), is_plugin_endpoint(endpoint, host_ends)))
                .chain([(listed.id.to_string(), attached.contains(listed.id.as_str()))]);

            let mut labels = Cow::Borrowed(&docker_names.labels);
            let stop_signal = self.stop_signals.get(&listed.id).copied().unwrap_or(SIGTERM);
            if [stop_signal, SIGKILL].into_iter().any(|signal| self.signals.contains(&(listed.id.clone(), signal))) {
                labels.to_mut().insert(HEALTH_LABEL.to_owned(), STOPPING.to_owned());
            }

            for (id, is_ours) in interfaces {
                let values = CHANGING_LABELS.map(|key| labels.get(key).cloned());
                let has_changed = is_ours && self.reported.get(&id).cloned().unwrap_or_default() != values;
                if has_changed || unlabelled.contains(id.as_str()) {
                    let Ok(container) = ContainerId::new(&id) else {
                        continue;
                    };
                    let labels = Some(labels.clone().into_owned());
                    if let Err(error) = router.set_labels(&container, labels, None).await {
                        warn!(container = id, %error, "the labels of a container cannot be registered");
                        continue;
                    }
                }
                if is_ours {
                    published.insert(id, values);
                }
            }
        }
        self.reported = published;
    }

    /// Updates the cache of Docker names to cover the running containers that match `wanted`.
    async fn refresh_docker_names(
        &mut self,
        docker: &Docker,
        containers: &[ListedContainer],
        wanted: impl Fn(&ListedContainer) -> bool,
    ) -> anyhow::Result<()> {
        let mut docker_names = BTreeMap::new();
        for container in containers.iter().filter(|container| container.running && wanted(container)) {
            let names = match self.docker_names.remove(container) {
                Some(names) => names,
                None => match docker.inspect(container.id.as_str()).await {
                    Ok(found) => {
                        self.stop_signals.extend(found.stop_signal.map(|signal| (found.id, signal)));
                        found.names
                    }
                    // The container was removed meanwhile.
                    Err(DockerError::NoContainer(_)) => continue,
                    Err(error) => return Err(error.into()),
                },
            };
            docker_names.insert(container.clone(), names);
        }
        self.stop_signals.retain(|id, _| docker_names.keys().any(|container| container.id == *id));
        self.docker_names = docker_names;
        Ok(())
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

/// Returns a container's endpoints on the plugin's networks, each with the id that holds its names.
fn plugin_endpoints<'a>(
    container: &'a ListedContainer,
    host_ends: &BTreeSet<String>,
) -> impl Iterator<Item = (ContainerId, &'a Endpoint)> {
    container
        .endpoints
        .iter()
        .filter(move |endpoint| is_plugin_endpoint(endpoint, host_ends))
        .filter_map(|endpoint| Some((endpoint_names_id(&endpoint.id)?, endpoint)))
}

/// Returns whether a Docker endpoint has an interface that the plugin created.
fn is_plugin_endpoint(endpoint: &Endpoint, host_ends: &BTreeSet<String>) -> bool {
    host_end(&endpoint.id).is_some_and(|end| host_ends.contains(&end))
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
