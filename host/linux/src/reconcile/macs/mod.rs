//! The entries of bridges for remote MACs.
//!
//! MACs are too many to compare as a whole, so the peer queues each change. All placements are remembered and written
//! again when a link is recreated. Entries of an earlier run may be in use, so they stay for a while unless the
//! peer decides otherwise.

mod vxlan_entries;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::debug;
use weft_rules::{Placement, Report, Versioned};
use weft_wire::{MacAddr, NetworkKey};

use super::Context;
use super::fast_datapath::{INHERITED_VXLAN_LIFETIME, Vxlans};
use super::links::{Switch, Switches};
use super::reconciler::{Outcome, Pace, Reconcile, Reports};
use crate::switch::fdb::{self, EntryKind};
use crate::{Netlink, NetlinkError};
use vxlan_entries::VxlanEntries;

/// A MAC in a network.
type Key = (NetworkKey, MacAddr);
/// A peer's host and VXLAN port.
type Destination = (Ipv4Addr, u16);

/// The queue of placements, lookups and probes that the peer has requested and the reconciler has yet to carry out.
#[derive(Debug, Default)]
pub(super) struct FdbQueue {
    pending: Mutex<Pending>,
    added: Notify,
}

#[derive(Debug, Default)]
struct Pending {
    placements: BTreeMap<Key, Placement>,
    lookups: BTreeSet<Key>,
    probes: VecDeque<(MacAddr, Destination, Vec<u8>)>,
}

impl FdbQueue {
    /// Queues a placement, replacing an earlier one for this MAC.
    pub(super) fn place(&self, key: Key, placement: Placement) {
        self.lock().placements.insert(key, placement);
        self.added.notify_one();
    }

    /// Queues lookups of the ports behind which these MACs are.
    pub(super) fn look_up(&self, keys: Vec<Key>) {
        self.lock().lookups.extend(keys);
        self.added.notify_one();
    }

