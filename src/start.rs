//! Assembles and runs a router: the startup order, and the ways it can fail.
//!
//! Arguments, permissions and the absence of a second router are checked before the host is touched. The control socket
//! comes up last, so that clients always find a complete router.

use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use arc_swap::ArcSwap;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tracing::{debug, info, warn};
use weft_cli::LaunchArgs;
use weft_cli::commands::launch::Password;
use weft_dataplane::{DataPlane, Forwarding};
use weft_linux::busy_resources::retry_while_busy;
use weft_linux::executor;
use weft_linux::reconcile::Kernel;
use weft_peer::{Peer, Start, run_number};
use weft_router::{Identity, Psk};
use weft_wire::PeerUid;

use crate::clock::now;
use crate::config::{Config, Run};
use crate::daemon::streams::{self, Streams};
use crate::daemon::{Daemon, Forwarder, Handle, Io, Sources, Waiting, dns_address, settings};
use crate::docker_sockets::DockerSockets;
use crate::http::status_page::{self, flows::RecentFlows};
use crate::kubernetes::Kubernetes;
use crate::machine_identity::{AnotherMachine, Machine, Verdict};
use crate::program::{ReadAgain, start_over};
use crate::resolver::{self, Resolver};
use crate::runtime_files::RuntimeFiles;
use crate::state::{
    Launched, PoolState, RuntimeCopy, State, StateError, Store, Writer, history, neighbours,
};
use crate::{http, log, plugin, proxy, survivors};

/// Events that may wait for the loop; a sender waits when there are more.
const MAX_EVENTS: usize = 1024;
/// How long an exiting router waits for firewall tools that it started. Less than its successor waits for the lock.
const TOOLS_TIMEOUT: Duration = Duration::from_secs(3);

/// Another router runs here.
#[derive(Debug, thiserror::Error)]
#[error("weft is already running ({0}); you can stop it with `weft stop`")]
pub struct AlreadyRunning(pub String);

/// Runs the router in this process until it is told to stop. The state stays locked until the process ends.
pub fn run(
    args: &LaunchArgs,
    socket: &Path,
    password: Option<&Password>,
    read_again: ReadAgain,
) -> anyhow::Result<()> {
    if !weft_linux::has_net_admin() {
        bail!(
            "weft needs the right to change the network (CAP_NET_ADMIN): run it as root, or give the container `--cap-add NET_ADMIN`"
        );
    }
    weft_linux::allocator::use_one_heap();
    let runtime = executor::new()?;
    let (identity, found) = runtime.block_on(open_state(&args.host.state_dir))?;
    // Only the process's end releases it. Whoever gets it next then finds the TAPs free, and no firewall tool of ours
    // about to write a rule.
    std::mem::forget(found.store.share_lock()?);
    let done = runtime.block_on(async {
        let (config, mut daemon, handle) =
            assemble(args, socket, password, identity, found).await?;
        open_pages(args, &config, &handle).await?;
        daemon.prepare().await?;
        let files = RuntimeFiles::open(&config.host.socket, &config.host.state_dir, &handle.0)?;
        announce(args, &config, &handle, read_again)?;
        if let Err(error) = weft_linux::priority::raise_control() {
            debug!(%error, "the event loop runs at normal priority");
        }
        let done = daemon.run().await;
        files.close();
        anyhow::Ok(done?)
    });
    runtime.shutdown_timeout(TOOLS_TIMEOUT);
    match done {
        Err(error) if error.is::<AnotherMachine>() => {
            warn!("{error}: starting again");
            log::flush();
            // The new process has the priority of this thread.
            if let Err(error) = weft_linux::priority::restore() {
                debug!(%error, "the event loop keeps its priority");
            }
            Err(start_over(password))
        }
        done => done,
    }
}

