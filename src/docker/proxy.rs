//! `weft proxy`: the process around [`weft_engines::docker::proxy`] (its socket, logging and shutdown), and the router code that
//! starts it.
//!
//! It outlives the router, since shells that `weft env` pointed at it would otherwise lose Docker. A starting router
//! replaces only a proxy of a different version. The proxy exits when another program has replaced its socket, and its last call has ended.
//!
//! Its TCP ports do not outlive the router. The router holds the other end of the proxy's standard input, so the ports
//! close however it ends, and the next router starts a proxy of its own for them.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};
use weft_api::Client;
use weft_cli::commands::launch::{HostArgs, LogLevel};
use weft_cli::weave::ProxyFlags;
use weft_cli::{GlobalArgs, LaunchArgs, ProxyArgs};
use weft_engines::docker::proxy::place::{self, Place};
use weft_engines::docker::proxy::{
    CreateOptions, Daemon, Endpoint, HostNames, Listener, Proxy, TlsFiles, own_socket, socket_beside,
};
use weft_engines::docker::runtime::late::is_any_left;
use weft_engines::docker::setup::{DAEMON_JSON, settings};
use weft_linux::system::executor;

use crate::log;
use crate::process::program::companion;
use crate::process::scope;

/// Runs `weft proxy` until it is told to end.
///
/// # Errors
/// Its socket cannot be bound, or dockerd's address is invalid.
pub fn run(global: &GlobalArgs, args: &ProxyArgs) -> anyhow::Result<()> {
    log::begin_on_stderr(LogLevel::Info);
    let daemon: Daemon = args.docker.parse()?;
    let socket = socket_beside(&global.socket);
    let runtime = executor::new()?;
    let docker = daemon.0.clone();
    let take = || Place::take(&socket, &docker, false);
    let is_of_router = std::env::var_os(STDIN_IS_ROUTER).is_some();
    let place = runtime.block_on(async { Place::take(&socket, &docker, is_of_router) })?;
    info!(socket = %socket.display(), docker = %daemon, "serving Docker's API");
    let options = create_options(&args.flags)?;
    let proxy = Arc::new(Proxy::new(daemon, Client::new(&global.socket).patient(), options));
    let (mut ports, mut paths) = (Vec::new(), Vec::new());
    for at in &args.flags.docker_host {
        match at.parse()? {
            Endpoint::Tcp(address) => ports.push(address),
            Endpoint::Unix(path) => paths.push(path),
        }
    }
    if !ports.is_empty() {
        serve_ports(&proxy, &ports, tls_files(&args.flags)?.as_ref())?;
    }
    runtime.block_on(async {
        let mut stop = signal(SignalKind::terminate()).context("cannot wait for a signal")?;
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot wait for a signal")?;
        for path in paths {
            let (further, docker) = (place::listen(&path, &docker)?, docker.clone());
            info!(at = %path.display(), "serving Docker's API");
            let serve = Arc::clone(&proxy).serve_at(further, move || place::listen(&path, &docker));
            tokio::spawn(async {
                if let Err(error) = serve.await {
                    warn!(%error, "no longer serving Docker's API at this address");
                }
            });
        }
        let serve = async {
            Arc::clone(&proxy).serve_at(place, take).await?;
            // Each call that is under way holds it, and may be a container's terminal.
            while Arc::strong_count(&proxy) > 1 {
                tokio::time::sleep(DRAIN_POLL).await;
            }
            anyhow::Ok(())
        };
        tokio::select! {
            served = serve => served?,
            _ = stop.recv() => {}
            _ = interrupt.recv() => {}
        }
        Ok(())
    })
}

/// Serves TCP ports until the router has ended. They have a runtime of their own, whose end also cuts the connections
/// that are open.
fn serve_ports(proxy: &Arc<Proxy>, ports: &[SocketAddr], tls: Option<&TlsFiles>) -> anyhow::Result<()> {
    let runtime = executor::new()?;
    for at in ports {
        let listener = runtime.block_on(Listener::open(*at, tls))?;
        info!(%at, tls = tls.is_some(), "serving Docker's API");
        runtime.spawn(Arc::clone(proxy).serve(listener));
    }
    let serve = move || {
        runtime.block_on(router_ended());
        drop(runtime);
        info!("the router has ended: the proxy's TCP ports are closed");
    };
    thread::Builder::new().name("weft-ports".to_owned()).spawn(serve)?;
    Ok(())
}

