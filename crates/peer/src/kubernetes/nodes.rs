//! Which peer runs on which node, and what follows for their addresses.
//!
//! A Node object that exists is its peer's lease, and a deleted one is the reason for a takeover. Three rules keep two
//! peers from using one range, also across partitions:
//!
//! 1. A node takes a peer over, or votes for that, only while it has *all* listed nodes in reach and shares their rings.
//!    So no listed node is taken over, and no range is taken twice.
//! 2. The peer of a listed node therefore needs no acknowledgement from an elector that is a node.
//! 3. A peer whose Node object was deleted uses none of its ranges until it has met the condition of rule 1 itself, or
//!    owns nothing. Only then does it know whether it was taken over. A Node that is made again has another UID.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::info;
use weft_ipam::{Allocator, Listing};
use weft_wire::PeerName;

use super::ClusterView;
use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::state::Sections;
use crate::warning::Warning;
use crate::{Config, Rule};

/// How long all listed nodes must have been in reach before that counts. A link that has died is noticed in this time.
const SETTLE_TIME: Duration = Duration::from_secs(20);
/// How long a peer whose node is gone may be out of reach before its addresses are taken over.
const TAKEOVER_DELAY: Duration = Duration::from_secs(20);
/// Each node waits this much longer than the one before it by name, so that usually only one takes over.
const TAKEOVER_STAGGER: Duration = Duration::from_secs(15);
/// Nobody waits for more turns.
const MAX_TURNS: usize = 10;
/// How many nodes a warning names.
const MAX_NAMED: usize = 8;

/// The peers' places in the cluster.
#[derive(Debug)]
pub(super) struct Nodes {
    /// The node that each peer runs on, or ran on last. This is saved, so that a long-unreachable peer is still known
    /// when its node is deleted.
    places: Counted<BTreeMap<PeerName, String>>,
    /// The UID of the Node object that is the lease on our ranges.
    own_uid: Counted<Option<String>>,
    /// Since when a peer of every listed node is in reach.
    complete_since: Option<Instant>,
    /// Since when peers are out of reach whose nodes are gone.
    departed: BTreeMap<PeerName, Instant>,
    is_fenced: bool,
}

impl Nodes {
    pub(super) fn new(state: &Sections) -> Self {
        let mut places = BTreeMap::new();
        let mut own_uid = None;
        for (peer, saved) in &state.kubernetes_nodes {
            let (node, uid) = saved.split_once('/').unzip();
            own_uid = own_uid.or(uid.map(str::to_owned));
            if let Ok(peer) = peer.parse() {
                places.insert(peer, node.unwrap_or(saved).to_owned());
            }
        }
        Self {
            places: Counted::new(places),
            own_uid: Counted::new(own_uid),
            complete_since: None,
            departed: BTreeMap::new(),
            is_fenced: false,
        }
    }

    /// Counts the changes of what [`Self::save`] writes.
    pub(super) fn saved_changes(&self) -> u64 {
        self.places.changes() + self.own_uid.changes()
    }

    /// Our own entry is `NODE/UID`. Release 0.2.0 replaces that entry, but would refuse a further section.
    pub(super) fn save(&self, us: PeerName, state: &mut Sections) {
        for (peer, node) in self.places.iter() {
            let saved = match &*self.own_uid {
                Some(uid) if *peer == us => format!("{node}/{uid}"),
                Some(_) | None => node.clone(),
            };
            state.kubernetes_nodes.insert(peer.to_string(), saved);
        }
    }

    /// The peers that run on nodes, or did.
    pub(super) fn peers(&self) -> impl Iterator<Item = PeerName> {
        self.places.keys().copied()
    }

