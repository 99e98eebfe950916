//! `weft project`: the commands for a Compose project that spans hosts.

use clap::Subcommand;
use weft_compose::take::{self, TakeArgs};
use weft_terminal::caller::{Caller, CommandResult};

/// Manage a Compose project across its hosts
#[derive(Debug, Clone, Subcommand)]
#[command(after_help = "Examples:
  weft project take db   clients get this host's copy of db, and no other")]
pub enum ProjectCommand {
    /// Make this host the home of a service with data, so that only its copy gets clients
    #[command(after_help = "Examples:
  weft project take db           in the project's folder
  weft project take db -p shop   from anywhere")]
    Take(TakeArgs),
}

pub(super) async fn run(caller: &mut Caller, command: &ProjectCommand) -> CommandResult {
    match command {
        ProjectCommand::Take(args) => take::run(caller, args).await,
    }
}
