//! Applies changes in this node's Kubernetes cluster to peers, policies and pods.
//!
//! Peers publish which node they run on. This is persisted, so that a long-unreachable peer is still known when its
//! node is removed from the cluster; its addresses are then taken over.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;
use weft_api::ContainerId;
use weft_api::policy::SetLabels;
use weft_api::report as out;
use weft_gossip::PeerInfo;
use weft_router::Target;
use weft_wire::PeerName;

use super::Node;
use crate::event::Failure;
use crate::kubernetes::{Kind, Kubernetes, PodRef, View, departed};

/// How long a peer whose node is gone may be out of reach before its addresses are taken over.
const TAKEOVER_DELAY: Duration = Duration::from_secs(20);
/// Each node waits this much longer than the one before it by name, so that usually only one takes over.
const TAKEOVER_STAGGER: Duration = Duration::from_secs(15);
/// Nobody waits for more turns.
const MAX_TURNS: u32 = 10;

/// The cluster, as it was when the node followed it last.
#[derive(Debug, Default)]
pub(super) struct Cluster {
    pub(super) kubernetes: Option<Kubernetes>,
    view: View,
    /// Since when peers are out of reach whose nodes are gone.
    departed: BTreeMap<PeerName, Instant>,
}

impl Cluster {
    pub(super) fn new(kubernetes: Option<Kubernetes>) -> Self {
        Self {
            kubernetes,
            ..Self::default()
        }
    }

    /// The addresses of all nodes but this one.
    fn others(&self, own: &str) -> BTreeSet<IpAddr> {
        let nodes = self.view.nodes.iter();
        let others = nodes.filter(|((_, name), _)| name != own);
        others.filter_map(|(_, address)| *address).collect()
    }

    /// Warnings for the operator.
    pub(super) fn warnings(&self) -> Vec<String> {
        let Some(kubernetes) = &self.kubernetes else {
            return Vec::new();
        };
        let (server, node) = (kubernetes.server(), kubernetes.node());
        let faults = self.view.faults(Instant::now()).into_iter();
        let faults = faults.map(|fault| {
            format!("the Kubernetes API server {server} sent {fault}; the last known state stays in force")
        });
        let is_unknown = self.view.is_current(Kind::Nodes) && !self.view.has_node(node);
        let unknown = is_unknown.then(|| {
            format!(
                "the Kubernetes cluster has no node {node}: name this one with --kubernetes-node"
            )
        });
        let policies = self.view.policies.values();
        let unread = policies.filter_map(|info| {
            let (id, fault) = (&info.policy.id, info.fault.as_ref()?);
            Some(format!(
                "the network policy {id} is not understood, so it allows nothing: {fault}"
            ))
        });
        faults.chain(unknown).chain(unread).collect()
    }

    pub(super) fn report(&self) -> Option<out::Kubernetes> {
        let kubernetes = self.kubernetes.as_ref()?;
        let watches = self.view.watches();
        Some(out::Kubernetes {
            server: kubernetes.server(),
            node: kubernetes.node().to_owned(),
            nodes: self.view.nodes.len(),
            policies: self.view.policies.len(),
            current: watches.map(|(kind, is)| (kind.to_owned(), is)).collect(),
        })
    }
}

impl Node {
    /// Updates peers, policies and pod labels to match the API server.
    pub(super) fn follow_cluster(&mut self) {
        let Some(kubernetes) = &mut self.cluster.kubernetes else {
            return;
        };
        let (view, own) = (kubernetes.view(), kubernetes.node().to_owned());
        let others = self.cluster.others(&own);
        let before = std::mem::replace(&mut self.cluster.view, view.clone());
        if !Arc::ptr_eq(&before.nodes, &view.nodes) {
            self.follow_nodes(&others, &self.cluster.others(&own));
        }
        let is_same = Arc::ptr_eq(&before.policies, &view.policies)
            && Arc::ptr_eq(&before.namespaces, &view.namespaces);
        if !is_same {
            let policies = view.policies.values();
            let policies = policies.map(|info| (info.policy.clone(), info.since));
            self.serve_policies(policies.collect(), view.namespace_labels());
        }
        if !Arc::ptr_eq(&before.pods, &view.pods) {
            self.follow_pods(&view);
        }
        self.tell_node(&view, &own);
    }

    /// Connects to new nodes and stops connecting to removed ones.
    fn follow_nodes(&mut self, before: &BTreeSet<IpAddr>, after: &BTreeSet<IpAddr>) {
        let target = |address: &IpAddr| Target {
            host: address.to_string(),
            port: None,
        };
        let now = Instant::now();
        let new: Vec<Target> = after.difference(before).map(target).collect();
        if !new.is_empty() {
            self.peer.router.connect(&new, false, now);
        }
        let given = &self.config.mesh.targets;
        let gone = before.difference(after).map(target);
        let gone: Vec<Target> = gone.filter(|target| !given.contains(target)).collect();
        if !gone.is_empty() {
            self.peer.router.forget(&gone, now);
        }
    }

