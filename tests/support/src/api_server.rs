//! A small API server for tests: what is in a folder, told as Kubernetes tells it, with TLS and a token.
//!
//! ```text
//!   FOLDER/nodes/n1.json                an object; whoever writes, changes or deletes the file changes the cluster
//!   FOLDER/pods/shop.web-0.json         NAMESPACE.NAME of an object in a namespace
//!   FOLDER/token, ca.crt, key.pem       who may ask; the server's certificate and key
//!   FOLDER/fault                        what goes wrong: `403`, `silent`, or `forget`: old versions are, once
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

/// Folders, and where the API has them.
const KINDS: [(&str, &str); 4] = [
    ("nodes", "/api/v1/nodes"),
    ("pods", "/api/v1/pods"),
    ("namespaces", "/api/v1/namespaces"),
    ("networkpolicies", "/apis/networking.k8s.io/v1/networkpolicies"),
];
/// How often it is looked what is new.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What happened, and what there is.
#[derive(Default)]
struct Cluster {
    version: u64,
    /// Versions up to this one are forgotten.
    forgotten: u64,
    objects: BTreeMap<(usize, String), Value>,
    events: Vec<(u64, usize, &'static str, Value)>,
}

/// Serves a folder at an address, until the process ends.
pub fn serve(folder: &Path, at: SocketAddr) {
    let listener = TcpListener::bind(at).unwrap();
    let cluster = Arc::new(Mutex::new(Cluster { version: 1, ..Cluster::default() }));
    let (looking, looked_at) = (cluster.clone(), folder.to_owned());
    cluster.lock().unwrap().look(folder);
    thread::spawn(move || {
        loop {
            sleep(POLL_INTERVAL);
            looking.lock().unwrap().look(&looked_at);
        }
    });
    let certificate = CertificateDer::from_pem_file(folder.join("ca.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(folder.join("key.pem")).unwrap();
    #[expect(deprecated, reason = "as in the router")]
    let provider = Arc::new(default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![certificate], key).unwrap());
    let folder = folder.to_owned();
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let tls = ServerConnection::new(config.clone()).unwrap();
            let (cluster, folder) = (cluster.clone(), folder.clone());
            thread::spawn(move || Caller { cluster, folder }.answer(StreamOwned::new(tls, stream)));
        }
    });
}

impl Cluster {
    fn look(&mut self, folder: &Path) {
        let mut found = BTreeMap::new();
        for (kind, (name, _)) in KINDS.iter().enumerate() {
            for entry in fs::read_dir(folder.join(name)).into_iter().flatten().flatten() {
                let object = fs::read(entry.path()).ok();
                if let Some(object) = object.and_then(|text| serde_json::from_slice(&text).ok()) {
                    found.insert((kind, entry.file_name().into_string().unwrap()), object);
                }
            }
        }
        let same = |a: &Value, b: &Value| {
            let bare = |object: &Value| {
                let mut object = object.clone();
                object["metadata"]["resourceVersion"].take();
                object
            };
            bare(a) == bare(b)
        };
        let gone: Vec<_> = self.objects.keys().filter(|key| !found.contains_key(*key)).cloned().collect();
        for key in gone {
            let object = self.objects.remove(&key).unwrap();
            self.note(key.0, "DELETED", object);
        }
        for (key, object) in found {
            let before = self.objects.get(&key);
            if before.is_some_and(|before| same(before, &object)) {
                continue;
            }
            let what = if before.is_some() { "MODIFIED" } else { "ADDED" };
            let object = self.note(key.0, what, object);
            self.objects.insert(key, object);
        }
        if fs::read(folder.join("fault")).is_ok_and(|fault| fault == b"forget") {
            self.version += 1;
            self.forgotten = self.version;
            self.events.clear();
            fs::remove_file(folder.join("fault")).unwrap();
        }
    }

    fn note(&mut self, kind: usize, what: &'static str, mut object: Value) -> Value {
        self.version += 1;
        object["metadata"]["resourceVersion"] = json!(self.version.to_string());
        self.events.push((self.version, kind, what, object.clone()));
        object
    }
}

/// Somebody who asks.
struct Caller {
    cluster: Arc<Mutex<Cluster>>,
    folder: PathBuf,
}

