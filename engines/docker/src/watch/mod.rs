//! The loop that watches Docker's events. It reports Docker's containers to the router, registers the names of
//! containers on Docker's networks, attaches restarted containers again, and lets the plugin reconcile its networks.
//!
//! An event only triggers a check. A check compares Docker's containers with the router's records, so events that were
//! missed do no harm. The router decides which records have expired: see [`Sync`].
//!
//! The loop runs in the plugin's process, which runs whenever Docker does, outlives the router, and, unlike the router,
//! may wait for Docker indefinitely.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::anyhow;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};
use weft_api::docker_ports::{DockerPorts, PortRange};
use weft_api::endpoint::{Endpoints, Owner, Sync};
use weft_api::home::DataCopy;
use weft_api::{Client, ContainerId};
use weft_attach::HOST_PREFIX;
use weft_attach::docker_client::{Docker, EVENT_STREAM_ENDED, Event, ListedContainer};
use weft_linux::Netlink;
use weft_linux::container::docker_ports;

use super::driver::{Containers, Plugin, Upkeep, addresses_in_use, needed, register_endpoints};
use crate::jobs::Jobs;

mod checkout;
mod claims;
mod copies;
mod discovery;
mod failed_starts;
mod inventory;
mod labels;
mod local_names;
mod naming;
mod projects;
mod reattach;
mod restarts;

use inventory::Inventory;
use labels::Labelling;
pub use local_names::{LocalClient, LocalNames};
use naming::Naming;
use projects::Member;
use reattach::attach_again;

/// Watches Docker for the life of the process, and waits for it while it is not running. `network` is the name of
/// weft's Docker network, which is created if the plugin `maintains_network`. `local_names` is kept up to date.
pub(crate) async fn watch(
    plugin: Arc<Plugin>,
    router: Client,
    network: &'static str,
    maintains_network: bool,
    local_names: watch::Sender<LocalNames>,
    jobs: Arc<Jobs>,
) {
    let upkeep = Upkeep { plugin: &plugin, docker_network: maintains_network.then_some(network) };
    let mut watch = Watch::new(router.clone());
    let lists = watch.lists.subscribe();
    let members = watch.members.subscribe();
    let listings = watch.listings.subscribe();
    let creations = Arc::clone(&watch.creations);
    let closed = watch.closed.clone();
    watch.local_names = local_names;
    let wakeup = Arc::clone(&watch.wakeup);
    let on_closed = |copies| {
        if closed.send_replace(copies) != *closed.borrow() {
            wakeup.notify_one();
        }
    };
    let mut last_logged = String::new();
    upkeep.handle_docker_away();
    loop {
        let error = match upkeep.open_docker().await {
            Ok(docker) => tokio::select! {
                error = watch.until_events_end(
                    &docker,
                    || upkeep.handle_network_event(),
                    || upkeep.handle_containers_checked(),
                ) => error,
                never = upkeep.signal_adoptions(&wakeup) => never,
                never = upkeep.follow_containers(&docker) => never,
                never = upkeep.restore_containers(&docker, lists.clone()) => never,
                never = projects::report_forever(&router, &docker, &jobs, members.clone()) => never,
                never = copies::report_forever(&router, &docker, listings.clone(), &creations, on_closed) => never,
                never = failed_starts::retry_forever(upkeep, &router, &docker, network) => never,
                never = upkeep.reconcile_forever(&docker) => never,
            },
            Err(error) => error.into(),
        };
        upkeep.handle_docker_away();
        let _ = router.doubt_compose_services().await;
        let why = error.to_string();
        if why != last_logged {
            info!(why, "Docker's containers and networks are not watched for now");
            last_logged = why;
        }
        upkeep.wait_for_docker(&error).await;
    }
}

/// The facts that only Docker's events reveal, and its list of containers does not.
#[derive(Debug, Default)]
struct RecentEvents {
    /// Containers that exited a moment ago, with the time at which the event arrived.
    ended: BTreeMap<ContainerId, Instant>,
    /// Containers whose start or exit is yet to be handled, with the time at which the event arrived.
    pending: BTreeMap<ContainerId, Instant>,
    /// The signals that containers were sent since they started.
    signals: BTreeSet<(ContainerId, i32)>,
    /// Renamed containers and their former names.
    renamed: Vec<(ContainerId, String)>,
}

impl RecentEvents {
    fn record(&mut self, event: Event) {
        if let Event::Started(id) | Event::Stopped(id) = &event {
            self.signals.retain(|(signalled, _)| signalled != id);
            self.pending.insert(id.clone(), Instant::now());
        }
        match event {
            Event::Signalled(id, signal) => {
                self.signals.insert((id, signal));
            }
            Event::Stopped(id) => {
                self.ended.insert(id, Instant::now());
            }
            Event::Started(id) => {
                self.ended.remove(&id);
            }
            Event::Renamed(id, before) => self.renamed.push((id, before)),
            Event::Created | Event::Changed | Event::VolumeRemoved | Event::Network => {}
        }
    }
}

