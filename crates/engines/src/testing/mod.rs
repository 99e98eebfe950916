//! Test fixtures: a fake router that only records what it is asked, a fake Docker daemon, and namespaces to attach.
//!
//! The fake router has the API of release 0.2.0, so these tests also cover the client's fallback for such a router. It
//! also accepts an engine's report, which it only stores: the effects of a report are tested with real peers, in
//! `tests/sim`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{any, get};
use serde_json::json;
use tempfile::TempDir;
use tokio::net::UnixListener;
use weft_api::endpoint::{Sync, Synced};
use weft_api::policy::SetLabels;
use weft_api::types::{
    AddName, AddPool, Address, Addresses, Allocate, Bind, Claim, Expose, Hide, Holders, JoinNetwork, Network,
    NetworkUsers, Pool, RemoveNames, RemovedNames, Unbind, UsedNetwork, UsedNetworks,
};
use weft_api::{Cidr, Client, ContainerId, routes};
use weft_wire::NetworkKey;

mod docker;
mod namespaces;
mod restart;

pub(crate) use docker::{ENDPOINT, FakeDocker};
pub(crate) use namespaces::{Netns, Sleeper, container, on_a_host, on_interface};

/// The state of the fake router, which tests inspect and change.
pub(crate) struct RouterState {
    pub(crate) held: BTreeMap<ContainerId, Vec<Cidr>>,
    pub(crate) names: Vec<AddName>,
    pub(crate) exposed: Vec<Cidr>,
    pub(crate) bindings: Vec<Bind>,
    pub(crate) labels: BTreeMap<ContainerId, BTreeMap<String, String>>,
    pub(crate) network: Network,
    /// The containers on networks other than the default one, and whether each uses multicast.
    pub(crate) users: BTreeMap<(ContainerId, NetworkKey), bool>,
    /// The subnets for which a pool was requested.
    pub(crate) pools: Vec<Cidr>,
    /// True if the router refuses to register names.
    pub(crate) refuse_names: bool,
    /// True if the router refuses claims of particular addresses.
    pub(crate) refuse_claims: bool,
    /// True if the router refuses to bind MAC addresses.
    pub(crate) refuse_bindings: bool,
    /// True if the router refuses to expose the host.
    pub(crate) refuse_exposing: bool,
    /// True if the router has a lease; without one, an allocation never returns.
    pub(crate) leased: bool,
    /// The last report of an engine, and the answer to the next.
    pub(crate) report: Sync,
    pub(crate) synced: Synced,
    suspended: restart::Suspended,
    next: u8,
}

/// A fake router that listens on a temporary socket.
pub(crate) struct FakeRouter {
    state: Shared,
    pub(crate) client: Client,
    _dir: TempDir,
}

type Shared = Arc<Mutex<RouterState>>;

