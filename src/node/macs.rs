//! Keeps the host's bridges and the kernel's VXLAN in sync with the MAC table.
//!
//! Invariant: for each MAC, either the host matches the table or the MAC is queued for an update ([`Placements`]).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tracing::{debug, warn};
use weft_linux::fdb::{self, Known};
use weft_peer::Key;
use weft_router::frames::macs::local::Port;
use weft_router::frames::macs::table::Location;
use weft_wire::{MacAddr, Network};

use super::{Node, bindings};

/// How long to program MACs into the host before yielding: a peer may have thousands, and each costs one or two kernel
/// calls.
const PLACEMENT_SLICE: Duration = Duration::from_millis(10);
/// How many duplicate MACs the status warns about; the log has all of them.
const MAX_WARNINGS: usize = 8;

/// MACs waiting to be programmed into the host.
#[derive(Debug, Default)]
pub(super) struct Placements {
    /// Registered ones go first: containers have them.
    pending: BTreeSet<(bool, Key)>,
    /// Warnings already logged about duplicate MACs.
    told: BTreeSet<String>,
    /// The container whose MAC is looked at next, by its place among the bindings.
    next: usize,
}

impl Placements {
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// The first few warnings of MACs in use twice, as of the last review: finding them takes a walk through the table.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.told.iter().take(MAX_WARNINGS).cloned()
    }
}

impl Node {
    /// Queues these MACs to be synced to the host.
    pub(super) fn queue_placement(&mut self, keys: impl IntoIterator<Item = Key>) {
        let table = self.peer.macs().table();
        let keys = keys.into_iter();
        let ranked =
            keys.map(|(network, mac)| (!table.is_registered(network, mac), (network, mac)));
        self.placements.pending.extend(ranked);
    }

    /// Programs queued MACs into the host for up to [`PLACEMENT_SLICE`].
    pub(super) async fn drain_placements(&mut self) {
        let until = Instant::now() + PLACEMENT_SLICE;
        while Instant::now() < until {
            let Some((_, (network, mac))) = self.placements.pending.pop_first() else {
                break;
            };
            self.place_mac(network, mac).await;
        }
    }

    /// Syncs one MAC from the table to the host; the only place that does so.
    async fn place_mac(&mut self, network: Network, mac: MacAddr) {
        let at = self.peer.macs().table().lookup(network, mac);
        if self.place_by_kernel(network, mac, at).await {
            return;
        }
        match at {
            Some(Location::Peer(_)) => {
                self.host.add_remote_mac(network, mac).await;
                self.pin(network, mac).await;
            }
            Some(Location::Local) | None => self.host.forget_remote_mac(network, mac).await,
        }
        self.datapaths.vxlan.unplace((network, mac)).await;
    }

    /// Pins a registered MAC in the bridge. Otherwise one frame with that source address would divert the traffic of a
    /// remote container.
    async fn pin(&self, network: Network, mac: MacAddr) {
        if !self.peer.macs().table().is_registered(network, mac) {
            return;
        }
        if let Some(links) = self.host.links(network) {
            if let Err(error) = fdb::fdb_pin(&self.host.netlink(), mac, &links.tap).await {
                debug!(%mac, %network, %error, "a container of this host could hijack this MAC");
            }
        }
    }

    /// Periodic MAC upkeep: warns about duplicates and restores entries that bridges have lost.
    pub(super) async fn review_macs(&mut self) {
        self.tell_new_bridges().await;
        self.keep_own_macs().await;
        let twice: BTreeSet<String> = self.macs_in_use_twice().collect();
        for warning in twice.difference(&self.placements.told) {
            warn!("{warning}");
        }
        self.placements.told = twice;
    }

    /// A recreated bridge or TAP has lost all its entries, so checking one MAC is enough.
    async fn tell_new_bridges(&mut self) {
        let remote = self.peer.macs().table().iter();
        let remote = remote.filter(|entry| matches!(entry.location, Location::Peer(_)));
        let mut remote: Vec<Key> = remote.map(|e| (e.network, e.mac)).collect();
        let mut first = remote.clone();
        first.dedup_by_key(|(network, _)| *network);
        let mut complete = BTreeSet::new();
        for (network, mac) in first {
            let Some(links) = self.host.links(network) else {
                complete.insert(network);
                continue;
            };
            let found = fdb::fdb_find(&self.host.netlink(), &links.bridge, mac).await;
            // What is learned may have yielded to a container of this host.
            if !matches!(found, Ok(None)) {
                complete.insert(network);
            }
        }
        remote.retain(|(network, ..)| !complete.contains(network));
        self.queue_placement(remote);
    }

    /// Pins container MACs to their ports, as attaching does: replugged ports and those made by an earlier release lack
    /// the entry. If time runs out, the next call resumes there.
    async fn keep_own_macs(&mut self) {
        let until = Instant::now() + PLACEMENT_SLICE;
        let netlink = self.host.netlink();
        let bindings = &self.persisted.state.bindings;
        let (count, mut next) = (bindings.len(), self.placements.next);
        for binding in bindings.iter().cycle().skip(next).take(count) {
            if Instant::now() >= until {
                break;
            }
            next = (next + 1) % count;
            let Some((network, mac)) = bindings::key(&self.networks, binding) else {
                continue;
            };
            let Some(links) = self.host.links(network) else {
                continue;
            };
            let known = fdb::fdb_find(&netlink, &links.bridge, mac).await;
            if matches!(known, Ok(None | Some(Known::Learned(_)))) {
                if let Err(error) = fdb::fdb_keep(&netlink, mac, &binding.port).await {
                    debug!(%mac, %error, "frames for a silent container are flooded");
                }
            }
        }
        self.placements.next = next;
    }

    /// Warnings about MACs that containers on several hosts share.
    fn macs_in_use_twice(&self) -> impl Iterator<Item = String> {
        let nicknames = self.nicknames();
        self.peer.macs().table().contested().map(move |(_, mac, places)| {
            let hosts = places.into_iter().map(|at| {
                let peer = at.peer().unwrap_or(self.config.name);
                nicknames.get(&peer).cloned().unwrap_or_else(|| peer.to_string())
            });
            let hosts: Vec<String> = hosts.collect();
            format!(
                "containers on {} have the same MAC {mac}, and only one of them gets frames from other hosts: start the others with another --mac-address, or without",
                hosts.join(" and ")
            )
        })
    }

    /// Finds out behind which ports of the bridges these MACs are.
    pub(super) async fn find_ports(&mut self, keys: Vec<Key>) {
        let netlink = self.host.netlink();
        // Filled only where the kernel cannot be asked for one.
        let mut all = None;
        for (network, mac) in keys {
            let found = match self.host.links(network) {
                Some(links) => fdb::fdb_find(&netlink, &links.bridge, mac).await,
                None => Ok(None),
            };
            let port = match found {
                Ok(Some(Known::Learned(port) | Known::Kept(port))) => Some(port),
                Err(error) if fdb::has_no_find(&error) => {
                    if all.is_none() {
                        all = Some(self.host.learned_ports().await);
                    }
                    let all = all.as_ref();
                    all.and_then(|all| all.get(&(network, mac)).copied())
                }
                Ok(Some(Known::Told) | None) | Err(_) => None,
            };
            let now = Instant::now();
            self.peer.handle_port((network, mac), port.map(Port), now);
        }
    }
}
