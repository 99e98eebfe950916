//! The API server's objects as weft sees them, and whether updates are arriving.
//!
//! A view is cheap to clone, and clones share the parts that have not changed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Instant, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_kubernetes::{ClusterNetworkPolicy, Namespace, NetworkPolicy, Node, Object, Pod, Update};
use weft_peer::{ClusterPolicy, ClusterView, RunningPods};
use weft_rules::policy::{Labels, Namespaces, Policy, PolicyId};

use super::pod::{self, Name, PodRef};

type Map<T> = Arc<BTreeMap<Name, T>>;

/// All mirrored state.
#[derive(Debug, Clone, Default)]
pub(crate) struct View {
    pub(crate) nodes: Map<NodeInfo>,
    /// The pods of this node.
    pub(crate) pods: Map<PodInfo>,
    pub(crate) namespaces: Map<NamespaceInfo>,
    pub(crate) policies: Map<ClusterPolicy>,
    pub(crate) cluster_policies: Map<ClusterPolicy>,
    /// True if the view was loaded from the last run's cache.
    pub(super) is_resumed: bool,
    pub(super) sync_states: [SyncState; 5],
}

weft_wire::labelled! {
    /// A kind of Kubernetes object, labelled with its name in the API.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) enum Kind {
        Nodes = "nodes",
        Pods = "pods",
        Namespaces = "namespaces",
        Policies = "networkpolicies",
        ClusterPolicies = "clusternetworkpolicies",
    }
}

impl Kind {
    /// The kinds that determine which policies apply to a pod.
    pub(super) const OF_POLICIES: [Self; 3] = [Self::Policies, Self::ClusterPolicies, Self::Namespaces];
}

/// The state of the watch of one kind of object.
#[derive(Debug, Clone, Default)]
pub(super) struct SyncState {
    /// True once all objects of the kind have been listed in this run.
    is_listed: bool,
    /// The time since which no changes have been received, and the reason.
    fault: Option<(Instant, String)>,
}

/// The mirrored data of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeInfo {
    /// The address at which other nodes reach the node.
    pub(super) address: Option<IpAddr>,
    /// The UID of its object; none if the node is known from the last run only.
    pub(super) uid: Option<String>,
    pub(super) is_network_unavailable: bool,
}

/// A pod of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodInfo {
    /// The pod's identity on the API server, for comparison with an engine's labels.
    identity: Pod,
    pub(crate) labels: Labels,
    /// The pod's own addresses, while it runs.
    addresses: Vec<IpAddr>,
}

/// The mirrored data of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NamespaceInfo {
    uid: String,
    labels: Labels,
}

/// A kind of Kubernetes object that the view mirrors.
pub(super) trait Mirrored: Object {
    /// The data that the view keeps of one object.
    type Info: Clone + PartialEq;
    const KIND: Kind;

    /// Extracts the data to keep. Returns `None` if the object is invalid or irrelevant to weft.
    fn info(self) -> Option<Self::Info>;
    fn all(view: &mut View) -> &mut Map<Self::Info>;
}

impl View {
    /// Applies an update; returns whether anything changed.
    pub(super) fn apply<T: Mirrored>(&mut self, update: Update<T>, now: Instant) -> bool {
        let sync_state = &mut self.sync_states[T::KIND as usize];

        match update {
            Update::All(objects) => {
                let is_first_list = !std::mem::replace(&mut sync_state.is_listed, true);
                let objects = objects.into_iter().filter_map(|object| Some((name(&object), object.info()?))).collect();
                let all = T::all(self);
                let differs = **all != objects;
                if differs {
                    *all = Arc::new(objects);
                }
                differs || is_first_list
            }
            Update::Set(object) => {
                let name = name(&object);
                let all = T::all(self);
                let Some(info) = object.info() else {
                    return remove(all, &name);
                };
                let differs = all.get(&name) != Some(&info);
                if differs {
                    Arc::make_mut(all).insert(name, info);
                }
                differs
            }
            Update::Deleted(object) => {
                let name = name(&object);
                let all = T::all(self);
                remove(all, &name)
            }
            Update::Live => sync_state.fault.take().is_some(),
            Update::Fault(error) => {
                let since = sync_state.fault.as_ref().map_or(now, |(since, _)| *since);
                sync_state.fault = Some((since, error.to_string()));
                true
            }
        }
    }

