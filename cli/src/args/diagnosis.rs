//! The arguments of the diagnostic commands.

use std::time::Duration;

use clap::Args;

use super::policy::{Destination, destination};
use crate::values::duration;

/// Arguments of `trace`.
#[derive(Debug, Clone, Args)]
pub struct TraceArgs {
    /// A container of this host: its name on the network, or as `weft attach` takes it
    #[arg(value_name = "FROM")]
    pub from: String,
    /// Name or address of the container that is not reached, with the port if there is one
    #[arg(value_name = "TO[:PORT[/udp]]", value_parser = destination)]
    pub to: Destination,
}

/// Arguments of `check`.
#[derive(Debug, Clone, Args)]
pub struct CheckArgs {
    /// Show only what concerns this host
    #[arg(long, value_name = "HOST")]
    pub host: Option<String>,
    /// Repeat the check at this interval, such as 30s
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub every: Option<Duration>,
}

pub(crate) const PING_HELP: &str = "\
Examples:
  weft ping web          a container, by its name
  weft ping 10.32.0.5    a container, by its address
  weft ping host2        a host";
pub(crate) const TRACE_HELP: &str = "\
Examples:
  weft trace web db:5432    why web does not reach db, step by step";
pub(crate) const CHECK_HELP: &str = "\
Examples:
  weft check                          once, for all hosts
  weft check --host host2             what concerns host2
  weft check || mail -s weft admin    from cron";
