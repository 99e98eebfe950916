//! `weft check`: shows the problems of all hosts, each on one line: where, what, and what to do.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, UNIX_EPOCH};

use clap::Args;
use serde::Serialize;
use weft_api::monitoring::Problem;
use weft_api::report::ConnectionState;
use weft_api::survey::Survey;
use weft_settings::parse::{duration, peer_name};
use weft_status::terminal::since;
use weft_terminal::caller::{Caller, CommandResult, NotFoundError, fail_silently_unless};
use weft_terminal::output::{Paint, count, joined, lines};

/// Check all hosts and their connections for problems
///
/// Asks every host for its connections, MTU, clock, names and warnings. Prints each problem on one line, with
/// its remedy. The exit code is 1 if there is any.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft check
  weft check --host host2             only what concerns host2
  weft check || mail -s weft admin    from cron")]
pub struct CheckArgs {
    /// Show only what concerns this host
    #[arg(long, value_name = "HOST")]
    pub host: Option<String>,
    /// Ask no other host: print this host's warnings, without the notes
    #[arg(long, conflicts_with_all = ["host", "every"])]
    pub local: bool,
    /// Repeat the check at this interval, such as 30s
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub every: Option<Duration>,
}

pub(super) async fn run(caller: &mut Caller, args: &CheckArgs) -> CommandResult {
    if args.local {
        return local(caller).await;
    }
    loop {
        let outcome = lasting_problems(caller, args).await?;
        let is_terminal = caller.output.is_terminal();
        caller.output.show(&outcome, |outcome, paint| outcome.text(paint, is_terminal))?;
        match args.every {
            Some(pause) => tokio::time::sleep(pause).await,
            None => return fail_silently_unless(outcome.findings.is_empty()),
        }
    }
}

/// Returns the problems that last. Each must be in two surveys in a row, and one that an ordinary start could explain
/// is watched until it has passed or has outlasted such a start.
async fn lasting_problems(caller: &Caller, args: &CheckArgs) -> anyhow::Result<CheckResult> {
    let mut outcome = survey(caller, args).await?;
    let started = Instant::now();
    let mut watched = outcome.findings.clone();
    let mut rechecks = 0;
    while !watched.is_empty() {
        tokio::time::sleep(RECHECK_DELAY).await;
        outcome = survey(caller, args).await?;
        let (lasting, new): (Vec<_>, Vec<_>) =
            outcome.findings.drain(..).partition(|problem| watched.iter().any(|before| before.id == problem.id));
        if !lasting.is_empty() && lasting.iter().all(|problem| has_settled(problem, started.elapsed())) {
            outcome.findings = lasting;
            break;
        }
        watched = lasting;
        // One cause can show as one problem after another, as when a host dies.
        if watched.is_empty() && rechecks < MAX_RECHECKS {
            rechecks += 1;
            watched = new;
            watched.retain(|problem| problem.code().settling_time().is_zero());
        }
    }
    Ok(outcome)
}

fn has_settled(problem: &Problem, watched_for: Duration) -> bool {
    let age = problem.since.and_then(|since| UNIX_EPOCH.checked_add(Duration::from_secs(since))?.elapsed().ok());
    age.unwrap_or_default().max(watched_for) >= problem.code().settling_time()
}

/// Prints this host's warnings.
async fn local(caller: &mut Caller) -> CommandResult {
    let report = caller.client.status().await?;
    let warnings = report.diagnosed_warnings().filter(|(_, diagnosis)| !diagnosis.exact().is_note());
    let warnings: Vec<String> = warnings.map(|(text, _)| text.to_owned()).collect();
    caller.show(&warnings, |warnings| lines(warnings))?;
    fail_silently_unless(warnings.is_empty())
}

async fn survey(caller: &Caller, args: &CheckArgs) -> anyhow::Result<CheckResult> {
    let survey = caller.client.survey().await?;
    let Some(host) = &args.host else {
        return Ok(CheckResult::new(survey));
    };
    CheckResult::about(survey, host)
        .ok_or_else(|| NotFoundError(format!("no host is called {host}: `weft host list` lists all hosts")).into())
}

