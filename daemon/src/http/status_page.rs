//! The status address: the report and the metrics, for anybody on the host.
//!
//! Every client is served at once. With too many connections, an idle one is closed: the oldest from the address that
//! has the most. Responses are cached for a second. So no client can lock others out or cost the daemon more than two
//! responses a second.

pub(crate) mod flows;

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::serve::Listener;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use weft_api::compose::ComposeService;
use weft_api::directory::DirectoryContainer;
use weft_api::gateway::Gateways;
use weft_api::monitoring::{ContainerTraffic, Event};
use weft_api::policy::{NAMESPACE_LABEL, Policies, Source};
use weft_api::roster::{HostRole, ListedHost};
use weft_api::service::ServiceStatus;
use weft_api::{Report, routes};
use weft_peer::Failure;
use weft_wire::PeerName;

use super::Refusal;
use crate::metrics::Format;

/// The most open connections to one status address. Each holds a descriptor and some kilobytes.
const MAX_CONNECTIONS: usize = 64;
/// The time for which a response is served from the cache.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);

/// The most peers that the page draws with their connections: `MANY` there.
const MAX_PEERS_WITH_LINKS: usize = 100;
/// The most events that the page shows.
const MAX_EVENTS: usize = 50;
/// The path of the flows, which only clients on this host are given.
pub(crate) const FLOWS: &str = "/status/flows";
/// The path of the flows that policies have denied, which is restricted in the same way.
pub(crate) const DENIED: &str = "/status/denied";
/// The HTML status page, which fetches the report by itself.
const PAGE: &str = include_str!("status_page/page.html");
/// The page's content security policy: it is self-contained, and may contact only this router.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Responds with the HTML status page.
pub(crate) async fn html_page() -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, PAGE).into_response()
}

/// The data that the status page shows, except flows.
#[derive(Serialize)]
pub(crate) struct Overview {
    #[serde(flatten)]
    report: Report,
    containers: Vec<DirectoryContainer>,
    services: Vec<ServiceStatus>,
    #[serde(flatten)]
    gateways: Gateways,
    /// A summary of each policy. The key `policies` is taken by the report, for their number.
    policy_list: Vec<PolicySummary>,
    /// The hosts that may connect; empty in a network without certificates.
    roster: Vec<RosterEntry>,
    compose_services: Vec<ComposeService>,
    traffic: Vec<ContainerTraffic>,
    /// The last events, the newest first.
    events: Vec<Event>,
}

/// A host of the roster, without the invitation that it came by and without the places of the network key.
#[derive(Serialize)]
struct RosterEntry {
    name: PeerName,
    nickname: String,
    role: HostRole,
    namespaces: Vec<String>,
    down_since: Option<u64>,
    remedy: Option<String>,
}

#[derive(Serialize)]
struct PolicySummary {
    name: String,
    source: Source,
    /// The number of addresses that the policy selects.
    selects: usize,
}

impl Overview {
    /// Builds the overview, which anybody on the host may read. It omits the policies' rules, the services' options,
    /// and the labels that nothing selects by, since other programs keep secrets in labels.
    pub(crate) fn new(
        report: Report,
        mut containers: Vec<DirectoryContainer>,
        mut services: Vec<ServiceStatus>,
        gateways: Gateways,
        policies: Policies,
        roster: Vec<ListedHost>,
    ) -> Self {
        let keys = selected_label_keys(&services, &gateways, &policies);
        for container in &mut containers {
            if let Some(labels) = &mut container.labels {
                labels.retain(|key, _| keys.contains(key.as_str()));
            }
            container.port = None;
        }
        for status in &mut services {
            status.service = status.service.without_options();
        }
        let policies = policies.policies.into_iter().map(|policy| PolicySummary {
            name: policy.name,
            source: policy.source,
            selects: policy.containers.len(),
        });
        let roster = roster.into_iter().map(|host| RosterEntry {
            name: host.name,
            nickname: host.nickname,
            role: host.role,
            namespaces: host.namespaces,
            down_since: host.down_since,
            remedy: host.remedy,
        });
        Self {
            report: brief(report),
            containers,
            services,
            gateways,
            policy_list: policies.collect(),
            roster: roster.collect(),
            compose_services: Vec::new(),
            traffic: Vec::new(),
            events: Vec::new(),
        }
    }

    /// Adds the services of Compose projects, without the checksums of files that may hold secrets.
    pub(crate) fn with_projects(self, mut compose_services: Vec<ComposeService>) -> Self {
        for service in &mut compose_services {
            service.file = None;
        }
        Self { compose_services, ..self }
    }

