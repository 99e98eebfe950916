//! The plugin's background maintenance while Docker runs: the `weft` network, the router's list of Docker's networks,
//! and leftover addresses.
//!
//! Docker's events trigger a check of the network, and everything is checked periodically. Missed events do not matter,
//! since each check reconciles the state.
//!
//! An address is left over if dockerd could not release it because one side was down, or if it was kept and never
//! reclaimed. Such an address has no interface. An interface follows its address request within milliseconds, so an
//! address without one in two checks a minute apart belongs to no container. The same goes for an address that a
//! swarm's manager has asked for, and that the swarm does not list.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};
use weft_api::{ContainerId, Report};

use super::docker_network::{passes, reconcile_network};
use super::link::addresses_in_use;
use super::reserved_addresses::Daemon;
use super::{HOLDER_PREFIX, Plugin, SWARM_PREFIX, is_our_driver, known};
use crate::calls::unless_not_found;
use crate::docker_client::swarm::SwarmAddresses;
use crate::docker_client::{Docker, DockerError, Event, NO_EVENTS};

/// weft's own call: returns once Docker's network has been checked and, if possible, created.
pub const READY: &str = "Weft.Ready";
/// How often everything is looked at.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The retry delay if Docker or the router was down.
const RETRY: Duration = Duration::from_secs(2);
/// The shortest time between two checks.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Checks of Docker's network: requests for one, and how many have finished.
#[derive(Debug, Default)]
pub(super) struct Checks {
    wanted: Notify,
    done: watch::Sender<u64>,
}

impl Plugin {
    /// Waits until Docker's network is there, or is known not to come.
    pub(super) async fn ready(&self) {
        let mut done = self.checks.done.subscribe();
        self.checks.wanted.notify_one();
        // The sender lives as long as we do.
        let _ = done.changed().await;
    }
}

/// Runs maintenance for the life of the process. If a name is given, Docker gets a weft network of that name.
pub async fn maintain(plugin: Arc<Plugin>, docker_network: Option<&'static str>) {
    let mut upkeep = Upkeep {
        plugin: &plugin,
        docker_network,
        last_logged: String::new(),
        next: Instant::now(),
        unknown: BTreeSet::new(),
        suspects: BTreeSet::new(),
    };
    loop {
        plugin.reserved_addresses.see(Daemon::Away);
        let error = upkeep.until_docker_ends().await;
        upkeep.log_once(&error.to_string());
        let docker = error.downcast_ref();
        if let Some(DockerError::Absent { .. } | DockerError::Remote(_)) = docker {
            plugin.checks.done.send_modify(|done| *done += 1);
        }
        let _ = timeout(RETRY, plugin.checks.wanted.notified()).await;
    }
}

struct Upkeep<'a> {
    plugin: &'a Plugin,
    docker_network: Option<&'static str>,
    /// The last logged reason why the network is missing.
    last_logged: String,
    /// The time of the next full check.
    next: Instant,
    /// Networks that the router knows and Docker does not.
    unknown: BTreeSet<ContainerId>,
    suspects: BTreeSet<Held>,
}

