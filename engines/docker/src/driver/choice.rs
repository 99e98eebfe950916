//! Chooses a container's address: the one that it had, and not that of a neighbour.
//!
//! Before version 29, dockerd does not say which container asks, so any that is starting may be the one.
//!
//! | the request | the answer |
//! | --- | --- |
//! | can only be that of one container, as `turns` ensures while dockerd starts | the address that it had |
//! | may be that of several even so, which a starting dockerd brings back | a refusal; the watch then starts them one by one |
//! | may be that of several, which have stopped under this dockerd | one of their addresses, as on Docker's bridge |
//! | any other | an address that no existing container has had |
//!
//! Only if no such address is to be had does a container get another's.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::info;
use weft_api::endpoint::AddressSpec;
use weft_api::{Cidr, Client, ContainerId};

use super::address_book::{AddressBook, Entry};
use super::dockerd::{Dockerd, Starting};
use super::holders::{new_holder, owner, reserve, reserve_within};
use super::pool::Pool;
use super::reserved_addresses::{Held, InFlight};
use super::{Plugin, PluginError, lock};
use crate::runtime::record::DockerNetwork;

/// The part of a call's time limit that is left for reporting that no address could be allocated.
const ALLOCATION_TIMEOUT_MARGIN: Duration = Duration::from_millis(250);
/// The divisor of a call's time limit for the wait for a new address, while another container's could be had at once.
const PATIENCE_DIVISOR: u32 = 5;

/// What is known of the origin of a request for an address.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    /// The container's name, which dockerd gives from version 29 on.
    pub(super) container: Option<&'a str>,
    /// The containers that dockerd is starting.
    pub(super) starting: &'a [Starting],
    /// A test of whether one of a container's networks may be the one that the request is for.
    pub(super) may_be_for: &'a (dyn Fn(&DockerNetwork) -> bool + Sync),
    pub(super) dockerd: Option<&'a Dockerd>,
}

/// A container that may have made a request.
#[derive(Debug, Clone)]
pub(super) struct Candidate {
    name: String,
    id: Option<String>,
    /// True if the container has a restart policy, so that the watch tries a failed start again.
    restarts: bool,
}

/// The facts for the choice of one address.
struct Choice<'a> {
    pool: &'a Pool,
    book: AddressBook,
    leased: BTreeSet<IpAddr>,
    /// The containers of which one has made the request; none if nothing is known of them.
    candidates: Vec<Candidate>,
    /// The addresses that the candidates have had last.
    former: Vec<IpAddr>,
    dockerd: Option<&'a Dockerd>,
}

impl Plugin {
    /// Allocates and leases an address. One that is leased already stays held, since the router had lost track of it.
    pub(super) async fn allocate(&self, pool: &Pool, origin: Origin<'_>) -> Result<IpAddr, PluginError> {
        let limit = self.time_limit.saturating_sub(ALLOCATION_TIMEOUT_MARGIN);
        loop {
            let router = self.router().await?;
            let choice = self.survey(pool, origin);
            let Ok(held) = timeout(limit, self.hold_best_address(router, &choice)).await else {
                // The router cancels the request, unless it has just answered; then the address can be reused.
                self.reserved_addresses.request_scan();
                return Err(PluginError::NoAddress { range: pool.range.to_string(), limit });
            };
            let held = held?;
            let addr = held.addr;
            let leases = self.leases(pool);
            if leases.is_none() {
                self.reserved_addresses.mark_unleased(addr);
            }
            if leases.map_or(Ok(true), |leases| leases.take(addr)).map_err(PluginError::Lease)? {
                self.handle_assigned(addr, choice.asker().cloned(), false);
                return Ok(addr);
            }
        }
    }

    /// Records that an address has gone to a container. One that is unknown gets into the book by Docker's list.
    pub(super) fn handle_assigned(&self, addr: IpAddr, container: Option<Candidate>, is_fixed: bool) {
        lock(&self.released).handle_assigned(addr);
        if let (Some(Candidate { name, id, .. }), Some(file)) = (container, self.address_book.clone()) {
            spawn_blocking(move || file.update(|book| book.record(vec![Entry { addr, name, id, is_fixed }])));
        }
    }

    fn survey<'a>(&self, pool: &'a Pool, origin: Origin<'a>) -> Choice<'a> {
        let book = self.address_book.as_ref().map(|file| file.read()).unwrap_or_default();
        let leased = self.leases(pool).and_then(|leases| leases.all().ok()).unwrap_or_default();
        let mut candidates = origin.candidates();
        if candidates.is_empty() {
            candidates.extend(lock(&self.started_by_us).clone());
        }
        let last_of = |candidate: &Candidate| book.last_address(pool.range, candidate.id.as_deref(), &candidate.name);
        // A container that has got its address asks no more.
        candidates.retain(|candidate| !last_of(candidate).is_some_and(|addr| leased.contains(&addr)));
        let former = candidates.iter().filter_map(last_of).collect();
        Choice { pool, book, leased, candidates, former, dockerd: origin.dockerd }
    }

