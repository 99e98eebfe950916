//! The rule "on disk before anyone hears of it": replies and address messages wait here for what they rest on.
//!
//! ```text
//!   change 7 ──▶ Effect::Save ──▶ Input::Saved ──▶ Effect::Reply, Effect::Release of all that rests on changes up to 7
//! ```
//!
//! The peer changes its state in memory and goes on; [`Disk`] numbers the changes and has them written. A reply may also
//! wait until the kernel has the rules that its command asked for.

mod disk;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use weft_api::ContainerId;
use weft_desired::{Part, Subject};
use weft_wire::PeerName;

pub(crate) use self::disk::Disk;
use crate::kernel::Kernel;
use crate::{AddressMessage, Answer, Failure, Now, Ticket};

/// How long a reply waits while writes fail; callers give up after ten seconds.
const DISK_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a reply waits for the kernel.
const KERNEL_TIMEOUT: Duration = Duration::from_secs(8);
/// Bytes of messages that may wait; the excess is dropped, as on a connection, and requested again.
const MAX_BYTES: usize = 16 << 20;

/// All that waits, and the disk that it waits for.
#[derive(Debug)]
pub(crate) struct Outbox {
    pub(crate) disk: Disk,
    /// In order, each with the last change that it may reveal.
    messages: VecDeque<(u64, AddressMessage)>,
    bytes: usize,
    replies: Vec<Reply>,
    tickets: u64,
}

/// What a reply needs of the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Save {
    /// Nothing.
    No,
    /// The change must be written; the command fails if that cannot be done.
    Required,
    /// The change frees something, so the command succeeds even if the write fails.
    Attempted,
    /// The container's new address must be written. It waits as long as its caller does, as when no address is free.
    Address(ContainerId),
    /// The state must be written, and a failure leaves nothing behind: the address of an object that is yet to be made is
    /// freed again, and one that a container had already stays.
    Reservation,
}

/// What a reply needs of the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Enforce {
    /// Nothing.
    No,
    /// The policies, for a local container.
    Policies,
    /// The policies, after a change that all other hosts get as well.
    SharedPolicies,
    /// The host's addresses and their rules. An address that is not saved or that the kernel refuses is taken back.
    Exposure,
    /// The removal of the links of a network that was left. The command succeeds whatever becomes of that.
    Removal,
}

#[derive(Debug)]
struct Reply {
    ticket: Ticket,
    answer: Answer,
    save: Save,
    enforce: Enforce,
    /// `None` until the round in which the command ran is over, and it is known what it has changed.
    awaited: Option<Awaited>,
}

#[derive(Debug)]
struct Awaited {
    change: u64,
    versions: Vec<(Part, u64)>,
    since: Instant,
}

impl Outbox {
    pub(crate) fn new(disk: Disk) -> Self {
        Self { disk, messages: VecDeque::new(), bytes: 0, replies: Vec::new(), tickets: 0 }
    }

    /// A ticket for a new command.
    pub(crate) fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    /// Holds a reply until all that has changed by the end of this round is saved and enforced.
    pub(crate) fn hold(&mut self, ticket: Ticket, answer: Answer, save: Save, enforce: Enforce) {
        self.replies.push(Reply { ticket, answer, save, enforce, awaited: None });
    }

    /// Holds the reply of a new command that has nothing to tell; returns its ticket.
    pub(crate) fn reply(&mut self, kernel: &mut Kernel, save: Save, enforce: Enforce) -> Ticket {
        // Rules that have failed are tried again at once.
        let has_failed = |part| !kernel.troubles(part).is_empty();
        match enforce {
            Enforce::Policies | Enforce::SharedPolicies if has_failed(Part::Policies) => {
                kernel.desired.policies.touch()
            }
            Enforce::Exposure if has_failed(Part::Filter) => kernel.desired.filter.touch(),
            Enforce::No | Enforce::Policies | Enforce::SharedPolicies | Enforce::Exposure | Enforce::Removal => {}
        }
        let ticket = self.ticket();
        self.hold(ticket, Answer::Done, save, enforce);
        ticket
    }

