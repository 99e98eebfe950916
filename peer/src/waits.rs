//! The wait of a command for other hosts, so that its caller gets the outcome and not just an acknowledgement.
//!
//! A [`Goal`] becomes a list of phases, which pass one after the other. Other hosts report some progress through gossip
//! and some in a survey. For the rest they are given a fixed time.
//!
//! Invariant: every phase has a time limit, and no wait fails. The status shows what has not been achieved.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_api::ContainerId;
use weft_api::survey::{Silence, Survey};
use weft_rules::gateway::Gateway;
use weft_wire::PeerName;

use crate::status::Status;
use crate::survey::Topic;
use crate::{DrainProgress, Effect, ReplyData, SurveyDetails, Ticket};

/// The time to wait for a host to become active for a new gateway or floating address.
const GATEWAY_ACTIVATION_TIMEOUT: Duration = Duration::from_secs(6);
/// The time that a host needs to probe the LAN for an address before it takes the address or reports a conflict.
const ADDRESS_PROBE_DELAY: Duration = Duration::from_millis(2500);
/// The time allowed for all hosts to apply a change that they do not confirm.
const GOSSIP_DELAY: Duration = Duration::from_millis(300);
/// The maximum wait for the labels of other hosts' containers, if more keep coming.
const LABELS_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that hosts are given to apply a drain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);
/// The time that a host is given to publish a port. It is also the time for a drain on a host whose answer
/// lacks its progress.
const SERVICE_APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The first pause between two surveys of one wait.
const SURVEY_PAUSE: Duration = Duration::from_millis(100);
/// The time that a network may take to get its certificates, which needs a few writes on each host.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(8);
/// The time that a host that is being reset waits for an admin to revoke its certificate.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(4);

/// The condition that [`crate::Peer::wait_for`] waits for.
#[derive(Debug, Clone)]
pub enum Goal {
    /// All hosts have published the labels that were asked for or that policies select by.
    Labels,
    /// A host is active for this gateway.
    Gateway(String),
    /// The hosts of the gateways that this container uses have it in their rules.
    GatewayRoutes(ContainerId),
    /// All hosts know this service and publish it. The findings are their warnings about programs whose ports it takes.
    Service(String),
    /// All hosts treat these local backends as this host does. The findings are the nicknames of those that do not.
    Drain(Vec<IpAddr>),
    /// The conversion to certificates has finished, if this host has started it.
    Founding,
    /// Another host knows that this one is being reset.
    Departure,
}

/// The commands that are waiting for other hosts.
#[derive(Debug, Default)]
pub(crate) struct Waits(BTreeMap<Ticket, Wait>);

#[derive(Debug)]
struct Wait {
    phases: VecDeque<Phase>,
    /// The time at which the current phase started.
    started: Instant,
    /// The time at which the current phase ends, or is checked next.
    due: Instant,
    /// The change count of remote containers at the last check.
    remote_changes: u64,
    /// The survey that is under way.
    survey: Option<Ticket>,
    /// The hosts that have yet to apply the change, each with the first versions of its tables that were seen to have it.
    behind: BTreeMap<PeerName, Option<Vec<u64>>>,
    /// The warnings of the hosts that have applied the change.
    warnings: Vec<String>,
}

#[derive(Debug)]
enum Phase {
    Delay(Duration),
    /// Waits until a host is active for this gateway.
    Gateway(String),
    /// Waits until a host has this service's floating address.
    FloatingAddress(String),
    /// Waits until no remote container has changed between two checks.
    Labels,
    /// Waits until certificates are enforced.
    Certificates,
    /// Waits until another host publishes this host's revocation.
    Revocation,
    /// Waits until a survey finds all kernels up to date, this service's listeners included. No phase may follow.
    Listeners(String),
    /// Waits until a survey finds all kernels in agreement about these backends. No phase may follow.
    Drain(Vec<IpAddr>),
}

impl Waits {
    /// Starts a command's wait for a goal.
    pub(crate) fn start(&mut self, ticket: Ticket, goal: Goal, status: &Status<'_>, now: Instant) {
        let mut wait = Wait {
            phases: goal.phases(status).into(),
            started: now,
            due: now,
            remote_changes: 0,
            survey: None,
            behind: BTreeMap::new(),
            warnings: Vec::new(),
        };
        wait.start_phase(status, now);
        self.0.insert(ticket, wait);
    }

    /// Ends the wait of a caller that has gone away.
    pub(crate) fn cancel(&mut self, ticket: Ticket) {
        self.0.remove(&ticket);
    }

