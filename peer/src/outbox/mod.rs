//! Holds replies and address messages back until the changes that they reveal are on the disk.
//!
//! ```text
//!   change 7 ──▶ Effect::Save ──▶ Input::Saved ──▶ Effect::Reply, Effect::Release of all that reveals changes up to 7
//! ```
//!
//! The peer changes its state in memory and goes on; [`Disk`] numbers the changes and has them written. A reply may also
//! wait until the kernel has the rules that its command asked for.

mod disk;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use weft_api::ContainerId;
use weft_rules::{Part, Subject};
use weft_wire::PeerName;

pub(crate) use self::disk::Disk;
use crate::kernel::Kernel;
use crate::{AddressMessage, Failure, Now, ReplyData, Ticket};

/// The time that a reply waits while writes fail. Callers give up after ten seconds.
const REPLY_DISK_TIMEOUT: Duration = Duration::from_secs(4);
/// The time that a reply waits for the kernel. Callers give up after ten seconds.
const REPLY_KERNEL_TIMEOUT: Duration = Duration::from_secs(8);
/// The maximum total size of held messages. Further ones are dropped, as on a connection, and requested again.
const MAX_HELD_MESSAGE_BYTES: usize = 16 << 20;

/// The replies and address messages that are held back, and the disk that they wait for.
#[derive(Debug)]
pub(crate) struct Outbox {
    pub(crate) disk: Disk,
    /// The held messages in order, each with the number of the last change that it may reveal.
    messages: VecDeque<(u64, AddressMessage)>,
    /// The total size of the held messages.
    bytes: usize,
    replies: Vec<Reply>,
    tickets: u64,
}

/// The condition on the disk that a reply waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Save {
    /// The reply does not wait for the disk.
    No,
    /// The change must be written; the command fails if that cannot be done.
    Required,
    /// The change frees something, so the command succeeds even if the write fails.
    Attempted,
    /// The container's new address must be written. The reply waits as long as its caller does, as when no address is
    /// free.
    Address(ContainerId),
    /// The state must be written, and a failure leaves nothing behind: the address of an object that is yet to be
    /// created is freed again, and one that a container had already stays.
    Reservation,
}

/// The part of the desired state that the kernel must have applied before a reply is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Enforce {
    /// The reply does not wait for the kernel.
    No,
    /// The policies, for a local container.
    Policies,
    /// The policies, after a change that all other hosts get as well.
    SharedPolicies,
    /// The gate and the routes of a container that may use a gateway. The command succeeds whatever becomes of them.
    Gateways,
    /// The host's addresses and their rules. An address that is not saved or that the kernel refuses is taken back.
    Exposure,
    /// The removal of the links of a network that was left. The command succeeds whatever becomes of that.
    Removal,
}

#[derive(Debug)]
struct Reply {
    ticket: Ticket,
    answer: ReplyData,
    save: Save,
    enforce: Enforce,
    /// The change and versions to wait for; `None` until the end of the command's round, when its changes are known.
    condition: Option<ReplyCondition>,
}

/// The change that must be saved, and the versions that the kernel must have applied, before a reply is sent.
#[derive(Debug)]
struct ReplyCondition {
    change: u64,
    versions: Vec<(Part, u64)>,
    since: Instant,
}

impl Outbox {
    pub(crate) fn new(disk: Disk) -> Self {
        Self { disk, messages: VecDeque::new(), bytes: 0, replies: Vec::new(), tickets: 0 }
    }

    /// Returns a ticket for a new command.
    pub(crate) fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    /// Holds a reply until all that has changed by the end of this round is saved and enforced.
    pub(crate) fn hold(&mut self, ticket: Ticket, answer: ReplyData, save: Save, enforce: Enforce) {
        self.replies.push(Reply { ticket, answer, save, enforce, condition: None });
    }

    /// Holds the reply of a new command whose reply has no data; returns its ticket.
    pub(crate) fn reply(&mut self, kernel: &mut Kernel, save: Save, enforce: Enforce) -> Ticket {
        // Rules that have failed are tried again at once.
        match enforce {
            Enforce::Policies | Enforce::SharedPolicies if !kernel.errors(Part::Policies).is_empty() => {
                kernel.desired.policies.touch()
            }
            Enforce::Exposure if !kernel.errors(Part::Filter).is_empty() => kernel.desired.filter.touch(),
            Enforce::No
            | Enforce::Policies
            | Enforce::SharedPolicies
            | Enforce::Gateways
            | Enforce::Exposure
            | Enforce::Removal => {}
        }
        let ticket = self.ticket();
        self.hold(ticket, ReplyData::Done, save, enforce);
        ticket
    }

    /// Holds an allocator's message until the pools are on the disk as they are now.
    pub(crate) fn hold_message(&mut self, message: AddressMessage) {
        if self.bytes + message.bytes.len() <= MAX_HELD_MESSAGE_BYTES {
            self.bytes += message.bytes.len();
            self.messages.push_back((self.disk.last_pool_change(), message));
        }
    }