    /// Takes over the labels of this node's pods, as far as they are on the network.
    fn follow_pods(&mut self, view: &View) {
        let bindings = self.persisted.state.bindings.iter();
        let containers: BTreeSet<String> = bindings.map(|b| b.container.clone()).collect();
        for container in containers {
            let labels = self.containers.labels.of_engine(&container);
            let pod = labels.and_then(PodRef::of);
            let told = pod.and_then(|pod| view.labels(&pod).cloned());
            if let (Some(engine), Ok(id)) = (told, ContainerId::new(container)) {
                let told = SetLabels {
                    engine: Some(engine),
                    operator: None,
                };
                self.set_labels(&id, told);
            }
        }
    }

    /// Publishes which node this peer runs on.
    fn tell_node(&mut self, view: &View, own: &str) {
        let cluster = view.cluster().filter(|_| view.has_node(own));
        let Some(node) = cluster.map(|cluster| format!("{cluster}/{own}")) else {
            return;
        };
        if self.config.node.as_ref() != Some(&node) && node.len() <= PeerInfo::MAX_NODE {
            self.config.node = Some(node);
            self.peer.set_info(self.config.peer_info(), Instant::now());
        }
    }

    /// Why no address can be allocated yet. A peer unaware of other nodes would create its own ring, and when two rings
    /// meet, containers lose their addresses.
    pub(super) fn awaits_nodes(&self) -> Option<Failure> {
        let kubernetes = self.cluster.kubernetes.as_ref()?;
        let view = &self.cluster.view;
        // While a cloud has yet to tell the nodes' addresses, they do not find each other.
        let own = (String::new(), kubernetes.node().to_owned());
        let lacks_address = view.nodes.get(&own) == Some(&None);
        let has_ring = || self.peer.ipam.iter().any(|a| a.status().ring.is_some());
        if (view.has_nodes() && !lacks_address) || has_ring() {
            return None;
        }
        let why = match lacks_address {
            true => "this one has no InternalIP there yet".to_owned(),
            false => view.why_unknown(&[Kind::Nodes]),
        };
        let error = format!("it is not known which nodes the Kubernetes cluster has: {why}");
        Some(Failure::unavailable(error).hint("no address is given out before; try again"))
    }

    /// A pod's current labels from the API server, if it is on this node.
    pub(super) fn present_labels(&self, told: &SetLabels) -> Option<weft_desired::policy::Labels> {
        let pod = PodRef::of(told.engine.as_ref()?)?;
        self.cluster.view.labels(&pod).cloned()
    }

    /// Takes over the addresses of peers whose nodes were removed from the cluster.
    pub(super) fn review_cluster(&mut self, now: Instant) {
        let view = &self.cluster.view;
        let (Some(cluster), Some(own)) = (view.cluster(), &self.config.node) else {
            return;
        };
        let name = |node: &str| -> Option<String> {
            let (of, name) = node.split_once('/')?;
            (of == cluster).then(|| name.to_owned())
        };
        // A list that lacks this node cannot be trusted.
        let own = name(own).filter(|own| view.has_node(own));
        let Some(own) = own.filter(|_| view.is_current(Kind::Nodes)) else {
            return;
        };
        let mut reachable = self.peer.reachable();
        reachable.insert(self.config.name);
        let mut places = self.persisted.state.nodes_of_peers();
        places.insert(self.config.name, own);
        let peers = self.peer.links().info().iter();
        for (peer, info) in peers.filter(|(peer, _)| reachable.contains(peer)) {
            if let Some(node) = info.node.as_deref().and_then(name) {
                places.insert(*peer, node);
            }
        }
        let gone = departed(&places, |node| view.has_node(node), &reachable);
        let before = places.keys().filter(|peer| reachable.contains(peer));
        let turn = before.filter(|peer| **peer < self.config.name).count();
        let turn = u32::try_from(turn).unwrap_or(MAX_TURNS).min(MAX_TURNS);
        let since = &mut self.cluster.departed;
        since.retain(|peer, _| gone.contains(peer));
        for peer in gone {
            let waited = now.saturating_duration_since(*since.entry(peer).or_insert(now));
            if waited < TAKEOVER_DELAY + TAKEOVER_STAGGER * turn {
                continue;
            }
            let node = places.remove(&peer).unwrap_or_default();
            let addresses = self.peer.ipam.take_over(peer, now);
            info!(%peer, node, addresses, "took over the addresses of a node that was removed from the cluster");
        }
        let places = places.into_iter();
        let places = places
            .map(|(peer, node)| (peer.to_string(), node))
            .collect();
        if self.persisted.state.kubernetes_nodes != places {
            self.persisted.state.kubernetes_nodes = places;
            self.persisted.save();
        }
    }
}