impl FakeRouter {
    pub(crate) fn start() -> Self {
        let state = RouterState {
            held: BTreeMap::new(),
            names: Vec::new(),
            exposed: Vec::new(),
            bindings: Vec::new(),
            labels: BTreeMap::new(),
            network: default_network(),
            users: BTreeMap::new(),
            pools: Vec::new(),
            refuse_names: false,
            refuse_claims: false,
            refuse_bindings: false,
            refuse_exposing: false,
            leased: true,
            report: Sync::default(),
            synced: Synced::default(),
            suspended: restart::Suspended::default(),
            next: 1,
        };
        let state = Arc::new(Mutex::new(state));
        let ip = get(held).post(allocate).put(claim).delete(free_all);
        let name = axum::routing::put(add_name).delete(remove_names);
        let router = axum::Router::new()
            .route(routes::NETWORK, get(network))
            .route(routes::NETWORK_USER, axum::routing::put(join).delete(leave))
            .route(routes::NETWORKS, get(network_users))
            .route(routes::NETWORKS_OF, get(networks_of))
            .route(routes::POOL, axum::routing::put(add_pool))
            .route(routes::NETWORK_OF, get(network_of))
            .route(routes::STATUS, get(status))
            .route(routes::ENDPOINTS, axum::routing::put(sync))
            .route(routes::IP, ip)
            .route(routes::IP_ADDR, any(free))
            .route(routes::HOLDERS, get(holders))
            .route(routes::NAME, name)
            .route(routes::BINDING, axum::routing::put(bind).delete(unbind))
            .route(routes::LABELS, axum::routing::put(set_labels))
            .route(routes::EXPOSE, axum::routing::post(expose).delete(hide))
            .merge(restart::routes())
            .with_state(Arc::clone(&state));
        let dir = TempDir::new().unwrap();
        let socket = dir.path().join("weft.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { state, client: Client::new(socket), _dir: dir }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, RouterState> {
        self.state.lock().unwrap()
    }

    /// Returns every address that a container or the host holds.
    pub(crate) fn held(&self) -> Vec<Cidr> {
        self.state().held.values().flatten().copied().collect()
    }

    /// Returns the addresses at which the host is exposed.
    pub(crate) fn exposed(&self) -> Vec<Cidr> {
        self.state().exposed.clone()
    }

    /// Returns the MAC bindings of all container interfaces.
    pub(crate) fn bindings(&self) -> Vec<Bind> {
        self.state().bindings.clone()
    }

    /// Returns every name with its address, sorted because several are registered concurrently.
    pub(crate) fn names(&self) -> Vec<(String, IpAddr)> {
        let names: BTreeSet<_> = self.state().names.iter().map(|record| (record.name.clone(), record.addr)).collect();
        names.into_iter().collect()
    }
}

/// Returns the default network of the fake router.
pub(crate) fn default_network() -> Network {
    Network {
        key: NetworkKey::Default,
        number: 0,
        bridge: "weft".to_owned(),
        mtu: 1376,
        fast: false,
        dns: Some([169, 254, 67, 83].into()),
        domain: Some("weft.local.".to_owned()),
        default_subnet: Some(cidr("10.32.0.0/16")),
        default_subnet6: None,
        pool: Some(cidr("10.32.0.0/12")),
        gateways: Vec::new(),
    }
}

pub(crate) fn cidr(text: &str) -> Cidr {
    text.parse().unwrap()
}

fn refused(status: StatusCode, error: &str) -> Response {
    (status, Json(json!({ "error": error }))).into_response()
}

async fn network(State(state): State<Shared>) -> Json<Network> {
    Json(state.lock().unwrap().network.clone())
}

async fn network_of(State(state): State<Shared>, Path(key): Path<NetworkKey>) -> Json<Network> {
    Json(network_with_key(&state.lock().unwrap(), &key))
}

async fn sync(State(state): State<Shared>, Json(report): Json<Sync>) -> Json<Synced> {
    let mut state = state.lock().unwrap();
    state.report = report;
    Json(std::mem::take(&mut state.synced))
}

/// Returns a status report with only the parts that this crate reads.
async fn status(State(state): State<Shared>) -> Response {
    let state = state.lock().unwrap();
    let mut holders = Vec::new();
    for (container, cidrs) in &state.held {
        holders.extend(cidrs.iter().map(|cidr| json!({ "container": container, "cidr": cidr })));
    }
    let mut macs = Vec::new();
    for binding in &state.bindings {
        macs.push(json!({ "mac": binding.mac, "peer": "02:00:00:00:00:01", "nickname": "host1",
            "addresses": binding.addresses, "age_s": 0 }));
    }

    let router = json!({
        "protocol": "1", "name": "02:00:00:00:00:01", "nickname": "host1", "encryption": "open",
        "discovery": true, "cluster": "weft", "port": 6783, "targets": [], "connections": [],
        "peers": [], "trusted_subnets": [], "unicast_routes": [], "flood_routes": [], "macs": macs,
        "drops": {},
    });
    let ipam = json!({
        "status": "ready", "range": "10.32.0.0/12", "default_subnet": "10.32.0.0/16",
        "owners": [], "active": holders.len(), "holders": holders, "pending": [], "conflicts": [],
        "fenced": !state.leased,
    });

    let mut entries = Vec::new();
    for name in &state.names {
        entries.push(json!({ "name": format!("{}.", name.name), "container": name.container,
            "origin": "02:00:00:00:00:01", "address": name.addr }));
    }
    let dns = state
        .network
        .domain
        .as_ref()
        .map(|domain| json!({ "domain": domain, "addresses": [], "upstream": [], "ttl": 1, "entries": entries }));
    Json(json!({
        "version": "0.1.0", "router": router, "ipam": ipam, "dns": dns,
        "network": state.network, "warnings": [],
    }))
    .into_response()
}

async fn held(State(state): State<Shared>, Path(id): Path<ContainerId>) -> Json<Addresses> {
    let cidrs = state.lock().unwrap().held.get(&id).cloned().unwrap_or_default();
    Json(Addresses { cidrs })
}

async fn allocate(
    State(state): State<Shared>,
    Path(id): Path<ContainerId>,
    Json(wanted): Json<Allocate>,
) -> Json<Address> {
    let leased = state.lock().unwrap().leased;
    if !leased {
        std::future::pending::<()>().await;
    }
    let mut state = state.lock().unwrap();
    let default = state.network.default_subnet.unwrap();
    let subnet = wanted.subnet.unwrap_or(default);
    let next = state.next;
    let held = state.held.entry(id).or_default();
    let has = held.iter().find(|held| subnet.contains(held.addr()));
    if let Some(cidr) = has.copied() {
        return Json(Address { cidr });
    }
    let addr: IpAddr = match subnet.addr() {
        IpAddr::V4(base) => (base | std::net::Ipv4Addr::from([0, 0, 0, next])).into(),
        IpAddr::V6(base) => (base | std::net::Ipv6Addr::from_bits(next.into())).into(),
    };
    let cidr = Cidr::new(addr, subnet.prefix()).unwrap();
    held.push(cidr);
    state.next += 1;
    Json(Address { cidr })
}

/// Returns the network with this key. Every network but the default one has the bridge `weft-other`.
fn network_with_key(state: &RouterState, key: &NetworkKey) -> Network {
    let mut network = state.network.clone();
    if *key != NetworkKey::Default {
        "weft-other".clone_into(&mut network.bridge);
        network.key = key.clone();
    }
    network
}

async fn join(
    State(state): State<Shared>,
    Path((key, user)): Path<(String, ContainerId)>,
    Json(JoinNetwork { multicast }): Json<JoinNetwork>,
) -> Json<Network> {
    let mut state = state.lock().unwrap();
    let key: NetworkKey = key.parse().unwrap();
    state.users.insert((user, key.clone()), multicast);
    Json(network_with_key(&state, &key))
}

async fn leave(State(state): State<Shared>, Path((key, user)): Path<(String, ContainerId)>) -> StatusCode {
    let key: NetworkKey = key.parse().unwrap();
    state.lock().unwrap().users.remove(&(user, key));
    StatusCode::NO_CONTENT
}

async fn network_users(State(state): State<Shared>) -> Json<NetworkUsers> {
    let state = state.lock().unwrap();
    let users = state.users.keys().map(|(user, _)| user.clone()).collect();
    Json(NetworkUsers { users })
}

async fn networks_of(State(state): State<Shared>, Path(user): Path<ContainerId>) -> Json<UsedNetworks> {
    let state = state.lock().unwrap();
    let used = state.users.iter().filter(|((by, _), _)| *by == user);
    let networks =
        used.map(|((_, key), multicast)| UsedNetwork { network: network_with_key(&state, key), multicast: *multicast });
    Json(UsedNetworks { networks: networks.collect() })
}

async fn add_pool(State(state): State<Shared>, Json(AddPool { subnet }): Json<AddPool>) -> Json<Pool> {
    state.lock().unwrap().pools.push(subnet);
    Json(Pool { pool: subnet })
}

async fn claim(
    State(state): State<Shared>,
    Path(id): Path<ContainerId>,
    Json(Claim { cidr }): Json<Claim>,
) -> Response {
    let mut state = state.lock().unwrap();
    if state.refuse_claims {
        return refused(StatusCode::CONFLICT, "host2 owns it");
    }
    if state.held.iter().any(|(holder, cidrs)| *holder != id && has_address(cidrs, cidr.addr())) {
        return refused(StatusCode::CONFLICT, "another container has it");
    }
    let held = state.held.entry(id).or_default();
    if !held.contains(&cidr) {
        held.push(cidr);
    }
    Json(Address { cidr }).into_response()
}

async fn free(State(state): State<Shared>, Path((id, addr)): Path<(ContainerId, IpAddr)>) -> Response {
    let mut state = state.lock().unwrap();
    for binding in &mut state.bindings {
        binding.addresses.retain(|bound| binding.container != id || *bound != addr);
    }
    state.bindings.retain(|binding| !binding.addresses.is_empty());
    let held = state.held.entry(id).or_default();
    let before = held.len();
    held.retain(|cidr| cidr.addr() != addr);
    if held.len() == before {
        return refused(StatusCode::NOT_FOUND, "nobody holds it");
    }
    StatusCode::NO_CONTENT.into_response()
}

async fn free_all(State(state): State<Shared>, Path(id): Path<ContainerId>) -> Json<Addresses> {
    let mut state = state.lock().unwrap();
    state.bindings.retain(|binding| binding.container != id);
    let cidrs = state.held.remove(&id).unwrap_or_default();
    Json(Addresses { cidrs })
}

async fn holders(State(state): State<Shared>, Path(addr): Path<IpAddr>) -> Json<Holders> {
    let state = state.lock().unwrap();
    let held = state.held.iter().filter(|(_, cidrs)| has_address(cidrs, addr));
    let containers = held.map(|(id, _)| id.clone()).collect();
    Json(Holders { containers })
}

fn has_address(cidrs: &[Cidr], addr: IpAddr) -> bool {
    cidrs.iter().any(|cidr| cidr.addr() == addr)
}

async fn add_name(State(state): State<Shared>, Json(name): Json<AddName>) -> Response {
    let mut state = state.lock().unwrap();
    if state.refuse_names {
        return refused(StatusCode::BAD_REQUEST, "that is no name");
    }
    if !state.names.contains(&name) {
        state.names.push(name);
    }
    StatusCode::NO_CONTENT.into_response()
}

async fn remove_names(State(state): State<Shared>, Json(filter): Json<RemoveNames>) -> Json<RemovedNames> {
    let mut state = state.lock().unwrap();
    let stays = |name: &AddName| {
        filter.name.as_ref().is_some_and(|wanted| *wanted != name.name)
            || filter.container.as_ref().is_some_and(|wanted| *wanted != name.container)
            || filter.addr.is_some_and(|wanted| wanted != name.addr)
    };
    state.retain_suspended_names(stays);
    let before = state.names.len();
    state.names.retain(|name| filter.suspended || stays(name));
    let removed = u64::try_from(before - state.names.len()).unwrap();
    Json(RemovedNames { removed })
}

async fn bind(State(state): State<Shared>, Json(binding): Json<Bind>) -> Response {
    let mut state = state.lock().unwrap();
    if state.refuse_bindings {
        return refused(StatusCode::SERVICE_UNAVAILABLE, "that is too much");
    }
    state.bindings.retain(|other| other.mac != binding.mac);
    state.resume_names(&binding.container);
    state.bindings.push(binding);
    StatusCode::NO_CONTENT.into_response()
}

async fn set_labels(State(state): State<Shared>, Path(id): Path<ContainerId>, Json(request): Json<SetLabels>) {
    let request = request.engine.unwrap_or_default();
    state.lock().unwrap().labels.insert(id, request);
}

async fn unbind(State(state): State<Shared>, Json(gone): Json<Unbind>) -> StatusCode {
    let mut state = state.lock().unwrap();
    state.bindings.retain(|binding| binding.container != gone.container);
    StatusCode::NO_CONTENT
}

async fn expose(State(state): State<Shared>, Json(Expose { cidr, .. }): Json<Expose>) -> Response {
    let mut state = state.lock().unwrap();
    if state.refuse_exposing {
        return refused(StatusCode::SERVICE_UNAVAILABLE, "there is no nft");
    }
    if !state.exposed.contains(&cidr) {
        state.exposed.push(cidr);
    }
    StatusCode::NO_CONTENT.into_response()
}

async fn hide(State(state): State<Shared>, Json(Hide { cidr }): Json<Hide>) -> Response {
    let mut state = state.lock().unwrap();
    let before = state.exposed.len();
    state.exposed.retain(|exposed| *exposed != cidr);
    if state.exposed.len() == before {
        return refused(StatusCode::NOT_FOUND, "it is not exposed");
    }
    StatusCode::NO_CONTENT.into_response()
}