    /// Adds the traffic of local containers, and the last of these events.
    pub(crate) fn with_activity(self, traffic: Vec<ContainerTraffic>, events: Vec<Event>) -> Self {
        let mut events: Vec<Event> = events.into_iter().rev().take(MAX_EVENTS).collect();
        // The signers would tell where the network key is.
        for event in &mut events {
            event.by = None;
        }
        Self { traffic, events, ..self }
    }
}

/// Returns the keys of the labels by which services, gateways and policies select containers.
fn selected_label_keys<'a>(
    services: &'a [ServiceStatus],
    gateways: &'a Gateways,
    policies: &'a Policies,
) -> BTreeSet<&'a str> {
    let of_services = services.iter().flat_map(|status| status.service.labels.keys());
    let of_gateways = gateways.gateways.iter().flat_map(|info| info.gateway.labels.keys());
    let of_policies = policies.policies.iter().flat_map(|policy| pod_selector_keys(&policy.manifest["spec"]));
    of_services.chain(of_gateways).map(String::as_str).chain(of_policies).chain([NAMESPACE_LABEL]).collect()
}

/// Returns the label keys in all pod selectors within a part of a policy's manifest.
fn pod_selector_keys(part: &Value) -> Vec<&str> {
    let selector = &part["podSelector"];
    let labels = selector["matchLabels"].as_object().into_iter().flatten().map(|(key, _)| key.as_str());
    let expressions = selector["matchExpressions"].as_array().into_iter().flatten();
    let nested = ["ingress", "egress", "from", "to"].into_iter().filter_map(|list| part[list].as_array()).flatten();
    labels
        .chain(expressions.filter_map(|expression| expression["key"].as_str()))
        .chain(nested.flat_map(pod_selector_keys))
        .collect()
}

/// Reduces a report to the parts that the page shows. With a thousand hosts the rest would be megabytes every few
/// seconds.
fn brief(mut report: Report) -> Report {
    let router = &mut report.router;
    if router.peers.len() > MAX_PEERS_WITH_LINKS {
        router.peers.iter_mut().for_each(|peer| peer.links.clear());
    }
    router.unicast_routes.clear();
    router.flood_routes.clear();
    router.macs.clear();
    if let Some(ipam) = &mut report.ipam {
        ipam.owners.clear();
        ipam.holders.clear();
    }
    report.pools.clear();
    report.networks.clear();
    report
}

struct Connection {
    from: IpAddr,
    task: AbortHandle,
    /// True while a request on the connection has not been answered.
    has_request: Arc<AtomicBool>,
}

/// Serves the pages on a status address until this future is dropped.
pub(crate) async fn serve(mut listener: impl Listener<Addr = SocketAddr>, pages: Router, addr: SocketAddr) {
    let pages = pages
        .layer(middleware::from_fn_with_state(ResponseCache::default(), cached))
        .layer(middleware::from_fn(restrict_flows_to_loopback))
        .layer(middleware::from_fn(move |request, next| reject_foreign_host(addr, request, next)));
    let mut connections = JoinSet::new();
    let mut oldest_first = VecDeque::<Connection>::new();
    loop {
        let (stream, from) = listener.accept().await;
        while connections.try_join_next().is_some() {}
        oldest_first.retain(|connection| !connection.task.is_finished());
        if oldest_first.len() >= MAX_CONNECTIONS {
            let closed = connection_to_close(&oldest_first);
            if let Some(connection) = oldest_first.remove(closed) {
                connection.task.abort();
            }
        }
        let has_request = Arc::new(AtomicBool::new(false));
        let pages = TowerToHyperService::new(pages.clone());
        let service = service_fn({
            let has_request = has_request.clone();
            move |mut request: Request<_>| {
                request.extensions_mut().insert(ConnectInfo(from));
                has_request.store(true, Ordering::Relaxed);
                let response = pages.call(request);
                let has_request = has_request.clone();
                async move {
                    let response = response.await;
                    has_request.store(false, Ordering::Relaxed);
                    response
                }
            }
        });
        let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
        let task = connections.spawn(async { drop(connection.await) });
        oldest_first.push_back(Connection { from: from.ip(), task, has_request });
    }
}

/// Picks the connection to close for a new one; a client that just connected may need a moment to send its request.
fn connection_to_close(oldest_first: &VecDeque<Connection>) -> usize {
    let idle =
        oldest_first.iter().enumerate().filter(|(_, connection)| !connection.has_request.load(Ordering::Relaxed));

    // `max_by_key` returns the last of equal elements, so the search runs from the newest to the oldest.
    let chosen = idle
        .rev()
        .max_by_key(|(_, connection)| oldest_first.iter().filter(|other| other.from == connection.from).count());
    chosen.map_or(0, |(index, _)| index)
}

