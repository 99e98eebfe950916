//! Tests that the reflector keeps track of objects through failures of the API server and of the connection to it.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use support::{api_objects, api_server};
use tokio::sync::mpsc::{self, Receiver};
use tokio::time::timeout;
use weft_kubernetes::{Account, ApiError, Client, ClusterNetworkPolicy, Object, Pod, Update, WatchTimeouts, reflect};

/// The timeout for each step of a test, far more than any step takes.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

struct Fixture {
    folder: tempfile::TempDir,
    updates: Receiver<Update<Pod>>,
    client: Client,
}

/// Starts a mock API server at this address, and a reflector for the pods of the node `n1`.
fn start(address: &str) -> Fixture {
    let folder = tempfile::tempdir().unwrap();
    api_objects::prepare(folder.path(), &[address]);
    pod(folder.path(), "shop.a", "n1");
    let listener = std::net::TcpListener::bind((address, 0)).unwrap();
    let at: SocketAddr = listener.local_addr().unwrap();
    drop(listener);
    api_server::serve(folder.path(), at);
    let account = Account { host: address.to_owned(), port: at.port(), files: folder.path().to_owned() };
    let client = Client::new(account);
    let (sender, updates) = mpsc::channel(16);
    let filter = Some("spec.nodeName=n1".to_owned());
    let times = WatchTimeouts { watch: Duration::from_secs(3), slack: Duration::from_secs(1) };
    tokio::spawn(reflect(client.clone(), filter, times, sender));
    Fixture { folder, updates, client }
}

fn pod(folder: &Path, name: &str, node: &str) {
    let pod = json!({ "metadata": {}, "spec": { "nodeName": node, "containers": [] } });
    api_objects::put(folder, "pods", name, &pod);
}

impl Fixture {
    async fn next(&mut self) -> String {
        match timeout(STEP_TIMEOUT, self.updates.recv()).await.unwrap().unwrap() {
            Update::All(pods) => {
                format!("all {}", pods.iter().map(|pod| pod.metadata().name.as_str()).collect::<Vec<_>>().join(" "))
            }
            Update::Set(pod) => format!("set {}", pod.metadata().name),
            Update::Deleted(pod) => format!("gone {}", pod.metadata().name),
            Update::Live => "live".to_owned(),
            Update::Fault(error) => format!("fault {error}"),
        }
    }

    /// Returns the next update about objects, and skips those about the state of the watch.
    async fn next_change(&mut self) -> String {
        loop {
            let next = self.next().await;
            if next != "live" && !next.starts_with("fault ") {
                return next;
            }
        }
    }

    async fn until(&mut self, prefix: &str) -> String {
        loop {
            let next = self.next().await;
            if next.starts_with(prefix) {
                return next;
            }
        }
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.folder.path().join(file), text).unwrap();
    }
}

#[tokio::test]
async fn pods_are_watched_and_fetched_over_ipv4_and_ipv6() {
    for address in ["127.0.0.1", "::1"] {
        let mut fixture = start(address);
        assert_eq!(fixture.next().await, "all a");
        assert_eq!(fixture.next().await, "live");
        let folder = fixture.folder.path().to_owned();
        pod(&folder, "shop.elsewhere", "n2");
        pod(&folder, "shop.b", "n1");
        assert_eq!(fixture.next_change().await, "set b");
        api_objects::remove(&folder, "pods", "shop.a");
        assert_eq!(fixture.next_change().await, "gone a");
        let found: Value = fixture.client.get("/api/v1/namespaces/shop/pods/b").await.unwrap();
        assert_eq!(found["metadata"]["uid"], "uid-b");
        let none = fixture.client.get::<Value>("/api/v1/namespaces/shop/pods/a").await;
        assert!(matches!(none, Err(ApiError::Refused { status: 404, .. })), "{none:?}");
    }
}

