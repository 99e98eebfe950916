//! The VXLAN devices of the networks, and the table that restricts their port to admitted hosts.
//!
//! The devices exist only while a host is admitted. Those that an earlier run left are adopted unchanged, since they may
//! be forwarding frames right now, and the hosts that it admitted stay admitted for a while. The default network's
//! device also carries the probes, which speak for all.
//!
//! Invariant: a device comes up only behind the guard, and the guard goes only after all devices.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use nix::libc::RTMGRP_LINK;
use nix::sys::socket::SockProtocol;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};
use weft_rules::nft::Value;
use weft_rules::tables::vxlan_guard::{self, SenderCheck, Variant};
use weft_rules::{self as desired, Report, Versioned};
use weft_wire::fast_datapath::PROBE_ETHERTYPE;
use weft_wire::{Network, NetworkKey};

use super::links::Switches;
use super::reconciler::{Outcome, Pace, Reconcile, Reports};
use super::{Context, KernelConfig, publish};
use crate::firewall::nftables::{self, Synced, TableWriter};
use crate::net::notices::NotificationSocket;
use crate::sockets::packet::PacketReceiver;
use crate::switch::bridge::network_alias_prefix;
use crate::switch::ownership;
use crate::switch::vxlan::{self, VxlanConfig, VxlanError};
use crate::{Netlink, NetlinkError};

/// The VXLAN devices that are up, and the hosts that may send to them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Vxlans {
    pub(super) devices: BTreeMap<NetworkKey, Device>,
    pub(super) admitted: BTreeSet<Ipv4Addr>,
}

/// A VXLAN device that is up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Device {
    pub(super) config: VxlanConfig,
    pub(super) index: u32,
    /// The time at which the device was last set up, which may have cleared its entries.
    pub(super) opened_at: Instant,
}

/// The part of the reconciler that maintains the VXLAN devices and their guard.
pub(super) struct FastDatapath {
    config: Arc<KernelConfig>,
    netlink: Netlink,
    reports: Reports,
    switches: watch::Receiver<Versioned<Switches>>,
    published: watch::Sender<Versioned<Vxlans>>,
    vxlans: Vxlans,
    /// The names of the devices that may exist, whether they are up or not.
    names: BTreeSet<String>,
    /// The task that receives probes until the default bridge goes down.
    listener: JoinSet<()>,
    link_notices: NotificationSocket,
    guard: TableWriter,
    /// The best variant of the guard table that this kernel supports; `None` until one has been written.
    variant: Option<Variant>,
    /// True if a device or the guard may exist.
    is_in_use: bool,
    /// The hosts that an earlier run admitted, and until when they stay admitted.
    inherited: Option<(BTreeSet<Ipv4Addr>, Instant)>,
    /// The error from opening a device, and the time of the next attempt.
    failure: Option<(String, Instant)>,
}

impl Reconcile for FastDatapath {
    type Spec = desired::FastDatapath;
    const PACE: Pace =
        Pace { rest: Duration::from_millis(100)..=Duration::from_millis(100), ..Pace::every(Duration::from_secs(60)) };

    async fn reconcile(&mut self, spec: &Versioned<Self::Spec>) -> Outcome {
        self.link_notices.drain();
        let switches = self.switches.borrow_and_update().clone();
        if switches.version() == 0 {
            return Outcome { is_deferred: true, ..Outcome::default() };
        }
        let wanted = self.wanted(spec, &switches);
        let is_first = self.published.borrow().version() == 0;
        let default = if spec.is_enabled { wanted.get(&NetworkKey::Default) } else { None };
        if is_first && let Err(error) = self.adopt(default).await {
            info!("the VXLANs of an earlier run are removed: {error}");
            self.close().await;
        }

        let now = Instant::now();
        self.inherited.take_if(|(_, until)| *until <= now);
        self.failure.take_if(|(_, until)| *until <= now);
        let mut admitted = spec.admitted.clone();
        admitted.extend(self.inherited.iter().flat_map(|(hosts, _)| hosts));
        if !spec.is_enabled || admitted.is_empty() || self.failure.is_some() {
            self.close().await;
        } else if let Err(error) = self.open(wanted, admitted).await {
            // A missing bridge is repaired in a moment, so retry soon.
            let has_bridge = self.netlink.link_index(&self.config.links.bridge).await.is_ok();
            let pause = if has_bridge { FAST_DATAPATH_RETRY_DELAY } else { BRIDGE_REPAIR_DELAY };
            self.failure = Some((error.to_string(), Instant::now() + pause));
            self.close().await;
        }

        let has_other_networks = !self.published.borrow().devices.keys().eq(self.vxlans.devices.keys());
        publish(&self.published, self.vxlans.clone());
        if is_first || has_other_networks {
            self.reports.send(Report::Vxlans(self.vxlans.devices.keys().cloned().collect())).await;
        }
        let inherited = self.inherited.as_ref().map(|(_, until)| *until);
        Outcome {
            next: self.failure.as_ref().map(|(_, until)| *until).or(inherited),
            ..Outcome::with_errors(self.failure.as_ref().map(|(error, _)| error))
        }
    }

