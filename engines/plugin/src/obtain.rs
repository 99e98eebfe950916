//! Obtains an address for dockerd: the one that the container had, and not that of a neighbour.
//!
//! A container that has not asked by number gets the first of these that the router grants:
//!
//! 1. the address that it had,
//! 2. before Docker 29, one that a container has released which it may be,
//! 3. one that is kept for no known container,
//! 4. a new one, if the router has it soon,
//! 5. one that is kept for another container, since a router that is cut off from its peers may have no others,
//! 6. a new one, whenever the router has it.
//!
//! Each address has a record with an id of its own, so two requests never share one.
//!
//! A network's gateway has no record unless the user chose it. dockerd requires a gateway, but no traffic uses it, so it
//! gets the subnet's first address: no container has that, and it is the same on every host without coordination.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tracing::info;
use weft_api::endpoint::{AddressSpec, Attach, Owner};
use weft_api::{Cidr, ContainerId};
use weft_wire::NetworkKey;

use crate::before_docker_29::Guess;
use crate::io::{Answer, Failure, Next, Origin, Refusal, Reply, Request, Step};
use crate::pool::{AddressSpace, Pool};
use crate::table::{Entry, State, Ticket};
use crate::{Plugin, Role};

/// The progress of one request for an address.
#[derive(Debug)]
pub(crate) struct Obtaining {
    request: Request,
    /// True if the address is reserved on every host of the network, so that another host may hold it already.
    is_shared: bool,
    came_at: Instant,
    /// The name of the container that asks, if there is no doubt, and its id if that is known too.
    asker: Option<(String, Option<String>)>,
    /// The record that the router was last asked to fill, with the address: as it was asked for, and then as granted.
    attempt: Option<(ContainerId, AddressSpec)>,
    /// The addresses that the router has refused, or that an interface has although they are not leased.
    excluded: BTreeSet<IpAddr>,
    /// The reserved addresses that the router has granted, with their records. They stay held until the call ends.
    pub(crate) passed_over: BTreeMap<IpAddr, ContainerId>,
    /// True if the router has not had a new address soon.
    is_short: bool,
    /// True if another call may have held the wanted address since the last refusal, only to get past it.
    pub(crate) is_contested: bool,
}

impl Obtaining {
    pub(crate) const fn pool(&self) -> Pool {
        self.request.pool
    }

    pub(crate) const fn wanted(&self) -> Option<IpAddr> {
        self.request.wanted
    }

    /// Returns the records that this call has made or is making.
    pub(crate) fn records(&self) -> impl Iterator<Item = &ContainerId> {
        self.attempt.iter().map(|(record, _)| record).chain(self.passed_over.values())
    }

    /// Returns whether the router may give this call an address that it will not keep.
    pub(crate) fn may_pass_over(&self, addr: IpAddr) -> bool {
        self.request.wanted.is_none() && self.request.reserved.contains(&addr)
    }

    fn may_take(&self, addr: IpAddr) -> bool {
        self.request.pool.range.contains(addr) && !self.excluded.contains(&addr) && !self.may_pass_over(addr)
    }

    fn grant(&self, addr: IpAddr) -> Next {
        Next::Reply(Ok(Reply::Address(Cidr::of(addr, self.request.pool.subnet.prefix()))))
    }
}

impl Plugin {
    /// Answers a request that needs no record, or starts to obtain one.
    pub(crate) fn begin_obtaining(&self, request: Request, now: Instant) -> (Obtaining, Next) {
        let Request { pool, wanted, .. } = request;
        let is_gateway = matches!(request.origin, Origin::Gateway);
        let is_of_network = is_gateway || pool.space == AddressSpace::Global || self.pending_pools.contains_key(&pool);
        let call = Obtaining {
            is_shared: wanted.is_some() && is_of_network,
            asker: if let Origin::Named(name) = &request.origin { Some((name.clone(), None)) } else { None },
            request,
            attempt: None,
            excluded: BTreeSet::new(),
            passed_over: BTreeMap::new(),
            is_short: false,
            is_contested: false,
            came_at: now,
        };
        let first = pool.subnet.addr();
        let next = match wanted {
            Some(addr) if !pool.subnet.contains(addr) => Next::Reply(Err(Refusal::OutsideSubnet(addr, pool.subnet))),
            None if is_gateway => call.grant(first),
            Some(addr) if is_gateway && addr == first || self.is_held_by_manager(&pool) => call.grant(addr),
            Some(_) | None => Next::START_OVER,
        };
        (call, next)
    }