    /// Ends the phases that are over, and returns the replies to the commands that have none left.
    pub(crate) fn poll_replies(&mut self, status: &Status<'_>, now: Instant) -> Vec<Effect> {
        let mut replies = Vec::new();
        self.0.retain(|ticket, wait| {
            while wait.has_ended_phase(status, now) {
                wait.phases.pop_front();
                wait.start_phase(status, now);
            }
            if wait.phases.is_empty() {
                replies.push(Effect::Reply(*ticket, Ok(ReplyData::Findings(Vec::new()))));
            }
            !wait.phases.is_empty()
        });
        replies
    }

    /// Calls `start_survey`, which returns the new survey's ticket, for each wait that needs a survey now.
    pub(crate) fn start_surveys(
        &mut self,
        mut start_survey: impl FnMut(BTreeSet<PeerName>, Topic) -> Ticket,
        now: Instant,
    ) {
        for wait in self.0.values_mut().filter(|wait| wait.survey.is_none() && wait.due <= now) {
            if let Some(backends) = wait.surveyed_backends() {
                wait.survey =
                    Some(start_survey(wait.behind.keys().copied().collect(), Topic::Progress(backends.to_vec())));
            }
        }
    }

    /// Handles the `reply` to a survey. Returns it unchanged if no wait started the survey; otherwise returns the reply
    /// to the waiting command, or `None` if the wait continues.
    pub(crate) fn handle_survey(&mut self, reply: Effect, status: &Status<'_>, now: Instant) -> Option<Effect> {
        let Effect::Reply(answered, Ok(ReplyData::Survey(survey, details))) = &reply else {
            return Some(reply);
        };
        let Some((&ticket, wait)) = self.0.iter_mut().find(|(_, wait)| wait.survey == Some(*answered)) else {
            return Some(reply);
        };
        wait.survey = None;
        let waited = now.saturating_duration_since(wait.started);
        wait.due = now + SURVEY_PAUSE.max(waited / 8);
        let findings = wait.handle_answers(survey, details, status, waited)?;
        self.0.remove(&ticket);
        Some(Effect::Reply(ticket, Ok(ReplyData::Findings(findings))))
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.0.values().filter(|wait| wait.survey.is_none()).map(|wait| wait.due).min()
    }
}

impl Goal {
    fn phases(self, status: &Status<'_>) -> Vec<Phase> {
        match self {
            Self::Labels => vec![Phase::Labels],
            Self::Gateway(name) => match status.object::<Gateway>(&name) {
                None => Vec::new(),
                Some(gateway) if gateway.spec().address.is_none() => vec![Phase::Gateway(name)],
                Some(_) => vec![Phase::Gateway(name), Phase::Delay(ADDRESS_PROBE_DELAY)],
            },
            Self::GatewayRoutes(container) if status.gateway_routes(&container).routes.is_empty() => Vec::new(),
            Self::GatewayRoutes(_) => vec![Phase::Delay(GOSSIP_DELAY)],
            Self::Service(name) => {
                let service = status.service(&name);
                match service.as_ref().and_then(|service| service.publication()) {
                    None => vec![Phase::Delay(GOSSIP_DELAY)],
                    Some(publication) if publication.address.is_none() => {
                        vec![Phase::Delay(GOSSIP_DELAY), Phase::Listeners(name)]
                    }
                    Some(_) => vec![Phase::FloatingAddress(name), Phase::Delay(ADDRESS_PROBE_DELAY)],
                }
            }
            Self::Drain(addresses) if status.services_of(&addresses).is_empty() => Vec::new(),
            Self::Drain(addresses) => vec![Phase::Drain(addresses)],
            Self::Founding => match &status.objects.trust {
                Some(state) if state.network_key.is_some() && state.converting.is_some() => {
                    vec![Phase::Certificates]
                }
                Some(_) | None => Vec::new(),
            },
            Self::Departure => match &status.objects.trust {
                Some(_) if status.mesh.reachable().is_empty() => Vec::new(),
                Some(state) if state.is_ephemeral() => vec![Phase::Delay(GOSSIP_DELAY)],
                Some(_) => vec![Phase::Revocation],
                None => Vec::new(),
            },
        }
    }
}

impl Wait {
    fn start_phase(&mut self, status: &Status<'_>, now: Instant) {
        let duration = match self.phases.front() {
            Some(Phase::Delay(delay)) => *delay,
            Some(Phase::Gateway(_) | Phase::FloatingAddress(_)) => GATEWAY_ACTIVATION_TIMEOUT,
            Some(Phase::Labels) => GOSSIP_DELAY,
            Some(Phase::Certificates) => FOUNDING_TIMEOUT,
            Some(Phase::Revocation) => DEPARTURE_TIMEOUT,
            Some(Phase::Listeners(_) | Phase::Drain(_)) | None => Duration::ZERO,
        };
        self.started = now;
        self.due = now + duration;
        if self.surveyed_backends().is_some() {
            self.behind =
                status.mesh.reachable().into_iter().chain([status.mesh.name()]).map(|host| (host, None)).collect();
        }
        self.remote_changes = status.containers.changes().remote;
    }

