//! Reports the Compose services with data of which this host has containers, so that the router can claim or close them.
//!
//! A copy must be known before it starts. So this chore lists the containers itself as soon as one is created, and does
//! not wait for the check of the containers, which may be inspecting a container that is slow to start.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tracing::debug;
use weft_api::Client;
use weft_api::compose::State;
use weft_api::home::{CopiesReport, DataCopy, LocalCopy, Role, Storage};
use weft_attach::docker_client::compose::Replica;
use weft_attach::docker_client::model::{Network, Volume};
use weft_attach::docker_client::storage::is_shared_folder;
use weft_attach::docker_client::{Docker, DockerError, ListedContainer};
use weft_plugin::Chore;
use weft_wire::MacAddr;

use super::Watch;
use super::checkout::{Checkout, HostFiles};
use crate::compose_folder::{ComposeFolder, Homes};
use crate::driver::is_our_driver;

/// The pause after a report has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The label with the name that a volume has in its project's file.
const VOLUME_LABEL: &str = "com.docker.compose.volume";
/// The endings of the single files that count as data. Any other is mostly a configuration whose mount lacks `:ro`.
const DATABASE_EXTENSIONS: [&str; 3] = ["db", "sqlite", "sqlite3"];

/// Docker's containers, with the time at which they were asked for.
pub(super) type Listing = (Instant, Arc<Vec<ListedContainer>>);

/// What Docker has said about this host.
#[derive(Debug, Clone, Default)]
pub(super) struct Facts {
    /// The time at which the containers were asked for; `None` if that has to be done again.
    listed_at: Option<Instant>,
    containers: Arc<Vec<ListedContainer>>,
    /// The networks by name, once a container with storage has needed them.
    networks: Arc<BTreeMap<String, Network>>,
    /// The volumes that containers of Compose write to or have written to, by name.
    volumes: BTreeMap<String, Arc<Volume>>,
}

impl Watch {
    /// Reports the copies, and notes which of them the router has closed. Returns the pause until a retry.
    pub(super) async fn check_copies(&self, docker: &Docker, host: &HostFiles) -> Option<Duration> {
        let (mut facts, listing) = {
            let findings = &mut *self.findings.borrow_mut();
            let facts = std::mem::take(&mut findings.storage);
            (
                if std::mem::take(&mut findings.has_creations) { Facts::default() } else { facts },
                findings.listing.clone(),
            )
        };
        let mut own = match report(&self.router, docker, host, &mut facts, listing).await {
            Ok(own) => own,
            Err(error) => {
                debug!(%error, "the copies of services with data cannot be reported");
                return Some(RETRY_DELAY);
            }
        };
        if let Err(error) = ComposeFolder::beside(self.router.socket()).set_homes(&facts.homes(&own)) {
            debug!(%error, "Compose is not told of this host's homes");
        }
        own.retain(|copy| !copy.is_plain);
        if !own.is_empty() {
            self.driver.machine.request(Chore::RemoteCopies);
        }
        own.retain(|copy| copy.role != Role::Home);
        let findings = &mut self.findings.borrow_mut();
        findings.storage = facts;
        if findings.closed != own {
            findings.closed = own;
            self.driver.machine.request(Chore::Containers);
        }
        None
    }

    /// Waits for some seconds until the copies of any host change, and then has this host's checked.
    pub(super) async fn await_remote_copies(&self) -> anyhow::Result<()> {
        let known = self.findings.borrow().copies_version;
        let version = self.router.copies_change(known).await?;
        self.findings.borrow_mut().copies_version = version;
        self.driver.machine.request(Chore::Copies);
        Ok(())
    }
}

