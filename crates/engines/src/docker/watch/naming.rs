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
use crate::attach::names::{of_container, primary};
use crate::calls::{add_name, remove_names};
use crate::docker::driver::host_end;
use crate::docker_client::{Docker, DockerError, ENDPOINT_PREFIX, Endpoint, ListedContainer, names_holder};

/// The labels that change while a container runs.
const CHANGING_LABELS: [&str; 2] = [HEALTH_LABEL, PAUSED_LABEL];
const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

/// A name as the router keeps it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Record {
    /// With the domain, without a dot behind.
    name: String,
    holder: ContainerId,
    addr: IpAddr,
}

impl Record {
    fn new(name: &str, holder: &ContainerId, addr: IpAddr) -> Self {
        Self { name: name.to_owned(), holder: holder.clone(), addr }
    }
}

/// What is remembered of names.
#[derive(Debug, Default)]
pub(super) struct Naming {
    /// What running containers with these endpoints are called, to be asked for once.
    called: BTreeMap<ListedContainer, DockerNames>,
    /// What attached containers were called when we looked last, with the domain.
    before: BTreeMap<ContainerId, Vec<String>>,
    /// What containers were called before they were renamed since.
    former: BTreeMap<ContainerId, Vec<String>>,
    /// The signals that containers were sent since they started.
    pub(super) signals: BTreeSet<(ContainerId, i32)>,
    /// The stop signals of those running containers that have chosen one.
    stop_signals: BTreeMap<ContainerId, i32>,
    /// The values of the [`CHANGING_LABELS`] that were last reported to the router, by the containers' ids there.
    reported: BTreeMap<String, [Option<String>; 2]>,
    /// Names that the router rejected, so that each is logged once.
    refused: BTreeSet<String>,
    /// What is told to the forwarder of containers' queries.
    pub(super) local_names: watch::Sender<LocalNames>,
}

impl Naming {
    /// Records containers' former names.
    pub(super) fn learn_former(&mut self, renamed: Vec<(ContainerId, String)>) {
        for (id, name) in renamed {
            self.former.entry(id).or_default().push(name);
        }
    }

    /// Compares what is registered with what Docker has, and corrects it. `ends` are the host's ends of all
    /// containers' interfaces, `attached` the ids of the containers that were attached.
    pub(super) async fn follow(
        &mut self,
        router: &Client,
        docker: &Docker,
        records: &Endpoints,
        seen: &[ListedContainer],
        ends: &BTreeSet<String>,
        attached: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        // First, since Docker is slow to describe a container that is starting.
        claims::reconcile(router, records, seen, &self.called).await?;
        let is_attached = |c: &ListedContainer| attached.contains(c.id.as_str());
        self.learn(docker, seen, |c| is_attached(c) || c.has_resolver).await?;
        self.local_names.send_replace(LocalNames::new(&self.called));
        self.label(router, records, ends, attached).await;
        let Some(domain) = &records.network.domain else {
            return Ok(());
        };
        let attached: BTreeSet<&ContainerId> = self.called.keys().filter(|c| is_attached(c)).map(|c| &c.id).collect();
        let is_ours = |id: &ContainerId| Owner::of(id.as_str()) == Owner::DockerEndpoint || attached.contains(id);
        let registered = registered(records, is_ours);
        let mut wanted = BTreeSet::new();
        let mut now = BTreeMap::new();
        for (container, called) in &self.called {
            for (holder, endpoint) in ours(container, ends) {
                for name in of_container(&called.at(&endpoint.id), domain) {
                    let addresses = endpoint.addresses.iter();
                    wanted.extend(addresses.map(|addr| Record::new(&name, &holder, *addr)));
                }
            }
            let names = of_container(called, domain);
            if attached.contains(&container.id) {
                let held = || registered.iter().filter(|r| r.holder == container.id);
                let before = self.before.get(&container.id).cloned();
                // When we first see it, it lacks those of Docker's names on purpose, unless it was renamed.
                let is_renamed = self.former.contains_key(&container.id);
                let has = |name: &&String| !is_renamed || held().any(|record| record.name == **name);
                let mut before = before.unwrap_or_else(|| names.iter().filter(has).cloned().collect());
                for name in self.former.get(&container.id).into_iter().flatten() {
                    let name = name.clone();
                    let former = DockerNames { name, ..DockerNames::default() };
                    before.extend(of_container(&former, domain));
                }
                wanted.extend(renamed(held(), &before, &names));
                now.insert(container.id.clone(), names);
            }
        }
        let first = self.called.values().filter_map(|called| primary(called, domain));
        self.correct(router, &wanted, &registered, &first.collect()).await?;
        self.before = now;
        // One that has stopped gets its names back, and then this counts.
        self.former.retain(|id, _| {
            let is_there = seen.iter().any(|container| container.id == *id);
            is_there && !self.before.contains_key(id)
        });
        Ok(())
    }

