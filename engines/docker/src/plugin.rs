//! `weft plugin`: the Docker network plugin's socket, in a process of its own.
//!
//! The plugin is separate from the router because dockerd waits indefinitely for this socket's owner, and for seconds at
//! startup if there is none. So the plugin outlives the router, to report that it has stopped, and has no state
//! in memory that it must not lose. The router starts it, and restarts it if it dies.
//!
//! The newest plugin owns the socket: it takes over the path atomically, and the previous one exits when it notices. So
//! there is never a moment without a plugin, and deleting the socket stops it.

use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, bail};
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use futures_util::FutureExt;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};
use weft_api::Client;
use weft_api::types::LogLevel;
use weft_linux::container::docker_queries::EarlyRedirects;
use weft_linux::system::process::raise_file_limit;
use weft_linux::system::socket::{self, Loss, Occupant, OwnedSocket};
use weft_linux::system::{executor, priority};
use weft_plugin::{Plugin, Role};
use weft_process::program::companion;
use weft_process::supervisor::{FirstStart, Restart, Supervisor};
use weft_process::{log, scope};
use weft_settings::parse::log_level_name;
use weft_settings::paths::{DEFAULT_PLUGIN_SOCKET, DEFAULT_STATE_DIR};
use weft_settings::{Settings, weave};

use super::names::{Ending, Forwarder};
use super::plugin_server::{self, Caller};
use crate::driver::{self, Driver, DriverConfig, PluginResponse};
use crate::jobs::Jobs;
use crate::{absent_plugin, watch};

/// The configuration of a plugin process.
#[derive(Debug, Clone)]
pub struct PluginConfig {
    /// The router's control socket.
    pub router: PathBuf,
    /// The router's state directory.
    pub state_dir: PathBuf,
    /// The socket at which dockerd looks for the plugin.
    pub socket: PathBuf,
    /// Whether the plugin creates its Docker network, and again if that is removed.
    pub maintains_network: bool,
    /// Whether the plugin gives containers the names of other hosts.
    pub forwards_names: bool,
    /// Whether Docker itself runs the plugin, for a swarm.
    pub is_for_swarm: bool,
    /// The least severe level that is logged.
    pub log_level: LogLevel,
}

/// Serves the plugin until its socket is deleted or taken over.
///
/// # Errors
/// The socket cannot be made.
pub fn run(config: &PluginConfig) -> anyhow::Result<()> {
    log::begin_on_stderr(config.log_level);
    executor::block_on(serve(config))?
}

async fn serve(config: &PluginConfig) -> anyhow::Result<()> {
    let early = Arc::new(EarlyRedirects::default());
    let (names_sender, local_names) = tokio::sync::watch::channel(watch::LocalNames::default());
    if config.is_for_swarm || !config.forwards_names {
        return serve_docker(config, early, names_sender).await.map(drop);
    }

    raise_file_limit().context("cannot raise the limit of open files")?;
    let forwarder = Forwarder::start(Client::new(&config.router), local_names, Arc::clone(&early))?;
    // A predecessor exits soon after its socket is replaced, whether or not this process answers its queries by then.
    if UnixStream::connect(&config.socket).is_ok() {
        forwarder.wait_for_takeover().await;
        // A reset deletes the socket to end the plugin.
        if !config.socket.exists() {
            forwarder.end(Ending::Stopped);
            return Ok(());
        }
    }
    let ending = serve_docker(config, early, names_sender).await;
    // This blocks the plugin's other tasks, which must not go on beside those of a successor.
    forwarder.end(*ending.as_ref().unwrap_or(&Ending::Stopped));
    ending.map(drop)
}

