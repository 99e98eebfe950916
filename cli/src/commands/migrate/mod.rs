//! `weft migrate`: moves a Weave Net cluster to weft, host by host, while its containers keep running.
//!
//! ```text
//!   host1: start            weft beside Weave Net: the one host that is in both networks
//!   host2, host3: move      Weave Net ends there, weft takes over its containers
//!   host1: finish           the same for the first host
//! ```
//! Containers keep their interfaces, addresses, MACs and names. Only one host may bridge the two networks: two would
//! create a forwarding loop.
//!
//! Each address is allocated by only one system. Weave Net keeps the ranges of hosts that have not moved, since weft on
//! the first host hands out only addresses that are explicitly requested (`--ipalloc-shared`). A host that moves
//! requests its containers' addresses and the rest of its own range.

mod host;
mod names;
mod record;
mod settings;
mod weave_net;

use std::path::Path;

use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use weft_engines::docker_client::{Docker, Service};
use weft_linux::{Netlink, bridge_link};

use crate::caller::{Caller, Done};
use crate::commands::env::DOCKER_SOCKET;
use crate::with_causes;
use record::Record;
use settings::Beyond;
use weave_net::{Report, WeaveNet, ips};

/// Move a running cluster of Weave Net to weft, host by host
#[derive(Debug, Clone, Subcommand)]
#[command(after_help = "\
Examples:
  weft migrate start        on the first host
  weft migrate move host1   on each other one, where host1 is the first
  weft migrate finish       on the first host, at the end")]
pub enum Step {
    /// First, on one host: run weft beside Weave Net, and carry frames between the two
    ///
    /// Containers of this host stay with Weave Net until `finish`. After a restart of the host, run it again.
    Start,
    /// Then on each other host, one after the other: have weft take over from Weave Net
    ///
    /// Running containers keep their addresses, MACs and names, and notice a pause of about a second.
    Move {
        /// The host where `start` was run, as HOST[:PORT]
        #[arg(value_name = "FIRST_HOST")]
        first: String,
    },
    /// On a host that was moved: go back to Weave Net
    Back,
    /// Last, on the first host, when all others are moved: move it too
    Finish,
    /// Keep the names of both networks alike; started by `start`
    #[command(hide = true)]
    Names,
}

pub(super) async fn run(caller: &mut Caller, step: Step) -> Done {
    match step {
        Step::Start => start_migration(caller).await,
        Step::Move { first } => move_host(caller, &first).await,
        Step::Back => move_back(caller).await,
        Step::Finish => finish_migration(caller).await,
        Step::Names => {
            names::sync(&caller.client, &WeaveNet::of_host()).await;
            Ok(())
        }
    }
}

async fn start_migration(caller: &mut Caller) -> anyhow::Result<()> {
    let found = Found::detect().await?;
    let port = found.report.router.port + PORT_STEP;
    match caller.client.network().await {
        // Again after a restart of the host, or of Weave Net.
        Ok(network) if network.bridge == SECOND_BRIDGE => {}
        Ok(_) => bail!(RUNNING),
        Err(_) => host::launch_beside(&caller.client, &found, port).await?,
    }
    let links = Netlink::new()?;
    let list = bridge_link::list_beside(caller.client.socket());
    bridge_link::join(&links, &list, (SECOND_BRIDGE, BRIDGE)).await?;
    host::start_name_sync(&caller.client);
    let others = found.report.neighbours();
    caller.explain(&[format!(
        "this host is in both networks now. On each other host ({}), one after the other: `weft migrate move HOST:{port}`, where HOST is this one; then here: `weft migrate finish`",
        others.join(", ")
    )]);
    Ok(())
}

async fn move_host(caller: &mut Caller, first: &str) -> anyhow::Result<()> {
    ensure!(caller.client.network().await.is_err(), RUNNING);
    let found = Found::detect().await?;
    let first = match first.rsplit_once(':') {
        Some(_) => first.to_owned(),
        None => format!("{first}:{}", found.report.router.port + PORT_STEP),
    };
    host::reach(&first)
        .await
        .with_context(|| format!("cannot reach weft on {first}. Has `weft migrate start` been run there, and does its firewall let this host in?"))?;
    let peers = found.report.neighbours();
    let record = found.prepare(&peers)?;
    take_over(caller, &found, &record, peers, Some(first)).await
}

