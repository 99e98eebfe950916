//! Mirrors the state of this node's Kubernetes cluster from the API server.
//!
//! ```text
//!   API server ──▶ reflectors ──▶ View ──▶ peer: peers to connect to, policies, labels of pods
//!                                  └──▶ kubernetes.json, from which the next run begins
//! ```
//!
//! This runs on its own thread, since responses may be large and the event loop must not wait. Each node watches only
//! its own pods and gossips what policies need of them, as for all containers. So the load that a starting pod puts on
//! the API server does not grow with the number of nodes.

mod cache;
mod condition;
mod pod;
pub mod range;
mod view;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use weft_api::ContainerId;
use weft_api::policy::SetLabels;
use weft_kubernetes::{
    Account, ApiError, Client, ClusterNetworkPolicy, Namespace, NetworkPolicy, Node, Pod, Update, WatchTimeouts,
    reflect,
};
use weft_linux::system::executor;
use weft_peer::{ClusterView, Failure, Input, Now, Peer};
use weft_rules::policy::Labels;

pub(crate) use pod::{PodRef, is_name_byte};
use view::{Kind, Mirrored, View};

/// The time that a new pod waits for its data from the API server. The caller waits a little longer.
const POD_LABELS_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a write of the cache, as a multiple of the write's duration. It is at most [`MAX_CACHE_PAUSE`].
const CACHE_PAUSE_FACTOR: u32 = 10;
const MAX_CACHE_PAUSE: Duration = Duration::from_secs(1);
/// The most updates of one kind that may be queued.
const MAX_UPDATES: usize = 256;

/// The API server's address and credentials, and this node's identity.
#[derive(Debug, Clone)]
pub(crate) struct KubernetesConfig {
    pub(crate) account: Account,
    /// This node's name in the cluster.
    pub(crate) node: String,
    /// The directory in which the server's data is cached.
    pub(crate) state_dir: PathBuf,
}

/// A handle to the API server and the mirrored state.
#[derive(Debug)]
pub(crate) struct Kubernetes {
    client: Client,
    node: String,
    view: watch::Receiver<View>,
    thread: Handle,
    /// The view that the peer was given last.
    applied_view: View,
}

impl Kubernetes {
    /// Starts watching the API server, beginning with the data cached by the last run.
    pub(crate) fn start(config: KubernetesConfig) -> io::Result<Self> {
        let KubernetesConfig { account, node, state_dir } = config;
        let client = Client::new(account);
        let (sender, view) = watch::channel(cache::load(&state_dir));
        let runtime = executor::new()?;
        let thread = runtime.handle().clone();
        let sender = Arc::new(sender);
        let own_pods = Some(format!("spec.nodeName={node}"));

        thread.spawn(mirror::<Node>(client.clone(), None, sender.clone()));
        thread.spawn(mirror::<Pod>(client.clone(), own_pods, sender.clone()));
        thread.spawn(mirror::<Namespace>(client.clone(), None, sender.clone()));
        thread.spawn(mirror::<NetworkPolicy>(client.clone(), None, sender.clone()));
        thread.spawn(mirror::<ClusterNetworkPolicy>(client.clone(), None, sender));
        thread.spawn(condition::keep_available(client.clone(), node.clone(), view.clone()));
        thread.spawn(save_changes(view.clone(), state_dir));
        thread::Builder::new()
            .name("weft-kubernetes".to_owned())
            .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(Self { client, node, view, thread, applied_view: View::default() })
    }

    /// Waits for a change; never returns outside a cluster.
    pub(crate) async fn changed(this: &mut Option<Self>) {
        let changed = match this {
            Some(kubernetes) => kubernetes.view.changed().await.is_ok(),
            None => false,
        };
        if !changed {
            std::future::pending::<()>().await;
        }
    }

    /// Returns the view that a peer starts with.
    pub(crate) fn view(&self) -> ClusterView {
        self.view.borrow().for_peer(self.client.server(), self.node.clone())
    }

    /// Gives the peer the current view, and the labels of this node's pods as far as they are on the network.
    pub(crate) fn update(&mut self, peer: &mut Peer, now: Now) {
        let view = self.view.borrow_and_update().clone();
        peer.handle(Input::Cluster(Box::new(view.for_peer(self.client.server(), self.node.clone()))), now);
        if !Arc::ptr_eq(&self.applied_view.pods, &view.pods) {
            let pods: Vec<(ContainerId, Labels)> = peer
                .status()
                .engine_labels()
                .filter_map(|(id, labels)| Some((id.clone(), view.labels(&PodRef::of(labels)?)?.clone())))
                .collect();
            for (container, labels) in pods {
                peer.endpoints(now).relabel(&container, SetLabels { engine: Some(labels), operator: None }, None);
            }
        }
        self.applied_view = view;
    }

