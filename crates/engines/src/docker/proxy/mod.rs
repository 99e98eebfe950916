//! `weft proxy`: serves Docker's API on weft's socket, with one difference: containers created through it are attached
//! to the network.
//!
//! ```text
//!   docker (DOCKER_HOST, from `weft env`) -> proxy -> dockerd
//!                                             |
//!             POST containers/create: runtime, resolver put in
//!             POST containers/ID/start: one that did not get the runtime is attached afterwards
//! ```
//! Everything else is streamed unchanged in both directions: bodies of any length, endless streams, and connections
//! that switch protocol with or without an upgrade. Each request has its own client and dockerd connections, which
//! close when it ends; if the client disconnects, so does the proxy.
//!
//! The proxy is a separate process, so a stopped or hung router blocks nothing else: only creating a container that
//! wants the network needs the router, and that reports an error within seconds.

mod create;
pub mod held_socket;
mod info;
mod listener;
mod opening;
mod options;
pub mod own_socket;
pub mod place;
mod start;

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue, UPGRADE};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::UnixListener;
use tokio::sync::Semaphore;
use tracing::{debug, info, warn};
use weft_api::{CallError, Client, routes};

use crate::docker_client::{Body, full};
pub use crate::docker_client::{Daemon, DaemonError};
use held_socket::{HeldSocket, Loss};
use listener::Stream;
pub use listener::{Endpoint, Listener, TlsFiles};
pub use options::{CreateOptions, HostNames};