async fn finish_migration(caller: &mut Caller) -> anyhow::Result<()> {
    let here = caller
        .client
        .status()
        .await
        .ok()
        .filter(|report| report.network.bridge == SECOND_BRIDGE)
        .context("`weft migrate start` was not run on this host")?;
    let found = Found::detect().await?;
    let left = found.report.neighbours();
    ensure!(
        left.is_empty(),
        "these hosts are still on Weave Net: {}. Run `weft migrate move` there first",
        left.join(", ")
    );
    let connections = here.router.connections.iter();
    let peers = ips(connections.map(|connection| &connection.address));
    let record = found.prepare(&peers)?;
    let ended = host::leave_both(&caller.client).await;
    ended.map_err(halfway)?;
    take_over(caller, &found, &record, peers, None).await
}

/// Moves this host to weft; `first` is the peer to dial if the others are not reachable at their final addresses.
async fn take_over(
    caller: &mut Caller,
    found: &Found,
    record: &Record,
    peers: Vec<String>,
    first: Option<String>,
) -> anyhow::Result<()> {
    let moved = host::take_over(&caller.client, found, record, peers, first).await;
    let adopted = moved.map_err(halfway)?;
    let mut notes = vec![format!(
        "weft has taken over from Weave Net on this host, with {} containers{}",
        adopted.containers.len(),
        if adopted.containers.is_empty() {
            String::new()
        } else {
            format!(": {}", adopted.containers.join(", "))
        }
    )];
    let left = adopted.left.iter();
    notes.extend(left.map(|why| format!("this one is not on the network: {why}")));
    notes.push(format!(
        "its settings are in {}; have it start with the host as docs/install.md says. `weft migrate back` goes back to Weave Net",
        crate::config_file::USUAL
    ));
    caller.explain(&notes);
    Ok(())
}

async fn move_back(caller: &mut Caller) -> anyhow::Result<()> {
    let Some(record) = Record::read()? else {
        let network = caller.client.network().await;
        ensure!(
            network.is_ok_and(|network| network.bridge == SECOND_BRIDGE),
            "this host was not moved by `weft migrate`: there is no {}",
            record::path().display()
        );
        // The first host, which still runs Weave Net.
        host::clear(&caller.client, SECOND_BRIDGE).await?;
        caller.explain(&["this host is in Weave Net's network alone again".to_owned()]);
        return Ok(());
    };
    host::release(&caller.client, &record).await?;
    settings::remove()?;
    let docker = Docker::open_at(DOCKER_SOCKET.as_ref()).await?;
    docker
        .set_restart(&record.container, &record.restart)
        .await?;
    docker.start(&record.container).await?;
    record.remove()?;
    caller.explain(&["Weave Net has this host again".to_owned()]);
    Ok(())
}

/// Weave Net's bridge, and weft's where a host has moved.
const BRIDGE: &str = "weave";
/// Weft's bridge on the first host, while Weave Net still has the other.
const SECOND_BRIDGE: &str = "weft";
/// The offset of weft's port from Weave Net's on the first host, during the migration.
const PORT_STEP: u16 = 10;

/// Weave Net on this host.
struct Found {
    weave: WeaveNet,
    report: Report,
    service: Service,
    docker: Docker,
}

impl Found {
    async fn detect() -> anyhow::Result<Self> {
        let weave = WeaveNet::of_host();
        let docker = Docker::open_at(DOCKER_SOCKET.as_ref()).await?;
        let service = docker
            .service(&weave.container)
            .await?
            .filter(|service| service.running)
            .with_context(|| {
                format!(
                    "Docker has no running container {}: only what `weave launch` has started can be moved, and Kubernetes' Weave Net not yet",
                    weave.container
                )
            })?;
        let is_bridge = Path::new("/sys/class/net").join(BRIDGE).join("bridge");
        ensure!(
            is_bridge.is_dir(),
            "Weave Net's `{BRIDGE}` is not a bridge but an Open vSwitch datapath, whose ports cannot be moved while in use: start Weave Net again without WEAVE_NO_BRIDGED_FASTDP first"
        );
        Ok(Self {
            report: weave.report().await?,
            weave,
            service,
            docker,
        })
    }

    /// Writes weft's settings and the rollback record, before anything is changed.
    fn prepare(&self, peers: &[String]) -> anyhow::Result<Record> {
        let beyond = Beyond {
            password: self.service.variable("WEAVE_PASSWORD"),
            mtu: self.service.argument("--mtu"),
            peers,
        };
        settings::write(&self.report, &beyond)?;
        let record = Record {
            container: self.weave.container.clone(),
            restart: self.service.restart.clone(),
            exposed: Vec::new(),
        };
        record.write()?;
        Ok(record)
    }
}

/// Marks an error that leaves the host half migrated.
fn halfway(error: anyhow::Error) -> anyhow::Error {
    let text = format!(
        "{}. The host is half moved: `weft migrate back` takes it back to Weave Net",
        with_causes(&error)
    );
    error.context(text)
}

const RUNNING: &str = "weft runs on this host already. If it was only tried out, `weft reset` makes room for the move";
