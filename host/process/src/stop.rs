//! Waits for a router to exit after it was asked to stop.

use std::time::Duration;

use anyhow::Context;
use weft_api::{CallError, Client};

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

/// The time that a router has to stop: it notifies its peers and flushes its state.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const STOP_POLL: Duration = Duration::from_millis(50);
