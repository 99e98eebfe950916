//! The migration steps on this host: the routers, the bridges, and their ports.
//!
//! Weave Net's bridge is renamed and kept for rollback, along with its router's port. All other ports move to weft's
//! bridge, which takes over the name.

use std::io::{self, Read};
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use weft_api::report::Router;
use weft_api::types::{AddName, Connect};
use weft_api::{Cidr, Client, ContainerId};
use weft_engines::AddressSpec;
use weft_engines::attach::HOST_PREFIX;
use weft_engines::attach::expose::{Masquerade, expose};
use weft_engines::docker::adopt::{Adopted, adopt};
use weft_linux::bridge::remove_address;
use weft_linux::host_lookup::look_up;
use weft_linux::{Netlink, NetlinkError, bridge_link};

use super::record::Record;
use super::weave_net::Report;
use super::{BRIDGE, Found, SECOND_BRIDGE, names};
use crate::commands::launch::greeting::until;
use crate::commands::reset::{ResetArgs, end_router, reset};
use crate::commands::stop::wait_until_stopped;
use crate::flag_parsers::{DEFAULT_PLUGIN_SOCKET, DEFAULT_STATE_DIR};
use crate::weave_name;

/// What Weave Net's bridge is called while weft has its name.
const OLD_BRIDGE: &str = "weave-old";
/// Name prefixes of the ports that stay on the old bridge: its router's, and those of joined bridges.
const ROUTER_PORTS: [&str; 2] = ["vethwe-", "vethweb"];
/// The name prefix of Weave Net's container ports.
const THEIR_PREFIX: &str = "vethwepl";
/// How many characters follow.
const THEIR_DIGITS: usize = 7;
/// Seconds that Weave Net's router gets to stop gracefully.
const STOP_TIMEOUT: i32 = 1;
/// How long weft may take to start, and to reach the others.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(20);
const NOT_STARTED: &str = "weft did not start";

/// The flags that let weft run beside Weave Net without conflicts.
const BESIDE: [&str; 7] = [
    "--bridge=weft",
    "--status-addr=",
    "--no-fastdp",
    "--no-plugin",
    "--no-proxy",
    "--ipalloc-init=consensus=1",
    "--ipalloc-shared",
];

/// Starts the router on the first host, beside Weave Net.
pub(super) async fn launch_beside(client: &Client, found: &Found, port: u16) -> anyhow::Result<()> {
    let Report { router, ipam, dns } = &found.report;
    let mut command = launch_command(client);
    command.args(BESIDE).arg(format!("--port={port}"));
    let range = ipam.as_ref().map_or("", |ipam| &ipam.range);
    command.arg(format!("--ipalloc-range={range}"));
    if let Some(dns) = dns {
        command.arg(format!("--dns-domain={}", dns.domain));
    }
    // Use the port that they will listen on after they migrate.
    let others = found.report.neighbours().into_iter();
    command.args(others.map(|ip| format!("{ip}:{}", router.port)));
    if let Some(password) = found.service.variable("WEAVE_PASSWORD") {
        command.env("WEFT_PASSWORD", password);
    }
    // The configuration file is for the time after the move.
    launch(client, command.env("WEFT_CONFIG", "")).await
}

fn launch_command(client: &Client) -> Command {
    let mut command = program(client);
    // The router must outlive this process, regardless of variables and the configuration file.
    command.args(["launch", "--foreground=false"]);
    command
}

/// Starts the router; returns when it answers.
async fn launch(client: &Client, command: &mut Command) -> anyhow::Result<()> {
    let mut child = command
        .stderr(Stdio::piped())
        .spawn()
        .context(NOT_STARTED)?;
    let begin = Instant::now();
    // The command exits only later, once Docker can use the router.
    while client.network().await.is_err() {
        let ended = child.try_wait().context(NOT_STARTED)?;
        if ended.is_some() || begin.elapsed() > START_TIMEOUT {
            let _ = child.kill();
            let mut message = String::new();
            let _ = child
                .stderr
                .take()
                .map(|mut e| e.read_to_string(&mut message));
            bail!("{NOT_STARTED}: {}", message.trim());
        }
        sleep(POLL).await;
    }
    // Discard the rest of its output.
    std::thread::spawn(move || child.wait_with_output());
    Ok(())
}