/// The state of the loop that reconciles Docker's containers with the router's records.
struct Watch {
    router: Client,
    naming: Naming,
    labelling: Labelling,
    inventory: Inventory,
    discovery: discovery::Reported,
    /// The channel to the forwarder of containers' queries.
    local_names: watch::Sender<LocalNames>,
    /// The channel to the plugin, for each list of containers.
    lists: watch::Sender<Containers>,
    /// The channel for each list of the containers of Compose services.
    members: watch::Sender<Vec<Member>>,
    /// The channel for each list of containers, as soon as Docker has given it.
    listings: watch::Sender<Option<copies::Listing>>,
    /// The signal that the copies of services with data may have changed.
    creations: Arc<Notify>,
    /// This host's copies that get no clients.
    closed: watch::Sender<Vec<DataCopy>>,
    events: Arc<Mutex<RecentEvents>>,
    /// The request for a check. Any number of them during a check cause one more.
    wakeup: Arc<Notify>,
}

impl Watch {
    fn new(router: Client) -> Self {
        Self {
            router,
            naming: Naming::default(),
            labelling: Labelling::default(),
            inventory: Inventory::default(),
            discovery: discovery::Reported::default(),
            local_names: watch::Sender::default(),
            lists: watch::Sender::default(),
            members: watch::Sender::default(),
            listings: watch::Sender::default(),
            creations: Arc::default(),
            closed: watch::Sender::default(),
            events: Arc::default(),
            wakeup: Arc::default(),
        }
    }

    /// Runs a check on each event; returns when the event stream ends.
    async fn until_events_end(
        &mut self,
        docker: &Docker,
        on_network_event: impl Fn(),
        on_check: impl Fn(),
    ) -> anyhow::Error {
        let wakeup = Arc::clone(&self.wakeup);
        let events = Arc::clone(&self.events);
        let creations = Arc::clone(&self.creations);
        let ended = docker.listen(|event| {
            if matches!(event, Event::Created | Event::VolumeRemoved | Event::Network) {
                creations.notify_one();
            }
            if let Ok(mut events) = events.lock() {
                if matches!(event, Event::Network) {
                    on_network_event();
                    return;
                }
                events.record(event);
            }
            wakeup.notify_one();
        });
        tokio::select! {
            ended = ended => ended.map_or_else(anyhow::Error::from, |()| anyhow!(EVENT_STREAM_ENDED)),
            never = self.reconcile_forever(docker, &wakeup, on_check) => never,
        }
    }

    async fn reconcile_forever(&mut self, docker: &Docker, wakeup: &Notify, on_check: impl Fn()) -> anyhow::Error {
        info!("Docker's containers are watched");
        let mut last_logged = String::new();
        let mut woken = false;
        // Any running container may have restarted while nobody was listening.
        let running = docker.running().await.unwrap_or_default().into_iter();
        let mut pending: BTreeMap<_, _> = running.map(|id| (id, Instant::now())).collect();
        loop {
            if let Ok(mut events) = self.events.lock() {
                pending.append(&mut events.pending);
            }
            on_check();
            pending = restarts::handle_all(&self.router, docker, pending).await;
            let delay = match self.reconcile(docker).await {
                Ok(_) if !self.just_ended().is_empty() => MIN_CHECK_INTERVAL,
                Ok(_) if woken || !pending.is_empty() => RECHECK_DELAY,
                Ok(again) => again.unwrap_or(IDLE_CHECK_INTERVAL).min(IDLE_CHECK_INTERVAL),
                // If dockerd is gone, the event stream ends and cancels this loop. Other errors are transient.
                Err(error) => {
                    let why = error.to_string();
                    if why != last_logged {
                        debug!(why, "Docker's containers cannot be compared with the router's records");
                        last_logged = why;
                    }
                    RETRY_DELAY
                }
            };
            sleep(MIN_CHECK_INTERVAL).await;
            woken = timeout(delay, wakeup.notified()).await.is_ok();
        }
    }