    async fn disturbed(&mut self) {
        tokio::select! {
            Ok(()) = self.switches.changed() => {}
            () = self.guard.disturbed(), if self.is_in_use => {}
            () = self.link_notices.next(), if self.is_in_use => {}
            Some(_) = self.listener.join_next() => {}
            else => std::future::pending().await,
        }
    }

    fn describe(&self, error: &str) -> String {
        format!("no fast datapath: {error}")
    }
}

impl FastDatapath {
    pub(super) fn new(
        Context { config, netlink, reports }: Context,
        switches: watch::Receiver<Versioned<Switches>>,
        published: watch::Sender<Versioned<Vxlans>>,
    ) -> Self {
        Self {
            config,
            netlink,
            reports,
            switches,
            published,
            vxlans: Vxlans::default(),
            names: BTreeSet::new(),
            listener: JoinSet::new(),
            link_notices: NotificationSocket::listen(SockProtocol::NetlinkRoute, RTMGRP_LINK as u32)
                .unwrap_or_default(),
            guard: TableWriter::watching(vxlan_guard::TABLE),
            variant: None,
            is_in_use: false,
            inherited: None,
            failure: None,
        }
    }

    /// Returns the devices of the default network, and of those of the listed ones that are up.
    fn wanted(&self, spec: &desired::FastDatapath, switches: &Switches) -> BTreeMap<NetworkKey, VxlanConfig> {
        let mut wanted = BTreeMap::new();
        for (key, number) in spec.networks.iter().chain([(&NetworkKey::Default, &Network::DEFAULT)]) {
            if let Some(switch) = switches.get(key) {
                let config = VxlanConfig {
                    name: switch.vxlan.clone(),
                    alias: switch.alias.clone(),
                    bridge: switch.bridge_of_ports().to_owned(),
                    network: *number,
                    port: self.config.vxlan_port,
                };
                wanted.insert(key.clone(), config);
            }
        }
        wanted
    }

    /// Adopts the devices and the admitted hosts of an earlier run. `default` is the default network's device, unless
    /// the fast datapath is off. An error says why the devices cannot stay.
    async fn adopt(&mut self, default: Option<&VxlanConfig>) -> Result<(), Box<dyn Error>> {
        let name = &self.config.vxlan;
        if matches!(ownership::is_ours(&self.netlink, name).await, Ok(Some(true))) {
            self.names.insert(name.clone());
        }
        let others = vxlan::with_alias_prefix(&self.netlink, &network_alias_prefix(&self.config.links.bridge)).await;
        self.names.extend(others.into_iter().flatten());
        self.is_in_use = !self.names.is_empty();
        if !self.is_in_use {
            return Ok(());
        }
        let default = default.ok_or("the fast datapath is switched off")?;
        if !vxlan::exists_as_configured(&self.netlink, default).await? {
            return Err(format!("{name} differs from the requested configuration").into());
        }

        let elements = nftables::elements(vxlan_guard::TABLE, vxlan_guard::ADMITTED);
        let mut hosts = BTreeSet::new();
        for element in elements.unwrap_or_default() {
            if let [Value::Addr(IpAddr::V4(host))] = element.key[..] {
                hosts.insert(host);
            }
        }
        if hosts.is_empty() {
            // The guard was removed. Infer the hosts that it admitted from where frames were sent.
            let entries = vxlan::entries(&self.netlink, name).await?;
            hosts = entries.into_iter().map(|(_, host)| host).collect();
        }
        self.inherited = Some((hosts, Instant::now() + INHERITED_VXLAN_LIFETIME));
        Ok(())
    }

    /// Writes the guard for the admitted hosts, and then sets these devices up and removes all others.
    async fn open(
        &mut self,
        wanted: BTreeMap<NetworkKey, VxlanConfig>,
        admitted: BTreeSet<Ipv4Addr>,
    ) -> Result<(), Box<dyn Error>> {
        self.is_in_use = true;
        self.write_guard(&admitted)
            .map_err(|error| format!("the VXLAN port cannot be closed to non-members: {error}"))?;
        self.vxlans.admitted = admitted;
        self.vxlans.devices.retain(|key, device| wanted.get(key) == Some(&device.config));
        self.remove_devices_except(wanted.values().map(|config| &config.name).collect()).await?;

        for (key, config) in wanted {
            self.names.insert(config.name.clone());
            let bridge = config.bridge.clone();
            if let Err(error) = self.open_device(&key, config).await {
                // Docker deletes its bridge before weft learns that the network is gone.
                if key == NetworkKey::Default || self.netlink.exists(&bridge).await? {
                    return Err(error.into());
                }
            }
        }

        if self.listener.is_empty() {
            let bridge = self.netlink.link_index(&self.config.links.bridge).await?;
            let receiver = PacketReceiver::open(bridge, PROBE_ETHERTYPE)
                .map_err(|error| format!("cannot listen on the bridge: {error}"))?;
            self.listener.spawn(receive_probes(receiver, self.reports.clone()));
        }
        Ok(())
    }