/// Starts the process that synchronizes the names of both networks.
pub(super) fn start_name_sync(client: &Client) {
    let mut command = program(client);
    command.args(["migrate", "names"]).stderr(Stdio::null());
    // If this fails, containers can still reach each other by address.
    let _ = command.process_group(0).spawn();
}

fn program(client: &Client) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("weft")
        .arg("--socket")
        .arg(client.socket())
        .stdin(Stdio::null())
        .stdout(Stdio::null());
    command
}

/// Stops the weft router that ran beside Weave Net, which it is about to replace. Its state is kept.
pub(super) async fn leave_both(client: &Client) -> anyhow::Result<()> {
    names::forget(client).await?;
    client.stop().await?;
    wait_until_stopped(client).await?;
    let links = Netlink::new()?;
    let list = bridge_link::list_beside(client.socket());
    bridge_link::part(&links, &list, BRIDGE).await?;
    Ok(links.del_link(SECOND_BRIDGE).await?)
}

/// Checks that something listens at this address.
pub(super) async fn reach(first: &str) -> io::Result<()> {
    let connecting = async {
        let (host, port) = first.rsplit_once(':').unwrap_or((first, ""));
        let port = port.parse().map_err(io::Error::other)?;
        let addresses = look_up(host.trim_matches(['[', ']']), port).await?;
        TcpStream::connect(&*addresses).await
    };
    timeout(Duration::from_secs(5), connecting)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map(drop)
}

/// Replaces Weave Net with weft.
pub(super) async fn take_over(
    client: &Client,
    found: &Found,
    record: &Record,
    peers: Vec<String>,
    first: Option<String>,
) -> anyhow::Result<Adopted> {
    let links = Netlink::new()?;
    let docker = &found.docker;
    docker.set_restart(&record.container, "no").await?;
    // From here on frames to other hosts wait.
    docker.stop(&record.container, STOP_TIMEOUT).await?;
    links.rename(BRIDGE, OLD_BRIDGE).await?;
    launch(client, launch_command(client).args(&first)).await?;
    plug_over(&links, OLD_BRIDGE, BRIDGE, |port| {
        !ROUTER_PORTS.iter().any(|prefix| port.starts_with(prefix))
    })
    .await?;
    if first.is_some() {
        // Attach containers even if no peer connects; anything that waits for peers is reported then.
        let is_connected = |router: &Router| router.target_status.iter().any(|t| t.connected);
        until(client, CONNECT_TIMEOUT, is_connected).await?;
        let (targets, replace) = (peers, true);
        client.connect(&Connect { targets, replace }).await?;
    }
    expose_again(client, &links, record).await?;
    let adopted = adopt(client, docker).await?;
    bring_names(client, &found.report).await?;
    bring_addresses(client, &found.report).await;
    Ok(adopted)
}

/// Moves ports from one bridge to another.
async fn plug_over(
    links: &Netlink,
    from: &str,
    to: &str,
    which: impl Fn(&str) -> bool,
) -> Result<(), NetlinkError> {
    let ports = links.list_ports(from).await?;
    for port in ports.iter().filter(|port| which(port)) {
        links.set_master(port, to).await?;
    }
    Ok(())
}

/// Keeps the host's exposed addresses on the network.
async fn expose_again(client: &Client, links: &Netlink, record: &Record) -> anyhow::Result<()> {
    let mut exposed = Vec::new();
    for (addr, prefix) in links.list_addresses(OLD_BRIDGE).await? {
        let Ok(cidr) = Cidr::new(addr, prefix) else {
            continue;
        };
        remove_address(links, OLD_BRIDGE, addr).await?;
        exposed.push(cidr);
    }
    if exposed.is_empty() {
        return Ok(());
    }
    let addresses: Vec<AddressSpec> = exposed.iter().copied().map(AddressSpec::Exact).collect();
    let record = Record {
        exposed,
        ..record.clone()
    };
    record.write()?;
    expose(client, &addresses, None, Masquerade::Everybody).await?;
    Ok(())
}

