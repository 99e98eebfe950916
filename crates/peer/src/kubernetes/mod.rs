//! What follows from this node's Kubernetes cluster: peers to connect to, policies, leases and warnings.

mod lost_pods;
mod nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use weft_api::report;
use weft_desired::policy::{Namespaces, Policy};
use weft_gossip::PeerInfo;
use weft_router::Target;
use weft_wire::PeerName;

use self::lost_pods::LostPods;
pub use self::lost_pods::RunningPods;
use self::nodes::Nodes;
use crate::mesh::Mesh;
use crate::state::Sections;
use crate::warning::Warning;
use crate::{Config, Failure, Now};

/// What the API server says, or said last.
#[derive(Debug, Clone, Default)]
pub struct ClusterView {
    /// The API server, such as `10.96.0.1:443`.
    pub server: String,
    /// What the cluster calls this node.
    pub node: String,
    /// What tells this cluster from others, once that is known.
    pub id: Option<String>,
    /// Where each node is reached by the others.
    pub nodes: BTreeMap<String, Option<IpAddr>>,
    /// The UID of this node's object, if the API server has listed one in this run.
    pub uid: Option<String>,
    /// This node's pods that run and have addresses of their own; none while that is not known for sure.
    pub pods: RunningPods,
    /// Why it is not known which nodes there are or were, if so.
    pub nodes_unknown: Option<String>,
    /// Whether the list of nodes is up to date.
    pub are_nodes_current: bool,
    /// The network policies.
    pub policies: Vec<ClusterPolicy>,
    /// The labels of the namespaces.
    pub namespaces: Arc<Namespaces>,
    /// Each kind of object, and whether its updates are arriving.
    pub current: BTreeMap<String, bool>,
    /// Why updates are not arriving, each reason with the kinds that it concerns and when it began.
    pub faults: BTreeMap<String, (Vec<&'static str>, Instant)>,
}

/// A network policy of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterPolicy {
    /// The policy; one that allows nothing if it is not understood.
    pub policy: Arc<Policy>,
    /// When it was made, Unix seconds.
    pub since: u64,
    /// Why it is not understood, if so.
    pub fault: Option<String>,
}

/// The cluster, if this host is a node of one, and the peers' places in it.
#[derive(Debug)]
pub(crate) struct Cluster {
    view: Option<ClusterView>,
    /// How often the view has brought other policies or namespaces.
    policy_changes: u64,
    nodes: Nodes,
    lost_pods: LostPods,
}

impl ClusterView {
    /// All nodes but this one.
    fn targets(&self) -> BTreeSet<Target> {
        let addresses = self.nodes.iter().filter(|(name, _)| **name != self.node).filter_map(|(_, address)| *address);
        addresses.map(|address| Target { host: address.to_string(), port: None }).collect()
    }

    /// The name of a node of this cluster, given as peers publish it.
    fn node_name<'a>(&self, published: Option<&'a String>) -> Option<&'a str> {
        let (cluster, name) = published?.split_once('/')?;
        (Some(cluster) == self.id.as_deref()).then_some(name)
    }
}

impl Cluster {
    pub(crate) fn new(state: &Sections) -> Self {
        Self { view: None, policy_changes: 0, nodes: Nodes::new(state), lost_pods: LostPods::default() }
    }

    /// Counts the changes of policies and namespaces.
    pub(crate) fn policy_changes(&self) -> u64 {
        self.policy_changes
    }

    /// Counts the changes of what [`Self::save`] writes.
    pub(crate) fn saved_changes(&self) -> u64 {
        self.nodes.saved_changes()
    }

    pub(crate) fn save(&self, us: PeerName, state: &mut Sections) {
        self.nodes.save(us, state);
    }

    /// Connects to new nodes and forgets removed ones, unless the operator has named them as targets.
    pub(crate) fn set_view(&mut self, view: ClusterView, mesh: &mut Mesh, config: &Config, now: Instant) {
        let given = &config.mesh.targets;
        let before = self.view.take().unwrap_or_default();
        if before.nodes != view.nodes {
            let (old, new) = (before.targets(), view.targets());
            let added: Vec<Target> = new.difference(&old).cloned().collect();
            let gone: Vec<Target> = old.difference(&new).filter(|target| !given.contains(target)).cloned().collect();
            mesh.change_targets(&added, &gone, now);
        }
        let node =
            view.id.as_ref().filter(|_| view.nodes.contains_key(&view.node)).map(|id| format!("{id}/{}", view.node));
        if node.as_ref().is_some_and(|node| node.len() <= PeerInfo::MAX_NODE) && node != mesh.info().node {
            mesh.update_info(|info| info.node = node, now);
        }
        if before.policies != view.policies || before.namespaces != view.namespaces {
            self.policy_changes += 1;
        }
        self.view = Some(view);
        self.observe(mesh, config, now);
    }