/// Returns when the router that started this process has ended; never if none did.
async fn router_ended() {
    if std::env::var_os(STDIN_IS_ROUTER).is_none() {
        return std::future::pending().await;
    }
    // A pipe that cannot be read is as good as closed.
    let _ = tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink())).await;
}

fn create_options(flags: &ProxyFlags) -> anyhow::Result<CreateOptions> {
    let given = [&flags.hostname_from_label, &flags.hostname_match];
    let host_names = given.iter().any(|given| given.is_some()).then(|| {
        let pattern = flags.hostname_match.as_deref().unwrap_or("(.*)");
        let replacement = flags.hostname_replacement.as_deref().unwrap_or("$1");
        HostNames::new(flags.hostname_from_label.clone(), pattern, replacement)
    });
    Ok(CreateOptions {
        only_asked: flags.no_default_ipalloc,
        without_dns: flags.without_dns,
        no_multicast_route: flags.no_multicast_route,
        no_rewrite_hosts: flags.no_rewrite_hosts,
        rewrite_inspect: flags.rewrite_inspect,
        host_names: host_names.transpose().context("--hostname-match")?,
    })
}

/// The TLS files for TCP ports: those given by flags, or else dockerd's own.
fn tls_files(flags: &ProxyFlags) -> anyhow::Result<Option<TlsFiles>> {
    let files = [&flags.tlscacert, &flags.tlscert, &flags.tlskey];
    if !flags.tls && !flags.tlsverify && files.iter().all(|file| file.is_none()) {
        return if flags.no_detect_tls {
            Ok(None)
        } else {
            TlsFiles::of_dockerd(|named| settings(named.unwrap_or(Path::new(DAEMON_JSON))))
        };
    }
    let missing = |flag| format!("TLS at the proxy's port also needs {flag}");
    let authority = flags.tlscacert.clone();
    if flags.tlsverify && authority.is_none() {
        bail!(missing("--tlscacert"));
    }
    Ok(Some(TlsFiles {
        authority: authority.filter(|_| flags.tlsverify),
        certificate: flags.tlscert.clone().with_context(|| missing("--tlscert"))?,
        key: flags.tlskey.clone().with_context(|| missing("--tlskey"))?,
    }))
}

/// The socket of the proxy, if these arguments and this host's Docker have the router start one now.
pub(crate) fn expected_socket(args: &HostArgs, router: &Path) -> Option<PathBuf> {
    let docker = args.docker_socket.0.as_ref().filter(|_| !args.no_proxy)?;
    is_wanted(docker).then(|| socket_beside(router))
}

/// Fails if the proxy of a router with these arguments could not listen, while whoever launches it can still be told.
pub(crate) fn check_listeners(args: &LaunchArgs, router: &Path) -> anyhow::Result<()> {
    let flags = &args.weave.proxy_flags;
    if expected_socket(&args.host, router).is_none() {
        return Ok(());
    }
    create_options(flags)?;
    for at in &flags.docker_host {
        match at.parse()? {
            Endpoint::Tcp(address) => {
                let tls = tls_files(flags)?;
                // The last router's proxy may still have the port, and is about to be replaced.
                if !place::is_taken(&socket_beside(router)) {
                    executor::block_on(Listener::open(address, tls.as_ref()))??;
                }
            }
            Endpoint::Unix(path) if path.exists() && !own_socket::is_own(&path) => {
                return Err(own_socket::foreign(&path));
            }
            Endpoint::Unix(_) => {}
        }
    }
    Ok(())
}

/// Whether there is a Docker for the proxy; where it is elsewhere, that is not known.
fn is_wanted(docker: &Path) -> bool {
    std::env::var_os(DOCKER_HOST).is_some() || docker.exists()
}

