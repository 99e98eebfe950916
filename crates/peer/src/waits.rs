//! The wait of a command for other hosts, so that its caller gets the outcome and not just an acknowledgement.
//!
//! A [`Goal`] becomes a list of phases, which pass one after the other. Other hosts tell of some progress through gossip
//! and of some in a survey. For the rest they are given a fixed time.
//!
//! Invariant: every phase has a time limit, and no wait fails. The status tells what has not come about.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_api::ContainerId;
use weft_api::codes::SurveyWithCodes;
use weft_api::survey::Silence;
use weft_desired::gateway::Gateway;
use weft_wire::PeerName;

use crate::status::Status;
use crate::{Answer, Details, Effect, Followed, Ticket};

/// How long to wait until a host carries a new gateway or floating address.
const CARRY_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a host asks the LAN for an address before it takes it, or says that it cannot.
const PROBE_DELAY: Duration = Duration::from_millis(2500);
/// How long it takes until all hosts have followed a change that they do not confirm.
const GOSSIP_DELAY: Duration = Duration::from_millis(300);
/// How long to wait for the labels of other hosts' containers, if more keep coming.
const LABELS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long hosts are given to follow a drain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a host is given to publish a port. It is also the time for a drain on a host of release 0.2.0, which does not
/// say whether it has followed.
const FOLLOW_DELAY: Duration = Duration::from_secs(2);
/// The pause between two surveys of one wait.
const SURVEY_PAUSE: Duration = Duration::from_millis(100);
/// How long a host that is alone may take to begin its network: a few writes.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a host that is being reset waits for an admin to end its certificate.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(4);

/// What [`crate::Peer::wait_for`] waits for.
#[derive(Debug, Clone)]
pub enum Goal {
    /// All hosts have published the labels that were asked for or that policies select by.
    Labels,
    /// A host carries this gateway.
    Gateway(String),
    /// The hosts of the gateways that this container uses have it in their rules.
    GatewayRoutes(ContainerId),
    /// All hosts know this service and publish it. The findings are their warnings about programs whose ports it takes.
    Service(String),
    /// All hosts treat these local backends as this host does. The findings are the nicknames of those that do not.
    Drain(Vec<IpAddr>),
    /// The conversion to certificates has ended, if this host has begun it and has no other to wait for.
    Founding,
    /// Another host knows that this one is being reset.
    Departure,
}

/// The commands that wait.
#[derive(Debug, Default)]
pub(crate) struct Waits(BTreeMap<Ticket, Wait>);

#[derive(Debug)]
struct Wait {
    phases: VecDeque<Phase>,
    /// When the present phase began.
    begun: Instant,
    /// When the present phase ends, or takes its next look.
    due: Instant,
    /// The count of the changes of remote containers at the last look.
    remote_changes: u64,
    /// The survey that is under way.
    survey: Option<Ticket>,
}

#[derive(Debug)]
enum Phase {
    Delay(Duration),
    /// Until a host carries this gateway.
    Gateway(String),
    /// Until a host has this service's floating address.
    FloatingAddress(String),
    /// Until no remote container has changed between two looks.
    Labels,
    /// Until certificates are enforced.
    Certificates,
    /// Until another host publishes this one's revocation.
    Revocation,
    /// Until a survey finds all kernels up to date, this service's listeners included. It is a last phase.
    Listeners(String),
    /// Until a survey finds all kernels in agreement about these backends. It is a last phase.
    Drain(Vec<IpAddr>),
}

impl Waits {
    /// Lets a command wait.
    pub(crate) fn begin(&mut self, ticket: Ticket, goal: Goal, status: &Status<'_>, now: Instant) {
        let mut wait =
            Wait { phases: goal.phases(status).into(), begun: now, due: now, remote_changes: 0, survey: None };
        wait.begin_phase(status, now);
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
                wait.begin_phase(status, now);
            }
            if wait.phases.is_empty() {
                replies.push(Effect::Reply(*ticket, Ok(Answer::Findings(Vec::new()))));
            }
            !wait.phases.is_empty()
        });
        replies
    }

    /// Calls `begin` for each wait that needs a survey now. It returns the survey's ticket.
    pub(crate) fn begin_surveys(&mut self, mut begin: impl FnMut() -> Ticket, now: Instant) {
        for wait in self.0.values_mut().filter(|wait| wait.survey.is_none() && wait.due <= now) {
            if matches!(wait.phases.front(), Some(Phase::Listeners(_) | Phase::Drain(_))) {
                wait.survey = Some(begin());
            }
        }
    }

    /// Takes the `reply` to a survey, and returns the reply that follows from it: the same one, unless a wait has begun
    /// the survey.
    pub(crate) fn handle_survey(&mut self, reply: Effect, status: &Status<'_>, now: Instant) -> Option<Effect> {
        let Effect::Reply(answered, Ok(Answer::Survey(survey, details))) = &reply else {
            return Some(reply);
        };
        let Some((&ticket, wait)) = self.0.iter_mut().find(|(_, wait)| wait.survey == Some(*answered)) else {
            return Some(reply);
        };
        wait.survey = None;
        wait.due = now + SURVEY_PAUSE;
        let reports = Reports { survey, details, us: status.mesh.name(), own: status.followed() };
        let findings = reports.findings(wait.phases.front()?, now.saturating_duration_since(wait.begun))?;
        self.0.remove(&ticket);
        Some(Effect::Reply(ticket, Ok(Answer::Findings(findings))))
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.0.values().filter(|wait| wait.survey.is_none()).map(|wait| wait.due).min()
    }
}

