//! The host that is in both networks: a router of weft's beside Weave Net's, with their bridges joined.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use weft_api::types::Network;
use weft_api::{CallError, Client};
use weft_linux::Netlink;
use weft_linux::switch::bridge_link;
use weft_linux::system::files::try_lock;
use weft_linux::system::host_lookup::look_up;
use weft_process::stop::wait_until_stopped;
use weft_terminal::caller::Caller;

use super::installation::Installation;
use super::settings::Settings;
use super::weave_net::Report;
use super::{BRIDGE, SECOND_BRIDGE, names, oversize, router};

/// The flags that let weft run beside Weave Net without conflicts.
const COEXISTENCE_FLAGS: [&str; 6] =
    ["--bridge=weft", "--status-addr=", "--no-fastdp", "--no-plugin", "--no-proxy", "--ipalloc-init=consensus=1"];
/// The bytes that Weave Net's router sends first on a connection.
const GREETING: &[u8; 5] = b"weave";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const GREETING_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_POLL: Duration = Duration::from_millis(50);
/// The time that the mediator (see [`mediate`]) may take to start, or to notice that its work is over.
const MEDIATOR_TIMEOUT: Duration = Duration::from_secs(15);

/// The router of weft on the first host, as another host finds it.
pub(super) struct FirstHost {
    /// The host's name or address.
    pub(super) host: String,
    /// The host with the port at which weft listens now, as `HOST:PORT`.
    pub(super) target: String,
    /// True if `finish` has been run there, so that weft has Weave Net's port.
    pub(super) has_finished: bool,
}

impl FirstHost {
    /// Finds weft on a host that was typed as `HOST[:PORT]`: beside Weave Net, or at Weave Net's port after `finish`.
    pub(super) async fn find(typed: &str, report: &Report) -> anyhow::Result<Self> {
        let final_port = report.router.port;
        let split = typed.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, likely_port) = split.unwrap_or((typed, port(report)));
        let port = match probe(host, likely_port, likely_port == final_port).await {
            Ok(()) => likely_port,
            Err(_) if probe(host, final_port, true).await.is_ok() => final_port,
            Err(error) => return Err(error.context(format!(
                "cannot reach weft on {host}:{likely_port}. Has `weft migrate start` been run there, and does its firewall let this host in?"
            ))),
        };
        Ok(Self { host: host.to_owned(), target: format!("{host}:{port}"), has_finished: port == final_port })
    }
}

/// Returns the port of weft's router on the first host, while it runs beside Weave Net.
pub(super) fn port(report: &Report) -> u16 {
    report.router.port.saturating_add(weft_wire::weave::FIRST_HOST_PORT_OFFSET)
}

/// Returns whether the router with this network runs beside Weave Net.
pub(super) fn is_beside(network: &Network) -> bool {
    network.bridge == SECOND_BRIDGE
}

/// Starts weft beside Weave Net and joins the two networks, or completes an interrupted attempt.
pub(super) async fn start(caller: &mut Caller, installation: &Installation, settings: &Settings) -> anyhow::Result<()> {
    let Caller { client, output } = caller;
    output.note("starting weft beside Weave Net");
    launch(client, installation, settings).await?;

    output.note("joining the two bridges");
    // Create the ring while this host is alone, so that no other gets a share of the range that Weave Net still uses.
    if client.network().await?.pool.is_some() {
        client.prime().await?;
    }
    let list = bridge_link::list_beside(client.socket());
    bridge_link::join(&Netlink::new()?, &list, (SECOND_BRIDGE, BRIDGE)).await?;

    output.note("starting the process that carries names between the networks");
    let mut mediator = router::program(client, &["migrate", "names"]);
    mediator.stderr(Stdio::null()).process_group(0).spawn().context("cannot start that process")?;
    ensure!(wait_for_mediator(client, true).await, "that process has ended: does Weave Net still run?");
    Ok(())
}

async fn launch(client: &Client, installation: &Installation, settings: &Settings) -> anyhow::Result<()> {
    let mut command = router::launch_command(client);
    command.args(COEXISTENCE_FLAGS).args(settings.flags_for_first_host());
    command.arg(format!("--port={}", port(&installation.report)));
    // Once the neighbours have moved, weft listens there on Weave Net's port.
    let weave_port = installation.report.router.port;
    command.args(installation.report.neighbours().iter().map(|ip| format!("{ip}:{weave_port}")));
    command.envs(settings.password().map(|text| ("WEFT_PASSWORD", text)));
    // The configuration file is for the time after the move.
    router::launch(client, command.env("WEFT_CONFIG", "")).await?.finish()
}

/// Runs the mediator, which syncs names and relays oversized packets between both networks. Returns at once if one
/// runs.
pub(super) async fn mediate(client: &Client) -> anyhow::Result<()> {
    // `wait_for_mediator` holds the lock for an instant, so one refusal does not show that another mediator runs.
    let mut held = lock(client)?;
    if held.is_none() {
        sleep(LOCK_POLL / 2).await;
        held = lock(client)?;
    }
    let Some(_lock) = held else {
        return Ok(());
    };
    let weave = Installation::detect().await?.weave;
    tokio::select! {
        () = names::sync(client, &weave) => Ok(()),
        never = oversize::relay() => match never {},
    }
}

/// Waits until no mediator runs.
pub(super) async fn mediator_ended(client: &Client) {
    wait_for_mediator(client, false).await;
}

/// Waits until a mediator runs, or until none does. Returns false on timeout.
async fn wait_for_mediator(client: &Client, should_run: bool) -> bool {
    let reached = async {
        while matches!(lock(client), Ok(None)) != should_run {
            sleep(LOCK_POLL).await;
        }
    };
    timeout(MEDIATOR_TIMEOUT, reached).await.is_ok()
}

/// Takes the mediator's lock. Returns `None` if another process holds it.
fn lock(client: &Client) -> io::Result<Option<File>> {
    let lock = File::create(client.socket().with_file_name("migrate.lock"))?;
    Ok(try_lock(&lock)?.then_some(lock))
}

/// Stops the router beside Weave Net, if it still runs. Its state is kept for the one that replaces both.
pub(super) async fn leave(client: &Client) -> anyhow::Result<()> {
    match client.network().await {
        Ok(network) if is_beside(&network) => {
            client.stop().await?;
            wait_until_stopped(client).await?;
        }
        Ok(_) | Err(CallError::NotRunning { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let links = Netlink::new()?;
    let list = bridge_link::list_beside(client.socket());
    bridge_link::disconnect(&links, &list, BRIDGE).await?;
    Ok(links.del_link(SECOND_BRIDGE).await?)
}

/// Checks that something other than Weave Net listens at an address.
async fn probe(host: &str, port: u16, may_be_weave: bool) -> anyhow::Result<()> {
    let connecting = async {
        let addresses = look_up(host.trim_matches(['[', ']']), port).await?;
        TcpStream::connect(&*addresses).await
    };
    let mut stream = timeout(CONNECT_TIMEOUT, connecting).await.context("no answer")??;
    let mut first = [0; GREETING.len()];
    if may_be_weave {
        let _ = timeout(GREETING_TIMEOUT, stream.read_exact(&mut first)).await;
    }
    ensure!(first != *GREETING, "Weave Net listens there");
    Ok(())
}
