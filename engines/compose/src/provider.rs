//! `weft compose`: the provider that Compose runs before it creates the containers of a placed service.
//!
//! It refuses a second copy of a service with data, and waits for the dependencies that other hosts run. Compose reads
//! one JSON message from each line of its output. The arguments stand in committed files, so they never change.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use serde_json::json;
use tokio::time::{Instant, sleep};
use weft_api::compose::{ComposeService, Hosts, State};
use weft_api::report::Reach;
use weft_api::{CallError, Client};
use weft_docker::compose_folder::ComposeFolder;
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::{joined, with_causes};

/// The time in which the effect of a command on another host becomes known here. A provider without conditions is a
/// pause of this length.
const NEWS_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The wait for a dependency that is missing or has failed, in which its host may be starting it.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// The same wait for a dependency that is not required, and for a former copy that its host may be removing.
const SHORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The wait for a container that is created, and so waits for dependencies of its own, unless those have failed.
const CREATED_TIMEOUT: Duration = Duration::from_secs(600);

/// Wait for the services of other hosts; run by Compose
#[derive(Debug, Clone, Args)]
pub struct ComposeArgs {
    /// The name of the project
    #[arg(long, value_name = "NAME", default_value = "")]
    project_name: String,
    #[command(subcommand)]
    call: Call,
}

#[derive(Debug, Clone, Subcommand)]
enum Call {
    /// Describe nothing, so that Compose passes all options on
    Metadata,
    /// Wait until the conditions hold
    Up(Conditions),
    /// Do nothing
    Down(Conditions),
}

#[derive(Debug, Clone, Args)]
struct Conditions {
    /// Fail unless this comes to hold
    #[arg(long, value_name = "SERVICE:CONDITION:HOSTS", value_parser = Wait::parse)]
    require: Vec<Wait>,
    /// Go on if this does not come to hold
    #[arg(long, value_name = "SERVICE:CONDITION:HOSTS", value_parser = Wait::parse)]
    prefer: Vec<Wait>,
    /// The provider's own name in the project
    #[arg(value_name = "NAME")]
    provider: String,
}

weft_wire::labelled! {
    /// What must be true of a service.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(super) enum Condition {
        /// One of its containers has been started.
        Started = "started",
        /// One of its containers is healthy.
        Healthy = "healthy",
        /// All of its containers have exited with 0.
        Completed = "completed",
        /// No host but its own has a container of it.
        Only = "only",
    }
}

/// A condition for a service that is placed on these hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wait {
    pub(super) service: String,
    pub(super) condition: Condition,
    pub(super) hosts: Hosts,
}

/// The reason why a condition does not hold yet.
struct Obstacle {
    why: String,
    remedy: String,
    /// The time for which it may last; `None` while a container is on its way, for which Compose has no limit either.
    patience: Option<Duration>,
}

/// Answers one call of Compose.
pub async fn run(caller: &mut Caller, args: &ComposeArgs) -> CommandResult {
    let Call::Up(conditions) = &args.call else {
        return Ok(());
    };
    caller.client = router(&caller.client).await.patient();
    sleep(NEWS_DELAY).await;
    for wait in &conditions.require {
        if let Err(error) = wait.run(caller, &args.project_name, ABSENCE_TIMEOUT).await {
            tell(caller, "error", &with_causes(&error))?;
            return Err(error);
        }
    }
    for wait in conditions.require.iter().filter(|wait| wait.condition == Condition::Only) {
        wait.warn_of_absent_data(caller, &args.project_name).await?;
    }
    for wait in &conditions.prefer {
        if let Err(error) = wait.run(caller, &args.project_name, SHORT_TIMEOUT).await {
            tell(caller, "info", &format!("going on, though {}", with_causes(&error)))?;
        }
    }
    Ok(())
}

/// Returns the client for questions about projects. Users of Docker who are not root ask by way of the plugin.
pub async fn router(client: &Client) -> Client {
    match client.network().await {
        Err(CallError::Permission { .. }) => {
            Client::new(ComposeFolder::beside(client.socket()).socket()).escaping(true)
        }
        Ok(_) | Err(_) => client.clone(),
    }
}

fn tell(caller: &mut Caller, kind: &str, message: &str) -> CommandResult {
    Ok(caller.output.text(&format!("{}\n", json!({ "type": kind, "message": message })))?)
}

