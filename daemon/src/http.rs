//! The API server: maps paths to the peer's commands and queries, and their results to JSON.
//!
//! The whole API is on the control socket, which only root may open. The read-only report and metrics are also on the
//! status address. A waiting request (for an address or the ring) is cancelled when its caller disconnects.

mod addresses;
mod diagnosis;
mod endpoints;
pub(crate) mod frontend;
mod gateways;
mod manifests;
mod policies;
mod services;
pub(crate) mod status_page;
mod trust;
mod unique_keys;
pub(crate) mod weave;

use std::any::Any;
use std::pin::Pin;
use std::time::Duration;

use axum::extract::{FromRequest, FromRequestParts, Path, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use axum::{Json, Router};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixListener;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use weft_api::{Report, restart, routes, types as api};
use weft_peer::{Failure, FailureKind, Now, PasswordOrigin, Peer, Pending};
use weft_process::log;
use weft_router::Psk;

use self::status_page::Overview;
use self::status_page::flows::RecentFlows;
use crate::daemon::{Completed, Ending, Handle, settings};
use crate::handover::Successor;
use crate::handover::gate::Gated;
use crate::metrics::{Deployed, Format};

/// The time without an answer after which the event loop is reported as stalled.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
/// The time in which hosts notice that a router was killed.
const DEATH_NOTICE_TIMEOUT: Duration = Duration::from_secs(4);

type Reply<T> = Result<T, Refusal>;

/// Answers on the control socket until the router ends.
pub(crate) async fn serve(listener: Gated<UnixListener>, daemon: Handle) {
    // A bare `Router` would copy all its routes for each connection.
    let _ = axum::serve(listener, control().with_state(daemon).into_make_service()).await;
}

/// Returns the read-only routes of the status address.
pub(crate) fn pages(daemon: Handle, flows: RecentFlows) -> Router {
    let flows = move || std::future::ready(flows.get().map(Json).map_err(|error| Refusal(Failure::unavailable(error))));
    readable()
        .route("/", get(status_page::html_page))
        .route("/status/brief", get(brief))
        .route(status_page::FLOWS, get(flows))
        .route(status_page::DENIED, get(policies::denied_traffic))
        .with_state(daemon)
}

fn readable() -> Router<Handle> {
    Router::new()
        .route(routes::STATUS, get(async |State(daemon)| report(&daemon).await.map(Json)))
        .route(routes::METRICS, get(metrics))
        .route(routes::HEALTH, get(health))
        .route(routes::READY, get(ready))
}

fn control() -> Router<Handle> {
    readable()
        .merge(host_routes())
        .merge(range_routes())
        .merge(endpoints::routes())
        .merge(diagnosis::routes())
        .merge(policies::routes())
        .merge(gateways::routes())
        .merge(services::routes())
        .merge(manifests::routes())
        .merge(trust::routes())
        .fallback(async || Refusal(Failure::missing("no such path or method")))
        .method_not_allowed_fallback(wrong_method)
}

fn host_routes() -> Router<Handle> {
    let remove_password = command(|peer, (Segment::<String>(id), Body::<api::RemovePassword>(how)), now| {
        peer.remove_password(&id, how.force, now)
    });
    let expose = command(|peer, Body(request), _| peer.expose(&request));
    let hide = command(|peer, Body::<api::Hide>(request), _| peer.hide(request.cidr));
    Router::new()
        .route(routes::LOCATE, get(query(|peer, Segment(addr)| Ok(peer.status().locate(addr)))))
        .route(routes::PASSWORDS, get(query(|peer, ()| Ok(peer.status().passwords()))).post(add_password))
        .route(routes::PASSWORD, delete(remove_password))
        .route(routes::REVOKE, post(revoke))
        .route(routes::SETTINGS, get(list_settings))
        .route(routes::SETTING, put(change_setting))
        .route(routes::LOG_LEVEL, put(set_log_level))
        .route(routes::CONNECT, post(command(|peer, Body(targets), now| peer.connect(&targets, now))))
        .route(routes::FORGET, post(command(|peer, Body(targets), now| peer.forget(&targets, now))))
        .route(routes::EXPOSE, post(expose).delete(hide))
        .route(routes::STOP, post(stop))
        .route(routes::HANDOVER, post(hand_over))
}

fn range_routes() -> Router<Handle> {
    let add_pool = command(|peer, Body::<api::AddPool>(new), now| peer.add_pool(new.subnet, now));
    let remove_pool = command(|peer, Body::<api::RemovePool>(old), now| peer.remove_pool(old.pool, now));
    Router::new()
        .route(routes::PRIME, post(command(|peer, (), now| peer.prime(now))))
        .route(routes::POOL, put(add_pool).delete(remove_pool))
        .route(routes::RESET_PREPARE, post(command(|peer, (), now| peer.prepare_reset(now))))
        .route(routes::PEER, delete(remove_peer))
}

type Responding = Pin<Box<dyn Future<Output = Response> + Send>>;

/// Returns a handler that runs a read-only function on the peer, with the arguments extracted from the request.
fn query<C: Send + 'static, T: Serialize + Send + 'static>(
    query: fn(&Peer, C) -> Result<T, Failure>,
) -> impl Fn(State<Handle>, C) -> Responding + Clone {
    move |State(daemon), call| {
        Box::pin(async move { respond(daemon.query(move |peer| query(peer, call)).await.and_then(|result| result)) })
    }
}

/// Returns a handler that runs a command of the peer, with the arguments extracted from the request.
fn command<C: Send + 'static, T: Serialize + Send + 'static>(
    command: fn(&mut Peer, C, Now) -> Result<Pending<T>, Failure>,
) -> impl Fn(State<Handle>, C) -> Responding + Clone {
    move |State(daemon), call| {
        Box::pin(async move {
            daemon.complete(move |peer, now| command(peer, call, now)).await.map_err(Refusal).into_response()
        })
    }
}

/// Converts a result to a JSON response, or to status 204 if its value is `()`.
fn respond<T: Serialize + 'static>(result: Result<T, Failure>) -> Response {
    match result {
        Ok(value) if (&value as &dyn Any).is::<()>() => StatusCode::NO_CONTENT.into_response(),
        result => result.map(Json).map_err(Refusal).into_response(),
    }
}

