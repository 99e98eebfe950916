//! All that Docker's plugin decides: which container gets which address, and when Docker is checked.
//!
//! ```text
//!   dockerd's calls, Docker's lists,   +---------- Plugin ----------+   replies, steps for the router,
//!   the router's answers, the time --> | table, calls, schedule     | --> the address book, chores
//!                                      +----------------------------+
//! ```
//!
//! The machine has no sockets, files or clock. `engines/docker` carries out its [`Effect`]s on a host, and the simulation
//! does so against a model of dockerd.
//!
//! `table` has the state of each address. `calls` takes dockerd's calls through their steps, which `obtain` and `release`
//! choose. `docker` follows the daemon, `schedule` times the chores while it runs, `chores` takes in their results, and
//! `failed_starts` has the containers that Docker has given up on. `before_docker_29` finds out which container asks,
//! where dockerd does not say.
//!
//! Invariant: no call waits for a chore. dockerd holds a container's lock during its calls, and a chore may need that.
#![forbid(unsafe_code)]

mod before_docker_29;
mod calls;
mod chores;
mod docker;
mod failed_starts;
mod io;
mod obtain;
mod pool;
mod release;
mod schedule;
mod table;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use calls::Calls;
pub use chores::Listed;
use chores::Saved;
use docker::DockerState;
use failed_starts::FailedStarts;
pub use failed_starts::{FailedStart, StartError};
pub use io::{Answer, Call, Effect, Failure, Origin, Refusal, Reply, Request, Sighting, Sightings, Step};
pub use pool::{AddressSpace, Pool, PoolError};
pub use schedule::Chore;
use schedule::Schedule;
use table::Table;
pub use table::{Entry, Leases, Ticket};

/// The mode of the plugin: local or swarm. Docker asks for it once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The plugin serves the local networks of this host's daemon. It is a legacy plugin, found by its socket.
    Host,
    /// The plugin serves a swarm. Docker accepts only a managed plugin for that.
    Swarm,
}

/// The state of one plugin process. All that must survive its crash is in files, the kernel or the router.
#[derive(Debug)]
pub struct Plugin {
    role: Role,
    /// The time within which the shell answers each call, of which shorter waits get a part.
    time_limit: Duration,
    /// The number in the id of the last record that this process has made. The first one is random.
    last_record: u64,
    table: Table,
    calls: Calls,
    /// The pools of networks that dockerd is creating, each with the end of the time that this may take. An address that
    /// is requested from such a pool is a gateway or auxiliary address, and not a container's.
    pending_pools: BTreeMap<Pool, Instant>,
    docker: DockerState,
    /// The process id of the last dockerd whose containers were made to start in turn.
    dockerd_with_turns: Option<u32>,
    schedule: Schedule,
    failed_starts: FailedStarts,
    saved: Saved,
    effects: VecDeque<Effect>,
}

impl Plugin {
    /// Creates a plugin from its saved address book. `seed` is random, and keeps its records apart from those of others.
    pub fn new(role: Role, time_limit: Duration, book: Vec<Entry>, seed: u64) -> Self {
        Self {
            role,
            time_limit,
            last_record: seed,
            table: Table::new(book.clone()),
            calls: Calls::default(),
            pending_pools: BTreeMap::new(),
            docker: DockerState::Unwatched,
            dockerd_with_turns: None,
            schedule: Schedule::default(),
            failed_starts: FailedStarts::default(),
            saved: Saved { book, error: None },
            effects: VecDeque::new(),
        }
    }

    /// Returns the next thing that the shell must do.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called, which may have come already.
    pub fn poll_timeout(&self) -> Option<Instant> {
        [self.docker.poll_timeout(), self.calls.poll_timeout(), self.schedule.poll_timeout()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Does all that is due.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.follow_docker(now);
        if self.calls.poll_timeout().is_some_and(|due| due <= now) {
            self.resume_calls(now);
        }
        self.start_chores(now);
    }
}
