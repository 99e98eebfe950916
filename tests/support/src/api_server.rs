//! A small Kubernetes API server for tests, which serves the objects in a folder, with TLS and a token.
//!
//! ```text
//!   FOLDER/nodes/n1.json                an object; writing, changing or deleting the file changes the cluster
//!   FOLDER/pods/shop.web-0.json         NAMESPACE.NAME of an object in a namespace
//!   FOLDER/v1beta1/, v1alpha2/          the cluster-wide policies of an API version, which is served if its folder exists
//!   FOLDER/token, ca.crt, key.pem       the token that clients need; the server's certificate and key
//!   FOLDER/fault                        a fault to simulate: `403`, `silent`, or `forget` (drops old versions once)
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
#[expect(deprecated, reason = "as in the router")]
use tokio_rustls::rustls::crypto::ring::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

/// The kinds of objects: the name of each one's folder, and its path in the API.
const KINDS: [(&str, &str); 6] = [
    ("nodes", "/api/v1/nodes"),
    ("pods", "/api/v1/pods"),
    ("namespaces", "/api/v1/namespaces"),
    ("networkpolicies", "/apis/networking.k8s.io/v1/networkpolicies"),
    ("v1beta1", "/apis/policy.networking.k8s.io/v1beta1/clusternetworkpolicies"),
    ("v1alpha2", "/apis/policy.networking.k8s.io/v1alpha2/clusternetworkpolicies"),
];
/// The interval at which the folder is scanned and watches check for new events.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The current objects and the history of their changes. Kinds are indices into [`KINDS`].
#[derive(Default)]
struct Cluster {
    version: u64,
    /// The version at which the history was last dropped. A watch from an earlier version gets error 410.
    forgotten: u64,
    objects: BTreeMap<(usize, String), Value>,
    events: Vec<Event>,
}

/// One change of an object, as a watch reports it.
struct Event {
    version: u64,
    kind: usize,
    /// `ADDED`, `MODIFIED` or `DELETED`.
    event_type: &'static str,
    object: Value,
}

/// Serves a folder at an address, until the process ends.
pub fn serve(folder: &Path, at: SocketAddr) {
    let listener = TcpListener::bind(at).unwrap();
    let cluster = Arc::new(Mutex::new(Cluster { version: 1, ..Cluster::default() }));
    let scanned_cluster = cluster.clone();
    let scanned_folder = folder.to_owned();
    cluster.lock().unwrap().scan(folder);
    thread::spawn(move || {
        loop {
            sleep(POLL_INTERVAL);
            scanned_cluster.lock().unwrap().scan(&scanned_folder);
        }
    });

    let certificate = CertificateDer::from_pem_file(folder.join("ca.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(folder.join("key.pem")).unwrap();
    #[expect(deprecated, reason = "as in the router")]
    let provider = Arc::new(default_provider());
    let config = Arc::new(
        ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)
            .unwrap(),
    );

    let folder = folder.to_owned();
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let tls = ServerConnection::new(config.clone()).unwrap();
            let cluster = cluster.clone();
            let folder = folder.clone();
            thread::spawn(move || Connection { cluster, folder }.serve(StreamOwned::new(tls, stream)));
        }
    });
}

impl Cluster {
    /// Reads the folder, and records an event for each object that was added, changed or deleted.
    fn scan(&mut self, folder: &Path) {
        let mut found = BTreeMap::new();
        for (kind, (name, _)) in KINDS.iter().enumerate() {
            for entry in fs::read_dir(folder.join(name)).into_iter().flatten().flatten() {
                let object = fs::read(entry.path()).ok();
                if let Some(object) = object.and_then(|text| serde_json::from_slice(&text).ok()) {
                    found.insert((kind, entry.file_name().into_string().unwrap()), object);
                }
            }
        }

        let deleted: Vec<_> = self.objects.keys().filter(|key| !found.contains_key(*key)).cloned().collect();
        for key in deleted {
            let object = self.objects.remove(&key).unwrap();
            self.record(key.0, "DELETED", object);
        }

        for (key, object) in found {
            let before = self.objects.get(&key);
            if before.is_some_and(|before| without_version(before) == without_version(&object)) {
                continue;
            }
            let event_type = if before.is_some() { "MODIFIED" } else { "ADDED" };
            let object = self.record(key.0, event_type, object);
            self.objects.insert(key, object);
        }

        if fs::read(folder.join("fault")).is_ok_and(|fault| fault == b"forget") {
            self.version += 1;
            self.forgotten = self.version;
            self.events.clear();
            fs::remove_file(folder.join("fault")).unwrap();
        }
    }

    /// Records an event, and returns the object with its new resource version.
    fn record(&mut self, kind: usize, event_type: &'static str, mut object: Value) -> Value {
        self.version += 1;
        object["metadata"]["resourceVersion"] = json!(self.version.to_string());
        self.events.push(Event { version: self.version, kind, event_type, object: object.clone() });
        object
    }
}

fn without_version(object: &Value) -> Value {
    let mut object = object.clone();
    object["metadata"]["resourceVersion"].take();
    object
}

/// The server's side of one client connection.
struct Connection {
    cluster: Arc<Mutex<Cluster>>,
    folder: PathBuf,
}

type Stream = BufReader<StreamOwned<ServerConnection, TcpStream>>;