/// Starts the peer and all that it acts on.
async fn assemble(
    args: &LaunchArgs,
    socket: &Path,
    password: Option<&Password>,
    identity: Identity,
    mut found: Found,
) -> anyhow::Result<(Config, Daemon, Handle)> {
    let run = Run {
        own: identity.peer_name(),
        uid: PeerUid(random_u64()?),
        generation: run_number(now().unix_seconds(), random_u64()?, found.state.generation),
        password: password.is_some(),
    };
    let mut config = Config::new(args, socket, run)?;
    config.peer.copied_state = found
        .set_aside
        .as_ref()
        .map(|path| path.display().to_string());
    let disk_failure = found.begin_run(&config).await?;
    let (mesh, state_dir) = (&config.peer.mesh, &config.host.state_dir);

    let started = Kernel::start(config.kernel()).await?;
    if let Some(dns) = &config.dns {
        resolver::address::reserve(
            &started.kernel.netlink(),
            &config.peer.bridge,
            dns.address(),
            &config.ranges(),
        )
        .await?;
    }
    let listen_on = streams::listen_address(config.host.address, mesh.port);
    let in_use = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    let listener = retry_while_busy(in_use, || streams::listen(listen_on))
        .await
        .map_err(|error| streams::not_listening("TCP", listen_on, error))?;
    let udp = retry_while_busy(in_use, || weft_linux::udp::bind_udp(listen_on))
        .await
        .map_err(|error| streams::not_listening("UDP", listen_on, error))?;

    let start = Start {
        identity,
        password: password
            .map(|password| Psk::derive(password.as_str(), &mesh.cluster))
            .transpose()?,
        state: weft_peer::state::State {
            pools: found
                .state
                .pools
                .values()
                .map(PoolState::saved)
                .collect::<Result<_, _>>()?,
            names: found.state.names.clone(),
            sections: found.state.sections(),
            history: history::load(state_dir),
            neighbours: neighbours::load(state_dir),
        },
        disk_failure,
        ports: started.ports,
        addresses: started.addresses,
        seeds: [random_seed()?, random_seed()?],
    };
    let peer = Peer::new(config.peer.clone(), start, now())?;
    let names = Arc::new(ArcSwap::from_pointee(peer.resolvable_names()));
    let resolver = config
        .dns
        .clone()
        .map(|dns| Resolver::start(dns, names))
        .transpose()?;
    let forwarding = Forwarding::empty(config.peer.name, dns_address(&config.peer));
    let (data, data_plane) = DataPlane::start(started.tap, udp, forwarding, random_u64()? as u32)?;
    let (events, mailbox) = mpsc::channel(MAX_EVENTS);
    tokio::spawn(streams::accept_all(listener, events.clone()));
    let io = Io {
        streams: Streams::new(events.clone(), config.host.address, mesh.port),
        forwarder: Forwarder::new(data),
        kernel: started.kernel,
        writer: Writer::start(found.store, found.state, found.doubt)?,
        resolver,
        kubernetes: config
            .kubernetes
            .clone()
            .map(Kubernetes::start)
            .transpose()?,
        state_dir: state_dir.clone(),
        waiting: Waiting::default(),
    };
    let sources = Sources {
        mailbox,
        data_plane,
        kernel: started.reports,
    };
    let daemon = Daemon::new(peer, io, sources, args.settings.clone());
    Ok((config, daemon, Handle(events)))
}

/// Serves the pages that all local users may read.
async fn open_pages(args: &LaunchArgs, config: &Config, daemon: &Handle) -> anyhow::Result<()> {
    let pages = http::pages(daemon.clone(), RecentFlows::new(&config.host.socket));
    if let Some(addr) = config.host.status_addr {
        open_page(addr, "--status-addr", pages.clone()).await?;
    }
    if let Some(addr) = args.weave.http_addr.as_ref().and_then(|at| at.0) {
        open_page(addr.0, "--http-addr", http::weave::pages(daemon.clone())).await?;
    }
    if let Some(addr) = args.weave.metrics_addr.as_ref().and_then(|at| at.0) {
        open_page(addr.0, "--metrics-addr", pages).await?;
    }
    Ok(())
}

/// Starts what needs a complete router, and tells the service manager.
fn announce(
    args: &LaunchArgs,
    config: &Config,
    daemon: &Handle,
    read_again: ReadAgain,
) -> io::Result<()> {
    let (peer, socket) = (&config.peer, &config.host.socket);
    if let Err(error) =
        Launched::new(&args.settings, peer.mesh.password).save(&config.host.state_dir)
    {
        warn!(%error, "cannot save the launch settings for the next run");
    }
    listen_to_signals(daemon, read_again)?;
    start_plugin(args, socket);
    proxy::keep_running(socket, &args.host, &args.weave.proxy_flags);
    let docker = DockerSockets::expected(args, socket);
    tokio::spawn(async move {
        docker.open().await;
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    });
    info!(name = %peer.name, nickname = %peer.nickname, port = peer.mesh.port, "weft {} is up", peer.version);
    if peer.ipam.default_subnets.len() > 1 && !weft_linux::attach::has_ipv6() {
        warn!("this host has no IPv6, so its containers get IPv4 addresses only");
    }
    Ok(())
}

/// The state as it is at the start.
struct Found {
    store: Store,
    state: State,
    /// Nobody has heard of this peer yet.
    is_new: bool,
    /// Where the copy of another host's state is, if it was one.
    set_aside: Option<PathBuf>,
    /// The marks of the machine it was written on, if it is not clear yet whether that is this one.
    doubt: Option<Machine>,
}

