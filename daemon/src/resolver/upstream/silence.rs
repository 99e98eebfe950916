//! Tracks which servers were silent lately, and how much of a head start each gets before the next is asked.
//!
//! Every server keeps its place in the order: the first may know names that the others do not. One that
//! was silent is asked first all the same, but the next one follows sooner.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::task::AbortHandle;

/// The servers that did not reply in time.
#[derive(Debug, Default)]
pub(super) struct SilentServers {
    silent: HashMap<SocketAddr, MissedHeadStarts>,
    /// Servers that timed out on a whole query and have not replied since, and when they last did so.
    given_up: HashMap<SocketAddr, Instant>,
    /// The queries that are kept running after their clients were answered, at most one for each server.
    late: HashMap<SocketAddr, AbortHandle>,
}

#[derive(Debug)]
struct MissedHeadStarts {
    /// The number of head starts missed since the server last replied, or since its record expired.
    times: u32,
    since: Instant,
}

impl SilentServers {
    /// Returns the time that a server, one of `servers`, is waited for before the next is asked too.
    pub(super) fn head_start(&mut self, server: SocketAddr, servers: usize, now: Instant) -> Duration {
        let full = HEAD_START.min(ALL_SERVERS_ASKED_WITHIN / u32::try_from(servers).unwrap_or(u32::MAX).max(1));
        self.silent.retain(|_, silent| now.saturating_duration_since(silent.since) < SILENCE_LIFETIME);
        let times = self.silent.get(&server).map_or(0, |silent| silent.times);
        full / 2_u32.pow(times.min(MAX_HEAD_START_HALVINGS))
    }

    /// Records that a server's head start has passed without a reply.
    pub(super) fn record_silence(&mut self, server: SocketAddr, now: Instant) {
        let first = MissedHeadStarts { times: 0, since: now };
        let silent = self.silent.entry(server).or_insert(first);
        silent.times = silent.times.saturating_add(1);
    }

    /// Records that a server has replied, however late.
    pub(super) fn record_reply(&mut self, server: SocketAddr) {
        self.silent.remove(&server);
        self.given_up.remove(&server);
    }

    /// Records that a server did not reply within its full timeout.
    pub(super) fn give_up(&mut self, server: SocketAddr, now: Instant) {
        self.given_up.insert(server, now);
    }

    /// Returns whether a server has left a query unanswered lately, and has not replied since.
    pub(super) fn is_failing(&self, server: SocketAddr, now: Instant) -> bool {
        self.given_up.get(&server).is_some_and(|at| now.saturating_duration_since(*at) < FAILURE_LIFETIME)
    }

    /// Returns whether a server has timed out since its last reply, and so is unlikely to reply.
    pub(super) fn is_given_up(&self, server: SocketAddr) -> bool {
        self.given_up.contains_key(&server)
    }

    /// Keeps a query running after its client has been answered. If this server already has one, the task is handed
    /// back.
    pub(super) fn keep_late_query(&mut self, server: SocketAddr, task: AbortHandle) -> Option<AbortHandle> {
        self.late.retain(|_, task| !task.is_finished());
        if self.late.contains_key(&server) {
            return Some(task);
        }
        self.late.insert(server, task);
        None
    }
}

/// A server's full head start: below the second that impatient clients wait, and more than most answers take.
const HEAD_START: Duration = Duration::from_millis(700);
/// The latest time to query the last server, so that its answer arrives within the four seconds of Docker's resolver.
const ALL_SERVERS_ASKED_WITHIN: Duration = Duration::from_millis(2100);
/// The most times that a head start is halved. The remainder is enough for a nearby server that has recovered.
const MAX_HEAD_START_HALVINGS: u32 = 4;
/// The time for which a server is regarded as failing after its last timeout.
const FAILURE_LIFETIME: Duration = Duration::from_secs(120);
/// After this time a silent server gets its full head start again, in case it is back but slow.
const SILENCE_LIFETIME: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_servers_head_start_shrinks_until_it_replies_or_the_record_expires() {
        let mut silence = SilentServers::default();
        let start = Instant::now();
        let [a, b] = ["10.0.0.1:53", "10.0.0.2:53"].map(|s| s.parse().unwrap());
        assert_eq!(silence.head_start(a, 2, start), HEAD_START);
        silence.record_silence(a, start);
        assert_eq!(silence.head_start(a, 2, start), HEAD_START / 2);
        (0..50).for_each(|_| silence.record_silence(a, start));
        assert_eq!(silence.head_start(a, 2, start), HEAD_START / 16);
        assert_eq!(silence.head_start(b, 2, start), HEAD_START);
        assert_eq!(silence.head_start(a, 2, start + SILENCE_LIFETIME), HEAD_START);
        silence.record_silence(a, start);
        silence.record_reply(a);
        assert_eq!(silence.head_start(a, 2, start), HEAD_START);
    }

    #[test]
    fn however_many_servers_are_silent_the_last_is_asked_in_time() {
        let mut silence = SilentServers::default();
        for servers in 1..=8 {
            let server = "10.0.0.1:53".parse().unwrap();
            let each = silence.head_start(server, servers, Instant::now());
            assert!(each * u32::try_from(servers).unwrap() <= ALL_SERVERS_ASKED_WITHIN);
        }
    }
}
