//! Frees the addresses and names of containers that are gone, by one rule for all owners.
//!
//! A container's removal may go unreported: its engine crashes, or the router is down just then. So every owner reports
//! from time to time what it has. An engine sends a [`Sync`]; for processes and namespaces the peer asks its host; and
//! for attachments by CNI the kernel's list of ports is enough, since they never outlive their interfaces.
//!
//! Invariant: a record that has an interface, or is being attached, is never freed by this rule.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tracing::info;
use weft_api::ContainerId;
use weft_api::endpoint::{Owner, Sync, Synced};

use super::record::{ContainerState, Endpoint};
use super::{EndpointCommands, key};
use crate::io::Outcome;
use crate::outbox::{Enforce, Save};
use crate::{Effect, Rule};

/// How long an attach may take from its first step to its interface, if its caller sends the steps one by one or the router
/// restarts in between. Callers give up sooner.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);

/// The owners that the host is asked about, because nobody reports the exit of a process or the end of a namespace.
const POLLED_OWNERS: [Owner; 2] = [Owner::Process, Owner::Namespace];

impl EndpointCommands<'_> {
    /// Reconciles the records with an engine's report of all its containers.
    pub fn sync(&mut self, report: &Sync) -> Outcome<Synced> {
        if report.owners.contains(&Owner::Docker) {
            self.endpoints.docker_services.update(report.declared.iter().cloned().collect());
            self.endpoints.set_docker_ports(&report.ports, &report.running);
        }
        let running = keys(&report.running);
        let stopped = keys(&report.stopped);
        let synced = self.reconcile(&report.owners, &keys(&report.just_ended), |record| {
            let key = key(record.id.as_str());
            if running.contains(key) {
                ContainerState::Running
            } else if stopped.contains(key) {
                ContainerState::Stopped
            } else {
                ContainerState::Gone
            }
        });
        Ok(self.outbox.reply(self.kernel, Save::No, Enforce::No).with(synced))
    }

    /// Reconciles the records with the host's report of the processes and namespaces that no longer exist.
    pub(crate) fn handle_ended(&mut self, ended: &BTreeSet<ContainerId>) {
        self.reconcile(&POLLED_OWNERS, &BTreeSet::new(), |record| {
            if !ended.contains(&record.id) {
                ContainerState::Running
            } else if record.owner == Owner::Namespace {
                ContainerState::Stopped
            } else {
                ContainerState::Gone
            }
        });
    }

    /// Reconciles the records with the kernel's list of ports: removes missing interfaces, and frees CNI attachments
    /// without one.
    pub(crate) fn reconcile_ports(&mut self) {
        self.endpoints.apply_ports(self.mesh, self.now);
        self.reconcile(&[Owner::Cni], &BTreeSet::new(), |_| ContainerState::Gone);
    }

    /// Expires reservations and idle records without addresses, and asks the host which processes and namespaces are
    /// gone.
    pub(crate) fn maintain(&mut self) {
        self.reconcile_ports();
        self.expire_reservations();

        let holders: BTreeSet<&str> = self.mesh.ipam.holders().map(|(holder, ..)| holder.as_str()).collect();
        for container in self.endpoints.ids(|record| !holders.contains(record.id.as_str()) && self.is_idle(record)) {
            let uses_network = !self.networks_of(&container).is_empty();
            match self.endpoints.get(container.as_str()) {
                Some(record) if record.names.is_empty() && !uses_network => self.endpoints.remove(&container),
                Some(record) if record.has_settings() => self.edit(&container).forget_settings(),
                Some(_) | None => {}
            }
        }

        let unplugged = self.endpoints.ids(|record| POLLED_OWNERS.contains(&record.owner) && !self.is_plugged(record));
        self.effects.push_back(Effect::FindEnded(unplugged));
    }

    /// Acts on the records of `owners` whose state, as `state_of` reports it, has lasted for the owner's grace period.
    /// The records in `just_ended` need no grace period.
    fn reconcile(
        &mut self,
        owners: &[Owner],
        just_ended: &BTreeSet<&str>,
        state_of: impl Fn(&Endpoint) -> ContainerState,
    ) -> Synced {
        let mut synced = Synced::default();
        let mut next_due: Option<Instant> = None;
        for container in self.endpoints.ids(|record| owners.contains(&record.owner)) {
            let Some(record) = self.endpoints.get(container.as_str()) else {
                continue;
            };
            let state = state_of(record);
            let grace = match grace(record) {
                Some(grace) if self.needs_action(record, state) => grace,
                Some(_) | None => {
                    self.endpoints.record_absence(&container, None, self.now);
                    continue;
                }
            };
            let is_plugged = self.is_plugged(record);
            let absence = if is_plugged { None } else { Some(state) };
            let due = self.endpoints.record_absence(&container, absence, self.now) + grace;
            if !is_plugged && (due <= self.now || just_ended.contains(key(container.as_str()))) {
                self.apply_state(&container, state, &mut synced);
            } else {
                next_due = Some(next_due.map_or(due, |earlier| earlier.min(due)));
            }
        }

        // The wait is rounded up, so that the next report does not come just too early.
        let wait = next_due.map(|due| due.saturating_duration_since(self.now).as_millis() + 1);
        synced.again_in_ms = wait.map(|ms| u64::try_from(ms).unwrap_or(u64::MAX));
        synced
    }

    fn apply_state(&mut self, container: &ContainerId, state: ContainerState, synced: &mut Synced) {
        match state {
            ContainerState::Running => synced.unplugged.push(container.clone()),
            ContainerState::Stopped => {
                info!(%container, "the container has stopped: its names are removed until it starts again");
                self.suspend(container, &[]);
            }
            ContainerState::Gone if self.config.is_rule_enabled(Rule::Endings) => {
                info!(%container, "the container is gone: its addresses and names are freed");
                self.remove_record(container);
            }
            ContainerState::Gone => {}
        }
    }

    /// Returns whether anything has to be done about a record whose container is in this state.
    fn needs_action(&self, record: &Endpoint, state: ContainerState) -> bool {
        match state {
            ContainerState::Running => {
                record.owner == Owner::Docker && !self.is_plugged(record) && !self.held_addresses(&record.id).is_empty()
            }
            ContainerState::Stopped => !record.names.is_empty(),
            ContainerState::Gone => true,
        }
    }

    /// Returns whether a container has an interface, or may be about to get one. The kernel's list is checked too,
    /// since an interface is no longer registered once another has its MAC.
    fn is_plugged(&self, record: &Endpoint) -> bool {
        !record.interfaces.is_empty()
            || self.endpoints.ports.as_ref().is_none_or(|ports| ports.containers.contains(record.id.as_str()))
            || self.is_waiting(record)
    }

    /// Returns whether an attach or an address request is under way for a record.
    pub(super) fn is_waiting(&self, record: &Endpoint) -> bool {
        self.attaches.has(&record.id)
            || self.allocations.values().flatten().any(|request| request.container == record.id)
    }

    /// Returns whether a record has no interface, no command under way, and no edit within [`ATTACH_TIMEOUT`].
    fn is_idle(&self, record: &Endpoint) -> bool {
        record.interfaces.is_empty() && record.edited + ATTACH_TIMEOUT <= self.now && !self.is_waiting(record)
    }
}

/// Returns how long an owner must report the same state before it is applied to a record; `None` if it never is.
fn grace(record: &Endpoint) -> Option<Duration> {
    if record.owner == Owner::Cni && record.awaits_interface {
        return Some(ATTACH_TIMEOUT);
    }
    record.owner.grace()
}

fn keys(ids: &[ContainerId]) -> BTreeSet<&str> {
    ids.iter().map(|id| key(id.as_str())).collect()
}
