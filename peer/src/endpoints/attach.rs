//! Takes an [`Attach`] through its steps, and undoes it if one fails or no interface follows.
//!
//! ```text
//!   probe the disk ──▶ join the network ──▶ each address ──▶ interface, labels, names ──▶ the answer
//!                      its links are up     is on the disk   are on the disk and in force
//! ```
//!
//! Each step is a command with a ticket of its own, whose reply comes here instead of going to the host. An address is
//! thus on the disk before a name or a MAC announces it to other hosts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_api::ContainerId;
use weft_api::cni::CniSettings;
use weft_api::endpoint::{AddressSpec, Attach, Names};
use weft_api::monitoring::Problem;
use weft_api::types::JoinNetwork;
use weft_ipam::RequestId;
use weft_wire::NetworkKey;

use super::interface::{self, INTERFACE_CREATION_TIMEOUT};
use super::record::Reservation;
use super::{EndpointCommands, check_labels};
use crate::io::{AttachResult, Outcome};
use crate::outbox::{Enforce, Save};
use crate::warning::outside_scope;
use crate::{Effect, Failure, ReplyData, Rule, Ticket, convert};

/// The attaches that are under way, by the ticket of the step that each waits for.
#[derive(Debug, Default)]
pub(crate) struct Attaches(BTreeMap<Ticket, PendingAttach>);

#[derive(Debug)]
struct PendingAttach {
    /// The ticket that the caller waits for.
    ticket: Ticket,
    container: ContainerId,
    request: Attach,
    /// The addresses that the container had before.
    held: Vec<IpAddr>,
    /// The remaining steps, the current one first.
    steps: VecDeque<Step>,
    /// The time by which the container must have its addresses.
    deadline: Option<Instant>,
    /// True if the caller has gone or was refused while the current step could not be cancelled.
    is_abandoned: bool,
    registered: AttachResult,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Checks that the disk is writable. An operator's labels would be in force before they are saved, so a full disk
    /// must show first. The write of a new address shows it too.
    ProbeDisk,
    /// Joins the network, and waits until its links are up.
    Join,
    /// Obtains one address. `wanted` is as the caller gave it, and `spec` is one of the addresses or subnets that it
    /// stands for.
    Obtain { wanted: AddressSpec, spec: AddressSpec },
    /// Enters the interface, labels and names in the record.
    Register,
    /// Waits until the kernel has closed a container that is in quarantine; see [`crate::containers::reuse`].
    Close,
}

impl Attaches {
    /// Returns whether an attach waits for the reply with this ticket.
    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.0.contains_key(&ticket)
    }

    /// Returns whether the step with this ticket fails on a full disk, instead of waiting for room.
    pub(crate) fn needs_writable_disk(&self, step: Ticket) -> bool {
        self.0.get(&step).is_some_and(|attach| needs_writable_disk(&attach.request))
    }

    /// Returns the next time at which an attach stops waiting for its addresses.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.0.values().filter_map(|attach| attach.deadline).min()
    }

    pub(super) fn has(&self, container: &ContainerId) -> bool {
        self.0.values().any(|attach| attach.container == *container)
    }

    /// Returns the ticket of the current step of each matching attach that is not abandoned.
    fn waiting_steps(&self, matches: impl Fn(&PendingAttach) -> bool) -> Vec<Ticket> {
        let open = self.0.iter().filter(|(_, attach)| !attach.is_abandoned && matches(attach));
        open.map(|(step, _)| *step).collect()
    }
}

