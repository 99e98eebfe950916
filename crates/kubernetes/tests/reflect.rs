//! Objects are followed through whatever happens to the server and the way to it.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use support::{api_objects, api_server};
use tokio::sync::mpsc::{self, Receiver};
use tokio::time::timeout;
use weft_kubernetes::{Account, ApiError, Client, Object, Pod, Times, Update, reflect};

/// Far more than any step takes.
const SOON: Duration = Duration::from_secs(30);

struct Bed {
    folder: tempfile::TempDir,
    updates: Receiver<Update<Pod>>,
    client: Client,
}

/// Follows the pods of `n1` of a server at this address.
fn begin(address: &str) -> Bed {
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
    let filter = "fieldSelector=spec.nodeName%3Dn1".to_owned();
    let times = Times { watch: Duration::from_secs(3), slack: Duration::from_secs(1) };
    tokio::spawn(reflect(client.clone(), filter, times, sender));
    Bed { folder, updates, client }
}

fn pod(folder: &Path, name: &str, node: &str) {
    let pod = json!({ "metadata": {}, "spec": { "nodeName": node, "containers": [] } });
    api_objects::put(folder, "pods", name, &pod);
}

impl Bed {
    async fn next(&mut self) -> String {
        let name = |pod: &Pod| pod.metadata().name.clone();
        match timeout(SOON, self.updates.recv()).await.unwrap().unwrap() {
            Update::All(pods) => format!("all {}", pods.iter().map(name).collect::<Vec<_>>().join(" ")),
            Update::Set(pod) => format!("set {}", name(&pod)),
            Update::Gone(pod) => format!("gone {}", name(&pod)),
            Update::Live => "live".to_owned(),
            Update::Fault(error) => format!("fault {error}"),
        }
    }

    /// The next news but for those of the connection.
    async fn news(&mut self) -> String {
        loop {
            let next = self.next().await;
            if next != "live" && !next.starts_with("fault ") {
                return next;
            }
        }
    }

    async fn until(&mut self, beginning: &str) -> String {
        loop {
            let next = self.next().await;
            if next.starts_with(beginning) {
                return next;
            }
        }
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.folder.path().join(file), text).unwrap();
    }
}

#[tokio::test]
async fn news_come_over_either_family_and_a_pod_can_be_asked_for() {
    for address in ["127.0.0.1", "::1"] {
        let mut bed = begin(address);
        assert_eq!(bed.next().await, "all a");
        assert_eq!(bed.next().await, "live");
        let folder = bed.folder.path().to_owned();
        pod(&folder, "shop.elsewhere", "n2");
        pod(&folder, "shop.b", "n1");
        assert_eq!(bed.news().await, "set b");
        api_objects::remove(&folder, "pods", "shop.a");
        assert_eq!(bed.news().await, "gone a");
        let found: Value = bed.client.get("/api/v1/namespaces/shop/pods/b").await.unwrap();
        assert_eq!(found["metadata"]["uid"], "uid-b");
        let none = bed.client.get::<Value>("/api/v1/namespaces/shop/pods/a").await;
        assert!(matches!(none, Err(ApiError::Refused { status: 404, .. })), "{none:?}");
    }
}

#[tokio::test]
async fn an_object_that_takes_many_reads_arrives_whole() {
    let bed = begin("127.0.0.1");
    let annotations = json!({ "long": "x".repeat(200_000) });
    api_objects::put(bed.folder.path(), "pods", "shop.large", &json!({ "metadata": { "annotations": annotations } }));
    let asking = async {
        loop {
            match bed.client.get::<Value>("/api/v1/namespaces/shop/pods/large").await {
                Err(ApiError::Refused { status: 404, .. }) => tokio::time::sleep(Duration::from_millis(20)).await,
                found => return found,
            }
        }
    };
    assert_eq!(timeout(SOON, asking).await.unwrap().unwrap()["metadata"]["annotations"], annotations);
}

#[tokio::test]
async fn what_is_refused_is_a_fault_until_it_is_not_and_nothing_is_missed() {
    let mut bed = begin("127.0.0.1");
    bed.until("live").await;
    bed.write("fault", "403");
    let fault = bed.until("fault").await;
    assert!(fault.contains("you may not; give the service account"), "{fault}");
    pod(bed.folder.path(), "shop.b", "n1");
    bed.write("fault", "");
    // The watch was cut, so all is listed.
    assert_eq!(bed.news().await, "all a b");

    // A new token is used from the next question on.
    bed.write("token", "second");
    pod(bed.folder.path(), "shop.c", "n1");
    assert_eq!(bed.news().await, "set c");
}

#[tokio::test]
async fn versions_that_the_server_forgot_are_no_fault() {
    let mut bed = begin("127.0.0.1");
    bed.until("live").await;
    bed.write("fault", "forget");
    assert_eq!(bed.next().await, "all a");
    pod(bed.folder.path(), "shop.b", "n1");
    let next = [bed.next().await, bed.next().await];
    assert!(next.contains(&"set b".to_owned()), "{next:?}");
}

#[tokio::test]
async fn a_server_that_hangs_is_a_fault() {
    let mut bed = begin("127.0.0.1");
    bed.until("live").await;
    bed.write("fault", "silent");
    let fault = bed.until("fault").await;
    assert!(fault.contains("no answer within"), "{fault}");
    bed.write("fault", "");
    bed.until("live").await;
}
