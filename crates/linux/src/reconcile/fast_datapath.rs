//! The VXLAN device, and the table that restricts its port to admitted hosts.
//!
//! The device exists only while a host is admitted. One that an earlier run left is adopted unchanged, since it may be
//! forwarding frames right now, and the hosts that it admitted stay admitted for a while.
//!
//! Invariant: the device comes up only behind its guard, and the guard goes only after the device.

use std::collections::BTreeSet;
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
use weft_desired::nft::Value;
use weft_desired::tables::vxlan_guard::{self, SenderCheck, Variant};
use weft_desired::{self as desired, Report, Versioned};
use weft_wire::Network;
use weft_wire::fast_datapath::PROBE_ETHERTYPE;

use super::driver::{Outcome, Pace, Reconcile, Reports};
use super::{Context, publish};
use crate::Netlink;
use crate::firewall::nftables::{self, Synced, TableWriter};
use crate::net::notices::NotificationSocket;
use crate::sockets::packet::PacketReceiver;
use crate::switch::ownership;
use crate::switch::vxlan::{self, VxlanConfig};

/// The state of the VXLAN device while it is up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Device {
    pub(super) index: u32,
    /// The time at which the device was last set up, which may have cleared its entries.
    pub(super) opened_at: Instant,
    pub(super) admitted: BTreeSet<Ipv4Addr>,
}

/// The part of the driver that maintains the VXLAN device and its guard.
pub(super) struct FastDatapath {
    netlink: Netlink,
    reports: Reports,
    config: VxlanConfig,
    bridge: String,
    published: watch::Sender<Versioned<Option<Device>>>,
    device: Option<Device>,
    /// The task that receives probes until the bridge goes down.
    listener: JoinSet<()>,
    link_notices: NotificationSocket,
    guard: TableWriter,
    /// The best variant of the guard table that this kernel supports; `None` until one has been written.
    variant: Option<Variant>,
    /// True if the device or its guard may exist.
    is_in_use: bool,
    /// The hosts that an earlier run admitted, and until when they stay admitted.
    inherited: Option<(BTreeSet<Ipv4Addr>, Instant)>,
    /// The error from opening the device, and the time of the next attempt.
    failure: Option<(String, Instant)>,
}

impl Reconcile for FastDatapath {
    type Spec = desired::FastDatapath;
    const PACE: Pace =
        Pace { rest: Duration::from_millis(100)..=Duration::from_millis(100), ..Pace::every(Duration::from_secs(60)) };

    async fn reconcile(&mut self, spec: &Versioned<Self::Spec>) -> Outcome {
        self.link_notices.drain();
        if self.published.borrow().version() == 0 {
            if let Err(error) = self.adopt(spec.is_enabled).await {
                info!("the VXLAN of an earlier run is removed: {error}");
                self.close().await;
            }
        }

        let now = Instant::now();
        self.inherited.take_if(|(_, until)| *until <= now);
        self.failure.take_if(|(_, until)| *until <= now);
        let mut admitted = spec.admitted.clone();
        admitted.extend(self.inherited.iter().flat_map(|(hosts, _)| hosts));
        if !spec.is_enabled || admitted.is_empty() || self.failure.is_some() {
            self.close().await;
        } else if let Err(error) = self.open(admitted).await {
            // A missing bridge is repaired in a moment, so retry soon.
            let has_bridge = self.netlink.link_index(&self.bridge).await.is_ok();
            let pause = if has_bridge { FAST_DATAPATH_RETRY_DELAY } else { BRIDGE_REPAIR_DELAY };
            self.failure = Some((error.to_string(), Instant::now() + pause));
            self.close().await;
        }

        publish(&self.published, self.device.clone());
        let inherited = self.inherited.as_ref().map(|(_, until)| *until);
        Outcome {
            next: self.failure.as_ref().map(|(_, until)| *until).or(inherited),
            ..Outcome::with_errors(self.failure.as_ref().map(|(error, _)| error))
        }
    }

    async fn disturbed(&mut self) {
        tokio::select! {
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
        published: watch::Sender<Versioned<Option<Device>>>,
    ) -> Self {
        Self {
            netlink,
            reports,
            config: VxlanConfig { name: config.vxlan.clone(), network: Network::DEFAULT, port: config.vxlan_port },
            bridge: config.links.bridge.clone(),
            published,
            device: None,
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

    /// Adopts the device and the admitted hosts of an earlier run. An error says why the device cannot stay.
    async fn adopt(&mut self, is_enabled: bool) -> Result<(), Box<dyn Error>> {
        let name = &self.config.name;
        self.is_in_use = matches!(ownership::is_ours(&self.netlink, name).await, Ok(Some(true)));
        if !self.is_in_use {
            return Ok(());
        }
        if !is_enabled {
            return Err("the fast datapath is switched off".into());
        }
        if !vxlan::exists_as_configured(&self.netlink, &self.config).await? {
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

    /// Writes the guard for the admitted hosts, and then sets the VXLAN device up.
    async fn open(&mut self, admitted: BTreeSet<Ipv4Addr>) -> Result<(), Box<dyn Error>> {
        self.is_in_use = true;
        self.write_guard(&admitted)
            .map_err(|error| format!("the VXLAN port cannot be closed to non-members: {error}"))?;

        let index = vxlan::index_if_up(&self.netlink, &self.config.name).await?;
        if let Some(device) = &mut self.device {
            if Some(device.index) == index && !self.listener.is_empty() {
                device.admitted = admitted;
                return Ok(());
            }
        }

        let index = vxlan::ensure_vxlan(&self.netlink, &self.config, &self.bridge).await?;
        let bridge = self.netlink.link_index(&self.bridge).await?;
        let receiver = PacketReceiver::open(bridge, PROBE_ETHERTYPE)
            .map_err(|error| format!("cannot listen on the bridge: {error}"))?;
        self.listener = JoinSet::from_iter([receive_probes(receiver, self.reports.clone())]);
        self.device = Some(Device { index, opened_at: Instant::now(), admitted });
        Ok(())
    }

    /// Writes the guard table. The first call tries its variants from best to worst, and remembers the one that the
    /// kernel supports.
    fn write_guard(&mut self, admitted: &BTreeSet<Ipv4Addr>) -> Result<(), nftables::Error> {
        let mut result = Ok(());
        let known_variant = self.variant;
        for variant in Variant::all().filter(|variant| known_variant.is_none_or(|known| known == *variant)) {
            let table = Arc::new(vxlan_guard::table(self.config.port, admitted, variant));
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

    /// Removes the VXLAN device, and then its guard.
    async fn close(&mut self) {
        self.device = None;
        self.inherited = None;
        self.listener = JoinSet::new();
        if !self.is_in_use {
            return;
        }
        if let Err(error) = vxlan::remove(&self.netlink, &self.config.name).await {
            // The device stays, so its guard must admit no host.
            let _ = self.write_guard(&BTreeSet::new());
            debug!(%error, "the VXLAN is not removed");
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
