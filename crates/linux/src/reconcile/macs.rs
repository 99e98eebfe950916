//! The entries of bridges and of the VXLAN for remote MACs, and the probes that go through the VXLAN.
//!
//! MACs are too many to compare as a whole, so the peer queues each change. All placements are remembered and written
//! again when a link is recreated. Entries of an earlier run may be carrying frames, so they stay for a while unless the
//! peer decides otherwise.
//!
//! Invariant: the bridge forwards a MAC to the VXLAN only while the VXLAN has a destination for it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::debug;
use weft_desired::{Placement, Report, Versioned};
use weft_wire::{MacAddr, NetworkKey};

use super::Context;
use super::driver::{Outcome, Pace, Reconcile, Reports};
use super::fast_datapath::{Device, INHERITED_LIFETIME};
use super::links::Switches;
use crate::sockets::packet::PacketSender;
use crate::switch::fdb::{self, Known};
use crate::switch::ownership::is_marked;
use crate::switch::vxlan;
use crate::{Netlink, NetlinkError};

/// A MAC in a network.
type Key = (NetworkKey, MacAddr);
/// A peer's host and VXLAN port.
type Destination = (Ipv4Addr, u16);

/// What the peer has asked for and is not done yet.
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
    /// Queues a placement, in the place of an earlier one for this MAC.
    pub(super) fn place(&self, key: Key, placement: Placement) {
        self.lock().placements.insert(key, placement);
        self.added.notify_one();
    }

    /// Queues questions for the ports of these MACs.
    pub(super) fn look_up(&self, keys: Vec<Key>) {
        self.lock().lookups.extend(keys);
        self.added.notify_one();
    }

    /// Queues a frame for the bridge with this MAC, unless too many are waiting.
    pub(super) fn probe(&self, bridge: MacAddr, to: Destination, frame: Vec<u8>) {
        let probes = &mut self.lock().probes;
        if probes.len() < MAX_PROBES {
            probes.push_back((bridge, to, frame));
            self.added.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The part for MACs. What it follows is the networks that are up.
pub(super) struct Macs {
    netlink: Netlink,
    reports: Reports,
    queue: Arc<FdbQueue>,
    /// The remote MACs.
    placements: BTreeMap<Key, Placement>,
    /// Those that the kernel may have otherwise, each with whether it can wait: containers have the pinned ones.
    dirty: BTreeSet<(bool, Key)>,
    switches: Versioned<Switches>,
    /// Entries that an earlier run left, with the time at which they are placed like any others.
    leftovers: BTreeMap<Key, Instant>,
    next_check: Instant,
    vxlan: Vxlan,
}

/// The entries of the VXLAN. Only the default network has one; the others' frames go sealed.
struct Vxlan {
    name: String,
    devices: watch::Receiver<Versioned<Option<Device>>>,
    device: Versioned<Option<Device>>,
    /// The MACs that the bridge sends there.
    placed: BTreeSet<MacAddr>,
    /// Those of them that an earlier run placed, and the index of its device.
    inherited: (u32, BTreeSet<MacAddr>),
    /// Where probes to the bridges of peers go.
    probed: BTreeMap<MacAddr, Destination>,
    sender: Option<PacketSender>,
}

impl Reconcile for Macs {
    type Spec = Switches;
    const PACE: Pace = Pace::every(CHECK_INTERVAL);

    async fn reconcile(&mut self, switches: &Versioned<Switches>) -> Outcome {
        let pending = std::mem::take(&mut *self.queue.lock());
        for (key, placement) in pending.placements {
            if placement == Placement::Learned {
                self.placements.remove(&key);
            } else {
                self.placements.insert(key.clone(), placement);
            }
            self.mark(key);
        }
        if self.switches.version() != switches.version() {
            self.follow_switches(switches).await;
        }
        self.follow_vxlan().await;
        for (bridge, to, frame) in pending.probes {
            if let Err(error) = self.vxlan.probe(&self.netlink, bridge, to, &frame).await {
                debug!(%bridge, %error, "no probe sent");
            }
        }
        if self.next_check <= Instant::now() {
            self.next_check = Instant::now() + CHECK_INTERVAL;
            self.check().await;
        }
        // A peer may have thousands of MACs, which must not delay probes.
        let until = Instant::now() + TIME_SLICE;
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
                Ok(()) = self.vxlan.devices.changed() => {}
            }
        }
    }
}

impl Macs {
    pub(super) fn new(
        Context { config, netlink, reports }: Context,
        queue: Arc<FdbQueue>,
        devices: watch::Receiver<Versioned<Option<Device>>>,
    ) -> Self {
        Self {
            netlink,
            reports,
            queue,
            placements: BTreeMap::new(),
            dirty: BTreeSet::new(),
            switches: Versioned::default(),
            leftovers: BTreeMap::new(),
            next_check: Instant::now(),
            vxlan: Vxlan {
                name: config.vxlan.clone(),
                devices,
                device: Versioned::default(),
                placed: BTreeSet::new(),
                inherited: Default::default(),
                probed: BTreeMap::new(),
                sender: None,
            },
        }
    }

