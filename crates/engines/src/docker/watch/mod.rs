//! The one loop that follows Docker's events. It reports to the router all that Docker has, registers the names of
//! containers on Docker's networks, attaches restarted containers again, and lets the plugin look after its networks.
//!
//! An event only triggers a check. A check compares Docker's containers with the router's records, so events that were
//! missed do no harm. Which records have ended, the router decides: see [`Sync`].
//!
//! It runs in the plugin's process: that one is there whenever Docker is, lives on when the router stops,
//! and may wait for Docker as long as it takes, which the router may not.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::anyhow;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};
use weft_api::endpoint::{Endpoints, Owner, Sync};
use weft_api::{Client, ContainerId};
use weft_linux::Netlink;

use super::driver::{Plugin, Upkeep, addresses_in_use, needed};
use crate::attach::HOST_PREFIX;
use crate::docker_client::{Docker, Event, ListedContainer, NO_EVENTS};

mod claims;
mod failed_starts;
mod local_names;
mod naming;
mod reattach;
mod restarts;

pub use failed_starts::start_given_up;
pub use local_names::LocalNames;
use naming::Naming;
use reattach::attach_again;

/// Follows Docker for the life of the process, and waits for it while it is not running. If a name is given, Docker gets
/// a weft network of that name. `local_names` is kept up to date.
pub async fn watch(
    plugin: Arc<Plugin>,
    router: Client,
    docker_network: Option<&'static str>,
    local_names: watch::Sender<LocalNames>,
) {
    let upkeep = Upkeep { plugin: &plugin, docker_network };
    let mut watch = Watch::new(router);
    watch.naming.local_names = local_names;
    let mut last_logged = String::new();
    upkeep.handle_docker_away();
    loop {
        let error = match Docker::open().await.map(Arc::new) {
            Ok(docker) => tokio::select! {
                error = watch.until_events_end(&docker, || upkeep.handle_network_event()) => error,
                never = upkeep.reconcile_forever(&docker) => never,
            },
            Err(error) => error.into(),
        };
        upkeep.handle_docker_away();
        let why = error.to_string();
        if why != last_logged {
            info!(why, "Docker's containers and networks are not watched for now");
            last_logged = why;
        }
        upkeep.wait_for_docker(&error).await;
    }
}

/// What only Docker's events show.
#[derive(Debug, Default)]
struct RecentEvents {
    /// Containers that ended a moment ago, and when we heard it.
    ended: BTreeMap<ContainerId, Instant>,
    /// Containers that started or ended and are yet to be followed, and when we heard it.
    stirred: BTreeMap<ContainerId, Instant>,
    /// The signals that containers were sent since they started.
    signals: BTreeSet<(ContainerId, i32)>,
    /// Renamed containers and their former names.
    renamed: Vec<(ContainerId, String)>,
}

struct Watch {
    router: Client,
    naming: Naming,
    news: Arc<Mutex<RecentEvents>>,
}

impl Watch {
    fn new(router: Client) -> Self {
        Self { router, naming: Naming::default(), news: Arc::default() }
    }

    /// Runs a check on each event; returns when the event stream ends.
    async fn until_events_end(&mut self, docker: &Docker, on_network_event: impl Fn()) -> anyhow::Error {
        // Any number of notifications during a check cause one more check.
        let wakeup = Notify::new();
        let news = Arc::clone(&self.news);
        let on_event = |event| {
            if let Ok(mut news) = news.lock() {
                if let Event::Began(id) | Event::Ended(id) = &event {
                    news.signals.retain(|(signalled, _)| signalled != id);
                    news.stirred.insert(id.clone(), Instant::now());
                }
                match event {
                    Event::Signalled(id, signal) => drop(news.signals.insert((id, signal))),
                    Event::Ended(id) => drop(news.ended.insert(id, Instant::now())),
                    Event::Began(id) => drop(news.ended.remove(&id)),
                    Event::Renamed(id, before) => news.renamed.push((id, before)),
                    Event::Changed => {}
                    Event::Network => return on_network_event(),
                }
            }
            wakeup.notify_one();
        };
        let ended = docker.listen(on_event);
        tokio::select! {
            ended = ended => ended.map_or_else(anyhow::Error::from, |()| anyhow!(NO_EVENTS)),
            never = self.reconcile_forever(docker, &wakeup) => never,
        }
    }

