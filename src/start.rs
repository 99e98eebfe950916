//! Assembles and runs a router: the startup order, and the ways it can fail.
//!
//! Arguments, permissions and the absence of a second router are checked before the host is touched. The control socket
//! comes up last, so that clients always find a complete router.

use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::resolver::Resolver;
use anyhow::{Context, bail};
use arc_swap::ArcSwap;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tracing::{debug, info, warn};
use weft_cli::LaunchArgs;
use weft_cli::launch::Password;
use weft_dns::NameTable;
use weft_gossip::Entry;
use weft_ipam::{Pools, PoolsConfig, Rules, Times};
use weft_linux::busy_resources::retry_while_busy;
use weft_linux::executor;
use weft_peer::{Macs, Peer, Settings};
use weft_router::networks::Networks;
use weft_router::{Identity, Psk, Router, Target};
use weft_wire::{NetworkKey, PeerUid};

use crate::config::{Config, Run};
use crate::docker_sockets::DockerSockets;
use crate::event::Input;
use crate::host::Host;
use crate::kubernetes::Kubernetes;
use crate::machine_identity::{AnotherMachine, Machine, Verdict};
use crate::node::passwords::Passwords;
use crate::node::{Names, Node, Parts, Persisted, registered};
use crate::program::{ReadAgain, start_over};
use crate::run::unix_seconds;
use crate::runtime_files::RuntimeFiles;
use crate::state::{
    History, Launched, Links, PoolState, RuntimeCopy, State, StateError, Store, Writer,
};
use crate::status_page::flows::RecentFlows;
use crate::vxlan::HostVxlan;
use crate::{http, log, plugin, proxy, run, status_page, streams, survivors};
use weft_dataplane::{DataPlane, Forwarding};

