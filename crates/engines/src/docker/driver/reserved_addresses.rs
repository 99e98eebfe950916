//! Addresses that are kept for containers that restart.
//!
//! dockerd releases every address when it stops, and at startup after a crash or power loss; it then requests new ones
//! for the containers it restarts. If hosts come up one by one, none may be available yet, since a lone router
//! allocates nothing new. So an address released while dockerd is not serving its API, or while no other is available,
//! stays held and is reused first.
//!
//! dockerd does not say which container a request is for. A container alone on its network gets its address back;
//! several may swap theirs.
//!
//! The router frees an address that nobody reclaims, once Docker has reported it unused for a minute.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tracing::info;
use weft_api::endpoint::{AddressSpec, Owner};
use weft_api::{CallError, Client, ContainerId};

use super::ipam::reserve;
use super::link::addresses_in_use;
use super::pool::Pool;
use super::{Plugin, PluginError};
use crate::docker_client::Docker;

/// The longest time between the request for an address and its interface; dockerd needs far less.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether Docker is running.
#[derive(Debug, Clone, Default)]
pub(super) enum Daemon {
    /// Docker is not being monitored.
    #[default]
    Unknown,
    /// It is not serving: it is down, or starting its containers.
    Away,
    /// It was up at the last check, but may be stopping.
    There(Arc<Docker>),
}

/// The state of these addresses.
#[derive(Debug, Default)]
pub(super) struct ReservedAddresses {
    daemon: Mutex<Daemon>,
    /// There may be addresses that nobody has.
    left: AtomicBool,
    /// Under which ids addresses are on their way to an interface, and since when.
    underway: Mutex<BTreeMap<ContainerId, Instant>>,
    /// Serialises searches for such addresses, so that one call does not miss an address that another is releasing.
    turn: tokio::sync::Mutex<()>,
}

impl ReservedAddresses {
    /// Notes how Docker is.
    pub(super) fn see(&self, seen: Daemon) {
        if matches!(seen, Daemon::Away) {
            self.request_scan();
        }
        if let Ok(mut daemon) = self.daemon.lock() {
            *daemon = seen;
        }
    }

    /// Whether Docker ends, or starts its containers.
    async fn docker_is_away(&self) -> bool {
        let daemon = self.daemon.lock().map(|daemon| daemon.clone());
        match daemon.unwrap_or_default() {
            Daemon::Unknown => false,
            Daemon::Away => true,
            Daemon::There(docker) => !docker.is_open().await,
        }
    }

    /// Takes an id whose address is to get an interface, or is to be freed; `false` if somebody has it.
    pub(super) fn begin(&self, id: &ContainerId) -> bool {
        let Ok(mut underway) = self.underway.lock() else {
            return false;
        };
        underway.retain(|_, since| since.elapsed() < ATTACH_TIMEOUT);
        let free = !underway.contains_key(id);
        if free {
            underway.insert(id.clone(), Instant::now());
        }
        free
    }

    /// Has the next request look for addresses that nobody has.
    pub(super) fn request_scan(&self) {
        self.left.store(true, Ordering::Relaxed);
    }

    fn end(&self, id: &ContainerId) {
        if let Ok(mut underway) = self.underway.lock() {
            underway.remove(id);
        }
    }
}

impl Plugin {
    /// Whether an address that dockerd gives back stays with its holder, for a container that comes again.
    pub(super) async fn keeps(&self, router: &Client, holder: &ContainerId, addr: IpAddr) -> Result<bool, CallError> {
        if Owner::of(holder.as_str()) != Owner::DockerAddress {
            return Ok(false);
        }
        let kept = self.reserved_addresses.docker_is_away().await || router.endpoints().await?.is_fenced(addr);
        if kept {
            info!(%addr, "Docker released the address; it is kept for a container that restarts");
            self.reserved_addresses.end(holder);
            self.reserved_addresses.request_scan();
        } else {
            // Nobody comes back for it from here on.
            self.reserved_addresses.begin(holder);
        }
        Ok(kept)
    }

    /// An address of the pool that was kept: just the one that is wanted, or any.
    pub(super) async fn reclaim(&self, pool: &Pool, wanted: Option<IpAddr>) -> Result<Option<IpAddr>, PluginError> {
        let _turn = self.reserved_addresses.turn.lock().await;
        if !self.reserved_addresses.left.swap(false, Ordering::Relaxed) {
            return Ok(None);
        }
        let router = self.router().await?;
        // The order matters: an interface created meanwhile belongs to an address not yet seen.
        let records = router.endpoints().await?;
        let used = addresses_in_use().await?;
        let held = records.of(Owner::DockerAddress).flat_map(|one| one.addresses.iter().map(|cidr| (&one.id, *cidr)));
        for (holder, cidr) in Vec::from_iter(held.filter(|(_, cidr)| !used.contains(&cidr.addr()))) {
            // There may be more such addresses.
            self.reserved_addresses.request_scan();
            let addr = cidr.addr();
            let fits = wanted.map_or(pool.range.contains(addr), |wanted| wanted == addr);
            if !fits || !self.reserved_addresses.begin(holder) {
                continue;
            }
            // It is its holder's already, so there is nothing to wait for; unless another host has it now.
            match reserve(router, holder, AddressSpec::Exact(cidr)).await {
                Ok(_) => return Ok(Some(addr)),
                Err(CallError::Refused { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(None)
    }
}