    /// Sends the router any labels it lacks, without which every policy isolates a container, and any changes in
    /// health.
    async fn label(
        &mut self,
        router: &Client,
        records: &Endpoints,
        ends: &BTreeSet<String>,
        attached: &BTreeSet<String>,
    ) {
        let unlabelled = records.endpoints.iter().filter(|record| record.lacks_labels);
        let unlabelled: BTreeSet<&str> = unlabelled.map(|record| record.id.as_str()).collect();
        let mut published = BTreeMap::new();
        for (seen, called) in &self.called {
            let endpoint = |endpoint: &Endpoint| {
                let is_ours = host_end(&endpoint.id).is_some_and(|end| ends.contains(&end));
                (format!("{ENDPOINT_PREFIX}{}", endpoint.id), is_ours)
            };
            let itself = (seen.id.to_string(), attached.contains(seen.id.as_str()));
            let interfaces = seen.endpoints.iter().map(endpoint).chain([itself]);
            let mut labels = Cow::Borrowed(&called.labels);
            let stop = self.stop_signals.get(&seen.id).copied().unwrap_or(SIGTERM);
            if [stop, SIGKILL].into_iter().any(|signal| self.signals.contains(&(seen.id.clone(), signal))) {
                labels.to_mut().insert(HEALTH_LABEL.to_owned(), STOPPING.to_owned());
            }
            for (id, is_ours) in interfaces {
                let values = CHANGING_LABELS.map(|key| labels.get(key).cloned());
                let is_news = is_ours && self.reported.get(&id).cloned().unwrap_or_default() != values;
                if is_news || unlabelled.contains(id.as_str()) {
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

    /// Asks Docker what these containers are called, unless we know.
    async fn learn(
        &mut self,
        docker: &Docker,
        seen: &[ListedContainer],
        wanted: impl Fn(&ListedContainer) -> bool,
    ) -> anyhow::Result<()> {
        let mut called = BTreeMap::new();
        for container in seen.iter().filter(|c| c.running && wanted(c)) {
            let names = match self.called.remove(container) {
                Some(names) => names,
                None => match docker.inspect(container.id.as_str()).await {
                    Ok(found) => {
                        self.stop_signals.extend(found.stop_signal.map(|signal| (found.id, signal)));
                        found.names
                    }
                    // It ended meanwhile.
                    Err(DockerError::NoContainer(_)) => continue,
                    Err(error) => return Err(error.into()),
                },
            };
            called.insert(container.clone(), names);
        }
        self.stop_signals.retain(|id, _| called.keys().any(|container| container.id == *id));
        self.called = called;
        Ok(())
    }

    async fn correct(
        &mut self,
        router: &Client,
        wanted: &BTreeSet<Record>,
        registered: &BTreeSet<Record>,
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
                // What Docker allows is not always a name.
                Err(CallError::Refused { refusal, .. }) => {
                    if self.refused.insert(new.name.clone()) {
                        warn!(
                            name = new.name,
                            why = refusal.error,
                            "a container is not found by this name: --hostname or --network-alias gives it another"
                        );
                    }
                }
                done => done?,
            }
        }
        Ok(())
    }
}

/// A container's interfaces on the plugin's networks, and who holds their names.
fn ours<'a>(
    container: &'a ListedContainer,
    ends: &BTreeSet<String>,
) -> impl Iterator<Item = (ContainerId, &'a Endpoint)> {
    let is_ours = |id: &str| host_end(id).is_some_and(|end| ends.contains(&end));
    container
        .endpoints
        .iter()
        .filter(move |e| is_ours(&e.id))
        .filter_map(|endpoint| Some((names_holder(&endpoint.id)?, endpoint)))
}

/// The names of an attached container whose Docker names changed from `before` to `now`. One with none of its Docker
/// names was named by hand and is left unchanged.
fn renamed<'a>(held: impl Iterator<Item = &'a Record>, before: &[String], now: &[String]) -> BTreeSet<Record> {
    let mut records: BTreeSet<Record> = held.cloned().collect();
    let of_docker = records.iter().filter(|r| before.contains(&r.name));
    let owners: BTreeSet<_> = of_docker.map(|r| (r.holder.clone(), r.addr)).collect();
    records.retain(|r| now.contains(&r.name) || !before.contains(&r.name));
    for name in now.iter().filter(|name| !before.contains(name)) {
        let record = |(holder, addr): &(ContainerId, IpAddr)| Record::new(name, holder, *addr);
        records.extend(owners.iter().map(record));
    }
    records
}

/// The names registered on this host under such ids.
fn registered(records: &Endpoints, ids: impl Fn(&ContainerId) -> bool) -> BTreeSet<Record> {
    records
        .names()
        .filter(|name| ids(&name.container))
        .map(|name| Record::new(&name.name, &name.container, name.addr))
        .collect()
}