    /// Sets one device up, unless it is as it was left.
    async fn open_device(&mut self, key: &NetworkKey, config: VxlanConfig) -> Result<(), VxlanError> {
        let known = self.vxlans.devices.remove(key);
        let index = vxlan::index_if_plugged(&self.netlink, &config).await?;
        let device = match known.filter(|device| Some(device.index) == index) {
            Some(device) => device,
            None => {
                if *key == NetworkKey::Default {
                    // The bridge may be a new one.
                    self.listener = JoinSet::new();
                }
                Device { index: vxlan::ensure_vxlan(&self.netlink, &config).await?, config, opened_at: Instant::now() }
            }
        };
        self.vxlans.devices.insert(key.clone(), device);
        Ok(())
    }

    async fn remove_devices_except(&mut self, kept: BTreeSet<&String>) -> Result<(), NetlinkError> {
        for name in self.names.clone().iter().filter(|name| !kept.contains(name)) {
            vxlan::remove(&self.netlink, name).await?;
            self.names.remove(name);
        }
        Ok(())
    }

    /// Writes the guard table. The first call tries its variants from best to worst, and remembers the one that the
    /// kernel supports.
    fn write_guard(&mut self, admitted: &BTreeSet<Ipv4Addr>) -> Result<(), nftables::Error> {
        let mut result = Ok(());
        let known_variant = self.variant;
        for variant in Variant::all().filter(|variant| known_variant.is_none_or(|known| known == *variant)) {
            let table = Arc::new(vxlan_guard::table(self.config.vxlan_port, admitted, variant));
            match self.guard.sync(Some(&table)) {
                Ok(synced) => {
                    if synced == Synced::Repaired {
                        warn!("the firewall rules of the VXLAN port were removed: they are restored");
                    }
                    if self.variant.replace(variant).is_none() && variant.check == SenderCheck::Address {
                        info!(
                            "this kernel has no `fib` in nftables: senders to the VXLAN port are identified by their address only"
                        );
                    }
                    return Ok(());
                }
                Err(error) if error.is_unsupported() => result = Err(error),
                Err(error) => return Err(error),
            }
        }
        result
    }

    /// Removes the VXLAN devices, and then their guard.
    async fn close(&mut self) {
        self.vxlans = Vxlans::default();
        self.inherited = None;
        self.listener = JoinSet::new();
        if !self.is_in_use {
            return;
        }
        if let Err(error) = self.remove_devices_except(BTreeSet::new()).await {
            // A device stays, so the guard must admit no host.
            let _ = self.write_guard(&BTreeSet::new());
            debug!(%error, "a VXLAN is not removed");
            return;
        }
        match self.guard.sync(None) {
            Ok(_) => self.is_in_use = false,
            Err(error) => debug!(%error, "the guard of the VXLAN port is not removed"),
        }
    }
}

/// Reports the frames that look like probes. They are dropped while the report channel is full; more will follow.
async fn receive_probes(receiver: PacketReceiver, reports: Reports) {
    let mut buf = vec![0; MAX_PROBE_LEN];
    loop {
        for _ in 0..PROBE_BATCH_LEN {
            match receiver.next(&mut buf).await {
                Ok(len) => {
                    let frame = buf.get(..len).unwrap_or_default().to_vec();
                    let _ = reports.0.try_send(Report::VxlanProbe(frame));
                }
                Err(error) => {
                    debug!(%error, "no probes can be received");
                    sleep(BRIDGE_REPAIR_DELAY).await;
                    return;
                }
            }
        }
        sleep(PROBE_BATCH_PAUSE).await;
    }
}

/// The time for which an earlier run's admitted hosts and VXLAN entries stay: as long as peers keep sending to it.
pub(super) const INHERITED_VXLAN_LIFETIME: Duration = Duration::from_secs(60);
/// The time for which the fast datapath is unavailable after a failure.
const FAST_DATAPATH_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The time that the repair of a missing or downed bridge takes.
const BRIDGE_REPAIR_DELAY: Duration = Duration::from_secs(1);
/// The number of probes that are read without a pause. The rate is limited because containers can send frames that look
/// like probes.
const PROBE_BATCH_LEN: usize = 16;
/// The pause after each batch of probes.
const PROBE_BATCH_PAUSE: Duration = Duration::from_millis(20);
/// The longest probe in bytes: the largest MTU and an Ethernet header.
const MAX_PROBE_LEN: usize = 65_535 + 14;