impl<T: Serialize + 'static> IntoResponse for Completed<T> {
    fn into_response(self) -> Response {
        let mut response = respond(Ok(self.value));
        if self.is_changed {
            response.headers_mut().insert(routes::CHANGED_HEADER, HeaderValue::from_static("true"));
        }
        response
    }
}

async fn wrong_method(method: Method) -> (StatusCode, Refusal) {
    let why = format!("this path does not take {method}; the header Allow lists what it takes");
    (StatusCode::METHOD_NOT_ALLOWED, Refusal(Failure::bad(why)))
}

async fn report(daemon: &Handle) -> Reply<Report> {
    Ok(daemon.call(|daemon, now| daemon.report(now)).await?)
}

async fn brief(State(daemon): State<Handle>) -> Reply<Json<Overview>> {
    let overview = Overview::new(
        report(&daemon).await?,
        diagnosis::containers(State(daemon.clone())).await?.0.containers,
        services::statuses(&daemon).await?,
        gateways::list(State(daemon.clone())).await?.0,
        policies::policies(State(daemon.clone())).await?.0,
        daemon.call(|daemon, now| daemon.peer.status().roster(now)).await?.hosts,
    );
    let overview = overview.with_projects(daemon.query(|peer| peer.status().compose_services()).await?);
    let events = daemon.query(|peer| peer.events(0)).await?;
    Ok(Json(overview.with_activity(diagnosis::traffic(&daemon).await?, events)))
}

async fn metrics(State(daemon): State<Handle>, headers: HeaderMap) -> Reply<Response> {
    let deployed = Deployed {
        services: services::statuses(&daemon).await?,
        gateways: gateways::list(State(daemon.clone())).await?.0.gateways,
        denied: policies::denied_totals(&daemon).await?,
        traffic: diagnosis::traffic(&daemon).await?,
    };
    let text = daemon.call(move |daemon, now| daemon.metrics(&deployed, now)).await?;
    let format = Format::wanted(&headers);
    let headers = [(header::CONTENT_TYPE, format.content_type()), (header::VARY, "Accept")];
    Ok((headers, format.convert(text)).into_response())
}

/// Answers the health check, which only tests that the event loop responds.
async fn health(State(daemon): State<Handle>) -> Reply<&'static str> {
    let alive = timeout(HEALTH_TIMEOUT, daemon.query(|_| "ok\n")).await;
    Ok(alive.map_err(|_| Failure::unavailable("the router's event loop is stalled"))??)
}

async fn ready(State(daemon): State<Handle>) -> Reply<&'static str> {
    match daemon.call(|daemon, now| daemon.peer.status().not_ready_reason(now)).await? {
        Some(why) => Err(Failure::unavailable(why).into()),
        None => Ok("ready\n"),
    }
}

async fn list_settings(State(daemon): State<Handle>) -> Reply<Json<api::Settings>> {
    let settings = daemon.call(|daemon, _| daemon.settings.listed()).await?;
    Ok(Json(api::Settings { settings }))
}

async fn change_setting(
    State(daemon): State<Handle>,
    Segment(name): Segment<String>,
    Body(new): Body<api::ChangeSetting>,
) -> Reply<Completed<()>> {
    Ok(Completed { value: (), is_changed: settings::change(&daemon, name, &new.value).await? })
}

