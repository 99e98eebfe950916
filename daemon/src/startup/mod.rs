//! Assembles and runs a router: the startup order, and the ways it can fail.
//!
//! Settings, permissions and the absence of a second router are checked before the host is touched. All that can fail is
//! done before a predecessor is asked to stop. The control socket comes up last, so that clients always find a complete
//! router.

pub mod join;
mod listeners;
mod loaded_state;
pub mod log_file;
mod migration;
mod recovery;
mod runtime_files;

use std::io::{self, IsTerminal};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use arc_swap::ArcSwap;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tracing::{debug, info, warn};
use weft_api::codes::Code;
use weft_api::monitoring::Problem;
use weft_dataplane::{DataPlane, Forwarding};
use weft_docker::driver::former_addresses;
use weft_docker::sockets::DockerSockets;
use weft_docker::{plugin, proxy_process as proxy};
use weft_linux::reconcile::Kernel;
use weft_linux::system::executor;
use weft_peer::{Handover, Input, LastRun, Peer, Start, run_number};
use weft_process::crash;
use weft_process::log::{self, Log};
use weft_process::program::{is_service, stand_by, start_over};
use weft_process::supervisor::FirstStart;
use weft_process::termination::Termination;
use weft_router::Psk;
use weft_settings::parse::LogFormat;
use weft_settings::{Password, Settings};
use weft_wire::{NetworkKey, PeerUid};

use self::listeners::Listeners;
use self::loaded_state::LoadedState;
use self::runtime_files::{Api, RuntimeFiles};
use crate::config::adoption::Adopted;
use crate::config::{Config, RunIdentity};
use crate::daemon::settings::reload;
use crate::daemon::streams::Streams;
use crate::daemon::{
    Daemon, Ending, Forwarder, Handle, Io, Sources, Succession, Waiters, dns_address, inherited_taps, review,
};
use crate::handover::gate::Gate;
use crate::handover::{KeptSocket, Predecessor, PredecessorGone, Sessions, Sockets, Successor};
use crate::host::clock::now;
use crate::host::machine_identity::AnotherMachine;
use crate::host::random;
use crate::http::frontend::Frontend;
use crate::kubernetes::Kubernetes;
use crate::resolver::{self, Resolver};
use crate::state::journal::{self, JournalWriter};
use crate::state::{Launched, TrustState, Writer};

/// The capacity of the event loop's mailbox. A sender waits when it is full.
const MAX_EVENTS: usize = 1024;
/// The time that an exiting router waits for its firewall tools: less than its successor waits for the lock.
const FIREWALL_TOOLS_TIMEOUT: Duration = Duration::from_secs(3);

/// The error that another router runs on this host, with the evidence for it.
#[derive(Debug, thiserror::Error)]
#[error("weft is already running ({0}); you can replace it with `weft restart`, or stop it with `weft stop`")]
pub struct AlreadyRunning(pub String);

/// The settings and other inputs with which a router is launched.
pub struct Launch<'a> {
    /// The settings, with those of the network.
    pub settings: &'a Settings,
    /// The control socket.
    pub socket: &'a Path,
    /// The network's password.
    pub password: Option<&'a Password>,
    /// Whether the password was read as it is written.
    pub is_password_exact: bool,
    /// Warnings for the beginning of the log.
    pub log_warnings: Vec<String>,
    /// Warnings about the file of variables, for the status.
    pub variable_warnings: Vec<String>,
    /// The output of commands that the router's pages show.
    pub frontend: &'static dyn Frontend,
    /// The process's handling of termination signals.
    pub termination: &'a Termination,
}

/// A launch, with the pre-shared key that was derived from its password.
struct Starter<'a> {
    launch: &'a Launch<'a>,
    psk: Option<Psk>,
}

/// A router that is ready to run.
struct Assembled {
    config: Config,
    daemon: Daemon,
    handle: Handle,
    listeners: Listeners,
}

/// A running router, with the files and ports that it holds.
struct Running {
    daemon: Daemon,
    files: RuntimeFiles,
    _ports: Vec<KeptSocket>,
}

/// The outcome of a router's run.
enum RunOutcome {
    Stopped,
    Replaced,
    /// The process has to re-execute itself, for this reason.
    Restart(String),
}

