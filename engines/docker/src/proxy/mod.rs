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
pub mod info;
mod listener;
mod opening;
mod options;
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
use weft_attach::docker_client::{Body, full};
pub use weft_attach::docker_client::{Daemon, DaemonError};
use weft_linux::system::socket::Loss;

use listener::Stream;
pub use listener::{Endpoint, Listener, TlsFiles};
pub use options::{CreateOptions, HostNames};
use place::ProxySocket;

/// The reason why the proxy failed a request.
#[derive(Debug, Error)]
enum ProxyError {
    #[error("{0}")]
    Daemon(#[from] DaemonError),
    #[error("Docker broke off: {0}")]
    ResponseInterrupted(#[source] hyper::Error),
    #[error(
        "the request to create a container is longer than {} bytes, or was not sent to its end",
        create::MAX_CREATE_BODY_LEN
    )]
    TooLong,
    #[error("an answer of Docker's cannot be read: {0}")]
    InvalidResponse(#[source] serde_json::Error),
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
            Self::Daemon(_) | Self::ResponseInterrupted(_) | Self::InvalidResponse(_) => StatusCode::BAD_GATEWAY,
            Self::TooLong => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Router(_) | Self::Attach(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

/// A proxy for Docker's API that attaches the containers created through it.
#[derive(Debug)]
pub struct Proxy {
    daemon: Daemon,
    router: Client,
    resolv_conf: PathBuf,
    options: CreateOptions,
}

impl Proxy {
    /// Creates a proxy that forwards to `daemon` and attaches containers through `router`.
    pub fn new(daemon: Daemon, router: Client, options: CreateOptions) -> Self {
        let resolv_conf = PathBuf::from("/etc/resolv.conf");
        Self { daemon, router, resolv_conf, options }
    }

    /// Serves until the future is dropped.
    pub async fn serve(self: Arc<Self>, listener: Listener) {
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        loop {
            let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
                return;
            };
            match listener.accept().await {
                Ok(client) => {
                    let proxy = Arc::clone(&self);
                    tokio::spawn(async move {
                        match client.handshake().await {
                            Ok(stream) => proxy.serve_client(stream).await,
                            Err(error) => debug!(%error, "a client was rejected"),
                        }
                        drop(permit);
                    });
                }
                Err(error) => {
                    // Most likely out of file descriptors, so other connections must close first.
                    warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_ERROR_PAUSE).await;
                }
            }
        }
    }

    /// Serves on a unix socket until another program replaces its file. A deleted socket is recreated with `open`.
    ///
    /// # Errors
    /// Fails if the socket cannot be recreated.
    pub async fn serve_at(
        self: Arc<Self>,
        mut opened: (ProxySocket, UnixListener),
        open: impl Fn() -> anyhow::Result<(ProxySocket, UnixListener)>,
    ) -> anyhow::Result<()> {
        loop {
            let (socket, listener) = opened;
            let path = socket.file.path().display();
            // Established connections continue, so those that wait are accepted first.
            let loss = tokio::select! {
                biased;
                () = Arc::clone(&self).serve(Listener::Unix(listener)) => return Ok(()),
                loss = socket.file.lost() => loss,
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

    async fn serve_client(self: Arc<Self>, mut stream: Box<dyn Stream>) {
        let initial_bytes = match opening::read(&mut stream).await {
            Ok(initial_bytes) => initial_bytes,
            Err(error) => {
                debug!(%error, "a connection ended before its first request");
                return;
            }
        };
        if let Some(initial_bytes) = opening::raw_stream_start(&initial_bytes) {
            if let Err(error) = self.stream(stream, &initial_bytes).await {
                debug!(%error, "a stream ended");
            }
            return;
        }

        let (reader, writer) = tokio::io::split(stream);
        let stream = tokio::io::join(io::Cursor::new(initial_bytes).chain(reader), writer);
        let service = service_fn(move |request| {
            let proxy = Arc::clone(&self);
            async move {
                let mut response = proxy.handle_request(request).await;
                // Only a connection's first request is checked for a raw stream, so no second one may follow.
                if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response)
            }
        });
        let mut server = hyper::server::conn::http1::Builder::new();
        let connection =
            server.preserve_header_case(true).serve_connection(TokioIo::new(stream), service).with_upgrades();
        if let Err(error) = connection.await {
            debug!(%error, "a connection ended");
        }
    }

    /// Relays a connection to dockerd byte for byte, starting with the bytes already read.
    async fn stream(&self, mut client: Box<dyn Stream>, initial_bytes: &[u8]) -> io::Result<()> {
        let mut daemon = match self.daemon.connect().await {
            Ok(daemon) => daemon,
            Err(error) => {
                let message = serde_json::json!({ "message": format!("weft: {error}") }).to_string();
                let head = format!(
                    "HTTP/1.1 502 Bad Gateway\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
                    message.len()
                );
                return client.write_all((head + &message).as_bytes()).await;
            }
        };
        daemon.write_all(initial_bytes).await?;
        copy_bidirectional(&mut client, &mut daemon).await?;
        Ok(())
    }

    async fn handle_request(&self, request: Request<Incoming>) -> Response<Body> {
        let call = Call::of(request.method(), request.uri().path());
        let result = match call {
            Call::Create => self.create(request).await,
            Call::Start(container) => self.start(request, &container).await,
            Call::Inspect if self.options.rewrite_inspect => self.inspect(request).await,
            Call::Inspect | Call::Stream | Call::Other => self.forward(request.map(BodyExt::boxed)).await,
        };
        result.unwrap_or_else(|error| {
            info!(%error, "a request was refused");
            refusal(&error)
        })
    }

    /// Fetches an object from dockerd. Returns `None` if dockerd refuses, as it does for a missing object.
    async fn look_up<T: DeserializeOwned + Default>(&self, path: &str) -> Result<Option<T>, DaemonError> {
        match self.daemon.call(Method::GET, path).read().await {
            Err(DaemonError::Refused { .. }) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Forwards a request to dockerd and returns the response. An upgraded connection is relayed in a new task.
    async fn forward(&self, mut request: Request<Body>) -> Result<Response<Body>, ProxyError> {
        let wants_upgrade = request.headers().contains_key(UPGRADE);
        let client = if wants_upgrade { Some(hyper::upgrade::on(&mut request)) } else { None };
        let mut response = self.daemon.send(request).await?;
        if let (Some(client), StatusCode::SWITCHING_PROTOCOLS) = (client, response.status()) {
            let daemon = hyper::upgrade::on(&mut response);
            tokio::spawn(async move {
                if let Err(error) = join(client, daemon).await {
                    debug!(%error, "an upgraded connection ended");
                }
            });
        }
        Ok(response.map(BodyExt::boxed))
    }
}

/// The kind of a Docker API request, as far as the proxy treats it specially.
#[derive(Debug, PartialEq, Eq)]
enum Call {
    Create,
    /// A request to start or restart the named container.
    Start(String),
    /// A request to inspect a container.
    Inspect,
    /// An `attach` or `exec` request, whose connection becomes a raw byte stream.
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
    let Some(number) = segment.strip_prefix('v') else {
        return false;
    };
    number.split('.').all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Copies bytes between two upgraded connections until both directions are closed.
async fn join(client: hyper::upgrade::OnUpgrade, daemon: hyper::upgrade::OnUpgrade) -> io::Result<()> {
    let (client, daemon) = tokio::try_join!(client, daemon).map_err(io::Error::other)?;
    copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(daemon)).await?;
    Ok(())
}

/// Builds an error response in dockerd's format, which clients display.
fn refusal(error: &ProxyError) -> Response<Body> {
    let message = serde_json::json!({ "message": format!("weft: {error}") });
    let mut response = Response::new(full(message.to_string()));
    *response.status_mut() = error.status();
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

/// Returns whether the runtime of this name is runc, so that weft's, which wraps runc, can replace it without loss.
pub(crate) fn is_runc(runtime: &str) -> bool {
    matches!(runtime, "" | "runc" | "io.containerd.runc.v2" | RUNTIME)
}

/// The name of weft's runtime in Docker's configuration.
pub const RUNTIME: &str = "weft";

/// Returns the path of the proxy's socket for the router with this socket. Outside weft's default directory, the name
/// is one that cannot collide with dockerd's socket.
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

/// The limit on concurrent clients of one listener; each costs two file descriptors.
const MAX_CONNECTIONS: usize = 480;
/// The pause after a failure to accept a connection.
const ACCEPT_ERROR_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

#[cfg(test)]
mod tests;