#[tokio::test]
async fn cluster_policies_are_read_in_the_newest_version_that_is_served() {
    for served in [&["v1beta1", "v1alpha2"][..], &["v1beta1"], &["v1alpha2"]] {
        let fixture = start("127.0.0.1");
        for version in served {
            fs::create_dir(fixture.folder.path().join(version)).unwrap();
            api_objects::put(fixture.folder.path(), version, version, &json!({ "spec": {} }));
        }
        let (sender, mut updates) = mpsc::channel::<Update<ClusterNetworkPolicy>>(16);
        tokio::spawn(reflect(fixture.client.clone(), None, WatchTimeouts::DEFAULT, sender));
        let first = loop {
            match timeout(STEP_TIMEOUT, updates.recv()).await.unwrap().unwrap() {
                Update::All(mut all) if !all.is_empty() => break all.remove(0),
                Update::Set(policy) => break policy,
                Update::Fault(error) => panic!("{error}"),
                Update::All(_) | Update::Deleted(_) | Update::Live => {}
            }
        };
        assert_eq!(first.metadata().name, served[0]);
    }
}

#[tokio::test]
async fn an_object_that_takes_many_reads_arrives_whole() {
    let fixture = start("127.0.0.1");
    let annotations = json!({ "long": "x".repeat(200_000) });
    api_objects::put(
        fixture.folder.path(),
        "pods",
        "shop.large",
        &json!({ "metadata": { "annotations": annotations } }),
    );
    let fetching = async {
        loop {
            match fixture.client.get::<Value>("/api/v1/namespaces/shop/pods/large").await {
                Err(ApiError::Refused { status: 404, .. }) => tokio::time::sleep(Duration::from_millis(20)).await,
                found => return found,
            }
        }
    };
    assert_eq!(timeout(STEP_TIMEOUT, fetching).await.unwrap().unwrap()["metadata"]["annotations"], annotations);
}

#[tokio::test]
async fn a_refusal_is_reported_as_a_fault_and_no_change_is_missed_after_it() {
    let mut fixture = start("127.0.0.1");
    fixture.until("live").await;
    fixture.write("fault", "403");
    let fault = fixture.until("fault").await;
    assert!(fault.contains("you may not; give the service account"), "{fault}");
    pod(fixture.folder.path(), "shop.b", "n1");
    fixture.write("fault", "");
    // The watch was interrupted, so all pods are listed again.
    assert_eq!(fixture.next_change().await, "all a b");

    // A new token is used from the next request on.
    fixture.write("token", "second");
    pod(fixture.folder.path(), "shop.c", "n1");
    assert_eq!(fixture.next_change().await, "set c");
}

#[tokio::test]
async fn an_expired_version_causes_a_new_list_without_a_fault() {
    let mut fixture = start("127.0.0.1");
    fixture.until("live").await;
    fixture.write("fault", "forget");
    assert_eq!(fixture.next().await, "all a");
    pod(fixture.folder.path(), "shop.b", "n1");
    let next = [fixture.next().await, fixture.next().await];
    assert!(next.contains(&"set b".to_owned()), "{next:?}");
}

#[tokio::test]
async fn a_server_that_hangs_is_reported_as_a_fault() {
    let mut fixture = start("127.0.0.1");
    fixture.until("live").await;
    fixture.write("fault", "silent");
    let fault = fixture.until("fault").await;
    assert!(fault.contains("no answer within"), "{fault}");
    fixture.write("fault", "");
    fixture.until("live").await;
}

#[tokio::test]
async fn a_server_that_is_down_or_has_another_authority_is_named_as_unreachable() {
    let fixture = start("127.0.0.1");
    let other = start("127.0.0.1");
    fs::copy(other.folder.path().join("ca.crt"), fixture.folder.path().join("ca.crt")).unwrap();
    let files = other.folder.path().to_owned();
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let down = Client::new(Account { host: "localhost".to_owned(), port, files });
    for (client, cause) in [(&fixture.client, "certificate"), (&down, "refused")] {
        let error = client.get::<Value>("/api/v1/pods").await.unwrap_err();
        assert!(matches!(&error, ApiError::Unreachable { why, .. } if why.contains(cause)), "{error}");
    }
}