/// Takes the plugin's sockets over, and serves Docker's calls until the process is to exit.
async fn serve_docker(
    config: &PluginConfig,
    early: Arc<EarlyRedirects>,
    local_names: tokio::sync::watch::Sender<watch::LocalNames>,
) -> anyhow::Result<Ending> {
    let path = &config.socket;
    let role = if config.is_for_swarm { Role::Swarm } else { Role::Host };
    // These sockets come first, since a predecessor stops serving all once the main one is replaced.
    if role == Role::Host {
        super::discovery::start(Client::new(&config.router));
    }
    let for_bridges = (role == Role::Host).then(|| listen(&socket_for_bridges(path))).transpose();
    let for_bridges = for_bridges.with_context(|| format!("cannot make a socket beside {}", path.display()))?;
    let (socket, listener) =
        listen(path).with_context(|| format!("cannot make the plugin's socket {}", path.display()))?;
    info!(socket = %path.display(), "Docker's network plugin is up");
    link(path)?;
    if let Err(error) = absent_plugin::remove_all() {
        warn!(%error, "Docker will not wait for a plugin that starts late");
    }
    let router = Client::new(&config.router);
    let (driver, effects) = Driver::start(DriverConfig {
        state_dir: (role == Role::Host).then(|| config.state_dir.clone()),
        socket: Some(socket.clone()),
        early_redirects: config.forwards_names.then_some(early),
        ..DriverConfig::new(router.patient(), role)
    })?;
    let jobs = Arc::new(Jobs::in_folder(&config.state_dir));
    // Once-per-host work is left to the host's own plugin.
    if role == Role::Host {
        driver.machine.with(Plugin::watch_docker);
        tokio::spawn(super::compose_folder::serve(router, Arc::clone(&jobs)));
        tokio::spawn(Arc::clone(&driver).guard_gateway_bridge());
        start_adopting(Arc::clone(&driver))?;
    }
    let network = docker_network(weave::is_called_as_weave());
    let watch = watch::Watch::new(Arc::clone(&driver), network, config.maintains_network, local_names, jobs);
    // As PID 1 in a container, the process only gets signals that it handles.
    let mut stop = signal(SignalKind::terminate())?;
    let serve = |listener, calls: Router<_>| {
        plugin_server::serve(listener, calls.with_state(Arc::clone(&driver)), socket.lost().map(drop))
    };
    let calls = serve(listener, Router::new().fallback(call));
    let for_bridges = async {
        match for_bridges {
            Some((_, listener)) => serve(listener, Router::new().fallback(call_for_bridges)).await,
            None => Ok(()),
        }
    };
    let until_lost = async {
        tokio::try_join!(calls, for_bridges)?;
        info!("the plugin's socket was replaced or deleted: exiting");
        if socket.loss() == Some(Loss::Replaced) {
            return Ok(Ending::Replaced);
        }
        // Docker would complete the call of a plugin that has exited, after the reset has looked for the bridge.
        let _ = tokio::time::timeout(FINISH_TIMEOUT, driver.finish_gateway_bridge()).await;
        Ok(Ending::Stopped)
    };
    tokio::select! {
        ending = until_lost => ending,
        () = watch.run(effects) => bail!("the plugin's machine has stopped"),
        _ = stop.recv() => {
            info!("received a signal: exiting");
            Ok(Ending::Stopped)
        }
    }
}

/// Adopts the containers on Docker's bridges on a thread of its own, since their first processes do not wait for that.
fn start_adopting(driver: Arc<Driver>) -> io::Result<()> {
    let adopt = move || {
        let _ = priority::raise_second_highest();
        if let Err(error) = executor::block_on(driver.adopt_containers()).unwrap_or_else(|error| Err(error.into())) {
            warn!(%error, "containers on Docker's bridges get no network");
        }
    };
    std::thread::Builder::new().name("weft-adoption".to_owned()).spawn(adopt).map(drop)
}

/// Returns the socket of the IPAM driver for Docker's bridges, which lies beside the plugin's main socket.
pub fn socket_for_bridges(socket: &Path) -> PathBuf {
    let name = socket.file_stem().unwrap_or_default().to_string_lossy();
    socket.with_file_name(format!("{name}{}.sock", driver::BRIDGE_SUFFIX))
}

async fn call(
    State(driver): State<Arc<Driver>>,
    Extension(Caller(caller)): Extension<Caller>,
    uri: Uri,
    body: Bytes,
) -> Response {
    response(driver.answer(uri.path(), &body, caller).await)
}

async fn call_for_bridges(
    State(driver): State<Arc<Driver>>,
    Extension(Caller(caller)): Extension<Caller>,
    uri: Uri,
    body: Bytes,
) -> Response {
    response(driver.answer_for_bridges(uri.path(), &body, caller).await)
}

