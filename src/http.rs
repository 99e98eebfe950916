//! The API server: maps paths to requests and replies to JSON. No logic.
//!
//! The whole API is on the control socket, which only root may open. The read-only report and metrics are also on the
//! status address. A waiting request (for an address or the ring) is cancelled when its caller disconnects.

mod gateways;
mod inner_addresses;
mod policies;
mod services;
pub(crate) mod weave;

use std::any::Any;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::extract::{FromRequest, FromRequestParts, Path, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use axum::{Json, Router};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use weft_api::survey::Survey;
use weft_api::{Report, routes, types as api};
use weft_ipam::RequestId;
use weft_router::Psk;

use crate::event::{Failure, Input, Origin, Reply, Request};
use crate::status_page::flows::RecentFlows;
use crate::{log, status_page};

/// After this long without an answer the router counts as stuck.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// A handler's channel to the node.
#[derive(Clone)]
struct Node {
    inputs: mpsc::Sender<Input>,
    requests: Arc<AtomicU64>,
}

type Answer<T> = Result<T, Failure>;

impl Node {
    fn new(inputs: mpsc::Sender<Input>) -> Self {
        let requests = Arc::default();
        Self { inputs, requests }
    }

    async fn ask<T>(&self, request: impl FnOnce(Reply<T>) -> Request) -> Answer<T> {
        let (reply, answer) = oneshot::channel();
        let stopping = || Failure::unavailable("the router is stopping");
        self.inputs
            .send(Input::Request(request(reply)))
            .await
            .map_err(|_| stopping())?;
        answer.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Asks for a snapshot and examines it outside the node's loop, since it may have thousands of objects and containers.
    async fn examine<V: Send + 'static, T: Send + 'static>(
        &self,
        request: fn(Reply<V>) -> Request,
        look: impl FnOnce(&V) -> T + Send + 'static,
    ) -> Answer<T> {
        let view = self.ask(request).await?;
        let found = spawn_blocking(move || look(&view)).await;
        found.map_err(Failure::unavailable)
    }

    /// Sends a request that may take long; it is cancelled if this future is dropped first.
    async fn ask_patiently<T>(
        &self,
        request: impl FnOnce(RequestId, Reply<T>) -> Request,
    ) -> Answer<T> {
        let id = RequestId(self.requests.fetch_add(1, Ordering::Relaxed));
        let _withdraw = Withdraw {
            id,
            inputs: self.inputs.clone(),
        };
        self.ask(|reply| request(id, reply)).await
    }
}

/// Cancels a request when dropped; has no effect if it was answered.
struct Withdraw {
    id: RequestId,
    inputs: mpsc::Sender<Input>,
}

impl Drop for Withdraw {
    fn drop(&mut self) {
        let inputs = self.inputs.clone();
        let cancel = Input::Request(Request::Cancel(self.id));
        if let Err(mpsc::error::TrySendError::Full(cancel)) = inputs.try_send(cancel) {
            tokio::spawn(async move { inputs.send(cancel).await });
        }
    }
}

/// Answers on the control socket until the router ends.
pub(crate) async fn serve(listener: UnixListener, inputs: mpsc::Sender<Input>) {
    let _ = axum::serve(listener, control(Node::new(inputs))).await;
}

/// The read-only routes of the status address.
pub(crate) fn pages(inputs: mpsc::Sender<Input>, flows: RecentFlows) -> Router {
    let flows = move || std::future::ready(flows.get().map(Json).map_err(Failure::unavailable));
    readable()
        .route("/", get(status_page::page_for_people))
        .route("/status/brief", get(brief))
        .route(status_page::FLOWS, get(flows))
        .with_state(Node::new(inputs))
}

fn readable() -> Router<Node> {
    let report = ask(|(), reply| Request::Report(reply));
    Router::new()
        .route(routes::STATUS, get(report))
        .route(routes::METRICS, get(metrics))
        .route(routes::HEALTH, get(health))
        .route(routes::READY, get(ready))
}

fn control(node: Node) -> Router {
    // Those that only pass a call on to the node.
    let locate = ask(|Segment(addr), reply| Request::Locate(addr, reply));
    let passwords = ask(|(), reply| Request::Passwords(reply));
    let remove_password =
        ask(|(Segment(id), Body(how)), reply| Request::RemovePassword(id, how, reply));
    let settings = ask(|(), reply| Request::Settings(reply));
    let change_setting =
        ask(|(Segment(name), Body(body)), reply| Request::ChangeSetting(name, body, reply));
    let connect = ask(|Body(body), reply| Request::Connect(body, reply));
    let forget = ask(|Body(body), reply| Request::Forget(body, reply));
    let reset_prepare = ask(|(), reply| Request::ResetPrepare(reply));
    let remove_peer = ask(|Segment(peer), reply| Request::RemovePeer(peer, reply));
    let allocate = ask_patiently(|id, (Segment(container), Body(body)), reply| {
        Request::Allocate(id, container, body, reply)
    });
    let claim = ask_patiently(|id, (Segment(container), Body(body)), reply| {
        Request::Claim(id, container, body, reply)
    });
    let lookup = ask(|Segment(container), reply| Request::Lookup(container, reply));
    let free_all = ask(|Segment(container), reply| Request::FreeAll(container, reply));
    let free = ask(|Segment((id, addr)), reply| Request::Free(id, addr, reply));
    let holders = ask(|Segment(addr), reply| Request::Holders(addr, reply));
    let prime = ask_patiently(|id, (), reply| Request::Prime(id, reply));
    let add_pool = ask(|Body::<api::AddPool>(body), reply| Request::AddPool(body.subnet, reply));
    let remove_pool = ask_patiently(|id, Body::<api::RemovePool>(body), reply| {
        Request::RemovePool(id, body.pool, reply)
    });
    let network = ask(|(), reply| Request::Network(reply));
    let network_of = ask(|Segment(network), reply| Request::NetworkOf(network, reply));
    let join_network = ask(|(Segment((network, user)), Body(how)), reply| {
        Request::JoinNetwork(network, user, how, reply)
    });
    let leave_network =
        ask(|Segment((network, user)), reply| Request::LeaveNetwork(network, user, reply));
    let network_users = ask(|(), reply| Request::NetworkUsers(reply));
    let networks_of = ask(|Segment(user), reply| Request::NetworksOf(user, reply));
    let add_name = ask(|Body(body), reply| Request::AddName(body, reply));
    let remove_names = ask(|Body(body), reply| Request::RemoveNames(body, reply));
    let find_name = ask(|Segment(name), reply| Request::FindName(name, reply));
    let bind = ask(|Body(body), reply| Request::Bind(body, reply));
    let unbind = ask(|Body::<api::Unbind>(body), reply| Request::Unbind(body.container, reply));
    let attachments = ask(|Segment(container), reply| Request::Attachments(container, reply));
    let keep_attachment =
        ask(|(Segment(id), Body(body)), reply| Request::KeepAttachment(id, body, reply));
    let suspend_names =
        ask(|(Segment(id), Body(body)), reply| Request::SuspendNames(id, body, reply));
    let expose = ask(|Body(body), reply| Request::Expose(body, reply));
    let hide = ask(|Body::<api::Hide>(body), reply| Request::Hide(body.cidr, reply));
    readable()
        .route(routes::SURVEY, get(survey))
        .route(routes::LOCATE, get(locate))
        .route(routes::PASSWORDS, get(passwords).post(add_password))
        .route(routes::PASSWORD, delete(remove_password))
        .route(routes::REVOKE, post(revoke))
        .merge(policies::routes())
        .merge(gateways::routes())
        .merge(services::routes())
        .route(routes::ATTACHMENTS, get(attachments).put(keep_attachment))
        .route(routes::NAMES, delete(suspend_names))
        .route(routes::SETTINGS, get(settings))
        .route(routes::SETTING, put(change_setting))
        .route(routes::LOG_LEVEL, put(set_log_level))
        .route(routes::CONNECT, post(connect))
        .route(routes::FORGET, post(forget))
        .route(routes::STOP, post(stop))
        .route(routes::RESET_PREPARE, post(reset_prepare))
        .route(routes::PEER, delete(remove_peer))
        .route(
            routes::IP,
            post(allocate).put(claim).get(lookup).delete(free_all),
        )
        .route(routes::IP_ADDR, delete(free))
        .route(routes::HOLDERS, get(holders))
        .route(routes::PRIME, post(prime))
        .route(routes::POOL, put(add_pool).delete(remove_pool))
        .route(routes::NETWORK, get(network))
        .route(routes::NETWORK_OF, get(network_of))
        .route(
            routes::NETWORK_USER,
            put(join_network).delete(leave_network),
        )
        .route(routes::NETWORKS, get(network_users))
        .route(routes::NETWORKS_OF, get(networks_of))
        .route(routes::NAME, put(add_name).delete(remove_names))
        .route(routes::NAME_LOOKUP, get(find_name))
        .route(routes::BINDING, put(bind).delete(unbind))
        .route(routes::EXPOSE, post(expose).delete(hide))
        .fallback(async || Failure::missing("no such path or method"))
        .method_not_allowed_fallback(wrong_method)
        .with_state(node)
}

/// A handler that only asks the node: `request` is made of what is extracted from the call.
fn ask<C: Send + 'static, T: Serialize + Send + 'static>(
    request: fn(C, Reply<T>) -> Request,
) -> impl Fn(State<Node>, C) -> Answering + Clone {
    move |State(node), call| {
        Box::pin(async move { answer(node.ask(|reply| request(call, reply)).await) })
    }
}

/// The same for requests that may take long.
fn ask_patiently<C: Send + 'static, T: Serialize + Send + 'static>(
    request: fn(RequestId, C, Reply<T>) -> Request,
) -> impl Fn(State<Node>, C) -> Answering + Clone {
    move |State(node), call| {
        let request = move |id, reply| request(id, call, reply);
        Box::pin(async move { answer(node.ask_patiently(request).await) })
    }
}

type Answering = Pin<Box<dyn Future<Output = Response> + Send>>;

/// JSON, or 204 where there is nothing to say.
fn answer<T: Serialize + 'static>(answer: Answer<T>) -> Response {
    match answer {
        Ok(answer) if (&answer as &dyn Any).is::<()>() => StatusCode::NO_CONTENT.into_response(),
        answer => answer.map(Json).into_response(),
    }
}

async fn wrong_method(method: Method) -> (StatusCode, Failure) {
    let why = format!("this path does not take {method}; the header Allow lists what it takes");
    (StatusCode::METHOD_NOT_ALLOWED, Failure::bad(why))
}

async fn brief(State(node): State<Node>) -> Answer<Json<Report>> {
    let report = node.ask(Request::Report).await?;
    Ok(Json(status_page::brief(report)))
}

async fn metrics(State(node): State<Node>) -> Answer<Response> {
    let text = node.ask(Request::Metrics).await?;
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    Ok(([(header::CONTENT_TYPE, kind)], text).into_response())
}

/// Healthy means only that the event loop responds.
async fn health(State(node): State<Node>) -> Answer<&'static str> {
    let alive = timeout(HEALTH_TIMEOUT, node.ask(Request::Network)).await;
    let stuck = |_| Failure::unavailable("the router's event loop is stalled");
    alive.map_err(stuck)?.map(|_| "ok\n")
}