    /// Holds the best free address of a pool. The pool is declared with each address rather than when Docker requests
    /// it, because dockerd also does that at startup, when the router may be down.
    async fn hold_best_address(&self, router: &Client, choice: &Choice<'_>) -> Result<Held<'_>, PluginError> {
        let pool = choice.pool;
        router.add_pool(pool.subnet).await?;
        if let Some((_, own)) = choice.asker().zip(choice.former.first()) {
            if let Some(held) = self.hold_again(router, pool, *own).await? {
                return Ok(held);
            }
        } else if choice.is_worth_refusing() && self.is_docker_starting().await {
            return Err(PluginError::AmbiguousStart);
        }
        let released = lock(&self.released).take(pool, |addr| choice.rank_of_released(addr), Instant::now());
        if let Some(addr) = released
            && let Some(held) = self.hold_again(router, pool, addr).await?
        {
            return Ok(held);
        }
        let is_unclaimed = |holder: &ContainerId, addr| pool.has_allocated(holder) && choice.book.get(addr).is_none();
        match self.reclaim(|holder, addr| is_unclaimed(holder, addr).then_some(())).await? {
            Some(held) => Ok(held),
            None => self.hold_new_address(router, choice).await,
        }
    }

    /// Holds an address that a container of this host has had. Returns `None` if somebody else has it now.
    async fn hold_again(&self, router: &Client, pool: &Pool, addr: IpAddr) -> Result<Option<Held<'_>>, PluginError> {
        if let Some(held) = self.reclaim_exactly(addr).await? {
            return Ok(Some(held));
        }
        let record = self.new_allocation(pool)?;
        let cidr = Cidr::of(addr, pool.range.prefix());
        if let Err(error) = reserve_within(router, &record.holder, cidr, self.patience()).await {
            info!(%addr, %error, "a former address cannot be used again");
            return Ok(None);
        }
        Ok(Some(record.holding(addr)))
    }

    /// Holds the router's next address. A router that has none, or is cut off from its peers, leaves only those that are
    /// kept for other containers.
    async fn hold_new_address(&self, router: &Client, choice: &Choice<'_>) -> Result<Held<'_>, PluginError> {
        let pool = choice.pool;
        if let Ok(Ok(held)) = timeout(self.patience(), self.hold_any(router, pool)).await {
            return Ok(held);
        }
        self.reserved_addresses.request_scan();
        let rank = |holder: &ContainerId, addr| {
            let is_own = choice.former.contains(&addr);
            pool.range.contains(addr).then_some((!pool.has_allocated(holder), !is_own))
        };
        match self.reclaim(rank).await? {
            Some(held) => Ok(held),
            None => self.hold_any(router, pool).await,
        }
    }

    /// Holds the address that the router gives out next, under a new id. Waits while it has none.
    async fn hold_any(&self, router: &Client, pool: &Pool) -> Result<Held<'_>, PluginError> {
        let record = self.new_allocation(pool)?;
        let addr = reserve(router, &record.holder, AddressSpec::Subnet(pool.range)).await?;
        let held = addr.map(|addr| record.holding(addr));
        held.ok_or_else(|| PluginError::NoAddress { range: pool.range.to_string(), limit: self.time_limit })
    }

    /// Returns a new record for an address that the pool chooses.
    fn new_allocation(&self, pool: &Pool) -> Result<InFlight<'_>, PluginError> {
        Ok(self.reserved_addresses.mark_in_flight(pool.allocation_id(&new_holder(owner(pool, false))?)?))
    }

    fn patience(&self) -> Duration {
        self.time_limit / PATIENCE_DIVISOR
    }
}

impl Origin<'_> {
    fn candidates(self) -> Vec<Candidate> {
        if let Some(name) = self.container {
            return vec![Candidate::named(name)];
        }
        // Until its first start, a container may know its network only by whatever its user has typed.
        let is_possible = |network: &DockerNetwork| network.id.is_empty() || (self.may_be_for)(network);
        let possible = self.starting.iter().filter(|container| container.record.networks.iter().any(is_possible));
        let candidates = possible.map(|Starting { id, record }| Candidate {
            name: record.names.name.clone(),
            id: Some(id.clone()),
            restarts: record.restarts,
        });
        candidates.collect()
    }
}

impl Candidate {
    /// Creates a candidate of which only the name is known.
    pub(super) fn named(name: &str) -> Self {
        Self { name: name.to_owned(), id: None, restarts: false }
    }
}

impl Choice<'_> {
    /// Returns the container that asks, if there is no doubt.
    fn asker(&self) -> Option<&Candidate> {
        self.candidates.first().filter(|_| self.candidates.len() == 1)
    }

    /// Returns whether an unknown container may be asking for its former address, and would be started again.
    fn is_worth_refusing(&self) -> bool {
        // dockerd asks for IPv6 second, and does not release the first address if that fails.
        if self.pool.range.addr().is_ipv6() {
            return false;
        }
        if self.candidates.is_empty() {
            return self.book.within(self.pool.range).any(|entry| !self.leased.contains(&entry.addr));
        }
        !self.former.is_empty() && self.candidates.iter().all(|candidate| candidate.restarts)
    }

    /// Ranks an address that a container has released under this dockerd; `None` if it is known to be a neighbour's.
    fn rank_of_released(&self, addr: IpAddr) -> Option<bool> {
        let is_own = self.former.contains(&addr);
        let is_of_neighbour = match self.candidates.len() {
            // A running container may be connecting to the network again.
            0 => self.holder(addr).is_some_and(|(dockerd, id)| dockerd.is_stopped(id)),
            _ => !is_own && self.is_awaited(addr),
        };
        (!is_of_neighbour).then_some(!is_own)
    }

    /// Returns whether a container may come back for an address.
    fn is_awaited(&self, addr: IpAddr) -> bool {
        self.book.get(addr).is_some_and(|entry| entry.is_fixed)
            || self.holder(addr).is_some_and(|(dockerd, id)| dockerd.folder(id).exists())
    }

    /// Returns the id of the last holder of an address, with the dockerd that can tell what has become of it.
    fn holder(&self, addr: IpAddr) -> Option<(&Dockerd, &str)> {
        self.dockerd.zip(self.book.get(addr)?.id.as_deref())
    }
}
