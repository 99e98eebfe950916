//! Prunes the broadcast trees to the hosts that listen to a multicast group.
//!
//! Invariant: a host that has not listed its groups gets all of them.

use std::collections::{BTreeMap, BTreeSet};

use weft_wire::{MacAddr, PeerName};

use super::routes::Routes;

/// The most groups in the whole network for which trees are pruned. With more, all are flooded.
const MAX_PRUNED_GROUPS: usize = 1024;

/// The neighbours that lead to the listeners of each multicast group. The default prunes nothing.
#[derive(Debug, Clone, Default)]
pub struct GroupHops {
    /// The neighbours behind which all hosts have listed their groups.
    selective: BTreeSet<PeerName>,
    by_group: BTreeMap<MacAddr, BTreeSet<PeerName>>,
}

impl GroupHops {
    /// Computes the neighbours from the groups that hosts have `listed`.
    pub fn new(routes: &Routes, listed: &BTreeMap<PeerName, BTreeSet<MacAddr>>) -> Self {
        let mut listeners = BTreeMap::<MacAddr, Vec<PeerName>>::new();
        for (peer, groups) in listed {
            for group in groups {
                listeners.entry(*group).or_default().push(*peer);
            }
            if listeners.len() > MAX_PRUNED_GROUPS {
                return Self::default();
            }
        }
        let unlisted = routes.control.keys().copied().filter(|peer| !listed.contains_key(peer));
        let unselective = routes.flood_hops_to(unlisted);
        Self {
            selective: listed.keys().copied().filter(|peer| !unselective.contains(peer)).collect(),
            by_group: listeners.into_iter().map(|(group, peers)| (group, routes.flood_hops_to(peers))).collect(),
        }
    }

    /// Returns whether a neighbour needs the frames of a group, for itself or to pass them on.
    pub fn needs(&self, neighbour: PeerName, group: MacAddr) -> bool {
        !self.selective.contains(&neighbour) || self.by_group.get(&group).is_some_and(|hops| hops.contains(&neighbour))
    }
}