    /// Returns the time since which updates of a kind have been failing, and the reason.
    pub(crate) fn fault(&self, kind: Kind) -> Option<&(Instant, String)> {
        self.sync_states[kind as usize].fault.as_ref()
    }

    /// Returns whether the objects of a kind are up to date.
    pub(crate) fn is_current(&self, kind: Kind) -> bool {
        self.sync_states[kind as usize].is_listed && self.fault(kind).is_none()
    }

    /// Returns whether the policies are known: the current ones or, while the server is unavailable, the last known
    /// ones.
    pub(super) fn has_policies(&self) -> bool {
        Kind::OF_POLICIES.into_iter().all(|kind| {
            let is_listed = self.sync_states[kind as usize].is_listed;
            is_listed || self.is_resumed && self.fault(kind).is_some()
        })
    }

    /// Returns whether pods are up to date while nodes are not. This node may then have been deleted and created again,
    /// which ends its lease.
    pub(super) fn are_nodes_behind_pods(&self) -> bool {
        self.is_current(Kind::Pods) && !self.is_current(Kind::Nodes)
    }

    /// Returns whether every cached kind was received in this run or the last. The next run would treat a missing one
    /// as empty.
    pub(super) fn is_whole(&self) -> bool {
        let kept = [Kind::Nodes, Kind::Namespaces, Kind::Policies, Kind::ClusterPolicies];
        self.is_resumed || kept.iter().all(|kind| self.sync_states[*kind as usize].is_listed)
    }

    /// Returns the reason why one of these kinds is not known.
    pub(crate) fn why_unknown(&self, kinds: &[Kind]) -> String {
        let fault = kinds.iter().find_map(|kind| self.fault(*kind));
        fault.map_or_else(|| "the API server has not answered yet".to_owned(), |(_, why)| why.clone())
    }

    /// Returns the labels of a pod, if it is on this node.
    pub(crate) fn labels(&self, pod: &PodRef) -> Option<&Labels> {
        let found = self.pods.get(&pod.name)?;
        pod.matches(&found.identity).then_some(&found.labels)
    }

    /// Returns the namespaced and the cluster-wide policies.
    pub(super) fn all_policies(&self) -> impl Iterator<Item = &ClusterPolicy> {
        self.policies.values().chain(self.cluster_policies.values())
    }

    /// Returns the pods that have addresses of their own, or none if the pods are not up to date.
    fn running_pods(&self) -> RunningPods {
        if !self.is_current(Kind::Pods) {
            return RunningPods::new();
        }
        let running = self.pods.iter().filter(|(_, pod)| !pod.addresses.is_empty());
        running.map(|(name, pod)| (name.clone(), pod.addresses.clone())).collect()
    }

    /// Converts the view to the form that the peer on this node takes.
    pub(super) fn for_peer(&self, server: String, node: String) -> ClusterView {
        let system = self.namespaces.get(&(String::new(), "kube-system".to_owned()));
        let has_nodes = self.is_resumed || self.sync_states[Kind::Nodes as usize].is_listed;
        let namespaces: Namespaces =
            self.namespaces.iter().map(|((_, name), info)| (name.clone(), info.labels.clone())).collect();
        let mut faults = BTreeMap::new();
        for kind in Kind::ALL {
            if let Some((since, why)) = self.fault(kind) {
                let (kinds, first) = faults.entry(why.clone()).or_insert((Vec::new(), *since));
                kinds.push(kind.label());
                *first = (*first).min(*since);
            }
        }
        ClusterView {
            uid: self.nodes.get(&(String::new(), node.clone())).and_then(|own| own.uid.clone()),
            pods: self.running_pods(),
            server,
            node,
            id: system.map(|system| system.uid.clone()).filter(|uid| !uid.is_empty()),
            nodes: self.nodes.iter().map(|((_, name), info)| (name.clone(), info.address)).collect(),
            nodes_unknown: if has_nodes { None } else { Some(self.why_unknown(&[Kind::Nodes])) },
            are_nodes_current: self.is_current(Kind::Nodes),
            policies: self.all_policies().cloned().collect(),
            namespaces: Arc::new(namespaces),
            current: Kind::ALL.into_iter().map(|kind| (kind.label().to_owned(), self.is_current(kind))).collect(),
            faults,
        }
    }
}