/// Sends one report, and returns what the router makes of the copies in it.
async fn report(
    router: &Client,
    docker: &Docker,
    host: &HostFiles,
    facts: &mut Facts,
    listing: Option<Listing>,
) -> anyhow::Result<Vec<DataCopy>> {
    facts.refresh(docker, listing).await?;
    let recorded = router.copies().await?.into_iter().filter(|copy| copy.is_local);
    let mut report = CopiesReport::default();
    for storage in recorded.flat_map(|copy| copy.storage) {
        if !facts.uses(&storage) && facts.lacks(&storage, docker, host).await? {
            report.removed.insert(storage);
        }
    }
    let known = facts.clone();
    let files = host.clone();
    report.copies = spawn_blocking(move || known.copies(&files)).await?;
    if report.copies.iter().any(|copy| !copy.is_plain) {
        report.macs = facts.containers.iter().flat_map(macs_of).collect();
    }
    router.report_copies(&report).await?;
    let mut own = if report.copies.is_empty() { Vec::new() } else { router.copies().await? };
    own.retain(|copy| copy.is_local && report.copies.iter().any(|one| one.is_of(&copy.project, &copy.service)));
    Ok(own)
}

impl Facts {
    /// Takes over the list of the last check of the containers if that is newer, and asks Docker for what is missing.
    async fn refresh(&mut self, docker: &Docker, listing: Option<Listing>) -> Result<(), DockerError> {
        match (self.listed_at, listing) {
            (None, _) => {
                self.listed_at = Some(Instant::now());
                self.containers = Arc::new(docker.containers().await?);
            }
            (Some(own), Some((at, containers))) if own < at => {
                self.listed_at = Some(at);
                self.containers = containers;
            }
            (Some(_), _) => {}
        }
        let written = Vec::from_iter(self.replicas().flat_map(|(_, replica)| replica.written.clone()));
        if !written.is_empty() && self.networks.is_empty() {
            let networks = docker.networks(|_| true).await?;
            self.networks = Arc::new(networks.into_iter().map(|network| (network.name.clone(), network)).collect());
        }
        for storage in written {
            if let Storage::Volume(name) = storage {
                self.find_volume(&name, docker).await?;
            }
        }
        Ok(())
    }

    fn replicas(&self) -> impl Iterator<Item = (&ListedContainer, &Replica)> {
        self.containers.iter().filter_map(|container| Some((container, container.replica.as_ref()?)))
    }

    /// Counts the containers of the services whose home this host is.
    fn homes(&self, own: &[DataCopy]) -> Homes {
        let mut homes = Homes::new();
        for (_, Replica { project, service, is_one_off, .. }) in self.replicas() {
            if !is_one_off && own.iter().any(|copy| copy.role == Role::Home && copy.is_of(project, service)) {
                *homes.entry(project.clone()).or_default().entry(service.clone()).or_default() += 1;
            }
        }
        homes
    }

    fn uses(&self, storage: &Storage) -> bool {
        self.replicas().any(|(_, replica)| replica.written.contains(storage))
    }

    /// Returns whether storage is known not to exist.
    async fn lacks(&mut self, storage: &Storage, docker: &Docker, host: &HostFiles) -> Result<bool, DockerError> {
        Ok(match storage {
            Storage::Folder(path) => host.lacks(path),
            // A volume that has been seen stays until Docker announces a removal.
            Storage::Volume(name) => !self.find_volume(name, docker).await?,
        })
    }

    /// Asks Docker about a volume unless that is known; returns whether it exists.
    async fn find_volume(&mut self, name: &str, docker: &Docker) -> Result<bool, DockerError> {
        if !self.volumes.contains_key(name)
            && let Some(volume) = docker.volume(name).await?
        {
            self.volumes.insert(name.to_owned(), Arc::new(volume));
        }
        Ok(self.volumes.contains_key(name))
    }

