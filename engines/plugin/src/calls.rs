//! Takes each of dockerd's calls from step to step, until it has its reply.
//!
//! Calls may be repeated after a crash of either side, or arrive out of order, so each is idempotent. The shell limits
//! their time, and cancels one whose caller has gone.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::io::{Answer, Call, Effect, Failure, Next, Refusal, Reply};
use crate::obtain::Obtaining;
use crate::pool::{AddressSpace, Pool};
use crate::release::Releasing;
use crate::table::Ticket;
use crate::{Chore, Plugin, before_docker_29};

/// The calls that are under way.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    last_ticket: Ticket,
    progress: BTreeMap<Ticket, Progress>,
    /// The calls that wait for another call or for Docker, each with the time at which it goes on regardless.
    waiting: BTreeMap<Ticket, Instant>,
}

#[derive(Debug)]
enum Progress {
    /// A request for the default subnet, which waits until this time while another network is created with it.
    DefaultPool(Pool, Instant),
    Obtaining(Box<Obtaining>),
    Releasing(Releasing),
    Ready,
}

impl Calls {
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.waiting.values().copied().min()
    }

    fn new_ticket(&mut self) -> Ticket {
        self.last_ticket.0 += 1;
        self.last_ticket
    }
}

impl Plugin {
    /// Starts to answer a call, and returns the ticket that its effects will have.
    pub fn handle_call(&mut self, call: Call, now: Instant) -> Ticket {
        let ticket = self.calls.new_ticket();
        self.pending_pools.retain(|_, until| now < *until);
        match call {
            // A swarm's manager asks once.
            Call::RequestPool { pool, is_default: true } if pool.space == AddressSpace::Local => {
                self.resume(ticket, Progress::DefaultPool(pool, now + self.time_limit / 10), now);
            }
            Call::RequestPool { pool, .. } => {
                let reply = self.grant_pool(pool, now);
                self.reply(ticket, Ok(reply), now);
            }
            Call::CreateNetwork(subnets) => {
                self.pending_pools.retain(|pool, _| !subnets.contains(&pool.subnet));
                self.reply(ticket, Ok(Reply::Done), now);
            }
            // A pool reserves nothing in the router.
            Call::ReleasePool(pool) => {
                self.pending_pools.remove(&pool);
                before_docker_29::handle_pool_removed(&mut self.table, &pool);
                self.reply(ticket, Ok(Reply::Done), now);
            }
            Call::RequestAddress(request) => {
                let (obtaining, next) = self.begin_obtaining(request, now);
                self.go_on(ticket, Progress::Obtaining(Box::new(obtaining)), next, now);
            }
            Call::ReleaseAddress { pool, addr, is_bridged } => {
                let mut releasing = Releasing::new(pool, addr);
                let next = self.begin_releasing(ticket, &mut releasing, is_bridged);
                self.go_on(ticket, Progress::Releasing(releasing), next, now);
            }
            Call::Ready => {
                self.calls.progress.insert(ticket, Progress::Ready);
                self.docker.hurry(now);
                self.request(Chore::Networks);
            }
        }
        ticket
    }

    /// Goes on with a call whose step has ended.
    pub fn handle_answer(&mut self, ticket: Ticket, answer: Result<Answer, Failure>, now: Instant) {
        let Some(mut progress) = self.calls.progress.remove(&ticket) else {
            return;
        };
        let next = match &mut progress {
            Progress::Obtaining(obtaining) => {
                self.load(&answer, now);
                obtaining.is_contested |= obtaining.wanted().is_some_and(|addr| self.is_passed_over(addr));
                self.obtain(ticket, obtaining, answer, now)
            }
            Progress::Releasing(releasing) => self.release(releasing, answer),
            Progress::DefaultPool(..) | Progress::Ready => Next::Reply(Ok(Reply::Done)),
        };
        self.go_on(ticket, progress, next, now);
    }

    /// Ends a call without a reply. The shell has dropped its step, which makes the router undo that.
    pub fn handle_cancel(&mut self, ticket: Ticket, now: Instant) {
        if let Some(progress) = self.calls.progress.remove(&ticket) {
            self.effects.retain(|effect| !matches!(effect, Effect::Step(of, _) if *of == ticket));
            self.end(ticket, progress, now);
            self.resume_calls(now);
        }
    }