    /// Checks the current phase, and returns whether it has ended. This runs in every round, so it must be cheap.
    fn has_ended_phase(&mut self, status: &Status<'_>, now: Instant) -> bool {
        let is_due = self.due <= now;
        match self.phases.front() {
            Some(Phase::Delay(_)) => is_due,
            Some(Phase::Gateway(name)) => is_due || status.active_host(name).is_some(),
            Some(Phase::FloatingAddress(service)) => is_due || status.has_active_floating_address(service),
            Some(Phase::Certificates) => is_due || status.trust.is_enforced(),
            Some(Phase::Revocation) => is_due || status.has_departed(),
            Some(Phase::Labels) if is_due => {
                let before = std::mem::replace(&mut self.remote_changes, status.containers.changes().remote);
                self.due = now + GOSSIP_DELAY;
                before == self.remote_changes || now >= self.started + LABELS_TIMEOUT
            }
            Some(Phase::Labels | Phase::Listeners(_) | Phase::Drain(_)) | None => false,
        }
    }

    /// Returns the backends that hosts are asked about, if the current phase asks them.
    fn surveyed_backends(&self) -> Option<&[IpAddr]> {
        match self.phases.front() {
            Some(Phase::Drain(backends)) => Some(backends),
            Some(Phase::Listeners(_)) => Some(&[]),
            _ => None,
        }
    }

    /// Ticks off the hosts that have applied the change. Returns the findings, or `None` if the phase continues.
    fn handle_answers(
        &mut self,
        survey: &Survey,
        answers: &BTreeMap<PeerName, SurveyDetails>,
        status: &Status<'_>,
        waited: Duration,
    ) -> Option<Vec<String>> {
        let us = status.mesh.name();
        let backends = self.surveyed_backends()?.to_vec();
        let own = status.drain_progress(Some(&backends));
        let expected = out_of_service(&own, &backends);
        for absent in survey.silent.iter().filter(|host| host.why != Silence::NoAnswer && host.name != us) {
            self.behind.remove(&absent.name);
        }
        for (host, progress) in
            answers.iter().map(|(host, answer)| (*host, answer.followed.as_ref())).chain([(us, Some(&own))])
        {
            let Some(needed) = self.behind.get_mut(&host) else { continue };
            let is_done = match progress {
                Some(progress) => out_of_service(progress, &backends) == expected && has_applied(progress, needed),
                None => waited >= SERVICE_APPLY_TIMEOUT,
            };
            if is_done {
                self.behind.remove(&host);
            }
        }

        if let Some(Phase::Listeners(service)) = self.phases.front() {
            let done = answers.iter().filter(|(host, _)| !self.behind.contains_key(host));
            self.warnings.extend(done.filter_map(|(_, answer)| answer.taken_ports.get(service)).flatten().cloned());
            // The warnings of a host that takes longer appear in `weft check` later.
            return (self.behind.is_empty() || waited > SERVICE_APPLY_TIMEOUT).then(|| self.warnings.clone());
        }
        (self.behind.is_empty() || waited > DRAIN_TIMEOUT)
            .then(|| status.mesh.display_names(self.behind.keys().copied()))
    }
}

/// Returns whether a host that knows of a change has applied it, whatever it has been given to do since.
fn has_applied(host: &DrainProgress, needed: &mut Option<Vec<u64>>) -> bool {
    let needed = needed.get_or_insert_with(|| host.desired.clone());
    host.is_current || host.applied.iter().zip(needed).all(|(applied, needed)| applied >= needed)
}

/// Returns the `addresses` to which a host sends no new connections.
fn out_of_service(host: &DrainProgress, addresses: &[IpAddr]) -> BTreeSet<IpAddr> {
    addresses.iter().copied().filter(|addr| host.out_of_service.contains(addr)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_is_never_idle_has_applied_the_change_that_was_asked_for() {
        let mut needed = None;
        let verdicts = [(5, 3), (6, 4), (7, 5)].map(|(desired, applied)| {
            let progress = DrainProgress {
                is_current: false,
                out_of_service: BTreeSet::new(),
                desired: vec![desired],
                applied: vec![applied],
            };
            has_applied(&progress, &mut needed)
        });
        assert_eq!(verdicts, [false, false, true]);
    }
}