    /// Returns a pod's labels as the peer was last given them, if the pod is on this node.
    pub(crate) fn known_labels(&self, pod: &PodRef) -> Option<Labels> {
        self.applied_view.labels(pod).cloned()
    }

    /// Waits until the policies are known, and returns a pod's labels; none if it is no pod of the cluster.
    pub(crate) fn fetch_labels(&self, pod: PodRef) -> impl Future<Output = Result<Option<Labels>, Failure>> + use<> {
        let client = self.client.clone();
        let view = self.view.clone();
        let fetching = self.thread.spawn(async move {
            labels(&client, view, &pod)
                .await
                .inspect_err(|failure| warn!(%pod, "no network for a pod: {}", failure.error))
        });
        async { fetching.await.map_err(Failure::unavailable)? }
    }
}

/// Waits until the policies are known, and returns a pod's labels, or `None` if it is not a pod of the cluster.
async fn labels(client: &Client, mut view: watch::Receiver<View>, pod: &PodRef) -> Result<Option<Labels>, Failure> {
    let known = timeout(POD_LABELS_TIMEOUT, view.wait_for(|view| view.has_policies() && !view.are_nodes_behind_pods()));
    let is_known = known.await.is_ok();
    if !is_known {
        let why = view.borrow().why_unknown(&Kind::ALL);
        return Err(policies_unknown(pod, why));
    }
    if let Some(labels) = view.borrow().labels(pod) {
        return Ok(Some(labels.clone()));
    }
    let path = pod.path().map_err(|why| policies_unknown(pod, why.to_owned()))?;
    let response = timeout(POD_LABELS_TIMEOUT / 2, client.get::<Pod>(&path)).await;
    match response {
        Ok(Ok(found)) if pod.matches(&found) => Ok(Some(pod::labels(&found))),
        Ok(Ok(_)) => Err(policies_unknown(pod, "another pod now has its name".to_owned())),
        // Containers of an engine outside Kubernetes may have labels that look like a pod's.
        Ok(Err(ApiError::Refused { status: 404, .. })) if pod.uid.is_empty() => Ok(None),
        Ok(Err(error)) => Err(policies_unknown(pod, error.to_string())),
        Err(_) => Err(policies_unknown(pod, "the API server does not answer".to_owned())),
    }
}

/// Returns the failure for a pod that cannot be attached because its policies cannot be determined.
fn policies_unknown(pod: &PodRef, why: String) -> Failure {
    let error = format!("it is not known which network policies are about the pod {pod}: {why}");
    Failure::unavailable(error).hint("`weft status` says what is wrong; the pod is tried again")
}

/// Keeps one kind of object up to date, and logs when updates stop.
async fn mirror<T: Mirrored>(client: Client, fields: Option<String>, view: Arc<watch::Sender<View>>) {
    let (sender, mut updates) = mpsc::channel(MAX_UPDATES);
    let server = client.server();
    tokio::spawn(reflect::<T>(client, fields, WatchTimeouts::DEFAULT, sender));
    while let Some(update) = updates.recv().await {
        let kind = T::KIND;
        let was_failing = view.borrow().fault(kind).is_some();
        match &update {
            Update::Fault(why) if !was_failing => warn!(
                "no changes of {kind} are received from the Kubernetes API server {server}; the last known state stays in force: {why}"
            ),
            Update::Live if was_failing => {
                info!("changes of {kind} are received from the Kubernetes API server again")
            }
            Update::All(_) | Update::Set(_) | Update::Deleted(_) | Update::Live | Update::Fault(_) => {}
        }
        view.send_if_modified(|view| view.apply(update, Instant::now()));
    }
}

/// Saves the view for the next run, at once: a policy that is not saved is lifted by a crash while the server is down.
async fn save_changes(mut view: watch::Receiver<View>, dir: PathBuf) {
    let mut saved = view.borrow().clone();
    while view.changed().await.is_ok() {
        let current = view.borrow_and_update().clone();
        if !current.is_whole() || current.has_same_cached_parts(&saved) {
            continue;
        }
        saved = current.clone();

        let dir = dir.clone();
        let started = Instant::now();
        let _ = tokio::task::spawn_blocking(move || save(&dir, &current)).await;
        sleep(MAX_CACHE_PAUSE.min(started.elapsed() * CACHE_PAUSE_FACTOR)).await;
    }
}

fn save(dir: &Path, view: &View) {
    if let Err(error) = cache::save(dir, view) {
        warn!(%error, "the state of the Kubernetes API server cannot be saved: a router that starts while the server is down will know no policies");
    }
}