async fn ready(State(node): State<Node>) -> Answer<&'static str> {
    node.ask(Request::Ready).await.map(|()| "ready\n")
}

async fn survey(State(node): State<Node>) -> Answer<Json<Survey>> {
    let asked = node.ask(Request::Survey).await?;
    Ok(Json(asked.gather().await))
}

/// Does not ask the node, so that it works on a router that is stuck.
async fn set_log_level(Body(body): Body<api::SetLogLevel>) -> Answer<StatusCode> {
    log::set_level(body.level).map_err(Failure::unavailable)?;
    Ok(StatusCode::NO_CONTENT)
}

/// [`api::AddPassword`], and whether the caller has just made the password.
#[derive(serde::Deserialize)]
struct NewPassword {
    password: String,
    #[serde(default)]
    generated: bool,
}

async fn add_password(
    State(node): State<Node>,
    Body(body): Body<NewPassword>,
) -> Answer<Json<api::AddedPassword>> {
    let origin = if weft_cli::passwords::is_of_revocation(&body.password) {
        Origin::Revocation
    } else if body.generated {
        Origin::Generated
    } else {
        Origin::Unknown
    };
    let psk = key_of(&node, body.password).await?;
    node.ask(|reply| Request::AddPassword(psk, origin, reply))
        .await
        .map(Json)
}

