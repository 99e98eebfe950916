//! The entries of the VXLANs for remote MACs, and the probes that go through the default network's VXLAN.
//!
//! Invariant: a bridge forwards a MAC to its VXLAN only while the VXLAN has a destination for it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use tracing::debug;
use weft_rules::Versioned;
use weft_wire::{MacAddr, NetworkKey};

use super::{Destination, Key, set_bridge_entry};
use crate::reconcile::fast_datapath::{Device, Vxlans};
use crate::reconcile::links::Switches;
use crate::sockets::packet::PacketSender;
use crate::switch::ownership::is_marked;
use crate::switch::{fdb, vxlan};
use crate::{Netlink, NetlinkError};

/// The entries of all VXLANs.
pub(super) struct VxlanEntries {
    netlink: Netlink,
    vxlans: Versioned<Vxlans>,
    /// The MACs that the bridges send to their VXLANs.
    placed: BTreeSet<Key>,
    /// The MACs in `placed` that an earlier run placed, each with the link index of its device.
    inherited: BTreeMap<Key, u32>,
    /// The destination of probes, by the MAC of each peer's bridge.
    probed: BTreeMap<MacAddr, Destination>,
    sender: Option<PacketSender>,
}

impl VxlanEntries {
    pub(super) fn new(netlink: Netlink) -> Self {
        Self {
            netlink,
            vxlans: Versioned::default(),
            placed: BTreeSet::new(),
            inherited: BTreeMap::new(),
            probed: BTreeMap::new(),
            sender: None,
        }
    }

    /// Reads and returns the MACs that an earlier run placed on a network's device.
    pub(super) async fn inherit(&mut self, network: &NetworkKey, device: &str) -> Result<Vec<Key>, NetlinkError> {
        let Some(link) = self.netlink.find_link(device).await?.filter(is_marked) else {
            return Ok(Vec::new());
        };
        let macs = fdb::fdb_dump_extern(&self.netlink, device).await?;
        let keys: Vec<Key> = macs.into_iter().map(|mac| (network.clone(), mac)).collect();
        self.placed.extend(keys.iter().cloned());
        self.inherited.extend(keys.iter().map(|key| (key.clone(), link.header.index)));
        Ok(keys)
    }

    pub(super) fn is_inherited(&self, key: &Key) -> bool {
        self.inherited.contains_key(key)
    }

    pub(super) fn expire_inherited(&mut self, key: &Key) {
        self.inherited.remove(key);
    }

    /// Follows the devices, and forgets the peers that are no longer admitted. Returns the networks whose devices have
    /// changed, so that their MACs must be placed again.
    pub(super) async fn set_devices(&mut self, vxlans: Versioned<Vxlans>, switches: &Switches) -> Vec<NetworkKey> {
        if vxlans.version() == self.vxlans.version() {
            return Vec::new();
        }
        let previous = std::mem::replace(&mut self.vxlans, vxlans.clone());
        self.inherited.retain(|(network, _), index| vxlans.devices.get(network).is_some_and(|new| new.index == *index));
        self.placed.retain(|(network, _)| vxlans.devices.contains_key(network));

        for (mac, (host, _)) in self.probed.clone() {
            if !vxlans.admitted.contains(&host) {
                self.probed.remove(&mac);
                if let Err(error) = self.forget_probe_target(mac).await {
                    debug!(%mac, %error, "a MAC cannot be removed from the VXLAN");
                }
            }
        }

        let has_changed = |network: &NetworkKey| {
            previous.version() == 0 || previous.devices.get(network) != vxlans.devices.get(network)
        };
        if has_changed(&NetworkKey::Default) {
            self.probed.clear();
        }
        switches.keys().filter(|network| has_changed(network)).cloned().collect()
    }

    /// Sends the frames for a MAC through its network's VXLAN. Returns false if the network has none.
    pub(super) async fn place(&mut self, key: &Key, to: Destination, is_pinned: bool) -> Result<bool, NetlinkError> {
        let (network, mac) = key;
        let Some(Device { config, .. }) = self.vxlans.devices.get(network) else {
            return Ok(false);
        };
        vxlan::send_to(&self.netlink, &config.name, *mac, to).await?;
        self.placed.insert(key.clone());
        self.inherited.remove(key);
        set_bridge_entry(&self.netlink, *mac, &config.name, is_pinned).await?;
        Ok(true)
    }

    /// Takes a MAC off a network's device, if it is there.
    pub(super) async fn unplace(&mut self, key: &Key, device: &str) -> Result<(), NetlinkError> {
        let (network, mac) = key;
        self.inherited.remove(key);
        if self.placed.remove(key) && self.netlink.exists(device).await? {
            fdb::fdb_del(&self.netlink, *mac, device).await?;
            let is_probed = *network == NetworkKey::Default && self.probed.contains_key(mac);
            if !is_probed {
                vxlan::forget(&self.netlink, device, *mac).await?;
            }
        }
        Ok(())
    }

    /// Sends a probe to the bridge with this MAC.
    pub(super) async fn probe(&mut self, bridge: MacAddr, to: Destination, frame: &[u8]) -> io::Result<()> {
        let Some(device) = self.vxlans.devices.get(&NetworkKey::Default) else {
            return Ok(());
        };
        if self.probed.get(&bridge) != Some(&to) {
            vxlan::send_to(&self.netlink, &device.config.name, bridge, to).await.map_err(io::Error::other)?;
            self.probed.insert(bridge, to);
        }
        let sender = self.sender.take().map_or_else(PacketSender::new, Ok)?;
        self.sender.insert(sender).send(device.index, frame)
    }

    /// Removes the destination of probes to a bridge, unless frames still need it.
    async fn forget_probe_target(&self, bridge: MacAddr) -> Result<(), NetlinkError> {
        match self.vxlans.devices.get(&NetworkKey::Default) {
            Some(device) if !self.placed.contains(&(NetworkKey::Default, bridge)) => {
                vxlan::forget(&self.netlink, &device.config.name, bridge).await
            }
            Some(_) | None => Ok(()),
        }
    }
}