    /// Compares Docker's containers with the router's records and corrects the differences. Returns the delay after
    /// which the router wants the next report, if any.
    async fn reconcile(&mut self, docker: &Docker) -> anyhow::Result<Option<Duration>> {
        let ended = self.just_ended();
        // A rename is applied once, so the records must be newer than its event: they have the name to be replaced.
        if let Ok(mut events) = self.events.lock() {
            self.naming.add_former_names(std::mem::take(&mut events.renamed));
        }
        // The order matters: a container that starts meanwhile shows only in the later lists, and needs no repair.
        let records = self.router.endpoints().await?;
        let links = Netlink::new()?;
        self.inventory.host_ends = links.list_links(HOST_PREFIX).await?.into_iter().collect();
        self.inventory.attached = links.list_aliases(HOST_PREFIX).await?.into_iter().collect();
        let asked_at = Instant::now();
        let mut containers = docker.containers().await?;
        self.listings.send_replace(Some((asked_at, Arc::new(containers.clone()))));
        // Docker's list lags behind its events.
        for container in &mut containers {
            container.running &= !ended.contains(&container.id);
        }

        if let Ok(events) = self.events.lock() {
            self.labelling.signals.clone_from(&events.signals);
        }
        // The claims come first, since Docker is slow to describe a container that is starting.
        claims::reconcile(&self.router, &records, &containers, &self.inventory).await?;
        self.inventory.refresh(docker, &containers, docker_ports::adopted(&links).await?).await?;
        register_endpoints(&self.router, &records, &self.inventory.adopted).await;
        self.labelling.reconcile(&self.router, &records, &self.inventory).await;
        // This releases a new container's first queries, whose answers depend on its labels.
        self.local_names.send_replace(LocalNames::new(&self.inventory, &self.closed.borrow()));
        self.lists.send_replace(self.inventory.with_plugin_endpoints(&containers));
        self.naming.reconcile(&self.router, &records, &containers, &self.inventory).await?;
        // This follows the names, since it ends the wait of services that will look them up.
        self.members.send_replace(containers.iter().filter_map(|found| Member::of(found, &self.inventory)).collect());
        self.discovery.reconcile(&self.router, &containers, &self.inventory).await;

        let synced =
            self.router.sync(&report(&records, &containers, addresses_in_use(&self.router).await?, ended)).await?;
        for record in synced.unplugged.iter().filter_map(|id| records.get(id)) {
            let container = record.id.short();
            match attach_again(&self.router, docker, &record.id, &record.addresses).await {
                Ok(()) => info!(container, "the container restarted: it is attached again"),
                Err(error) => warn!(container, %error, "the container restarted, but cannot be attached again"),
            }
        }
        Ok(synced.again_in_ms.map(Duration::from_millis))
    }

    /// Returns the containers that exited so recently that the router may still have their interfaces.
    fn just_ended(&self) -> BTreeSet<ContainerId> {
        let Ok(mut events) = self.events.lock() else {
            return BTreeSet::new();
        };
        events.ended.retain(|_, since| since.elapsed() < JUST_ENDED_DURATION);
        events.ended.keys().cloned().collect()
    }
}

/// Builds the report for the router: Docker's containers, their endpoints and ports, and the address records still needed by
/// those endpoints or by the interfaces whose addresses are in `used`.
fn report(
    records: &Endpoints,
    containers: &[ListedContainer],
    mut used: BTreeSet<IpAddr>,
    ended: BTreeSet<ContainerId>,
) -> Sync {
    let mut report = Sync::new([Owner::Docker, Owner::DockerEndpoint, Owner::DockerAddress]);
    for container in containers {
        report.declared.extend(container.declared_service.clone());
        if !container.running {
            report.stopped.push(container.id.clone());
            continue;
        }
        let mut ids = vec![container.id.clone()];
        for endpoint in &container.endpoints {
            ids.extend(Owner::DockerEndpoint.id(&endpoint.id));
            used.extend(&endpoint.addresses);
        }
        report.running.extend_from_slice(&ids);
        if !container.ports.is_empty() {
            report.ports.push(DockerPorts { records: ids, ranges: PortRange::join(container.ports.iter().copied()) });
        }
    }
    report.running.extend(needed(records, Owner::DockerAddress, |addr| used.contains(&addr)));
    // The records were read first, so a container that Docker does not list is not one that is just being created.
    let listed: BTreeSet<&str> = containers.iter().map(|container| container.id.short()).collect();
    let removed = records.of(Owner::Docker).filter(|record| !listed.contains(record.id.short()));
    report.just_ended = ended.into_iter().chain(removed.map(|record| record.id.clone())).collect();
    report
}

/// The interval between checks of Docker's containers while no events arrive.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a failed check of Docker's containers.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Delay of a second check after each event, since Docker's list of containers lags behind its events.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// The time for which an exited container is reported as just ended. The router notices its missing interface within
/// half that time.
const JUST_ENDED_DURATION: Duration = Duration::from_secs(2);
/// The shortest time between two checks.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests;