    /// Answers all [`Call::Ready`], since Docker's network exists or is known not to be coming.
    pub fn handle_ready(&mut self) {
        let ready = self.calls.progress.extract_if(.., |_, progress| matches!(progress, Progress::Ready));
        self.effects.extend(ready.map(|(ticket, _)| Effect::Reply(ticket, Ok(Reply::Done))));
    }

    /// Lets all waiting calls look again.
    pub(crate) fn resume_calls(&mut self, now: Instant) {
        for ticket in std::mem::take(&mut self.calls.waiting).into_keys() {
            if let Some(progress) = self.calls.progress.remove(&ticket) {
                self.resume(ticket, progress, now);
            }
        }
    }

    fn resume(&mut self, ticket: Ticket, progress: Progress, now: Instant) {
        let next = match progress {
            Progress::DefaultPool(pool, until) => self.offer_default_pool(pool, until, now),
            Progress::Obtaining(_) | Progress::Releasing(_) | Progress::Ready => Next::START_OVER,
        };
        self.go_on(ticket, progress, next, now);
    }

    fn go_on(&mut self, ticket: Ticket, progress: Progress, next: Next, now: Instant) {
        match next {
            Next::Step(step) => self.effects.push_back(Effect::Step(ticket, step)),
            Next::Wait(until) => drop(self.calls.waiting.insert(ticket, until)),
            Next::Reply(result) => {
                self.end(ticket, progress, now);
                self.reply(ticket, result, now);
                return;
            }
        }
        self.calls.progress.insert(ticket, progress);
    }

    fn reply(&mut self, ticket: Ticket, result: Result<Reply, Refusal>, now: Instant) {
        self.effects.push_back(Effect::Reply(ticket, result));
        self.resume_calls(now);
    }

    /// Gives up all that a call has set aside, whether it has succeeded or not.
    fn end(&mut self, ticket: Ticket, progress: Progress, now: Instant) {
        self.calls.waiting.remove(&ticket);
        match progress {
            Progress::Obtaining(obtaining) => {
                let pool = obtaining.pool();
                for (addr, record) in obtaining.passed_over {
                    let ticket = self.calls.new_ticket();
                    let mut releasing = Releasing::new(pool, addr);
                    let next = self.release_passed_over(ticket, &mut releasing, record);
                    self.go_on(ticket, Progress::Releasing(releasing), next, now);
                }
            }
            Progress::Releasing(releasing) => self.end_releasing(ticket, &releasing, now),
            Progress::DefaultPool(..) | Progress::Ready => {}
        }
        self.table.give_up(ticket);
    }

    /// Loads the table's saved forms, if an answer has them.
    fn load(&mut self, answer: &Result<Answer, Failure>, now: Instant) {
        let Ok(Answer::Records(records, leases)) = answer else {
            return;
        };
        let mut in_flight = BTreeMap::new();
        for (ticket, progress) in &self.calls.progress {
            if let Progress::Obtaining(obtaining) = progress {
                in_flight.extend(obtaining.records().map(|record| (record, *ticket)));
            }
        }
        self.table.load_leases(leases.as_ref(), now);
        self.table.load_records(records, &in_flight);
    }

    /// Returns whether another call may be holding a reserved address only to get past it.
    fn is_passed_over(&self, addr: IpAddr) -> bool {
        self.calls.progress.values().any(|progress| match progress {
            Progress::Obtaining(obtaining) => obtaining.may_pass_over(addr),
            Progress::Releasing(releasing) => releasing.addr == addr,
            Progress::DefaultPool(..) | Progress::Ready => false,
        })
    }

    /// If Docker rejects a subnet, it asks again indefinitely and releases nothing until satisfied. So a subnet is not
    /// offered while it is pending: the call waits for the other network to be created, or fails.
    fn offer_default_pool(&mut self, pool: Pool, until: Instant, now: Instant) -> Next {
        if !self.pending_pools.keys().any(|pending| pending.subnet == pool.subnet) {
            Next::Reply(Ok(self.grant_pool(pool, now)))
        } else if now < until {
            Next::Wait(until)
        } else {
            Next::Reply(Err(Refusal::SubnetRejected(pool.subnet)))
        }
    }

    fn grant_pool(&mut self, pool: Pool, now: Instant) -> Reply {
        self.pending_pools.insert(pool, now + NETWORK_CREATION_TIMEOUT);
        Reply::Pool(pool)
    }
}

/// The time for which a requested pool is assumed to belong to a network being created. dockerd needs far less.
const NETWORK_CREATION_TIMEOUT: Duration = Duration::from_secs(30);
