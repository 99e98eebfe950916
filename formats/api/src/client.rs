//! The caller's side of the API: one method for each of the calls in [`crate::routes`].
//!
//! Each call opens its own connection. Dropping the call's future closes the connection, and the router cancels the
//! request. Calls that the router answers by itself have a timeout; calls that wait for other peers do not.

mod addresses;
mod diagnosis;
mod endpoints;
mod error;
mod gateway;
mod manifest;
mod policy;
mod restart;
mod service;
mod trust;

use std::io::{Error as IoError, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use reqwest::{Body, Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use weft_http::{HttpError, read_body};
use weft_wire::NetworkKey;

use crate::paths::HostPaths;
use crate::survey::{Located, Survey, SurveyOptions};
use crate::types::{
    AddName, AddPassword, AddedPassword, Bind, ChangeSetting, Connect, Expose, Forget, Found, HandedOver, Hide,
    JoinNetwork, LogLevel, Network, NetworkUsers, Passwords, Refusal, RemoveNames, RemovePassword, RemovedNames,
    Revoke, Revoked, SetLogLevel, Settings, TakenOver, Unbind, UsedNetwork, UsedNetworks,
};
use crate::{Cidr, ContainerId, Report, routes, values};

pub use error::CallError;

/// A client for the router at a socket. Creating one does not connect.
#[derive(Debug, Clone)]
pub struct Client {
    socket: PathBuf,
    /// The time at which a call last failed because no router was running. Only a [patient](Self::patient) client has
    /// the outer `Some`.
    last_absence: Option<Arc<Mutex<Option<Instant>>>>,
    /// True if the strings in responses are [escaped](Self::escaping).
    is_escaping: bool,
    /// True once a call of this client, or of a copy of it, has changed something.
    has_changed: Arc<AtomicBool>,
}

/// The result of a call.
pub type Called<T> = Result<T, CallError>;

/// The party that a response may have to wait for, which decides whether the call has a timeout.
#[derive(Clone, Copy)]
enum Waits {
    /// Only the local router, which must answer within [`RESPONSE_TIMEOUT`].
    Router,
    /// Other peers: there is no timeout.
    Peers,
}

impl Client {
    /// Creates a client for the router that listens on this socket.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self {
            socket: values::socket(socket.into()),
            last_absence: None,
            is_escaping: false,
            has_changed: Arc::default(),
        }
    }

    /// Returns a client for use while containers start: it waits up to five seconds for a router that is down, and
    /// retries a call whose connection breaks. After such a wait has timed out, calls fail at once until five seconds
    /// pass without a failure.
    #[must_use]
    pub fn patient(&self) -> Self {
        Self { last_absence: Some(Arc::default()), ..self.clone() }
    }

    /// Returns a client with escaping turned on or off. With escaping, every string in a response passes through
    /// [`values::one_line`]. Use it for responses that are printed as text, since many strings come from users, engines
    /// and other hosts.
    #[must_use]
    pub fn escaping(&self, is_escaping: bool) -> Self {
        Self { is_escaping, ..self.clone() }
    }

    /// Returns the path of the router's socket.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Returns whether the router has said that a call of this client, or of a copy of it, has changed something.
    pub fn has_changed(&self) -> bool {
        self.has_changed.load(Ordering::Relaxed)
    }

    /// Returns the router's full status report.
    pub async fn status(&self) -> Called<Report> {
        self.get(routes::STATUS).await
    }

    /// Returns the router's metrics in Prometheus' text format.
    pub async fn metrics(&self) -> Called<String> {
        let bytes = self.call(Method::GET, routes::METRICS, Bytes::new(), Waits::Router).await?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Checks that the router can allocate addresses and reach other hosts.
    ///
    /// # Errors
    /// See [`CallError`]; 503 and the reason if not.
    pub async fn ready(&self) -> Called<()> {
        self.send(Method::GET, routes::READY, NO_BODY).await
    }

    /// Collects the status of every host. Takes a few seconds if one does not answer.
    pub async fn survey(&self) -> Called<Survey> {
        self.get(routes::SURVEY).await
    }

    /// Returns a survey with only the problems that last, of one host or of all. The router watches them for some seconds.
    pub async fn check(&self, host: Option<String>) -> Called<Survey> {
        // A router that hangs fails this call long before the next one.
        self.network().await?;
        let options = SurveyOptions { lasting: true, host };
        self.within(CHECK_TIMEOUT, self.fetch_from_peers(Method::GET, routes::SURVEY, &options)).await?
    }

    /// Locates the containers that have an address.
    pub async fn locate(&self, addr: IpAddr) -> Called<Located> {
        self.get(&routes::locate(addr)).await
    }

    /// Returns the route and the paths to a host, given by name or nickname.
    pub async fn paths(&self, host: &str) -> Called<HostPaths> {
        self.get(&routes::paths(host)).await
    }

    /// Lists the passwords that peers can join with, without their secrets.
    pub async fn passwords(&self) -> Called<Passwords> {
        self.get(routes::PASSWORDS).await
    }

    /// Adds a password on all hosts; returns its id.
    pub async fn add_password(&self, request: &AddPassword) -> Called<String> {
        let added: AddedPassword = self.fetch(Method::POST, routes::PASSWORDS, Some(request)).await?;
        Ok(added.id)
    }

    /// Adds a newly generated password on all hosts, and returns its id. No other host can know the password, so the
    /// router adds it even if the router may have missed a revocation.
    pub async fn add_generated_password(&self, request: &AddPassword) -> Called<String> {
        let body = serde_json::json!({ "password": request.password, "generated": true });
        let added: AddedPassword = self.fetch(Method::POST, routes::PASSWORDS, Some(&body)).await?;
        Ok(added.id)
    }

    /// Changes the log level until the router exits.
    pub async fn set_log_level(&self, level: LogLevel) -> Called<()> {
        let request = SetLogLevel { level };
        self.send(Method::PUT, routes::LOG_LEVEL, Some(&request)).await
    }

    /// Changes a setting until the router is reloaded or restarted.
    pub async fn change_setting(&self, name: &str, request: &ChangeSetting) -> Called<()> {
        self.send(Method::PUT, &routes::setting(name), Some(request)).await
    }

    /// Returns the settings that the router was started with.
    pub async fn settings(&self) -> Called<Settings> {
        self.get(routes::SETTINGS).await
    }

    /// Removes a password on all hosts.
    ///
    /// # Errors
    /// See [`CallError`]; 409 if some hosts have no other password.
    pub async fn remove_password(&self, id: &str, how: RemovePassword) -> Called<()> {
        let path = routes::password(id);
        self.send(Method::DELETE, &path, Some(&how)).await
    }

    /// Bans hosts permanently, and gives the remaining hosts a new password.
    ///
    /// # Errors
    /// See [`CallError`]; 409 if some of the remaining hosts cannot be notified.
    pub async fn revoke(&self, request: &Revoke) -> Called<Revoked> {
        self.fetch(Method::POST, routes::REVOKE, Some(request)).await
    }

    /// Makes the router dial these targets until they answer.
    pub async fn connect(&self, request: &Connect) -> Called<()> {
        self.send(Method::POST, routes::CONNECT, Some(request)).await
    }

    /// Makes the router stop dialling these targets.
    pub async fn forget(&self, targets: Vec<String>) -> Called<()> {
        self.send(Method::POST, routes::FORGET, Some(&Forget { targets })).await
    }

    /// Stops the router. Containers keep their interfaces.
    pub async fn stop(&self) -> Called<()> {
        self.send(Method::POST, routes::STOP, NO_BODY).await
    }

    /// Makes the router hand its work over to the new router that listens on this abstract socket.
    pub async fn hand_over(&self, socket: &str) -> Called<()> {
        let request = crate::restart::HandOver { socket: socket.to_owned() };
        self.send(Method::POST, routes::HANDOVER, Some(&request)).await
    }

    /// Hands the router's address space to another peer, permanently.
    pub async fn reset_prepare(&self) -> Called<HandedOver> {
        self.fetch(Method::POST, routes::RESET_PREPARE, NO_BODY).await
    }

    /// Takes over the address space of a peer that will not come back.
    pub async fn take_over(&self, peer: &str) -> Called<TakenOver> {
        self.fetch(Method::DELETE, &routes::peer(peer), NO_BODY).await
    }

    /// Returns the parameters needed to attach a container to the default network.
    pub async fn network(&self) -> Called<Network> {
        self.get(routes::NETWORK).await
    }

    /// Returns the parameters needed to attach a container to `network`.
    ///
    /// # Errors
    /// See [`CallError`]; if this host is not in the network, [`is_not_found`](CallError::is_not_found) is true.
    pub async fn network_of(&self, network: &NetworkKey) -> Called<Network> {
        self.get(&routes::network_of(network)).await
    }

    /// Joins this host to a network on behalf of a user, which is a container or a Docker network. Idempotent.
    pub async fn join_network(&self, network: &NetworkKey, user: &ContainerId, how: &JoinNetwork) -> Called<Network> {
        let path = routes::network_user(network, user);
        self.fetch(Method::PUT, &path, Some(how)).await
    }

    /// Removes a user (a container or a Docker network) from a network. Succeeds even if the user was not in it.
    pub async fn leave_network(&self, network: &NetworkKey, user: &ContainerId) -> Called<()> {
        self.delete(&routes::network_user(network, user)).await
    }

    /// Returns the containers and Docker networks that use networks on this host.
    pub async fn network_users(&self) -> Called<Vec<ContainerId>> {
        let response: NetworkUsers = self.get(routes::NETWORKS).await?;
        Ok(response.users)
    }

    /// Returns the networks that a user (a container or a Docker network) is in.
    pub async fn networks_of(&self, user: &ContainerId) -> Called<Vec<UsedNetwork>> {
        let response: UsedNetworks = self.get(&routes::networks_of(user)).await?;
        Ok(response.networks)
    }

    /// Adds a DNS record.
    pub async fn add_name(&self, record: &AddName) -> Called<()> {
        self.send(Method::PUT, routes::NAME, Some(record)).await
    }

    /// Removes this peer's DNS records that match `filter`, and returns how many were removed.
    pub async fn remove_names(&self, filter: &RemoveNames) -> Called<u64> {
        let response: RemovedNames = self.fetch(Method::DELETE, routes::NAME, Some(filter)).await?;
        Ok(response.removed)
    }

    /// Returns the addresses that a name resolves to.
    ///
    /// # Errors
    /// See [`CallError`]; for an unknown name, [`is_not_found`](CallError::is_not_found) is true.
    pub async fn lookup(&self, name: &str) -> Called<Vec<IpAddr>> {
        let response: Found = self.get(&routes::name_lookup(name)).await?;
        Ok(response.addresses)
    }

    /// Registers the MAC and addresses that a container's interface has, or is about to have.
    ///
    /// # Errors
    /// See [`CallError`]; the container is still reachable without a binding, but not immediately from everywhere.
    pub async fn bind(&self, binding: &Bind) -> Called<()> {
        self.send(Method::PUT, routes::BINDING, Some(binding)).await
    }

    /// Reports that a container no longer has an interface.
    pub async fn unbind(&self, container: &ContainerId) -> Called<()> {
        let container = container.clone();
        let request = Unbind { container };
        self.send(Method::DELETE, routes::BINDING, Some(&request)).await
    }

    /// Gives the host an address on the network.
    pub async fn expose(&self, request: &Expose) -> Called<()> {
        self.send(Method::POST, routes::EXPOSE, Some(request)).await
    }

    /// Removes an exposed address from the host.
    pub async fn hide(&self, cidr: Cidr) -> Called<()> {
        self.send(Method::DELETE, routes::EXPOSE, Some(&Hide { cidr })).await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Called<T> {
        self.fetch(Method::GET, path, NO_BODY).await
    }

    async fn delete(&self, path: &str) -> Called<()> {
        self.send(Method::DELETE, path, NO_BODY).await
    }

    /// Sends a request whose response has no body.
    async fn send(&self, method: Method, path: &str, body: Option<&impl Serialize>) -> Called<()> {
        let body = encode_body(path, body)?;
        self.call(method, path, body, Waits::Router).await.map(drop)
    }

    /// Sends a request that the router answers by itself, and parses the response.
    async fn fetch<T: DeserializeOwned>(&self, method: Method, path: &str, body: Option<&impl Serialize>) -> Called<T> {
        let body = encode_body(path, body)?;
        let response = self.call(method, path, body, Waits::Router).await?;
        self.parse(path, &response)
    }

    /// Sends a request that may wait for other peers without a timeout, and parses the response.
    async fn fetch_from_peers<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Called<T> {
        let body = encode_body(path, Some(body))?;
        let response = self.call(method, path, body, Waits::Peers).await?;
        self.parse(path, &response)
    }

    fn parse<T: DeserializeOwned>(&self, path: &str, bytes: &[u8]) -> Called<T> {
        // JSON writes ASCII control characters with a backslash, so ASCII without one needs no escaping. That saves a
        // second pass over most responses, some of which are large.
        let is_plain = bytes.iter().all(|byte| *byte != b'\\' && *byte < 0x7f);
        let parsed = if self.is_escaping && !is_plain {
            serde_json::from_slice(bytes).and_then(|value| serde_json::from_value(escaped(value)))
        } else {
            serde_json::from_slice(bytes)
        };
        parsed.map_err(|source| unreadable(path, source))
    }

    /// Sends a request, with the retries that apply to it, and returns the body of the response.
    async fn call(&self, method: Method, path: &str, body: Bytes, waits: Waits) -> Called<Bytes> {
        let waits_for_router = self.waits_for_absent_router();
        // A router that hands over closes the connections of calls that wait for peers. Those calls are idempotent.
        let mut retries = if waits_for_router || matches!(waits, Waits::Peers) { MAX_CALL_RETRIES } else { 0 };
        let mut absent_since = None;
        loop {
            match self.call_once(method.clone(), path, body.clone(), waits).await {
                Err(CallError::Broken { .. }) if retries > 0 => retries -= 1,
                Err(error @ CallError::NotRunning { .. }) => {
                    if !waits_for_router
                        || routes::failure_beside(&self.socket).exists()
                        || absent_since.get_or_insert_with(Instant::now).elapsed() > ROUTER_ABSENCE_TIMEOUT
                    {
                        self.record_absence();
                        return Err(error);
                    }
                    sleep(ROUTER_POLL_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    /// Returns whether this is a patient client that has not recently failed to find a router.
    fn waits_for_absent_router(&self) -> bool {
        let Some(last_absence) = &self.last_absence else {
            return false;
        };
        last_absence
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .is_none_or(|at| at.elapsed() > ROUTER_ABSENCE_TIMEOUT)
    }

    fn record_absence(&self) {
        if let Some(last_absence) = &self.last_absence {
            *last_absence.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
    }

    async fn call_once(&self, method: Method, path: &str, body: Bytes, waits: Waits) -> Called<Bytes> {
        let exchange = async {
            let url = format!("http://weft{path}");
            let response = weft_http::send(&self.socket, method, &url, "application/json", body).await?;
            if response.status().is_success() && response.headers().contains_key(routes::CHANGED_HEADER) {
                self.has_changed.store(true, Ordering::Relaxed);
            }
            Ok((response.status(), read_body(Body::from(response), MAX_RESPONSE_BYTES).await?))
        };
        let response = match waits {
            Waits::Router => self.within(RESPONSE_TIMEOUT, exchange).await?,
            Waits::Peers => exchange.await,
        };
        match response {
            Ok((status, body)) if status.is_success() => Ok(body),
            Ok((status, body)) => Err(refused(status, &body)),
            Err(HttpError::Connect(source)) => Err(self.connect_error(source)),
            Err(source @ HttpError::Broken(_)) => Err(CallError::Broken { source }),
            Err(HttpError::TooLong) => Err(CallError::TooLong { path: path.to_owned() }),
            // Nothing has such a name.
            Err(error @ HttpError::DotSegment) => {
                Err(CallError::Refused { status: 404, refusal: Refusal { error: error.to_string(), hint: None } })
            }
        }
    }

    async fn within<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Called<T> {
        timeout(limit, future).await.map_err(|_| CallError::Silent { socket: self.socket.clone(), limit })
    }

    fn connect_error(&self, source: IoError) -> CallError {
        let socket = self.socket.clone();
        let kind = source.kind();
        if matches!(kind, ErrorKind::NotFound | ErrorKind::ConnectionRefused) {
            return CallError::NotRunning { socket };
        }
        if kind == ErrorKind::PermissionDenied {
            return CallError::Permission { socket };
        }
        CallError::Connect { socket, source }
    }
}

/// Parses an error response; a body in another format (from a proxy) is shown verbatim.
fn refused(status: StatusCode, body: &[u8]) -> CallError {
    let parsed = serde_json::from_slice::<Refusal>(body).ok().filter(|refusal| refusal.error != UNKNOWN_CALL);
    if let Some(refusal) = parsed {
        return CallError::Refused { status: status.as_u16(), refusal };
    }

    if matches!(status.as_u16(), 404 | UNKNOWN_CALL_STATUS) {
        let error = "the running router is of another release: restart it".to_owned();
        return CallError::Refused { status: UNKNOWN_CALL_STATUS, refusal: Refusal { error, hint: None } };
    }

    let text: String = String::from_utf8_lossy(body).trim().chars().take(512).collect();
    let error = if text.is_empty() {
        format!("the router answers {status}")
    } else {
        format!("the router answers {status}: {text}")
    };
    CallError::Refused { status: status.as_u16(), refusal: Refusal { error, hint: None } }
}

fn encode_body(path: &str, body: Option<&impl Serialize>) -> Called<Bytes> {
    let Some(body) = body else {
        return Ok(Bytes::new());
    };
    serde_json::to_vec(body).map(Bytes::from).map_err(|source| unreadable(path, source))
}

/// Applies [`values::one_line`] to every string and key of a JSON value.
fn escaped(value: Value) -> Value {
    match value {
        Value::String(text) => values::one_line(&text).into(),
        Value::Array(items) => items.into_iter().map(escaped).collect(),
        Value::Object(fields) => {
            fields.into_iter().map(|(key, value)| (values::one_line(&key), escaped(value))).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value,
    }
}

fn unreadable(path: &str, source: serde_json::Error) -> CallError {
    CallError::Unreadable { path: path.to_owned(), source }
}

/// The error text that routers of every release return for an unknown call.
const UNKNOWN_CALL: &str = "no such path or method";
/// The status reported for an unknown call, so that 404 only means a missing resource.
const UNKNOWN_CALL_STATUS: u16 = 405;
/// An empty request body.
const NO_BODY: Option<&()> = None;
/// Timeout for calls that the router answers by itself; ample even on a busy host.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a check, which watches problems for up to 15 seconds and repeats its survey a few times.
const CHECK_TIMEOUT: Duration = Duration::from_mins(2);
/// Maximum response size: a report of a thousand peers with their links is a few megabytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The time for which a patient client waits for a router that is down, for example during a restart.
const ROUTER_ABSENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which a patient client tries to connect while the router is down.
const ROUTER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum number of retries of a call whose connection broke.
const MAX_CALL_RETRIES: u32 = 3;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use axum::Router;
    use axum::extract::{Json, Path as Segments};
    use axum::http::StatusCode;
    use axum::routing::{any, get, post};
    use tempfile::TempDir;
    use tokio::net::UnixListener;
    use tokio::sync::Notify;

    use super::*;
    use crate::types::{Address, Claim};

    /// Serves these routes on a socket in a temporary directory, and returns a client for it.
    fn serve(router: Router) -> (TempDir, Client) {
        let dir = TempDir::new().unwrap();
        let socket = dir.path().join("weft.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move { axum::serve(listener, router).await });
        (dir, Client::new(socket))
    }

    #[tokio::test]
    async fn a_missing_or_dead_socket_means_not_running() {
        let dir = TempDir::new().unwrap();
        let socket = dir.path().join("weft.sock");
        let client = Client::new(&socket);
        let error = client.status().await.unwrap_err();
        assert!(error.to_string().contains("start it with `weft launch`"), "{error}");
        drop(UnixListener::bind(&socket).unwrap());
        let error = client.status().await.unwrap_err();
        assert!(matches!(error, CallError::NotRunning { .. }), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_patient_client_waits_only_once_for_an_absent_router() {
        let client = Client::new("/nonexistent/weft.sock").patient();
        for waits in [true, false] {
            let start = Instant::now();
            assert!(client.status().await.unwrap_err().is_absence());
            assert_eq!(start.elapsed() >= ROUTER_ABSENCE_TIMEOUT, waits);
        }
    }

    #[tokio::test]
    async fn container_ids_and_bodies_reach_the_server_unchanged() {
        let router = Router::new().route(
            routes::IP,
            any(|Segments(id): Segments<String>, Json(claim): Json<Claim>| async move {
                assert_eq!(id, "netns:/run/netns/ä b".replace(' ', "_"));
                Json(Address { cidr: claim.cidr })
            }),
        );
        let (_dir, client) = serve(router);
        let id = ContainerId::new("netns:/run/netns/ä_b").unwrap();
        let cidr = "10.32.0.9/12".parse().unwrap();
        assert_eq!(client.claim(&id, cidr).await.unwrap(), cidr);
    }

    #[tokio::test]
    async fn an_error_response_keeps_its_message_status_and_hint() {
        let refusal =
            Refusal { error: "no peer is called host9".to_owned(), hint: Some("see `weft host list`".to_owned()) };
        let response = (StatusCode::NOT_FOUND, Json(refusal));
        let router = Router::new()
            .route(routes::PEER, any(|| async move { response }))
            .route(routes::STATUS, get(|| async { (StatusCode::BAD_GATEWAY, "oh\n") }));
        let (_dir, client) = serve(router);
        let error = client.take_over("host9").await.unwrap_err();
        assert!(error.is_not_found());
        assert_eq!(error.to_string(), "no peer is called host9");
        assert_eq!(error.hint(), Some("see `weft host list`"));
        let error = client.status().await.unwrap_err();
        assert_eq!(error.to_string(), "the router answers 502 Bad Gateway: oh");
    }

    #[tokio::test]
    async fn a_router_that_does_not_know_a_call_is_of_another_release() {
        let refusal = Refusal { error: UNKNOWN_CALL.to_owned(), hint: None };
        let router = Router::new()
            .route(routes::POLICIES, post(|| async {}))
            .fallback(|| async move { (StatusCode::NOT_FOUND, Json(refusal)) });
        let (_dir, client) = serve(router);
        for error in [client.policies().await.unwrap_err(), client.services().await.unwrap_err()] {
            assert!(error.to_string().contains("another release"), "{error}");
            assert!(!error.is_not_found());
        }
    }

    #[tokio::test]
    async fn a_malformed_success_response_is_reported_as_unreadable() {
        let router = Router::new().route(routes::STATUS, get(|| async { "{}" }));
        let (_dir, client) = serve(router);
        let error = client.status().await.unwrap_err();
        assert!(matches!(error, CallError::Unreadable { .. }), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn calls_to_a_hung_router_time_out_unless_they_wait_for_peers() {
        let dir = TempDir::new().unwrap();
        let socket = dir.path().join("weft.sock");
        let _listener = UnixListener::bind(&socket).unwrap();
        let client = Client::new(&socket);
        let error = client.status().await.unwrap_err();
        assert!(matches!(error, CallError::Silent { .. }), "{error}");
        let minute = timeout(Duration::from_secs(60), client.prime()).await;
        assert!(minute.is_err(), "prime must not time out");
    }

    #[tokio::test]
    async fn a_call_that_is_dropped_closes_its_connection() {
        struct OnDrop(Arc<Notify>);
        impl Drop for OnDrop {
            fn drop(&mut self) {
                self.0.notify_one();
            }
        }
        let cancelled = Arc::new(Notify::new());
        let guarded = Arc::clone(&cancelled);
        let handler = post(move || async move {
            let _guard = OnDrop(guarded);
            std::future::pending::<()>().await;
        });
        let (_dir, client) = serve(Router::new().route(routes::PRIME, handler));
        let call = timeout(Duration::from_millis(50), client.prime()).await;
        assert!(call.is_err());
        let seen = timeout(Duration::from_secs(5), cancelled.notified()).await;
        assert!(seen.is_ok(), "the router's handler must be cancelled");
    }
}