    fn mark(&mut self, key: Key) {
        let is_pinned = match self.placements.get(&key) {
            Some(Placement::Router { is_pinned, .. } | Placement::Vxlan { is_pinned, .. }) => *is_pinned,
            Some(Placement::Learned) | None => false,
        };
        self.dirty.insert((!is_pinned, key));
    }

    /// The remote MACs of a network.
    fn remote(&self, network: &NetworkKey) -> impl Iterator<Item = &Key> {
        let [first, last] = [0, 0xff].map(|byte| (network.clone(), MacAddr::from_bytes([byte; 6])));
        self.placements.range(first..=last).map(|(key, _)| key)
    }

    fn mark_network(&mut self, network: &NetworkKey) {
        for key in self.remote(network).cloned().collect::<Vec<_>>() {
            self.mark(key);
        }
    }

    /// Notes the leftovers of new bridges, and gives new and repaired ones their entries.
    async fn follow_switches(&mut self, switches: &Versioned<Switches>) {
        let before = std::mem::replace(&mut self.switches, switches.clone());
        if before.version() == 0 {
            if let Err(error) = self.vxlan.inherit(&self.netlink).await {
                debug!(%error, "cannot read the VXLAN's entries");
            }
            let until = Instant::now() + INHERITED_LIFETIME;
            let macs = self.vxlan.placed.iter();
            self.leftovers.extend(macs.map(|mac| ((NetworkKey::Default, *mac), until)));
        }
        for (network, switch) in switches.iter() {
            let resets = before.get(network).map(|switch| switch.resets);
            if resets.is_none() {
                let until = Instant::now() + LEFTOVER_LIFETIME;
                let macs = fdb::fdb_dump_extern(&self.netlink, &switch.tap).await;
                let macs = macs.inspect_err(|error| debug!(%error, "cannot read a bridge's entries"));
                for mac in macs.unwrap_or_default() {
                    self.leftovers.insert((network.clone(), mac), until);
                }
                self.next_check = until;
            }
            if resets != Some(switch.resets) {
                self.mark_network(network);
            }
        }
    }

    /// Moves MACs when the VXLAN comes or goes, and forgets the peers that are no longer admitted.
    async fn follow_vxlan(&mut self) {
        let vxlan = &mut self.vxlan;
        let device = vxlan.devices.borrow_and_update().clone();
        if device.version() == vxlan.device.version() {
            return;
        }
        let before = std::mem::replace(&mut vxlan.device, device.clone());
        let is_admitted = |host| device.iter().any(|device| device.admitted.contains(host));
        let barred = vxlan.probed.iter().filter(|(_, (host, _))| !is_admitted(host));
        for mac in barred.map(|(mac, _)| *mac).collect::<Vec<_>>() {
            vxlan.probed.remove(&mac);
            if let Err(error) = vxlan.forget(&self.netlink, mac).await {
                debug!(%mac, %error, "a MAC cannot be removed from the VXLAN");
            }
        }
        if device.iter().all(|device| device.index != vxlan.inherited.0) {
            vxlan.inherited.1.clear();
        }
        let opened = |device: &Option<Device>| device.as_ref().map(|device| device.opened);
        if before.version() == 0 || opened(&before) != opened(&device) {
            vxlan.probed.clear();
            self.mark_network(&NetworkKey::Default);
        }
    }