    /// Holds an allocator's message until the pools are on the disk as they are now.
    pub(crate) fn hold_message(&mut self, message: AddressMessage) {
        if self.bytes + message.bytes.len() <= MAX_BYTES {
            self.bytes += message.bytes.len();
            self.messages.push_back((self.disk.last_pool_change(), message));
        }
    }

    /// The next message that may leave.
    pub(crate) fn poll_message(&mut self) -> Option<AddressMessage> {
        self.messages.front().filter(|(change, _)| self.disk.has_saved(*change))?;
        let (_, message) = self.messages.pop_front()?;
        self.bytes -= message.bytes.len();
        Some(message)
    }

    /// Drops the messages for some peers.
    pub(crate) fn drop_messages(&mut self, is_dropped: impl Fn(PeerName) -> bool) {
        self.messages.retain(|(_, message)| !is_dropped(message.to));
        self.bytes = self.messages.iter().map(|(_, message)| message.bytes.len()).sum();
    }

    /// Drops the reply to a caller that has gone away, if it may wait without end.
    pub(crate) fn cancel(&mut self, ticket: Ticket) {
        self.replies.retain(|reply| reply.ticket != ticket || !matches!(reply.save, Save::Address(_)));
    }

    /// Drops a reply, whatever it waits for; returns whether there was one.
    pub(crate) fn discard(&mut self, ticket: Ticket) -> bool {
        let position = self.replies.iter().position(|reply| reply.ticket == ticket);
        position.map(|position| self.replies.remove(position)).is_some()
    }

    /// Ends a round; returns the replies that are due.
    pub(crate) fn poll_replies(&mut self, kernel: &Kernel, now: Now) -> Vec<(Ticket, Result<Answer, Failure>)> {
        let mut due = Vec::new();
        for mut reply in std::mem::take(&mut self.replies) {
            match reply.outcome(&self.disk, kernel, now) {
                Some(outcome) => due.push((reply.ticket, outcome.map(|()| reply.answer))),
                None => self.replies.push(reply),
            }
        }
        due
    }

    /// When something times out next.
    pub(crate) fn poll_timeout(&self, now: Now) -> Option<Instant> {
        let since = self.replies.iter().filter_map(|reply| Some(reply.awaited.as_ref()?.since));
        let timeouts = since.flat_map(|since| [since + DISK_TIMEOUT, since + KERNEL_TIMEOUT]);
        timeouts.filter(|at| *at > now.instant).chain(self.disk.poll_timeout()).min()
    }

    /// The containers whose addresses are waiting for the disk.
    pub(crate) fn waiting_containers(&self) -> impl Iterator<Item = &ContainerId> {
        self.replies.iter().filter_map(|reply| match &reply.save {
            Save::Address(container) => Some(container),
            Save::No | Save::Required | Save::Attempted | Save::Reservation => None,
        })
    }
}

impl Reply {
    /// How the command has ended; `None` while it waits.
    fn outcome(&mut self, disk: &Disk, kernel: &Kernel, now: Now) -> Option<Result<(), Failure>> {
        let version = |part: &Part| (*part, kernel.desired.version(*part));
        let awaited = self.awaited.get_or_insert_with(|| Awaited {
            change: disk.last_change(),
            versions: self.enforce.parts().iter().map(version).collect(),
            since: now.instant,
        });
        let waited = now.since(awaited.since);
        let saved = match (&self.save, disk.failure()) {
            _ if disk.has_saved(awaited.change) => Ok(()),
            (Save::No, _) | (Save::Attempted, Some(_)) => Ok(()),
            (Save::Required | Save::Reservation, Some(why)) if waited >= DISK_TIMEOUT => {
                let is_undone = self.enforce == Enforce::Exposure || self.save == Save::Reservation;
                Err(disk::refusal(
                    why,
                    if is_undone {
                        "nothing was changed"
                    } else {
                        "the change is in force, but is not saved on this host"
                    },
                ))
            }
            _ => return None,
        };
        let versions = &awaited.versions;
        let trouble = if versions.iter().all(|(part, version)| kernel.has_applied(*part, *version)) {
            let subject = self.enforce.subject();
            versions.iter().find_map(|(part, _)| kernel.trouble(*part, &subject)).map(str::to_owned)
        } else if waited >= KERNEL_TIMEOUT {
            let seconds = KERNEL_TIMEOUT.as_secs();
            Some(format!("the host's packet filter has taken more than {seconds} s to change"))
        } else {
            return None;
        };
        let trouble = trouble.filter(|_| self.enforce != Enforce::Removal);
        Some(trouble.map_or(saved, |why| Err(self.enforce.failure(&why))))
    }
}