impl Goal {
    fn phases(self, status: &Status<'_>) -> Vec<Phase> {
        match self {
            Self::Labels => vec![Phase::Labels],
            Self::Gateway(name) => match status.object::<Gateway>(&name).map(|gateway| gateway.spec().address) {
                None => Vec::new(),
                Some(None) => vec![Phase::Gateway(name)],
                Some(Some(_)) => vec![Phase::Gateway(name), Phase::Delay(PROBE_DELAY)],
            },
            Self::GatewayRoutes(container) if status.gateway_routes(&container).routes.is_empty() => Vec::new(),
            Self::GatewayRoutes(_) => vec![Phase::Delay(GOSSIP_DELAY)],
            Self::Service(name) => match status.service(&name).and_then(|service| Some(service.publication()?.address))
            {
                None => vec![Phase::Delay(GOSSIP_DELAY)],
                Some(None) => vec![Phase::Delay(GOSSIP_DELAY), Phase::Listeners(name)],
                Some(Some(_)) => vec![Phase::FloatingAddress(name), Phase::Delay(PROBE_DELAY)],
            },
            Self::Drain(addresses) if status.services_of(&addresses).is_empty() => Vec::new(),
            Self::Drain(addresses) => vec![Phase::Drain(addresses)],
            Self::Founding => match &status.objects.trust {
                Some(state) if state.network_key.is_some() && state.converting == Some(Vec::new()) => {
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
    fn begin_phase(&mut self, status: &Status<'_>, now: Instant) {
        let patience = match self.phases.front() {
            Some(Phase::Delay(delay)) => *delay,
            Some(Phase::Gateway(_) | Phase::FloatingAddress(_)) => CARRY_TIMEOUT,
            Some(Phase::Labels) => GOSSIP_DELAY,
            Some(Phase::Certificates) => FOUNDING_TIMEOUT,
            Some(Phase::Revocation) => DEPARTURE_TIMEOUT,
            Some(Phase::Listeners(_) | Phase::Drain(_)) | None => Duration::ZERO,
        };
        self.begun = now;
        self.due = now + patience;
        self.remote_changes = status.containers.changes().remote;
    }

    /// Takes a look at the present phase. This runs in every round, so it must be cheap.
    fn has_ended_phase(&mut self, status: &Status<'_>, now: Instant) -> bool {
        let is_due = self.due <= now;
        match self.phases.front() {
            Some(Phase::Delay(_)) => is_due,
            Some(Phase::Gateway(name)) => is_due || status.carrier(name).is_some(),
            Some(Phase::FloatingAddress(service)) => is_due || status.is_floating(service),
            Some(Phase::Certificates) => is_due || status.trust.is_enforced(),
            Some(Phase::Revocation) => is_due || status.has_departed(),
            Some(Phase::Labels) if is_due => {
                let before = std::mem::replace(&mut self.remote_changes, status.containers.changes().remote);
                self.due = now + GOSSIP_DELAY;
                before == self.remote_changes || now >= self.begun + LABELS_TIMEOUT
            }
            Some(Phase::Labels | Phase::Listeners(_) | Phase::Drain(_)) | None => false,
        }
    }
}

/// What all hosts have said in one survey.
struct Reports<'a> {
    survey: &'a SurveyWithCodes,
    details: &'a BTreeMap<PeerName, Details>,
    us: PeerName,
    own: Followed,
}

impl Reports<'_> {
    /// The findings of a phase that has `waited` so long; `None` if it goes on.
    fn findings(&self, phase: &Phase, waited: Duration) -> Option<Vec<String>> {
        match phase {
            Phase::Listeners(service) => {
                let others = self.details.values().filter_map(|details| details.followed.as_ref());
                let are_current = others.chain([&self.own]).all(|host| host.is_current);
                let warnings = self.details.values().filter_map(|details| details.taken_ports.get(service));
                // A host that is slow to follow tells `weft check` later.
                (are_current || waited > FOLLOW_DELAY).then(|| warnings.flatten().cloned().collect())
            }
            Phase::Drain(addresses) => {
                let behind = self.hosts_behind(addresses, waited < FOLLOW_DELAY);
                (behind.is_empty() || waited > DRAIN_TIMEOUT).then_some(behind)
            }
            Phase::Delay(_)
            | Phase::Gateway(_)
            | Phase::FloatingAddress(_)
            | Phase::Labels
            | Phase::Certificates
            | Phase::Revocation => None,
        }
    }

    /// The hosts within reach whose kernels do not yet treat these addresses as this peer does.
    fn hosts_behind(&self, addresses: &[IpAddr], counts_older: bool) -> Vec<String> {
        let expected = out_of_service(&self.own, addresses);
        let behind = self.survey.hosts.iter().filter(|host| match self.followed(host.name) {
            Some(followed) => !followed.is_current || out_of_service(followed, addresses) != expected,
            None => counts_older,
        });
        let silent = self.survey.silent.iter().filter(|host| host.why == Silence::NoAnswer);
        behind.map(|host| host.nickname.clone()).chain(silent.map(|host| host.nickname.clone())).collect()
    }

    /// How far a host has followed; `None` if its release does not say.
    fn followed(&self, host: PeerName) -> Option<&Followed> {
        if host == self.us {
            return Some(&self.own);
        }
        self.details.get(&host)?.followed.as_ref()
    }
}

/// Those of the `addresses` that a host sends no new connections to.
fn out_of_service(host: &Followed, addresses: &[IpAddr]) -> BTreeSet<IpAddr> {
    addresses.iter().copied().filter(|addr| host.out_of_service.contains(addr)).collect()
}
