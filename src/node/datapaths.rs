//! The node's part of the fast datapath: turns the router's decision about a peer into kernel entries for each of that
//! peer's MACs.
//!
//! Invariant: the kernel forwards frames for the MACs of exactly the peers that the router last chose, or will as soon
//! as there is time. The exception is a peer that is held because its router is dead: it keeps the MACs it had.

use std::collections::BTreeMap;
use std::time::Instant;

use tracing::{debug, info, warn};
use weft_router::frames::macs::table::Location;
use weft_router::{Datapath, FastDatapathEvent};
use weft_wire::{MacAddr, Network, PeerName};

use super::Node;
use crate::metrics::Changes;
use crate::vxlan::{Destination, HostVxlan, Key};

/// The fast datapath as the node sees it.
pub(crate) struct Datapaths {
    pub(super) vxlan: HostVxlan,
    /// Peers whose frames the kernel carries, and where to.
    pub(super) kernel: BTreeMap<PeerName, Destination>,
    /// How often that began, and how often it ended.
    pub(super) changes: Changes,
}

impl Datapaths {
    pub(crate) fn new(vxlan: HostVxlan) -> Self {
        Self {
            vxlan,
            kernel: BTreeMap::new(),
            changes: Changes::default(),
        }
    }
}

impl Node {
    /// Handles the router's fast-datapath event for a peer.
    pub(super) async fn on_datapath(&mut self, peer: PeerName, event: FastDatapathEvent) {
        match event {
            FastDatapathEvent::Admit(addr) => self.datapaths.vxlan.admit(peer, addr).await,
            FastDatapathEvent::Revoke => self.datapaths.vxlan.bar(peer).await,
            FastDatapathEvent::Probe { addr, port, frame } => {
                let vxlan = &mut self.datapaths.vxlan;
                let lost = vxlan.send_probe(peer, (addr, port), &frame).await;
                self.queue_placement(lost);
            }
            FastDatapathEvent::Use { datapath, why } => {
                self.on_datapath_change(peer, datapath, &why)
            }
        }
    }

    /// Tells the router whether the fast datapath is available. Called often, since the guard works concurrently with
    /// the router.
    pub(super) fn review_fast_datapath(&mut self) {
        self.stir();
        let support = self.datapaths.vxlan.support();
        // The kernel does not know which addresses a container must not speak from.
        let support = if self.conflicts().is_empty() {
            support
        } else {
            Err("a container was cut off, see `weft status ipam` there".to_owned())
        };
        self.peer.router.set_fast_datapath(support, Instant::now());
    }

    /// Gives the router randomness that no copy of this machine's memory has.
    fn stir(&mut self) {
        let mut fresh = [0; 32];
        match getrandom::fill(&mut fresh) {
            Ok(()) => self.peer.router.stir(fresh),
            Err(error) => debug!(%error, "the system has no randomness"),
        }
    }

    /// Updates the kernel's entry for a MAC that appeared at or left a peer on the fast datapath. Returns whether
    /// nothing is left to do.
    pub(super) async fn place_by_kernel(
        &mut self,
        network: Network,
        mac: MacAddr,
        at: Option<Location>,
    ) -> bool {
        let key = (network, mac);
        if let Some(Location::Peer(peer)) = at {
            if let Some(to) = self.datapaths.kernel.get(&peer).copied() {
                let pinned = self.peer.macs().table().is_registered(network, mac);
                match self.datapaths.vxlan.place(key, peer, to, pinned).await {
                    Ok(()) => return true,
                    Err(error) => {
                        debug!(%peer, %mac, "cannot forward this MAC in the kernel: {error:#}")
                    }
                }
            } else if self.datapaths.vxlan.is_inherited(key, peer) {
                return true;
            }
        }
        // A router that is dead says nothing of its MACs.
        let held = |owner: PeerName| {
            at.is_none()
                && self.datapaths.kernel.contains_key(&owner)
                && !self.peer.router.connected().contains(&owner)
        };
        self.datapaths.vxlan.owner(key).is_some_and(held)
    }

    /// Handles a change or confirmation of a peer's datapath.
    fn on_datapath_change(&mut self, peer: PeerName, datapath: Datapath, why: &str) {
        let before = self.datapaths.kernel.contains_key(&peer);
        match datapath {
            Datapath::Kernel { addr, port } => {
                self.datapaths.kernel.insert(peer, (addr, port));
                if !before {
                    info!(%peer, host = %addr, "the kernel carries frames (fastdp)");
                    self.datapaths.changes.to_kernel += 1;
                }
            }
            Datapath::Router => {
                self.datapaths.kernel.remove(&peer);
                if before {
                    warn!(%peer, why, "frames are encrypted by the router, not forwarded by the kernel (fastdp)");
                    self.datapaths.changes.to_router += 1;
                } else if !why.is_empty() {
                    info!(%peer, why, "frames are encrypted by the router, not forwarded by the kernel (fastdp)");
                }
            }
        }
        self.datapaths.vxlan.decide(peer);
        let known = self.peer.macs().table().iter();
        let known = known.filter(|entry| entry.location == Location::Peer(peer));
        let mut keys: Vec<Key> = known.map(|entry| (entry.network, entry.mac)).collect();
        keys.extend(self.datapaths.vxlan.placed_of(peer));
        self.queue_placement(keys);
    }
}
