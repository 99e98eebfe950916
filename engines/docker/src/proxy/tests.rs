//! Tests of the proxy between a client and a fake daemon that both write raw HTTP.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use weft_attach::testing::FakeRouter;

use super::*;

/// The requests that the fake daemon received, each as head and body.
type RequestLog = Arc<Mutex<Vec<(String, String)>>>;

/// A proxy in front of a fake daemon whose responses come from a function. After a 101 response, the daemon echoes what
/// it receives.
struct Fixture {
    requests: RequestLog,
    socket: PathBuf,
    /// The fake router; `None` once a test has stopped it.
    router: Option<FakeRouter>,
    _dir: TempDir,
}

impl Fixture {
    fn start(reply: impl Fn(&str, &str) -> String + Send + Sync + 'static) -> Self {
        let dir = TempDir::new().unwrap();
        let docker = dir.path().join("d.sock");
        let socket = dir.path().join("p.sock");
        let requests = RequestLog::default();
        let listener = UnixListener::bind(&docker).unwrap();
        let log = Arc::clone(&requests);
        let reply = Arc::new(reply);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve_fake_daemon(stream, Arc::clone(&log), Arc::clone(&reply)));
            }
        });
        let router = FakeRouter::start();
        let mut proxy = Proxy::new(Daemon(docker), router.client.clone(), CreateOptions::default());
        proxy.resolv_conf = dir.path().join("none");
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(Arc::new(proxy).serve(Listener::Unix(listener)));
        Self { requests, socket, router: Some(router), _dir: dir }
    }

    async fn call(&self, request: &str) -> String {
        let mut stream = UnixStream::connect(&self.socket).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    async fn create(&self, body: &Value) -> String {
        self.call(&post("/v1.41/containers/create?name=c1", &body.to_string())).await
    }

    fn requests(&self) -> Vec<(String, String)> {
        let mut requests = self.requests.lock().unwrap().clone();
        // Leave out the proxy's own query for the default runtime.
        requests.retain(|(head, _)| !head.starts_with("GET /info "));
        requests
    }
}

async fn serve_fake_daemon<R: Fn(&str, &str) -> String>(mut stream: UnixStream, log: RequestLog, reply: Arc<R>) {
    let mut text = String::new();
    let mut buffer = [0; 4096];
    let (head, body) = loop {
        let n = stream.read(&mut buffer).await.unwrap_or_default();
        if n == 0 {
            return;
        }
        text.push_str(std::str::from_utf8(&buffer[..n]).unwrap());
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let lower = head.to_ascii_lowercase();
            let length = lower.split("content-length: ").nth(1).and_then(|l| l.lines().next()?.parse().ok());
            let chunked = lower.contains("chunked") && !body.ends_with("0\r\n\r\n");
            if body.len() >= length.unwrap_or(0) && !chunked {
                break (head.to_owned(), body.to_owned());
            }
        }
    };
    log.lock().unwrap().push((head.clone(), body.clone()));
    let response = reply(&head, &body);
    stream.write_all(response.as_bytes()).await.unwrap();
    if response.starts_with("HTTP/1.1 101") {
        let (mut from, mut to) = stream.split();
        tokio::io::copy(&mut from, &mut to).await.unwrap();
        to.shutdown().await.unwrap();
    }
}

fn post(path: &str, body: &str) -> String {
    let length = body.len();
    format!("POST {path} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}")
}

fn ok(body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 200 OK\r\nApi-Version: 1.41\r\nContent-Length: {length}\r\n\r\n{body}")
}