    /// Returns whether a swarm's manager holds this pool's addresses. A node then only repeats the address that it was
    /// assigned, and has nothing to release.
    pub(crate) fn is_held_by_manager(&self, pool: &Pool) -> bool {
        self.role == Role::Swarm && pool.space == AddressSpace::Local
    }

    /// Chooses the step that follows an answer.
    pub(crate) fn obtain(
        &mut self,
        ticket: Ticket,
        call: &mut Obtaining,
        answer: Result<Answer, Failure>,
        now: Instant,
    ) -> Next {
        match answer {
            // An interface may have outlived its lease, as when the router's container is replaced.
            Ok(Answer::Records(..)) if self.table.kept().next().is_some() => Next::Step(Step::ListPorts),
            Ok(Answer::Ports(plugged)) => {
                call.excluded.extend(plugged);
                self.choose(ticket, call, now)
            }
            Ok(Answer::Reserved(addr)) => self.handle_reserved(ticket, call, addr),
            Ok(Answer::Leased { is_new }) => self.handle_leased(call, is_new, now),
            Ok(Answer::Records(..) | Answer::Unplugged | Answer::Pinged { .. } | Answer::Freed) => {
                self.choose(ticket, call, now)
            }
            Err(failure) => self.handle_failure(ticket, call, failure, now),
        }
    }

    /// Asks the router for the best address that is left.
    fn choose(&mut self, ticket: Ticket, call: &mut Obtaining, now: Instant) -> Next {
        let pool = call.request.pool;
        if let Some(addr) = call.request.wanted {
            // The router says why it has no answer, if it gives up before the shell does.
            return self.reserve(ticket, call, Some(addr), Some(self.time_limit - self.time_limit / 10));
        }

        let is_available = |addr| call.may_take(addr) && !self.table.is_taken(addr);
        let (own, former) = match &call.request.origin {
            Origin::Gateway => (None, Vec::new()),
            Origin::Named(name) => {
                let last = self.table.last_address(pool.range, None, name);
                (last.filter(|addr| is_available(*addr)), Vec::from_iter(last))
            }
            Origin::Unnamed(sightings) => {
                let guess = Guess::new(&self.table, pool, sightings, self.failed_starts.under_way());
                let is_worth_refusing = guess.is_worth_refusing();
                let best = guess.best_address(is_available, now);
                call.asker = guess.asker().map(|asker| (asker.name.to_owned(), asker.id.map(str::to_owned)));
                let former = guess.former;
                if is_worth_refusing && let Some(next) = self.refuse_while_docker_starts(call.came_at, now) {
                    return next;
                }
                (best, former)
            }
        };
        let best = own.or_else(|| self.best_kept(call, &former));
        let is_last_resort = call.is_short && best.is_none();
        self.reserve(ticket, call, best, if is_last_resort { None } else { Some(self.patience()) })
    }

    /// Returns a kept address of no known container, or in a shortage any, of which the `former` ones come first.
    fn best_kept(&self, call: &Obtaining, former: &[IpAddr]) -> Option<IpAddr> {
        let pool = call.request.pool;
        let is_spare = |addr, record| pool.has_allocated(record) && self.table.holder(addr).is_none();
        self.table
            .kept()
            .filter(|(addr, record)| call.may_take(*addr) && (call.is_short || is_spare(*addr, record)))
            .min_by_key(|(addr, record)| {
                (!is_spare(*addr, record), !pool.has_allocated(record), !former.contains(addr))
            })
            .map(|(addr, _)| addr)
    }

    /// Asks the router for an address, or for any. One that is kept stays in its record, so that needs no other host.
    fn reserve(&mut self, ticket: Ticket, call: &mut Obtaining, addr: Option<IpAddr>, limit: Option<Duration>) -> Next {
        let pool = call.request.pool;
        let prefix = if call.request.wanted.is_some() { pool.subnet.prefix() } else { pool.range.prefix() };
        let reusable = addr.filter(|addr| !call.is_shared && !call.excluded.contains(addr));
        let (record, spec) = match reusable.map(|addr| self.table.state(addr)) {
            Some(State::Kept(record, cidr)) => (record.clone(), AddressSpec::Exact(*cidr)),
            Some(State::Free | State::Requested(_) | State::InUse { .. }) | None => {
                let spec =
                    addr.map_or(AddressSpec::Subnet(pool.range), |addr| AddressSpec::Exact(Cidr::of(addr, prefix)));
                match self.new_record(call) {
                    Ok(record) => (record, spec),
                    Err(failure) => return Next::Reply(Err(failure.into())),
                }
            }
        };
        if let Some(addr) = reusable
            && !self.table.is_taken(addr)
        {
            self.table.request(addr, ticket);
        }
        let mut attach = Attach::new(NetworkKey::Default, vec![spec]);
        attach.timeout_ms = limit.and_then(|limit| limit.as_millis().try_into().ok());
        call.attempt = Some((record.clone(), spec));
        Next::Step(Step::Reserve(pool.subnet, record, Box::new(attach)))
    }