    /// Queues a probe frame for the bridge with this MAC, unless the queue is full.
    pub(super) fn probe(&self, bridge: MacAddr, to: Destination, frame: Vec<u8>) {
        let probes = &mut self.lock().probes;
        if probes.len() < MAX_QUEUED_PROBES {
            probes.push_back((bridge, to, frame));
            self.added.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The part of the reconciler that maintains the entries for remote MACs. Its desired state is the set of networks that
/// are up.
pub(super) struct Macs {
    netlink: Netlink,
    reports: Reports,
    queue: Arc<FdbQueue>,
    /// The desired placement of each remote MAC.
    placements: BTreeMap<Key, Placement>,
    /// The MACs whose kernel entries may be out of date. The flag is false for pinned MACs, so that those of containers
    /// are written first.
    dirty: BTreeSet<(bool, Key)>,
    switches: Versioned<Switches>,
    /// Entries that an earlier run left, with the time at which they are placed like any others.
    leftovers: BTreeMap<Key, Instant>,
    next_check: Instant,
    vxlans: watch::Receiver<Versioned<Vxlans>>,
    vxlan: VxlanEntries,
}

impl Reconcile for Macs {
    type Spec = Switches;
    const PACE: Pace = Pace::every(FDB_CHECK_INTERVAL);

    async fn reconcile(&mut self, switches: &Versioned<Switches>) -> Outcome {
        let pending = std::mem::take(&mut *self.queue.lock());
        for (key, placement) in pending.placements {
            if placement == Placement::Learned {
                self.placements.remove(&key);
            } else {
                self.placements.insert(key.clone(), placement);
            }
            self.mark_dirty(key);
        }

        if self.switches.version() != switches.version() {
            self.apply_switches(switches).await;
        }
        let vxlans = self.vxlans.borrow_and_update().clone();
        for network in self.vxlan.set_devices(vxlans, &self.switches).await {
            self.mark_network_dirty(&network);
        }

        for (bridge, to, frame) in pending.probes {
            if let Err(error) = self.vxlan.probe(bridge, to, &frame).await {
                debug!(%bridge, %error, "no probe sent");
            }
        }
        if self.next_check <= Instant::now() {
            self.next_check = Instant::now() + FDB_CHECK_INTERVAL;
            self.check().await;
        }

        // A peer may have thousands of MACs, which must not delay probes.
        let until = Instant::now() + PLACEMENT_TIME_SLICE;
        while Instant::now() < until {
            let Some((_, key)) = self.dirty.pop_first() else {
                break;
            };
            if let Err(error) = self.place(&key).await {
                debug!(mac = %key.1, network = %key.0, %error, "a bridge entry is not as desired");
            }
        }
        self.look_up(pending.lookups).await;
        Outcome { next: Some(self.next_check), ..Outcome::default() }
    }

    async fn disturbed(&mut self) {
        if self.dirty.is_empty() {
            tokio::select! {
                () = self.queue.added.notified() => {}
                Ok(()) = self.vxlans.changed() => {}
            }
        }
    }
}

impl Macs {
    pub(super) fn new(
        Context { netlink, reports, .. }: Context,
        queue: Arc<FdbQueue>,
        vxlans: watch::Receiver<Versioned<Vxlans>>,
    ) -> Self {
        Self {
            vxlan: VxlanEntries::new(netlink.clone()),
            netlink,
            reports,
            queue,
            placements: BTreeMap::new(),
            dirty: BTreeSet::new(),
            switches: Versioned::default(),
            leftovers: BTreeMap::new(),
            next_check: Instant::now(),
            vxlans,
        }
    }

    fn mark_dirty(&mut self, key: Key) {
        let is_pinned = match self.placements.get(&key) {
            Some(Placement::Router { is_pinned, .. } | Placement::Vxlan { is_pinned, .. }) => *is_pinned,
            Some(Placement::Learned) | None => false,
        };
        self.dirty.insert((!is_pinned, key));
    }

    /// Returns the remote MACs of a network.
    fn remote_macs(&self, network: &NetworkKey) -> impl Iterator<Item = &Key> {
        let first = (network.clone(), MacAddr::from_bytes([0; 6]));
        let last = (network.clone(), MacAddr::from_bytes([0xff; 6]));
        self.placements.range(first..=last).map(|(key, _)| key)
    }

    fn mark_network_dirty(&mut self, network: &NetworkKey) {
        for key in self.remote_macs(network).cloned().collect::<Vec<_>>() {
            self.mark_dirty(key);
        }
    }

    /// Records the entries that an earlier run left on new bridges, and marks the MACs of new and repaired bridges to
    /// be written.
    async fn apply_switches(&mut self, switches: &Versioned<Switches>) {
        let previous = std::mem::replace(&mut self.switches, switches.clone());
        for (network, switch) in switches.iter() {
            let resets = previous.get(network).map(|switch| switch.resets);
            if resets.is_none() {
                let inherited = self.vxlan.inherit(network, &switch.vxlan).await;
                for key in
                    inherited.inspect_err(|error| debug!(%error, "cannot read a VXLAN's entries")).unwrap_or_default()
                {
                    self.leftovers.insert(key, Instant::now() + INHERITED_VXLAN_LIFETIME);
                }
                let until = Instant::now() + LEFTOVER_FDB_LIFETIME;
                let macs = fdb::fdb_dump_extern(&self.netlink, &switch.tap)
                    .await
                    .inspect_err(|error| debug!(%error, "cannot read a bridge's entries"));
                for mac in macs.unwrap_or_default() {
                    self.leftovers.insert((network.clone(), mac), until);
                }
                self.next_check = until;
            }
            if resets != Some(switch.resets) {
                self.mark_network_dirty(network);
            }
        }
    }

    /// Expires the entries that an earlier run left, and detects flushed bridges by looking up one remote MAC on each.
    async fn check(&mut self) {
        let now = Instant::now();
        let expired = self.leftovers.iter().filter(|(_, until)| **until <= now);
        for key in expired.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.leftovers.remove(&key);
            self.vxlan.expire_inherited(&key);
            self.mark_dirty(key);
        }

        for (network, switch) in self.switches.clone().iter() {
            let Some(&(_, mac)) = self.remote_macs(network).next() else {
                continue;
            };
            // Only a missing entry shows a flush: a learned one has yielded to a container of this host.
            if let Ok(None) = fdb::fdb_find(&self.netlink, switch.bridge_of_ports(), mac).await {
                self.mark_network_dirty(network);
            }
        }
    }

    /// Writes one MAC's placement to the kernel.
    async fn place(&mut self, key: &Key) -> Result<(), NetlinkError> {
        let netlink = &self.netlink;
        let (network, mac) = key;
        let Some(switch) = self.switches.get(network) else {
            return Ok(());
        };
        let placement = self.placements.get(key).copied();
        let tap_result = match placement.unwrap_or(Placement::Learned) {
            Placement::Learned => fdb::fdb_del(netlink, *mac, &switch.tap).await,
            Placement::Router { may_adopt: true, .. } if self.vxlan.is_inherited(key) => {
                return Ok(());
            }
            Placement::Router { is_pinned, .. } => set_bridge_entry(netlink, *mac, &switch.tap, is_pinned).await,
            Placement::Vxlan { to, is_pinned } => {
                match self.vxlan.place(key, to, is_pinned).await {
                    Ok(true) => return Ok(()),
                    Ok(false) => {}
                    Err(error) => debug!(%mac, %error, "cannot forward this MAC in the kernel"),
                }
                set_bridge_entry(netlink, *mac, &switch.tap, is_pinned).await
            }
        };
        self.vxlan.unplace(key, &switch.vxlan).await?;
        tap_result
    }

    /// Reports the bridge port on which each of these MACs was learned.
    async fn look_up(&self, keys: BTreeSet<Key>) {
        // Filled only where the kernel cannot look up a single MAC.
        let mut learned = BTreeMap::new();
        for (network, mac) in keys {
            let mut port = None;
            if let Some(bridge) = self.switches.get(&network).map(Switch::bridge_of_ports) {
                port = match fdb::fdb_find(&self.netlink, bridge, mac).await {
                    Ok(Some(EntryKind::Pinned(_))) if self.placements.contains_key(&(network.clone(), mac)) => None,
                    Ok(Some(EntryKind::Learned(port) | EntryKind::Pinned(port))) => Some(port),
                    Err(error) if fdb::is_find_unsupported(&error) => {
                        if !learned.contains_key(bridge) {
                            let all = fdb::fdb_dump_learned(&self.netlink, bridge).await;
                            learned.insert(bridge, all.unwrap_or_default());
                        }
                        learned.get(bridge).and_then(|all| all.get(&mac)).copied()
                    }
                    Ok(Some(EntryKind::Configured) | None) | Err(_) => None,
                };
            }
            self.reports.send(Report::Learned(network, mac, port)).await;
        }
    }
}

/// Makes the bridge send a MAC's frames to a port. Unless the entry is pinned, one frame from a local container diverts
/// them.
async fn set_bridge_entry(netlink: &Netlink, mac: MacAddr, port: &str, is_pinned: bool) -> Result<(), NetlinkError> {
    fdb::fdb_replace(netlink, mac, port).await?;
    if is_pinned {
        fdb::fdb_pin(netlink, mac, port).await?;
    }
    Ok(())
}

/// The interval at which bridges are checked for flushed entries.
const FDB_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The time for which an earlier run's entries at a TAP stay, so that they are in use while peers reconnect.
const LEFTOVER_FDB_LIFETIME: Duration = Duration::from_secs(10);
/// The time for which MACs are placed before the queue is read again.
const PLACEMENT_TIME_SLICE: Duration = Duration::from_millis(10);
/// The maximum number of queued probes; each peer is sent a few at a time.
const MAX_QUEUED_PROBES: usize = 1024;
