//! `weft status`: the state of the router, or one part of it.

use clap::{Args, Subcommand, ValueEnum};

use crate::caller::{Caller, Done, Missing};
use crate::commands::check::found;
use crate::commands::launch::greeting::OPEN;
use crate::output::lines;
use crate::status;
use crate::weave;
use crate::weave_name;

/// Show the router's state
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft status               an overview, with warnings at the end
  weft status connections   which way leads to each host
  weft status --check       exit code 1 if there is a warning")]
pub struct StatusArgs {
    /// Print only the warnings; the exit code is 1 if there are any
    ///
    /// That anybody may join, because there is no password, does not count.
    #[arg(long, conflicts_with = "part")]
    pub check: bool,
    /// The part to print in detail [default: an overview]
    #[arg(value_name = "PART")]
    pub part: Option<StatusPart>,
}

impl From<PartCommand> for StatusPart {
    fn from(part: PartCommand) -> Self {
        match part {
            PartCommand::Peers => Self::Peers,
            PartCommand::Connections => Self::Connections,
            PartCommand::Targets => Self::Targets,
            PartCommand::Macs => Self::Macs,
            PartCommand::Ipam => Self::Ipam,
            PartCommand::Networks => Self::Networks,
            PartCommand::Dns => Self::Dns,
        }
    }
}

/// A part of the status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum StatusPart {
    /// Peers we were told to connect to
    Targets,
    /// Connections, and why some are missing
    Connections,
    /// All peers, with their connections
    Peers,
    /// Where each MAC is, how that is known, and the addresses it has
    Macs,
    /// All names
    Dns,
    /// Who owns how many addresses, and what waits for some
    Ipam,
    /// The networks there are, and who uses them
    Networks,
}

/// Parts of the status, by their own names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Subcommand)]
pub enum PartCommand {
    /// Show the peers
    #[command(hide = true)]
    Peers,
    /// Show the connections
    #[command(hide = true)]
    Connections,
    /// Show whom the router connects to
    #[command(hide = true)]
    Targets,
    /// Show where each MAC is
    #[command(hide = true)]
    Macs,
    /// Show who owns addresses
    #[command(hide = true)]
    Ipam,
    /// Show the networks
    #[command(hide = true)]
    Networks,
    /// Show all names
    #[command(hide = true)]
    Dns,
}

pub(super) async fn run(caller: &mut Caller, args: &StatusArgs) -> Done {
    if args.check {
        check(caller).await
    } else {
        show(caller, args.part).await
    }
}

pub(super) async fn show(caller: &mut Caller, part: Option<StatusPart>) -> Done {
    let report = caller.client.status().await?;
    let (router, output) = (&report.router, &mut caller.output);
    let shown = match part {
        None if weave_name::is_called() => {
            output.show(&report, |report, _| weave::status::overview(report))
        }
        None => output.show(&report, status::overview),
        Some(StatusPart::Connections) if weave_name::is_called() => output
            .show(&*router.connections, |all, _| {
                weave::status::connections(all)
            }),
        Some(StatusPart::Ipam) if weave_name::is_called() && report.ipam.is_some() => {
            output.show(&report.ipam, |_, _| weave::status::ipam(&report))
        }
        Some(StatusPart::Targets) => output.show(&router.targets, |t, _| status::targets(t)),
        Some(StatusPart::Connections) => output.show(&*router.connections, status::connections),
        Some(StatusPart::Peers) => output.show(&*router.peers, status::peers),
        Some(StatusPart::Macs) => output.show(&router.macs, |macs, _| status::macs(macs)),
        Some(StatusPart::Dns) => {
            let dns = report.dns.as_ref().ok_or_else(|| off("DNS", "--no-dns"))?;
            output.show(dns, |dns, _| status::names(dns))
        }
        Some(StatusPart::Ipam) => {
            let first = report.all_pools().next();
            let ipam = first.ok_or_else(|| off("address allocation", "--ipalloc-range \"\""))?;
            output.show(ipam, |_, paint| status::pools(&report, paint))
        }
        Some(StatusPart::Networks) => {
            output.show(&report.networks, |networks, _| status::networks(networks))
        }
    };
    Ok(shown?)
}

/// Prints only the warnings.
async fn check(caller: &mut Caller) -> Done {
    let mut warnings = caller.client.status().await?.warnings;
    warnings.retain(|warning| warning != OPEN);
    caller.show(&warnings, |warnings| lines(warnings))?;
    found(warnings.len())
}

/// The error for a feature that a flag has disabled.
fn off(what: &str, flag: &str) -> Missing {
    Missing(format!("{what} is switched off on this router ({flag})"))
}
