//! Requests to the API server by kube, with the limits that keep a dead or faulty server from holding up a node.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use http_body_util::Limited;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, RETRY_AFTER, USER_AGENT};
use hyper::{Request, Response, StatusCode};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::TokioExecutor;
use kube::Config;
use kube::client::ConfigExt;
use kube::core::WatchEvent;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tower::{BoxError, ServiceBuilder, service_fn};
use weft_linux::system::files;
use weft_linux::system::host_lookup::look_up;

use crate::account::Account;
use crate::error::{ApiError, MAX_RESPONSE_SIZE};

/// The timeout for opening a TCP connection to the API server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the head of a response from the API server.
const RESPONSE_HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for a whole response from the API server, which may be a list of all objects of a kind.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// The idle time before the first TCP keepalive probe, which detects a dead API server during a watch.
const KEEPALIVE_IDLE_TIME: Duration = Duration::from_secs(10);
/// The interval between TCP keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which sent data may stay unacknowledged before the connection is closed. It equals the keepalive's idle
/// time plus its two probes.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest pause that the API server can request with `Retry-After`.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(120);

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
        self.fetch(Request::get(path).body(Vec::new()).map_err(ApiError::unreadable)?).await
    }

    /// Merges these fields into an object with a strategic merge patch, which merges lists by their keys.
    ///
    /// # Errors
    /// The server is unreachable, or refuses the request.
    pub async fn patch(&self, path: &str, fields: &serde_json::Value) -> Result<(), ApiError> {
        let request = Request::patch(path).header(CONTENT_TYPE, "application/strategic-merge-patch+json");
        let request = request.body(fields.to_string().into()).map_err(ApiError::unreadable)?;
        self.fetch::<serde::de::IgnoredAny>(request).await.map(drop)
    }

    /// Sends a request, and reads the whole response.
    pub(crate) async fn fetch<T: DeserializeOwned>(&self, request: Request<Vec<u8>>) -> Result<T, ApiError> {
        let response = timeout(RESPONSE_TIMEOUT, self.open()?.request(request)).await;
        response.map_err(|_| ApiError::Silent(RESPONSE_TIMEOUT))?.map_err(|error| ApiError::of(error, self.server()))
    }

    /// Starts a watch. Its events also end, without an error, if the connection breaks.
    pub(crate) async fn watch<T: Clone + DeserializeOwned>(
        &self,
        request: Request<Vec<u8>>,
    ) -> Result<impl Stream<Item = Result<WatchEvent<T>, ApiError>>, ApiError> {
        let explain = |error| ApiError::of(error, self.server());
        Ok(self.open()?.request_events(request).await.map_err(explain)?.map(move |event| event.map_err(explain)))
    }

    /// Makes a client for one request, since the token and the certificate authority are rotated. kube's own connector
    /// has no keepalive, and reads responses of any size.
    fn open(&self) -> Result<kube::Client, ApiError> {
        let ca_file = self.0.files.join("ca.crt");
        let url = format!("https://{}", self.server()).parse();
        let mut config = Config::new(url.map_err(|error| ApiError::unreachable(self.server(), &error))?);
        config.root_cert = Some(read_certificates(&ca_file).map_err(|error| ApiError::file(&ca_file, error))?);
        let agent = HeaderValue::from_static(concat!("weft/", env!("CARGO_PKG_VERSION")));
        config.headers = vec![(AUTHORIZATION, self.token()?), (USER_AGENT, agent)];

        let resolve = |name: Name| async move { io::Result::Ok(look_up(name.as_str(), 0).await?.into_iter()) };
        let mut tcp = HttpConnector::new_with_resolver(service_fn(resolve));
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.set_keepalive(Some(KEEPALIVE_IDLE_TIME));
        tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_retries(Some(2));
        tcp.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT));
        let tls = config.rustls_https_connector_with_connector(tcp).map_err(|error| ApiError::file(&ca_file, error))?;
        let service = ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .layer(config.extra_headers_layer().map_err(ApiError::unreadable)?)
            .map_future(limit_response)
            .map_err(BoxError::from)
            .service(hyper_util::client::legacy::Client::builder(TokioExecutor::new()).build(tls));
        Ok(kube::Client::new(service, ""))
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

/// Limits the time until a response and its size, and makes an error of one that asks for a pause.
async fn limit_response(
    response: impl Future<Output = Result<Response<Incoming>, BoxError>>,
) -> Result<Response<Limited<Incoming>>, BoxError> {
    let response =
        timeout(RESPONSE_HEAD_TIMEOUT, response).await.map_err(|_| ApiError::Silent(RESPONSE_HEAD_TIMEOUT))??;
    let retry_after = response.headers().get(RETRY_AFTER).and_then(|seconds| seconds.to_str().ok()?.parse().ok());
    if let (StatusCode::TOO_MANY_REQUESTS, Some(seconds)) = (response.status(), retry_after) {
        return Err(ApiError::Busy(MAX_RETRY_AFTER.min(Duration::from_secs(seconds))).into());
    }
    Ok(response.map(|body| Limited::new(body, MAX_RESPONSE_SIZE)))
}

/// Reads the certificate authorities of the cluster, which are the only ones that are trusted.
fn read_certificates(file: &Path) -> Result<Vec<Vec<u8>>, Box<dyn Error>> {
    let text = files::read(file, files::MAX_SETTINGS_FILE_SIZE)?;
    let certificates = CertificateDer::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>()?;
    if certificates.is_empty() {
        return Err("it holds no certificate".into());
    }
    Ok(certificates.iter().map(|certificate| certificate.to_vec()).collect())
}
