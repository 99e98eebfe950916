//! A fake Docker daemon whose containers, networks and events a test sets.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{delete, get, post};
use bytes::Bytes;
use futures_util::stream;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio::sync::mpsc;

use crate::docker_client::Docker;

/// The endpoint id of every fake container that is on a network.
pub const ENDPOINT: &str = "cb91aa3708f1cb91aa3708f1cb91aa3708f1cb91aa3708f1cb91aa3708f1cb91";

/// The state of the fake Docker daemon, and the source of its event stream.
#[derive(Default)]
pub struct Contents {
    pub containers: BTreeMap<&'static str, Value>,
    pub networks: Vec<Value>,
    pub tasks: Vec<Value>,
    pub services: Vec<Value>,
    pub events: Option<mpsc::Receiver<Bytes>>,
    /// The ids of the containers that the client network to start.
    pub started: Vec<String>,
    /// True if starting a container fails with an error from weft.
    pub refuse_start: bool,
    /// The error message with which creating a network fails, if it is to fail.
    pub refuse_networks: Option<&'static str>,
}

pub struct FakeDocker {
    contents: Arc<Mutex<Contents>>,
    socket: PathBuf,
    _dir: TempDir,
}

impl FakeDocker {
    pub fn start() -> Self {
        let contents = Arc::new(Mutex::new(Contents::default()));
        let version = json!({ "ApiVersion": "1.41", "MinAPIVersion": "1.12" });
        let routes = Router::new()
            .route("/version", get(|| async move { Json(version) }))
            .route("/containers/json", get(list))
            .route("/containers/{id}/json", get(inspect))
            .route("/containers/{id}/start", post(start))
            .route("/networks", get(networks))
            .route("/networks/create", post(create_network))
            .route("/networks/{id}", delete(remove_network))
            .route("/tasks", get(tasks))
            .route("/services", get(services))
            .route("/events", get(events))
            .with_state(Arc::clone(&contents));
        let dir = TempDir::new().unwrap();
        let socket = dir.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move { axum::serve(listener, routes).await });
        Self { contents, socket, _dir: dir }
    }

    pub async fn open(&self) -> Docker {
        Docker::open_at(&self.socket).await.unwrap()
    }

    pub fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap()
    }

    /// Adds or replaces a container. It is on a Docker network unless `address` is empty.
    pub fn put(&self, id: &'static str, name: &str, running: bool, address: &str) {
        let end = json!({ "EndpointID": ENDPOINT, "IPAddress": address, "Aliases": ["www"] });
        let networks = if address.is_empty() { json!({}) } else { json!({ "n": end }) };
        let container = json!({
            "Id": id, "Names": [format!("/{name}")], "Name": format!("/{name}"),
            "State": if running { "running" } else { "exited" },
            "Config": { "Hostname": &id[..12] }, "NetworkSettings": { "Networks": networks },
        });
        self.contents().containers.insert(id, container);
    }

    /// Sets the result of a container's health check.
    pub fn set_health(&self, id: &str, health: &str) {
        let mut contents = self.contents();
        let container = contents.containers.get_mut(id).unwrap();
        let shown = health.replace("starting", "health: starting");
        container["Status"] = format!("Up 5 minutes ({shown})").into();
        container["Inspected"] = json!({ "Health": { "Status": health } });
    }

    pub fn remove(&self, id: &str) {
        self.contents().containers.remove(id);
    }
}

type Shared = State<Arc<Mutex<Contents>>>;

async fn list(State(contents): Shared, Query(query): Query<BTreeMap<String, String>>) -> Json<Vec<Value>> {
    let filters = query.get("filters").map_or("{}", String::as_str);
    let filters: Value = serde_json::from_str(filters).unwrap();
    let network = filters["network"][0].as_str();
    let status = filters["status"][0].as_str();
    let contents = contents.lock().unwrap();
    let found = contents.containers.values().filter(|container| {
        let mut ends = container["NetworkSettings"]["Networks"].as_object().into_iter().flat_map(|ends| ends.values());
        network.is_none_or(|network| ends.any(|end| end["NetworkID"] == network))
            && status.is_none_or(|status| container["State"] == status)
    });
    Json(found.cloned().collect())
}

async fn inspect(State(contents): Shared, Path(id): Path<String>) -> Response {
    let found = contents.lock().unwrap().containers.get(&*id).cloned();
    let Some(mut found) = found else {
        let error = json!({ "message": "No such container" });
        return (StatusCode::NOT_FOUND, Json(error)).into_response();
    };
    let mut state = json!({ "Running": found["State"] == "running", "Pid": 0 });
    for (name, value) in found["Inspected"].as_object().into_iter().flatten() {
        state[name] = value.clone();
    }
    found["State"] = state;
    Json(found).into_response()
}

async fn start(State(contents): Shared, Path(id): Path<String>) -> Response {
    let mut contents = contents.lock().unwrap();
    contents.started.push(id);
    if contents.refuse_start {
        let error = json!({ "message": "weft: there is no address" });
        return (StatusCode::INTERNAL_SERVER_ERROR, Json(error)).into_response();
    }
    StatusCode::NO_CONTENT.into_response()
}

async fn networks(State(contents): Shared) -> Json<Vec<Value>> {
    Json(contents.lock().unwrap().networks.clone())
}

async fn tasks(State(contents): Shared) -> Json<Vec<Value>> {
    Json(contents.lock().unwrap().tasks.clone())
}

async fn services(State(contents): Shared) -> Json<Vec<Value>> {
    Json(contents.lock().unwrap().services.clone())
}

async fn create_network(State(contents): Shared, Json(mut network): Json<Value>) -> Response {
    let mut contents = contents.lock().unwrap();
    if let Some(why) = contents.refuse_networks {
        let error = json!({ "message": why });
        return (StatusCode::INTERNAL_SERVER_ERROR, Json(error)).into_response();
    }
    let id = format!("made{}", contents.networks.len());
    network["Id"] = id.clone().into();
    contents.networks.push(network);
    (StatusCode::CREATED, Json(json!({ "Id": id, "Warning": "" }))).into_response()
}

async fn remove_network(State(contents): Shared, Path(id): Path<String>) -> StatusCode {
    let networks = &mut contents.lock().unwrap().networks;
    networks.retain(|network| network["Id"] != id);
    StatusCode::NO_CONTENT
}

async fn events(State(contents): Shared) -> Body {
    let events = contents.lock().unwrap().events.take().unwrap();
    Body::from_stream(stream::unfold(events, |mut events| async {
        let next = events.recv().await?;
        Some((Ok::<_, std::io::Error>(next), events))
    }))
}
