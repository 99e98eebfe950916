//! `weft stop`: stops the router, and waits until it no longer answers.

use std::time::Duration;

use anyhow::Context;
use clap::Args;
use weft_api::{CallError, Client};

use crate::caller::{Caller, Done};

/// Stop the router
///
/// Containers of this host still reach each other.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft stop   until the next `weft launch`")]
pub struct StopArgs;

/// Stops the router and waits until it no longer answers. As in Weave Net, a router that is not running gets a
/// note, not an error.
pub(super) async fn run(caller: &mut Caller) -> Done {
    match caller.client.stop().await {
        Err(CallError::NotRunning { .. }) => {
            forget_crash(&caller.client);
            caller.output.note("the router is not running");
            Ok(())
        }
        Err(error) => Err(error.into()),
        Ok(()) => wait_until_stopped(&caller.client).await,
    }
}

/// Removes the PID file of a router that is not running, so that it is not started again as one that has crashed.
pub(super) fn forget_crash(client: &Client) {
    let file = client.socket().with_file_name("weft.pid");
    let noted = std::fs::read_to_string(&file).unwrap_or_default();
    if noted.trim().parse().is_ok_and(|pid| !weft_linux::system::process::is_alive(pid)) {
        let _ = std::fs::remove_file(file);
    }
}

/// Waits until nothing answers on the socket.
///
/// # Errors
/// The router still answers after some seconds.
pub async fn wait_until_stopped(client: &Client) -> anyhow::Result<()> {
    let gone = async {
        while !matches!(client.network().await, Err(CallError::NotRunning { .. })) {
            tokio::time::sleep(STOP_POLL).await;
        }
    };
    tokio::time::timeout(STOP_TIMEOUT, gone).await.ok().with_context(|| {
        let socket = client.socket().display();
        format!("the router on {socket} still answers after {STOP_TIMEOUT:?}: look at its log")
    })
}

/// How long a router may take to stop: it notifies its peers and flushes its state.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const STOP_POLL: Duration = Duration::from_millis(50);
