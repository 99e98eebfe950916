//! The caller's side of the API: one method for each of the calls in [`crate::routes`].
//!
//! Each call opens its own connection, driven by the caller's future: dropping the future closes the connection, and
//! the router cancels the request. Calls that the router answers by itself have a timeout; calls that wait for other
//! peers do not.

mod addresses;
mod diagnosis;
mod endpoints;
mod error;
mod gateway;
mod policy;
mod restart;
mod service;
mod trust;

use std::io::{Error as IoError, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, Request, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};
use weft_http::HttpError;
use weft_wire::NetworkKey;

use crate::paths::HostPaths;
use crate::survey::{Located, Survey};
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
    /// For a [patient](Self::patient) client: when a call last failed for lack of a router.
    missed: Option<Arc<Mutex<Option<Instant>>>>,
    /// Whether the texts in answers are [escaped](Self::escaping).
    is_escaping: bool,
}

/// The result of a call.
pub type Called<T> = Result<T, CallError>;

/// What a response may have to wait for.
#[derive(Clone, Copy)]
enum Waits {
    /// The router alone: it answers within [`ANSWER_TIMEOUT`].
    Router,
    /// Other peers: there is no timeout.
    Peers,
}

impl Client {
    /// A client for the router that listens on this socket.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self { socket: values::socket(socket.into()), missed: None, is_escaping: false }
    }

    /// A client for the start of containers: it waits five seconds for a router that is down, and repeats a call that
    /// was cut off. Once it has waited in vain, the calls that follow closely fail at once.
    #[must_use]
    pub fn patient(&self) -> Self {
        Self { missed: Some(Arc::default()), ..self.clone() }
    }

    /// A client whose answers are to be printed as text, or no longer. Every text in them is made [one
    /// line](values::one_line), since much of it comes from users, engines and other hosts.
    #[must_use]
    pub fn escaping(&self, is_escaping: bool) -> Self {
        Self { is_escaping, ..self.clone() }
    }

    /// The path of the router's socket.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// The router's full status report.
    pub async fn status(&self) -> Called<Report> {
        self.get(routes::STATUS).await
    }

    /// Prometheus metrics as text.
    pub async fn metrics(&self) -> Called<String> {
        let bytes = self.call(Method::GET, routes::METRICS, Bytes::new(), Waits::Router).await?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Checks that the router can allocate addresses and reach other hosts.
    ///
    /// # Errors
    /// See [`CallError`]; 503 and the reason if not.
    pub async fn ready(&self) -> Called<()> {
        self.tell(Method::GET, routes::READY, NOTHING).await
    }

    /// Collects the status of every host. Takes a few seconds if one does not answer.
    pub async fn survey(&self) -> Called<Survey> {
        self.get(routes::SURVEY).await
    }

    /// Locates the containers that have an address.
    pub async fn locate(&self, addr: IpAddr) -> Called<Located> {
        self.get(&routes::locate(addr)).await
    }

    /// The route and the paths to a host, given by name or nickname.
    pub async fn paths(&self, host: &str) -> Called<HostPaths> {
        self.get(&routes::paths(host)).await
    }

    /// The passwords that peers can join with.
    pub async fn passwords(&self) -> Called<Passwords> {
        self.get(routes::PASSWORDS).await
    }

    /// Adds a password on all hosts; returns its id.
    pub async fn add_password(&self, request: &AddPassword) -> Called<String> {
        let added: AddedPassword = self.ask(Method::POST, routes::PASSWORDS, Some(request)).await?;
        Ok(added.id)
    }

    /// The same for a password that was made for this call. No other host can have it, so the router adds it even if
    /// it may have missed a revocation.
    pub async fn add_generated_password(&self, request: &AddPassword) -> Called<String> {
        let body = serde_json::json!({ "password": request.password, "generated": true });
        let added: AddedPassword = self.ask(Method::POST, routes::PASSWORDS, Some(&body)).await?;
        Ok(added.id)
    }

    /// Changes the log level until the router exits.
    pub async fn set_log_level(&self, level: LogLevel) -> Called<()> {
        let request = SetLogLevel { level };
        self.tell(Method::PUT, routes::LOG_LEVEL, Some(&request)).await
    }

    /// Changes a setting until the router is reloaded or restarted.
    pub async fn change_setting(&self, name: &str, request: &ChangeSetting) -> Called<()> {
        self.tell(Method::PUT, &routes::setting(name), Some(request)).await
    }

    /// The settings that the router was started with.
    pub async fn settings(&self) -> Called<Settings> {
        self.get(routes::SETTINGS).await
    }

    /// Removes a password on all hosts.
    ///
    /// # Errors
    /// See [`CallError`]; 409 if some hosts have no other password.
    pub async fn remove_password(&self, id: &str, how: RemovePassword) -> Called<()> {
        let path = routes::password(id);
        self.tell(Method::DELETE, &path, Some(&how)).await
    }

    /// Bans hosts permanently, and gives the remaining hosts a new password.
    ///
    /// # Errors
    /// See [`CallError`]; 409 if some of the remaining hosts cannot be notified.
    pub async fn revoke(&self, request: &Revoke) -> Called<Revoked> {
        self.ask(Method::POST, routes::REVOKE, Some(request)).await
    }

    /// Dial these peers until they answer.
    pub async fn connect(&self, request: &Connect) -> Called<()> {
        self.tell(Method::POST, routes::CONNECT, Some(request)).await
    }

    /// Stop dialling these targets.
    pub async fn forget(&self, targets: Vec<String>) -> Called<()> {
        self.tell(Method::POST, routes::FORGET, Some(&Forget { targets })).await
    }

    /// Stop the router; containers keep their interfaces.
    pub async fn stop(&self) -> Called<()> {
        self.tell(Method::POST, routes::STOP, NOTHING).await
    }

    /// Have the router hand its work over to the one that listens on this abstract socket.
    pub async fn hand_over(&self, socket: &str) -> Called<()> {
        let request = crate::restart::HandOver { socket: socket.to_owned() };
        self.tell(Method::POST, routes::HANDOVER, Some(&request)).await
    }

    /// Hand the router's address space to another peer, permanently.
    pub async fn reset_prepare(&self) -> Called<HandedOver> {
        self.ask(Method::POST, routes::RESET_PREPARE, NOTHING).await
    }

    /// Take over the address space of a peer that will not come back.
    pub async fn take_over(&self, peer: &str) -> Called<TakenOver> {
        self.ask(Method::DELETE, &routes::peer(peer), NOTHING).await
    }

    /// The parameters needed to attach a container.
    pub async fn network(&self) -> Called<Network> {
        self.get(routes::NETWORK).await
    }

    /// The same for another network of this host.
    ///
    /// # Errors
    /// See [`CallError`]; if this host is not in the network, [`is_not_found`](CallError::is_not_found) is true.
    pub async fn network_of(&self, network: &NetworkKey) -> Called<Network> {
        self.get(&routes::network_of(network)).await
    }

    /// Join this host to a network on behalf of a user. Idempotent.
    pub async fn join_network(&self, network: &NetworkKey, user: &ContainerId, how: &JoinNetwork) -> Called<Network> {
        let path = routes::network_user(network, user);
        self.ask(Method::PUT, &path, Some(how)).await
    }

    /// Remove a user from a network. Succeeds even if the user was not in it.
    pub async fn leave_network(&self, network: &NetworkKey, user: &ContainerId) -> Called<()> {
        self.delete(&routes::network_user(network, user)).await
    }

    /// All users of networks on this host.
    pub async fn network_users(&self) -> Called<Vec<ContainerId>> {
        let answer: NetworkUsers = self.get(routes::NETWORKS).await?;
        Ok(answer.users)
    }

    /// The networks that a user is in.
    pub async fn networks_of(&self, user: &ContainerId) -> Called<Vec<UsedNetwork>> {
        let answer: UsedNetworks = self.get(&routes::networks_of(user)).await?;
        Ok(answer.networks)
    }

    /// Add a record.
    pub async fn add_name(&self, record: &AddName) -> Called<()> {
        self.tell(Method::PUT, routes::NAME, Some(record)).await
    }

    /// Remove this peer's matching records; returns how many were removed.
    pub async fn remove_names(&self, filter: &RemoveNames) -> Called<u64> {
        let answer: RemovedNames = self.ask(Method::DELETE, routes::NAME, Some(filter)).await?;
        Ok(answer.removed)
    }

    /// The addresses of a name.
    ///
    /// # Errors
    /// See [`CallError`]; for an unknown name, [`is_not_found`](CallError::is_not_found) is true.
    pub async fn lookup(&self, name: &str) -> Called<Vec<IpAddr>> {
        let answer: Found = self.get(&routes::name_lookup(name)).await?;
        Ok(answer.addresses)
    }

    /// Register the MAC and addresses that a container's interface has, or is about to have.
    ///
    /// # Errors
    /// See [`CallError`]; the container is still reachable without a binding, but not immediately from everywhere.
    pub async fn bind(&self, binding: &Bind) -> Called<()> {
        self.tell(Method::PUT, routes::BINDING, Some(binding)).await
    }

    /// Report that a container no longer has an interface.
    pub async fn unbind(&self, container: &ContainerId) -> Called<()> {
        let container = container.clone();
        let request = Unbind { container };
        self.tell(Method::DELETE, routes::BINDING, Some(&request)).await
    }

    /// Give the host an address on the network.
    pub async fn expose(&self, request: &Expose) -> Called<()> {
        self.tell(Method::POST, routes::EXPOSE, Some(request)).await
    }

    /// Remove an exposed address from the host.
    pub async fn hide(&self, cidr: Cidr) -> Called<()> {
        self.tell(Method::DELETE, routes::EXPOSE, Some(&Hide { cidr })).await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Called<T> {
        self.ask(Method::GET, path, NOTHING).await
    }

    async fn delete(&self, path: &str) -> Called<()> {
        self.tell(Method::DELETE, path, NOTHING).await
    }

    async fn tell(&self, method: Method, path: &str, body: Option<&impl Serialize>) -> Called<()> {
        let body = emit(path, body)?;
        self.call(method, path, body, Waits::Router).await.map(drop)
    }

    async fn ask<T: DeserializeOwned>(&self, method: Method, path: &str, body: Option<&impl Serialize>) -> Called<T> {
        let body = emit(path, body)?;
        let answer = self.call(method, path, body, Waits::Router).await?;
        self.parse(path, &answer)
    }

    async fn ask_peers<T: DeserializeOwned>(&self, method: Method, path: &str, body: &impl Serialize) -> Called<T> {
        let body = emit(path, Some(body))?;
        let answer = self.call(method, path, body, Waits::Peers).await?;
        self.parse(path, &answer)
    }

    fn parse<T: DeserializeOwned>(&self, path: &str, bytes: &[u8]) -> Called<T> {
        // JSON writes the control characters of ASCII with a backslash. Most answers have none, and some are large.
        let is_plain = bytes.iter().all(|byte| *byte != b'\\' && *byte < 0x7f);
        let parsed = if self.is_escaping && !is_plain {
            serde_json::from_slice(bytes).and_then(|value| serde_json::from_value(escaped(value)))
        } else {
            serde_json::from_slice(bytes)
        };
        parsed.map_err(|source| unreadable(path, source))
    }

    async fn call(&self, method: Method, path: &str, body: Bytes, waits: Waits) -> Called<Bytes> {
        let missed = || self.missed.as_ref().map(|missed| missed.lock().unwrap_or_else(PoisonError::into_inner));
        let is_patient = missed().is_some_and(|missed| missed.is_none_or(|at| at.elapsed() > ABSENCE));
        // A router that hands over cuts off the calls that wait for peers. Repeating those changes nothing.
        let mut repeats = if is_patient || matches!(waits, Waits::Peers) { MAX_REPEATS } else { 0 };
        let mut absent_since = None;
        loop {
            match self.call_once(method.clone(), path, body.clone(), waits).await {
                Err(CallError::Broken { .. }) if repeats > 0 => repeats -= 1,
                Err(error @ CallError::NotRunning { .. }) => {
                    if !is_patient || absent_since.get_or_insert_with(Instant::now).elapsed() > ABSENCE {
                        if let Some(mut missed) = missed() {
                            *missed = Some(Instant::now());
                        }
                        return Err(error);
                    }
                    sleep(ABSENCE_POLL).await;
                }
                done => return done,
            }
        }
    }

    async fn call_once(&self, method: Method, path: &str, body: Bytes, waits: Waits) -> Called<Bytes> {
        let stream = self
            .within(CONNECT_TIMEOUT, UnixStream::connect(&self.socket))
            .await?
            .map_err(|source| self.connect_error(source))?;
        let exchange = exchange(stream, method, path, body);
        match waits {
            Waits::Router => self.within(ANSWER_TIMEOUT, exchange).await?,
            Waits::Peers => exchange.await,
        }
    }

    async fn within<T>(&self, limit: Duration, what: impl Future<Output = T>) -> Called<T> {
        timeout(limit, what).await.map_err(|_| CallError::Silent { socket: self.socket.clone(), limit })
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

/// Sends one request on a new connection; returns the response body on success.
async fn exchange(stream: UnixStream, method: Method, path: &str, body: Bytes) -> Called<Bytes> {
    match weft_http::exchange(stream, request(method, path, body), MAX_ANSWER).await {
        Ok(response) if response.status().is_success() => Ok(response.into_body()),
        Ok(response) => Err(refused(response.status(), response.body())),
        Err(HttpError::Broken(source)) => Err(CallError::Broken { source }),
        Err(HttpError::TooLong) => Err(CallError::TooLong { path: path.to_owned() }),
    }
}

fn request(method: Method, path: &str, body: Bytes) -> Request<Bytes> {
    let mut request = Request::new(body);
    *request.method_mut() = method;
    // Paths are constants with percent-encoded segments, so they always parse. If one did not, the request would go to
    // the root path and get a 404.
    if let Ok(uri) = path.parse() {
        *request.uri_mut() = uri;
    }
    let headers = request.headers_mut();
    headers.insert("host", hyper::header::HeaderValue::from_static("weft"));
    let json = hyper::header::HeaderValue::from_static("application/json");
    headers.insert("content-type", json);
    request
}

/// Parses an error response; a body in another format (from a proxy or an older router) is shown verbatim.
fn refused(status: StatusCode, body: &[u8]) -> CallError {
    let said = serde_json::from_slice::<Refusal>(body).ok();
    let said = said.filter(|said| said.error != UNKNOWN_CALL);
    let is_unknown = matches!(status.as_u16(), 404 | UNKNOWN_STATUS) && said.is_none();
    let refusal = said.unwrap_or_else(|| {
        let text = String::from_utf8_lossy(body);
        let text: String = text.trim().chars().take(512).collect();
        let error = if is_unknown {
            "the running router is of another release: restart it".to_owned()
        } else if text.is_empty() {
            format!("the router answers {status}")
        } else {
            format!("the router answers {status}: {text}")
        };
        Refusal { error, hint: None }
    });
    let status = match is_unknown {
        true => UNKNOWN_STATUS,
        false => status.as_u16(),
    };
    CallError::Refused { status, refusal }
}

/// The response, or the default value if the router's release does not support the call.
fn unless_older<T: Default>(answer: Called<T>) -> Called<T> {
    match answer {
        Err(error) if error.is_of_another_release() => Ok(T::default()),
        answer => answer,
    }
}

fn emit(path: &str, body: Option<&impl Serialize>) -> Called<Bytes> {
    let Some(body) = body else {
        return Ok(Bytes::new());
    };
    serde_json::to_vec(body).map(Bytes::from).map_err(|source| unreadable(path, source))
}

/// A value whose texts and keys are each one line.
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
const UNKNOWN_STATUS: u16 = 405;
/// An empty request body.
const NOTHING: Option<&()> = None;
/// Timeout for connecting to the socket; the same as in Weave Net's clients.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for calls that the router answers by itself; ample even on a busy host.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum response size: a report of a thousand peers with their links is a few megabytes.
const MAX_ANSWER: usize = 64 << 20;

/// How long a patient client waits for a router, and how often it looks.
const ABSENCE: Duration = Duration::from_secs(5);
const ABSENCE_POLL: Duration = Duration::from_millis(20);
/// How often a call that was cut off is repeated.
const MAX_REPEATS: u32 = 3;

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

    /// A socket in a directory of its own, with these routes behind it.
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
    async fn a_patient_client_waits_once_for_a_router_that_does_not_come() {
        let client = Client::new("/nonexistent/weft.sock").patient();
        for waits in [true, false] {
            let begun = Instant::now();
            assert!(client.status().await.unwrap_err().is_absence());
            assert_eq!(begun.elapsed() >= ABSENCE, waits);
        }
    }

    #[tokio::test]
    async fn ids_and_bodies_arrive_as_they_were() {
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
    async fn a_refusal_keeps_its_words_status_and_hint() {
        let refusal =
            Refusal { error: "no peer is called host9".to_owned(), hint: Some("see `weft host list`".to_owned()) };
        let answer = (StatusCode::NOT_FOUND, Json(refusal));
        let router = Router::new()
            .route(routes::PEER, any(|| async move { answer }))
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
        let refusal = || Refusal { error: UNKNOWN_CALL.to_owned(), hint: None };
        let router = Router::new()
            .route(routes::POLICIES, post(|| async {}))
            .fallback(async move || (StatusCode::NOT_FOUND, Json(refusal())));
        let (_dir, client) = serve(router);
        for error in [client.policies().await.unwrap_err(), client.services().await.unwrap_err()] {
            assert!(error.to_string().contains("another release"), "{error}");
            assert!(!error.is_not_found() && error.is_of_another_release());
        }
        let id = ContainerId::expose();
        assert!(client.reach_services(&id).await.is_ok());
    }

    #[tokio::test]
    async fn an_answer_of_another_form_is_told_from_a_refusal() {
        let router = Router::new().route(routes::STATUS, get(|| async { "{}" }));
        let (_dir, client) = serve(router);
        let error = client.status().await.unwrap_err();
        assert!(matches!(error, CallError::Unreadable { .. }), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_router_that_hangs_is_given_up_but_peers_are_waited_for() {
        let dir = TempDir::new().unwrap();
        let socket = dir.path().join("weft.sock");
        let _listener = UnixListener::bind(&socket).unwrap();
        let client = Client::new(&socket);
        let error = client.status().await.unwrap_err();
        assert!(matches!(error, CallError::Silent { .. }), "{error}");
        let minute = timeout(Duration::from_secs(60), client.prime()).await;
        assert!(minute.is_err(), "prime waits on");
    }

    #[tokio::test]
    async fn a_call_that_is_dropped_closes_its_connection() {
        struct OnDrop(Arc<Notify>);
        impl Drop for OnDrop {
            fn drop(&mut self) {
                self.0.notify_one();
            }
        }
        let gone = Arc::new(Notify::new());
        let theirs = Arc::clone(&gone);
        let wait = move || async move {
            let _guard = OnDrop(theirs);
            std::future::pending::<()>().await;
        };
        let (_dir, client) = serve(Router::new().route(routes::PRIME, post(wait)));
        let call = timeout(Duration::from_millis(50), client.prime()).await;
        assert!(call.is_err());
        let seen = timeout(Duration::from_secs(5), gone.notified()).await;
        assert!(seen.is_ok(), "the router learns that nobody waits");
    }
}