fn json_response(status: &str, body: &Value) -> String {
    let body = body.to_string();
    format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

#[tokio::test]
async fn other_requests_are_forwarded_unchanged() {
    let fixture = Fixture::start(|_, _| ok("OK"));
    let response = fixture
        .call("GET /v1.41/containers/json?all=1 HTTP/1.1\r\nHost: docker\r\nX-Own: 1\r\nConnection: close\r\n\r\n")
        .await;
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(response.contains("Api-Version: 1.41") && response.ends_with("\r\n\r\nOK"), "{response}");
    let chunks = "POST /build?t=x HTTP/1.1\r\nHost: docker\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n";
    assert!(fixture.call(chunks).await.ends_with("OK"));
    let requests = fixture.requests();
    assert!(requests[0].0.starts_with("GET /v1.41/containers/json?all=1 HTTP/1.1\r\n"));
    assert!(requests[0].0.contains("X-Own: 1"), "{requests:?}");
    assert!(requests[1].1.contains("abc"), "{requests:?}");
}

#[tokio::test]
async fn an_upgraded_connection_is_relayed_in_both_directions_until_closed() {
    let fixture = Fixture::start(|_, _| {
        "HTTP/1.1 101 UPGRADED\r\nContent-Type: application/vnd.docker.raw-stream\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n".to_owned()
    });
    let mut stream = UnixStream::connect(&fixture.socket).await.unwrap();
    let attach = "POST /v1.41/containers/c1/attach?stream=1 HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 0\r\n\r\n";
    stream.write_all(attach.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let head = String::from_utf8(head).unwrap();
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    assert!(head.contains("raw-stream"), "{head}");
    let bytes: Vec<u8> = (0..100_000_u32).map(|n| n as u8).collect();
    let (mut from, mut to) = stream.split();
    let write = async {
        to.write_all(&bytes).await.unwrap();
        to.shutdown().await.unwrap();
    };
    let mut back = Vec::new();
    let (_, read) = tokio::join!(write, from.read_to_end(&mut back));
    read.unwrap();
    assert!(back == bytes, "{} bytes came back", back.len());
}

#[tokio::test]
async fn a_streamed_response_is_forwarded_before_it_ends() {
    let fixture =
        Fixture::start(|_, _| "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n".to_owned());
    let mut stream = UnixStream::connect(&fixture.socket).await.unwrap();
    stream.write_all(b"GET /events HTTP/1.1\r\nHost: docker\r\n\r\n").await.unwrap();
    let mut response = String::new();
    while !response.contains("first") {
        response.push(char::from(stream.read_u8().await.unwrap()));
    }
}

#[tokio::test]
async fn a_container_is_created_with_our_runtime_and_resolver() {
    let fixture = Fixture::start(|_, _| json_response("201 Created", &json!({ "Id": "x", "Warnings": [] })));
    let response = fixture.create(&json!({ "Image": "bb:1", "HostConfig": { "Dns": [] } })).await;
    assert!(response.starts_with("HTTP/1.1 201 Created"), "{response}");
    let (head, body) = fixture.requests().remove(0);
    assert!(head.starts_with("POST /v1.41/containers/create?name=c1 "), "{head}");
    let expected = json!({ "Image": "bb:1", "Env": ["WEFT_CIDR=", "WEFT_NETWORK="], "HostConfig": {
        "Runtime": "weft", "Dns": ["169.254.67.83"], "DnsSearch": ["weft.local"],
    } });
    assert_eq!(serde_json::from_str::<Value>(&body).unwrap(), expected);
}

#[tokio::test]
async fn host_network_and_malformed_create_requests_are_forwarded_unchanged() {
    let fixture = Fixture::start(|_, _| json_response("201 Created", &json!({ "Id": "x" })));
    let host = json!({ "HostConfig": { "NetworkMode": "host" } });
    for body in [host, json!([])] {
        let response = fixture.create(&body).await;
        assert!(response.starts_with("HTTP/1.1 201"), "{response}");
        assert_eq!(fixture.requests().pop().unwrap().1, body.to_string());
    }
}

#[tokio::test]
async fn a_container_on_one_of_the_plugins_networks_gets_the_resolver_if_there_is_one() {
    let mut fixture = Fixture::start(|head, _| {
        if head.starts_with("GET /networks/shop ") {
            json_response("200 OK", &json!({ "Driver": "weft2:latest" }))
        } else {
            json_response("201 Created", &json!({ "Id": "x" }))
        }
    });
    let request = json!({ "HostConfig": { "NetworkMode": "shop" } });
    let named = json!({ "HostConfig": {
        "NetworkMode": "shop", "Dns": ["169.254.67.83"], "DnsSearch": ["weft.local"],
    } });
    for expected in [named, request.clone()] {
        let response = fixture.create(&request).await;
        assert!(response.starts_with("HTTP/1.1 201"), "{response}");
        let body = fixture.requests().pop().unwrap().1;
        assert_eq!(serde_json::from_str::<Value>(&body).unwrap(), expected);
        fixture.router = None;
    }
}

#[tokio::test]
async fn creation_is_retried_without_the_runtime_if_dockerd_does_not_know_it() {
    let fixture = Fixture::start(|_, body| {
        if body.contains("\"weft\"") {
            json_response("400 Bad Request", &json!({ "message": "Unknown runtime specified weft" }))
        } else {
            json_response("201 Created", &json!({ "Id": "x", "Warnings": null }))
        }
    });
    let response = fixture.create(&json!({ "Image": "bb:1" })).await;
    assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    assert!(response.contains("weft setup docker"), "{response}");
    let second: Value = serde_json::from_str(&fixture.requests()[1].1).unwrap();
    assert_eq!(second["Labels"], json!({ "weft.attach": "start" }));
    assert_eq!(second["HostConfig"]["Runtime"], "");
    let response = fixture.create(&json!({ "HostConfig": { "Runtime": "weft" } })).await;
    assert!(response.contains("400") && response.contains("Unknown runtime"), "{response}");
}

#[tokio::test]
async fn another_default_runtime_is_kept_unless_the_caller_names_ours() {
    let fixture = Fixture::start(|head, _| {
        if head.starts_with("GET /info ") {
            return json_response("200 OK", &json!({ "DefaultRuntime": "runsc" }));
        }
        json_response("201 Created", &json!({ "Id": "x" }))
    });
    let created = || serde_json::from_str::<Value>(&fixture.requests().pop().unwrap().1).unwrap();
    let response = fixture.create(&json!({ "Image": "bb:1" })).await;
    assert!(response.contains("201") && response.contains("runsc"), "{response}");
    assert_eq!(created()["HostConfig"]["Runtime"], "");
    assert_eq!(created()["Labels"], json!({ "weft.attach": "start" }));
    fixture.create(&json!({ "HostConfig": { "Runtime": "weft" } })).await;
    assert_eq!(created()["HostConfig"]["Runtime"], "weft");
}

#[tokio::test]
async fn without_a_router_containers_for_the_network_are_refused_and_nothing_else() {
    let mut fixture = Fixture::start(|_, _| ok("OK"));
    drop(fixture.router.take());
    let response = fixture.create(&json!({ "Image": "bb:1" })).await;
    assert!(response.starts_with("HTTP/1.1 500"), "{response}");
    assert!(response.contains("weft launch") && response.contains("weft env --restore"), "{response}");
    assert!(fixture.call("GET /_ping HTTP/1.1\r\nHost: d\r\nConnection: close\r\n\r\n").await.ends_with("OK"));
}

#[tokio::test]
async fn without_docker_the_client_gets_a_bad_gateway_error() {
    let dir = TempDir::new().unwrap();
    let router = FakeRouter::start();
    let daemon = Daemon(dir.path().join("none"));
    let proxy = Proxy::new(daemon, router.client.clone(), CreateOptions::default());
    let socket = dir.path().join("p.sock");
    let listener = Listener::Unix(UnixListener::bind(&socket).unwrap());
    tokio::spawn(Arc::new(proxy).serve(listener));
    let mut stream = UnixStream::connect(&socket).await.unwrap();
    stream.write_all(b"GET /_ping HTTP/1.1\r\nHost: d\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 502"), "{response}");
    assert!(response.contains("dockerd is not running"), "{response}");
}

#[test]
fn create_and_start_requests_are_recognised_by_method_and_path() {
    assert_eq!(Call::of(&Method::POST, "/containers/create"), Call::Create);
    assert_eq!(Call::of(&Method::POST, "/v1.41/containers/create"), Call::Create);
    let start = Call::Start("c1".to_owned());
    assert_eq!(Call::of(&Method::POST, "/v1.41/containers/c1/start"), start);
    assert_eq!(Call::of(&Method::POST, "/containers/c1/restart"), start);
    for path in ["/containers/c1/exec", "/vx/containers/create", "/containers/create/x", ""] {
        assert_eq!(Call::of(&Method::POST, path), Call::Other, "{path}");
    }
    assert_eq!(Call::of(&Method::GET, "/containers/create"), Call::Other);
}

#[tokio::test]
async fn a_raw_stream_without_an_upgrade_is_relayed_in_both_directions() {
    let dir = TempDir::new().unwrap();
    let docker = dir.path().join("d.sock");
    let socket = dir.path().join("p.sock");
    let listener = UnixListener::bind(&docker).unwrap();
    let daemon = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut received = [0; 1024];
        let n = stream.read(&mut received).await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        let (mut from, mut to) = stream.split();
        tokio::io::copy(&mut from, &mut to).await.unwrap();
        to.shutdown().await.unwrap();
        String::from_utf8_lossy(&received[..n]).into_owned()
    });
    let router = FakeRouter::start();
    let proxy = Proxy::new(Daemon(docker), router.client.clone(), CreateOptions::default());
    let listener = Listener::Unix(UnixListener::bind(&socket).unwrap());
    tokio::spawn(Arc::new(proxy).serve(listener));
    let mut stream = UnixStream::connect(&socket).await.unwrap();
    let attach = "POST /v1.41/containers/c1/attach?stream=1&stdin=1 HTTP/1.1\r\nHost: d\r\n\r\n";
    stream.write_all(attach.as_bytes()).await.unwrap();
    let mut head = [0; 19];
    stream.read_exact(&mut head).await.unwrap();
    stream.write_all(b"hello").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut echo = String::new();
    stream.read_to_string(&mut echo).await.unwrap();
    assert_eq!(echo, "hello");
    let received = daemon.await.unwrap();
    assert!(received.starts_with("POST /v1.41/containers/c1/attach"), "{received}");
}