    /// Whether this peer gives out no address, because its Node object was deleted.
    pub(super) fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    /// Notes where the reachable peers run, and tells the allocators what they may use.
    pub(super) fn observe(&mut self, view: &ClusterView, mesh: &mut Mesh, config: &Config, now: Instant) {
        let reachable = mesh.reachable();
        for (peer, info) in mesh.links().info().iter().filter(|(peer, _)| reachable.contains(peer)) {
            if let Some(node) = view.node_name(info.node.as_ref()) {
                self.place(*peer, node);
            }
        }
        if let Some(node) = view.node_name(mesh.info().node.as_ref()) {
            self.place(mesh.name(), node);
        }
        let is_complete = view.are_nodes_current && self.unreached(view, mesh).is_empty();
        self.complete_since = is_complete.then(|| self.complete_since.unwrap_or(now));

        let is_settled = self.is_settled(mesh, now);
        let may_adopt = self.own_uid.is_none() || is_settled || !mesh.ipam().iter().any(Allocator::is_owner);
        if view.are_nodes_current {
            if view.uid.is_some() && (may_adopt || !config.keeps(Rule::NodeUid)) {
                self.own_uid.update(view.uid.clone());
            }
            self.is_fenced = *self.own_uid != view.uid && !is_settled;
        }
        let is_listed = view.are_nodes_current && view.uid.is_some() && !self.is_fenced;
        let listing = Listing {
            guarantors: if is_listed { self.peers().collect() } else { BTreeSet::new() },
            is_fenced: self.is_fenced,
            defers_takeovers: !is_settled && config.keeps(Rule::NodesVote),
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
        let gone = departed(&self.places, |node| view.nodes.contains_key(node), &reachable);
        let before_us = self.places.range(..us).filter(|(peer, _)| reachable.contains(peer));
        let delay = TAKEOVER_DELAY + before_us.take(MAX_TURNS).map(|_| TAKEOVER_STAGGER).sum();
        let may_take_over = self.is_settled(mesh, now) || !config.keeps(Rule::AllNodes);
        let complete_since = self.complete_since;
        self.departed.retain(|peer, _| gone.contains(peer));
        for peer in gone {
            let departed_since = *self.departed.entry(peer).or_insert(now);
            // The turns begin anew when the last node returns, or all would take over at that moment.
            let since = complete_since.map_or(departed_since, |complete| complete.max(departed_since));
            if may_take_over && now.saturating_duration_since(since) >= delay {
                let node = self.places.remove(&peer).unwrap_or_default();
                self.departed.remove(&peer);
                let addresses = mesh.ipam.take_over(peer, now);
                info!(%peer, node, addresses, "took over the addresses of a node that was removed from the cluster");
            }
        }
    }

    /// Warns if this node, or the addresses of a deleted one, wait for nodes that are out of reach.
    pub(super) fn warning(&self, view: &ClusterView, mesh: &Mesh) -> Option<Warning> {
        let unreached = self.unreached(view, mesh);
        let awaited = named(unreached.iter().copied());
        if self.is_fenced {
            let awaited = if unreached.is_empty() {
                "all have been in reach for a while".to_owned()
            } else {
                format!("{awaited} is in reach or deleted")
            };
            return Some(Warning::KubernetesNodeDeleted { node: view.node.clone(), awaited });
        }
        if unreached.is_empty() || self.departed.is_empty() {
            return None;
        }
        let deleted = named(self.departed.keys().filter_map(|peer| self.places.get(peer)).map(String::as_str));
        Some(Warning::KubernetesTakeoverWaits { deleted, awaited })
    }

    fn place(&mut self, peer: PeerName, node: &str) {
        if self.places.get(&peer).is_none_or(|known| known != node) {
            self.places.insert(peer, node.to_owned());
        }
    }

    /// The listed nodes, other than this one, of which no peer is in reach.
    fn unreached<'a>(&self, view: &'a ClusterView, mesh: &Mesh) -> Vec<&'a str> {
        let reached: BTreeSet<&String> = mesh.reachable().iter().filter_map(|peer| self.places.get(peer)).collect();
        let others = view.nodes.keys().filter(|node| **node != view.node);
        others.filter(|node| !reached.contains(node)).map(String::as_str).collect()
    }

    /// Whether all listed nodes are in reach and know what we know of the rings.
    fn is_settled(&self, mesh: &Mesh, now: Instant) -> bool {
        let has_lasted = self.complete_since.is_some_and(|since| now.saturating_duration_since(since) >= SETTLE_TIME);
        has_lasted && mesh.ipam().iter().all(Allocator::is_in_sync)
    }
}

fn named<'a>(nodes: impl Iterator<Item = &'a str>) -> String {
    nodes.take(MAX_NAMED).collect::<Vec<_>>().join(", ")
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
