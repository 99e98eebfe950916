//! Replies, and messages to peers about addresses, that wait until a change is on the disk.
//!
//! Each waits for the number of the last change it may reveal, and is released when that change is on disk. Messages
//! keep their order. While writes fail, address requests keep waiting, as when no address is free; releases are not
//! delayed; all other requests fail with the reason after [`DISK_TIMEOUT`].

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use weft_api::ContainerId;
use weft_wire::PeerName;

use crate::event::{Failure, Reply};

/// How long a request may wait while writes fail; callers give up after ten seconds.
pub(super) const DISK_TIMEOUT: Duration = Duration::from_secs(4);
/// Bytes of messages that may wait; the excess is dropped, as on a connection, and requested again.
const MAX_BYTES: usize = 16 << 20;

/// A pending reply, called with the outcome of the write.
type Answer = Box<dyn FnOnce(Result<(), Failure>) + Send>;

/// A message or reply that may be sent now.
pub(super) enum Due {
    Message { to: PeerName, bytes: Vec<u8> },
    Answer(Answer, Result<(), Failure>),
}

/// All that waits, in order.
#[derive(Default)]
pub(super) struct DiskWaits {
    messages: VecDeque<(u64, PeerName, Vec<u8>)>,
    bytes: usize,
    answers: VecDeque<Waiting>,
}

struct Waiting {
    /// None until all that the request brought about has been carried out.
    change: Option<u64>,
    since: Instant,
    /// How long it waits for a disk that refuses.
    timeout: Duration,
    /// The container it has an address for.
    container: Option<ContainerId>,
    answer: Answer,
}

impl DiskWaits {
    /// Whether messages wait, which later ones must not overtake.
    pub(super) fn has_messages(&self) -> bool {
        !self.messages.is_empty()
    }

    /// Holds a message back until this change is on the disk.
    pub(super) fn message(&mut self, change: u64, to: PeerName, bytes: Vec<u8>) {
        if self.bytes + bytes.len() <= MAX_BYTES {
            self.bytes += bytes.len();
            self.messages.push_back((change, to, bytes));
        }
    }

    /// Holds an answer back until all that has changed by the end of this round is on the disk.
    pub(super) fn answer(&mut self, timeout: Duration, answer: Answer) {
        self.wait(timeout, None, answer);
    }

    /// The same for a container's address, which waits as long as the caller does.
    pub(super) fn address(&mut self, container: ContainerId, answer: Answer) {
        self.wait(Duration::MAX, Some(container), answer);
    }

    fn wait(&mut self, timeout: Duration, container: Option<ContainerId>, answer: Answer) {
        self.answers.push_back(Waiting {
            change: None,
            since: Instant::now(),
            timeout,
            container,
            answer,
        });
    }

    /// The containers whose addresses are waiting for the disk.
    pub(super) fn containers(&self) -> impl Iterator<Item = &ContainerId> {
        self.answers.iter().filter_map(|w| w.container.as_ref())
    }

    /// Drops the messages for a peer whose connection is gone.
    pub(super) fn forget(&mut self, peer: PeerName) {
        self.messages.retain(|(_, to, _)| *to != peer);
        self.bytes = self.messages.iter().map(|(_, _, bytes)| bytes.len()).sum();
    }

    /// Drops the messages for all peers.
    pub(super) fn forget_messages(&mut self) {
        self.messages.clear();
        self.bytes = 0;
    }

    /// All that has been asked for is carried out, and this was the last change.
    pub(super) fn settle(&mut self, change: u64) {
        let fresh = self.answers.iter_mut().rev();
        for waiting in fresh.take_while(|waiting| waiting.change.is_none()) {
            waiting.change = Some(change);
        }
    }

