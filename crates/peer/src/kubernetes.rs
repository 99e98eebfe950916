//! What follows from this node's Kubernetes cluster: peers to connect to, policies, and takeovers of removed nodes.
//!
//! Peers publish which node they run on. This is saved, so that a long-unreachable peer is still known when its node is
//! removed from the cluster; its addresses are then taken over.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;
use weft_api::report;
use weft_desired::policy::{Namespaces, Policy};
use weft_gossip::PeerInfo;
use weft_router::Target;
use weft_wire::PeerName;

use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::state::Sections;
use crate::warning::Warning;
use crate::{Failure, Now};

/// How long a peer whose node is gone may be out of reach before its addresses are taken over.
const TAKEOVER_DELAY: Duration = Duration::from_secs(20);
/// Each node waits this much longer than the one before it by name, so that usually only one takes over.
const TAKEOVER_STAGGER: Duration = Duration::from_secs(15);
/// Nobody waits for more turns.
const MAX_TURNS: usize = 10;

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
    /// Whether any other node is ready.
    pub has_ready_others: bool,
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
    /// The node that each peer runs on, or ran on last.
    nodes: Counted<BTreeMap<PeerName, String>>,
    /// Since when peers are out of reach whose nodes are gone.
    departed: BTreeMap<PeerName, Instant>,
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
        let nodes = state.kubernetes_nodes.iter().filter_map(|(peer, node)| Some((peer.parse().ok()?, node.clone())));
        Self { view: None, policy_changes: 0, nodes: Counted::new(nodes.collect()), departed: BTreeMap::new() }
    }

    /// Counts the changes of policies and namespaces.
    pub(crate) fn policy_changes(&self) -> u64 {
        self.policy_changes
    }

    /// Counts the changes of what [`Self::save`] writes.
    pub(crate) fn saved_changes(&self) -> u64 {
        self.nodes.changes()
    }

    pub(crate) fn save(&self, state: &mut Sections) {
        state.kubernetes_nodes = self.nodes.iter().map(|(peer, node)| (peer.to_string(), node.clone())).collect();
    }

    /// Connects to new nodes and forgets removed ones, unless they are `given` targets.
    pub(crate) fn set_view(&mut self, view: ClusterView, given: &[Target], mesh: &mut Mesh, now: Instant) {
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
    }

    /// Whether this host is a node of a cluster.
    pub(crate) fn is_node(&self) -> bool {
        self.view.is_some()
    }

    /// Whether this node has nobody to reach. It is no fault to be the last one, or the first.
    pub(crate) fn is_only_node(&self) -> bool {
        self.view.as_ref().is_some_and(|view| !view.has_ready_others)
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

    /// Takes over the addresses of peers whose nodes were removed from the cluster.
    pub(crate) fn review(&mut self, mesh: &mut Mesh, now: Instant) {
        let Some(view) = self.view.as_ref().filter(|view| view.are_nodes_current) else {
            return;
        };
        // A list that lacks this node cannot be trusted.
        let Some(own) = view.node_name(mesh.info().node.as_ref()).filter(|own| view.nodes.contains_key(*own)) else {
            return;
        };
        let (us, mut reachable) = (mesh.name(), mesh.reachable());
        for (peer, info) in mesh.links().info().iter().filter(|(peer, _)| reachable.contains(peer)) {
            self.nodes.extend(view.node_name(info.node.as_ref()).map(|node| (*peer, node.to_owned())));
        }
        self.nodes.insert(us, own.to_owned());
        reachable.insert(us);
        let gone = departed(&self.nodes, |node| view.nodes.contains_key(node), &reachable);
        let before_us = self.nodes.range(..us).filter(|(peer, _)| reachable.contains(peer));
        let delay = TAKEOVER_DELAY + before_us.take(MAX_TURNS).map(|_| TAKEOVER_STAGGER).sum();
        self.departed.retain(|peer, _| gone.contains(peer));
        for peer in gone {
            if now.saturating_duration_since(*self.departed.entry(peer).or_insert(now)) >= delay {
                let node = self.nodes.remove(&peer).unwrap_or_default();
                let addresses = mesh.ipam.take_over(peer, now);
                info!(%peer, node, addresses, "took over the addresses of a node that was removed from the cluster");
            }
        }
    }

    pub(crate) fn warnings(&self, now: Now) -> Vec<Warning> {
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
        faults.chain(unknown).chain(unread).collect()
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

/// The unreachable peers whose node has left the cluster or was reinstalled and has a new peer. A node that is merely
/// down is still in the cluster, and its peer keeps everything it owns.
fn departed(
    places: &BTreeMap<PeerName, String>,
    is_node: impl Fn(&str) -> bool,
    reachable: &BTreeSet<PeerName>,
) -> BTreeSet<PeerName> {
    let here = places.iter().filter(|(peer, _)| reachable.contains(peer));
    let replaced: BTreeSet<&str> = here.map(|(_, node)| node.as_str()).collect();
    let away = places.iter().filter(|(peer, _)| !reachable.contains(peer));
    away.filter(|(_, node)| !is_node(node) || replaced.contains(node.as_str())).map(|(peer, _)| *peer).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_down_keeps_its_peer() {
        let peer = |number| PeerName::from_bytes([2, 0, 0, 0, 0, number]);
        let places = [(1, "n1"), (2, "n2"), (3, "n3"), (4, "n4"), (5, "n4"), (6, "n6")];
        let places = places.map(|(number, node)| (peer(number), node.to_owned()));
        let is_node = |node: &str| node != "n3" && node != "n6";
        // 2 is down, 3 was removed, 4 was installed anew as 5, and 6 was removed but runs.
        let reachable = [1, 5, 6].map(peer).into();
        let departed = departed(&places.into(), is_node, &reachable);
        assert_eq!(departed, [3, 4].map(peer).into());
    }
}