type Stream = BufReader<StreamOwned<ServerConnection, TcpStream>>;

impl Caller {
    fn answer(&self, stream: StreamOwned<ServerConnection, TcpStream>) {
        let mut stream = BufReader::new(stream);
        while let Some((path, token)) = request(&mut stream) {
            let (path, query) = path.split_once('?').unwrap_or((&path, ""));
            let query: BTreeMap<_, _> = query.split('&').filter_map(|part| part.split_once('=')).collect();
            let expected = fs::read_to_string(self.folder.join("token")).unwrap_or_default();
            let fault = fs::read_to_string(self.folder.join("fault")).unwrap_or_default();
            let done = if token != expected.trim() {
                refuse(&mut stream, 401, "Unauthorized")
            } else if fault == "403" {
                refuse(&mut stream, 403, "you may not")
            } else if let Some(kind) = KINDS.iter().position(|(_, of)| *of == path) {
                match query.contains_key("watch") {
                    true => self.watch(&mut stream, kind, &query),
                    false => self.list(&mut stream, kind, &query),
                }
            } else {
                self.get(&mut stream, path)
            };
            if done.is_err() {
                return;
            }
        }
    }

    fn get(&self, stream: &mut Stream, path: &str) -> std::io::Result<()> {
        let parts: Vec<_> = path.split('/').collect();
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
            let objects = cluster.objects.iter().filter(|((of, _), _)| *of == kind);
            let objects = objects.map(|(_, object)| object).filter(|object| is_meant(object, query));
            let items: Vec<_> = objects.collect();
            json!({ "metadata": { "resourceVersion": cluster.version.to_string() }, "items": items })
        };
        reply(stream, 200, &list)
    }

    fn watch(&self, stream: &mut Stream, kind: usize, query: &BTreeMap<&str, &str>) -> std::io::Result<()> {
        let mut version: u64 = query["resourceVersion"].parse().unwrap();
        let timeout = Duration::from_secs(query["timeoutSeconds"].parse().unwrap());
        let begin = Instant::now();
        write!(stream.get_mut(), "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")?;
        loop {
            let fault = fs::read_to_string(self.folder.join("fault")).unwrap_or_default();
            if fault == "silent" {
                sleep(POLL_INTERVAL);
                continue;
            }
            if begin.elapsed() > timeout {
                break;
            }
            if fault == "403" {
                return Err(std::io::ErrorKind::ConnectionAborted.into());
            }
            let (events, is_forgotten) = {
                let cluster = self.cluster.lock().unwrap();
                let new = cluster.events.iter().filter(|(at, of, ..)| *at > version && *of == kind);
                let new = new.filter(|(.., object)| is_meant(object, query));
                let events: Vec<_> =
                    new.map(|(_, _, what, object)| json!({ "type": what, "object": object })).collect();
                let is_forgotten = version < cluster.forgotten;
                version = version.max(cluster.version);
                (events, is_forgotten)
            };
            let gone = json!({ "type": "ERROR", "object": { "code": 410, "message": "too old resource version" } });
            for event in if is_forgotten { vec![gone] } else { events } {
                chunk(stream, &format!("{event}\n"))?;
            }
            if is_forgotten {
                break;
            }
            sleep(POLL_INTERVAL);
        }
        chunk(stream, "")
    }
}

/// Whether an object is on the node that is asked for.
fn is_meant(object: &Value, query: &BTreeMap<&str, &str>) -> bool {
    let node = query.get("fieldSelector").map(|field| field.replace("spec.nodeName%3D", ""));
    node.is_none_or(|node| object["spec"]["nodeName"] == json!(node))
}

/// The path that is asked for, and the token.
fn request(stream: &mut Stream) -> Option<(String, String)> {
    let (mut lines, mut line) = (Vec::new(), String::new());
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
    let (stream, body) = (stream.get_mut(), body.to_string());
    write!(stream, "HTTP/1.1 {status} -\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
    stream.flush()
}

fn chunk(stream: &mut Stream, text: &str) -> std::io::Result<()> {
    let stream = stream.get_mut();
    write!(stream, "{:x}\r\n{text}\r\n", text.len())?;
    stream.flush()
}
