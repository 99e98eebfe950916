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
use weft_api::Client;
use weft_api::types::Network;
use weft_daemon::process::stop::wait_until_stopped;
use weft_linux::Netlink;
use weft_linux::switch::bridge_link;
use weft_linux::system::files::try_lock;
use weft_linux::system::host_lookup::look_up;

use super::found::Found;
use super::settings::Settings;
use super::weave_net::Report;
use super::{BRIDGE, SECOND_BRIDGE, names, oversize, router};

/// The offset of weft's port from Weave Net's.
const PORT_STEP: u16 = 10;
/// The flags that let weft run beside Weave Net without conflicts.
const BESIDE: [&str; 6] =
    ["--bridge=weft", "--status-addr=", "--no-fastdp", "--no-plugin", "--no-proxy", "--ipalloc-init=consensus=1"];
/// What Weave Net's router sends first on a connection.
const GREETING: &[u8; 5] = b"weave";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const GREETING_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the mediator may take to notice that its work is over.
const END_TIMEOUT: Duration = Duration::from_secs(15);

/// The port of weft's router on the first host.
pub(super) fn port(report: &Report) -> u16 {
    report.router.port.saturating_add(PORT_STEP)
}

/// Whether the router with this network runs beside Weave Net.
pub(super) fn is_beside(network: &Network) -> bool {
    network.bridge == SECOND_BRIDGE
}

/// Starts the router beside Weave Net.
pub(super) async fn launch(client: &Client, found: &Found, settings: &Settings) -> anyhow::Result<()> {
    let mut command = router::launch_command(client);
    command.args(BESIDE).args(settings.flags_for_first_host());
    command.arg(format!("--port={}", port(&found.report)));
    // The port that they will listen on once they have moved.
    let (others, theirs) = (found.report.neighbours(), found.report.router.port);
    command.args(others.iter().map(|ip| format!("{ip}:{theirs}")));
    command.envs(settings.password().map(|text| ("WEFT_PASSWORD", text)));
    // The configuration file is for the time after the move.
    router::launch(client, command.env("WEFT_CONFIG", "")).await?.finish()
}

/// Joins the two networks.
pub(super) async fn join(client: &Client) -> anyhow::Result<()> {
    // While this host is alone, so that no other gets a share of the range that Weave Net still uses.
    if client.network().await?.pool.is_some() {
        client.prime().await?;
    }
    let list = bridge_link::list_beside(client.socket());
    bridge_link::join(&Netlink::new()?, &list, (SECOND_BRIDGE, BRIDGE)).await?;
    let mut mediator = router::program(client, &["migrate", "names"]);
    let started = mediator.stderr(Stdio::null()).process_group(0).spawn();
    started.context("cannot start the process that carries names between the networks")?;
    Ok(())
}

/// Carries names and large packets between the two networks while both exist, unless another process does.
pub(super) async fn mediate(client: &Client) -> anyhow::Result<()> {
    let Some(_lock) = lock(client)? else {
        return Ok(());
    };
    let weave = Found::detect().await?.weave;
    tokio::select! {
        () = names::sync(client, &weave) => Ok(()),
        never = oversize::relay() => match never {},
    }
}

/// Waits until no mediator runs.
pub(super) async fn mediator_ended(client: &Client) {
    let ended = async {
        while matches!(lock(client), Ok(None)) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    let _ = timeout(END_TIMEOUT, ended).await;
}

fn lock(client: &Client) -> io::Result<Option<File>> {
    let lock = File::create(client.socket().with_file_name("migrate.lock"))?;
    Ok(try_lock(&lock)?.then_some(lock))
}

/// Stops the router beside Weave Net. Its state is kept for the one that replaces both.
pub(super) async fn leave(client: &Client) -> anyhow::Result<()> {
    client.stop().await?;
    wait_until_stopped(client).await?;
    let links = Netlink::new()?;
    let list = bridge_link::list_beside(client.socket());
    bridge_link::part(&links, &list, BRIDGE).await?;
    Ok(links.del_link(SECOND_BRIDGE).await?)
}

/// Finds weft on the first host, given as `HOST[:PORT]`: beside Weave Net, or at Weave Net's port after `finish`.
/// Returns the host, and the host with that port.
pub(super) async fn find(typed: &str, report: &Report) -> anyhow::Result<(String, String)> {
    let split = typed.rsplit_once(':');
    let (host, ports) = match split.and_then(|(host, port)| Some((host, port.parse().ok()?))) {
        Some((host, given)) => (host, [given, report.router.port]),
        None => (typed, [port(report), report.router.port]),
    };
    let [likely, late] = ports;
    let port = match reach(host, likely, likely == late).await {
        Ok(()) => likely,
        Err(_) if reach(host, late, true).await.is_ok() => late,
        Err(error) => return Err(error.context(format!(
            "cannot reach weft on {host}:{likely}. Has `weft migrate start` been run there, and does its firewall let this host in?"
        ))),
    };
    Ok((host.to_owned(), format!("{host}:{port}")))
}

/// Checks that something other than Weave Net listens at an address.
async fn reach(host: &str, port: u16, may_be_weave: bool) -> anyhow::Result<()> {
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
