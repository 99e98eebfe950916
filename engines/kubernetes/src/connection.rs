//! Connections to the API server over TLS, verified against the cluster's own certificate authority.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, RETRY_AFTER, USER_AGENT};
use hyper::{Request, Response, StatusCode};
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

/// The timeout for connecting to the API server, including the name lookup and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the head of a response from the API server.
const RESPONSE_HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the body of a response from the API server, which may be a list of all objects of a kind.
const RESPONSE_BODY_TIMEOUT: Duration = Duration::from_secs(120);
/// The idle time before the first TCP keepalive probe, which detects a dead API server during a watch.
const KEEPALIVE_IDLE_TIME: Duration = Duration::from_secs(10);
/// The interval between TCP keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which sent data may stay unacknowledged before the connection is closed. It equals the keepalive's idle
/// time plus its two probes.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest pause that the API server can request with `Retry-After`.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(120);
/// Maximum size in bytes of a non-watch response, across all pages; enough for ten thousand nodes.
pub(crate) const MAX_RESPONSE_SIZE: usize = 256 << 20;
/// Maximum size in bytes of an error response.
const MAX_ERROR_RESPONSE_SIZE: usize = 64 << 10;

/// A client for an API server. Creating one opens no connection.
#[derive(Debug, Clone)]
pub struct Client(Arc<Account>);

impl Client {
    /// Creates a client for the API server of a service account.
    pub fn new(account: Account) -> Self {
        Self(Arc::new(account))
    }

    /// Returns the API server's host and port, such as `10.96.0.1:443`.
    pub fn server(&self) -> String {
        self.0.authority()
    }

    /// Fetches the object at an API path.
    ///
    /// # Errors
    /// [`ApiError::Refused`] with status 404 if there is none.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ApiError> {
        // The body arrives only as long as the connection lives.
        let mut connection = self.connect().await?;
        let body = connection.get(path).await?;
        parse(&read_whole_body(body, MAX_RESPONSE_SIZE).await?)
    }

    /// Merges these fields into an object with a strategic merge patch, which merges lists by their keys.
    ///
    /// # Errors
    /// The server is unreachable, or refuses the request.
    pub async fn patch(&self, path: &str, fields: &serde_json::Value) -> Result<(), ApiError> {
        let request = Request::patch(path).header(CONTENT_TYPE, "application/strategic-merge-patch+json");
        self.connect().await?.send(request, fields.to_string().into()).await.map(drop)
    }

    /// Opens a TLS connection to the API server.
    pub(crate) async fn connect(&self) -> Result<Connection, ApiError> {
        let account = &self.0;
        let ca_file = account.files.join("ca.crt");
        let config = tls_config(&ca_file).map_err(|error| ApiError::file(&ca_file, error))?;
        let name = ServerName::try_from(account.host.clone()).map_err(|error| self.unreachable(error))?;

        let connecting = async {
            let stream = TcpStream::connect(&*look_up(&account.host, account.port).await?).await?;
            stream.set_nodelay(true)?;
            let socket = SockRef::from(&stream);
            let keepalive =
                TcpKeepalive::new().with_time(KEEPALIVE_IDLE_TIME).with_interval(KEEPALIVE_INTERVAL).with_retries(2);
            socket.set_tcp_keepalive(&keepalive)?;
            socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
            TlsConnector::from(config).connect(name, stream).await
        };
        let stream = match timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) if error.to_string().contains("UnsupportedSignatureAlgorithm") => {
                return Err(ApiError::Algorithm);
            }
            Ok(Err(error)) => return Err(self.unreachable(error)),
            Err(_) => return Err(self.unreachable(format!("no answer within {} s", CONNECT_TIMEOUT.as_secs()))),
        };

        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| self.unreachable(error))?;
        let driver = tokio::spawn(async move {
            // The caller waiting for a response gets the error.
            let _ = driver.await;
        });
        Ok(Connection { client: self.clone(), sender, driver })
    }

    fn unreachable(&self, why: impl ToString) -> ApiError {
        ApiError::Unreachable { server: self.server(), why: why.to_string() }
    }

    /// Reads the service account's token, and returns it as the value of an `Authorization` header.
    fn token(&self) -> Result<HeaderValue, ApiError> {
        let file = self.0.files.join("token");
        let token = files::read(&file, files::MAX_SETTINGS_FILE_SIZE).map_err(|error| ApiError::file(&file, error))?;
        let mut header = HeaderValue::from_bytes(&[b"Bearer ", token.trim_ascii()].concat())
            .map_err(|_| ApiError::file(&file, "it holds no token"))?;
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
    /// Sends a GET request, and returns the body once the head of a successful response arrives.
    pub(crate) async fn get(&mut self, path: &str) -> Result<Incoming, ApiError> {
        self.send(Request::get(path), Bytes::new()).await
    }

    async fn send(&mut self, request: hyper::http::request::Builder, body: Bytes) -> Result<Incoming, ApiError> {
        let request = request
            .header(HOST, self.client.server())
            .header(AUTHORIZATION, self.client.token()?)
            .header(ACCEPT, "application/json")
            .header(USER_AGENT, concat!("weft/", env!("CARGO_PKG_VERSION")))
            .body(Full::new(body))
            .map_err(ApiError::unreadable)?;
        let ready = timeout(RESPONSE_HEAD_TIMEOUT, self.sender.ready())
            .await
            .map_err(|_| ApiError::Silent(RESPONSE_HEAD_TIMEOUT))?;
        if ready.is_err() {
            // A server, or a proxy in front of it, may close the connection after each response.
            *self = self.client.connect().await?;
            self.sender.ready().await.map_err(broken)?;
        }

        let response = timeout(RESPONSE_HEAD_TIMEOUT, self.sender.send_request(request))
            .await
            .map_err(|_| ApiError::Silent(RESPONSE_HEAD_TIMEOUT))?
            .map_err(broken)?;
        if response.status() != StatusCode::OK {
            return Err(error_from_response(response).await);
        }
        Ok(response.into_body())
    }
}