/// The key that is made from a password in this cluster.
async fn key_of(node: &Node, password: String) -> Answer<Psk> {
    let cluster = node.ask(Request::Cluster).await?;
    // Key derivation is deliberately slow.
    let derive = move || Psk::derive(&password, &cluster);
    let psk = spawn_blocking(derive).await;
    psk.map_err(Failure::unavailable)?.map_err(Failure::bad)
}

async fn revoke(
    State(node): State<Node>,
    Body(body): Body<api::Revoke>,
) -> Answer<Json<api::Revoked>> {
    let psk = key_of(&node, body.password).await?;
    node.ask(|reply| Request::Revoke(body.hosts, psk, body.force, reply))
        .await
        .map(Json)
}

async fn stop(State(node): State<Node>) -> StatusCode {
    let _ = node.inputs.send(Input::Stop).await;
    StatusCode::NO_CONTENT
}

/// One or more `{…}` path parameters; errors are returned as JSON too.
struct Segment<T>(T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Segment<T> {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        let found = Path::from_request_parts(parts, state).await;
        found.map(|Path(found)| Self(found)).map_err(Failure::bad)
    }
}

/// A JSON body; errors are returned as JSON too. A missing body counts as `{}`.
struct Body<T>(T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = Failure;

    async fn from_request(request: axum::extract::Request, _: &S) -> Result<Self, Failure> {
        let bytes = axum::body::to_bytes(request.into_body(), MAX_BODY)
            .await
            .map_err(Failure::bad)?;
        let bytes: &[u8] = if bytes.is_empty() { b"{}" } else { &bytes };
        serde_json::from_slice(bytes)
            .map(Self)
            .map_err(|e| Failure::bad(format!("the request's body: {e}")))
    }
}

