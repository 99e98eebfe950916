//! The one rule that frees what has ended.
//!
//! A container's end may go unreported: its engine crashes, or the router is down just then. So every owner says from time
//! to time what it has. An engine sends a [`Sync`]; for processes and namespaces the peer asks its host; and for
//! attachments by CNI the kernel's list of ports says it all, since they never outlive their interfaces.
//!
//! Invariant: a record that has an interface, or is being attached, never ends by this rule.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tracing::info;
use weft_api::ContainerId;
use weft_api::endpoint::{Owner, Sync, Synced};

use super::record::{Endpoint, Standing};
use super::{EndpointCommands, key};
use crate::io::Outcome;
use crate::outbox::{Enforce, Save};
use crate::{Effect, Rule};

/// How long an attach may take from its first step to its interface, if its caller sends the steps one by one or the router
/// restarts in between. Callers give up sooner.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);

/// The owners that the host is asked about, because nobody reports the exit of a process or the end of a namespace.
const OF_THE_HOST: [Owner; 2] = [Owner::Process, Owner::Namespace];

impl EndpointCommands<'_> {
    /// Takes an engine's report of all that it has.
    pub fn sync(&mut self, report: &Sync) -> Outcome<Synced> {
        if report.owners.contains(&Owner::Docker) {
            self.endpoints.docker_services.update(report.declared.iter().cloned().collect());
        }
        let running = keys(&report.running);
        let stopped = keys(&report.stopped);
        let synced = self.review(&report.owners, &keys(&report.just_ended), |record| match key(record.id.as_str()) {
            key if running.contains(key) => Standing::Running,
            key if stopped.contains(key) => Standing::Stopped,
            _ => Standing::Gone,
        });
        Ok(self.outbox.reply(self.kernel, Save::No, Enforce::No).with(synced))
    }

    /// Takes the host's word on which processes and namespaces have ended.
    pub(crate) fn handle_ended(&mut self, ended: &BTreeSet<ContainerId>) {
        self.review(&OF_THE_HOST, &BTreeSet::new(), |record| match ended.contains(&record.id) {
            false => Standing::Running,
            true if record.owner == Owner::Namespace => Standing::Stopped,
            true => Standing::Gone,
        });
    }

    /// Follows the kernel's list of ports.
    pub(crate) fn follow_ports(&mut self) {
        self.endpoints.follow_ports(self.mesh, self.now);
        self.review(&[Owner::Cni], &BTreeSet::new(), |_| Standing::Gone);
    }

    /// Ends what has had its time, and asks the host about its processes and namespaces.
    pub(crate) fn maintain(&mut self) {
        self.follow_ports();
        self.expire_reservations();
        let holders: BTreeSet<&str> = self.mesh.ipam.holders().map(|(holder, ..)| holder.as_str()).collect();
        for container in self.endpoints.ids(|record| !holders.contains(record.id.as_str()) && self.is_idle(record)) {
            let is_user = !self.networks_of(&container).is_empty();
            match self.endpoints.get(container.as_str()) {
                Some(record) if record.names.is_empty() && !is_user => self.endpoints.remove(&container),
                Some(record) if record.has_settings() => self.edit(&container).forget_settings(),
                Some(_) | None => {}
            }
        }
        let unplugged = self.endpoints.ids(|record| OF_THE_HOST.contains(&record.owner) && !self.is_plugged(record));
        self.effects.push_back(Effect::FindEnded(unplugged));
    }

    /// Applies the rule to the records of some owners, each of which stands as its owner has just said.
    fn review(
        &mut self,
        owners: &[Owner],
        just_ended: &BTreeSet<&str>,
        standing: impl Fn(&Endpoint) -> Standing,
    ) -> Synced {
        let mut synced = Synced::default();
        let mut next = None;
        for container in self.endpoints.ids(|record| owners.contains(&record.owner)) {
            let Some(record) = self.endpoints.get(container.as_str()) else {
                continue;
            };
            let standing = standing(record);
            let Some(grace) = grace(record).filter(|_| self.has_consequence(record, standing)) else {
                self.endpoints.note_absence(&container, None, self.now);
                continue;
            };
            let is_plugged = self.is_plugged(record);
            let since = self.endpoints.note_absence(&container, (!is_plugged).then_some(standing), self.now);
            if !is_plugged && (since + grace <= self.now || just_ended.contains(key(container.as_str()))) {
                self.conclude(&container, standing, &mut synced);
            } else {
                next = Some(next.map_or(since + grace, |next: Instant| next.min(since + grace)));
            }
        }
        // Rounded up, so that the next report does not come just too early.
        let wait = next.map(|next| next.saturating_duration_since(self.now).as_millis() + 1);
        synced.again_in_ms = wait.map(|ms| u64::try_from(ms).unwrap_or(u64::MAX));
        synced
    }

    fn conclude(&mut self, container: &ContainerId, standing: Standing, synced: &mut Synced) {
        match standing {
            Standing::Running => synced.unplugged.push(container.clone()),
            Standing::Stopped => {
                info!(%container, "the container has stopped: its names are removed until it starts again");
                self.suspend(container, &[]);
            }
            Standing::Gone if self.config.keeps(Rule::Endings) => {
                info!(%container, "the container is gone: its addresses and names are freed");
                self.end(container);
            }
            Standing::Gone => {}
        }
    }

    /// Whether anything is to be done about a record that stands so.
    fn has_consequence(&self, record: &Endpoint, standing: Standing) -> bool {
        match standing {
            Standing::Running => {
                record.owner == Owner::Docker && !self.is_plugged(record) && !self.held(&record.id).is_empty()
            }
            Standing::Stopped => !record.names.is_empty(),
            Standing::Gone => true,
        }
    }

    /// Whether a container has an interface, or may be about to get one. The kernel is asked too, since an interface is no
    /// longer registered once another has its MAC.
    fn is_plugged(&self, record: &Endpoint) -> bool {
        !record.interfaces.is_empty()
            || self.endpoints.ports.as_ref().is_none_or(|ports| ports.containers.contains(record.id.as_str()))
            || self.is_waiting(record)
    }

    /// Whether a command is under way that may give a record something.
    pub(super) fn is_waiting(&self, record: &Endpoint) -> bool {
        self.attaches.has(&record.id)
            || self.allocations.values().flatten().any(|request| request.container == record.id)
    }

    /// Whether a record has no interface, and has long had no sign of getting one.
    fn is_idle(&self, record: &Endpoint) -> bool {
        record.interfaces.is_empty() && record.edited + ATTACH_TIMEOUT <= self.now && !self.is_waiting(record)
    }
}

/// How long its owner's word must stand before it counts for a record; none if it never does.
fn grace(record: &Endpoint) -> Option<Duration> {
    if record.owner == Owner::Cni && record.awaits_interface {
        return Some(ATTACH_TIMEOUT);
    }
    record.owner.grace()
}

fn keys(ids: &[ContainerId]) -> BTreeSet<&str> {
    ids.iter().map(|id| key(id.as_str())).collect()
}