/// Changes the log level without the event loop, so that it works on a router that is stuck.
async fn set_log_level(Body(body): Body<api::SetLogLevel>) -> Reply<StatusCode> {
    log::set_level(body.level).map_err(Failure::unavailable)?;
    Ok(StatusCode::NO_CONTENT)
}

/// The body of [`api::AddPassword`], and whether the caller has just generated the password.
#[derive(serde::Deserialize)]
struct NewPassword {
    password: String,
    #[serde(default)]
    generated: bool,
}

async fn add_password(
    State(daemon): State<Handle>,
    Body(body): Body<NewPassword>,
) -> Reply<Completed<api::AddedPassword>> {
    let origin = if weft_settings::password::is_revocation_password(&body.password) {
        PasswordOrigin::Revocation
    } else if body.generated {
        PasswordOrigin::Generated
    } else {
        PasswordOrigin::Unknown
    };
    let psk = derive_key(&daemon, body.password).await?;
    Ok(daemon.complete(move |peer, now| peer.add_password(psk, origin, now)).await?)
}

/// Derives this cluster's key from a password.
async fn derive_key(daemon: &Handle, password: String) -> Result<Psk, Failure> {
    let cluster = daemon.query(|peer| peer.config().mesh.cluster.clone()).await?;
    // Key derivation is deliberately slow.
    let psk = spawn_blocking(move || Psk::derive(&password, &cluster)).await;
    psk.map_err(Failure::unavailable)?.map_err(Failure::bad)
}

async fn revoke(State(daemon): State<Handle>, Body(body): Body<api::Revoke>) -> Reply<Completed<api::Revoked>> {
    let psk = derive_key(&daemon, body.password).await?;
    Ok(daemon.complete(move |peer, now| peer.revoke(&body.hosts, &psk, body.force, now)).await?)
}

async fn remove_peer(State(daemon): State<Handle>, Segment(name): Segment<String>) -> Reply<Completed<api::TakenOver>> {
    let wanted = name.clone();
    if let Some(host) = daemon.query(move |peer| peer.find_reachable_peer(&wanted)).await? {
        daemon.until(DEATH_NOTICE_TIMEOUT, move |peer| !peer.mesh().is_present(host)).await?;
    }
    Ok(daemon.complete(move |peer, now| peer.remove_peer(&name, now)).await?)
}

async fn stop(State(daemon): State<Handle>) -> StatusCode {
    daemon.end(Ending::Stop).await;
    StatusCode::NO_CONTENT
}

async fn hand_over(State(daemon): State<Handle>, Body(to): Body<restart::HandOver>) -> Reply<StatusCode> {
    let successor = spawn_blocking(move || Successor::at(&to.socket)).await.map_err(Failure::unavailable)?;
    let successor = successor.map_err(|error| {
        Failure::bad(format!(
            "the running router cannot reach the new one ({error}): run it as root, and in the host's network namespace (--net=host)"
        ))
    })?;
    daemon.end(Ending::Handover(successor)).await;
    Ok(StatusCode::NO_CONTENT)
}

/// One or more `{…}` path parameters; errors are returned as JSON too.
struct Segment<T>(T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Segment<T> {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Reply<Self> {
        let found = Path::from_request_parts(parts, state).await;
        Ok(Self(found.map_err(Failure::bad)?.0))
    }
}

/// A JSON body; errors are returned as JSON too. A missing body counts as `{}`.
struct Body<T>(T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = Refusal;

    async fn from_request(request: axum::extract::Request, _: &S) -> Reply<Self> {
        let bytes = axum::body::to_bytes(request.into_body(), MAX_BODY).await.map_err(Failure::bad)?;
        let bytes: &[u8] = if bytes.is_empty() { b"{}" } else { &bytes };
        serde_json::from_slice(bytes).map(Self).map_err(|e| Failure::bad(format!("the request's body: {e}")).into())
    }
}

/// The longest request body, in bytes: room for 4,096 policies of 2 KiB, more than most have.
const MAX_BODY: usize = 8 << 20;

/// A failure that converts to an HTTP error response.
#[derive(Debug)]
pub(crate) struct Refusal(pub(crate) Failure);

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self(failure)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let Failure { kind, error, hint } = self.0;
        let status = match kind {
            FailureKind::Bad => StatusCode::BAD_REQUEST,
            FailureKind::Missing => StatusCode::NOT_FOUND,
            FailureKind::Taken => StatusCode::CONFLICT,
            FailureKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            FailureKind::TimedOut => StatusCode::GATEWAY_TIMEOUT,
        };
        (status, Json(api::Refusal { error, hint })).into_response()
    }
}