impl Upkeep<'_> {
    async fn until_docker_ends(&mut self) -> anyhow::Error {
        let docker = match Docker::open().await {
            Ok(docker) => Arc::new(docker),
            Err(error) => return error.into(),
        };
        self.plugin.reserved_addresses.see(Daemon::There(Arc::clone(&docker)));
        // What was suspected before may have come back since.
        self.unknown.clear();
        self.suspects.clear();
        self.next = Instant::now();
        let wanted = &self.plugin.checks.wanted;
        let on_event = |event: Event| {
            if event == Event::Network {
                wanted.notify_one();
            }
        };
        tokio::select! {
            ended = docker.listen(on_event) => ended.map_or_else(anyhow::Error::from, |()| anyhow!(NO_EVENTS)),
            never = self.reconcile_forever(&docker) => never,
        }
    }

    async fn reconcile_forever(&mut self, docker: &Docker) -> anyhow::Error {
        loop {
            let settled = self.check_network(docker).await;
            if settled {
                self.plugin.checks.done.send_modify(|done| *done += 1);
            }
            if self.next <= Instant::now() {
                self.check_all(docker).await;
            }
            let until = if settled { self.next - Instant::now() } else { RETRY };
            sleep(MIN_INTERVAL).await;
            let _ = timeout(until, self.plugin.checks.wanted.notified()).await;
        }
    }

    /// Whether there is nothing to wait for.
    async fn check_network(&mut self, docker: &Docker) -> bool {
        let Some(name) = self.docker_network else {
            return true;
        };
        match reconcile_network(docker, &self.plugin.router, name).await {
            Ok(()) => {
                self.last_logged.clear();
                true
            }
            Err(trouble) => {
                self.log_once(&trouble.to_string());
                !passes(&trouble)
            }
        }
    }

    async fn check_all(&mut self, docker: &Docker) {
        let checked = async {
            self.unknown = known::reconcile(docker, &self.plugin.router, &self.unknown).await?;
            self.suspects = reconcile_addresses(self.plugin, docker, &self.suspects).await?;
            anyhow::Ok(())
        };
        match checked.await {
            Ok(()) => self.next = Instant::now() + CHECK_INTERVAL,
            // Without a result, suspects start afresh.
            Err(error) => {
                debug!(%error, "Docker's networks and addresses cannot be checked");
                self.unknown.clear();
                self.suspects.clear();
                self.next = Instant::now() + RETRY;
            }
        }
    }

    /// Logs once why the network is missing.
    fn log_once(&mut self, why: &str) {
        if let Some(name) = self.docker_network.filter(|_| why != self.last_logged) {
            info!(why, "Docker's network {name} is not maintained for now");
            why.clone_into(&mut self.last_logged);
        }
    }
}

/// An address, and under which id it is held.
type Held = (ContainerId, IpAddr);

/// Frees earlier suspects that still have no interface; returns the new suspects.
async fn reconcile_addresses(
    plugin: &Plugin,
    docker: &Docker,
    suspects: &BTreeSet<Held>,
) -> anyhow::Result<BTreeSet<Held>> {
    // The order matters: an interface created meanwhile belongs to an address not yet seen.
    let report = plugin.router.status().await?;
    let mut used = addresses_in_use().await?;
    let containers = docker.containers().await?;
    let running = containers.iter().filter(|container| container.running);
    let ends = running.flat_map(|container| &container.endpoints);
    used.extend(ends.flat_map(|end| end.addresses.iter().copied()));
    let mut swarm = SwarmAddresses::default();
    if report.holders().any(|held| held.container.as_str().starts_with(SWARM_PREFIX)) {
        // A node that is no manager any more cannot tell.
        swarm = docker.swarm_addresses(is_our_driver).await.unwrap_or_default();
    }
    free_unused(plugin, &report, &used, &swarm, suspects).await
}

pub(super) async fn free_unused(
    plugin: &Plugin,
    report: &Report,
    used: &BTreeSet<IpAddr>,
    swarm: &SwarmAddresses,
    suspects: &BTreeSet<Held>,
) -> anyhow::Result<BTreeSet<Held>> {
    let mut left = BTreeSet::new();
    // If no other address is available, a container may need to reclaim this one.
    let pools = report.all_pools().filter(|pool| !pool.fenced);
    let held = pools.flat_map(|pool| &pool.holders).map(|held| (held.container.clone(), held.cidr.addr()));
    let is_unused = |(id, addr): &Held| {
        let is_of_swarm = id.as_str().starts_with(SWARM_PREFIX) && swarm.is_unused(*addr);
        (id.as_str().starts_with(HOLDER_PREFIX) || is_of_swarm) && !used.contains(addr)
    };
    for (id, addr) in held.filter(is_unused) {
        if !suspects.contains(&(id.clone(), addr)) || !plugin.reserved_addresses.begin(&id) {
            left.insert((id, addr));
            continue;
        }
        warn!(%addr, "no interface has the address Docker asked for: it is freed");
        unless_not_found(plugin.router.free(&id, addr).await)?;
    }
    Ok(left)
}
