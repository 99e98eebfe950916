//! This host as a node of a Kubernetes cluster: peers to connect to, policies, leases and warnings.

mod lost_pods;
mod nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_api::report;
use weft_gossip::Kind;
use weft_gossip::PeerInfo;
use weft_router::Target;
use weft_rules::policy::{Namespaces, Policy};
use weft_wire::PeerName;

use self::lost_pods::LostPods;
pub use self::lost_pods::RunningPods;
use self::nodes::Nodes;
use crate::mesh::Mesh;
use crate::state::Sections;
use crate::warning::object_subject;
use crate::{Config, Failure, Now};

/// The state of the cluster as the API server last reported it.
#[derive(Debug, Clone, Default)]
pub struct ClusterView {
    /// The API server, such as `10.96.0.1:443`.
    pub server: String,
    /// The name of this node in the cluster.
    pub node: String,
    /// The id that distinguishes this cluster from others, once it is known.
    pub id: Option<String>,
    /// The address at which the other nodes reach each node, by node name.
    pub nodes: BTreeMap<String, Option<IpAddr>>,
    /// The UID of this node's object, if the API server has listed one in this run.
    pub uid: Option<String>,
    /// This node's pods that run and have addresses of their own; none while that is not known for sure.
    pub pods: RunningPods,
    /// The reason why the cluster's nodes are not known, if they are not.
    pub nodes_unknown: Option<String>,
    /// True if the list of nodes is up to date.
    pub are_nodes_current: bool,
    /// The network policies.
    pub policies: Vec<ClusterPolicy>,
    /// The labels of the namespaces.
    pub namespaces: Arc<Namespaces>,
    /// Each kind of object, and whether its updates are arriving.
    pub current: BTreeMap<String, bool>,
    /// The errors that keep updates from arriving, each with the kinds of objects that it concerns and the time at
    /// which it began.
    pub faults: BTreeMap<String, (Vec<&'static str>, Instant)>,
}

/// A network policy of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterPolicy {
    /// The policy; one that allows nothing if it is not understood.
    pub policy: Arc<Policy>,
    /// The policy's creation time, in Unix seconds.
    pub since: u64,
    /// The reason why the policy is not understood, if it is not.
    pub fault: Option<String>,
}

/// The Kubernetes cluster, if this host is a node of one, and the node that each peer runs on.
#[derive(Debug)]
pub(crate) struct Cluster {
    view: Option<ClusterView>,
    /// The number of times that the policies or namespaces have changed.
    policy_changes: u64,
    nodes: Nodes,
    lost_pods: LostPods,
}

impl ClusterView {
    /// Returns the addresses of all other nodes, as targets to dial.
    fn targets(&self) -> BTreeSet<Target> {
        let addresses = self.nodes.iter().filter(|(name, _)| **name != self.node).filter_map(|(_, address)| *address);
        addresses.map(|address| Target { host: address.to_string(), port: None }).collect()
    }