/// The longest request body, in bytes: room for 4,096 policies of 2 KiB, more than most have.
const MAX_BODY: usize = 8 << 20;

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let Self { error, hint, .. } = self;
        (self.status, Json(api::Refusal { error, hint })).into_response()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixStream;

    use super::*;

    /// The status and the body of an answer on the control socket.
    async fn call(method: &str, path: &str, body: &str) -> (String, String) {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("weft.sock");
        let (inputs, mut asked) = mpsc::channel(1);
        tokio::spawn(serve(UnixListener::bind(&socket).unwrap(), inputs));
        tokio::spawn(async move {
            while let Some(Input::Request(request)) = asked.recv().await {
                if let Request::AddName(_, reply) = request {
                    reply.send(Ok(())).unwrap();
                } else if let Request::Prime(_, reply) = request {
                    reply.send(Err(Failure::taken("no"))).unwrap();
                } else if let Request::RemovePolicy(name, reply) = request {
                    reply.send(Err(Failure::missing(name))).unwrap();
                } else if let Request::Lookup(_, reply) = request {
                    let cidrs = vec!["10.32.0.1/12".parse().unwrap()];
                    reply.send(Ok(api::Addresses { cidrs })).unwrap();
                }
            }
        });
        let mut stream = UnixStream::connect(&socket).await.unwrap();
        let len = body.len();
        let head = format!("{method} {path} HTTP/1.1\r\nhost: weft\r\nconnection: close");
        let request = format!("{head}\r\ncontent-length: {len}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head[9..12].to_owned(), body.to_owned())
    }

    #[tokio::test]
    async fn an_answer_is_json_or_no_content_and_a_refusal_says_why() {
        let name = r#"{"name":"a.weft.local.","addr":"10.32.0.1","container":"a"}"#;
        let no_subnet =
            r#"{"error":"the request's body: missing field `subnet` at line 1 column 2"}"#;
        let no_address =
            r#"{"error":"Cannot parse `ip` with value `x`: invalid IP address syntax"}"#;
        let no_method =
            r#"{"error":"this path does not take GET; the header Allow lists what it takes"}"#;
        for (method, path, body, status, answer) in [
            ("GET", "/stop", "", "405", no_method),
            ("DELETE", "/policies/web", "", "404", r#"{"error":"web"}"#),
            ("DELETE", "/policies/test", "", "404", r#"{"error":"test"}"#),
            (
                "DELETE",
                "/policies/denied",
                "",
                "404",
                r#"{"error":"denied"}"#,
            ),
            ("PUT", "/name", name, "204", ""),
            ("GET", "/ip/a", "", "200", r#"{"cidrs":["10.32.0.1/12"]}"#),
            ("POST", "/prime", "", "409", r#"{"error":"no"}"#),
            ("PUT", "/pool", "", "400", no_subnet),
            ("GET", "/locate/x", "", "400", no_address),
        ] {
            let got = call(method, path, body).await;
            assert_eq!(
                got,
                (status.to_owned(), answer.to_owned()),
                "{method} {path}"
            );
        }
    }
}