/// Runs the router in this process until it is stopped or replaced. The state stays locked until the process ends.
///
/// # Errors
/// The router cannot start, for example because another is [`AlreadyRunning`].
pub fn run(launch: &Launch<'_>) -> anyhow::Result<()> {
    let settings = launch.settings;
    // Threads inherit capabilities, so this comes before the first thread.
    let confined = weft_linux::system::capability::keep_only_needed();
    let paths = log_file::paths(&settings.state_dir, launch.socket);
    let log =
        Log::start(&paths, settings.log_format == LogFormat::Json).context("cannot start the thread of the log")?;
    log::begin(settings.log_level, settings.log_format, log);
    for warning in &launch.log_warnings {
        warn!("{warning}");
    }
    if let Err(error) = confined {
        warn!(%error, "the router keeps capabilities that it does not use");
    }
    let result = run_with_log(launch);
    log::flush();
    result
}

fn run_with_log(launch: &Launch<'_>) -> anyhow::Result<()> {
    let &Launch { settings, socket, password, .. } = launch;
    if !weft_linux::has_net_admin() {
        bail!(
            "weft needs the right to change the network (CAP_NET_ADMIN): run it as root, or give the container `--cap-add NET_ADMIN`"
        );
    }
    weft_linux::system::allocator::use_one_heap();
    if let Err(error) = weft_linux::system::process::raise_file_limit() {
        debug!(%error, "the limit of open files stays");
    }
    let psk = password.map(|password| Psk::derive(password.as_str(), &settings.cluster)).transpose()?;
    let runtime = executor::new()?;
    // The router of a pod or a container is replaced by a second one, whose password may be newer.
    let replaces_container = settings.takeover && !settings.detached && !is_service();
    if (replaces_container || settings.takeover && settings.kubernetes)
        && let Some(password) = password
    {
        runtime.block_on(announce_password(socket, password));
    }

    let end = Starter { launch, psk }.run(&runtime);
    runtime.shutdown_timeout(FIREWALL_TOOLS_TIMEOUT);
    let re_execute: fn(Option<&Password>) -> anyhow::Error = match end {
        Ok(RunOutcome::Replaced) if replaces_container => stand_by,
        Ok(RunOutcome::Stopped | RunOutcome::Replaced) => return Ok(()),
        Ok(RunOutcome::Restart(why)) => {
            warn!("{why}: starting again");
            start_over
        }
        Err(error) if error.is::<AnotherMachine>() || error.is::<PredecessorGone>() => {
            warn!("{error}: starting again");
            start_over
        }
        Err(error) => {
            let adopted = error.downcast::<Adopted>()?;
            adopted.save(settings, password.is_some())?;
            info!(settings = ?adopted.0, "{adopted}: starting again");
            start_over
        }
    };
    log::flush();
    if !launch.termination.allows_re_execution()? {
        info!("received a signal: exiting");
        return Ok(());
    }
    // The new process has the priority of this thread.
    if let Err(error) = weft_linux::system::priority::restore() {
        debug!(%error, "the event loop keeps its priority");
    }
    Err(re_execute(password))
}

/// Makes the router that is about to be replaced announce this router's password to the other hosts. If the password
/// has just been changed, they would otherwise refuse this router.
async fn announce_password(socket: &Path, password: &Password) {
    let request = weft_api::types::AddPassword { password: password.as_str().to_owned() };
    match weft_api::Client::new(socket).add_password(&request).await {
        Err(error) if !error.is_absence() => {
            warn!(%error, "the other hosts may not know this password")
        }
        Ok(_) | Err(_) => {}
    }
}