    /// Extracts the node's name from the `CLUSTER/NODE` that a peer publishes; `None` if the node is of another
    /// cluster.
    fn node_name<'a>(&self, published: Option<&'a String>) -> Option<&'a str> {
        let (cluster, name) = published?.split_once('/')?;
        if Some(cluster) == self.id.as_deref() { Some(name) } else { None }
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
        let operator_targets = &config.mesh.targets;
        let before = self.view.take().unwrap_or_default();
        if before.nodes != view.nodes {
            let old = before.targets();
            let new = view.targets();
            let added: Vec<Target> = new.difference(&old).cloned().collect();
            let gone: Vec<Target> =
                old.difference(&new).filter(|target| !operator_targets.contains(target)).cloned().collect();
            mesh.change_targets(&added, &gone, now);
        }

        if let Some(id) = &view.id {
            let node = format!("{id}/{}", view.node);
            let is_publishable = view.nodes.contains_key(&view.node) && node.len() <= PeerInfo::MAX_NODE;
            if is_publishable && mesh.info().node.as_ref() != Some(&node) {
                mesh.update_info(|info| info.node = Some(node), now);
            }
        }

        if before.policies != view.policies || before.namespaces != view.namespaces {
            self.policy_changes += 1;
        }
        self.view = Some(view);
        self.update_nodes(mesh, config, now);
    }

    /// Applies a change of the listed nodes, or of the reachable peers.
    pub(crate) fn update_nodes(&mut self, mesh: &mut Mesh, config: &Config, now: Instant) {
        if let Some(view) = &self.view {
            self.nodes.update(view, mesh, config, now);
        }
    }

    /// Returns whether this host is a node of a cluster.
    pub(crate) fn is_node(&self) -> bool {
        self.view.is_some()
    }

    /// Returns the peers that run on nodes, or did.
    pub(crate) fn peers(&self) -> impl Iterator<Item = PeerName> {
        self.nodes.peers()
    }

    /// Returns the warning that this node gives out no address, if it is fenced because its Node object was deleted.
    pub(crate) fn fence_warning(&self, mesh: &Mesh) -> Option<Problem> {
        if !self.nodes.is_fenced() {
            return None;
        }
        self.nodes.warning(self.view.as_ref()?, mesh)
    }

    /// Returns whether the view of some kind of object is out of date, so that newer policies may be about to arrive.
    pub(crate) fn is_behind(&self) -> bool {
        self.view.iter().flat_map(|view| view.current.values()).any(|is_current| !is_current)
    }

    pub(crate) fn policies(&self) -> &[ClusterPolicy] {
        self.view.as_ref().map_or(&[], |view| &view.policies)
    }

    pub(crate) fn namespaces(&self) -> Arc<Namespaces> {
        self.view.as_ref().map_or_default(|view| view.namespaces.clone())
    }

    /// Refuses to allocate too early. A peer unaware of other nodes would create its own ring, and when two rings meet,
    /// containers lose their addresses.
    pub(crate) fn ensure_nodes_known(&self, mesh: &Mesh) -> Result<(), Failure> {
        let why = match &self.view {
            // Nodes do not find each other until the cloud provider has reported their addresses.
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
        Err(Failure::unavailable(error).hint("no address is given out until the nodes are known; try again"))
    }

    /// Takes over the addresses of deleted nodes, and looks for pods whose addresses are not `attached`. Call every few seconds.
    pub(crate) fn maintain(
        &mut self,
        mesh: &mut Mesh,
        attached: impl Iterator<Item = IpAddr>,
        config: &Config,
        now: Instant,
    ) {
        let Some(view) = &self.view else {
            return;
        };
        self.nodes.update(view, mesh, config, now);
        self.nodes.take_over_departed(view, mesh, config, now);
        self.lost_pods.update(&view.pods, &attached.collect(), &config.ipam.pools, now);
    }

    pub(crate) fn warnings(&self, mesh: &Mesh, config: &Config, now: Now) -> Vec<Problem> {
        let Some(view) = &self.view else {
            return Vec::new();
        };
        let mut warnings = Vec::new();
        for (why, (kinds, since)) in &view.faults {
            let text = format!(
                "the Kubernetes API server {} sent no news of {} for {} s: {why}; the last known state stays in force",
                view.server,
                kinds.join(", "),
                now.since(*since).as_secs()
            );
            warnings.push(Problem::of_router(Code::KubernetesSilent, text));
        }
        let node = &view.node;
        if view.are_nodes_current && !view.nodes.contains_key(node) {
            let text = format!("the Kubernetes cluster has no node {node}: name this one with --kubernetes-node");
            warnings.push(Problem::new(Code::KubernetesNodeUnknown, SubjectKind::Host.named(node), text));
        }
        for ClusterPolicy { policy, fault, .. } in &view.policies {
            if let Some(why) = fault {
                let id = &policy.id;
                let effect = if id.is_of_cluster() {
                    "such a rule accepts nothing, or denies everything"
                } else {
                    "it allows nothing"
                };
                let text = format!("the network policy {id} is not understood, so {effect}: {why}");
                warnings.push(Problem::new(Code::PolicyNotUnderstood, object_subject(Kind::Policy, id), text));
            }
        }
        if let Ok(server) = view.server.parse::<SocketAddr>().map(|server| server.ip())
            && let Some(range) = config.ipam.pools.iter().find(|range| range.contains(server.into()))
        {
            let text = format!(
                "the range of pods, {range}, contains {server} of the cluster's Services, so pods reach no Service: set the chart's value `ranges`, or --ipalloc-range, to the cluster's pod range"
            );
            warnings.push(Problem::new(Code::KubernetesRange, SubjectKind::Address.named(range), text));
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
