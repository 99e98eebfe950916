//! The transport to dockerd: one connection per request.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use bytes::Bytes;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use thiserror::Error;
use tokio::net::UnixStream;
use weft_http::HttpError;

use super::model::Info;
use super::process;

/// An HTTP body, either built locally or forwarded by the proxy.
pub type Body = BoxBody<Bytes, hyper::Error>;

/// The address of dockerd: the path of its Unix socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Daemon(pub PathBuf);

/// An error from a request to dockerd.
#[derive(Debug, Error)]
pub enum DaemonError {
    /// dockerd answered with an error status.
    #[error("Docker answered {request} with {status}: {message}")]
    Refused {
        /// The request's method and path.
        request: String,
        /// The HTTP status of the response.
        status: StatusCode,
        /// The reason, in Docker's words.
        message: String,
    },
    /// dockerd did not answer, or its response cannot be read.
    #[error("{0}")]
    Failed(String),
}

impl DaemonError {
    /// Returns the HTTP status if dockerd refused the request.
    pub(crate) const fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Refused { status, .. } => Some(*status),
            Self::Failed(_) => None,
        }
    }
}

impl Daemon {
    /// Fails if a connection would start a dockerd that is stopped. Only the calls of Docker's own clients may do that.
    pub(super) fn ensure_started(&self) -> Result<(), DaemonError> {
        if process::would_start_dockerd(&self.0) {
            return Err(self.connect_error(&ErrorKind::ConnectionRefused.into()));
        }
        Ok(())
    }

    /// Opens a connection.
    pub async fn connect(&self) -> Result<UnixStream, DaemonError> {
        UnixStream::connect(&self.0).await.map_err(|error| self.connect_error(&error))
    }

    /// Forwards a request of the proxy, and waits for the head of the answer. Dropping the answer ends the connection.
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Incoming>, DaemonError> {
        let stream = self.connect().await?;
        let mut client = http1::Builder::new();
        let handshake = client.preserve_header_case(true).handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.map_err(|error| self.broke_off(&error))?;
        tokio::spawn(async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "a connection to Docker ended");
            }
        });
        sender.send_request(request).await.map_err(|error| self.broke_off(&error))
    }

    pub(super) fn broke_off(&self, error: &(dyn Error + 'static)) -> DaemonError {
        DaemonError::Failed(format!("Docker on {self} broke off: {}", HttpError::broken(error)))
    }

    pub(super) fn connect_error(&self, source: &io::Error) -> DaemonError {
        let kind = source.kind();
        DaemonError::Failed(if matches!(kind, ErrorKind::NotFound | ErrorKind::ConnectionRefused) {
            format!("dockerd is not running: nothing answers on {self}")
        } else if kind == ErrorKind::PermissionDenied {
            format!("no permission to open {self}: run this as root, or as a member of the socket's group")
        } else {
            format!("cannot reach Docker on {self}: {source}")
        })
    }

    /// Asks dockerd for its runtimes and its data directory.
    pub async fn info(&self) -> Result<Info, DaemonError> {
        match self.call(Method::GET, "/info").read().await {
            // This error comes from weft's proxy, and says why the proxy cannot reach dockerd.
            Err(DaemonError::Refused { message, .. }) if message.starts_with("weft: ") => {
                Err(DaemonError::Failed(message.trim_start_matches("weft: ").to_owned()))
            }
            answer => answer,
        }
    }
}

impl FromStr for Daemon {
    type Err = DaemonError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_prefix("unix://") {
            Some(path) if path.starts_with('/') => Ok(Self(path.into())),
            Some(_) | None => {
                Err(DaemonError::Failed(format!("{text:?} is not a Docker socket address: give unix:///PATH")))
            }
        }
    }
}

impl From<&Path> for Daemon {
    fn from(socket: &Path) -> Self {
        Self(socket.to_owned())
    }
}

impl std::fmt::Display for Daemon {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.display().fmt(f)
    }
}

/// Returns an HTTP body that consists of these bytes.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed()
}
