//! `weft check`: shows the problems of all hosts, each on one line: where, what, and what to do.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use weft_api::monitoring::Problem;
use weft_api::report::ConnectionState;
use weft_api::survey::Survey;
use weft_settings::parse::duration;
use weft_status::terminal::since;
use weft_terminal::caller::{Caller, CommandResult, fail_silently_unless};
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
        let outcome = CheckResult::new(caller.client.check(args.host.clone()).await?);
        let is_terminal = caller.output.is_terminal();
        caller.output.show(&outcome, |outcome, paint| outcome.text(paint, is_terminal))?;
        match args.every {
            Some(pause) => tokio::time::sleep(pause).await,
            None => return fail_silently_unless(outcome.findings.is_empty()),
        }
    }
}

/// Prints this host's warnings.
async fn local(caller: &mut Caller) -> CommandResult {
    let report = caller.client.status().await?;
    let warnings = report.diagnosed_warnings().filter(|(_, diagnosis)| !diagnosis.exact().is_note());
    let warnings: Vec<String> = warnings.map(|(text, _)| text.to_owned()).collect();
    caller.show(&warnings, |warnings| lines(warnings))?;
    fail_silently_unless(warnings.is_empty())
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
