//! Which way the kernel sends frames for each remote MAC: to the router, or through the VXLAN of the fast datapath.
//!
//! Invariant: the VXLAN has the MACs of exactly the peers that the router last chose. The exception is a peer whose router
//! is dead while its kernel still answers: it keeps the MACs it had.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use tracing::{info, warn};
use weft_desired::Placement;
use weft_router::Datapath;
use weft_router::frames::macs::table::Location;
use weft_wire::{MacAddr, Network, PeerName};

use crate::counted::Counted;
use crate::mesh::{Key, Mesh};

/// The fast datapath's peers and MACs.
#[derive(Debug, Default)]
pub(crate) struct Datapaths {
    /// The hosts that may send to the VXLAN.
    admitted: Counted<BTreeMap<PeerName, Ipv4Addr>>,
    /// The peers whose frames the kernel carries, and where to.
    kernel: BTreeMap<PeerName, (Ipv4Addr, u16)>,
    /// The peers for which the router has chosen a datapath in this run.
    decided: BTreeSet<PeerName>,
    /// The MACs on the VXLAN, which only the default network has.
    placed: BTreeMap<MacAddr, PeerName>,
    changes: DatapathChanges,
}

/// How often frames to some peer changed their datapath.
#[derive(Debug, Clone, Copy, Default)]
pub struct DatapathChanges {
    /// From the router to the kernel.
    pub to_kernel: u64,
    /// And back.
    pub to_router: u64,
}

impl Datapaths {
    /// Lets a peer's host send to the VXLAN, or not any more.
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

    /// The peers whose frames the kernel carries.
    pub(crate) fn by_kernel(&self) -> impl Iterator<Item = PeerName> {
        self.kernel.keys().copied()
    }

    pub(crate) fn changes(&self) -> DatapathChanges {
        self.changes
    }

    /// A peer is gone.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.decided.remove(&peer);
    }

    /// The router has chosen or confirmed a peer's datapath; returns the MACs to place again.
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
        known.map(|entry| (entry.network, entry.mac)).chain(placed.map(|(mac, _)| (Network::DEFAULT, *mac))).collect()
    }

    /// Where a MAC belongs; `None` if it stays where it is.
    pub(crate) fn place(&mut self, (network, mac): Key, mesh: &Mesh) -> Option<Placement> {
        let table = mesh.macs().table();
        let (location, is_pinned) = (table.lookup(network, mac), table.is_registered(network, mac));
        if network == Network::DEFAULT {
            let peer = location.and_then(Location::peer);
            if let Some((peer, to)) = peer.and_then(|peer| Some((peer, *self.kernel.get(&peer)?))) {
                self.placed.insert(mac, peer);
                return Some(Placement::Vxlan { to, is_pinned });
            }
            // A router that is dead says nothing of its MACs.
            let is_held =
                |owner: &PeerName| self.kernel.contains_key(owner) && !mesh.router().connected().contains(owner);
            if location.is_none() && self.placed.get(&mac).is_some_and(is_held) {
                return None;
            }
            self.placed.remove(&mac);
        }
        Some(match location {
            Some(Location::Peer(peer)) => Placement::Router { is_pinned, may_adopt: !self.decided.contains(&peer) },
            Some(Location::Local) | None => Placement::Learned,
        })
    }
}
