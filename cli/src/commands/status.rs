//! `weft status`: the state of the router, or one part of it.

use clap::{Args, ValueEnum};
use weft_status as status;
use weft_terminal::caller::{Caller, CommandResult, NotFoundError};
use weft_weave as weave;

use super::host;

/// Show problems, the hosts and this host's state
///
/// A pipe or a file gets the labelled lines that scripts read.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft status   as this host sees it; `weft check` asks all hosts")]
pub struct StatusArgs {
    /// One part, in Weave Net's format
    #[arg(value_name = "PART", hide = true)]
    pub part: Option<StatusPart>,
}

/// A part of the status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum StatusPart {
    Targets,
    Connections,
    Peers,
    Macs,
    Dns,
    Ipam,
}

pub(super) async fn show(caller: &mut Caller, part: Option<StatusPart>) -> CommandResult {
    let report = caller.client.status().await.map_err(|error| super::migrate::with_advice(error.into()))?;
    let router = &report.router;
    let output = &mut caller.output;
    let shown = match part {
        None if weave::is_called_as_weave() => output.show(&report, |report, _| weave::status::overview(report)),
        None if output.is_terminal() && !output.is_json() => {
            let hosts = host::table(&host::with_roster(&caller.client, &report).await?).text(true);
            output.show(&report, |report, paint| status::terminal::overview(report, &hosts, paint))
        }
        None => output.show(&report, status::overview),
        Some(StatusPart::Connections) if weave::is_called_as_weave() => {
            output.show(&*router.connections, |all, _| weave::status::connections(all))
        }
        Some(StatusPart::Ipam) if weave::is_called_as_weave() && report.ipam.is_some() => {
            output.show(&report.ipam, |_, _| weave::status::ipam(&report))
        }
        Some(StatusPart::Targets) => output.show(&router.targets, |t, _| status::targets(t)),
        Some(StatusPart::Connections) => output.show(&*router.connections, status::connections),
        Some(StatusPart::Peers) => output.show(&*router.peers, status::peers),
        Some(StatusPart::Macs) => output.show(&router.macs, |macs, _| status::macs(macs)),
        Some(StatusPart::Dns) => {
            let dns = report.dns.as_ref().ok_or_else(|| disabled_error("DNS", "--no-dns"))?;
            output.show(dns, |dns, _| status::names(dns))
        }
        Some(StatusPart::Ipam) => {
            let first = report.all_pools().next();
            let ipam = first.ok_or_else(|| disabled_error("address allocation", "--ipalloc-range \"\""))?;
            output.show(ipam, |_, paint| status::pools(&report, paint))
        }
    };
    Ok(shown?)
}

/// Returns the error for a feature that a flag has disabled.
fn disabled_error(feature: &str, flag: &str) -> NotFoundError {
    NotFoundError(format!("{feature} is switched off on this router ({flag})"))
}