/// Registers the names that Weave Net had for this host's containers.
async fn bring_names(client: &Client, report: &Report) -> anyhow::Result<()> {
    let own = report
        .names()
        .filter(|name| name.origin == report.router.name);
    for name in own {
        let container = weave_name::holder(&name.container);
        let (Ok(container), Ok(addr)) = (ContainerId::new(container), name.address.parse()) else {
            continue;
        };
        let record = AddName {
            name: name.hostname.clone(),
            container,
            addr,
        };
        client.add_name(&record).await?;
    }
    Ok(())
}

/// Acquires the addresses that this host could allocate under Weave Net, and leaves them free for new containers.
async fn bring_addresses(client: &Client, report: &Report) {
    let Some(subnet) = own_subnet(report) else {
        return;
    };
    let holder = ContainerId::external();
    let asked = timeout(CONNECT_TIMEOUT, client.allocate(&holder, Some(subnet)));
    // If this fails, the router asks its peers, which have addresses once all hosts have moved.
    if let Ok(Ok(cidr)) = asked.await {
        let _ = client.free(&holder, cidr.addr()).await;
    }
}

/// The largest subnet that Weave Net had given to this host.
fn own_subnet(report: &Report) -> Option<Cidr> {
    let ipam = report.ipam.as_ref()?;
    let own = ipam
        .entries
        .iter()
        .flatten()
        .filter(|entry| entry.peer == report.router.name);
    own.filter_map(|entry| {
        let first: IpAddr = entry.token.parse().ok()?;
        let IpAddr::V4(addr) = first else { return None };
        let aligned = addr
            .to_bits()
            .trailing_zeros()
            .min(entry.size.checked_ilog2()?);
        Cidr::new(first, 32 - u8::try_from(aligned).ok()?).ok()
    })
    .min_by_key(|subnet| subnet.prefix())
}

/// Restores Weave Net's bridge with all containers, and removes weft from this host.
pub(super) async fn release(client: &Client, record: &Record) -> anyhow::Result<()> {
    let links = Netlink::new()?;
    let is_aside = links.exists(OLD_BRIDGE).await?;
    let args = reset_args(if is_aside { BRIDGE } else { SECOND_BRIDGE })?;
    // A running router would restore the names and the bridge of its ports.
    end_router(client, &args).await?;
    if is_aside && links.exists(BRIDGE).await? {
        // Ports with weft's prefix would be removed along with weft.
        for port in links.list_ports(BRIDGE).await? {
            if let Some(digits) = port.strip_prefix(HOST_PREFIX) {
                let digits = digits.get(..THEIR_DIGITS).unwrap_or(digits);
                let theirs = format!("{THEIR_PREFIX}{digits}");
                links.rename(&port, &theirs).await?;
            }
        }
        plug_over(&links, BRIDGE, OLD_BRIDGE, |port| port.starts_with("vethw")).await?;
    }
    reset(client, &args).await?;
    if is_aside {
        links.rename(OLD_BRIDGE, BRIDGE).await?;
    }
    for cidr in &record.exposed {
        links
            .add_address(BRIDGE, cidr.addr(), cidr.prefix())
            .await?;
    }
    Ok(())
}

/// Removes all of weft from this host, including this bridge.
pub(super) async fn clear(client: &Client, bridge: &str) -> anyhow::Result<()> {
    reset(client, &reset_args(bridge)?).await.map(drop)
}

fn reset_args(bridge: &str) -> anyhow::Result<ResetArgs> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_part_that_weave_net_had_given_to_a_host_is_found() {
        let report = include_str!("../../../tests/weave-net-report.json");
        let mut report: Report = serde_json::from_str(report).unwrap();
        assert_eq!(own_subnet(&report), Some("10.32.0.0/13".parse().unwrap()));
        assert_eq!(report.neighbours(), ["10.77.0.2", "10.77.0.3"]);
        assert_eq!(report.names().count(), 1);
        let ipam = report.ipam.as_mut().unwrap();
        ipam.entries.as_mut().unwrap()[0].size = 3;
        assert_eq!(own_subnet(&report), Some("10.32.0.0/31".parse().unwrap()));
        report.router.name = String::new();
        assert_eq!(own_subnet(&report), None);
    }
}
