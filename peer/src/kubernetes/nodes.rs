//! Tracks which peer runs on which node, and fences or takes over the addresses of deleted nodes.
//!
//! A Node object that exists is its peer's lease, and a deleted one is the reason for a takeover. Three rules keep two
//! peers from using one range, also across partitions:
//!
//! 1. A node takes a peer over, or votes for that, only while it reaches *all* listed nodes and shares their rings.
//!    So no listed node is taken over, and no range is taken twice.
//! 2. The peer of a listed node therefore needs no acknowledgement from an elector that is a node.
//! 3. A peer whose Node object was deleted uses none of its ranges until it has met the condition of rule 1 itself, or
//!    owns nothing. Only then does it know whether it was taken over. A recreated Node has another UID.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::info;
use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_ipam::{Allocator, Listing};
use weft_wire::PeerName;

use super::ClusterView;
use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::state::Sections;
use crate::warning::MAX_NAMED;
use crate::{Config, Rule};

/// The time for which all listed nodes must have been reachable before this node ends its fence or takes a
/// deleted node over. A link that has died is noticed in this time.
const ALL_NODES_REACHABLE_TIME: Duration = Duration::from_secs(20);
/// The time for which the peer of a deleted node must be unreachable before its addresses are taken over.
const NODE_TAKEOVER_DELAY: Duration = Duration::from_secs(20);
/// The extra time that each node waits after the one before it by peer name, so that usually only one takes over.
const NODE_TAKEOVER_STAGGER: Duration = Duration::from_secs(15);
/// The maximum number of [`NODE_TAKEOVER_STAGGER`] turns that a node waits, which bounds the delay in a large cluster.
const MAX_TAKEOVER_TURNS: usize = 10;

/// The node that each peer runs on, and this node's state in fencing and takeovers.
#[derive(Debug)]
pub(super) struct Nodes {
    /// The node that each peer runs on, or ran on last. This is saved, so that a long-unreachable peer is still known
    /// when its node is deleted.
    node_of_peer: Counted<BTreeMap<PeerName, String>>,
    /// The UID of the Node object that is the lease on our ranges.
    own_uid: Counted<Option<String>>,
    /// The time since which a peer of every listed node has been reachable.
    all_reachable_since: Option<Instant>,
    /// The peers whose nodes are gone, each with the time since which it has been unreachable.
    departed: BTreeMap<PeerName, Instant>,
    is_fenced: bool,
}

impl Nodes {
    pub(super) fn new(state: &Sections) -> Self {
        let mut node_of_peer = BTreeMap::new();
        let mut own_uid = None;
        for (peer, saved) in &state.kubernetes_nodes {
            let (node, uid) = saved.split_once('/').unzip();
            own_uid = own_uid.or(uid.map(str::to_owned));
            if let Ok(peer) = peer.parse() {
                node_of_peer.insert(peer, node.unwrap_or(saved).to_owned());
            }
        }
        Self {
            node_of_peer: Counted::new(node_of_peer),
            own_uid: Counted::new(own_uid),
            all_reachable_since: None,
            departed: BTreeMap::new(),
            is_fenced: false,
        }
    }

    /// Counts the changes of what [`Self::save`] writes.
    pub(super) fn saved_changes(&self) -> u64 {
        self.node_of_peer.changes() + self.own_uid.changes()
    }

    /// Saves each peer's node. This peer's own entry is `NODE/UID`.
    pub(super) fn save(&self, us: PeerName, state: &mut Sections) {
        for (peer, node) in self.node_of_peer.iter() {
            let saved = match &*self.own_uid {
                Some(uid) if *peer == us => format!("{node}/{uid}"),
                Some(_) | None => node.clone(),
            };
            state.kubernetes_nodes.insert(peer.to_string(), saved);
        }
    }

    /// Returns the peers that run on nodes, or did.
    pub(super) fn peers(&self) -> impl Iterator<Item = PeerName> {
        self.node_of_peer.keys().copied()
    }