/// The latest response for each page.
type ResponseCache = Arc<Mutex<Vec<(String, CachedResponse)>>>;

#[derive(Clone)]
struct CachedResponse {
    created: Instant,
    headers: HeaderMap,
    body: Bytes,
}

/// Serves the cached response while it is fresh. Requests that arrive while one is being built wait for it.
async fn cached(State(cached): State<ResponseCache>, request: Request, next: Next) -> Response {
    // No response depends on the contents of a query string, but a request may be refused for having one.
    let mark = request.uri().query().map_or("", |_| "?");
    let path = request.uri().path();
    let format = (path == routes::METRICS).then(|| Format::wanted(request.headers()));
    let page = format!("{path}{mark} {format:?}");
    let mut responses = cached.lock().await;
    responses.retain(|(_, response)| response.created.elapsed() < CACHE_LIFETIME);
    if let Some((_, response)) = responses.iter().find(|(of, _)| *of == page) {
        return (response.headers.clone(), response.body.clone()).into_response();
    }
    let created = Instant::now();
    let (parts, body) = next.run(request).await.into_parts();
    // The body is in memory already, so it needs no limit.
    let body = match to_bytes(body, usize::MAX).await {
        Ok(body) => body,
        Err(error) => return (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    };
    if parts.status == StatusCode::OK {
        let response = CachedResponse { created, headers: parts.headers.clone(), body: body.clone() };
        responses.push((page, response));
    }
    Response::from_parts(parts, Body::from(body))
}

/// Hides the flows from other machines, which may have access to the address in order to scrape the metrics.
async fn restrict_flows_to_loopback(
    ConnectInfo(from): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    if ![FLOWS, DENIED].contains(&request.uri().path()) || from.ip().to_canonical().is_loopback() {
        return next.run(request).await;
    }
    let refusal = Failure::bad("flows are shown only to clients at a loopback address");
    let hint = "use `ssh -L 6782:127.0.0.1:6782 HOST`, or run `weft debug watch` on the host";
    Refusal(refusal.hint(hint)).into_response()
}

/// Refuses requests that name another host: a web page must not read the status through a browser
/// by a name that resolves here (DNS rebinding).
async fn reject_foreign_host(addr: SocketAddr, request: Request, next: Next) -> Response {
    let host = request.headers().get(header::HOST).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    let by_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if by_address || name == "localhost" {
        return next.run(request).await;
    }
    let error = format!("ask for this by address (http://{addr}), not as {host:?}");
    Refusal(Failure::bad(error)).into_response()
}

/// Keeps all but the metrics and the health checks from other machines, and from containers.
pub(crate) fn private(pages: Router) -> Router {
    pages.layer(middleware::from_fn(restrict_status_to_loopback))
}

async fn restrict_status_to_loopback(
    ConnectInfo(from): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    let is_public = [routes::METRICS, routes::HEALTH, routes::READY].contains(&request.uri().path());
    if is_public || from.ip().to_canonical().is_loopback() {
        return next.run(request).await;
    }
    let refusal = Failure::bad("with --status-private, this is shown only to clients at a loopback address");
    Refusal(refusal.hint("use `kubectl port-forward` or `ssh -L`")).into_response()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::atomic::AtomicU32;

    use axum::routing::get;
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::net::{TcpSocket, TcpStream};

    use super::*;

    /// Starts a status address whose page counts how often it was built.
    async fn page() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let created = Arc::new(AtomicU32::new(0));
        let count = move || async move { format!("made {}", created.fetch_add(1, Ordering::Relaxed)) };
        tokio::spawn(serve(listener, Router::new().route("/status", get(count)), addr));
        addr
    }

    async fn ask(addr: SocketAddr, host: &str) -> String {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        let request = format!("GET /status HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    #[tokio::test]
    async fn idle_connections_do_not_lock_out_a_new_client() {
        let addr = page().await;
        let mut idle = Vec::new();
        for _ in 0..3 * MAX_CONNECTIONS {
            idle.push(TcpStream::connect(addr).await.unwrap());
        }
        assert!(ask(addr, "127.0.0.1").await.ends_with("made 0"));
        // The first of them was closed.
        assert_eq!(idle[0].read(&mut [0]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn connections_of_the_busiest_addresses_are_closed_first() {
        let addr = page().await;
        let mut quiet = TcpStream::connect(addr).await.unwrap();
        let mut idle = Vec::new();
        for number in 0..3 * MAX_CONNECTIONS {
            let from = Ipv4Addr::new(127, 0, 0, 2 + u8::try_from(number % 60).unwrap());
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind((from, 0).into()).unwrap();
            idle.push(socket.connect(addr).await.unwrap());
        }
        let request = "GET /status HTTP/1.0\r\nHost: localhost\r\n\r\n";
        quiet.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        quiet.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with("made 0"), "{response}");
    }

    #[tokio::test]
    async fn a_pending_request_survives_a_flood_of_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (crowd, gathered) = tokio::sync::watch::channel(false);
        let slow = move || {
            let mut gathered = gathered.clone();
            async move { gathered.wait_for(|there| *there).await.map(|_| "late").unwrap() }
        };
        tokio::spawn(serve(listener, Router::new().route("/status", get(slow)), addr));
        let response = tokio::spawn(async move { ask(addr, "127.0.0.1").await });
        tokio::task::yield_now().await;
        let mut idle = Vec::new();
        for _ in 0..3 * MAX_CONNECTIONS {
            idle.push(TcpStream::connect(addr).await.unwrap());
        }
        assert_eq!(idle[0].read(&mut [0]).await.unwrap(), 0);
        crowd.send_replace(true);
        assert!(response.await.unwrap().ends_with("late"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_is_cached_for_a_second() {
        let addr = page().await;
        for _ in 0..5 {
            assert!(ask(addr, "localhost:6782").await.ends_with("made 0"));
        }
        tokio::time::advance(CACHE_LIFETIME).await;
        assert!(ask(addr, "127.0.0.1").await.ends_with("made 1"));
    }

    #[tokio::test]
    async fn the_page_loads_no_external_resources() {
        let response = html_page().await;
        let policy = response.headers()[header::CONTENT_SECURITY_POLICY].to_str();
        assert!(policy.unwrap().starts_with("default-src 'none'"));
        for outside in ["http:", "https:", "src=", "@import", "url("] {
            assert!(!PAGE.contains(outside), "{outside}");
        }
    }

    #[test]
    fn the_overview_omits_links_if_there_are_many_peers() {
        let name = |n: usize| format!("02:00:00:00:{:02x}:{:02x}", n / 256, n % 256);
        let report = |peers: usize| -> Report {
            let peers = (0..peers).map(|n| {
                let link = json!({ "peer": name(0), "nickname": "", "address": "", "outbound": true, "established": true });
                json!({ "name": name(n), "nickname": "", "uid": "", "version": null, "links": [link], "reachable": "direct" })
            });
            let route = json!({ "destination": name(1), "via": name(1) });
            serde_json::from_value(json!({
                "version": "", "ipam": null, "dns": null, "warnings": [],
                "network": { "key": "default", "number": 0, "bridge": "weft", "mtu": 1376, "fast": false },
                "router": {
                    "protocol": "", "name": name(0), "nickname": "", "encryption": "open", "discovery": true,
                    "cluster": "", "port": 1, "targets": [], "connections": [], "trusted_subnets": [],
                    "peers": peers.collect::<Vec<_>>(), "unicast_routes": [route], "flood_routes": [],
                    "macs": [], "drops": {},
                },
            }))
            .unwrap()
        };
        for (peers, links) in [(MAX_PEERS_WITH_LINKS, 1), (MAX_PEERS_WITH_LINKS + 1, 0)] {
            let router = brief(report(peers)).router;
            assert_eq!(router.peers.len(), peers);
            assert_eq!(router.peers[1].links.len(), links);
            assert!(router.unicast_routes.is_empty());
        }
    }

    #[test]
    fn label_keys_are_found_in_the_pod_selectors_of_a_policy_and_its_rules() {
        let spec = json!({
            "podSelector": { "matchLabels": { "role": "db" } },
            "ingress": [{ "from": [{ "podSelector": { "matchExpressions": [{ "key": "tier", "operator": "Exists" }] } }] }],
            "egress": [{ "to": [{ "namespaceSelector": { "matchLabels": { "team": "a" } } }] }],
        });
        assert_eq!(pod_selector_keys(&spec), ["role", "tier"]);
    }

    #[test]
    fn the_page_and_the_overview_have_the_same_peer_limit() {
        assert!(PAGE.contains(&format!("MANY = {MAX_PEERS_WITH_LINKS};")));
    }

    #[test]
    fn the_page_describes_every_drop_reason_that_is_not_harmless() {
        let harmless = PAGE.lines().find(|line| line.starts_with("const HARMLESS")).unwrap();
        for reason in weft_router::frames::drop_reason::DropReason::ALL {
            let is_described = PAGE.contains(&format!("\n  {}: ", reason.label()));
            assert_ne!(is_described, harmless.contains(&format!("'{}'", reason.label())), "{reason:?}");
        }
    }

    #[tokio::test]
    async fn a_request_with_a_foreign_host_header_is_refused() {
        let addr = page().await;
        assert!(ask(addr, "evil.example").await.starts_with("HTTP/1.1 400"));
    }
}