/// Why a request is not passed on.
#[derive(Debug, Error)]
enum ProxyError {
    #[error("{0}")]
    Daemon(#[from] DaemonError),
    #[error("Docker broke off: {0}")]
    Broken(#[source] hyper::Error),
    #[error("the request to create a container is longer than {} bytes, or was not sent to its end", create::MAX_BODY)]
    TooLong,
    #[error("an answer of Docker's cannot be read: {0}")]
    Answer(#[source] serde_json::Error),
    #[error(
        "the container cannot be put on the network: {0}. `eval $(weft env --restore)` leaves weft out, and so does -e WEFT_CIDR=none"
    )]
    Router(#[source] CallError),
    #[error("the container was started, but could not be put on the network, and was killed: {0}")]
    Attach(#[from] anyhow::Error),
}

impl ProxyError {
    const fn status(&self) -> StatusCode {
        match self {
            Self::Daemon(_) | Self::Broken(_) | Self::Answer(_) => StatusCode::BAD_GATEWAY,
            Self::TooLong => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Router(_) | Self::Attach(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

/// The proxy.
#[derive(Debug)]
pub struct Proxy {
    daemon: Daemon,
    router: Client,
    resolv_conf: PathBuf,
    options: CreateOptions,
}

impl Proxy {
    /// A proxy for this daemon, with the router that attaches.
    pub fn new(daemon: Daemon, router: Client, options: CreateOptions) -> Self {
        let resolv_conf = PathBuf::from("/etc/resolv.conf");
        Self { daemon, router, resolv_conf, options }
    }

    /// Serves until the future is dropped.
    pub async fn serve(self: Arc<Self>, listener: Listener) {
        let proxy = self;
        let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        loop {
            let Ok(place) = Arc::clone(&places).acquire_owned().await else {
                return;
            };
            match listener.accept().await {
                Ok(caller) => {
                    let proxy = Arc::clone(&proxy);
                    tokio::spawn(async move {
                        match caller.greet().await {
                            Ok(stream) => proxy.converse(stream).await,
                            Err(error) => debug!(%error, "a client was rejected"),
                        }
                        drop(place);
                    });
                }
                Err(error) => {
                    // Out of file descriptors, most likely: others must end first.
                    warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ERROR_PAUSE).await;
                }
            }
        }
    }

    /// Serves at a socket of ours until another takes its place. One that somebody deletes is opened again.
    ///
    /// # Errors
    /// It cannot be opened again.
    pub async fn serve_at<S: AsRef<HeldSocket>, E>(
        self: Arc<Self>,
        mut opened: (S, UnixListener),
        open: impl Fn() -> Result<(S, UnixListener), E>,
    ) -> Result<(), E> {
        loop {
            let (socket, listener) = opened;
            let path = socket.as_ref().path().display();
            // Established connections continue.
            let loss = tokio::select! {
                () = Arc::clone(&self).serve(Listener::Unix(listener)) => return Ok(()),
                loss = socket.as_ref().lost() => loss,
            };
            if loss == Loss::Replaced {
                warn!(socket = %path, "another program has replaced the socket");
                return Ok(());
            }
            info!(socket = %path, "the socket was deleted: recreating it");
            drop(socket);
            opened = open()?;
        }
    }

    async fn converse(self: Arc<Self>, mut stream: Box<dyn Stream>) {
        let begun = match opening::read(&mut stream).await {
            Ok(begun) => begun,
            Err(error) => return debug!(%error, "a connection ended before its first request"),
        };
        if let Some(begun) = opening::as_stream(&begun) {
            if let Err(error) = self.stream(stream, &begun).await {
                debug!(%error, "a stream ended");
            }
            return;
        }
        let (rest, answers) = tokio::io::split(stream);
        let stream = tokio::io::join(io::Cursor::new(begun).chain(rest), answers);
        let answer = service_fn(move |request| {
            let proxy = Arc::clone(&self);
            async move {
                let mut answer = proxy.answer(request).await;
                // Only the first request of a connection was looked at before HTTP was.
                if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
                    let close = HeaderValue::from_static("close");
                    answer.headers_mut().insert(CONNECTION, close);
                }
                Ok::<_, Infallible>(answer)
            }
        });
        let mut server = hyper::server::conn::http1::Builder::new();
        let connection =
            server.preserve_header_case(true).serve_connection(TokioIo::new(stream), answer).with_upgrades();
        if let Err(error) = connection.await {
            debug!(%error, "a connection ended");
        }
    }

    /// Passes a connection on byte by byte.
    async fn stream(&self, mut caller: Box<dyn Stream>, begun: &[u8]) -> io::Result<()> {
        let mut daemon = match self.daemon.connect().await {
            Ok(daemon) => daemon,
            Err(error) => {
                let message = serde_json::json!({ "message": format!("weft: {error}") }).to_string();
                let head = format!(
                    "HTTP/1.1 502 Bad Gateway\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
                    message.len()
                );
                return caller.write_all((head + &message).as_bytes()).await;
            }
        };
        daemon.write_all(begun).await?;
        copy_bidirectional(&mut caller, &mut daemon).await?;
        Ok(())
    }

    async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let what = Call::of(request.method(), request.uri().path());
        let done = match what {
            Call::Create => self.create(request).await,
            Call::Start(container) => self.start(request, &container).await,
            Call::Inspect if self.options.rewrite_inspect => self.inspect(request).await,
            Call::Inspect | Call::Stream | Call::Other => self.pass(request.map(BodyExt::boxed)).await,
        };
        done.unwrap_or_else(|error| {
            info!(%error, "a request was refused");
            refusal(&error)
        })
    }

    /// Asks dockerd for an object; none if it refuses, as for one that is not there.
    async fn look_up<T: DeserializeOwned + Default>(&self, path: &str) -> Result<Option<T>, DaemonError> {
        match self.daemon.call(Method::GET, path).read().await {
            Err(DaemonError::Refused { .. }) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Passes a request on, and its answer back; an upgraded connection too.
    async fn pass(&self, mut request: Request<Body>) -> Result<Response<Body>, ProxyError> {
        let wants_upgrade = request.headers().contains_key(UPGRADE);
        let caller = wants_upgrade.then(|| hyper::upgrade::on(&mut request));
        let mut response = self.daemon.send(request).await?;
        if let (Some(caller), StatusCode::SWITCHING_PROTOCOLS) = (caller, response.status()) {
            let daemon = hyper::upgrade::on(&mut response);
            tokio::spawn(async move {
                if let Err(error) = join(caller, daemon).await {
                    debug!(%error, "an upgraded connection ended");
                }
            });
        }
        Ok(response.map(BodyExt::boxed))
    }
}

/// What a request asks for, as far as it is our business.
#[derive(Debug, PartialEq, Eq)]
enum Call {
    Create,
    /// Start or restart of this container.
    Start(String),
    /// All about a container.
    Inspect,
    /// What becomes a stream of bytes.
    Stream,
    Other,
}

impl Call {
    fn of(method: &Method, path: &str) -> Self {
        let segments: Vec<&str> = path.split('/').skip(1).collect();
        let unversioned = match segments.as_slice() {
            [version, rest @ ..] if is_version(version) => rest,
            all => all,
        };
        if method == Method::GET && matches!(unversioned, ["containers", _, "json"]) {
            return Self::Inspect;
        }
        if method != Method::POST {
            return Self::Other;
        }
        match unversioned {
            ["containers", "create"] => Self::Create,
            ["containers", id, "start" | "restart"] => Self::Start((*id).to_owned()),
            ["containers", _, "attach"] | ["exec", _, "start"] => Self::Stream,
            _ => Self::Other,
        }
    }
}

fn is_version(segment: &str) -> bool {
    let digits = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
    segment.strip_prefix('v').is_some_and(|number| number.split('.').all(digits))
}

/// Bytes both ways until both ends have ended.
async fn join(caller: hyper::upgrade::OnUpgrade, daemon: hyper::upgrade::OnUpgrade) -> io::Result<()> {
    let (caller, daemon) = tokio::try_join!(caller, daemon).map_err(io::Error::other)?;
    let (mut caller, mut daemon) = (TokioIo::new(caller), TokioIo::new(daemon));
    copy_bidirectional(&mut caller, &mut daemon).await?;
    Ok(())
}

/// An error response in dockerd's format, which clients display.
fn refusal(error: &ProxyError) -> Response<Body> {
    let message = serde_json::json!({ "message": format!("weft: {error}") });
    let mut response = Response::new(full(message.to_string()));
    *response.status_mut() = error.status();
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

/// Whether a runtime of this name is runc, so that weft's, which wraps runc, takes nothing away in its place.
pub(crate) fn is_runc(runtime: &str) -> bool {
    matches!(runtime, "" | "runc" | "io.containerd.runc.v2" | RUNTIME)
}

/// The runtime in Docker's configuration.
pub const RUNTIME: &str = "weft";
/// Where the proxy listens if the router listens here. In a folder that may be dockerd's too it has a name that
/// dockerd has not.
pub fn socket_beside(router: &Path) -> PathBuf {
    let usual = Path::new(routes::DEFAULT_SOCKET);
    let plain = router.strip_prefix("/var").ok().map_or_else(|| router.to_owned(), |rest| Path::new("/").join(rest));
    if plain == usual {
        return usual.with_file_name("docker.sock");
    }
    match router.file_stem().unwrap_or_default().to_string_lossy() {
        name if name == "weft" => router.with_file_name("weft-docker.sock"),
        name => router.with_file_name(format!("weft-{name}-docker.sock")),
    }
}

/// Callers at a time; each costs two file descriptors.
const MAX_CONNECTIONS: usize = 480;
const ERROR_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

#[cfg(test)]
mod tests;
