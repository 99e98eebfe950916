//! Waits until a service of another host meets a condition of `depends_on`.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::time::{Instant, sleep};
use weft_api::compose::{ComposeService, Hosts, JobChecksum, State};
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::joined;

use super::{job, tell};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The wait for a container that is created, and so waits for dependencies of its own, unless those have failed.
const CREATED_TIMEOUT: Duration = Duration::from_mins(10);

weft_wire::labelled! {
    /// What must be true of a service.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) enum Condition {
        /// One of its containers has been started.
        Started = "started",
        /// One of its containers is healthy.
        Healthy = "healthy",
        /// All of its containers have exited with 0.
        Completed = "completed",
        /// It has completed with the settings that this host's files give it.
        Deployed = "deployed",
        /// It has no home but on its own hosts.
        Only = "only",
    }
}

/// A condition for a service that is placed on these hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) service: String,
    pub(crate) condition: Condition,
    pub(crate) hosts: Hosts,
}

/// The reason why a condition does not hold yet.
struct Obstacle {
    why: String,
    remedy: String,
    /// The time for which it may last; `None` while a container is on its way, for which Compose has no limit either.
    patience: Option<Duration>,
}

impl Wait {
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let [service, condition, hosts] = Vec::from_iter(text.split(':'))[..] else {
            bail!("expected SERVICE:CONDITION:HOSTS");
        };
        let known = Condition::ALL.into_iter().find(|known| known.label() == condition);
        let condition = known.context("this release does not know that condition: upgrade weft")?;
        Ok(Self { service: service.to_owned(), condition, hosts: hosts.split(',').map(str::to_owned).collect() })
    }

    /// Waits until the condition holds. A job must have run with the `expected` checksum, if there is one.
    pub(super) async fn run(
        &self,
        caller: &mut Caller,
        project: &str,
        expected: Option<&JobChecksum>,
        absence: Duration,
    ) -> CommandResult {
        let started = Instant::now();
        let mut told = String::new();
        loop {
            let mut copies = caller.client.compose_services().await?;
            copies.retain(|copy| {
                copy.project == project && copy.service == self.service && !copy.down && !copy.is_closed
            });
            let Some(Obstacle { why, remedy, patience }) = self.obstacle(&copies, expected, absence) else {
                return Ok(());
            };
            if patience.is_some_and(|patience| started.elapsed() >= patience) {
                bail!("{why}: {remedy}");
            }
            if why != told {
                tell(caller, "info", &format!("waiting, since {why}"))?;
                told = why;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn obstacle(
        &self,
        copies: &[ComposeService],
        expected: Option<&JobChecksum>,
        absence: Duration,
    ) -> Option<Obstacle> {
        let Self { service, condition, hosts } = self;
        let placed = Vec::from_iter(copies.iter().filter(|copy| copy.is_on(hosts)));
        let mut states = Vec::from_iter(placed.iter().flat_map(|copy| copy.containers.values().copied()));
        // A success outlasts its container.
        states.extend(placed.iter().filter(|copy| copy.is_pruned_job()).map(|_| State::Exited(0)));
        let is_any_running = states.iter().any(|state| state.is_running());
        let (holds, is_on_its_way) = match condition {
            Condition::Only => return None,
            Condition::Started => (is_any_running || states.contains(&State::Exited(0)), false),
            Condition::Healthy => (states.contains(&State::Healthy), states.contains(&State::Starting)),
            Condition::Completed | Condition::Deployed => {
                (states.iter().all(|state| *state == State::Exited(0)), is_any_running)
            }
        };
        let hosts = joined(hosts, " or ");
        if states.is_empty() {
            return Some(Obstacle {
                why: format!("{service} has no container on {hosts}"),
                remedy: "run `docker compose up -d` there first, and see `weft check`".to_owned(),
                patience: Some(absence),
            });
        }
        if states.contains(&State::Unknown) && !holds {
            return Some(Obstacle {
                why: format!("the state of {service} is unknown, because Docker does not answer on {hosts}"),
                remedy: "start Docker there".to_owned(),
                patience: Some(absence),
            });
        }
        if !holds {
            let patience = if states.contains(&State::Created) { CREATED_TIMEOUT } else { absence };
            let condition = if *condition == Condition::Deployed { Condition::Completed } else { *condition };
            return Some(Obstacle {
                why: format!("{service} on {hosts} is {}, and not {condition}", joined(&states, ", ")),
                remedy: format!("see `docker compose logs {service}` there"),
                patience: (!is_on_its_way).then_some(patience),
            });
        }
        let expected = expected?;
        placed.iter().find_map(|copy| {
            let run = copy.completed.as_ref();
            let difference = run.map_or(Some("settings that weft has not seen"), |run| job::difference(run, expected))?;
            Some(Obstacle {
                why: format!("{service} has last run on {} with {difference}", copy.host),
                remedy: format!(
                    "give that host the same files, variables and images, and run `docker compose up -d {service}` there, without --no-deps"
                ),
                patience: Some(absence),
            })
        })
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.service, self.condition, joined(&self.hosts, ","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider::ABSENCE_TIMEOUT;

    #[test]
    fn a_condition_holds_or_is_awaited_for_as_long_as_it_may_come_to_hold() {
        let holds = None;
        let endless = Some(None);
        for (wait, state, expected) in [
            ("db:healthy:a", State::Healthy, holds),
            ("db:healthy:a", State::Starting, endless),
            ("db:healthy:a", State::Created, Some(Some(CREATED_TIMEOUT))),
            ("db:healthy:a", State::Unhealthy, Some(Some(ABSENCE_TIMEOUT))),
            ("db:healthy:b", State::Healthy, Some(Some(ABSENCE_TIMEOUT))),
            ("db:completed:a", State::Exited(0), holds),
            ("db:completed:a", State::Running, endless),
            ("db:completed:a", State::Exited(1), Some(Some(ABSENCE_TIMEOUT))),
            ("db:completed:b", State::Exited(0), Some(Some(ABSENCE_TIMEOUT))),
            ("db:started:a,b", State::Unhealthy, holds),
            ("db:healthy:a", State::Unknown, Some(Some(ABSENCE_TIMEOUT))),
            ("db:started:a", State::Unknown, Some(Some(ABSENCE_TIMEOUT))),
        ] {
            let mut copy = ComposeService::default();
            copy.host = "a".to_owned();
            copy.containers.insert("shop-db-1".to_owned(), state);
            let parsed = Wait::parse(wait).unwrap();
            assert_eq!(parsed.to_string(), wait);
            let obstacle = parsed.obstacle(&[copy], None, ABSENCE_TIMEOUT);
            assert_eq!(obstacle.map(|found| found.patience), expected, "{wait} {state}");
        }
    }

    #[test]
    fn only_a_success_of_this_deployment_counts_and_it_needs_no_container() {
        let checksum = |settings: &str| JobChecksum { settings: settings.to_owned(), ..JobChecksum::default() };
        for (completed, state, holds) in [
            (Some("new"), Some(State::Exited(0)), true),
            (Some("new"), None, true),
            (Some("old"), Some(State::Exited(0)), false),
            (Some("old"), None, false),
            (None, Some(State::Exited(0)), false),
        ] {
            let mut copy = ComposeService::default();
            copy.host = "a".to_owned();
            copy.completed = completed.map(checksum);
            copy.containers.extend(state.map(|state| ("shop-migrate-1".to_owned(), state)));
            let wait = Wait::parse("migrate:deployed:a").unwrap();
            let obstacle = wait.obstacle(&[copy], Some(&checksum("new")), ABSENCE_TIMEOUT);
            assert_eq!(obstacle.is_none(), holds, "{completed:?} {state:?}");
        }
    }
}