    fn new_record(&mut self, call: &Obtaining) -> Result<ContainerId, Failure> {
        let pool = call.request.pool;
        let owner = match pool.space {
            AddressSpace::Global => Owner::SwarmAddress,
            AddressSpace::Local if call.is_shared => Owner::DockerReserved,
            AddressSpace::Local => Owner::DockerAddress,
        };
        self.last_record = self.last_record.wrapping_add(1);
        let mark = if call.request.wanted.is_some() { String::new() } else { pool.allocation_mark() };
        owner.id(&format!("{:016x}{mark}", self.last_record)).map_err(|error| Failure::Broken(format!("weft: {error}")))
    }

    fn handle_reserved(&mut self, ticket: Ticket, call: &mut Obtaining, addr: IpAddr) -> Next {
        let Some((record, _)) = call.attempt.take() else {
            return Next::START_OVER;
        };
        if call.is_shared {
            return call.grant(addr);
        }
        // The router had lost track of an address that a container has. It stays held.
        let is_of_another = self.table.is_taken(addr) && *self.table.state(addr) != State::Requested(ticket);
        if is_of_another && call.request.wanted.is_none() {
            return Next::START_OVER;
        }
        self.table.request(addr, ticket);
        if call.may_pass_over(addr) {
            call.passed_over.insert(addr, record);
            return Next::START_OVER;
        }
        call.attempt = Some((record, AddressSpec::Exact(Cidr::of(addr, call.request.pool.subnet.prefix()))));
        Next::Step(Step::Lease(addr))
    }

    /// Only one process can create a lease, so two plugins agree even while one replaces the other. A container that asks
    /// by number replaces a lease whose release the plugin has missed.
    fn handle_leased(&mut self, call: &mut Obtaining, is_new: bool, now: Instant) -> Next {
        let Some((_, AddressSpec::Exact(cidr))) = call.attempt.take() else {
            return Next::START_OVER;
        };
        let addr = cidr.addr();
        let is_fixed = call.request.wanted.is_some();
        self.table.assign(addr, now);
        if !is_new && !is_fixed {
            return Next::START_OVER;
        }
        // A container that is unknown gets into the book by Docker's list.
        if let Some((name, id)) = call.asker.take() {
            self.table.set_holders(vec![Entry { addr, name, id, is_fixed }]);
            self.save_book();
        }
        call.grant(addr)
    }

    fn handle_failure(&mut self, ticket: Ticket, call: &mut Obtaining, failure: Failure, now: Instant) -> Next {
        let attempt = call.attempt.take().map(|(_, spec)| spec);
        if let Some(AddressSpec::Exact(cidr)) = attempt {
            self.table.withdraw(cidr.addr(), ticket);
        }
        match (&failure, call.request.wanted, attempt) {
            (Failure::Conflict(why), Some(addr), _) if call.is_shared => {
                info!(%addr, why, "the address is already reserved");
                call.grant(addr)
            }
            (Failure::Conflict(_), Some(_), _) if call.is_contested => {
                call.is_contested = false;
                Next::Wait(now + self.patience())
            }
            (Failure::Conflict(why) | Failure::Refused(why), None, Some(AddressSpec::Exact(cidr))) => {
                info!(addr = %cidr.addr(), why, "a former address cannot be used again");
                call.excluded.insert(cidr.addr());
                Next::START_OVER
            }
            (Failure::Conflict(_) | Failure::Refused(_), None, Some(_)) if !call.is_short => {
                call.is_short = true;
                Next::START_OVER
            }
            _ => Next::Reply(Err(failure.into())),
        }
    }

    /// Returns the time for which a call waits for one address, while another might be had at once.
    fn patience(&self) -> Duration {
        self.time_limit / 5
    }
}
