//! Containers that Docker failed to start because of weft: there was no router, plugin or address, or the plugin could
//! not tell them apart.
//!
//! This happens at boot, and Docker does not retry. They are started one by one as soon as the router runs; one that
//! still fails is retried with increasing delays.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use tracing::{info, warn};
use weft_wire::Backoff;

/// A container that Docker has given up on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedStart {
    /// The container's id.
    pub id: String,
    /// The container's name.
    pub name: String,
}

/// The reason why a container has not started this time either.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartError {
    /// Docker's message.
    pub text: String,
    /// True if weft has refused the container, as opposed to Docker itself.
    pub is_of_weft: bool,
}

/// The containers that are to be started.
#[derive(Debug, Default)]
pub(crate) struct FailedStarts {
    /// The containers that are due, in the order in which they are started. The first is under way if `is_starting`.
    queue: VecDeque<FailedStart>,
    is_starting: bool,
    /// The containers that have failed again, by id.
    retries: BTreeMap<String, Retry>,
}

#[derive(Debug)]
struct Retry {
    name: String,
    error: StartError,
    due: Instant,
    backoff: Backoff,
}

impl FailedStarts {
    /// Takes over the containers that Docker has given up on. A router that `is_fenced` has only the addresses that it
    /// has kept, so each container gets one attempt.
    pub(crate) fn handle_list(&mut self, given_up: Vec<FailedStart>, is_fenced: bool, now: Instant) {
        self.retries.retain(|id, _| given_up.iter().any(|container| container.id == *id));
        self.queue = given_up.into();
        self.queue
            .retain(|container| self.retries.get(&container.id).is_none_or(|retry| !is_fenced && retry.due <= now));
    }

    /// Returns the id of the next container to start.
    pub(crate) fn poll_start(&mut self) -> Option<String> {
        let id = self.queue.front()?.id.clone();
        self.is_starting = true;
        Some(id)
    }

    pub(crate) fn handle_started(&mut self, result: Result<(), StartError>, now: Instant) {
        self.is_starting = false;
        let Some(FailedStart { id, name }) = self.queue.pop_front() else {
            return;
        };
        let mut backoff = self.retries.remove(&id).map_or(BACKOFF, |retry| retry.backoff);
        let Err(error) = result else {
            info!(container = name, "Docker could not start the container by itself: it is started now");
            return;
        };
        let pause = backoff.next_pause();
        warn!(container = name, error = error.text, again_in = ?pause, "Docker could not start the container because of weft, and it still cannot be started");
        self.retries.insert(id, Retry { name, error, due: now + pause, backoff });
    }

    /// Returns the name of the container that is being started.
    pub(crate) fn under_way(&self) -> Option<&str> {
        if self.is_starting { Some(&self.queue.front()?.name) } else { None }
    }

    /// Returns the name of each container that weft has refused again, with that refusal.
    pub(crate) fn refused(&self) -> impl Iterator<Item = (&str, &str)> {
        let refused = self.retries.values().filter(|retry| retry.error.is_of_weft);
        refused.map(|retry| (retry.name.as_str(), retry.error.text.as_str()))
    }

    /// Forgets the attempts under a dockerd that has gone.
    pub(crate) fn stop(&mut self) {
        *self = Self::default();
    }
}

/// The first and the longest pause after a container that could not be started.
const BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(10), Duration::from_mins(5));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_that_fails_again_is_retried_with_backoff_and_not_while_the_router_is_fenced() {
        let start = Instant::now();
        let mut starts = FailedStarts::default();
        let mut attempts = Vec::new();
        for second in (0..=100).step_by(5) {
            let now = start + Duration::from_secs(second);
            let db = FailedStart { id: "db-id".to_owned(), name: "db".to_owned() };
            starts.handle_list(vec![db], (60..90).contains(&second), now);
            while let Some(id) = starts.poll_start() {
                assert_eq!((id.as_str(), starts.under_way()), ("db-id", Some("db")));
                starts.handle_started(Err(StartError { text: "no address".to_owned(), is_of_weft: true }), now);
                attempts.push(second);
            }
        }
        assert_eq!(attempts, [0, 10, 30, 90]);
        assert_eq!(Vec::from_iter(starts.refused()), [("db", "no address")]);
        starts.handle_list(Vec::new(), false, start);
        assert_eq!(starts.refused().count(), 0);
    }
}