/// Removes an entry, and returns whether it existed. A shared map is copied only if it changes.
fn remove<T: Clone>(map: &mut Map<T>, name: &Name) -> bool {
    map.contains_key(name) && Arc::make_mut(map).remove(name).is_some()
}

fn name(object: &impl Object) -> Name {
    let metadata = object.metadata();
    (metadata.namespace.clone(), metadata.name.clone())
}

impl Mirrored for Node {
    type Info = NodeInfo;
    const KIND: Kind = Kind::Nodes;

    fn info(self) -> Option<Self::Info> {
        self.can_run_weft().then(|| NodeInfo {
            address: self.address(),
            uid: Some(self.metadata.uid.clone()),
            is_network_unavailable: self.is_network_unavailable(),
        })
    }

    fn all(view: &mut View) -> &mut Map<Self::Info> {
        &mut view.nodes
    }
}

impl Mirrored for Pod {
    type Info = PodInfo;
    const KIND: Kind = Kind::Pods;

    fn info(self) -> Option<PodInfo> {
        let labels = pod::labels(&self);
        let addresses = self.running_addresses();
        Some(PodInfo { identity: self.identity(), labels, addresses })
    }

    fn all(view: &mut View) -> &mut Map<PodInfo> {
        &mut view.pods
    }
}

impl Mirrored for Namespace {
    type Info = NamespaceInfo;
    const KIND: Kind = Kind::Namespaces;

    fn info(self) -> Option<NamespaceInfo> {
        Some(NamespaceInfo { uid: self.metadata.uid, labels: self.metadata.labels })
    }

    fn all(view: &mut View) -> &mut Map<NamespaceInfo> {
        &mut view.namespaces
    }
}

impl Mirrored for NetworkPolicy {
    type Info = ClusterPolicy;
    const KIND: Kind = Kind::Policies;

    fn info(self) -> Option<ClusterPolicy> {
        let created = self.metadata.creation_timestamp.as_deref();
        let since = created.and_then(unix_seconds).unwrap_or_default();
        read_policy(name(&self), self.spec, since)
    }

    fn all(view: &mut View) -> &mut Map<ClusterPolicy> {
        &mut view.policies
    }
}

impl Mirrored for ClusterNetworkPolicy {
    type Info = ClusterPolicy;
    const KIND: Kind = Kind::ClusterPolicies;

    fn info(self) -> Option<ClusterPolicy> {
        self.0.info()
    }

    fn all(view: &mut View) -> &mut Map<ClusterPolicy> {
        &mut view.cluster_policies
    }
}

/// Parses a policy, which is cluster-wide if it has no namespace. A policy that is not understood denies all traffic.
/// Returns `None` if its name is invalid, which the server never allows.
pub(super) fn read_policy((namespace, name): Name, spec: Value, since: u64) -> Option<ClusterPolicy> {
    let id = if namespace.is_empty() { PolicyId::of_cluster(&name) } else { PolicyId::new(&namespace, &name) };
    let closed = Policy::closed(id.ok()?, &spec);
    let mut manifest = closed.to_json();
    manifest["spec"] = spec;
    let (policy, fault) = match Policy::new(manifest) {
        Ok(policy) => (policy, None),
        Err(error) => (closed, Some(error.to_string())),
    };
    Some(ClusterPolicy { policy: Arc::new(policy), since, fault })
}

/// Parses a time such as `2026-01-31T12:00:00Z` (RFC 3339, as the API writes it) to seconds since 1970.
fn unix_seconds(text: &str) -> Option<u64> {
    Some(humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

#[cfg(test)]
mod tests;
