//! Connections to the API server: TLS, checked against the cluster's own authority.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, RETRY_AFTER, USER_AGENT};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
#[expect(
    deprecated,
    reason = "it lacks post-quantum algorithms, and another library beside ring takes longer to build than all else here"
)]
use tokio_rustls::rustls::crypto::ring::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use weft_http::{HttpError, read_body};
use weft_linux::system::files;
use weft_linux::system::host_lookup::look_up;

use crate::account::Account;
use crate::error::{ApiError, Status};

/// Timeout for connecting.
const CONNECT: Duration = Duration::from_secs(5);
/// Timeout for the head of a response.
const ANSWER: Duration = Duration::from_secs(30);
/// Timeout for the body of a response.
const BODY: Duration = Duration::from_secs(120);
/// TCP keepalive idle time and probe interval, to detect a dead host.
const PROBES: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(5)];
/// How long sent data may stay unacknowledged before the connection counts as dead.
const DEAD: Duration = Duration::from_secs(20);
/// The longest pause that a server can ask for.
const MAX_PAUSE: Duration = Duration::from_secs(120);
/// Maximum size in bytes of a non-watch response, across all pages; enough for ten thousand nodes.
pub(crate) const MAX_ANSWER: usize = 256 << 20;
/// Maximum size in bytes of an error response.
const MAX_STATUS: usize = 64 << 10;

/// A client for an API server. Creating one opens no connection.
#[derive(Debug, Clone)]
pub struct Client(Arc<Account>);

impl Client {
    /// The server that an account is for.
    pub fn new(account: Account) -> Self {
        Self(Arc::new(account))
    }

    /// The server, such as `10.96.0.1:443`.
    pub fn server(&self) -> String {
        self.0.authority()
    }

    /// Asks for one object.
    ///
    /// # Errors
    /// [`ApiError::Refused`] with status 404 if there is none.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ApiError> {
        // The body arrives only as long as the connection lives.
        let mut connection = self.connect().await?;
        let answer = connection.ask(path).await?;
        parse(&whole(answer, MAX_ANSWER).await?)
    }

    /// Merges these fields into an object, lists by their keys.
    ///
    /// # Errors
    /// The server is not reached, or refuses.
    pub async fn patch(&self, path: &str, fields: &serde_json::Value) -> Result<(), ApiError> {
        let request = Request::patch(path).header(CONTENT_TYPE, "application/strategic-merge-patch+json");
        self.connect().await?.send(request, fields.to_string().into()).await.map(drop)
    }

    /// Opens a connection.
    pub(crate) async fn connect(&self) -> Result<Connection, ApiError> {
        let (account, server) = (&self.0, self.server());
        let unreachable = |why: String| ApiError::Unreachable { server: server.clone(), why };
        let authority = account.files.join("ca.crt");
        let config = trusting(&authority).map_err(|error| ApiError::file(&authority, error))?;
        let name = ServerName::try_from(account.host.clone());
        let name = name.map_err(|error| unreachable(error.to_string()))?;
        let connecting = async {
            let stream = TcpStream::connect(&*look_up(&account.host, account.port).await?).await?;
            stream.set_nodelay(true)?;
            let socket = SockRef::from(&stream);
            let [idle, interval] = PROBES;
            socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(2))?;
            socket.set_tcp_user_timeout(Some(DEAD))?;
            TlsConnector::from(config).connect(name, stream).await
        };
        let late = |_| unreachable(format!("no answer within {} s", CONNECT.as_secs()));
        let connected = timeout(CONNECT, connecting).await.map_err(late)?;
        let stream = connected.map_err(|error| match error.to_string() {
            why if why.contains("UnsupportedSignatureAlgorithm") => ApiError::Algorithm,
            why => unreachable(why),
        })?;
        let (sender, driver) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|error| unreachable(error.to_string()))?;
        let driver = tokio::spawn(async move {
            // The caller waiting for a response gets the error.
            let _ = driver.await;
        });
        Ok(Connection { client: self.clone(), sender, driver })
    }

    /// The token that authenticates us to the server.
    fn token(&self) -> Result<HeaderValue, ApiError> {
        let file = self.0.files.join("token");
        let token = files::read(&file, files::MAX_SETTINGS).map_err(|error| ApiError::file(&file, error))?;
        let header = HeaderValue::from_bytes(&[b"Bearer ", token.trim_ascii()].concat());
        let mut header = header.map_err(|_| ApiError::file(&file, "it holds no token"))?;
        header.set_sensitive(true);
        Ok(header)
    }
}