impl Found {
    /// Adds the containers that the state lacks, and writes it with the number of this run. Returns why that failed, if so.
    async fn begin_run(&mut self, config: &Config) -> anyhow::Result<Option<String>> {
        let runtime_copy = RuntimeCopy::new(&config.host.socket, config.peer.name);
        let last_run = runtime_copy.load(&self.state);
        survivors::recover(config, &mut self.state, last_run.as_ref(), self.is_new).await?;
        self.store.runtime_copy = Some(runtime_copy);
        self.state.generation = config.peer.generation;
        self.state.stopped_cleanly = false;
        match self.store.save(&self.state) {
            // An existing peer can run without saving for a while, and its containers need it.
            Err(error) if !self.is_new => Ok(Some(format!("{:#}", anyhow::Error::from(error)))),
            saved => Ok(saved.map(|()| None)?),
        }
    }
}

async fn open_state(dir: &Path) -> anyhow::Result<(Identity, Found)> {
    let store = match Store::open_when_free(dir).await {
        Err(StateError::Locked(dir)) => {
            return Err(AlreadyRunning(format!("its state is in {}", dir.display())).into());
        }
        opened => opened?,
    };
    let new = || anyhow::Ok(State::new(&Identity::generate(&mut seeded()?)));
    let loaded = store.load()?;
    let is_new = loaded.is_none();
    let mut state = loaded.map_or_else(new, Ok)?;
    let before = state.machine.take().unwrap_or_default();
    let (here, verdict) = Machine::settled(&before).await;
    let (mut set_aside, mut doubt) = (None, None);
    state.machine = Some(match verdict {
        Verdict::Same => here.or(before),
        Verdict::Open => {
            doubt = Some(before.clone());
            before
        }
        Verdict::Another => {
            set_aside = Some(store.set_aside()?);
            // The targets are not private to the host we were cloned from.
            let (targets, stopped_cleanly) = (state.targets, state.stopped_cleanly);
            state = State {
                targets,
                stopped_cleanly,
                ..new()?
            };
            here
        }
    });
    let identity = state.identity().with_context(|| {
        format!(
            "the key in the state directory {} is damaged",
            dir.display()
        )
    })?;
    if let Some(kept) = &set_aside {
        warn!(name = %identity.peer_name(), kept = %kept.display(), "the state is a copy of another host's: this one starts as a new peer");
    }
    let found = Found {
        store,
        state,
        is_new: is_new || set_aside.is_some(),
        set_aside,
        doubt,
    };
    Ok((identity, found))
}

/// Serves pages to all local users at the address given by `flag`.
async fn open_page(addr: SocketAddr, flag: &str, pages: axum::Router) -> anyhow::Result<()> {
    let listener = TcpListener::bind(addr).await.with_context(|| {
        format!("cannot listen for status requests on {addr}: choose another {flag} (empty: none)")
    })?;
    tokio::spawn(status_page::serve(listener, pages, addr));
    Ok(())
}

/// Stops the router on a termination signal and reloads its settings on SIGHUP. A SIGHUP from a closed terminal stops
/// it too.
fn listen_to_signals(daemon: &Handle, read_again: ReadAgain) -> io::Result<()> {
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let (mut signals, daemon) = (signal(kind)?, daemon.clone());
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                daemon.stop().await;
            }
        });
    }
    for kind in [SignalKind::user_defined1(), SignalKind::user_defined2()] {
        // Log rotation scripts send these. Once a handler is registered, the signal no longer kills the process.
        drop(signal(kind)?);
    }
    let (mut hangups, daemon) = (signal(SignalKind::hangup())?, daemon.clone());
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            match read_again() {
                _ if io::stdin().is_terminal() => daemon.stop().await,
                Ok(args) => settings::reload(&daemon, args).await,
                Err(why) => warn!("the settings stay as they are: {}", why.trim()),
            }
        }
    });
    Ok(())
}

fn start_plugin(args: &LaunchArgs, socket: &Path) {
    let host = &args.host;
    if host.no_plugin {
        return;
    }
    if !plugin::docker_is_here() {
        info!("no Docker on this host: the network plugin will start once Docker is installed");
    }
    plugin::keep_running(socket.to_owned(), host, args.log_level);
}

fn random_seed() -> anyhow::Result<[u8; 32]> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed)
        .map_err(|e| anyhow::anyhow!("the kernel gives no random numbers: {e}"))?;
    Ok(seed)
}

fn random_u64() -> anyhow::Result<u64> {
    let [a, b, c, d, e, f, g, h, ..] = random_seed()?;
    Ok(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
}

fn seeded() -> anyhow::Result<rand_chacha::ChaCha20Rng> {
    use rand_core::SeedableRng;
    Ok(rand_chacha::ChaCha20Rng::from_seed(random_seed()?))
}