impl Enforce {
    fn parts(self) -> &'static [Part] {
        match self {
            Self::No => &[],
            Self::Policies | Self::SharedPolicies => &[Part::Policies],
            Self::Removal => &[Part::Links],
            Self::Exposure => &[Part::Links, Part::Filter],
        }
    }

    fn subject(self) -> Subject {
        match self {
            Self::No | Self::Policies | Self::SharedPolicies | Self::Removal => Subject::Host,
            Self::Exposure => Subject::Exposed,
        }
    }

    fn failure(self, why: &str) -> Failure {
        match self {
            Self::No | Self::Exposure | Self::Removal => Failure::unavailable(why),
            Self::Policies => Failure::unavailable(format!("this host cannot enforce policies: {why}")),
            Self::SharedPolicies => Failure::unavailable(format!(
                "the change is stored and passed on, but this host cannot enforce policies: {why}; `weft check` tells whether the other hosts can"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_desired::{Applied, Trouble};

    use super::*;

    const PEER: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);

    fn outbox(now: Now) -> Outbox {
        Outbox::new(Disk::new(&crate::state::State::default(), None, true, now))
    }

    /// Changes a pool, and starts a write if none is under way.
    fn change(outbox: &mut Outbox, now: Now) {
        outbox.disk.set_pool("10.32.0.0/24".parse().unwrap(), None);
        outbox.disk.poll_write(now);
    }

    fn hold(outbox: &mut Outbox, save: Save, enforce: Enforce) -> Ticket {
        let ticket = outbox.ticket();
        outbox.hold(ticket, Answer::Done, save, enforce);
        ticket
    }

    /// The replies that are due, each with whether it is a success.
    fn replies(outbox: &mut Outbox, kernel: &Kernel, now: Now) -> Vec<(Ticket, bool)> {
        outbox.poll_replies(kernel, now).into_iter().map(|(ticket, result)| (ticket, result.is_ok())).collect()
    }

    #[test]
    fn messages_and_replies_leave_once_their_own_change_is_saved() {
        let (now, kernel) = (Now::for_test(), Kernel::default());
        let mut outbox = outbox(now);
        let message = |byte| AddressMessage { to: PEER, bytes: vec![byte] };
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
    fn only_an_address_waits_for_a_failing_disk_without_end() {
        let (now, kernel) = (Now::for_test(), Kernel::default());
        let mut outbox = outbox(now);
        let container = ContainerId::new("c1").unwrap();
        change(&mut outbox, now);
        hold(&mut outbox, Save::Address(container.clone()), Enforce::No);
        let release = hold(&mut outbox, Save::Attempted, Enforce::No);
        let name = hold(&mut outbox, Save::Required, Enforce::No);
        assert_eq!(replies(&mut outbox, &kernel, now), []);
        outbox.disk.handle_saved(Err("full".to_owned()), now);
        assert_eq!(replies(&mut outbox, &kernel, now), [(release, true)]);
        assert_eq!(replies(&mut outbox, &kernel, now + DISK_TIMEOUT), [(name, false)]);
        assert!(outbox.waiting_containers().eq([&container]));
    }

    #[test]
    fn a_reply_waits_for_its_rules_and_fails_with_them() {
        let (now, mut kernel) = (Now::for_test(), Kernel::default());
        let mut outbox = outbox(now);
        kernel.desired.policies.set(Default::default());
        let refused = vec![Trouble { subject: Subject::Host, why: "no module".to_owned() }];
        for trouble in [Vec::new(), refused] {
            kernel.desired.policies.touch();
            let ticket = hold(&mut outbox, Save::No, Enforce::Policies);
            assert_eq!(replies(&mut outbox, &kernel, now), []);
            let (part, is_ok) = (Part::Policies, trouble.is_empty());
            let version = kernel.desired.version(part);
            kernel.handle_applied(Applied { part, version, trouble });
            assert_eq!(replies(&mut outbox, &kernel, now), [(ticket, is_ok)]);
        }
    }
}
