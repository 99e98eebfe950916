//! `weft stop`: stops the router, and waits until it no longer answers.

use clap::Args;
use weft_api::{CallError, Client};
use weft_process::stop::wait_until_stopped;
use weft_terminal::caller::{Caller, CommandResult};

/// Stop the router
///
/// Containers of this host still reach each other.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft stop   until `systemctl start weft`, or `weft launch` if weft is not a service")]
pub struct StopArgs;

/// Stops the router and waits until it no longer answers. As in Weave Net, a router that is not running gets a
/// note, not an error.
pub(super) async fn run(caller: &mut Caller) -> CommandResult {
    match caller.client.stop().await {
        Err(CallError::NotRunning { .. }) => {
            remove_stale_pid_file(&caller.client);
            caller.output.note("the router is not running");
            Ok(())
        }
        Err(error) => Err(error.into()),
        Ok(()) => {
            caller.output.record_change(true);
            wait_until_stopped(&caller.client).await
        }
    }
}

/// Removes the PID file of a router that is not running, so that it is not started again as one that has crashed.
pub(super) fn remove_stale_pid_file(client: &Client) {
    let file = client.socket().with_file_name("weft.pid");
    let pid_text = std::fs::read_to_string(&file).unwrap_or_default();
    if pid_text.trim().parse().is_ok_and(|pid| !weft_linux::system::process::is_alive(pid)) {
        let _ = std::fs::remove_file(file);
    }
}