impl Connection {
    fn serve(&self, stream: StreamOwned<ServerConnection, TcpStream>) {
        let mut stream = BufReader::new(stream);
        while let Some((path, token)) = read_request(&mut stream) {
            let (path, query) = path.split_once('?').unwrap_or((&path, ""));
            let query: BTreeMap<_, _> = query.split('&').filter_map(|part| part.split_once('=')).collect();
            let expected = fs::read_to_string(self.folder.join("token")).unwrap_or_default();
            let fault = fs::read_to_string(self.folder.join("fault")).unwrap_or_default();
            let result = if token != expected.trim() {
                refuse(&mut stream, 401, "Unauthorized")
            } else if fault == "403" {
                refuse(&mut stream, 403, "you may not")
            } else if let Some(kind) = KINDS.iter().position(|(_, api_path)| *api_path == path) {
                if query.contains_key("watch") {
                    self.watch(&mut stream, kind, &query)
                } else {
                    self.list(&mut stream, kind, &query)
                }
            } else {
                self.get(&mut stream, path)
            };
            if result.is_err() {
                return;
            }
        }
    }

    fn get(&self, stream: &mut Stream, path: &str) -> std::io::Result<()> {
        let parts: Vec<_> = path.split('/').collect();
        if let ["", "apis", "policy.networking.k8s.io", version] = parts[..]
            && self.folder.join(version).exists()
        {
            return reply(stream, 200, &json!({ "kind": "APIResourceList" }));
        }
        let ["", "api", "v1", "namespaces", namespace, "pods", name] = parts[..] else {
            return refuse(stream, 404, "no such path");
        };
        let key = (1, format!("{namespace}.{name}.json"));
        let found = self.cluster.lock().unwrap().objects.get(&key).cloned();
        match found {
            Some(pod) => reply(stream, 200, &pod),
            None => refuse(stream, 404, "no such pod"),
        }
    }

    fn list(&self, stream: &mut Stream, kind: usize, query: &BTreeMap<&str, &str>) -> std::io::Result<()> {
        let list = {
            let cluster = self.cluster.lock().unwrap();
            let items: Vec<_> = cluster
                .objects
                .iter()
                .filter(|((object_kind, _), object)| *object_kind == kind && matches_node_selector(object, query))
                .map(|(_, object)| object)
                .collect();
            json!({ "metadata": { "resourceVersion": cluster.version.to_string() }, "items": items })
        };
        reply(stream, 200, &list)
    }

    fn watch(&self, stream: &mut Stream, kind: usize, query: &BTreeMap<&str, &str>) -> std::io::Result<()> {
        let mut version: u64 = query["resourceVersion"].parse().unwrap();
        let timeout = Duration::from_secs(query["timeoutSeconds"].parse().unwrap());
        let started = Instant::now();
        write!(stream.get_mut(), "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")?;
        loop {
            let fault = fs::read_to_string(self.folder.join("fault")).unwrap_or_default();
            if fault == "silent" {
                sleep(POLL_INTERVAL);
                continue;
            }
            if started.elapsed() > timeout {
                break;
            }
            if fault == "403" {
                return Err(std::io::ErrorKind::ConnectionAborted.into());
            }

            let (events, is_forgotten) = {
                let cluster = self.cluster.lock().unwrap();
                let events: Vec<_> = cluster
                    .events
                    .iter()
                    .filter(|event| event.version > version && event.kind == kind)
                    .filter(|event| matches_node_selector(&event.object, query))
                    .map(|event| json!({ "type": event.event_type, "object": event.object }))
                    .collect();
                let is_forgotten = version < cluster.forgotten;
                version = version.max(cluster.version);
                (events, is_forgotten)
            };
            if is_forgotten {
                let gone = json!({ "type": "ERROR", "object": { "code": 410, "message": "too old resource version" } });
                chunk(stream, &format!("{gone}\n"))?;
                break;
            }
            for event in events {
                chunk(stream, &format!("{event}\n"))?;
            }
            sleep(POLL_INTERVAL);
        }
        chunk(stream, "")
    }
}

/// Returns whether an object is on the node that the query selects. Without a selector, every object matches.
fn matches_node_selector(object: &Value, query: &BTreeMap<&str, &str>) -> bool {
    let node = query.get("fieldSelector").map(|field| field.replace("spec.nodeName%3D", ""));
    node.is_none_or(|node| object["spec"]["nodeName"] == json!(node))
}

/// Reads the head of an HTTP request, and returns its path and bearer token.
fn read_request(stream: &mut Stream) -> Option<(String, String)> {
    let mut lines = Vec::new();
    let mut line = String::new();
    while stream.read_line(&mut line).ok()? > 0 && !line.trim().is_empty() {
        lines.push(std::mem::take(&mut line).trim().to_owned());
    }
    let path = lines.first()?.split(' ').nth(1)?.to_owned();
    let token = lines.iter().find_map(|line| line.strip_prefix("authorization: Bearer "));
    Some((path, token.unwrap_or_default().to_owned()))
}

fn refuse(stream: &mut Stream, status: u16, message: &str) -> std::io::Result<()> {
    reply(stream, status, &json!({ "kind": "Status", "code": status, "message": message }))
}

fn reply(stream: &mut Stream, status: u16, body: &Value) -> std::io::Result<()> {
    let stream = stream.get_mut();
    let body = body.to_string();
    write!(stream, "HTTP/1.1 {status} -\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
    stream.flush()
}

fn chunk(stream: &mut Stream, text: &str) -> std::io::Result<()> {
    let stream = stream.get_mut();
    write!(stream, "{:x}\r\n{text}\r\n", text.len())?;
    stream.flush()
}
