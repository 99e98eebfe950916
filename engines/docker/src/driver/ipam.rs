//! The IPAM driver: subnets and addresses for Docker's networks, out of the router's ring.
//!
//! Each address is held in the ring under its own id (`docker:` and a random number), so two requests never share one.
//! dockerd releases an address without naming an id, so the holder is looked up by address.
//!
//! A network's gateway is not allocated from the ring unless the user chose one. dockerd requires a gateway, but no
//! traffic uses it, so it gets the subnet's first address: no container has that, and it is the same on every host
//! without coordination. All of this applies to both IPv4 and IPv6.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::sleep;
use tracing::info;
use weft_api::endpoint::Detach;
use weft_api::{CallError, Cidr};

use super::choice::{Candidate, Origin};
use super::dockerd::Dockerd;
use super::holders::{is_ours, new_holder, owner, reserve_within};
use super::network_options::user;
use super::pool::{AddressSpace, Pool};
use super::protocol::{ReleasePool, RequestAddress, RequestPool};
use super::reserved_addresses::Held;
use super::{Leases, Plugin, PluginError, Role, SHORT_TIMEOUT_DIVISOR, lock, own_name};
use crate::runtime::record::DockerNetwork;

/// The time for which a requested pool is assumed to belong to a network being created. dockerd needs far less.
const NETWORK_CREATION_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between checks of whether dockerd has finished creating another network with the same subnet.
const PENDING_POOL_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Plugin {
    pub(super) async fn request_pool(&self, request: RequestPool) -> Result<Value, PluginError> {
        let space: AddressSpace = request.address_space.parse()?;
        let subnet = match request.pool.as_str() {
            "" => self.choose_subnet(space, request.v6).await?,
            text => text.parse().map_err(anyhow::Error::from)?,
        };
        let pool_id = parse_pool(&request, subnet)?.to_string();
        self.mark_pool_pending(&pool_id);
        Ok(json!({ "PoolID": pool_id, "Pool": subnet.to_string(), "Data": {} }))
    }

    /// Forgets a pending pool. A pool reserves nothing in the router, so there is nothing else to release.
    pub(super) fn release_pool(&self, released: &ReleasePool) {
        lock(&self.pending_pools).remove(&released.pool_id);
        if let Ok(pool) = released.pool_id.parse() {
            lock(&self.released).handle_pool_removed(&pool);
        }
    }

    pub(super) async fn request_address(
        &self,
        request: RequestAddress,
        dockerd: Option<&Dockerd>,
    ) -> Result<Value, PluginError> {
        let pool: Pool = request.pool_id.parse()?;
        let is_gateway = request.is_gateway();
        let wanted = parse_address(&request.address)?;
        let addr = match wanted {
            Some(addr) if !pool.subnet.contains(addr) => {
                let pool = Box::new(pool);
                return Err(PluginError::OutsideSubnet { addr, pool });
            }
            None if is_gateway => pool.subnet.addr(),
            Some(addr) if is_gateway && addr == pool.subnet.addr() => addr,
            Some(addr) if self.is_held_by_manager(&pool) => addr,
            Some(addr) => {
                let shared = is_gateway
                    || pool.space == AddressSpace::Global
                    || self.has_pending_pool(|pending| *pending == pool);
                self.claim(&pool, addr, shared).await?;
                self.handle_assigned(addr, request.container().map(Candidate::named), true);
                addr
            }
            None => {
                // The networks matter only for the starting containers that dockerd's files show.
                let users =
                    if dockerd.is_some() { self.router().await?.network_users().await? } else { Default::default() };
                let may_be_for =
                    |network: &DockerNetwork| user(&network.id, self.role).is_ok_and(|id| users.contains(&id));
                let starting = &dockerd.map(Dockerd::starting).unwrap_or_default();
                let origin = Origin { container: request.container(), starting, may_be_for: &may_be_for, dockerd };
                self.allocate(&pool, origin).await?
            }
        };
        Ok(json!({ "Address": pool.with_prefix(addr), "Data": {} }))
    }

    pub(super) async fn release_address(
        &self,
        request: RequestAddress,
        dockerd: Option<&Dockerd>,
    ) -> Result<(), PluginError> {
        let pool: Pool = request.pool_id.parse()?;
        let Some(addr) = parse_address(&request.address)? else {
            return Ok(());
        };
        if addr == pool.subnet.addr() || self.is_held_by_manager(&pool) {
            return Ok(());
        }
        if let (Some(dockerd), IpAddr::V4(addr)) = (dockerd, addr) {
            own_name::remove(dockerd, addr);
        }
        let _scan_guard = self.reserved_addresses.scan_lock.lock().await;
        if let Some(leases) = self.leases(&pool) {
            leases.remove(addr).map_err(PluginError::Lease)?;
        }
        // If the release fails, the address stays held, and a later request can reuse it.
        self.reserved_addresses.request_scan();
        let router = self.router().await?;
        for holder in router.holders(addr).await?.iter().filter(|id| is_ours(id)) {
            if !self.keep_if_needed(router, holder, addr).await? {
                router.detach(holder, &Detach::Addresses(vec![addr])).await?;
                if pool.has_allocated(holder) {
                    lock(&self.released).handle_released(&pool, addr, Instant::now());
                }
            }
        }
        Ok(())
    }

    /// Claims a specific address. A `shared` address is reserved on every host of the network, so it is no error if
    /// another host already holds it.
    pub(super) async fn claim(&self, pool: &Pool, addr: IpAddr, shared: bool) -> Result<(), PluginError> {
        let held = self.hold_address(pool, addr, shared).await?;
        let leases = self.leases(pool).filter(|_| !shared);
        leases.map_or(Ok(()), |leases| leases.renew(held.addr)).map_err(PluginError::Lease)
    }

    async fn hold_address(&self, pool: &Pool, addr: IpAddr, shared: bool) -> Result<Held<'_>, PluginError> {
        let router = self.router().await?;
        let cidr = Cidr::new(addr, pool.subnet.prefix()).map_err(anyhow::Error::from)?;
        router.add_pool(pool.subnet).await?;
        if !shared && let Some(held) = self.reclaim_exactly(addr).await? {
            return Ok(held);
        }
        let record = self.reserved_addresses.mark_in_flight(new_holder(owner(pool, shared))?);
        // The router says why it has no answer, if it gives up before this call does.
        let limit = self.time_limit - self.time_limit / SHORT_TIMEOUT_DIVISOR;
        match reserve_within(router, &record.holder, cidr, limit).await {
            Ok(()) => {}
            Err(CallError::Refused { status: 409, refusal }) if shared => {
                info!(%addr, why = refusal.error, "the address is already reserved");
            }
            Err(error) => return Err(error.into()),
        }
        Ok(record.holding(addr))
    }

    /// Returns the leases for a pool's addresses; `None` for those of a swarm, which belong to no single host, and whose
    /// plugin cannot write beside the router's socket.
    pub(super) fn leases(&self, pool: &Pool) -> Option<Leases> {
        (self.role == Role::Host && pool.space == AddressSpace::Local).then(|| Leases::of(&self.router))
    }

    /// Returns whether a swarm's manager holds this pool's addresses. A node then only repeats the address that it was
    /// assigned, and has nothing to release.
    fn is_held_by_manager(&self, pool: &Pool) -> bool {
        self.role == Role::Swarm && pool.space == AddressSpace::Local
    }

    /// Returns the default subnet, for a network created without `--subnet`.
    ///
    /// If Docker rejects a subnet, it asks again indefinitely and releases nothing until satisfied. So a subnet is not
    /// offered while it is pending: the call waits for the other network to be created, or fails.
    async fn choose_subnet(&self, space: AddressSpace, v6: bool) -> Result<Cidr, PluginError> {
        let subnet = self.default_subnet(v6).await?;
        // A swarm's manager asks once.
        if space == AddressSpace::Local {
            let deadline = Instant::now() + self.time_limit / SHORT_TIMEOUT_DIVISOR;
            while self.has_pending_pool(|pool| pool.subnet == subnet) {
                if Instant::now() > deadline {
                    return Err(PluginError::SubnetRejected(subnet));
                }
                sleep(PENDING_POOL_POLL_INTERVAL).await;
            }
        }
        Ok(subnet)
    }

    async fn default_subnet(&self, v6: bool) -> Result<Cidr, PluginError> {
        let network = self.router().await?.network().await?;
        let subnet = network.default_subnets().find(|subnet| subnet.addr().is_ipv6() == v6);
        match subnet {
            Some(subnet) => Ok(subnet),
            None if v6 => Err(PluginError::NoPool6),
            None => Err(PluginError::NoPool),
        }
    }

    fn mark_pool_pending(&self, pool_id: &str) {
        if let Ok(mut pending_pools) = self.pending_pools.lock() {
            pending_pools.retain(|_, since| since.elapsed() < NETWORK_CREATION_TIMEOUT);
            pending_pools.insert(pool_id.to_owned(), Instant::now());
        }
    }

    /// Returns whether dockerd is creating a network whose pool matches the predicate.
    fn has_pending_pool(&self, predicate: impl Fn(&Pool) -> bool) -> bool {
        self.pending_pools.lock().is_ok_and(|pending_pools| {
            pending_pools
                .iter()
                .filter(|(_, since)| since.elapsed() < NETWORK_CREATION_TIMEOUT)
                .any(|(id, _)| id.parse().is_ok_and(|pool| predicate(&pool)))
        })
    }

    /// Records that the network with this subnet has been created. Later requests for its addresses are for containers.
    pub(super) fn clear_pending_pools(&self, subnet: &str) {
        if let Ok(mut pending_pools) = self.pending_pools.lock() {
            pending_pools.retain(|id, _| !id.parse().is_ok_and(|pool: Pool| pool.subnet.to_string() == subnet));
        }
    }
}

/// Returns a new pool with this subnet, and the address space and range of a request.
pub(super) fn parse_pool(request: &RequestPool, subnet: Cidr) -> Result<Pool, PluginError> {
    let range = match request.sub_pool.as_str() {
        "" => None,
        text => Some(text.parse().map_err(anyhow::Error::from)?),
    };
    Ok(Pool::new(request.address_space.parse()?, subnet, range, getrandom::u32()?)?)
}

/// Parses the optional address in a request. dockerd leaves out the prefix length; one that is present is ignored.
pub(super) fn parse_address(text: &str) -> Result<Option<IpAddr>, PluginError> {
    let addr = text.split_once('/').map_or(text, |(addr, _)| addr);
    if addr.is_empty() {
        return Ok(None);
    }
    addr.parse().map(Some).map_err(|_| PluginError::Address(text.to_owned()))
}