    /// Returns whether this peer gives out no address, because its Node object was deleted.
    pub(super) fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    /// Records the nodes of the reachable peers, decides whether this node is fenced, and updates the allocators'
    /// listing.
    pub(super) fn update(&mut self, view: &ClusterView, mesh: &mut Mesh, config: &Config, now: Instant) {
        let reachable = mesh.reachable();
        for (peer, info) in mesh.links().info().iter().filter(|(peer, _)| reachable.contains(peer)) {
            if let Some(node) = view.node_name(info.node.as_ref()) {
                self.set_node(*peer, node);
            }
        }
        if let Some(node) = view.node_name(mesh.info().node.as_ref()) {
            self.set_node(mesh.name(), node);
        }

        let are_all_reachable = view.are_nodes_current && self.unreachable_nodes(view, &reachable).is_empty();
        self.all_reachable_since = if are_all_reachable { self.all_reachable_since.or(Some(now)) } else { None };

        let is_in_sync_with_all = self.is_in_sync_with_all(mesh, now);
        let may_adopt_uid =
            self.own_uid.is_none() || is_in_sync_with_all || !mesh.ipam().iter().any(Allocator::is_owner);
        if view.are_nodes_current {
            if view.uid.is_some() && (may_adopt_uid || !config.is_rule_enabled(Rule::NodeUid)) {
                self.own_uid.update(view.uid.clone());
            }
            self.is_fenced = *self.own_uid != view.uid && !is_in_sync_with_all;
        }

        let is_listed = view.are_nodes_current && view.uid.is_some() && !self.is_fenced;
        let listing = Listing {
            guarantors: if is_listed { self.peers().collect() } else { BTreeSet::new() },
            is_fenced: self.is_fenced,
            defers_takeovers: !is_in_sync_with_all && config.is_rule_enabled(Rule::NodesVote),
            ..Listing::default()
        };
        mesh.ipam.set_listing(listing, now);
    }

    /// Takes over the addresses of peers whose nodes were deleted.
    pub(super) fn take_over_departed(&mut self, view: &ClusterView, mesh: &mut Mesh, config: &Config, now: Instant) {
        // A list that lacks this node cannot be trusted.
        if !view.are_nodes_current || !view.nodes.contains_key(&view.node) {
            return;
        }
        let us = mesh.name();
        let mut reachable = mesh.reachable();
        reachable.insert(us);
        let gone = departed(&self.node_of_peer, |node| view.nodes.contains_key(node), &reachable);
        let before_us = self.node_of_peer.range(..us).filter(|(peer, _)| reachable.contains(peer));
        let delay = NODE_TAKEOVER_DELAY + before_us.take(MAX_TAKEOVER_TURNS).map(|_| NODE_TAKEOVER_STAGGER).sum();

        let may_take_over = self.is_in_sync_with_all(mesh, now) || !config.is_rule_enabled(Rule::AllNodes);
        let all_reachable_since = self.all_reachable_since;
        self.departed.retain(|peer, _| gone.contains(peer));
        for peer in gone {
            let departed_since = *self.departed.entry(peer).or_insert(now);
            // The turns restart when the last node returns, or all nodes would take over at that moment.
            let since = all_reachable_since.map_or(departed_since, |since| since.max(departed_since));
            if may_take_over && now.saturating_duration_since(since) >= delay {
                let node = self.node_of_peer.remove(&peer).unwrap_or_default();
                self.departed.remove(&peer);
                let addresses = mesh.ipam.take_over(peer, now);
                info!(%peer, node, addresses, "took over the addresses of a node that was removed from the cluster");
            }
        }
    }