impl Starter<'_> {
    fn run(&self, runtime: &Runtime) -> anyhow::Result<RunOutcome> {
        let predecessor = match Predecessor::of_service() {
            None if self.launch.settings.takeover => {
                runtime.block_on(Predecessor::ask(self.launch.socket, random::number()?))?
            }
            stored => stored,
        };
        let has_ended = predecessor.as_ref().is_some_and(Predecessor::has_ended);
        let mut router = match runtime.block_on(self.start(predecessor)) {
            Err(error) if has_ended => {
                return Ok(RunOutcome::Restart(format!("what the last router left cannot be used ({error:#})")));
            }
            started => started?,
        };

        let was_signalled = loop {
            let successor = match runtime.block_on(router.daemon.run())? {
                Ending::Handover(successor) => successor,
                Ending::Stop => break false,
                Ending::Signal => break true,
            };
            let is_running = successor.is_running();
            if !is_running {
                router.daemon.peer.begin_stop(now());
            }
            runtime.block_on(router.daemon.come_to_rest())?;
            match router.daemon.hand_over(successor) {
                Succession::Declined if is_running => {}
                Succession::Declined => break false,
                Succession::Done => {
                    if !is_running {
                        router.files.remove_pid();
                    }
                    return Ok(RunOutcome::Replaced);
                }
                Succession::Failed => {
                    return Ok(RunOutcome::Restart("the new router has ended while it took over".to_owned()));
                }
            }
        };
        runtime.block_on(router.daemon.stop());
        if was_signalled && self.launch.settings.detached && crash::is_restart_enabled(self.launch.settings) {
            router.files.close_socket();
        } else {
            router.files.close();
        }
        Ok(RunOutcome::Stopped)
    }

    async fn start(&self, mut predecessor: Option<Predecessor>) -> anyhow::Result<Running> {
        let (handover, sockets) = predecessor.as_mut().map(Predecessor::offer).transpose()?.unzip();
        let streams = handover.iter().flat_map(Handover::streams).collect();
        let sockets = sockets.unwrap_or_default();
        let Assembled { config, mut daemon, handle, listeners } = self.assemble(handover, &sockets).await?;
        daemon.peer.set_former_addresses(former_addresses(&config.host.state_dir));
        listen_to_signals(&handle, self.launch.settings.takeover && is_service())?;
        self.launch.termination.leave_to_event_loop();

        let sessions = match &mut predecessor {
            Some(predecessor) => predecessor.sessions()?,
            None => Sessions { next_flood: random::number()? as u32, ..Sessions::default() },
        };
        daemon.take_over(sessions, streams);
        let gate = daemon.io.gate.clone();
        let _ports = listeners.serve(&handle, &gate)?;
        if predecessor.is_none() {
            daemon.prepare().await?;
        }
        // `weft launch` prints the warnings of the first report that it gets.
        let mistakes = self.launch.variable_warnings.iter().map(|text| Problem::of_router(Code::SettingsFile, text));
        daemon.peer.handle(Input::Problems("variables", mistakes.collect()), now());
        migration::warn_while_unfinished(&mut daemon, handle.clone(), &config.host.state_dir);

        let api = Api { daemon: handle, sockets: sockets.clone(), gate };
        let files = RuntimeFiles::open(&config.host.socket, &config.host.state_dir, api)?;
        if let Some(predecessor) = predecessor {
            // Calls need not wait for this: the predecessor has prepared the host, and its resolver still answers.
            daemon.prepare().await?;
            predecessor.dismiss();
            info!("took over from the last router");
        }
        sockets.close_unused();
        announce(self.launch, &config);
        if let Err(error) = weft_linux::system::priority::raise_control() {
            debug!(%error, "the event loop runs at normal priority");
        }
        Ok(Running { daemon, files, _ports })
    }

    /// Creates the peer and the resources that it acts on. Nothing is read from or sent to the network yet.
    async fn assemble(&self, mut handover: Option<Handover>, sockets: &Sockets) -> anyhow::Result<Assembled> {
        let settings = self.launch.settings;
        let mut loaded = LoadedState::open(&settings.state_dir, sockets).await?;
        let journal = handover
            .as_mut()
            .and_then(|handover| handover.journal.take())
            .unwrap_or_else(|| journal::load(&settings.state_dir));
        let run = RunIdentity {
            own_name: loaded.identity.peer_name(),
            uid: PeerUid(random::number()?),
            generation: run_number(now().unix_seconds(), random::number()?, loaded.state.generation),
            password: self.psk.is_some() || loaded.state.trust.is_some(),
        };
        let mut config = Config::new(settings, self.launch.socket, run)?;
        config.peer.copied_state = loaded.set_aside.as_ref().map(|path| path.display().to_string());
        let last_run = match &handover {
            Some(_) => LastRun::HandedOver,
            None if loaded.state.stopped_cleanly => LastRun::Stopped,
            None => LastRun::Crashed,
        };
        let disk_failure = loaded.begin_run(&config, handover.as_ref()).await?;

        let (events, mailbox) = mpsc::channel(MAX_EVENTS);
        let handle = Handle(events.clone());
        let taps = inherited_taps(sockets);
        if let (None, Some(tap)) = (settings.threads, taps.get(&NetworkKey::Default)) {
            // The predecessor may have had another default, and a TAP with other queues would lose frames.
            config.host.threads = NonZeroUsize::new(tap.queues().len()).unwrap_or(config.host.threads);
        }
        let (listeners, udp) = Listeners::bind(settings, self.launch.frontend, &config, &handle, sockets).await?;
        let started = Kernel::start(config.kernel(), taps).await?;
        if let Some(dns) = &config.dns {
            let netlink = started.kernel.netlink();
            resolver::address::reserve(&netlink, &config.peer.bridge, dns.address(), &config.ranges()).await?;
        }

        let kubernetes = config.kubernetes.clone().map(Kubernetes::start).transpose()?;
        let start = Start {
            identity: loaded.identity.clone(),
            password: self.psk.clone(),
            had_no_password: loaded.had_no_password(),
            state: loaded.for_peer()?,
            disk_failure,
            ports: started.ports,
            addresses: started.addresses,
            cluster: kubernetes.as_ref().map(Kubernetes::view),
            handover,
            seeds: [random::seed()?, random::seed()?],
        };
        let peer = Peer::new(config.peer.clone(), start, now())?;
        if loaded.state.trust.as_ref().is_some_and(TrustState::is_ephemeral) {
            tokio::spawn(join::readmission::run(handle.clone(), loaded.identity.clone(), config.host.socket.clone()));
        }

        let names = Arc::new(ArcSwap::from_pointee(peer.status().resolvable_names()));
        let resolver = config.dns.clone().map(|dns| Resolver::start(dns, names, sockets.clone())).transpose()?;
        if let Some(resolver) = &resolver {
            resolver.set_names(peer.status().resolvable_names(), peer.status().awaits_names());
        }

        let forwarding = Forwarding::empty(config.peer.name, dns_address(&config.peer));
        let (data, data_plane) = DataPlane::new(started.tap, udp, forwarding)?;
        let io = Io {
            streams: Streams::new(events, config.host.address, config.peer.mesh.port),
            forwarder: Forwarder::new(data),
            kernel: started.kernel,
            writer: Writer::start(loaded.store, loaded.state, loaded.unconfirmed_machine)?,
            resolver,
            kubernetes,
            known_hosts: crate::state::known_hosts::spawn_writer(config.host.state_dir.clone()),
            journal: JournalWriter::start(&config.host.state_dir)?,
            waiting: Waiters::default(),
            sockets: sockets.clone(),
            gate: Gate::default(),
        };
        let sources = Sources { mailbox, data_plane, kernel: started.reports };
        let mut daemon = Daemon::new(peer, io, sources, settings.clone());
        daemon.peer.open_journal(journal, last_run, now());
        tokio::spawn(review::run(handle.clone()));
        Ok(Assembled { config, daemon, handle, listeners })
    }
}

