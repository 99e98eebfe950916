//! `weft compose`: the provider that Compose runs before it creates or removes the containers of a placed service.
//!
//! It refuses the files of another host and a placement away from a service's home (`placement`), waits for the
//! dependencies that other hosts run (`wait`), and announces what a `job` is about to do. Compose reads one JSON message
//! from each line of its output. The arguments stand in committed files, so none ever changes its meaning.

mod invocation;
mod job;
mod placement;
mod wait;

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use weft_api::compose::JobRun;
use weft_api::{CallError, Client};
use weft_docker::compose_folder::ComposeFolder;
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::with_causes;

use self::invocation::Invocation;
pub(crate) use self::wait::{Condition, Wait};

/// The wait for a dependency that is missing or has failed, in which its host may be starting it.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// The same wait for a dependency that is not required.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Check the placement, and wait for the services of other hosts; run by Compose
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
    /// Fail unless the files of this host are in use
    #[arg(long, value_name = "HOST")]
    host: Option<String>,
    /// Fail unless this comes to hold
    #[arg(long, value_name = "SERVICE:CONDITION:HOSTS", value_parser = Wait::parse)]
    require: Vec<Wait>,
    /// Go on if this does not come to hold
    #[arg(long, value_name = "SERVICE:CONDITION:HOSTS", value_parser = Wait::parse)]
    prefer: Vec<Wait>,
    /// Announce that this job is about to run
    #[arg(long, value_name = "SERVICE")]
    job: Option<String>,
    /// The provider's own name in the project
    #[arg(value_name = "NAME")]
    provider: String,
}

/// Answers one call of Compose.
pub async fn run(caller: &mut Caller, args: &ComposeArgs) -> CommandResult {
    let Call::Up(conditions) = &args.call else {
        return Ok(());
    };
    let outcome = up(caller, &args.project_name, conditions).await;
    if let Err(error) = &outcome {
        tell(caller, "error", &with_causes(error))?;
    }
    outcome
}

async fn up(caller: &mut Caller, project: &str, conditions: &Conditions) -> CommandResult {
    let folder = ComposeFolder::beside(caller.client.socket());
    let invocation = Invocation::of_parent(project);
    caller.client = router(&caller.client).await.patient();

    let (placed, required): (Vec<&Wait>, Vec<&Wait>) =
        conditions.require.iter().partition(|wait| wait.condition == Condition::Only);
    if !placed.is_empty() {
        let here = placement::check_host(&folder, conditions.host.as_deref(), &placed, &invocation).await?;
        placement::check_homes(&caller.client, project, &here, &placed).await?;
    }
    let preferred = conditions.prefer.iter().map(|wait| (wait, false));
    for (wait, is_required) in required.into_iter().map(|wait| (wait, true)).chain(preferred) {
        let mut checksum = None;
        if wait.condition == Condition::Deployed {
            let waiting = conditions.provider.trim_start_matches("weft-before-");
            checksum = Some(job::checksum(&wait.service, waiting, &invocation).await?);
        }
        let absence = if is_required { ABSENCE_TIMEOUT } else { OPTIONAL_TIMEOUT };
        match wait.run(caller, project, checksum.as_ref(), absence).await {
            Err(error) if !is_required => tell(caller, "info", &format!("going on, though {}", with_causes(&error)))?,
            outcome => outcome?,
        }
    }
    if let Some(job) = &conditions.job {
        let checksum = job::checksum(job, job, &invocation).await?;
        folder.client().announce_job(&JobRun { project: project.to_owned(), service: job.clone(), checksum }).await?;
    }
    Ok(())
}

/// Returns the client for questions about projects. Users of Docker who are not root ask by way of the plugin.
pub async fn router(client: &Client) -> Client {
    match client.network().await {
        Err(CallError::Permission { .. }) => ComposeFolder::beside(client.socket()).client(),
        Ok(_) | Err(_) => client.clone(),
    }
}

fn tell(caller: &mut Caller, kind: &str, message: &str) -> CommandResult {
    Ok(caller.output.text(&format!("{}\n", json!({ "type": kind, "message": message })))?)
}
