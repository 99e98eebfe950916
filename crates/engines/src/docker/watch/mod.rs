//! Follows Docker's events for containers that weft is not called for in time: registers names of those on Docker's
//! networks, attaches restarted ones again, and cleans up after removed ones.
//!
//! An event only triggers a check. A check compares Docker's containers with the router's records and corrects the
//! differences, so events that were missed do no harm.
//!
//! It runs in the plugin's process: that one is there whenever Docker is, lives on when the router stops,
//! and may wait for Docker as long as it takes, which the router may not.
//!
//! Invariant: what somebody else attached or named is not touched. A container is Docker's only if Docker
//! says so, or if it has Docker's form of id and no interface on this host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::anyhow;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};
use weft_api::report::Report;
use weft_api::restart::SuspendNames;
use weft_api::types::is_engine_id;
use weft_api::{Cidr, Client, ContainerId};
use weft_linux::Netlink;
use weft_wire::Backoff;

use crate::attach::HOST_PREFIX;
use crate::calls::{held, own_names, remove_names, unless_refused};
use crate::docker_client::{Docker, Event, ListedContainer, NO_EVENTS};

mod claims;
mod failed_starts;
mod naming;
mod reattach;
mod restarts;

pub use failed_starts::start_given_up;
use naming::Naming;
use reattach::attach_again;

/// Checks for the life of the process: at startup, on Docker's events, and periodically. Waits for Docker if it is not
/// running.
pub async fn watch(router: Client) {
    let mut watch = Watch::new(router);
    let mut backoff = Backoff::doubling(RETRY.0, RETRY.1);
    let mut last_logged = String::new();
    loop {
        let begin = Instant::now();
        let error = watch.until_docker_ends().await;
        let why = error.to_string();
        if why != last_logged {
            info!(why, "Docker's containers are not watched for now");
            last_logged = why;
        }
        if begin.elapsed() > RETRY.1 {
            backoff.reset();
        } else {
            backoff.grow();
        }
        sleep(backoff.pause()).await;
    }
}

/// A problem with a container that has no interface.
enum Leftover<'a> {
    /// It is running and holds these addresses: Docker restarted it.
    Loose(&'a [Cidr]),
    /// It does not run, but has names.
    Named,
    /// Docker does not have it.
    Gone,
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
    /// Containers with leftover addresses or names, and since when.
    suspects: BTreeMap<ContainerId, Instant>,
    news: Arc<Mutex<RecentEvents>>,
}

impl Watch {
    fn new(router: Client) -> Self {
        Self { router, naming: Naming::default(), suspects: BTreeMap::new(), news: Arc::default() }
    }

    async fn until_docker_ends(&mut self) -> anyhow::Error {
        match Docker::open().await {
            Ok(docker) => self.until_events_end(&docker).await,
            Err(error) => error.into(),
        }
    }

