//! Addresses that are kept for containers that restart.
//!
//! dockerd releases every address when it stops, and at startup after a crash or power loss; it then requests new ones
//! for the containers it restarts. If hosts come up one by one, none may be available yet, since a lone router
//! allocates nothing new. So an address released while dockerd is not serving its API, or while no other is available,
//! stays held. `choice` decides who gets it.
//!
//! The router frees an address that nobody reclaims, once Docker has reported it unused for a minute.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;
use tracing::info;
use weft_api::endpoint::{AddressSpec, Owner};
use weft_api::{CallError, Client, ContainerId};
use weft_attach::docker_client::Docker;
use weft_linux::Netlink;
use weft_linux::container::docker_ports;

use super::holders::reserve;
use super::link::addresses_of_ports;
use super::{Leases, Plugin, PluginError, lock};

/// The time for which an address without a lease counts as used. dockerd creates its interface far sooner.
const UNLEASED_LIFETIME: Duration = Duration::from_secs(30);

/// The time without an answer after which Docker is taken to be starting its containers.
pub(super) const STARTING_SILENCE: Duration = Duration::from_secs(2);

/// The last known state of the Docker daemon.
#[derive(Debug, Clone, Default)]
pub(super) enum DockerStatus {
    /// Docker is not being monitored.
    #[default]
    Unknown,
    /// Docker is not serving its API.
    Unavailable,
    /// Docker accepts connections and does not answer, as while it starts its containers.
    Starting,
    /// Docker was up at the last check, but may be stopping.
    Running(Arc<Docker>),
}

/// The plugin's state for reusing the addresses that are kept for restarting containers.
#[derive(Debug, Default)]
pub(super) struct ReservedAddresses {
    docker_status: watch::Sender<DockerStatus>,
    /// True if the router may hold addresses that no interface has.
    needs_scan: AtomicBool,
    /// The ids of all [`InFlight`] records.
    in_flight: Mutex<BTreeSet<ContainerId>>,
    /// The addresses that were given out without a lease, with the time until which each counts as used.
    unleased: Mutex<BTreeMap<IpAddr, Instant>>,
    /// A lock that serialises releases and scans for kept addresses, so that no call takes an address that another is
    /// about to free.
    pub(super) scan_lock: tokio::sync::Mutex<()>,
}

/// A record that one request is working on, and that no other reclaims. The request drops this once it has leased the
/// address, or has failed.
#[derive(Debug)]
pub(super) struct InFlight<'a> {
    pub(super) holder: ContainerId,
    among: &'a Mutex<BTreeSet<ContainerId>>,
}

/// An address that the router holds for a request, which has yet to lease it.
#[derive(Debug)]
pub(super) struct Held<'a> {
    pub(super) addr: IpAddr,
    _record: InFlight<'a>,
}

impl<'a> InFlight<'a> {
    /// Pairs the record with the address that the router has given it.
    pub(super) const fn holding(self, addr: IpAddr) -> Held<'a> {
        Held { addr, _record: self }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        lock(self.among).remove(&self.holder);
    }
}

impl ReservedAddresses {
    /// Records the state of the Docker daemon. If it is unavailable, the next request scans for kept addresses.
    pub(super) fn set_docker_status(&self, status: DockerStatus) {
        if matches!(status, DockerStatus::Unavailable) {
            self.request_scan();
        }
        self.docker_status.send_replace(status);
    }

    /// Returns a receiver of the state of the Docker daemon.
    pub(super) fn subscribe(&self) -> watch::Receiver<DockerStatus> {
        self.docker_status.subscribe()
    }

    /// Returns the Docker daemon, if it was up at the last check.
    pub(super) fn running_docker(&self) -> Option<Arc<Docker>> {
        match &*self.docker_status.borrow() {
            DockerStatus::Running(docker) => Some(Arc::clone(docker)),
            DockerStatus::Unknown | DockerStatus::Unavailable | DockerStatus::Starting => None,
        }
    }

    /// Returns whether Docker is shutting down, or is still starting its containers.
    async fn is_docker_unavailable(&self) -> bool {
        let docker_status = self.docker_status.borrow().clone();
        match docker_status {
            DockerStatus::Unknown => false,
            DockerStatus::Unavailable | DockerStatus::Starting => true,
            DockerStatus::Running(docker) => !docker.is_open().await,
        }
    }

