//! Recently failed inbound connections. The accepting side has no target under which to show the
//! reason, but its operator needs it too.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_wire::{Nickname, PeerName};

use crate::Reason;

/// The latest failures, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    recent: VecDeque<Failure>,
}

/// One inbound connection that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) remote: SocketAddr,
    pub(crate) peer: Option<(PeerName, Nickname)>,
    pub(crate) reason: Reason,
    pub(crate) at: Instant,
}

impl Failures {
    /// Records a failure, replacing the previous one from the same host, since hosts keep retrying.
    pub(crate) fn add(&mut self, failure: Failure) {
        self.recent.retain(|earlier| earlier.remote.ip() != failure.remote.ip() || earlier.peer != failure.peer);
        if self.recent.len() >= MAX_FAILURES {
            self.recent.pop_front();
        }
        self.recent.push_back(failure);
    }

    /// Clears the failures of a peer that has connected, and those of its host from before the peer was identified.
    pub(crate) fn connected(&mut self, peer: PeerName, remote: SocketAddr) {
        self.recent.retain(|failure| match &failure.peer {
            Some((name, _)) => *name != peer,
            None => failure.remote.ip() != remote.ip(),
        });
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        self.recent.retain(|failure| now < failure.at + FAILURE_RETENTION);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.recent.front().map(|oldest| oldest.at + FAILURE_RETENTION)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Failure> {
        self.recent.iter()
    }
}

/// The maximum number of failures that are kept; the oldest is dropped.
const MAX_FAILURES: usize = 64;
/// The time for which the status shows a failed inbound connection.
const FAILURE_RETENTION: Duration = Duration::from_mins(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_kept_one_per_host_a_bounded_number_for_a_bounded_time() {
        let mut failures = Failures::default();
        let now = crate::clock::start();
        for round in 0..3 {
            for n in 0..100 {
                failures.add(failure(n, now + Duration::from_secs(round)));
            }
        }
        assert_eq!(failures.iter().count(), MAX_FAILURES);
        let due = failures.poll_timeout().unwrap();
        assert_eq!(due, now + Duration::from_secs(2) + FAILURE_RETENTION);
        failures.handle_timeout(due);
        assert_eq!(failures.poll_timeout(), None);
    }

    #[test]
    fn a_peer_that_is_connected_has_no_failures() {
        let mut failures = Failures::default();
        let now = crate::clock::start();
        let peer = PeerName::from_bytes([1; 6]);
        failures.add(failure(1, now));
        failures.add(Failure { peer: Some((peer, Nickname::new("one"))), ..failure(2, now) });
        failures.add(failure(3, now));
        failures.connected(peer, failure(1, now).remote);
        assert_eq!(failures.iter().map(|f| f.remote).collect::<Vec<_>>(), [failure(3, now).remote]);
    }

    fn failure(n: u8, at: Instant) -> Failure {
        Failure { remote: SocketAddr::from(([192, 0, 2, n], 40_000)), peer: None, reason: Reason::Evicted, at }
    }
}
