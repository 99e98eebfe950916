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
use weft_desired::policy::Labels;
use weft_kubernetes::{
    Account, ApiError, Client, ClusterNetworkPolicy, Namespace, NetworkPolicy, Node, Pod, Times, Update, reflect,
};
use weft_linux::system::executor;
use weft_peer::{ClusterView, Failure, Input, Now, Peer};

pub(crate) use pod::PodRef;
use view::Mirrored;
use view::{Kind, View};

/// How long a new pod waits for its data from the API server; the caller waits a little longer.
const POD_TIMEOUT: Duration = Duration::from_secs(5);
/// After a write of the cache, changes gather for this many times as long as it took, but no longer than [`MAX_REST`].
const REST_FACTOR: u32 = 10;
const MAX_REST: Duration = Duration::from_secs(1);
/// Updates that may wait for their turn.
const MAX_UPDATES: usize = 256;

/// Where the API server is, and which node this is.
#[derive(Debug, Clone)]
pub(crate) struct KubernetesConfig {
    pub(crate) account: Account,
    /// What the cluster calls this node.
    pub(crate) node: String,
    /// Where the server's data is cached.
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
    given: View,
}

impl Kubernetes {
    /// Starts watching the API server, beginning with the data cached by the last run.
    pub(crate) fn start(config: KubernetesConfig) -> io::Result<Self> {
        let (node, state_dir) = (config.node, config.state_dir);
        let client = Client::new(config.account);
        let (sender, view) = watch::channel(cache::load(&state_dir));
        let runtime = executor::new()?;
        let thread = runtime.handle().clone();
        let sender = Arc::new(sender);
        let own_pods = format!("fieldSelector=spec.nodeName%3D{node}");
        let all = String::new;
        thread.spawn(follow::<Node>(client.clone(), all(), sender.clone()));
        thread.spawn(follow::<Pod>(client.clone(), own_pods, sender.clone()));
        thread.spawn(follow::<Namespace>(client.clone(), all(), sender.clone()));
        thread.spawn(follow::<NetworkPolicy>(client.clone(), all(), sender.clone()));
        thread.spawn(follow::<ClusterNetworkPolicy>(client.clone(), all(), sender));
        thread.spawn(condition::keep_available(client.clone(), node.clone(), view.clone()));
        thread.spawn(save_changes(view.clone(), state_dir));
        thread::Builder::new()
            .name("weft-kubernetes".to_owned())
            .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(Self { client, node, view, thread, given: View::default() })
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

    /// The view that a peer starts with.
    pub(crate) fn view(&self) -> ClusterView {
        self.view.borrow().for_peer(self.client.server(), self.node.clone())
    }

    /// Gives the peer the current view, and the labels of this node's pods as far as they are on the network.
    pub(crate) fn update(&mut self, peer: &mut Peer, now: Now) {
        let view = self.view.borrow_and_update().clone();
        peer.handle(Input::Cluster(Box::new(view.for_peer(self.client.server(), self.node.clone()))), now);
        if !Arc::ptr_eq(&self.given.pods, &view.pods) {
            let pods: Vec<(ContainerId, Labels)> = peer
                .status()
                .engine_labels()
                .filter_map(|(id, labels)| Some((id.clone(), view.labels(&PodRef::of(labels)?)?.clone())))
                .collect();
            for (container, labels) in pods {
                peer.endpoints(now).relabel(&container, SetLabels { engine: Some(labels), operator: None }, None);
            }
        }
        self.given = view;
    }

    /// A pod's labels as the peer was given them last, if it is on this node.
    pub(crate) fn known_labels(&self, pod: &PodRef) -> Option<Labels> {
        self.given.labels(pod).cloned()
    }

    /// Waits until the policies are known, and returns a pod's labels; none if it is no pod of the cluster.
    pub(crate) fn fetch_labels(&self, pod: PodRef) -> impl Future<Output = Result<Option<Labels>, Failure>> + use<> {
        let (client, view) = (self.client.clone(), self.view.clone());
        let fetching = self.thread.spawn(async move {
            labels(&client, view, &pod)
                .await
                .inspect_err(|failure| warn!(%pod, "no network for a pod: {}", failure.error))
        });
        async { fetching.await.map_err(Failure::unavailable)? }
    }
}

/// The labels of a pod, once it is known which policies there are; none if it is no pod of the cluster.
async fn labels(client: &Client, mut view: watch::Receiver<View>, pod: &PodRef) -> Result<Option<Labels>, Failure> {
    let refused = |why: String| {
        let error = format!("it is not known which network policies are about the pod {pod}: {why}");
        Failure::unavailable(error).hint("`weft status` says what is wrong; the pod is tried again")
    };
    let known = timeout(POD_TIMEOUT, view.wait_for(|view| view.has_policies() && !view.are_nodes_behind_pods()));
    let is_known = known.await.is_ok();
    if !is_known {
        let why = view.borrow().why_unknown(&Kind::ALL);
        return Err(refused(why));
    }
    if let Some(labels) = view.borrow().labels(pod) {
        return Ok(Some(labels.clone()));
    }
    let path = pod.path().map_err(|why| refused(why.to_owned()))?;
    let asked = timeout(POD_TIMEOUT / 2, client.get::<Pod>(&path)).await;
    match asked {
        Ok(Ok(found)) if pod.is(&found) => Ok(Some(pod::labels(&found))),
        Ok(Ok(_)) => Err(refused("another pod now has its name".to_owned())),
        // An engine beside Kubernetes has words for its containers that look like a pod's.
        Ok(Err(ApiError::Refused { status: 404, .. })) if pod.uid.is_empty() => Ok(None),
        Ok(Err(error)) => Err(refused(error.to_string())),
        Err(_) => Err(refused("the API server does not answer".to_owned())),
    }
}

/// Keeps one kind of object up to date, and logs when updates stop.
async fn follow<T: Mirrored>(client: Client, filter: String, view: Arc<watch::Sender<View>>) {
    let (sender, mut updates) = mpsc::channel(MAX_UPDATES);
    let server = client.server();
    tokio::spawn(reflect::<T>(client, filter, Times::DEFAULT, sender));
    while let Some(update) = updates.recv().await {
        let kind = T::KIND;
        let was_lost = view.borrow().fault(kind).is_some();
        match &update {
            Update::Fault(why) if !was_lost => warn!(
                "no changes of {kind} are received from the Kubernetes API server {server}; the last known state stays in force: {why}"
            ),
            Update::Live if was_lost => {
                info!("changes of {kind} are received from the Kubernetes API server again")
            }
            Update::All(_) | Update::Set(_) | Update::Gone(_) | Update::Live | Update::Fault(_) => {}
        }
        view.send_if_modified(|view| view.apply(update, Instant::now()));
    }
}

/// Saves the view for the next run, at once: a policy that is not saved is lifted by a crash while the server is down.
async fn save_changes(mut view: watch::Receiver<View>, dir: PathBuf) {
    let mut kept = view.borrow().clone();
    while view.changed().await.is_ok() {
        let now = view.borrow_and_update().clone();
        if !now.is_whole() || now.is_kept_as(&kept) {
            continue;
        }
        kept = now.clone();
        let (dir, begin) = (dir.clone(), Instant::now());
        let saving = tokio::task::spawn_blocking(move || save(&dir, &now));
        let _ = saving.await;
        sleep(MAX_REST.min(begin.elapsed() * REST_FACTOR)).await;
    }
}

fn save(dir: &Path, view: &View) {
    if let Err(error) = cache::save(dir, view) {
        warn!(%error, "the state of the Kubernetes API server cannot be saved: a router that starts while the server is down will know no policies");
    }
}