/// Saves the launch settings, starts the Docker helpers, which need a complete router, and notifies the service
/// manager.
fn announce(launch: &Launch<'_>, config: &Config) {
    let settings = launch.settings;
    let peer = &config.peer;
    let socket = &config.host.socket;
    let mut launched = Launched::new(settings, peer.mesh.password);
    launched.exact_password = launch.is_password_exact;
    if let Err(error) = launched.save(&config.host.state_dir) {
        warn!(%error, "cannot save the launch settings for the next run");
    }
    let _ = std::fs::remove_file(weft_api::routes::failure_beside(socket));
    let first_starts = [start_plugin(settings, socket), proxy::keep_running(socket, settings)];
    let docker = DockerSockets::expected(settings, socket);
    tokio::spawn(async move {
        // Open sockets may still be those of the last router's helpers. A stop must not find the new ones in the service,
        // before they have moved to their scopes.
        for first_start in first_starts.into_iter().flatten() {
            first_start.wait().await;
        }
        docker.open().await;
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    });
    weft_linux::system::allocator::release_free_pages();
    info!(name = %peer.name, nickname = %peer.nickname, port = peer.mesh.port, "weft {} is up", peer.version);
    if peer.ipam.default_subnets.len() > 1 && !weft_linux::container::attach::has_ipv6() {
        warn!("this host has no IPv6, so its containers get IPv4 addresses only");
    }
}

/// Stops the router on a termination signal and reloads its settings on SIGHUP. A SIGHUP from a closed terminal stops
/// it too. A service that `may_be_restarted` cannot tell that from a stop, so it always leaves a handover.
fn listen_to_signals(daemon: &Handle, may_be_restarted: bool) -> io::Result<()> {
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut signals = signal(kind)?;
        let daemon = daemon.clone();
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                let next = if may_be_restarted { Successor::of_service().ok() } else { None };
                daemon.end(next.map_or(Ending::Signal, Ending::Handover)).await;
            }
        });
    }
    for kind in [SignalKind::user_defined1(), SignalKind::user_defined2()] {
        // Log rotation scripts send these. Once a handler is registered, the signal no longer kills the process.
        drop(signal(kind)?);
    }
    let mut hangups = signal(SignalKind::hangup())?;
    let daemon = daemon.clone();
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            if io::stdin().is_terminal() {
                daemon.end(Ending::Stop).await;
            } else {
                reload(&daemon).await;
            }
        }
    });
    Ok(())
}

fn start_plugin(settings: &Settings, socket: &Path) -> Option<FirstStart> {
    if settings.no_plugin {
        return None;
    }
    if !plugin::is_docker_installed() {
        info!("no Docker on this host: the network plugin will start once Docker is installed");
    }
    Some(plugin::keep_running(socket.to_owned(), settings))
}