    /// Returns the next held message, if the change that it reveals is saved.
    pub(crate) fn poll_message(&mut self) -> Option<AddressMessage> {
        let (change, _) = self.messages.front()?;
        if !self.disk.has_saved(*change) {
            return None;
        }
        let (_, message) = self.messages.pop_front()?;
        self.bytes -= message.bytes.len();
        Some(message)
    }

    /// Drops the messages for some peers.
    pub(crate) fn drop_messages(&mut self, is_dropped: impl Fn(PeerName) -> bool) {
        self.messages.retain(|(_, message)| !is_dropped(message.to));
        self.bytes = self.messages.iter().map(|(_, message)| message.bytes.len()).sum();
    }

    /// Drops the reply to a caller that has gone away, if the reply has no timeout.
    pub(crate) fn cancel(&mut self, ticket: Ticket) {
        self.replies.retain(|reply| reply.ticket != ticket || !matches!(reply.save, Save::Address(_)));
    }

    /// Drops a reply, whatever it waits for; returns whether there was one.
    pub(crate) fn discard(&mut self, ticket: Ticket) -> bool {
        let Some(position) = self.replies.iter().position(|reply| reply.ticket == ticket) else {
            return false;
        };
        self.replies.remove(position);
        true
    }

    /// Ends a round; returns the replies that are due.
    pub(crate) fn poll_replies(&mut self, kernel: &Kernel, now: Now) -> Vec<(Ticket, Result<ReplyData, Failure>)> {
        let mut due = Vec::new();
        for mut reply in std::mem::take(&mut self.replies) {
            match reply.outcome(&self.disk, kernel, now) {
                Some(outcome) => due.push((reply.ticket, outcome.map(|()| reply.answer))),
                None => self.replies.push(reply),
            }
        }
        due
    }

    /// Returns the next time at which a reply or a write times out, or a write is retried.
    pub(crate) fn poll_timeout(&self, now: Now) -> Option<Instant> {
        let since = self.replies.iter().filter_map(|reply| Some(reply.condition.as_ref()?.since));
        let timeouts = since.flat_map(|since| [since + REPLY_DISK_TIMEOUT, since + REPLY_KERNEL_TIMEOUT]);
        timeouts.filter(|at| *at > now.instant).chain(self.disk.poll_timeout()).min()
    }

    /// Returns the containers whose addresses are waiting for the disk.
    pub(crate) fn waiting_containers(&self) -> impl Iterator<Item = &ContainerId> {
        self.replies.iter().filter_map(|reply| match &reply.save {
            Save::Address(container) => Some(container),
            Save::No | Save::Required | Save::Attempted | Save::Reservation => None,
        })
    }
}

impl Reply {
    /// Returns the command's result; `None` while its reply must still wait.
    fn outcome(&mut self, disk: &Disk, kernel: &Kernel, now: Now) -> Option<Result<(), Failure>> {
        let condition = self.condition.get_or_insert_with(|| ReplyCondition {
            change: disk.last_change(),
            versions: self.enforce.parts().iter().map(|part| (*part, kernel.desired.version(*part))).collect(),
            since: now.instant,
        });
        let waited = now.since(condition.since);

        let disk_result = match (&self.save, disk.failure()) {
            _ if disk.has_saved(condition.change) => Ok(()),
            (Save::No, _) | (Save::Attempted, Some(_)) => Ok(()),
            (Save::Required | Save::Reservation, Some(why)) if waited >= REPLY_DISK_TIMEOUT => {
                let is_undone = self.enforce == Enforce::Exposure || self.save == Save::Reservation;
                let outcome = if is_undone {
                    "nothing was changed"
                } else {
                    "the change is in force, but is not saved on this host"
                };
                Err(disk::refusal(why, outcome))
            }
            _ => return None,
        };

        let versions = &condition.versions;
        let is_applied = versions.iter().all(|(part, version)| kernel.has_applied(*part, *version));
        let kernel_error = if is_applied {
            let subject = self.enforce.subject();
            versions.iter().find_map(|(part, _)| kernel.error(*part, &subject)).map(str::to_owned)
        } else if waited >= REPLY_KERNEL_TIMEOUT {
            let seconds = REPLY_KERNEL_TIMEOUT.as_secs();
            Some(format!("the host's packet filter has taken more than {seconds} s to change"))
        } else {
            return None;
        };

        match kernel_error {
            Some(why) if !is_applied && self.enforce == Enforce::SharedPolicies => Some(Err(Failure::unavailable(
                format!("the change is stored and passed on, but not yet in force: {why}"),
            ))),
            Some(why) if !matches!(self.enforce, Enforce::Gateways | Enforce::Removal) => {
                Some(Err(self.enforce.failure(&why)))
            }
            Some(_) | None => Some(disk_result),
        }
    }
}

