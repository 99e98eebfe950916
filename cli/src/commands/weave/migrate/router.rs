//! Starts, reconfigures and removes weft's router for a migration, by running this program as a user would.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use tokio::time::{Instant, sleep};
use weft_api::Client;
use weft_settings::paths::{DEFAULT_PLUGIN_SOCKET, DEFAULT_STATE_DIR};

use crate::commands::reset::ResetArgs;

const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(10);
const NOT_STARTED: &str = "weft did not start";

/// A `weft launch` whose router answers, and that may still be waiting for Docker.
pub(super) struct Launching(Child);

/// This program with these first words.
pub(super) fn program(client: &Client, words: &[&str]) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("weft")
        .arg("--socket")
        .arg(client.socket())
        .args(words)
        // It may lead to Weave Net's proxy, which is about to end.
        .env_remove("DOCKER_HOST")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    command
}

/// The launch of a router that gives out no address unasked, since it does not know yet which are in use.
pub(super) fn launch_command(client: &Client) -> Command {
    // The router must outlive this process, regardless of variables and the configuration file.
    program(client, &["launch", "--foreground=false", "--ipalloc-shared"])
}

/// Starts the router; returns when it answers.
pub(super) async fn launch(client: &Client, command: &mut Command) -> anyhow::Result<Launching> {
    let mut child = command.spawn().context(NOT_STARTED)?;
    let begin = Instant::now();
    loop {
        let has_ended = child.try_wait().context(NOT_STARTED)?.is_some();
        if client.network().await.is_ok() {
            return Ok(Launching(child));
        }
        if has_ended || begin.elapsed() > START_TIMEOUT {
            let _ = child.kill();
            bail!("{NOT_STARTED}: {}", said(&child.wait_with_output()?));
        }
        sleep(POLL).await;
    }
}

impl Launching {
    /// Waits until Docker can use the router.
    pub(super) fn finish(self) -> anyhow::Result<()> {
        let ended = self.0.wait_with_output()?;
        ensure!(ended.status.success(), "{}", said(&ended));
        Ok(())
    }
}

/// Has the router give out addresses from now on. It is replaced without loss.
pub(super) fn begin_to_allocate(client: &Client) -> anyhow::Result<()> {
    let ended = program(client, &["restart", "--ipalloc-shared=false"]).output()?;
    ensure!(ended.status.success(), "{NOT_STARTED}: {}", said(&ended));
    Ok(())
}

fn said(ended: &Output) -> String {
    String::from_utf8_lossy(&ended.stderr).trim().replace('\n', "; ")
}

/// The arguments that remove all of weft from this host, with this bridge.
pub(super) fn reset_args(bridge: &str) -> anyhow::Result<ResetArgs> {
    let name = |text: &str| text.parse().map_err(|error: String| anyhow!(error));
    Ok(ResetArgs {
        force: true,
        identity: false,
        state_dir: DEFAULT_STATE_DIR.into(),
        bridge: name(bridge)?,
        tap: name("weft-tap")?,
        vxlan: name("weft-vx")?,
        plugin_socket: DEFAULT_PLUGIN_SOCKET.into(),
    })
}