/// A connection for sequential requests.
#[derive(Debug)]
pub(crate) struct Connection {
    client: Client,
    sender: SendRequest<Full<Bytes>>,
    driver: JoinHandle<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Connection {
    /// Sends a request and returns the body once a successful response header arrives.
    pub(crate) async fn ask(&mut self, path: &str) -> Result<Incoming, ApiError> {
        self.send(Request::get(path), Bytes::new()).await
    }

    async fn send(&mut self, request: hyper::http::request::Builder, body: Bytes) -> Result<Incoming, ApiError> {
        let broken = |error: hyper::Error| ApiError::Broken(cause(&error));
        let request = request
            .header(HOST, self.client.server())
            .header(AUTHORIZATION, self.client.token()?)
            .header(ACCEPT, "application/json")
            .header(USER_AGENT, concat!("weft/", env!("CARGO_PKG_VERSION")))
            .body(Full::new(body))
            .map_err(|error| ApiError::Unreadable(error.to_string()))?;
        let ready = timeout(ANSWER, self.sender.ready()).await.map_err(|_| ApiError::Silent(ANSWER))?;
        if ready.is_err() {
            // A server, or a proxy in front of it, may close the connection after each response.
            *self = self.client.connect().await?;
            self.sender.ready().await.map_err(broken)?;
        }
        let answer = timeout(ANSWER, self.sender.send_request(request)).await;
        let answer = answer.map_err(|_| ApiError::Silent(ANSWER))?.map_err(broken)?;
        let status = answer.status();
        if status == StatusCode::OK {
            return Ok(answer.into_body());
        }
        let pause = answer.headers().get(RETRY_AFTER).and_then(|seconds| seconds.to_str().ok()?.parse().ok());
        if let (StatusCode::TOO_MANY_REQUESTS, Some(seconds)) = (status, pause) {
            return Err(ApiError::Busy(MAX_PAUSE.min(Duration::from_secs(seconds))));
        }
        let body = read_body(answer.into_body(), MAX_STATUS);
        let body = timeout(ANSWER, body).await.ok().and_then(Result::ok);
        let told = body.and_then(|body| serde_json::from_slice(&body).ok());
        let Status { message, .. } = told.unwrap_or_default();
        let message = if message.is_empty() { status.to_string() } else { message };
        let status = status.as_u16();
        Err(ApiError::Refused { status, message })
    }
}

/// Reads a whole response body of at most `room` bytes.
pub(crate) async fn whole(answer: Incoming, room: usize) -> Result<Bytes, ApiError> {
    timeout(BODY, read_body(answer, room)).await.map_err(|_| ApiError::Silent(BODY))?.map_err(|error| match error {
        HttpError::TooLong => ApiError::TooLong(MAX_ANSWER >> 20),
        HttpError::Broken(error) => ApiError::Broken(error.to_string()),
    })
}

pub(crate) fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(text).map_err(|error| ApiError::Unreadable(error.to_string()))
}

/// The innermost reason: hyper itself says little.
pub(crate) fn cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// A TLS configuration that trusts only certificates signed by this CA.
fn trusting(file: &Path) -> Result<Arc<ClientConfig>, Box<dyn std::error::Error + Send + Sync>> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(&files::read(file, files::MAX_SETTINGS)?) {
        roots.add(certificate?)?;
    }
    if roots.is_empty() {
        return Err("it holds no certificate".into());
    }
    #[expect(deprecated, reason = "as above")]
    let provider = Arc::new(default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let config = config.with_root_certificates(roots).with_no_client_auth();
    Ok(Arc::new(config))
}