/// Inputs that may wait for the node; a sender waits when there are more.
const MAX_INPUTS: usize = 1024;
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
    let runtime = executor::new()?;
    let (identity, found) = runtime.block_on(open_state(&args.host.state_dir))?;
    // Only the process's end releases it. Whoever gets it next then finds the TAPs free, and no firewall tool of ours
    // about to write a rule.
    std::mem::forget(found.store.share_lock()?);
    let done = runtime.block_on(async {
        let (node, files) = start(args, socket, password, read_again, identity, found).await?;
        if let Err(error) = weft_linux::priority::raise_control() {
            debug!(%error, "the event loop runs at normal priority");
        }
        let done = node.run().await;
        files.close();
        done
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

async fn start(
    args: &LaunchArgs,
    socket: &Path,
    password: Option<&Password>,
    read_again: ReadAgain,
    identity: Identity,
    mut found: Found,
) -> anyhow::Result<(Node, RuntimeFiles)> {
    let now = unix_seconds();
    let generation = run::number(now, random_u64()?, found.state.generation);
    let run = Run {
        own: identity.peer_name(),
        uid: PeerUid(random_u64()?),
        started: run::started(generation),
        password: password.is_some(),
    };
    let config = Config::new(args, socket, run)?;
    let targets = targets(&config, &found.state);
    let runtime_copy = RuntimeCopy::new(socket, config.name);
    let last_run = runtime_copy.load(&found.state);
    survivors::recover(&config, &mut found.state, last_run.as_ref(), found.is_new).await?;
    found.store.runtime_copy = Some(runtime_copy);
    found.state.generation = generation;
    found.state.stopped_cleanly = false;
    found.state.targets = targets.iter().map(ToString::to_string).collect();
    let unsaved = match found.store.save(&found.state) {
        // An existing peer can run without saving for a while, and its containers need it.
        Err(error) if !found.is_new => Some(format!("{:#}", anyhow::Error::from(error))),
        saved => saved.map(|()| None)?,
    };

    let (mut host, tap) = Host::set_up(&config, &found.state.exposed).await?;
    let networks = networks(&config, &found.state, &mut host).await;
    let listen_on = streams::listen_address(config.mesh.host, config.mesh.port);
    let in_use = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    let listener = retry_while_busy(in_use, || streams::listen(listen_on))
        .await
        .map_err(|error| streams::not_listening("TCP", listen_on, error))?;
    let udp = retry_while_busy(in_use, || weft_linux::udp::bind_udp(listen_on))
        .await
        .map_err(|error| streams::not_listening("UDP", listen_on, error))?;
    let psk = password
        .map(|password| Psk::derive(password.as_str(), &config.mesh.cluster))
        .transpose()?;
    let (inputs_in, inputs) = mpsc::channel(MAX_INPUTS);

    let now = Instant::now();
    let kept = std::mem::take(&mut found.state.passwords);
    let passwords = Passwords::at_start(kept, found.history.passwords.clone(), psk.as_ref());
    found.state.passwords = passwords.shared();
    if let Some(why) = passwords.objection(psk.as_ref()) {
        host.warn(why);
    }
    let mut router = Router::new(
        config.router(identity, passwords.keys()),
        random_seed()?,
        now,
    );
    router.connect(&targets, true, now);
    let ipam = pools(&config, &found.state, targets.len(), now)?;
    let (table, names) = names(&config, &found.state)?;
    let ports = host.ports().await;
    let macs = registered(&config, &networks, &mut found.state, ports.as_ref());
    let persisted = found.into_persisted(unsaved)?;
    let settings = settings(&config, generation, &networks);
    let mut peer = Peer::new(settings, (router, ipam), table, Macs::new(macs, now), now)?;
    peer.set_latest(run::latest(unix_seconds()));
    let vxlan = HostVxlan::start(
        config.fast_datapath(),
        host.netlink(),
        inputs_in.clone(),
        now,
    )
    .await;
    let forwarding = Forwarding::empty(config.name, config.dns_address());
    let (data, reports) = DataPlane::start(tap, udp, forwarding, random_u64()? as u32)?;
    let streams = streams::Streams::new(inputs_in.clone(), config.mesh.host, config.mesh.port);
    tokio::spawn(streams::accept_all(listener, inputs_in.clone()));

    let pages = http::pages(inputs_in.clone(), RecentFlows::new(socket));
    if let Some(addr) = config.host.status_addr {
        open_page(addr, "--status-addr", pages.clone()).await?;
    }
    let files = RuntimeFiles::open(&config.host.socket, &config.state_dir, &inputs_in)?;
    if let Some(addr) = args.weave.http_addr.as_ref().and_then(|at| at.0) {
        open_page(addr.0, "--http-addr", http::weave::pages(inputs_in.clone())).await?;
    }
    if let Some(addr) = args.weave.metrics_addr.as_ref().and_then(|at| at.0) {
        open_page(addr.0, "--metrics-addr", pages).await?;
    }
    let launched = Launched::new(&config.settings, config.mesh.password);
    if let Err(error) = launched.save(&config.state_dir) {
        warn!(%error, "cannot save the launch settings for the next run");
    }
    listen_to_signals(&inputs_in, read_again)?;
    start_plugin(args, socket);
    proxy::keep_running(socket, &args.host, &args.weave.proxy_flags);
    tokio::spawn(announce(DockerSockets::expected(args, socket)));
    info!(name = %config.name, nickname = %config.nickname, port = config.mesh.port, "weft {} is up", config.version);
    let kubernetes = config.kubernetes.clone();
    let kubernetes = kubernetes.map(|config| Kubernetes::start(config, inputs_in.clone()));
    let kubernetes = kubernetes.transpose()?;
    let node = Node::new(Parts {
        config,
        persisted,
        peer,
        passwords,
        kubernetes,
        names,
        networks,
        host,
        vxlan,
        streams,
        data,
        inputs,
        reports,
    });
    node.move_to_bridges().await;
    Ok((node, files))
}

/// The state as it is at the start.
struct Found {
    store: Store,
    state: State,
    history: History,
    /// Nobody has heard of this peer yet.
    is_new: bool,
    /// Where the copy of another host's state is, if it was one.
    set_aside: Option<PathBuf>,
    /// The marks of the machine it was written on, if it is not clear yet whether that is this one.
    doubt: Option<Machine>,
}

impl Found {
    /// Starts persisting the state. `unsaved` is why the first write failed, if it did.
    fn into_persisted(mut self, unsaved: Option<String>) -> io::Result<Persisted> {
        let whole = self.state.clone();
        // The writer has them.
        self.state.pools.clear();
        self.state.names.clear();
        let writer = Writer::start(self.store, whole, self.doubt)?;
        Ok(Persisted::new(
            writer,
            self.state,
            self.history,
            self.set_aside,
            unsaved,
        ))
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
        history: History::load(dir),
        store,
        state,
        is_new: is_new || set_aside.is_some(),
        set_aside,
        doubt,
    };
    Ok((identity, found))
}

/// The targets to dial: those given and, unless the caller starts afresh, those of the last run.
fn targets(config: &Config, state: &State) -> Vec<Target> {
    let mut targets = config.mesh.targets.clone();
    if config.mesh.resume {
        let known = state.targets.iter().filter_map(|text| text.parse().ok());
        for target in known {
            if !targets.contains(&target) {
                targets.push(target);
            }
        }
    }
    targets
}

fn pools(config: &Config, state: &State, targets: usize, now: Instant) -> anyhow::Result<Pools> {
    let saved: Result<Vec<_>, _> = state.pools.values().map(PoolState::saved).collect();
    let saved = saved?;
    let settings = PoolsConfig {
        us: config.name,
        pools: config.ipam.pools.clone(),
        default_subnets: config.ipam.default_subnets.clone(),
        init: config.ipam.init.clone(),
        targets,
        shared: config.ipam.shared,
        times: Times::DEFAULT,
        rules: Rules::KEPT,
        uptime: weft_linux::uptime(),
    };
    Ok(Pools::new(settings, saved, random_seed()?, now)?)
}

/// Brings this host's previous networks up again. One that fails is retried when it is next used.
async fn networks(config: &Config, state: &State, host: &mut Host) -> Networks {
    let mut networks = Networks::default();
    let kept = state.networks.iter();
    let kept = kept.filter_map(|(key, kept)| Some((key.parse().ok()?, kept.links.clone()?)));
    let kept: Vec<(NetworkKey, Links)> = kept.collect();
    for (key, _) in &kept {
        // As many were there before.
        let _ = networks.add(config.name, key);
    }
    for (key, links) in kept {
        let number = networks.number(&key).unwrap_or_default();
        if let Err(error) = host.join(&key, number, links).await {
            host.warn(format!("{error:#}"));
            networks.remove(config.name, &key);
        }
    }
    host.renumber(|key| networks.number(key));
    networks
}

/// The names of this host's containers, and the resolver.
fn names(config: &Config, state: &State) -> anyhow::Result<(NameTable, Names)> {
    let mut table = NameTable::new(config.name);
    if let Some(dns) = &config.dns {
        for saved in &state.names {
            if let Ok(name) = weft_dns::Name::new(&saved.name, &dns.domain) {
                let _ = table.add_own(name, &saved.container, saved.addr);
            }
        }
    }
    let shared = Arc::new(ArcSwap::from_pointee(table.clone()));
    let start = |dns| Resolver::start(dns, shared.clone());
    let resolver = config.dns.clone().map(start).transpose()?;
    Ok((table, Names::new(shared, resolver)))
}

fn settings(config: &Config, generation: u64, networks: &Networks) -> Settings {
    let networks = networks.of(config.name).cloned();
    Settings {
        name: config.name,
        info: config.peer_info(),
        domain: config.dns.as_ref().map(|dns| dns.domain.clone()),
        mac_gossip: config.mesh.mac_gossip,
        generation,
        said: networks.map(Entry::Network).collect(),
    }
}

/// Tells the service manager, if there is one, that what needs the network may start.
async fn announce(docker: DockerSockets) {
    docker.open().await;
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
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
fn listen_to_signals(inputs: &mpsc::Sender<Input>, read_again: ReadAgain) -> io::Result<()> {
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut signals = signal(kind)?;
        let inputs = inputs.clone();
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                let _ = inputs.send(Input::Stop).await;
            }
        });
    }
    for kind in [SignalKind::user_defined1(), SignalKind::user_defined2()] {
        // Log rotation scripts send these. Once a handler is registered, the signal no longer kills the process.
        drop(signal(kind)?);
    }
    let mut hangups = signal(SignalKind::hangup())?;
    let inputs = inputs.clone();
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            let input = match read_again() {
                _ if io::stdin().is_terminal() => Input::Stop,
                Ok(args) => Input::Settings(Box::new(args)),
                Err(why) => {
                    warn!("the settings stay as they are: {}", why.trim());
                    continue;
                }
            };
            let _ = inputs.send(input).await;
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