    /// Describes the copies of all projects. Those on Docker alone count too, since they may be about to move to weft.
    fn copies(&self, host: &HostFiles) -> Vec<LocalCopy> {
        let writers = self.replicas().filter(|(_, replica)| !replica.written.is_empty());
        let projects = BTreeSet::from_iter(writers.map(|(_, replica)| &replica.project));
        let mut copies = Vec::new();
        for project in projects {
            let members = Vec::from_iter(self.replicas().filter(|(_, replica)| replica.project == *project));
            let Some(checkout) = Checkout::of(members.iter().map(|(_, replica)| *replica), host) else {
                continue;
            };
            let is_on_weft = members.iter().any(|(container, _)| self.is_on_weft(container));
            let services = BTreeSet::from_iter(members.iter().map(|(_, replica)| &replica.service));
            for service in services {
                let own = Vec::from_iter(members.iter().copied().filter(|(_, replica)| replica.service == *service));
                // A project that ran before weft's files arrived may be a separate one, until Compose creates it again.
                let is_newer_than = |time| own.iter().any(|(_, replica)| replica.created >= time);
                let is_plain = !is_on_weft && !checkout.set_up_at.is_some_and(is_newer_than);
                copies.extend(self.copy(&own, is_plain, &checkout, host));
            }
        }
        copies
    }

    /// Describes the containers of one service; `None` if they have no data of this host alone.
    fn copy(
        &self,
        own: &[(&ListedContainer, &Replica)],
        is_plain: bool,
        checkout: &Checkout,
        host: &HostFiles,
    ) -> Option<LocalCopy> {
        let (_, newest) = own.iter().max_by_key(|(_, replica)| replica.created)?;
        let mut copy = LocalCopy {
            project: newest.project.clone(),
            service: newest.service.clone(),
            namespace: newest.namespace.clone(),
            placed_on: checkout.placement.hosts_of(&newest.service).cloned().unwrap_or_default(),
            is_plain,
            ..LocalCopy::default()
        };
        let has_replicas = own.iter().any(|(_, replica)| !replica.is_one_off);
        for (container, replica) in own {
            // `docker compose run` can add volumes that the service does not have.
            if !(replica.is_one_off && has_replicas) {
                let written = replica.written.iter().filter(|storage| self.is_local_data(storage, checkout, host));
                copy.storage.extend(written.cloned());
            }
            copy.has_run |= replica.state != State::Created;
            if is_plain {
                continue;
            }
            copy.is_running |= container.running;
            let holder = self.holder_of_network(container);
            copy.subnets.extend(self.networks_of(holder).flat_map(Network::subnets));
            copy.macs.extend(macs_of(holder));
        }
        (!copy.storage.is_empty()).then_some(copy)
    }

    fn is_local_data(&self, storage: &Storage, checkout: &Checkout, host: &HostFiles) -> bool {
        let declared = &checkout.placement.shared;
        match storage {
            Storage::Volume(name) => {
                let volume = self.volumes.get(name);
                let in_file = volume.and_then(|volume| volume.labels.get(VOLUME_LABEL)).unwrap_or(name);
                !declared.contains(in_file) && !declared.contains(name) && !volume.is_some_and(|one| one.is_shared())
            }
            Storage::Folder(path) => {
                let mut folders = declared.iter().filter(|entry| entry.starts_with(['.', '/']));
                let is_declared = folders.any(|folder| path.starts_with(checkout.folder.join(folder)));
                !is_declared && may_hold_data(&host.path(path)) && !is_shared_folder(&host.path(path))
            }
        }
    }

    fn is_on_weft(&self, container: &ListedContainer) -> bool {
        self.networks_of(container).any(|network| is_our_driver(network.carrier()))
    }

    fn networks_of(&self, container: &ListedContainer) -> impl Iterator<Item = &Network> {
        container.endpoints.iter().filter_map(|endpoint| self.networks.get(&endpoint.network))
    }

    /// Returns the container whose network a container shares, or else that container itself.
    fn holder_of_network<'a>(&'a self, container: &'a ListedContainer) -> &'a ListedContainer {
        self.containers.iter().find(|owner| container.is_behind(owner)).unwrap_or(container)
    }
}

fn may_hold_data(path: &Path) -> bool {
    let is_database = path.extension().is_some_and(|found| DATABASE_EXTENSIONS.iter().any(|known| found == *known));
    is_database || path.is_dir() || !path.exists()
}

fn macs_of(container: &ListedContainer) -> impl Iterator<Item = MacAddr> {
    let endpoints = if container.running { container.endpoints.as_slice() } else { &[] };
    endpoints.iter().filter_map(|endpoint| endpoint.mac)
}