    /// Ends the grace of leftovers, and finds bridges that were flushed: those lack any one entry.
    async fn check(&mut self) {
        let now = Instant::now();
        let expired = self.leftovers.iter().filter(|(_, until)| **until <= now);
        for key in expired.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.leftovers.remove(&key);
            if key.0 == NetworkKey::Default {
                self.vxlan.inherited.1.remove(&key.1);
            }
            self.mark(key);
        }
        for (network, switch) in self.switches.clone().iter() {
            let Some(&(_, mac)) = self.remote(network).next() else {
                continue;
            };
            // One that was learned has yielded to a container of this host.
            if let Ok(None) = fdb::fdb_find(&self.netlink, &switch.bridge.name, mac).await {
                self.mark_network(network);
            }
        }
    }

    /// Writes one MAC's placement to the kernel.
    async fn place(&mut self, key: &Key) -> Result<(), NetlinkError> {
        let (netlink, (network, mac)) = (&self.netlink, key);
        let Some(switch) = self.switches.get(network) else {
            return Ok(());
        };
        let is_default = *network == NetworkKey::Default;
        let placement = self.placements.get(key).copied();
        let at_router = match placement.unwrap_or(Placement::Learned) {
            Placement::Learned => fdb::fdb_del(netlink, *mac, &switch.tap).await,
            Placement::Router { may_adopt: true, .. } if is_default && self.vxlan.inherited.1.contains(mac) => {
                return Ok(());
            }
            Placement::Router { is_pinned, .. } => direct(netlink, *mac, &switch.tap, is_pinned).await,
            Placement::Vxlan { to, is_pinned } => {
                if is_default && self.vxlan.device.is_some() {
                    match self.vxlan.place(netlink, *mac, to, is_pinned).await {
                        Ok(()) => return Ok(()),
                        Err(error) => debug!(%mac, %error, "cannot forward this MAC in the kernel"),
                    }
                }
                direct(netlink, *mac, &switch.tap, is_pinned).await
            }
        };
        if is_default {
            self.vxlan.unplace(netlink, *mac).await?;
        }
        at_router
    }

    /// Reports behind which ports of the bridges these MACs are.
    async fn look_up(&self, keys: BTreeSet<Key>) {
        // Filled only where the kernel cannot be asked for one MAC.
        let mut learned = BTreeMap::new();
        for (network, mac) in keys {
            let mut port = None;
            if let Some(bridge) = self.switches.get(&network).map(|switch| &switch.bridge.name) {
                port = match fdb::fdb_find(&self.netlink, bridge, mac).await {
                    Ok(Some(Known::Learned(port) | Known::Kept(port))) => Some(port),
                    Err(error) if fdb::has_no_find(&error) => {
                        if !learned.contains_key(bridge) {
                            let all = fdb::fdb_dump_learned(&self.netlink, bridge).await;
                            learned.insert(bridge, all.unwrap_or_default());
                        }
                        learned.get(bridge).and_then(|all| all.get(&mac)).copied()
                    }
                    Ok(Some(Known::Told) | None) | Err(_) => None,
                };
            }
            self.reports.send(Report::Learned(network, mac, port)).await;
        }
    }
}

impl Vxlan {
    /// Notes what an earlier run placed.
    async fn inherit(&mut self, netlink: &Netlink) -> Result<(), NetlinkError> {
        if let Some(link) = netlink.find_link(&self.name).await?.filter(is_marked) {
            self.placed.extend(fdb::fdb_dump_extern(netlink, &self.name).await?);
            self.inherited = (link.header.index, self.placed.clone());
        }
        Ok(())
    }

    async fn place(
        &mut self,
        netlink: &Netlink,
        mac: MacAddr,
        to: Destination,
        is_pinned: bool,
    ) -> Result<(), NetlinkError> {
        vxlan::send_to(netlink, &self.name, mac, to).await?;
        self.placed.insert(mac);
        self.inherited.1.remove(&mac);
        direct(netlink, mac, &self.name, is_pinned).await
    }

    async fn unplace(&mut self, netlink: &Netlink, mac: MacAddr) -> Result<(), NetlinkError> {
        self.inherited.1.remove(&mac);
        if self.placed.remove(&mac) && netlink.exists(&self.name).await? {
            fdb::fdb_del(netlink, mac, &self.name).await?;
            self.forget(netlink, mac).await?;
        }
        Ok(())
    }

    /// Removes the destination of a MAC, unless frames or probes still need it.
    async fn forget(&self, netlink: &Netlink, mac: MacAddr) -> Result<(), NetlinkError> {
        if self.placed.contains(&mac) || self.probed.contains_key(&mac) {
            return Ok(());
        }
        vxlan::forget(netlink, &self.name, mac).await
    }

    async fn probe(&mut self, netlink: &Netlink, bridge: MacAddr, to: Destination, frame: &[u8]) -> io::Result<()> {
        let Some(device) = &*self.device else {
            return Ok(());
        };
        if self.probed.get(&bridge) != Some(&to) {
            let added = vxlan::send_to(netlink, &self.name, bridge, to).await;
            added.map_err(io::Error::other)?;
            self.probed.insert(bridge, to);
        }
        let sender = self.sender.take().map_or_else(PacketSender::new, Ok)?;
        self.sender.insert(sender).send(device.index, frame)
    }
}

/// Has the bridge send a MAC's frames to a port. Unless it is pinned, one frame from a local container diverts them.
async fn direct(netlink: &Netlink, mac: MacAddr, port: &str, is_pinned: bool) -> Result<(), NetlinkError> {
    fdb::fdb_replace(netlink, mac, port).await?;
    if is_pinned {
        fdb::fdb_pin(netlink, mac, port).await?;
    }
    Ok(())
}

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long an earlier run's entries at a TAP stay, so that they are in use while peers reconnect.
const LEFTOVER_LIFETIME: Duration = Duration::from_secs(10);
/// How long MACs are placed before the queue is read again.
const TIME_SLICE: Duration = Duration::from_millis(10);
/// The most probes that wait; each peer is sent a few at a time.
const MAX_PROBES: usize = 1024;