impl Enforce {
    fn parts(self) -> &'static [Part] {
        match self {
            Self::No => &[],
            Self::Policies | Self::SharedPolicies => &[Part::Policies],
            Self::Gateways => &[Part::Policies, Part::Containers],
            Self::Removal => &[Part::Links],
            Self::Exposure => &[Part::Links, Part::Filter],
        }
    }

    fn subject(self) -> Subject {
        match self {
            Self::No | Self::Policies | Self::SharedPolicies | Self::Gateways | Self::Removal => Subject::Host,
            Self::Exposure => Subject::Exposed,
        }
    }

    fn failure(self, why: &str) -> Failure {
        match self {
            Self::No | Self::Gateways | Self::Exposure | Self::Removal => Failure::unavailable(why),
            Self::Policies => Failure::unavailable(format!("this host cannot enforce policies: {why}")),
            Self::SharedPolicies => Failure::unavailable(format!(
                "the change is stored and passed on, but this host cannot enforce policies: {why}; `weft check` tells whether the other hosts can"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_rules::{Applied, ReconcileFault};

    use super::*;

    const PEER: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);

    fn outbox(now: Now) -> Outbox {
        Outbox::new(Disk::new(&crate::state::State::default(), None, true, now))
    }

    fn message(byte: u8) -> AddressMessage {
        AddressMessage { to: PEER, bytes: vec![byte] }
    }

    /// Changes a pool, and starts a write if none is under way.
    fn change(outbox: &mut Outbox, now: Now) {
        outbox.disk.set_pool("10.32.0.0/24".parse().unwrap(), None);
        outbox.disk.poll_write(now);
    }

    fn hold(outbox: &mut Outbox, save: Save, enforce: Enforce) -> Ticket {
        let ticket = outbox.ticket();
        outbox.hold(ticket, ReplyData::Done, save, enforce);
        ticket
    }

    /// Returns the replies that are due, each with whether it is a success.
    fn replies(outbox: &mut Outbox, kernel: &Kernel, now: Now) -> Vec<(Ticket, bool)> {
        outbox.poll_replies(kernel, now).into_iter().map(|(ticket, result)| (ticket, result.is_ok())).collect()
    }

    #[test]
    fn messages_and_replies_leave_once_their_own_change_is_saved() {
        let now = Now::for_test();
        let kernel = Kernel::default();
        let mut outbox = outbox(now);
        change(&mut outbox, now);
        outbox.hold_message(message(1));
        change(&mut outbox, now);
        outbox.hold_message(message(2));
        let ticket = hold(&mut outbox, Save::Required, Enforce::No);
        assert_eq!(outbox.poll_message(), None);

        outbox.disk.handle_saved(Ok(()), now);
        assert_eq!(outbox.poll_message(), Some(message(1)));
        assert_eq!(outbox.poll_message(), None);
        assert_eq!(replies(&mut outbox, &kernel, now), []);

        assert!(outbox.disk.poll_write(now).is_some());
        outbox.disk.handle_saved(Ok(()), now);
        assert_eq!(replies(&mut outbox, &kernel, now), [(ticket, true)]);
        outbox.drop_messages(|peer| peer == PEER);
        assert_eq!(outbox.poll_message(), None);
    }

    #[test]
    fn only_an_address_reply_waits_indefinitely_for_a_failing_disk() {
        let now = Now::for_test();
        let kernel = Kernel::default();
        let mut outbox = outbox(now);
        let container = ContainerId::new("c1").unwrap();
        change(&mut outbox, now);
        hold(&mut outbox, Save::Address(container.clone()), Enforce::No);
        let release = hold(&mut outbox, Save::Attempted, Enforce::No);
        let name = hold(&mut outbox, Save::Required, Enforce::No);
        assert_eq!(replies(&mut outbox, &kernel, now), []);
        outbox.disk.handle_saved(Err("full".to_owned()), now);
        assert_eq!(replies(&mut outbox, &kernel, now), [(release, true)]);
        assert_eq!(replies(&mut outbox, &kernel, now + REPLY_DISK_TIMEOUT), [(name, false)]);
        assert!(outbox.waiting_containers().eq([&container]));
    }

    #[test]
    fn a_reply_waits_for_the_kernel_and_fails_if_its_rules_are_refused() {
        let now = Now::for_test();
        let mut kernel = Kernel::default();
        let mut outbox = outbox(now);
        kernel.desired.policies.set(Default::default());
        let refused = vec![ReconcileFault { subject: Subject::Host, message: "no module".to_owned() }];
        for faults in [Vec::new(), refused] {
            kernel.desired.policies.touch();
            let ticket = hold(&mut outbox, Save::No, Enforce::Policies);
            assert_eq!(replies(&mut outbox, &kernel, now), []);
            let part = Part::Policies;
            let is_ok = faults.is_empty();
            let version = kernel.desired.version(part);
            kernel.handle_applied(Applied { part, version, faults });
            assert_eq!(replies(&mut outbox, &kernel, now), [(ticket, is_ok)]);
        }
    }
}
