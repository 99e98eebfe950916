//! Test fixtures: a fake router that only records what it is asked, a fake Docker daemon, and namespaces to attach.
//!
//! The fake router keeps the records of containers in the simplest way. It only stores an engine's report: the effects
//! of a report are tested with real peers, in `tests/sim`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{get, post, put};
use serde_json::json;
use tempfile::TempDir;
use tokio::net::UnixListener;
use weft_api::endpoint::{Sync, Synced};
use weft_api::policy::{FormerLabels, SetLabels};
use weft_api::types::{
    AddName, AddPool, Address, Addresses, Bind, Claim, Expose, Hide, Holders, JoinNetwork, Network, NetworkUsers, Pool,
    RemoveNames, RemovedNames, UsedNetwork, UsedNetworks,
};
use weft_api::{Cidr, Client, ContainerId, routes};
use weft_wire::NetworkKey;

mod docker;
mod endpoints;
mod namespaces;
mod restart;

pub use docker::{ENDPOINT, FakeDocker};
pub use namespaces::{Netns, Sleeper, container, on_a_host, on_interface};
pub use restart::Suspended;

/// The state of the fake router, which tests inspect and change.
pub struct RouterState {
    pub held: BTreeMap<ContainerId, Vec<Cidr>>,
    pub names: Vec<AddName>,
    pub exposed: Vec<Cidr>,
    pub bindings: Vec<Bind>,
    pub labels: BTreeMap<ContainerId, BTreeMap<String, String>>,
    pub network: Network,
    /// The containers on networks other than the default one, and whether each uses multicast.
    pub users: BTreeMap<(ContainerId, NetworkKey), bool>,
    /// The subnets for which a pool was requested.
    pub pools: Vec<Cidr>,
    /// True if the router refuses to register names.
    pub refuse_names: bool,
    /// True if the router refuses claims of particular addresses.
    pub refuse_claims: bool,
    /// True if the router refuses to bind MAC addresses.
    pub refuse_bindings: bool,
    /// True if the router refuses to expose the host.
    pub refuse_exposing: bool,
    /// True if the router has a lease; without one, an allocation never returns.
    pub leased: bool,
    /// The last report of an engine, and the answer to the next.
    pub report: Sync,
    pub synced: Synced,
    suspended: restart::Suspended,
    next: u8,
}

/// A fake router that listens on a temporary socket.
pub struct FakeRouter {
    state: Shared,
    pub client: Client,
    _dir: TempDir,
}

type Shared = Arc<Mutex<RouterState>>;

impl FakeRouter {
    pub fn start() -> Self {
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
        let router = axum::Router::new()
            .route(routes::NETWORK, get(network))
            .route(routes::NETWORK_USER, put(join))
            .route(routes::NETWORKS, get(network_users))
            .route(routes::NETWORKS_OF, get(networks_of))
            .route(routes::POOL, put(add_pool))
            .route(routes::STATUS, get(status))
            .route(routes::ENDPOINTS, get(endpoints::list).put(sync))
            .route(routes::ENDPOINT, put(endpoints::attach).delete(endpoints::detach))
            .route(routes::IP, get(held).put(claim))
            .route(routes::HOLDERS, get(holders))
            .route(routes::NAME, put(add_name).delete(remove_names))
            .route(routes::LABELS, put(set_labels))
            .route(routes::EXPOSE, post(expose).delete(hide))
            .route(routes::PROJECT_NETWORKS, put(ignore))
            .route(routes::COMPOSE_SERVICES, put(ignore))
            .route(routes::DISCOVERY, put(ignore))
            .route(routes::PROBLEMS, put(ignore))
            .merge(restart::routes())
            .with_state(Arc::clone(&state));
        let dir = TempDir::new().unwrap();
        let socket = dir.path().join("weft.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { state, client: Client::new(socket), _dir: dir }
    }

    pub fn state(&self) -> MutexGuard<'_, RouterState> {
        self.state.lock().unwrap()
    }

    /// Returns every address that a container or the host holds.
    pub fn held(&self) -> Vec<Cidr> {
        self.state().held.values().flatten().copied().collect()
    }

    /// Returns the addresses at which the host is exposed.
    pub fn exposed(&self) -> Vec<Cidr> {
        self.state().exposed.clone()
    }

    /// Returns the MAC bindings of all container interfaces.
    pub fn bindings(&self) -> Vec<Bind> {
        self.state().bindings.clone()
    }

    /// Returns every name with its address, sorted because several are registered concurrently.
    pub fn names(&self) -> Vec<(String, IpAddr)> {
        let names: BTreeSet<_> = self.state().names.iter().map(|record| (record.name.clone(), record.addr)).collect();
        names.into_iter().collect()
    }
}

/// Returns the default network of the fake router.
pub fn default_network() -> Network {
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

pub fn cidr(text: &str) -> Cidr {
    text.parse().unwrap()
}

fn refused(status: StatusCode, error: &str) -> Response {
    (status, Json(json!({ "error": error }))).into_response()
}

async fn network(State(state): State<Shared>) -> Json<Network> {
    Json(state.lock().unwrap().network.clone())
}

/// Accepts a report that no test reads.
async fn ignore(_: Json<serde_json::Value>) -> StatusCode {
    StatusCode::NO_CONTENT
}

async fn sync(State(state): State<Shared>, Json(report): Json<Sync>) -> Json<Synced> {
    let mut state = state.lock().unwrap();
    state.report = report;
    Json(std::mem::take(&mut state.synced))
}

/// Returns a status report with only the parts that this crate reads.
async fn status(State(state): State<Shared>) -> Response {
    let state = state.lock().unwrap();
    let router = json!({
        "protocol": "1", "name": "02:00:00:00:00:01", "nickname": "host1", "encryption": "open",
        "discovery": true, "cluster": "weft", "port": 6783, "targets": [], "connections": [],
        "peers": [], "trusted_subnets": [], "unicast_routes": [], "flood_routes": [], "macs": [],
        "drops": {},
    });
    let ipam = json!({
        "status": "ready", "range": "10.32.0.0/12", "default_subnet": "10.32.0.0/16",
        "owners": [], "active": 0, "holders": [], "pending": [], "conflicts": [],
        "fenced": !state.leased,
    });
    Json(json!({
        "version": env!("CARGO_PKG_VERSION"), "router": router, "ipam": ipam, "dns": null,
        "network": state.network, "warnings": [],
    }))
    .into_response()
}

async fn held(State(state): State<Shared>, Path(id): Path<ContainerId>) -> Json<Addresses> {
    let cidrs = state.lock().unwrap().held.get(&id).cloned().unwrap_or_default();
    Json(Addresses { cidrs })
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
    match state.lock().unwrap().claim(&id, cidr) {
        Ok(()) => Json(Address { cidr }).into_response(),
        Err(why) => refused(StatusCode::CONFLICT, why),
    }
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
    match state.lock().unwrap().add_name(name) {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(why) => refused(StatusCode::BAD_REQUEST, why),
    }
}

async fn remove_names(State(state): State<Shared>, Json(filter): Json<RemoveNames>) -> Json<RemovedNames> {
    Json(RemovedNames { removed: state.lock().unwrap().remove_names(&filter) })
}

async fn set_labels(
    State(state): State<Shared>,
    Path(id): Path<ContainerId>,
    Json(request): Json<SetLabels>,
) -> Json<FormerLabels> {
    state.lock().unwrap().labels.insert(id, request.engine.unwrap_or_default());
    Json(FormerLabels::default())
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