    /// Returns a warning if this node, or the takeover of a deleted one, waits for unreachable nodes.
    pub(super) fn warning(&self, view: &ClusterView, mesh: &Mesh) -> Option<Problem> {
        let unreachable = self.unreachable_nodes(view, &mesh.reachable());
        let awaited = join_names(unreachable.iter().copied());
        if self.is_fenced {
            let awaited = if unreachable.is_empty() {
                let seconds = ALL_NODES_REACHABLE_TIME.as_secs();
                format!("it has reached all listed nodes for {seconds} s and has their address ranges")
            } else {
                format!("each of these nodes is reachable again or deleted: {awaited}")
            };
            let node = &view.node;
            let text = format!(
                "the node {node} was deleted from the Kubernetes cluster, so another node may have taken its addresses over: it gives out no address until {awaited}"
            );
            return Some(Problem::new(Code::KubernetesNodeDeleted, SubjectKind::Host.named(node), text));
        }
        if unreachable.is_empty() || self.departed.is_empty() {
            return None;
        }
        let deleted =
            join_names(self.departed.keys().filter_map(|peer| self.node_of_peer.get(peer)).map(String::as_str));
        let text = format!(
            "the addresses of the deleted node {deleted} are not taken over while {awaited} is unreachable: bring each such node back or delete it, or run `weft host remove` for the deleted node on one host"
        );
        Some(Problem::new(Code::KubernetesNodeDeleted, SubjectKind::Host.named(deleted), text))
    }

    fn set_node(&mut self, peer: PeerName, node: &str) {
        if self.node_of_peer.get(&peer).is_none_or(|known| known != node) {
            self.node_of_peer.insert(peer, node.to_owned());
        }
    }

    /// Returns the listed nodes, other than this one, on which no `reachable` peer runs.
    fn unreachable_nodes<'a>(&self, view: &'a ClusterView, reachable: &BTreeSet<PeerName>) -> Vec<&'a str> {
        let reached: BTreeSet<&String> = reachable.iter().filter_map(|peer| self.node_of_peer.get(peer)).collect();
        view.nodes.keys().filter(|node| **node != view.node && !reached.contains(node)).map(String::as_str).collect()
    }

    /// Returns whether all listed nodes have been reachable for long enough, and have the same rings as this one.
    fn is_in_sync_with_all(&self, mesh: &Mesh, now: Instant) -> bool {
        let has_lasted = self
            .all_reachable_since
            .is_some_and(|since| now.saturating_duration_since(since) >= ALL_NODES_REACHABLE_TIME);
        has_lasted && mesh.ipam().iter().all(Allocator::is_in_sync)
    }
}

fn join_names<'a>(nodes: impl Iterator<Item = &'a str>) -> String {
    nodes.take(MAX_NAMED).collect::<Vec<_>>().join(", ")
}

/// Returns the unreachable peers whose node has left the cluster or was reinstalled and has a new peer. A node that is
/// merely down is still in the cluster, and its peer keeps everything it owns.
fn departed(
    node_of_peer: &BTreeMap<PeerName, String>,
    is_node: impl Fn(&str) -> bool,
    reachable: &BTreeSet<PeerName>,
) -> BTreeSet<PeerName> {
    let nodes_with_reachable_peer: BTreeSet<&str> =
        node_of_peer.iter().filter(|(peer, _)| reachable.contains(peer)).map(|(_, node)| node.as_str()).collect();
    node_of_peer
        .iter()
        .filter(|(peer, _)| !reachable.contains(peer))
        .filter(|(_, node)| !is_node(node) || nodes_with_reachable_peer.contains(node.as_str()))
        .map(|(peer, _)| *peer)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, number])
    }

    #[test]
    fn only_unreachable_peers_of_deleted_or_reinstalled_nodes_have_departed() {
        let node_of_peer = [(1, "n1"), (2, "n2"), (3, "n3"), (4, "n4"), (5, "n4"), (6, "n6")]
            .map(|(number, node)| (peer(number), node.to_owned()));
        // 2 is down, 3 was removed, 4 was reinstalled as 5, and 6 was removed but runs.
        let reachable = [1, 5, 6].map(peer).into();
        let departed = departed(&node_of_peer.into(), |node| node != "n3" && node != "n6", &reachable);
        assert_eq!(departed, [3, 4].map(peer).into());
    }
}