/// Converts an unsuccessful response into an error, with the server's message if the body has one.
async fn error_from_response(response: Response<Incoming>) -> ApiError {
    let status = response.status();
    let retry_after = response.headers().get(RETRY_AFTER).and_then(|seconds| seconds.to_str().ok()?.parse().ok());
    if let (StatusCode::TOO_MANY_REQUESTS, Some(seconds)) = (status, retry_after) {
        return ApiError::Busy(MAX_RETRY_AFTER.min(Duration::from_secs(seconds)));
    }

    let Status { message, .. } =
        match timeout(RESPONSE_HEAD_TIMEOUT, read_body(response.into_body(), MAX_ERROR_RESPONSE_SIZE)).await {
            Ok(Ok(body)) => serde_json::from_slice(&body).unwrap_or_default(),
            Ok(Err(_)) | Err(_) => Status::default(),
        };
    let message = if message.is_empty() { status.to_string() } else { message };
    ApiError::Refused { status: status.as_u16(), message }
}

/// Reads a whole response body of at most `limit` bytes.
pub(crate) async fn read_whole_body(body: Incoming, limit: usize) -> Result<Bytes, ApiError> {
    match timeout(RESPONSE_BODY_TIMEOUT, read_body(body, limit)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(HttpError::TooLong)) => Err(ApiError::TooLong(MAX_RESPONSE_SIZE >> 20)),
        Ok(Err(error)) => Err(ApiError::Broken(error.to_string())),
        Err(_) => Err(ApiError::Silent(RESPONSE_BODY_TIMEOUT)),
    }
}

pub(crate) fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(text).map_err(ApiError::unreadable)
}

/// Converts an error of hyper into [`ApiError::Broken`].
pub(crate) fn broken(error: hyper::Error) -> ApiError {
    ApiError::Broken(HttpError::broken(&error).to_string())
}

/// Builds a TLS configuration that trusts only the certificate authorities in this file.
fn tls_config(file: &Path) -> Result<Arc<ClientConfig>, Box<dyn std::error::Error + Send + Sync>> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(&files::read(file, files::MAX_SETTINGS_FILE_SIZE)?) {
        roots.add(certificate?)?;
    }
    if roots.is_empty() {
        return Err("it holds no certificate".into());
    }
    #[expect(deprecated, reason = "ring lacks post-quantum algorithms, but the alternative takes too long to build")]
    let provider = Arc::new(default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config))
}
