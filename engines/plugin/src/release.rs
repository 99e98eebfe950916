//! Releases an address for dockerd, or keeps it for a container that restarts.
//!
//! dockerd releases every address when it stops, and at startup after a crash or power loss; it then requests new ones
//! for the containers it restarts. If hosts come up one by one, none may be available yet, since a lone router
//! allocates nothing new. So an address stays held if it is released while dockerd is not serving its API, or while no
//! other is available. The router frees it once Docker has reported it unused for a minute.
//!
//! The lease ends last, so that no other plugin process reuses a record that this one is about to free.

use std::net::IpAddr;
use std::time::Instant;

use tracing::info;
use weft_api::ContainerId;
use weft_api::endpoint::{Endpoints, Owner};

use crate::docker::DockerState;
use crate::io::{Answer, Effect, Failure, Next, Reply, Step};
use crate::pool::Pool;
use crate::table::{Release, State, Ticket};
use crate::{Chore, Plugin};

/// The progress of one release.
#[derive(Debug)]
pub(crate) struct Releasing {
    pool: Pool,
    pub(crate) addr: IpAddr,
    /// True if dockerd is shutting down, or is still starting its containers.
    is_docker_away: bool,
    /// True if the address is being freed, and the pool had chosen it.
    was_allocated: bool,
    /// True if dockerd has never had the address.
    was_passed_over: bool,
}

impl Releasing {
    pub(crate) const fn new(pool: Pool, addr: IpAddr) -> Self {
        Self { pool, addr, is_docker_away: false, was_allocated: false, was_passed_over: false }
    }
}

impl Plugin {
    /// Answers a release that concerns no record, or starts it.
    pub(crate) fn begin_releasing(&mut self, ticket: Ticket, call: &mut Releasing, is_bridged: bool) -> Next {
        // dockerd cannot have an address that another call is obtaining, so it repeats an earlier release.
        let is_repeated = matches!(self.table.state(call.addr), State::Requested(_));
        if call.addr == call.pool.subnet.addr() || self.is_held_by_manager(&call.pool) || is_repeated {
            return Next::Reply(Ok(Reply::Done));
        }
        self.table.request(call.addr, ticket);
        // After a crash, dockerd counts on a port ending with its namespace, which weft's sockets keep for as long as the
        // port exists.
        if is_bridged { Next::Step(Step::Unplug(call.addr)) } else { self.ask_docker(call) }
    }

    /// Starts to free a reserved address that a request has got past.
    pub(crate) fn release_passed_over(&mut self, ticket: Ticket, call: &mut Releasing, record: ContainerId) -> Next {
        call.was_passed_over = true;
        self.table.request(call.addr, ticket);
        Next::Step(Step::Free(call.addr, vec![record]))
    }

    /// Chooses the step that follows an answer.
    pub(crate) fn release(&self, call: &mut Releasing, answer: Result<Answer, Failure>) -> Next {
        match answer {
            Ok(Answer::Unplugged) => self.ask_docker(call),
            Ok(Answer::Pinged { is_open }) => {
                call.is_docker_away = !is_open;
                Next::Step(Step::ListRecords)
            }
            Ok(Answer::Records(records, _)) => free_unless_needed(call, &records),
            Ok(Answer::Freed | Answer::Ports(_) | Answer::Reserved(_) | Answer::Leased { .. }) => {
                Next::Reply(Ok(Reply::Done))
            }
            // The address stays held, and a later request can reuse it.
            Err(failure) => Next::Reply(Err(failure.into())),
        }
    }

    /// Ends the lease whatever has become of the record, unless a container has asked for the address by number since.
    pub(crate) fn end_releasing(&mut self, ticket: Ticket, call: &Releasing, now: Instant) {
        if *self.table.state(call.addr) != State::Requested(ticket) {
            return;
        }
        if call.was_passed_over {
            // That chore reserves the addresses of gateways.
            self.request(Chore::Networks);
            return;
        }
        self.effects.push_back(Effect::EndLease(call.addr));
        if call.was_allocated {
            self.table.set_release(call.addr, Some(Release { pool: Some(call.pool.tag), at: now }));
        }
    }

    fn ask_docker(&self, call: &mut Releasing) -> Next {
        match self.docker {
            DockerState::Serving => return Next::Step(Step::Ping),
            DockerState::Unwatched => {}
            DockerState::Away { .. } | DockerState::Opening { .. } | DockerState::Starting => {
                call.is_docker_away = true
            }
        }
        Next::Step(Step::ListRecords)
    }
}

/// Finds the records of the address, since dockerd names none, and frees those that no container may need.
fn free_unless_needed(call: &mut Releasing, records: &Endpoints) -> Next {
    let addr = call.addr;
    let mut freed = Vec::new();
    for record in records.endpoints.iter().filter(|record| record.addresses.iter().any(|cidr| cidr.addr() == addr)) {
        if record.owner == Owner::DockerAddress && (call.is_docker_away || records.is_fenced(addr)) {
            info!(%addr, "Docker released the address; it is kept for a container that restarts");
        } else if matches!(record.owner, Owner::DockerAddress | Owner::DockerReserved | Owner::SwarmAddress) {
            call.was_allocated |= call.pool.has_allocated(&record.id);
            freed.push(record.id.clone());
        }
    }
    Next::Step(Step::Free(addr, freed))
}