#[tokio::test]
async fn a_deleted_socket_is_recreated_and_open_streams_continue() {
    let fixture = Fixture::start(|_, _| "HTTP/1.1 101 UPGRADED\r\n\r\n".to_owned());
    let path = fixture.socket.with_file_name("weft-docker.sock");
    let proxy = Proxy::new(
        Daemon(fixture.socket.with_file_name("d.sock")),
        Client::new("/nonexistent"),
        CreateOptions::default(),
    );
    let open = {
        let path = path.clone();
        move || ProxySocket::listen(&path, Path::new("/nonexistent"))
    };
    let served = tokio::spawn(Arc::new(proxy).serve_at(open().unwrap(), open));
    let attach = post("/containers/c1/attach", "");
    let mut stream = UnixStream::connect(&path).await.unwrap();
    stream.write_all(attach.as_bytes()).await.unwrap();
    let mut head = [0; 25];
    stream.read_exact(&mut head).await.unwrap();

    std::fs::remove_file(&path).unwrap();
    while UnixStream::connect(&path).await.is_err() {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    stream.write_all(b"hello").await.unwrap();
    let mut echo = [0; 5];
    stream.read_exact(&mut echo).await.unwrap();
    assert_eq!(&echo, b"hello");

    std::fs::remove_file(&path).unwrap();
    std::fs::write(&path, "another's").unwrap();
    served.await.unwrap().unwrap();
    assert!(path.exists());
}