    /// Follows a change of the nodes, or of the peers in reach.
    pub(crate) fn observe(&mut self, mesh: &mut Mesh, config: &Config, now: Instant) {
        if let Some(view) = &self.view {
            self.nodes.observe(view, mesh, config, now);
        }
    }

    /// Whether this host is a node of a cluster.
    pub(crate) fn is_node(&self) -> bool {
        self.view.is_some()
    }

    /// The peers that run on nodes, or did.
    pub(crate) fn peers(&self) -> impl Iterator<Item = PeerName> {
        self.nodes.peers()
    }

    /// Why this node gives out no address, if its Node object was deleted.
    pub(crate) fn fence(&self, mesh: &Mesh) -> Option<Warning> {
        if !self.nodes.is_fenced() {
            return None;
        }
        self.nodes.warning(self.view.as_ref()?, mesh)
    }

    /// Whether newer policies may be about to arrive.
    pub(crate) fn is_behind(&self) -> bool {
        self.view.iter().flat_map(|view| view.current.values()).any(|is_current| !is_current)
    }

    pub(crate) fn policies(&self) -> &[ClusterPolicy] {
        self.view.as_ref().map_or(&[], |view| &view.policies)
    }

    pub(crate) fn namespaces(&self) -> Arc<Namespaces> {
        self.view.as_ref().map(|view| view.namespaces.clone()).unwrap_or_default()
    }

    /// Refuses to allocate too early. A peer unaware of other nodes would create its own ring, and when two rings meet,
    /// containers lose their addresses.
    pub(crate) fn ensure_nodes_known(&self, mesh: &Mesh) -> Result<(), Failure> {
        let why = match &self.view {
            // While a cloud has yet to tell the nodes' addresses, they do not find each other.
            Some(view) if view.nodes.get(&view.node) == Some(&None) => {
                "this one has no InternalIP or ExternalIP there yet"
            }
            Some(ClusterView { nodes_unknown: Some(why), .. }) => why,
            Some(_) | None => return Ok(()),
        };
        if mesh.ipam().iter().any(|pool| pool.status().ring.is_some()) {
            return Ok(());
        }
        let error = format!("it is not known which nodes the Kubernetes cluster has: {why}");
        Err(Failure::unavailable(error).hint("no address is given out before; try again"))
    }

    /// Takes over the addresses of deleted nodes, and looks for pods whose addresses are not `attached`. Call every few seconds.
    pub(crate) fn review(
        &mut self,
        mesh: &mut Mesh,
        attached: impl Iterator<Item = IpAddr>,
        config: &Config,
        now: Instant,
    ) {
        let Some(view) = &self.view else {
            return;
        };
        self.nodes.observe(view, mesh, config, now);
        self.nodes.take_over_departed(view, mesh, config, now);
        self.lost_pods.review(&view.pods, &attached.collect(), &config.ipam.pools, now);
    }

    pub(crate) fn warnings(&self, mesh: &Mesh, config: &Config, now: Now) -> Vec<Warning> {
        let Some(view @ ClusterView { server, node, .. }) = &self.view else {
            return Vec::new();
        };
        let faults = view.faults.iter().map(|(why, (kinds, since))| Warning::KubernetesSilent {
            server: server.clone(),
            kinds: kinds.join(", "),
            seconds: now.since(*since).as_secs(),
            why: why.clone(),
        });
        let unknown = (view.are_nodes_current && !view.nodes.contains_key(node))
            .then(|| Warning::KubernetesNodeUnknown { node: node.clone() });
        let unread = view.policies.iter().filter_map(|ClusterPolicy { policy, fault, .. }| {
            let why = fault.clone()?;
            Some(Warning::PolicyNotUnderstood {
                id: policy.id.to_string(),
                is_of_cluster: policy.id.is_of_cluster(),
                why,
            })
        });
        let mut warnings: Vec<Warning> = faults.chain(unknown).chain(unread).collect();
        if let Ok(server) = server.parse::<SocketAddr>() {
            let range = config.ipam.pools.iter().find(|range| range.contains(server.ip().into()));
            warnings
                .extend(range.map(|range| Warning::KubernetesRange { range: range.to_string(), server: server.ip() }));
        }
        warnings.extend(self.nodes.warning(view, mesh));
        warnings.extend(self.lost_pods.warnings(now.instant));
        warnings
    }

    pub(crate) fn report(&self) -> Option<report::Kubernetes> {
        let view = self.view.as_ref()?;
        Some(report::Kubernetes {
            server: view.server.clone(),
            node: view.node.clone(),
            nodes: view.nodes.len(),
            policies: view.policies.len(),
            current: view.current.clone(),
        })
    }
}
