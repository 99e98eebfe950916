//! Starts, reconfigures and removes weft's router for a migration, by running this program as a user would.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::time::{Instant, sleep};
use weft_api::Client;
use weft_api::codes::Code;
use weft_settings::paths::{DEFAULT_PLUGIN_SOCKET, DEFAULT_STATE_DIR};
use weft_terminal::exit;

use crate::commands::reset::ResetArgs;

const ROUTER_START_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that the router may take to notice that the journal is gone.
const WARNING_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const NOT_STARTED: &str = "weft did not start";

/// A `weft launch` whose router answers, and that may still be waiting for Docker. It holds no process if the router
/// was running already.
pub(super) struct Launching(Option<Child>);

/// Returns a command that runs this program against the client's socket, with these first arguments.
pub(super) fn program(client: &Client, words: &[&str]) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("weft")
        .arg("--socket")
        .arg(client.socket())
        .args(words)
        // `DOCKER_HOST` may name Weave Net's proxy, which is about to stop.
        .env_remove("DOCKER_HOST")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    command
}

/// Returns the command that launches a router which allocates no addresses yet, since it does not know which are in
/// use.
pub(super) fn launch_command(client: &Client) -> Command {
    // The router must outlive this process, regardless of variables and the configuration file. `boot` decides what
    // starts at boot.
    program(client, &["launch", "--foreground=false", "--no-service", "--ipalloc-shared"])
}

/// Starts the router unless it runs, and returns when it answers.
pub(super) async fn launch(client: &Client, command: &mut Command) -> anyhow::Result<Launching> {
    let started = Instant::now();
    let mut child = None;
    while client.network().await.is_err() {
        let mut launch: Child = match child.take() {
            Some(launch) => launch,
            None => command.spawn().context(NOT_STARTED)?,
        };
        let status = launch.try_wait().context(NOT_STARTED)?;
        let has_failed = status.is_some_and(|status| !status.success() && !is_already_running(status));
        if has_failed || started.elapsed() > ROUTER_START_TIMEOUT {
            let _ = launch.kill();
            bail!("{NOT_STARTED}: {}", stderr(&launch.wait_with_output()?));
        }
        // A router of an interrupted run may still be starting or stopping. In that case the launch is repeated.
        if !status.is_some_and(is_already_running) {
            child = Some(launch);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(Launching(child))
}

impl Launching {
    /// Waits until Docker can use the router.
    pub(super) fn finish(self) -> anyhow::Result<()> {
        if let Some(launch) = self.0 {
            let output = launch.wait_with_output()?;
            ensure!(output.status.success() || is_already_running(output.status), "{}", stderr(&output));
        }
        Ok(())
    }
}

/// Returns whether the router gives out addresses without being asked for particular ones.
pub(super) async fn allocates(client: &Client) -> anyhow::Result<bool> {
    let settings = client.settings().await?.settings;
    Ok(!settings.iter().any(|setting| setting.name == "ipalloc-shared" && setting.value == "true"))
}

/// Restarts the router, without losing frames, so that it allocates addresses from now on.
pub(super) async fn begin_to_allocate(client: &Client) -> anyhow::Result<()> {
    if allocates(client).await? {
        return Ok(());
    }
    let output = program(client, &["restart", "--ipalloc-shared=false"]).output()?;
    ensure!(output.status.success(), "{NOT_STARTED}: {}", stderr(&output));
    Ok(())
}

/// Waits until the router has stopped warning that this host is half moved.
pub(super) async fn wait_until_not_half_moved(client: &Client) {
    let started = Instant::now();
    while let Ok(report) = client.status().await {
        let has_warning = report.diagnosed_warnings().any(|(_, diagnosis)| diagnosis.code == Code::HalfMoved);
        if !has_warning || started.elapsed() > WARNING_TIMEOUT {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_already_running(status: ExitStatus) -> bool {
    status.code() == Some(exit::ALREADY_RUNNING.into())
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ")
}

/// Returns the arguments of a reset that removes all of weft from this host, including this bridge.
pub(super) fn reset_args(bridge: &str) -> anyhow::Result<ResetArgs> {
    Ok(ResetArgs {
        force: true,
        identity: false,
        state_dir: DEFAULT_STATE_DIR.into(),
        bridge: bridge.parse().map_err(anyhow::Error::msg)?,
        tap: "weft-tap".parse().map_err(anyhow::Error::msg)?,
        vxlan: "weft-vx".parse().map_err(anyhow::Error::msg)?,
        plugin_socket: DEFAULT_PLUGIN_SOCKET.into(),
    })
}
