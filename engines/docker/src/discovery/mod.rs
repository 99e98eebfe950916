//! The discovery socket: the few calls of Docker's API by which Traefik and Prometheus find containers, for all hosts.
//!
//! The router has the list, and follows the other hosts only while this socket has clients. While the router is away,
//! its last list stays in force.
//!
//! Invariant: no request is passed on to Docker.

mod filters;
mod socket;
mod view;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::{Query, Request};
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::serve::Listener;
use futures_util::stream;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::json;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;
use weft_api::Client;
use weft_api::discovery::Listing;
use weft_attach::docker_client::Docker;

use self::filters::Filters;
pub use self::socket::{remove_sockets, socket_beside};
use self::view::View;

/// The version of Docker's API that is announced. Clients of any version get the same answers.
const API_VERSION: &str = "1.47";
/// The time after the last client for which the list is kept up to date. It exceeds the usual intervals of polling.
const LINGER: Duration = Duration::from_secs(600);
/// The longest wait for the first list, and for a client that has just started to be in it.
const LISTING_TIMEOUT: Duration = Duration::from_secs(30);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The least time between two requests to the router.
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// The most bytes of a request's body that are read before it is refused.
const MAX_BODY: usize = 64 << 10;
const MAX_CONNECTIONS: usize = 256;
const MAX_LISTED_VIEWS: usize = 16;

type Refusal = (StatusCode, String);

/// The state that all connections share.
#[derive(Default)]
struct Directory {
    listing: watch::Sender<Option<Listing>>,
    wanted: Notify,
    /// The view that each client has last listed, by the client's network namespace.
    listed: Mutex<BTreeMap<Option<u64>, Arc<View>>>,
}

/// One client's access to the [`Directory`].
#[derive(Clone)]
struct Session {
    directory: Arc<Directory>,
    listing: watch::Receiver<Option<Listing>>,
    /// The inode of the client's network namespace; `None` for the host's own.
    namespace: Option<u64>,
}

#[derive(Deserialize)]
struct Parameters {
    #[serde(default)]
    filters: String,
}

/// Opens the socket, and serves it from now on.
pub(super) fn start(router: Client) {
    match socket::open(&socket_beside(router.socket())) {
        Ok(listener) => {
            let directory = Arc::new(Directory::default());
            tokio::spawn(follow(router, directory.clone()));
            tokio::spawn(accept(listener, directory));
        }
        Err(error) => warn!(%error, "containers that mount the discovery socket will not start"),
    }
}

/// Keeps the list up to date while there are clients.
async fn follow(router: Client, directory: Arc<Directory>) {
    loop {
        directory.wanted.notified().await;
        let mut wanted_at = Instant::now();
        let mut version = 0;
        while wanted_at.elapsed() < LINGER {
            if let Ok(Some(listing)) = router.discovered(version).await {
                version = listing.version;
                directory.listing.send_replace(Some(listing));
            }
            sleep(POLL_PAUSE).await;
            if !directory.listing.is_closed() {
                wanted_at = Instant::now();
            }
        }
        directory.listing.send_replace(None);
    }
}

async fn accept(mut listener: UnixListener, directory: Arc<Directory>) {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let (stream, _) = Listener::accept(&mut listener).await;
        directory.wanted.notify_one();
        let session = Session {
            directory: directory.clone(),
            listing: directory.listing.subscribe(),
            namespace: namespace_of(&stream),
        };
        let service = service_fn(move |request| session.clone().respond(request));
        tokio::spawn(async move {
            let _slot = slot;
            http1::Builder::new().serve_connection(TokioIo::new(stream), service).await
        });
    }
}

fn namespace_of(client: &UnixStream) -> Option<u64> {
    let pid = client.peer_cred().ok()?.pid()?;
    let [theirs, ours] =
        [&pid.to_string(), "self"].map(|pid| Some(fs::metadata(format!("/proc/{pid}/ns/net")).ok()?.ino()));
    if theirs == ours { None } else { theirs }
}

impl Session {
    async fn respond(self, request: Request<Incoming>) -> Result<Response, Infallible> {
        // A client that is still sending would get a broken pipe in place of the refusal.
        let (head, body) = request.into_parts();
        let _ = timeout(CLIENT_TIMEOUT, to_bytes(Body::new(body), MAX_BODY)).await;
        let answer = self
            .answer(&head.method, &head.uri)
            .await
            .map_err(|(status, why)| (status, Json(json!({ "message": format!("weft's discovery socket: {why}") }))));
        Ok(([("Api-Version", API_VERSION), ("Ostype", "linux")], answer).into_response())
    }

