//! The networks that take the fast datapath: the default one, and those that both hosts list in `--fastdp-networks`.
//!
//! A host publishes a network once the VXLAN for it is up, so no frame is sent to a kernel that would drop it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use weft_gossip::{Entry, Topic};
use weft_wire::{NetworkKey, PeerName};

use crate::mesh::Mesh;

/// The networks, beside the default one, whose frames each host accepts in clear.
#[derive(Debug, Default)]
pub(crate) struct FastNetworks {
    own: BTreeSet<NetworkKey>,
    remote: BTreeMap<PeerName, BTreeSet<NetworkKey>>,
    /// The networks whose VXLANs are up; `None` until the kernel has reported, since an earlier run's may be in use.
    devices: Option<BTreeSet<NetworkKey>>,
}

impl FastNetworks {
    pub(crate) fn set_devices(&mut self, networks: BTreeSet<NetworkKey>) {
        self.devices = Some(networks);
    }

    /// Publishes those of the listed networks that have their VXLANs, and withdraws all others. Returns the networks for
    /// which that is a change.
    pub(crate) fn publish<'a>(
        &mut self,
        listed: impl Iterator<Item = &'a NetworkKey>,
        mesh: &mut Mesh,
        now: Instant,
    ) -> Vec<NetworkKey> {
        let own = listed.filter(|key| self.devices.as_ref().is_none_or(|up| up.contains(key))).cloned().collect();
        let before = std::mem::replace(&mut self.own, own);
        for key in self.own.difference(&before) {
            mesh.publish(Entry::FastNetwork(key.clone()), now);
        }
        for key in before.difference(&self.own) {
            mesh.withdraw(&Topic::FastNetwork(key.clone()), now);
        }
        before.symmetric_difference(&self.own).cloned().collect()
    }

    pub(crate) fn add_remote(&mut self, peer: PeerName, network: NetworkKey) {
        self.remote.entry(peer).or_default().insert(network);
    }

    pub(crate) fn remove_remote(&mut self, peer: PeerName, network: &NetworkKey) {
        if let Some(networks) = self.remote.get_mut(&peer) {
            networks.remove(network);
        }
    }

    pub(super) fn forget(&mut self, peer: PeerName) {
        self.remote.remove(&peer);
    }

    /// Returns whether both this host and a peer have a network on the fast datapath.
    pub(super) fn is_shared(&self, network: &NetworkKey, peer: PeerName) -> bool {
        let is_of_peer = self.remote.get(&peer).is_some_and(|networks| networks.contains(network));
        *network == NetworkKey::Default || is_of_peer && self.own.contains(network)
    }

    /// Returns the networks that both this host and a peer have on the fast datapath.
    pub(super) fn shared_with(&self, peer: PeerName) -> Vec<NetworkKey> {
        let own = [&NetworkKey::Default].into_iter().chain(&self.own);
        own.filter(|network| self.is_shared(network, peer)).cloned().collect()
    }
}