/// The result of `weft check`: the size of the network, and its problems.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct CheckResult {
    /// The number of hosts that answered.
    pub hosts: usize,
    /// The number of established links between the hosts that answered.
    pub links: usize,
    /// The number of hosts that run each version.
    pub versions: BTreeMap<String, usize>,
    /// The problems found.
    pub findings: Vec<Problem>,
    /// The findings that may be intended, which leave the exit code alone.
    pub notes: Vec<Problem>,
}

impl CheckResult {
    /// Summarises a survey.
    pub(super) fn new(survey: Survey) -> Self {
        let answered: BTreeSet<_> = survey.hosts.iter().map(|host| host.name).collect();
        let mut versions = BTreeMap::new();
        let mut links = BTreeSet::new();
        for host in &survey.hosts {
            *versions.entry(host.version.clone()).or_default() += 1;
            let established =
                host.connections.iter().filter(|connection| connection.state == ConnectionState::Established);
            let peers = established.filter_map(|connection| connection.peer).filter(|peer| answered.contains(peer));
            links.extend(peers.map(|peer| (peer.min(host.name), peer.max(host.name))));
        }
        Self { hosts: survey.hosts.len(), links: links.len(), versions, findings: survey.problems, notes: survey.notes }
    }

    /// Analyses a survey and keeps the findings for one host, given by nickname or peer name; none if there is no such host.
    pub(super) fn about(survey: Survey, host: &str) -> Option<Self> {
        let silent = survey.silent.iter().map(|h| (h.name, &h.nickname));
        let known = survey.hosts.iter().map(|h| (h.name, &h.nickname));
        let name = peer_name(host).ok();
        let mut nicknames: Vec<String> = known
            .chain(silent)
            .filter(|(peer, nickname)| Some(*peer) == name || nickname.to_lowercase() == host.to_lowercase())
            .map(|(_, nickname)| nickname.clone())
            .collect();
        let is_known = !nicknames.is_empty();
        // Findings name hosts that never answered as well.
        nicknames.push(host.to_owned());
        let mut outcome = Self { notes: Vec::new(), ..Self::new(survey) };
        outcome.findings.retain(|finding| finding.hosts.iter().any(|host| nicknames.contains(host)));
        (is_known || !outcome.findings.is_empty()).then_some(outcome)
    }

    /// Formats the findings, one per line, followed by a summary line.
    pub(super) fn text(&self, paint: Paint, is_terminal: bool) -> String {
        let mut text = String::new();
        for found in &self.findings {
            let hosts = paint.bad(&found.hosts.join(", "));
            text += &if is_terminal {
                format!("{hosts}{}: {}\n", since(found), found.problem)
            } else {
                format!("{hosts}: {}\n", found.problem)
            };
        }
        text += &lines(self.notes.iter().map(|note| format!("note: {}", note.problem)));
        let versions = self.versions.iter().map(|(version, hosts)| match self.versions.len() {
            1 => format!("weft {version}"),
            _ => format!("weft {version} on {hosts}"),
        });
        let totals =
            format!("{}, {}, {}", count(self.hosts, "host"), count(self.links, "link"), joined(versions, ", "));
        text + &match self.findings.len() {
            0 => format!("{}: {totals}\n", paint.good("all is well")),
            found => format!("{}: {totals}\n", paint.bad(&count(found, "problem"))),
        }
    }
}

/// The delay between two surveys. Only problems that both show are reported.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// The most surveys that follow the first while each shows other problems than the last.
const MAX_RECHECKS: usize = 3;

#[cfg(test)]
mod tests {
    use weft_api::survey::{Silence, Silent};
    use weft_peer::find_problems;
    use weft_status::testing::peer;

    use super::*;

    fn survey() -> Survey {
        let silent = [8, 9].map(|n| Silent { name: peer(n), nickname: format!("host{n}"), why: Silence::Unreachable });
        let mut survey = Survey::default();
        survey.silent = silent.into();
        survey.problems = find_problems(&survey);
        survey
    }

    #[test]
    fn a_host_is_chosen_by_its_nickname_or_its_id() {
        for called in ["host9", "HOST9", &peer(9).to_string()] {
            assert_eq!(CheckResult::about(survey(), called).unwrap().findings.len(), 1, "{called}");
        }
        assert_eq!(CheckResult::about(survey(), "host7"), None);
    }
}