    async fn answer(mut self, method: &Method, uri: &Uri) -> Result<Response, Refusal> {
        let path = Vec::from_iter(uri.path().split('/').skip_while(|part| part.is_empty() || part.starts_with("v1.")));
        let Query(Parameters { filters }) = Query::try_from_uri(uri).map_err(bad_request)?;
        Ok(match (method, path.as_slice()) {
            (&Method::GET | &Method::HEAD, ["_ping"]) => "OK".into_response(),
            (&Method::GET, ["version"]) => {
                let version = concat!("weft-", env!("CARGO_PKG_VERSION"));
                Json(json!({ "Version": version, "ApiVersion": API_VERSION, "MinAPIVersion": "1.24", "Os": "linux" }))
                    .into_response()
            }
            (&Method::GET, ["networks"]) if filters.is_empty() => {
                let networks = async { Docker::open().await?.networks_for_discovery().await };
                Json(networks.await.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?)
                    .into_response()
            }
            (&Method::GET, ["containers", "json"]) => self.list(Filters::parse(&filters).map_err(bad_request)?).await?,
            (&Method::GET, ["containers", name, "json"]) => {
                let view = self.view().await?;
                let found =
                    view.find(name).ok_or_else(|| (StatusCode::NOT_FOUND, format!("No such container: {name}")))?;
                Json(view.details(found)).into_response()
            }
            (&Method::GET, ["events"]) => self.events(Filters::parse(&filters).map_err(bad_request)?).await?,
            _ => {
                let why =
                    format!("it only shows containers, networks and events; {method} {uri} needs Docker's own socket");
                return Err((StatusCode::FORBIDDEN, why));
            }
        })
    }

    async fn list(mut self, filters: Filters) -> Result<Response, Refusal> {
        if let Some(namespace) = self.namespace {
            let known =
                self.listing.wait_for(|all| all.as_ref().and_then(|all| view::client(all, namespace)).is_some());
            let _ = timeout(CLIENT_TIMEOUT, known).await;
        }
        let view = self.view().await?;
        let mut listed = self.directory.listed.lock().unwrap_or_else(PoisonError::into_inner);
        if listed.len() >= MAX_LISTED_VIEWS {
            listed.clear();
        }
        listed.insert(self.namespace, view.clone());
        let containers = view.containers.values().filter(|container| filters.admit(container, ""));
        Ok(Json(Vec::from_iter(containers.map(|container| view.summary(container)))).into_response())
    }

    /// Streams the changes since the client's last list, so that it misses none between the two calls.
    async fn events(mut self, filters: Filters) -> Result<Response, Refusal> {
        let current = self.view().await?;
        let seen = self.listed().unwrap_or(current);
        self.listing.mark_changed();
        let lines = stream::unfold((self, seen, filters), async |(mut session, seen, filters)| {
            session.listing.changed().await.ok()?;
            let view = session.view().await.ok()?;
            let changes = view.changes_since(&seen).into_iter().filter(|(action, one)| filters.admit(one, action));
            let lines: String = changes
                .map(|(action, container)| view::event(&action, container, UNIX_EPOCH.elapsed().unwrap_or_default()))
                .collect();
            Some((Ok::<_, Infallible>(lines), (session, view, filters)))
        });
        Ok(([(header::CONTENT_TYPE, "application/json")], Body::from_stream(lines)).into_response())
    }

    /// Returns the client's present view. Traefik inspects each listed container, so that is reused.
    async fn view(&mut self) -> Result<Arc<View>, Refusal> {
        let _ = timeout(LISTING_TIMEOUT, self.listing.wait_for(Option::is_some)).await;
        let listing = self.listing.borrow();
        let Some(listing) = &*listing else {
            return Err((StatusCode::SERVICE_UNAVAILABLE, "the router has no list yet: run `weft check`".to_owned()));
        };
        Ok(self.listed().filter(|view| view.version == listing.version).unwrap_or_else(|| {
            let client = self.namespace.and_then(|namespace| view::client(listing, namespace));
            Arc::new(View::new(listing, client))
        }))
    }

    fn listed(&self) -> Option<Arc<View>> {
        self.directory.listed.lock().unwrap_or_else(PoisonError::into_inner).get(&self.namespace).cloned()
    }
}

fn bad_request(error: impl ToString) -> Refusal {
    (StatusCode::BAD_REQUEST, error.to_string())
}