fn response(answer: PluginResponse) -> Response {
    let status = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::OK);
    (status, [(header::CONTENT_TYPE, CONTENT_TYPE)], answer.body).into_response()
}

/// Replaces the previous plugin's socket with a root-only one.
fn listen(path: &Path) -> io::Result<(OwnedSocket, UnixListener)> {
    if let Some(folder) = path.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o755).create(folder)?;
    }
    let occupant = socket::occupant(path);
    // Every release of weft recognizes a socket with the driver's name.
    if has_drivers_name(path) && occupant != Occupant::OtherFile {
        return OwnedSocket::bind_reserved(path, 0o600);
    }
    // Some releases did not mark their socket. It lies in dockerd's plugin directory, or in a subdirectory of its own.
    let mut folders = path.ancestors().skip(1).take(2);
    if occupant == Occupant::Abandoned && folders.any(|folder| folder.ends_with("docker/plugins")) {
        fs::remove_file(path)?;
    }
    OwnedSocket::bind(path, 0o600)
}

fn has_drivers_name(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(driver::DRIVER)
}

/// Links the driver names that Weave Net scripts use to the plugin. A socket that has a listener is left alone.
fn link(socket: &Path) -> io::Result<()> {
    for driver in drivers(weave::is_called_as_weave()) {
        let link = socket.with_file_name(format!("{driver}.sock"));
        let is_stale = UnixStream::connect(&link).is_err_and(|e| e.kind() != io::ErrorKind::NotFound);
        let kind = fs::symlink_metadata(&link).map(|file| file.file_type());
        if is_stale && kind.is_ok_and(|kind| kind.is_socket() || kind.is_symlink()) {
            fs::remove_file(&link)?;
        }
        match symlink(socket.file_name().unwrap_or_default(), &link) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            done => done?,
        }
    }
    Ok(())
}

/// Returns the name of the Docker network that is created automatically.
pub fn docker_network(uses_weave_names: bool) -> &'static str {
    if uses_weave_names { weave::NAME } else { driver::DOCKER_NETWORK }
}

/// Returns the plugin's additional driver names, which are those of Weave Net's plugin.
pub fn drivers(uses_weave_names: bool) -> &'static [&'static str] {
    if uses_weave_names { &[weave::NAME, "weavemesh"] } else { &[] }
}

/// Returns whether Docker is, or was, installed on this host.
pub fn is_docker_installed() -> bool {
    let signs = ["/run/docker", "/var/run/docker.sock", "/etc/docker", "/var/lib/docker"];
    signs.iter().any(|sign| Path::new(sign).exists())
}

/// Starts the plugin as a process that outlives us, as soon as there is Docker, and again when it ends.
pub fn keep_running(router: PathBuf, settings: &Settings) -> FirstStart {
    let plugin_socket = settings.plugin_socket.clone();
    let state_dir = settings.state_dir.clone();
    let level = settings.log_level;
    let no_docker_names = settings.no_docker_names;
    let uses_weave_names = weave::uses_weave_names(settings.bridge.as_str());
    let docker = settings.docker_socket.clone().filter(|socket| overrules_docker_host(socket));
    SUPERVISOR.spawn("weft-plugin", is_docker_installed, move || {
        let mut command = program(&router, &plugin_socket, level);
        command.arg("--state-dir").arg(&state_dir);
        if no_docker_names {
            command.arg("--no-docker-names");
        }
        if let Some(socket) = &docker {
            command.env("DOCKER_HOST", format!("unix://{}", socket.display()));
        }
        if uses_weave_names {
            weave::mark_called_as_weave(&mut command);
        }
        spawn(command)
    })
}

