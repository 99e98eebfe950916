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
use tokio::time::{sleep, timeout};
use tracing::info;
use weft_api::endpoint::{AddressSpec, Attach, Detach, Owner};
use weft_api::{CallError, Called, Cidr, Client, ContainerId};
use weft_wire::NetworkKey;

use super::pool::{Pool, Space};
use super::protocol::{ReleasePool, RequestAddress, RequestPool};
use super::{PART, Plugin, PluginError, Role};

/// The longest time in which dockerd creates a network; it needs far less between its calls.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);
/// The part of a call's time that is kept for the error message if no address comes.
const SPARE: Duration = Duration::from_millis(250);
/// How often to check whether another network has been created.
const POLL: Duration = Duration::from_millis(20);

impl Plugin {
    pub(super) async fn request_pool(&self, asked: RequestPool) -> Result<Value, PluginError> {
        let space: Space = asked.address_space.parse()?;
        let subnet = match asked.pool.as_str() {
            "" => self.choose_subnet(space, asked.v6).await?,
            text => text.parse().map_err(anyhow::Error::from)?,
        };
        let range = Some(asked.sub_pool.as_str())
            .filter(|text| !text.is_empty())
            .map(str::parse)
            .transpose()
            .map_err(anyhow::Error::from)?;
        let pool = Pool::new(space, subnet, range, getrandom::u32()?)?;
        let pool_id = pool.to_string();
        self.begin_making(&pool_id);
        Ok(json!({ "PoolID": pool_id, "Pool": subnet.to_string(), "Data": {} }))
    }

    /// Nothing was taken for a pool, so there is nothing to give back.
    pub(super) fn release_pool(&self, released: &ReleasePool) {
        if let Ok(mut fresh) = self.fresh.lock() {
            fresh.remove(&released.pool_id);
        }
    }

    pub(super) async fn request_address(&self, asked: RequestAddress) -> Result<Value, PluginError> {
        let pool: Pool = asked.pool_id.parse()?;
        let gateway = asked.is_gateway();
        let wanted = chosen(&asked.address)?;
        let addr = match wanted {
            Some(addr) if !pool.subnet.contains(addr) => {
                let pool = Box::new(pool);
                return Err(PluginError::Elsewhere { addr, pool });
            }
            None if gateway => pool.subnet.addr(),
            Some(addr) if gateway && addr == pool.subnet.addr() => addr,
            Some(addr) if self.is_held_by_manager(&pool) => addr,
            Some(addr) => {
                let shared = gateway || pool.space == Space::Global || self.is_being_made(|fresh| *fresh == pool);
                self.claim(&pool, addr, shared).await?;
                addr
            }
            None => self.allocate(&pool).await?,
        };
        Ok(json!({ "Address": pool.with_prefix(addr), "Data": {} }))
    }

    pub(super) async fn release_address(&self, asked: RequestAddress) -> Result<(), PluginError> {
        let pool: Pool = asked.pool_id.parse()?;
        let Some(addr) = chosen(&asked.address)? else {
            return Ok(());
        };
        if addr == pool.subnet.addr() || self.is_held_by_manager(&pool) {
            return Ok(());
        }
        // It is left over if this fails.
        self.reserved_addresses.request_scan();
        let router = self.router().await?;
        for holder in router.holders(addr).await?.iter().filter(|id| is_ours(id)) {
            if !self.keeps(router, holder, addr).await? {
                router.detach(holder, &Detach::Addresses(vec![addr])).await?;
            }
        }
        Ok(())
    }

    /// Allocates any free address of a pool. The pool is declared with each address rather than when Docker requests
    /// it, because dockerd also does that at startup, when the router may be down.
    async fn allocate(&self, pool: &Pool) -> Result<IpAddr, PluginError> {
        let router = self.router().await?;
        let holder = new_holder(owner(pool, false))?;
        self.reserved_addresses.begin(&holder);
        let limit = self.time_limit.saturating_sub(SPARE);
        let allocated = async {
            router.add_pool(pool.subnet).await?;
            match self.reclaim(pool, None).await? {
                Some(addr) => Ok::<_, PluginError>(Some(addr)),
                None => Ok(reserve(router, &holder, AddressSpec::Subnet(pool.range)).await?),
            }
        };
        if let Some(addr) = timeout(limit, allocated).await.unwrap_or(Ok(None))? {
            return Ok(addr);
        }
        // The router takes the request back, unless it has answered just now.
        self.reserved_addresses.request_scan();
        Err(PluginError::NoAddress { range: pool.range.to_string(), limit })
    }