    async fn reconcile_forever(&mut self, docker: &Docker, wakeup: &Notify) -> anyhow::Error {
        info!("Docker's containers are watched");
        let mut last_logged = String::new();
        let mut woken = false;
        // Any of them may have started again while nobody was listening.
        let running = docker.running().await.unwrap_or_default().into_iter();
        let mut stirred: BTreeMap<_, _> = running.map(|id| (id, Instant::now())).collect();
        loop {
            if let Ok(mut news) = self.news.lock() {
                stirred.append(&mut news.stirred);
            }
            stirred = restarts::follow_all(&self.router, docker, stirred).await;
            let until = match self.reconcile(docker).await {
                Ok(_) if !self.just_ended().is_empty() => MIN_INTERVAL,
                Ok(_) if woken || !stirred.is_empty() => RECHECK_DELAY,
                Ok(again) => again.unwrap_or(IDLE).min(IDLE),
                // A daemon that is away ends its events; nothing else here lasts.
                Err(error) => {
                    let why = error.to_string();
                    if why != last_logged {
                        debug!(why, "Docker's containers cannot be compared with the router's records");
                        last_logged = why;
                    }
                    RETRY_DELAY
                }
            };
            sleep(MIN_INTERVAL).await;
            woken = timeout(until, wakeup.notified()).await.is_ok();
        }
    }

    /// Compares Docker's containers with the router's records and corrects the differences. Returns when the router
    /// wants the next report.
    async fn reconcile(&mut self, docker: &Docker) -> anyhow::Result<Option<Duration>> {
        let ended = self.just_ended();
        // The order matters: a container that starts meanwhile shows only in the later lists, and needs no repair.
        let records = self.router.endpoints().await?;
        let links = Netlink::new()?;
        let ends = links.list_links(HOST_PREFIX).await?.into_iter().collect();
        let attached = links.list_notes(HOST_PREFIX).await?.into_iter().collect();
        let mut seen = docker.containers().await?;
        // Docker's list trails its events.
        for container in &mut seen {
            container.running &= !ended.contains(&container.id);
        }
        let names = &mut self.naming;
        if let Ok(mut news) = self.news.lock() {
            names.learn_former(std::mem::take(&mut news.renamed));
            names.signals.clone_from(&news.signals);
        }
        names.follow(&self.router, docker, &records, &seen, &ends, &attached).await?;
        let synced = self.router.sync(&report(&records, &seen, addresses_in_use().await?, ended)).await?;
        for record in synced.unplugged.iter().filter_map(|id| records.get(id)) {
            let container = record.id.short();
            match attach_again(&self.router, docker, &record.id, &record.addresses).await {
                Ok(()) => info!(container, "the container restarted: it is attached again"),
                Err(error) => warn!(container, %error, "the container restarted, but cannot be attached again"),
            }
        }
        Ok(synced.again_in_ms.map(Duration::from_millis))
    }

    /// Containers that ended a moment ago, as far as they may have something left.
    fn just_ended(&self) -> BTreeSet<ContainerId> {
        let Ok(mut news) = self.news.lock() else {
            return BTreeSet::new();
        };
        news.ended.retain(|_, since| since.elapsed() < JUST_ENDED);
        news.ended.keys().cloned().collect()
    }
}

/// All that Docker has: its containers, their endpoints, and the addresses of those and of the interfaces in `used`.
fn report(
    records: &Endpoints,
    seen: &[ListedContainer],
    mut used: BTreeSet<IpAddr>,
    ended: BTreeSet<ContainerId>,
) -> Sync {
    let mut report = Sync::new([Owner::Docker, Owner::DockerEndpoint, Owner::DockerAddress]);
    for container in seen {
        report.declared.extend(container.declares.clone());
        if !container.running {
            report.stopped.push(container.id.clone());
            continue;
        }
        report.running.push(container.id.clone());
        for endpoint in &container.endpoints {
            report.running.extend(Owner::DockerEndpoint.id(&endpoint.id));
            used.extend(&endpoint.addresses);
        }
    }
    report.running.extend(needed(records, Owner::DockerAddress, |addr| used.contains(&addr)));
    report.just_ended = ended.into_iter().collect();
    report
}

/// How often to check if Docker reports nothing.
const IDLE: Duration = Duration::from_secs(60);
/// How long to wait after a check that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Delay of a second check after each event, since Docker's list of containers lags behind its events.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// How long a container counts as just ended. The router notices its missing interface within half that time.
const JUST_ENDED: Duration = Duration::from_secs(2);
/// The shortest time between two checks.
const MIN_INTERVAL: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests;