/// Starts the proxy as a process that outlives us as soon as Docker is present, and restarts it when it exits. Also
/// attaches containers that started while no router was running.
pub(crate) fn keep_running(router: &Path, args: &HostArgs, flags: &ProxyFlags) {
    let docker = args.docker_socket.0.clone().filter(|_| !args.no_proxy);
    let is_port = |at: &String| matches!(at.parse(), Ok(Endpoint::Tcp(_)));
    if docker.is_some() && flags.docker_host.iter().any(is_port) {
        // Its ports are closed. Not left to the thread: `weft launch` would take it for the new one.
        place::end(&socket_beside(router));
    }
    let mut proxy = docker.map(|docker| Keeper {
        socket: socket_beside(router),
        router: router.to_owned(),
        docker,
        flags: flags.words(),
        child: None,
        pause: Pause::default(),
    });
    let router = router.to_owned();
    let keep = move || {
        if let Some(proxy) = proxy.as_mut().filter(|proxy| place::is_other(&proxy.socket, &proxy.flags)) {
            proxy.start();
        }
        let mut late = None;
        loop {
            if let Some(proxy) = &mut proxy {
                proxy.look();
            }
            if !runs(&mut late) && is_any_left(&router) {
                let started = start(companion(["hook", "late"]).arg(&router));
                late = said(started, "containers that started without a router are not attached");
            }
            thread::sleep(INTERVAL);
        }
    };
    let thread = thread::Builder::new().name("weft-proxy".to_owned());
    if let Err(error) = thread.spawn(keep) {
        warn!(%error, "the proxy for Docker's API is not started");
    }
}

struct Keeper {
    router: PathBuf,
    socket: PathBuf,
    docker: PathBuf,
    /// Its additional arguments.
    flags: Vec<OsString>,
    /// The process we started last, until it is found to have ended. It has our end of the pipe.
    child: Option<Child>,
    pause: Pause,
}

impl Keeper {
    /// Starts the proxy if it should run and does not.
    fn look(&mut self) {
        if runs(&mut self.child) || !is_wanted(&self.docker) || place::is_taken(&self.socket) || !self.pause.is_over() {
            return;
        }
        self.start();
    }

    /// Starts the proxy, in the place of one that is running.
    fn start(&mut self) {
        let mut command = companion(["proxy", "--socket"]);
        command.arg(&self.router).args(&self.flags);
        command.stdin(Stdio::piped()).env(STDIN_IS_ROUTER, "1");
        if std::env::var_os(DOCKER_HOST).is_none() {
            command.env(DOCKER_HOST, format!("unix://{}", self.docker.display()));
        }
        let started = start(&mut command).inspect(|child| scope::separate(child, "proxy"));
        self.child = said(started, "there is no proxy for Docker's API");
    }
}

/// The backoff between starts. It grows, because a proxy that cannot bind its socket logs that each time.
#[derive(Default)]
struct Pause {
    last: Option<Instant>,
    length: Duration,
}

impl Pause {
    /// Whether it is time to start again; if so, the start is recorded.
    fn is_over(&mut self) -> bool {
        let since = self.last.map(|last| last.elapsed());
        if since.is_some_and(|since| since < self.length) {
            return false;
        }
        let lasted = since.is_none_or(|since| since > LONGEST_PAUSE * 2);
        self.length = if lasted { INTERVAL } else { (self.length * 2).min(LONGEST_PAUSE) };
        self.last = Some(Instant::now());
        true
    }
}

fn runs(child: &mut Option<Child>) -> bool {
    let running = |child: &mut Child| matches!(child.try_wait(), Ok(None));
    child.as_mut().is_some_and(running)
}

fn start(command: &mut Command) -> io::Result<Child> {
    // Whoever reads our output through a pipe waits until the last writer is gone.
    if [1, 2].into_iter().any(is_pipe) {
        command.stdout(Stdio::null()).stderr(Stdio::null());
    }
    command.spawn()
}

fn is_pipe(descriptor: u8) -> bool {
    let found = std::fs::metadata(format!("/proc/self/fd/{descriptor}"));
    found.is_ok_and(|found| found.file_type().is_fifo())
}

fn said(started: io::Result<Child>, without: &str) -> Option<Child> {
    started.inspect_err(|error| warn!(%error, "a process cannot be started: {without}")).ok()
}

/// Where dockerd is, for the proxy; if it is set, that is not a socket to wait for.
const DOCKER_HOST: &str = "WEFT_DOCKER_HOST";
/// Set for a proxy whose standard input is a pipe from the router.
const STDIN_IS_ROUTER: &str = "WEFT_STDIN_IS_ROUTER";
/// The check interval; each check costs a few system calls.
const INTERVAL: Duration = Duration::from_secs(2);
const DRAIN_POLL: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
