//! The datapath of each remote MAC: the kernel sends its frames to the router, or through the VXLAN of the fast
//! datapath.
//!
//! Invariant: a network's VXLAN has the MACs of exactly the peers that the router last chose, and that have the network
//! on the fast datapath too. The exception is a peer whose router is dead while its kernel still answers: it keeps the
//! MACs it had.

mod networks;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use tracing::{info, warn};
use weft_router::Datapath;
use weft_router::frames::macs::table::Location;
use weft_rules::Placement;
use weft_wire::{NetworkKey, PeerName};

use self::networks::FastNetworks;
use crate::counted::Counted;
use crate::mesh::{Key, Mesh};

/// The fast datapath's peers and MACs.
#[derive(Debug, Default)]
pub(crate) struct Datapaths {
    /// The hosts that may send to the VXLAN.
    admitted: Counted<BTreeMap<PeerName, Ipv4Addr>>,
    /// The peers whose frames the kernel forwards, each with the address and port of its VXLAN.
    kernel: BTreeMap<PeerName, (Ipv4Addr, u16)>,
    /// The peers for which the router has chosen a datapath in this run.
    decided: BTreeSet<PeerName>,
    pub(crate) networks: FastNetworks,
    /// The MACs on the VXLANs.
    placed: BTreeMap<Key, PeerName>,
    changes: DatapathChanges,
}

/// Counters of how often the frames to a peer changed their datapath.
#[derive(Debug, Clone, Copy, Default)]
pub struct DatapathChanges {
    /// The number of switches from the router to the kernel.
    pub to_kernel: u64,
    /// The number of switches from the kernel to the router.
    pub to_router: u64,
}

impl Datapaths {
    /// Allows a peer's host to send to the VXLAN from this address; `None` withdraws the permission.
    pub(crate) fn admit(&mut self, peer: PeerName, host: Option<Ipv4Addr>) {
        match host {
            Some(host) => self.admitted.insert(peer, host),
            None => self.admitted.remove(&peer),
        };
    }

    pub(crate) fn admitted(&self) -> BTreeSet<Ipv4Addr> {
        self.admitted.values().copied().collect()
    }

    /// Counts the changes of [`Self::admitted`].
    pub(crate) fn admitted_changes(&self) -> u64 {
        self.admitted.changes()
    }

    /// Returns the peers whose frames the kernel forwards.
    pub(crate) fn kernel_peers(&self) -> impl Iterator<Item = PeerName> {
        self.kernel.keys().copied()
    }

    pub(crate) fn changes(&self) -> DatapathChanges {
        self.changes
    }

    /// Returns the networks whose frames to a peer the kernel forwards, in clear.
    pub(crate) fn kernel_networks(&self, peer: PeerName) -> Vec<NetworkKey> {
        if self.kernel.contains_key(&peer) { self.networks.shared_with(peer) } else { Vec::new() }
    }

    /// Forgets the networks of a peer that is gone, and that a datapath was chosen for it.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.decided.remove(&peer);
        self.networks.forget(peer);
    }

    /// Records the datapath that the router has chosen or confirmed for a peer. Returns the MACs to place again.
    pub(crate) fn choose(&mut self, peer: PeerName, datapath: Datapath, why: &str, mesh: &Mesh) -> Vec<Key> {
        const SEALED: &str = "frames are encrypted by the router, not forwarded by the kernel (fastdp)";
        self.decided.insert(peer);
        match datapath {
            Datapath::Kernel { addr, port } => {
                if self.kernel.insert(peer, (addr, port)).is_none() {
                    info!(%peer, host = %addr, "the kernel carries frames (fastdp)");
                    self.changes.to_kernel += 1;
                }
            }
            Datapath::Router if self.kernel.remove(&peer).is_some() => {
                warn!(%peer, why, "{SEALED}");
                self.changes.to_router += 1;
            }
            Datapath::Router if why.is_empty() => {}
            Datapath::Router => info!(%peer, why, "{SEALED}"),
        }
        let known = mesh.macs().table().iter().filter(|entry| entry.location == Location::Peer(peer));
        let placed = self.placed.iter().filter(|(_, owner)| **owner == peer);
        known.map(|entry| (entry.network, entry.mac)).chain(placed.map(|(key, _)| *key)).collect()
    }

    /// Decides where the bridge should send a MAC's frames; `None` if its entry is to stay as it is. `network` is the
    /// MAC's network, if this host is in it.
    pub(crate) fn place(&mut self, key: Key, network: Option<&NetworkKey>, mesh: &Mesh) -> Option<Placement> {
        let (number, mac) = key;
        let table = mesh.macs().table();
        let location = table.lookup(number, mac);
        let is_pinned = table.is_registered(number, mac);

        if let (Some(Location::Peer(peer)), Some(network)) = (location, network)
            && let Some(&to) = self.kernel.get(&peer)
            && self.networks.is_shared(network, peer)
        {
            self.placed.insert(key, peer);
            return Some(Placement::Vxlan { to, is_pinned });
        }
        // A dead router publishes neither MACs nor networks, but its kernel still forwards their frames.
        if let Some(owner) =
            self.placed.get(&key).filter(|owner| location.is_none_or(|at| at == Location::Peer(**owner)))
            && self.kernel.contains_key(owner)
            && !mesh.router().connected().contains(owner)
        {
            return None;
        }
        self.placed.remove(&key);

        Some(match location {
            Some(Location::Peer(peer)) => Placement::Router { is_pinned, may_adopt: !self.decided.contains(&peer) },
            Some(Location::Local) | None => Placement::Learned,
        })
    }
}