    /// Runs a check on each event; returns when the event stream ends.
    async fn until_events_end(&mut self, docker: &Docker) -> anyhow::Error {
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
                    Event::Network => return,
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
                Ok(()) if !self.just_ended().is_empty() => MIN_INTERVAL,
                Ok(()) if woken || !stirred.is_empty() => RECHECK_DELAY,
                Ok(()) if self.suspects.is_empty() => IDLE,
                Ok(()) => SETTLE_DELAY,
                // A daemon that is away ends its events; nothing else here lasts.
                Err(error) => {
                    let why = error.to_string();
                    if why != last_logged {
                        debug!(why, "Docker's containers cannot be compared with the router's records");
                        last_logged = why;
                    }
                    self.suspects.clear();
                    SETTLE_DELAY
                }
            };
            sleep(MIN_INTERVAL).await;
            woken = timeout(until, wakeup.notified()).await.is_ok();
        }
    }

    /// Compares Docker's containers with the router's records and corrects the differences.
    async fn reconcile(&mut self, docker: &Docker) -> anyhow::Result<()> {
        let ended = self.just_ended();
        // The order matters: a container that starts meanwhile shows only in the later lists, and needs no repair.
        let report = self.router.status().await?;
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
        names.follow(&self.router, docker, &report, &seen, &ends, &attached).await?;
        self.settle(docker, &report, &seen, &attached, &ended).await
    }

    /// Containers that ended a moment ago, as far as they may have something left.
    fn just_ended(&self) -> BTreeSet<ContainerId> {
        let Ok(mut news) = self.news.lock() else {
            return BTreeSet::new();
        };
        news.ended.retain(|_, since| since.elapsed() < JUST_ENDED);
        news.ended.keys().cloned().collect()
    }

    /// Handles containers that have addresses or names but no interface. Each must be seen twice, since its interface
    /// may be about to be created, unless Docker reported that it ended.
    async fn settle(
        &mut self,
        docker: &Docker,
        report: &Report,
        seen: &[ListedContainer],
        attached: &BTreeSet<String>,
        ended: &BTreeSet<ContainerId>,
    ) -> anyhow::Result<()> {
        let known: BTreeMap<_, _> = seen.iter().map(|c| (&c.id, c.running)).collect();
        let named: BTreeSet<_> = own_names(report).map(|name| &name.container).filter(|id| is_dockers(id)).collect();
        let mut held = held(report);
        held.retain(|id, _| is_dockers(id));
        let mut suspects = BTreeMap::new();
        let all: BTreeSet<&ContainerId> = named.iter().chain(held.keys()).copied().collect();
        for id in all.into_iter().filter(|id| !attached.contains(id.as_str())) {
            let amiss = match (known.get(id), held.get(id)) {
                (Some(true), Some(cidrs)) => Leftover::Loose(cidrs),
                (Some(false), _) if named.contains(id) => Leftover::Named,
                // Named by hand, or it will want its addresses again.
                (Some(_), _) => continue,
                (None, _) => Leftover::Gone,
            };
            // One that starts again has its interface registered before that is there.
            let is_its = |addr: &IpAddr| held.get(id).into_iter().flatten().any(|c| c.addr() == *addr);
            let is_bound = || report.router.macs.iter().any(|mac| mac.addresses.iter().any(is_its));
            let since = self.suspects.get(id).copied().unwrap_or_else(Instant::now);
            if since.elapsed() < SETTLE_DELAY && (!ended.contains(id) || is_bound()) {
                suspects.insert(id.clone(), since);
                continue;
            }
            self.make_good(docker, id, amiss).await?;
        }
        self.suspects = suspects;
        Ok(())
    }

    async fn make_good(&self, docker: &Docker, id: &ContainerId, amiss: Leftover<'_>) -> anyhow::Result<()> {
        let container = id.short();
        match amiss {
            Leftover::Loose(cidrs) => match attach_again(&self.router, docker, id, cidrs).await {
                Ok(()) => info!(container, "the container restarted: it is attached again"),
                Err(error) => {
                    warn!(container, %error, "the container restarted, but cannot be attached again")
                }
            },
            Leftover::Named => {
                info!(container, "the container has stopped: its names are removed until it starts again");
                let all = SuspendNames::default();
                unless_refused(self.router.suspend_names(id, &all).await)?;
            }
            Leftover::Gone => {
                info!(container, "the container was removed: its addresses and names are freed");
                unless_refused(remove_names(&self.router, id, None, None).await.map(drop))?;
                self.router.free_all(id).await?;
            }
        }
        Ok(())
    }
}

/// Whether an id has the form of Docker's. Other engines have such ids too.
fn is_dockers(id: &ContainerId) -> bool {
    is_engine_id(id.as_str())
}

/// How often to check if Docker reports nothing.
const IDLE: Duration = Duration::from_secs(60);
/// How long a difference must persist before it is corrected.
const SETTLE_DELAY: Duration = Duration::from_secs(5);
/// Delay of a second check after each event, since Docker's list of containers lags behind its events.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// How long a container counts as just ended. The router notices its missing interface within half that time.
const JUST_ENDED: Duration = Duration::from_secs(2);
/// The shortest time between two checks.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest and the longest wait for Docker.
const RETRY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(15));

#[cfg(test)]
mod tests;