    /// The next item to release now that changes up to `kept` are on disk, or to refuse.
    pub(super) fn due(&mut self, kept: u64, refusal: Option<&Failure>) -> Option<Due> {
        let is_kept = |(change, _, _): &(u64, PeerName, Vec<u8>)| *change <= kept;
        if self.messages.front().is_some_and(is_kept) {
            if let Some((_, to, bytes)) = self.messages.pop_front() {
                self.bytes -= bytes.len();
                return Some(Due::Message { to, bytes });
            }
        }
        // They came in the order of their changes.
        let is_kept = |waiting: &Waiting| waiting.change.is_some_and(|change| change <= kept);
        if self.answers.front().is_some_and(is_kept) {
            if let Some(waiting) = self.answers.pop_front() {
                return Some(Due::Answer(waiting.answer, Ok(())));
            }
        }
        let refusal = refusal?;
        let is_late = |w: &Waiting| w.since.elapsed() >= w.timeout;
        let late = self.answers.iter().position(is_late)?;
        let waiting = self.answers.remove(late)?;
        Some(Due::Answer(waiting.answer, Err(refusal.clone())))
    }
}

/// The answer to a request, to be given when what it did is on the disk.
pub(super) fn after<T: Send + 'static>(reply: Reply<T>, granted: T) -> Answer {
    Box::new(move |kept| {
        // The caller may have gone away, which is no concern of ours.
        let _ = reply.send(kept.map(|()| granted));
    })
}

/// The same for a release, which succeeds whatever the outcome of the write.
pub(super) fn after_return<T: Send + 'static>(reply: Reply<T>, given_back: T) -> Answer {
    Box::new(move |_| {
        let _ = reply.send(Ok(given_back));
    })
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    const PEER: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);

    fn next(held: &mut DiskWaits, kept: u64, refusal: Option<&Failure>) -> Option<Vec<u8>> {
        match held.due(kept, refusal)? {
            Due::Message { bytes, .. } => Some(bytes),
            Due::Answer(answer, kept) => {
                answer(kept);
                Some(Vec::new())
            }
        }
    }

    #[test]
    fn what_rests_on_a_change_goes_when_that_is_kept_and_in_order() {
        let mut held = DiskWaits::default();
        let (reply, mut answer) = oneshot::channel();
        held.message(1, PEER, vec![1]);
        held.answer(DISK_TIMEOUT, after(reply, "granted"));
        // It is not clear yet what the request changes.
        assert_eq!(next(&mut held, 0, None), None);
        held.settle(2);
        held.message(3, PEER, vec![3]);
        assert_eq!(next(&mut held, 1, None), Some(vec![1]));
        assert_eq!(next(&mut held, 1, None), None);
        assert!(answer.try_recv().is_err());
        assert_eq!(next(&mut held, 2, None), Some(vec![]));
        assert_eq!(answer.try_recv().unwrap(), Ok("granted"));
        assert!(held.has_messages());
        held.forget(PEER);
        assert_eq!(next(&mut held, 9, None), None);
    }

    #[test]
    fn a_refusing_disk_is_waited_for_by_who_wants_an_address_alone() {
        let mut held = DiskWaits::default();
        let failure = Failure::unavailable("full");
        let (wants, mut address) = oneshot::channel();
        let (gives, mut back) = oneshot::channel();
        let (adds, mut name) = oneshot::channel();
        let container = ContainerId::new("c1").unwrap();
        held.address(container.clone(), after(wants, ()));
        held.answer(Duration::ZERO, after_return(gives, ()));
        held.answer(DISK_TIMEOUT, after(adds, ()));
        held.settle(1);
        assert_eq!(next(&mut held, 0, None), None);
        while next(&mut held, 0, Some(&failure)).is_some() {}
        assert_eq!(back.try_recv().unwrap(), Ok(()));
        assert!(name.try_recv().is_err());
        for waiting in &mut held.answers {
            waiting.since -= DISK_TIMEOUT;
        }
        while next(&mut held, 0, Some(&failure)).is_some() {}
        assert_eq!(name.try_recv().unwrap(), Err(failure));
        assert!(address.try_recv().is_err());
        assert!(held.containers().eq([&container]));
    }
}