impl EndpointCommands<'_> {
    /// Creates a container's record, or adds to it. The reply carries an [`AttachResult`]; after a failure the
    /// record is as it was.
    pub fn attach(&mut self, container: ContainerId, request: Attach) -> Outcome<()> {
        check_labels(&request.labels)?;
        CniSettings::new(request.ports.clone(), &request.ignored_keys).check().map_err(Failure::bad)?;
        if let Names::Chosen(name) = &request.names {
            self.config.parse_name(name).map_err(|failure| name_failure(name, failure))?;
        }

        let ticket = self.outbox.ticket();
        let steps = self.plan(&container, &request);
        let held = self.held_addresses(&container);
        let now = self.now;
        let record = self.edit(&container);
        if !request.is_made {
            // An earlier attach stays as it is for now, since its caller may be creating the interface.
            let earlier = record.reservation.take().map(|reservation| reservation.superseded(now));
            record.reservation = Some(Reservation {
                ticket,
                addresses: held.clone(),
                names: record.names.clone(),
                suspended_names: record.suspended_names.clone(),
                labels: None,
                joined: if steps.contains(&Step::Join) { Some(request.network.clone()) } else { None },
                port: None,
                answered: None,
                earlier,
            });
        }

        let deadline = request.timeout_ms.and_then(|ms| self.now.checked_add(Duration::from_millis(ms)));
        let registered = AttachResult::default();
        self.advance(PendingAttach {
            ticket,
            container,
            request,
            held,
            steps,
            deadline,
            is_abandoned: false,
            registered,
        });
        Ok(ticket.with(()))
    }

    fn plan(&self, container: &ContainerId, request: &Attach) -> VecDeque<Step> {
        let mut steps = VecDeque::new();
        let gets_first_address = !request.addresses.is_empty() && self.held_addresses(container).is_empty();
        if needs_writable_disk(request) && !gets_first_address {
            steps.push_back(Step::ProbeDisk);
        }
        let network = &request.network;
        let is_joined = self.networks.bridge(network).is_some()
            && (*network == NetworkKey::Default || self.networks_of(container).contains(network));
        if !is_joined && !request.addresses.is_empty() {
            steps.push_back(Step::Join);
        }
        for wanted in request.addresses.iter().copied() {
            let defaults = self.config.ipam.default_subnets.iter().map(convert::api_cidr);
            let specs = wanted.resolve(defaults, request.without_ipv6);
            steps.extend(specs.into_iter().map(|spec| Step::Obtain { wanted, spec }));
        }
        steps.push_back(Step::Register);
        steps
    }

    /// Starts the next step of an attach, or replies to the caller if there is none.
    fn advance(&mut self, mut attach: PendingAttach) {
        let container = attach.container.clone();
        let Some(step) = attach.steps.front().copied() else {
            self.finish(attach);
            return;
        };
        let started = match step {
            Step::ProbeDisk => {
                self.outbox.disk.touch();
                Ok(self.outbox.reply(self.kernel, Save::Reservation, Enforce::No).with(()))
            }
            Step::Join => self.join_network(&attach.request.network, &container, &JoinNetwork::default()),
            Step::Obtain { spec: AddressSpec::Exact(cidr), .. }
                if attach.request.is_made && self.held_addresses(&container).contains(&cidr.addr()) =>
            {
                let ticket = self.outbox.ticket();
                self.outbox.hold(ticket, ReplyData::Address(cidr), Save::No, Enforce::No);
                Ok(ticket.with(()))
            }
            Step::Obtain { wanted, spec } => {
                let requested = match spec {
                    AddressSpec::Exact(cidr) => self.claim(&container, cidr),
                    AddressSpec::Subnet(subnet) => self.allocate(&container, Some(subnet)),
                    AddressSpec::DefaultSubnet => self.allocate(&container, None),
                };
                requested.map_err(|failure| failure.during(wanted))
            }
            Step::Register => self.register(&mut attach),
            Step::Close => Ok(self.outbox.reply(self.kernel, Save::No, Enforce::Policies).with(())),
        };
        match started {
            Ok(pending) => {
                self.attaches.0.insert(pending.ticket, attach);
            }
            Err(failure) => self.fail(&attach, failure),
        }
    }

    /// Handles the reply to a step of an attach, and goes on to the next step or fails.
    pub(crate) fn handle_step(&mut self, step: Ticket, result: Result<ReplyData, Failure>) {
        let Some(mut attach) = self.attaches.0.remove(&step) else {
            return;
        };
        if attach.is_abandoned {
            self.roll_back(&attach);
            return;
        }
        match (attach.steps.pop_front(), result) {
            (Some(Step::Obtain { wanted, .. }), Err(failure)) => self.fail(&attach, failure.during(wanted)),
            (Some(Step::ProbeDisk | Step::Register | Step::Close), Err(failure)) => {
                let step = "cannot attach a container until its labels are stored and any policies apply";
                self.fail(&attach, failure.during(step));
            }
            (Some(Step::Join) | None, Err(failure)) => self.fail(&attach, failure),
            (Some(Step::Register), Ok(_)) if self.is_quarantined(&attach.container) => {
                attach.steps.push_back(Step::Close);
                self.advance(attach);
            }
            (_, Ok(answer)) => {
                if let ReplyData::Address(cidr) = answer
                    && !attach.registered.addresses.contains(&cidr)
                {
                    attach.registered.addresses.push(cidr);
                    attach.registered.is_changed |= !attach.held.contains(&cidr.addr());
                }
                self.advance(attach);
            }
        }
    }

    fn is_quarantined(&self, container: &ContainerId) -> bool {
        let ports = &self.kernel.desired.policies.host.quarantined;
        self.endpoints.interfaces_of(container.as_str()).any(|interface| ports.contains(&interface.port))
    }

    /// Enters interface, labels and names in the record in one round, so that no rule is ever derived from a part of them.
    fn register(&mut self, attach: &mut PendingAttach) -> Outcome<()> {
        attach.deadline = None;
        let container = attach.container.clone();
        let labels_before = self.endpoints.labels(container.as_str());
        let is_plugged = self.register_interface(attach)?;

        let request = &attach.request;
        let cni = if request.labels.engine.is_some() {
            Some(CniSettings::new(request.ports.clone(), &request.ignored_keys))
        } else {
            None
        };
        attach.registered.former_labels = self.relabel(&container, request.labels.clone(), cni).operator;
        if request.labels.operator.is_some()
            && let Some(reservation) = self.reservation(attach)
        {
            reservation.labels = Some(attach.registered.former_labels.clone());
        }

        self.register_names(attach)?;
        if let Some(warning) = self.outside_scope(attach) {
            attach.registered.notes.push(warning.to_string());
        }
        if let Some(attachment) = attach.request.at_restart.clone() {
            self.record_attachment(&container, attachment);
        }

        let has_new_labels = labels_before != self.endpoints.labels(container.as_str());
        attach.registered.is_changed |= has_new_labels;
        let is_new = is_plugged || has_new_labels && attach.request.interface.is_some();
        let save = if is_new || !attach.request.is_made { Save::Reservation } else { Save::No };
        let enforce = if is_new { self.enforcement(&container) } else { Enforce::No };
        Ok(self.outbox.reply(self.kernel, save, enforce).with(()))
    }

    /// Returns the warning for a container that is outside this host's scope. The container is attached all the same,
    /// since an admin may be about to widen the scope.
    fn outside_scope(&self, attach: &PendingAttach) -> Option<Problem> {
        let namespace = self.endpoints.foreign_namespace(attach.container.as_str())?;
        let address = attach.registered.addresses.first()?.addr().to_string();
        Some(outside_scope(&address, self.mesh.nickname(self.mesh.name()), &namespace, self.endpoints.scope.as_ref()?))
    }

    /// Registers the interface of an attach, unless there is none or it is known already. Returns whether it did.
    fn register_interface(&mut self, attach: &mut PendingAttach) -> Result<bool, Failure> {
        let PendingAttach { container, request, registered, .. } = &*attach;
        let Some(wanted) = &request.interface else {
            return Ok(false);
        };
        let binding = wanted.binding(container, &request.network, &registered.addresses).map_err(Failure::bad)?;
        interface::check(&binding, self.networks.numbers())?;
        if request.is_made && self.endpoints.interfaces_of(container.as_str()).any(|known| known.matches(&binding)) {
            return Ok(false);
        }

        let is_first = self.endpoints.interfaces_of(container.as_str()).all(|known| known.network != request.network);
        if matches!(request.names, Names::Chosen(_)) {
            self.edit(container).suspended_names.clear();
        }
        let plugged = self.plug(binding);
        let port = self
            .endpoints
            .interfaces_of(container.as_str())
            .find(|known| known.mac == wanted.mac)
            .map(|known| known.port.clone());
        attach.registered.is_changed |= is_first;
        if let Some(reservation) = self.reservation(attach) {
            reservation.port = port;
        }
        if let Err(Failure { error, hint, .. }) = plugged {
            let hint = hint.map(|hint| format!(" ({hint})")).unwrap_or_default();
            attach
                .registered
                .notes
                .push(format!("other hosts do not know its MAC until it sends something: {error}{hint}"));
        }
        Ok(true)
    }

    fn register_names(&mut self, attach: &mut PendingAttach) -> Result<(), Failure> {
        let PendingAttach { container, request, registered, .. } = attach;
        let names = match &request.names {
            Names::Unchanged => Vec::new(),
            Names::Chosen(name) => vec![name.clone()],
            Names::OfEngine(names) if names.is_empty() => {
                let current = self.edit(container).names.iter().map(|name| name.name.clone());
                current.collect::<BTreeSet<_>>().into_iter().collect()
            }
            Names::OfEngine(names) => names.clone(),
        };
        for name in names {
            let added = registered.addresses.iter().try_for_each(|cidr| {
                self.register_name(container, &name, cidr.addr()).map(|is_new| registered.is_changed |= is_new)
            });
            match added {
                Ok(()) => registered.names.push(name),
                Err(failure) if matches!(request.names, Names::Chosen(_)) => return Err(name_failure(&name, failure)),
                Err(failure) => registered.notes.push(format!("a name was not registered: {}", failure.error)),
            }
        }
        Ok(())
    }

    /// Returns the reservation of an attach, unless a later attach of the same container has replaced it.
    fn reservation(&mut self, attach: &PendingAttach) -> Option<&mut Reservation> {
        let reservation = self.endpoints.reservation(&attach.container)?;
        reservation.as_mut().filter(|reservation| reservation.ticket == attach.ticket)
    }

    fn finish(&mut self, attach: PendingAttach) {
        let now = self.now;
        match self.reservation(&attach).filter(|reservation| reservation.port.is_some()) {
            Some(reservation) => reservation.answered = Some(now),
            // No interface is left to wait for, and no other attach may undo what this reply reports.
            None => {
                self.endpoints.take_reservation(&attach.container);
            }
        }
        self.effects.push_back(Effect::Reply(attach.ticket, Ok(ReplyData::Attached(attach.registered))));
    }

    fn fail(&mut self, attach: &PendingAttach, failure: Failure) {
        self.roll_back(attach);
        self.effects.push_back(Effect::Reply(attach.ticket, Err(failure)));
    }

    fn roll_back(&mut self, attach: &PendingAttach) {
        if self.reservation(attach).is_some() {
            self.undo(&attach.container);
        }
    }

    /// Restores a record to its state before its last attach, unless that attach's interface is known to exist.
    pub(super) fn undo(&mut self, container: &ContainerId) {
        let Some(before) = self.endpoints.take_reservation(container) else {
            return;
        };
        if !self.config.is_rule_enabled(Rule::Undo) {
            return;
        }

        // An interface that is there must stay registered, or it would escape its policies.
        if let Some(port) = before.port.filter(|port| !self.endpoints.may_have_port(port)) {
            self.endpoints.remove_interfaces(self.mesh, self.now, |interface| {
                interface.container == *container && interface.port == port
            });
        }
        let record = self.edit(container);
        record.reservation = before.earlier.map(|earlier| *earlier);
        record.suspended_names = before.suspended_names;
        if let Some(labels) = before.labels {
            record.labels.operator = labels;
        }
        for name in record.names.clone().iter().filter(|name| !before.names.contains(name)) {
            self.withdraw_name(name);
        }
        if let Some(network) = before.joined {
            self.leave(&network, container);
        }
        self.drop_addresses_but(container, &before.addresses);
        if self.endpoints.interfaces_of(container.as_str()).next().is_none() {
            self.forget_if_bare(container);
        }
    }

    /// Resolves the reservations that are older than [`INTERFACE_CREATION_TIMEOUT`]: an attach whose interface exists
    /// is kept, and any other is undone.
    pub(super) fn expire_reservations(&mut self) {
        let due = self.endpoints.ids(|record| {
            let answered = record.reservation.as_ref().and_then(|reservation| reservation.answered);
            answered.is_some_and(|answered| answered + INTERFACE_CREATION_TIMEOUT <= self.now)
        });
        for container in due {
            let port =
                self.endpoints.reservation(&container).and_then(|reservation| reservation.as_ref()?.port.clone());
            if port.is_some_and(|port| self.endpoints.may_have_port(&port)) {
                self.endpoints.take_reservation(&container);
            } else {
                self.undo(&container);
            }
        }
    }

    /// Refuses the attaches whose addresses have not come in time.
    pub(crate) fn expire_attaches(&mut self) {
        for step in self.attaches.waiting_steps(|attach| attach.deadline.is_some_and(|deadline| deadline <= self.now)) {
            let failure = self.silent_owner(step).unwrap_or_else(|| {
                Failure::timed_out("no address came in time").hint("`weft network ranges` on this host says why")
            });
            self.abort(step, Some(failure));
        }
    }

    /// Returns the failure of a step that waits for a fixed address in the share of another host.
    fn silent_owner(&self, step: Ticket) -> Option<Failure> {
        let addr = self.allocations.get(&step)?.as_ref()?.claimed?.addr();
        let owner = self.mesh.allocator_of(addr).filter(|owner| *owner != self.mesh.name())?;
        let host = self.mesh.display_names([owner].into_iter()).concat();
        let error = format!("{addr} is in the share of the host {host}, which has not handed it over");
        let hint = format!("bring that host back, or run `weft host remove {host}` if it is gone for good");
        Some(Failure::timed_out(error).hint(hint))
    }

    /// Cancels a command whose caller has gone away.
    pub(crate) fn cancel(&mut self, ticket: Ticket) {
        self.outbox.cancel(ticket);
        self.cancel_allocation(ticket);
        for step in self.attaches.waiting_steps(|attach| attach.ticket == ticket) {
            self.abort(step, None);
        }
    }

    /// Refuses the attaches of a container that is losing addresses, since they may have counted on those.
    pub(super) fn abort_attaches(&mut self, container: &ContainerId) {
        for step in self.attaches.waiting_steps(|attach| attach.container == *container) {
            self.abort(step, Some(Failure::unavailable("the container was detached meanwhile")));
        }
    }

    fn abort(&mut self, step: Ticket, failure: Option<Failure>) {
        let Some(attach) = self.attaches.0.get_mut(&step).filter(|attach| !attach.is_abandoned) else {
            return;
        };
        attach.is_abandoned = true;
        attach.deadline = None;
        if let Some(failure) = failure {
            self.effects.push_back(Effect::Reply(attach.ticket, Err(failure)));
        }
        // A step that cannot be cancelled finishes by itself, and the attach is undone then.
        if self.cancel_allocation(step) || self.outbox.discard(step) {
            self.handle_step(step, Ok(ReplyData::Done));
        }
    }

    /// Withdraws a command that waits for the allocator; returns whether there was one.
    fn cancel_allocation(&mut self, ticket: Ticket) -> bool {
        let is_waiting = self.allocations.remove(&ticket).is_some();
        if is_waiting {
            self.mesh.ipam.cancel(RequestId(ticket.0));
        }
        is_waiting
    }
}

fn needs_writable_disk(request: &Attach) -> bool {
    request.labels.operator.is_some() && !request.is_made
}

fn name_failure(name: &str, failure: Failure) -> Failure {
    failure.during(format_args!("the name {name} is not registered"))
}