    /// Just this address. One that is set aside in the network on every host (`shared`) may be held by
    /// another host already.
    async fn claim(&self, pool: &Pool, addr: IpAddr, shared: bool) -> Result<(), PluginError> {
        let router = self.router().await?;
        let holder = new_holder(owner(pool, shared))?;
        let cidr = Cidr::new(addr, pool.subnet.prefix()).map_err(anyhow::Error::from)?;
        router.add_pool(pool.subnet).await?;
        if !shared && self.reclaim(pool, Some(addr)).await?.is_some() {
            return Ok(());
        }
        self.reserved_addresses.begin(&holder);
        match reserve(router, &holder, AddressSpec::Exact(cidr)).await {
            Ok(_) => {}
            Err(CallError::Refused { status: 409, refusal }) if shared => {
                info!(%addr, why = refusal.error, "the address is already reserved");
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Whether the addresses of a pool were asked for before, by the manager of a swarm: then a node asks
    /// for the one it was told, and has nothing to give back.
    fn is_held_by_manager(&self, pool: &Pool) -> bool {
        self.role == Role::Swarm && pool.space == Space::Local
    }

    /// The default subnet, for a network without its own. If Docker rejects an answer it asks again indefinitely and
    /// releases nothing until satisfied, so the same subnet is never offered twice. Waits for other networks that are
    /// being created.
    async fn choose_subnet(&self, space: Space, v6: bool) -> Result<Cidr, PluginError> {
        let subnet = self.default_subnet(v6).await?;
        // A swarm's manager asks once.
        if space == Space::Local {
            let deadline = Instant::now() + self.time_limit / PART;
            while self.is_being_made(|pool| pool.subnet == subnet) {
                if Instant::now() > deadline {
                    return Err(PluginError::NotTaken(subnet));
                }
                sleep(POLL).await;
            }
        }
        Ok(subnet)
    }

    async fn default_subnet(&self, v6: bool) -> Result<Cidr, PluginError> {
        let network = self.router().await?.network().await?;
        let mut subnets = network.default_subnets();
        subnets.find(|subnet| subnet.addr().is_ipv6() == v6).ok_or(if v6 {
            PluginError::NoPool6
        } else {
            PluginError::NoPool
        })
    }

    fn begin_making(&self, pool_id: &str) {
        if let Ok(mut fresh) = self.fresh.lock() {
            fresh.retain(|_, since| since.elapsed() < CREATE_TIMEOUT);
            fresh.insert(pool_id.to_owned(), Instant::now());
        }
    }

    /// Whether a network with such a pool is just being made.
    fn is_being_made(&self, which: impl Fn(&Pool) -> bool) -> bool {
        self.fresh.lock().is_ok_and(|fresh| {
            fresh
                .iter()
                .filter(|(_, since)| since.elapsed() < CREATE_TIMEOUT)
                .any(|(id, _)| id.parse().is_ok_and(|pool| which(&pool)))
        })
    }

    /// A network is made: what is asked for in its subnet from here on is for containers.
    pub(super) fn end_making(&self, subnet: &str) {
        if let Ok(mut fresh) = self.fresh.lock() {
            let of_subnet = |id: &str| id.parse().is_ok_and(|pool: Pool| pool.subnet.to_string() == subnet);
            fresh.retain(|id, _| !of_subnet(id));
        }
    }
}

/// Whose record holds an address of a pool.
const fn owner(pool: &Pool, shared: bool) -> Owner {
    match pool.space {
        Space::Global => Owner::SwarmAddress,
        Space::Local if shared => Owner::DockerReserved,
        Space::Local => Owner::DockerAddress,
    }
}

/// Whether an address is held for one of Docker's networks.
fn is_ours(id: &ContainerId) -> bool {
    matches!(Owner::of(id.as_str()), Owner::DockerAddress | Owner::DockerReserved | Owner::SwarmAddress)
}

/// The id of a new record for one address.
pub(super) fn new_holder(owner: Owner) -> Result<ContainerId, PluginError> {
    Ok(owner.id(&format!("{:016x}", getrandom::u64()?)).map_err(anyhow::Error::from)?)
}

/// Reserves an address for an interface that dockerd has yet to ask for.
pub(super) async fn reserve(router: &Client, holder: &ContainerId, spec: AddressSpec) -> Called<Option<IpAddr>> {
    let reserved = router.attach(holder, &Attach::new(NetworkKey::Default, vec![spec])).await?;
    Ok(reserved.addresses.first().map(|cidr| cidr.addr()))
}

/// The address named in a call, if one is. dockerd leaves the prefix length out.
fn chosen(text: &str) -> Result<Option<IpAddr>, PluginError> {
    let addr = text.split_once('/').map_or(text, |(addr, _)| addr);
    if addr.is_empty() {
        return Ok(None);
    }
    addr.parse().map(Some).map_err(|_| PluginError::Address(text.to_owned()))
}
