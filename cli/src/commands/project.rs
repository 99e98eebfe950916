//! `weft project`: the commands for a Compose project that spans hosts.

use clap::Subcommand;
use weft_compose::take::{self, TakeArgs};
use weft_terminal::caller::{Caller, CommandResult};

/// Manage a Compose project across its hosts
#[derive(Debug, Clone, Subcommand)]
pub enum ProjectCommand {
    /// Make this host the home of a service with data, so that only its copy gets clients
    Take(TakeArgs),
}

pub(super) async fn run(caller: &mut Caller, command: &ProjectCommand) -> CommandResult {
    match command {
        ProjectCommand::Take(args) => take::run(caller, args).await,
    }
}
