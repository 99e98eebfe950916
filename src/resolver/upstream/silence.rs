//! Which servers were silent lately, and how much of a head start each gets before the next is asked.
//!
//! Every server keeps its place in the order: the first may know names that the others do not. One that
//! was silent is asked first all the same, but the next one follows sooner.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::task::AbortHandle;

/// The servers that did not reply in time.
#[derive(Debug, Default)]
pub(super) struct Silence {
    silent: HashMap<SocketAddr, Silent>,
    /// Servers that timed out on a whole query and have not replied since, and when they last did so.
    given_up: HashMap<SocketAddr, Instant>,
    /// Queries that only we are still waiting for.
    late: HashMap<SocketAddr, AbortHandle>,
}

#[derive(Debug)]
struct Silent {
    /// Since it replied last, or was last given all its time.
    times: u32,
    since: Instant,
}

impl Silence {
    /// How long a server, one of `servers`, is waited for before the next is asked too.
    pub(super) fn head_start(&mut self, server: SocketAddr, servers: usize, now: Instant) -> Duration {
        let whole = HEAD_START.min(ALL_ASKED / u32::try_from(servers).unwrap_or(u32::MAX).max(1));
        self.silent.retain(|_, silent| now.saturating_duration_since(silent.since) < FORGOTTEN);
        let times = self.silent.get(&server).map_or(0, |silent| silent.times);
        whole / 2_u32.pow(times.min(MOST_HALVINGS))
    }

    /// Its head start went by without a reply.
    pub(super) fn note(&mut self, server: SocketAddr, now: Instant) {
        let first = Silent { times: 0, since: now };
        let silent = self.silent.entry(server).or_insert(first);
        silent.times = silent.times.saturating_add(1);
    }

    /// It replied, however late.
    pub(super) fn end(&mut self, server: SocketAddr) {
        self.silent.remove(&server);
        self.given_up.remove(&server);
    }

    /// The server did not reply within its full timeout.
    pub(super) fn give_up(&mut self, server: SocketAddr, now: Instant) {
        self.given_up.insert(server, now);
    }

    /// Whether it has left a query unanswered lately, and has not replied since.
    pub(super) fn is_failing(&self, server: SocketAddr, now: Instant) -> bool {
        self.given_up.get(&server).is_some_and(|at| now.saturating_duration_since(*at) < FAILING_TIME)
    }

    /// Whether it is likely not to reply at all.
    pub(super) fn is_given_up(&self, server: SocketAddr) -> bool {
        self.given_up.contains_key(&server)
    }

    /// Keeps a query running after its client has been answered. If this server already has one, the task is handed
    /// back.
    pub(super) fn listen(&mut self, server: SocketAddr, task: AbortHandle) -> Option<AbortHandle> {
        self.late.retain(|_, task| !task.is_finished());
        match self.late.contains_key(&server) {
            true => Some(task),
            false => self.late.insert(server, task),
        }
    }
}

/// Below the second that impatient clients wait, and more than most answers take.
const HEAD_START: Duration = Duration::from_millis(700);
/// The latest time to query the last server, so that its answer arrives within the four seconds of Docker's resolver.
const ALL_ASKED: Duration = Duration::from_millis(2100);
/// How often a head start is halved: what is left is enough for a server nearby that is back.
const MOST_HALVINGS: u32 = 4;
/// For how long a server counts as failing without another query to prove it.
const FAILING_TIME: Duration = Duration::from_secs(120);
/// After this time a silent server gets its full head start again, in case it is back but slow.
const FORGOTTEN: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_server_gets_less_time_until_it_replies_or_that_is_long_ago() {
        let (mut silence, start) = (Silence::default(), Instant::now());
        let [a, b] = ["10.0.0.1:53", "10.0.0.2:53"].map(|s| s.parse().unwrap());
        assert_eq!(silence.head_start(a, 2, start), HEAD_START);
        silence.note(a, start);
        assert_eq!(silence.head_start(a, 2, start), HEAD_START / 2);
        (0..50).for_each(|_| silence.note(a, start));
        assert_eq!(silence.head_start(a, 2, start), HEAD_START / 16);
        assert_eq!(silence.head_start(b, 2, start), HEAD_START);
        assert_eq!(silence.head_start(a, 2, start + FORGOTTEN), HEAD_START);
        silence.note(a, start);
        silence.end(a);
        assert_eq!(silence.head_start(a, 2, start), HEAD_START);
    }

    #[test]
    fn however_many_servers_are_silent_the_last_is_asked_in_time() {
        let mut silence = Silence::default();
        for servers in 1..=8 {
            let server = "10.0.0.1:53".parse().unwrap();
            let each = silence.head_start(server, servers, Instant::now());
            assert!(each * u32::try_from(servers).unwrap() <= ALL_ASKED);
        }
    }
}
