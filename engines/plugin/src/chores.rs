//! The plugin's side of the chores: it starts them, takes in what they have read from Docker, and says what follows.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_api::ContainerId;
use weft_api::container_fault::{ContainerFault, Setting};
use weft_api::endpoint::{Endpoints, Owner};
use weft_api::monitoring::Problem;

use crate::Plugin;
use crate::failed_starts::{FailedStart, StartError};
use crate::io::Effect;
use crate::schedule::Chore;
use crate::table::{Entry, Leases};

/// A container in Docker's list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The container's id.
    pub id: String,
    /// The container's name.
    pub name: String,
    /// The addresses that the container has on weft while it runs.
    pub addresses: Vec<IpAddr>,
    /// The addresses that the container asks for by number.
    pub fixed: Vec<IpAddr>,
}

/// The address book on the disk.
#[derive(Debug, Default)]
pub(crate) struct Saved {
    pub(crate) book: Vec<Entry>,
    /// The error of the last attempt to replace it.
    pub(crate) error: Option<String>,
}

impl Plugin {
    /// Has a chore run soon, or once more if it is running. Nothing runs while Docker is away.
    pub fn request(&mut self, chore: Chore) {
        self.schedule.request(chore);
    }

    /// Ends a chore's run. `again_in` is the pause that the chore asks for, if its usual one is too long.
    pub fn handle_chore_done(&mut self, chore: Chore, again_in: Option<Duration>, now: Instant) {
        self.schedule.handle_done(chore, again_in, now);
    }

    pub(crate) fn start_chores(&mut self, now: Instant) {
        while let Some(chore) = self.schedule.poll_chore(now) {
            if chore == Chore::Containers {
                self.request(Chore::GatewayBridge);
            } else if chore == Chore::Restoration {
                // This also repeats a write that has failed, or that a predecessor has undone.
                self.save_book();
            }
            self.effects.push_back(Effect::Run(chore));
        }
    }

    /// Notes the addresses of all of Docker's containers in the book.
    pub fn handle_containers(&mut self, containers: &[Listed]) {
        self.table.follow(&containers.iter().map(|found| (found.id.as_str(), found.name.as_str())).collect());
        let mut current = Vec::new();
        for Listed { id, name, addresses, fixed } in containers {
            for addr in addresses {
                current.push(Entry {
                    addr: *addr,
                    name: name.clone(),
                    id: Some(id.clone()),
                    is_fixed: fixed.contains(addr),
                });
            }
        }
        self.table.set_holders(current);
        self.request(Chore::Restoration);
    }

    /// Returns the records of addresses that the router must keep. `used` has the addresses of Docker's interfaces and
    /// of its running containers.
    pub fn needed_records(
        &mut self,
        records: &Endpoints,
        used: &BTreeSet<IpAddr>,
        leases: &Leases,
        now: Instant,
    ) -> Vec<ContainerId> {
        self.table.load_leases(Some(leases), now);
        records.needed(Owner::DockerAddress, |addr| used.contains(&addr) || self.table.is_taken(addr))
    }

    /// Ends the leases whose release the plugin has missed, and returns their addresses. `listed` has the addresses of
    /// all of Docker's endpoints.
    pub fn handle_endpoints(&mut self, listed: &BTreeSet<IpAddr>, leases: &Leases, now: Instant) -> BTreeSet<IpAddr> {
        self.table.load_leases(Some(leases), now);
        let ended = &self.table.overdue(now) - listed;
        self.effects.extend(ended.iter().copied().map(Effect::EndLease));
        ended
    }

    /// Takes in the containers that Docker has given up on, in the order in which they are to start.
    pub fn handle_failed_starts(&mut self, given_up: Vec<FailedStart>, records: &Endpoints, now: Instant) {
        let is_fenced = records.network.pool.is_some_and(|pool| records.fenced.contains(&pool));
        let refused = self.failed_starts.refused().count();
        self.failed_starts.handle_list(given_up, is_fenced, now);
        if self.failed_starts.refused().count() != refused {
            self.request(Chore::Restoration);
        }
    }

    /// Returns the id of the next container that the shell must start, and answer with [`Self::handle_started`].
    pub fn poll_start(&mut self) -> Option<String> {
        self.failed_starts.poll_start()
    }

    /// Takes in the result of starting a container.
    pub fn handle_started(&mut self, result: Result<(), StartError>, now: Instant) {
        self.failed_starts.handle_started(result, now);
        self.request(Chore::Restoration);
    }

    pub(crate) fn save_book(&mut self) {
        self.effects.push_back(Effect::SaveBook(self.table.book().into_iter().cloned().collect()));
    }

    /// Takes in the result of [`Effect::SaveBook`]: the book that is on the disk, or the error.
    pub fn handle_saved(&mut self, result: Result<Vec<Entry>, String>) {
        let error = result.map(|book| self.saved.book = book).err();
        if self.saved.error != error {
            self.saved.error = error;
            self.request(Chore::Restoration);
        }
    }

    /// Returns the problems of containers that the plugin has noticed.
    pub fn problems(&self) -> Vec<Problem> {
        let mut faults = BTreeSet::new();
        for (name, why) in self.failed_starts.refused() {
            faults.insert(ContainerFault::new(name.to_owned(), Setting::Address, why.to_owned()));
        }
        if let Some(error) = &self.saved.error {
            for entry in self.table.book() {
                if self.table.is_taken(entry.addr) && !self.saved.book.contains(entry) {
                    faults.insert(ContainerFault::new(entry.name.clone(), Setting::KeptAddress, error.clone()));
                }
            }
        }
        faults.into_iter().map(Problem::from).collect()
    }
}
