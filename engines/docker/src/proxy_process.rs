//! `weft proxy`: the process around [`crate::proxy`] (its socket, logging and shutdown), and the router code that
//! starts it.
//!
//! The proxy outlives the router, since shells that `weft env` pointed at it would otherwise lose Docker. A starting router
//! replaces only a proxy of a different version. The proxy exits when another program has replaced its socket, and its last call has ended.
//!
//! Its TCP ports do not outlive the router. The router holds the other end of the proxy's standard input, so the ports
//! close however it ends, and the next router starts a proxy of its own for them.

use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};
use weft_api::Client;
use weft_api::types::LogLevel;
use weft_linux::system::{executor, socket};
use weft_process::program::companion;
use weft_process::supervisor::{FirstStart, Restart, Supervisor};
use weft_process::{log, scope};
use weft_settings::{ProxySettings, Settings};

use crate::proxy::place::{self, ProxySocket};
use crate::proxy::{CreateOptions, Daemon, Endpoint, HostNames, Listener, Proxy, TlsFiles, socket_beside};
use crate::runtime::late::has_pending_containers;
use crate::setup::{DAEMON_JSON, settings};

/// Serves the proxy for the router with this control socket and for the dockerd at this URL, until it is told to end.
///
/// # Errors
/// The proxy's socket cannot be bound, or dockerd's address is invalid.
pub fn run(router: &Path, docker: &str, flags: &ProxySettings) -> anyhow::Result<()> {
    log::begin_on_stderr(LogLevel::Info);
    let daemon: Daemon = docker.parse()?;
    let socket = socket_beside(router);
    let runtime = executor::new()?;
    let docker = daemon.0.clone();

    let is_started_by_router = std::env::var_os(STDIN_IS_ROUTER).is_some();
    let place = runtime.block_on(async { ProxySocket::take(&socket, &docker, is_started_by_router) })?;
    info!(socket = %socket.display(), docker = %daemon, "serving Docker's API");
    let options = create_options(flags)?;
    let proxy = Arc::new(Proxy::new(daemon, Client::new(router).patient(), options));

    let mut ports = Vec::new();
    let mut paths = Vec::new();
    for at in &flags.docker_host {
        match at.parse()? {
            Endpoint::Tcp(address) => ports.push(address),
            Endpoint::Unix(path) => paths.push(path),
        }
    }
    if !ports.is_empty() {
        serve_ports(&proxy, &ports, tls_files(flags)?.as_ref())?;
    }
    runtime.block_on(async {
        let mut stop = signal(SignalKind::terminate()).context("cannot wait for a signal")?;
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot wait for a signal")?;
        for path in paths {
            let further = ProxySocket::listen(&path, &docker)?;
            let docker = docker.clone();
            info!(at = %path.display(), "serving Docker's API");
            let serve = Arc::clone(&proxy).serve_at(further, move || ProxySocket::listen(&path, &docker));
            tokio::spawn(async {
                if let Err(error) = serve.await {
                    warn!(%error, "no longer serving Docker's API at this address");
                }
            });
        }
        let serve = async {
            Arc::clone(&proxy).serve_at(place, || ProxySocket::take(&socket, &docker, false)).await?;
            // Each pending call holds a reference to the proxy, and may be a container's terminal.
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
    thread::Builder::new().name("weft-ports".to_owned()).spawn(move || {
        runtime.block_on(router_ended());
        drop(runtime);
        info!("the router has ended: the proxy's TCP ports are closed");
    })?;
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

fn create_options(flags: &ProxySettings) -> anyhow::Result<CreateOptions> {
    let host_names = if flags.hostname_from_label.is_some() || flags.hostname_match.is_some() {
        let pattern = flags.hostname_match.as_deref().unwrap_or("(.*)");
        let replacement = flags.hostname_replacement.as_deref().unwrap_or("$1");
        Some(HostNames::new(flags.hostname_from_label.clone(), pattern, replacement).context("--hostname-match")?)
    } else {
        None
    };
    Ok(CreateOptions {
        only_with_cidr: flags.no_default_ipalloc,
        without_dns: flags.without_dns,
        no_multicast_route: flags.no_multicast_route,
        no_rewrite_hosts: flags.no_rewrite_hosts,
        rewrite_inspect: flags.rewrite_inspect,
        host_names,
    })
}

/// Returns the TLS files for TCP ports: those given by flags, or else dockerd's own.
fn tls_files(flags: &ProxySettings) -> anyhow::Result<Option<TlsFiles>> {
    let files = [&flags.tlscacert, &flags.tlscert, &flags.tlskey];
    if !flags.tls && !flags.tlsverify && files.iter().all(|file| file.is_none()) {
        return if flags.no_detect_tls {
            Ok(None)
        } else {
            TlsFiles::of_dockerd(|named| settings(named.unwrap_or(Path::new(DAEMON_JSON))))
        };
    }
    let authority =
        if flags.tlsverify { Some(required_tls_file(flags.tlscacert.as_ref(), "--tlscacert")?) } else { None };
    Ok(Some(TlsFiles {
        authority,
        certificate: required_tls_file(flags.tlscert.as_ref(), "--tlscert")?,
        key: required_tls_file(flags.tlskey.as_ref(), "--tlskey")?,
    }))
}

fn required_tls_file(file: Option<&PathBuf>, flag: &str) -> anyhow::Result<PathBuf> {
    file.cloned().with_context(|| format!("TLS at the proxy's port also needs {flag}"))
}

/// Returns the proxy's socket, if a router with these settings starts a proxy on this host now.
pub(crate) fn expected_socket(settings: &Settings, router: &Path) -> Option<PathBuf> {
    let docker = proxied_socket(settings)?;
    is_wanted(docker).then(|| socket_beside(router))
}

/// Returns the Docker socket that the proxy forwards to, unless the proxy is switched off.
fn proxied_socket(settings: &Settings) -> Option<&Path> {
    if settings.no_proxy {
        return None;
    }
    settings.docker_socket.as_deref()
}

/// Checks that the proxy of a router with these settings could listen, so that the launch command can report a failure.
///
/// # Errors
/// An address is taken, or a setting of the proxy is invalid.
pub fn check_listeners(settings: &Settings, router: &Path) -> anyhow::Result<()> {
    let flags = &settings.proxy;
    if expected_socket(settings, router).is_none() {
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
            Endpoint::Unix(path) => socket::refuse_foreign(&path)?,
        }
    }
    Ok(())
}

/// Returns whether there is a Docker for the proxy. One that `WEFT_DOCKER_HOST` names is assumed to exist.
fn is_wanted(docker: &Path) -> bool {
    std::env::var_os(DOCKER_HOST).is_some() || docker.exists()
}

/// Starts the proxy as a process that outlives us as soon as Docker is present, and restarts it when it exits. Also
/// attaches containers that started while no router was running.
pub fn keep_running(router: &Path, settings: &Settings) -> Option<FirstStart> {
    let first_start = proxied_socket(settings).map(|docker| supervise_proxy(router, docker, &settings.proxy));
    let mut command = companion(["hook", "late"]);
    command.arg(router);
    let router = router.to_owned();
    LATE_ATTACH.spawn("weft-late", move || has_pending_containers(&router), move || start(&mut command));
    first_start
}

fn supervise_proxy(router: &Path, docker: &Path, flags: &ProxySettings) -> FirstStart {
    let socket = socket_beside(router);
    if flags.docker_host.iter().any(|at| matches!(at.parse(), Ok(Endpoint::Tcp(_)))) {
        // The old proxy's ports are closed. It is stopped here, not on the thread: `weft launch` would mistake it for
        // the new one.
        place::stop_proxy(&socket);
    }
    let arguments = flags.arguments();
    let mut command = companion(["proxy", "--socket"]);
    command.arg(router).args(&arguments).stdin(Stdio::piped()).env(STDIN_IS_ROUTER, "1");
    if std::env::var_os(DOCKER_HOST).is_none() {
        command.env(DOCKER_HOST, format!("unix://{}", docker.display()));
    }
    let docker = docker.to_owned();
    // Another proxy is replaced only at the start. One that appears later belongs to this router's successor.
    let mut is_first_check = true;
    let is_needed = move || {
        let replaces_other = std::mem::take(&mut is_first_check) && place::is_outdated(&socket, &arguments);
        replaces_other || (is_wanted(&docker) && !place::is_taken(&socket))
    };
    PROXY.spawn("weft-proxy", is_needed, move || start(&mut command).inspect(|child| scope::separate(child, "proxy")))
}

fn start(command: &mut Command) -> io::Result<Child> {
    // A program that reads the router's output through a pipe waits until the last writer is gone.
    if [1, 2].into_iter().any(is_pipe) {
        command.stdout(Stdio::null()).stderr(Stdio::null());
    }
    command.spawn()
}

fn is_pipe(descriptor: u8) -> bool {
    let metadata = std::fs::metadata(format!("/proc/self/fd/{descriptor}"));
    metadata.is_ok_and(|metadata| metadata.file_type().is_fifo())
}

/// The variable with dockerd's address for the proxy. If it is set, the router does not wait for Docker's socket.
const DOCKER_HOST: &str = "WEFT_DOCKER_HOST";
/// The variable that is set for a proxy whose standard input is a pipe from the router.
const STDIN_IS_ROUTER: &str = "WEFT_STDIN_IS_ROUTER";
const DRAIN_POLL: Duration = Duration::from_millis(100);
const PROXY: Supervisor = Supervisor {
    name: "the proxy for Docker's API",
    restart: Restart::Always,
    shortest_pause: Duration::from_secs(1),
    longest_pause: Duration::from_secs(60),
};
/// The supervisor of the late attach. Its pause does not grow, since containers are without a network meanwhile.
const LATE_ATTACH: Supervisor = Supervisor {
    name: "the process that attaches containers that started without a router",
    restart: Restart::Always,
    shortest_pause: Duration::from_secs(2),
    longest_pause: Duration::from_secs(2),
};