impl Wait {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let [service, condition, hosts] = Vec::from_iter(text.split(':'))[..] else {
            bail!("expected SERVICE:CONDITION:HOSTS");
        };
        let known = Condition::ALL.into_iter().find(|known| known.label() == condition);
        let condition = known.context("this release does not know that condition: upgrade weft")?;
        Ok(Self { service: service.to_owned(), condition, hosts: hosts.split(',').map(str::to_owned).collect() })
    }

    async fn run(&self, caller: &mut Caller, project: &str, absence: Duration) -> CommandResult {
        let started = Instant::now();
        let mut told = String::new();
        loop {
            let mut copies = caller.client.compose_services().await?;
            copies.retain(|copy| copy.project == project && copy.service == self.service && !copy.down);
            let Some(Obstacle { why, remedy, patience }) = self.obstacle(&copies, absence) else {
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

    /// Warns before a service's first container while a host is down, and leaves time to interrupt. Nobody knows what
    /// that host has, and a refusal would keep a standby from taking over.
    async fn warn_of_absent_data(&self, caller: &mut Caller, project: &str) -> CommandResult {
        let service = &self.service;
        let all = caller.client.compose_services().await?;
        if all.iter().any(|copy| copy.project == project && copy.service == *service && copy.is_on(&self.hosts)) {
            return Ok(());
        }
        let router = caller.client.status().await?.router;
        let down = router.hosts().filter(|(.., reach)| *reach == Reach::Unreachable).map(|(_, nickname, _)| nickname);
        let down = joined(down, " and ");
        if !down.is_empty() {
            let seconds = SHORT_TIMEOUT.as_secs();
            let warning = format!(
                "WARNING: the data of {service} may be on {down}, which is down: interrupt within {seconds} s unless {service} should start here without it"
            );
            tell(caller, "info", &warning)?;
            sleep(SHORT_TIMEOUT).await;
        }
        Ok(())
    }

    fn obstacle(&self, copies: &[ComposeService], absence: Duration) -> Option<Obstacle> {
        let Self { service, condition, hosts } = self;
        let placed = copies.iter().filter(|copy| copy.is_on(hosts));
        let states = Vec::from_iter(placed.flat_map(|copy| copy.containers.values().copied()));
        let is_any_running = states.iter().any(|state| state.is_running());
        let (holds, is_on_its_way) = match condition {
            Condition::Only => return self.former_copy(copies),
            Condition::Started => (is_any_running || states.contains(&State::Exited(0)), false),
            Condition::Healthy => (states.contains(&State::Healthy), states.contains(&State::Starting)),
            Condition::Completed => (states.iter().all(|state| *state == State::Exited(0)), is_any_running),
        };
        let hosts = joined(hosts, " or ");
        if states.is_empty() {
            return Some(Obstacle {
                why: format!("{service} has no container on {hosts}"),
                remedy: "run `docker compose up -d` there first, and see `weft check`".to_owned(),
                patience: Some(absence),
            });
        }
        let patience = if states.contains(&State::Created) { CREATED_TIMEOUT } else { absence };
        (!holds).then(|| Obstacle {
            why: format!("{service} on {hosts} is {}, and not {condition}", joined(&states, ", ")),
            remedy: format!("see `docker compose logs {service}` there"),
            patience: (!is_on_its_way).then_some(patience),
        })
    }

    /// Finds a container on another host. A stopped one counts too, because `docker compose start` runs no provider.
    fn former_copy(&self, copies: &[ComposeService]) -> Option<Obstacle> {
        let service = &self.service;
        let host = &copies.iter().find(|copy| !copy.is_on(&self.hosts) && !copy.scoped)?.host;
        Some(Obstacle {
            why: format!("{service} has a container on {host}, whose data this host lacks"),
            remedy: format!(
                "if it belongs there, update this host's files; to move it here, copy its volumes, and run `docker compose rm -s {service}` on {host}"
            ),
            patience: Some(SHORT_TIMEOUT),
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
            ("db:only:a,b", State::Running, holds),
            ("db:only:b", State::Exited(0), Some(Some(SHORT_TIMEOUT))),
        ] {
            let mut copy = ComposeService::default();
            copy.host = "a".to_owned();
            copy.containers.insert("shop-db-1".to_owned(), state);
            let parsed = Wait::parse(wait).unwrap();
            assert_eq!(parsed.to_string(), wait);
            let obstacle = parsed.obstacle(&[copy], ABSENCE_TIMEOUT);
            assert_eq!(obstacle.map(|found| found.patience), expected, "{wait} {state}");
        }
    }
}