    /// Sets a record aside for the calling request.
    pub(super) fn mark_in_flight(&self, holder: ContainerId) -> InFlight<'_> {
        lock(&self.in_flight).insert(holder.clone());
        InFlight { holder, among: &self.in_flight }
    }

    /// Sets an address that cannot be leased aside until dockerd has had time to create its interface.
    pub(super) fn mark_unleased(&self, addr: IpAddr) {
        let now = Instant::now();
        let mut unleased = lock(&self.unleased);
        unleased.retain(|_, until| *until > now);
        unleased.insert(addr, now + UNLEASED_LIFETIME);
    }

    fn is_awaiting_interface(&self, addr: IpAddr) -> bool {
        lock(&self.unleased).get(&addr).is_some_and(|until| *until > Instant::now())
    }

    /// Makes the next address request scan for held addresses that no interface has.
    pub(super) fn request_scan(&self) {
        self.needs_scan.store(true, Ordering::Relaxed);
    }
}

impl Plugin {
    /// Returns whether dockerd is starting its containers, and so serves no client yet.
    pub(super) async fn is_docker_starting(&self) -> bool {
        let mut status = self.reserved_addresses.subscribe();
        // This ends the watch's pause between two attempts to reach Docker.
        self.checks.request();
        let found = status.wait_for(|status| !matches!(status, DockerStatus::Unavailable));
        matches!(timeout(STARTING_SILENCE * 3 / 2, found).await, Ok(Ok(status)) if matches!(*status, DockerStatus::Starting))
    }

    /// Decides whether an address that dockerd releases stays held for a restarting container, and returns true if so.
    pub(super) async fn keep_if_needed(
        &self,
        router: &Client,
        holder: &ContainerId,
        addr: IpAddr,
    ) -> Result<bool, CallError> {
        if Owner::of(holder.as_str()) != Owner::DockerAddress {
            return Ok(false);
        }
        let kept = self.reserved_addresses.is_docker_unavailable().await || router.endpoints().await?.is_fenced(addr);
        if kept {
            info!(%addr, "Docker released the address; it is kept for a container that restarts");
            self.reserved_addresses.request_scan();
        }
        Ok(kept)
    }

    /// Reuses one particular address if it is kept. An earlier plugin may have kept it.
    pub(super) async fn reclaim_exactly(&self, addr: IpAddr) -> Result<Option<Held<'_>>, PluginError> {
        self.reserved_addresses.request_scan();
        self.reclaim(|_, kept| (kept == addr).then_some(())).await
    }

    /// Reuses the kept address with the lowest rank. `rank` gets the id of the address's record too, and returns `None`
    /// for an address that does not fit.
    pub(super) async fn reclaim<R: Ord>(
        &self,
        rank: impl Fn(&ContainerId, IpAddr) -> Option<R>,
    ) -> Result<Option<Held<'_>>, PluginError> {
        let _scan_guard = self.reserved_addresses.scan_lock.lock().await;
        if !self.reserved_addresses.needs_scan.swap(false, Ordering::Relaxed) {
            return Ok(None);
        }
        let router = self.router().await?;
        // The order matters: a record is in flight before it exists, and until its address is leased.
        let records = router.endpoints().await?;
        let in_flight = lock(&self.reserved_addresses.in_flight).clone();
        let used = addresses_in_use(router).await?;
        let mut unused: Vec<_> = records
            .of(Owner::DockerAddress)
            .flat_map(|record| record.addresses.iter().map(|cidr| (&record.id, *cidr)))
            .filter(|(_, cidr)| !used.contains(&cidr.addr()))
            .collect();

        unused.sort_by_key(|(holder, cidr)| (rank(holder, cidr.addr()), *cidr));
        for (holder, cidr) in unused {
            // There may be more such addresses.
            self.reserved_addresses.request_scan();
            let addr = cidr.addr();
            let is_taken = in_flight.contains(holder) || self.reserved_addresses.is_awaiting_interface(addr);
            if is_taken || rank(holder, addr).is_none() {
                continue;
            }
            let record = self.reserved_addresses.mark_in_flight(holder.clone());
            // The record already holds the address, so this does not wait. It is refused if another host has it now.
            match reserve(router, holder, AddressSpec::Exact(cidr)).await {
                Ok(_) => return Ok(Some(record.holding(addr))),
                Err(CallError::Refused { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }
}

/// Returns the addresses that Docker's endpoints on this host have, or may have.
pub(crate) async fn addresses_in_use(router: &Client) -> anyhow::Result<BTreeSet<IpAddr>> {
    let mut used = addresses_of_ports().await?;
    used.extend(Leases::of(router).all()?);
    // A router's container that is replaced loses the leases.
    let adopted = docker_ports::adopted(&Netlink::new()?).await?;
    used.extend(adopted.iter().flat_map(|port| &port.alias.addresses).map(|cidr| cidr.addr()));
    Ok(used)
}