/// Starts a plugin for a router that cannot start, unless one runs. dockerd then gets a refusal with the cause at once,
/// where it would wait for each network and container. The settings may be unreadable, so it has the default ones.
pub fn start_without_router(router: &Path) -> io::Result<()> {
    let socket = std::env::var_os("WEFT_PLUGIN_SOCKET").map_or_else(|| DEFAULT_PLUGIN_SOCKET.into(), PathBuf::from);
    let state_dir = std::env::var_os("WEFT_STATE_DIR").map_or_else(|| DEFAULT_STATE_DIR.into(), PathBuf::from);
    let has_served_docker = state_dir.join(driver::ADDRESS_BOOK_FILE).exists();
    if !has_served_docker || UnixStream::connect(&socket).is_ok() {
        return Ok(());
    }
    let mut command = program(router, &socket, LogLevel::Warning);
    command.args(["--no-docker-network", "--no-docker-names", "--state-dir"]).arg(state_dir);
    // These variables may be what is wrong.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"WEFT_")) {
        command.env_remove(name);
    }
    spawn(command).map(drop)
}

/// Returns whether the plugin is to use this Docker socket rather than the `DOCKER_HOST` that it inherits. It is if
/// that variable names no Unix socket, or if this socket is not the default one.
fn overrules_docker_host(socket: &Path) -> bool {
    let inherited = std::env::var("DOCKER_HOST").unwrap_or_default();
    !inherited.starts_with("unix://") || socket != Path::new("/var/run/docker.sock")
}

fn program(router: &Path, plugin_socket: &Path, level: LogLevel) -> Command {
    let mut command = companion(["--socket"]);
    command
        .arg(router)
        .args(["plugin", "--plugin-socket"])
        .arg(plugin_socket)
        .arg("--log-level")
        .arg(log_level_name(level));
    command
}

fn spawn(mut command: Command) -> io::Result<Child> {
    command.stdout(Stdio::null());
    if !log_outlives_router() {
        command.stderr(forwarded_log()?);
    }
    command.spawn().inspect(|child| scope::separate(child, "plugin"))
}

/// Returns whether the router logs to a file or the journal, which a process that outlives it may share. The reader of
/// a pipe would wait for that process too.
fn log_outlives_router() -> bool {
    log::stderr().is_ok_and(|(_, log)| log.is_file() || log::is_journal(&log))
}

/// Creates a log socket for the plugin, which the router copies to its own log while it runs. Writing to it never
/// blocks.
fn forwarded_log() -> io::Result<OwnedFd> {
    let (mut ours, theirs) = UnixStream::pair()?;
    theirs.set_nonblocking(true)?;
    let thread = std::thread::Builder::new().name("weft-plugin-log".to_owned());
    thread.spawn(move || io::copy(&mut ours, &mut io::stderr()))?;
    Ok(theirs.into())
}

/// The media type of Docker's plugin protocol.
const CONTENT_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";
/// The time for which a plugin whose socket was deleted goes on with a replacement of the gateway bridge.
pub const FINISH_TIMEOUT: Duration = Duration::from_secs(10);
const SUPERVISOR: Supervisor = Supervisor {
    name: "Docker's network plugin",
    restart: Restart::Always,
    shortest_pause: Duration::from_secs(1),
    longest_pause: Duration::from_secs(30),
};

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[tokio::test]
    async fn only_a_plugins_socket_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        // Like the socket of a dockerd that is stopped.
        drop(std::os::unix::net::UnixListener::bind(at("docker.sock")).unwrap());
        fs::write(at("weft.txt"), "kept").unwrap();
        for name in ["docker.sock", "weft.txt"] {
            let before = fs::metadata(at(name)).unwrap().ino();
            let error = listen(&at(name)).unwrap_err().to_string();
            assert!(error.contains("weft did not make it"), "{error}");
            assert_eq!(fs::metadata(at(name)).unwrap().ino(), before);
        }
        for name in ["weft.sock", "blue.sock"] {
            let first = listen(&at(name)).unwrap();
            let second = listen(&at(name)).unwrap();
            drop((first, second));
            // A plugin that was killed leaves its socket.
            listen(&at(name)).unwrap();
        }
    }

    #[tokio::test]
    async fn an_abandoned_socket_in_dockers_plugin_directory_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let plugins = folder.path().join("docker/plugins");
        fs::create_dir_all(plugins.join("red")).unwrap();
        for name in ["blue.sock", "red/red.sock"] {
            let path = plugins.join(name);
            drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
            listen(&path).unwrap();
        }
        fs::write(plugins.join("file.sock"), "kept").unwrap();
        assert!(listen(&plugins.join("file.sock")).is_err());
    }
}
