//! The Linux side of the fast datapath: the VXLAN device, its allowed senders, and the MACs routed through it.
//!
//! The device exists only while a peer is admitted, and comes up only behind its guard. State left by an earlier run is
//! adopted unchanged, since it may be carrying frames right now, and is removed if it is not confirmed in time.
//!
//! The guard's task calls `nft`, which may be slow, so nothing here waits for it while the router runs: the device is
//! created with the first probe after the guard is in place.
//!
//! Invariant: the bridge forwards a MAC to the VXLAN only while the VXLAN has a destination for it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tracing::{debug, info, warn};
use weft_linux::packet::{PacketReceiver, PacketSender};
use weft_linux::vxlan::guard::{self, Guard};
use weft_linux::vxlan::{self, VxlanConfig};
use weft_linux::{Netlink, fdb, ownership};
use weft_wire::fast_datapath::PROBE_ETHERTYPE;
use weft_wire::{MacAddr, Network, PeerName};

use crate::event::Input;

/// How long the guard may take where it is waited for: before the router runs, and when it ends.
const GUARD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an earlier run's state may wait to be confirmed: as long as peers keep sending to it.
const INHERITED_LIFETIME: Duration = Duration::from_secs(60);
/// Probes read in a row, and the pause after them: containers can send frames that look like some.
const PROBE_BATCH: usize = 16;
const BATCH_PAUSE: Duration = Duration::from_millis(20);
/// The longest frame, in bytes.
const MAX_PROBE: usize = 65_535 + 14;

/// A MAC in a network.
pub(crate) type Key = (Network, MacAddr);

/// Where frames for a peer go.
pub(crate) type Destination = (Ipv4Addr, u16);

/// The fast datapath's configuration.
#[derive(Debug, Clone)]
pub(crate) struct FastDatapathConfig {
    /// The UDP port of the VXLAN.
    pub(crate) port: u16,
    /// The device of the default network, and its bridge.
    pub(crate) device: String,
    pub(crate) bridge: String,
    /// Why it is not wanted, if it is not.
    pub(crate) off: Option<String>,
}

/// The fast datapath of this host.
pub(crate) struct HostVxlan {
    config: FastDatapathConfig,
    netlink: Netlink,
    inputs: mpsc::Sender<Input>,
    /// Set once the first peer is admitted.
    guard: Option<Guard>,
    /// Set while a peer is admitted and the guard is in place.
    open: Option<Open>,
    admitted: BTreeMap<PeerName, Ipv4Addr>,
    /// Where probes to the bridges of peers go.
    asked: BTreeMap<PeerName, Destination>,
    /// The MACs routed through the VXLAN, and their peers.
    placed: BTreeMap<Key, PeerName>,
    inherited: Inherited,
    /// Why it could not be opened, and until when that is not tried again.
    failure: Option<(String, Instant)>,
}

/// The resources that exist while a peer is admitted.
struct Open {
    /// The device's link number.
    index: u32,
    sender: PacketSender,
    listener: AbortHandle,
}

/// State left by an earlier run.
#[derive(Debug, Default)]
struct Inherited {
    hosts: BTreeSet<Ipv4Addr>,
    macs: BTreeSet<Key>,
    /// Peers whose datapath has been decided.
    decided: BTreeSet<PeerName>,
    until: Option<Instant>,
}

impl HostVxlan {
    /// Adopts existing state, or removes it if the fast datapath is off.
    pub(crate) async fn start(
        config: FastDatapathConfig,
        netlink: Netlink,
        inputs: mpsc::Sender<Input>,
        now: Instant,
    ) -> Self {
        let mut path = Self {
            config,
            netlink,
            inputs,
            guard: None,
            open: None,
            admitted: BTreeMap::new(),
            asked: BTreeMap::new(),
            placed: BTreeMap::new(),
            inherited: Inherited::default(),
            failure: None,
        };
        let name = path.config.device.clone();
        let is_ours = ownership::is_ours(&path.netlink, &name).await;
        if is_ours.ok().flatten() != Some(true) {
            return path;
        }
        let kept = match &path.config.off {
            Some(why) => Err(anyhow::anyhow!("{why}")),
            None => path.take_over(now).await,
        };
        if let Err(error) = kept {
            info!("the VXLAN of an earlier run is removed: {error:#}");
            path.close().await;
            path.settle().await;
        }
        path
    }

    /// Enables the fast datapath, or disables it with a reason.
    pub(crate) fn set_off(&mut self, off: Option<String>) {
        self.config.off = off;
    }

    /// The port if the fast datapath is available, or else the reason why not.
    pub(crate) fn support(&self) -> Result<u16, String> {
        let trouble = self.guard.as_ref().and_then(Guard::trouble);
        let failure = self.failure.as_ref().map(|(why, _)| why.clone());
        let why = self.config.off.clone().or(failure);
        match why.or(trouble.map(|trouble| trouble.to_string())) {
            Some(why) => Err(why),
            None => Ok(self.config.port),
        }
    }

    /// Admits a peer's host as soon as possible. If admission fails, [`Self::support`] gives the reason for a minute.
    pub(crate) async fn admit(&mut self, peer: PeerName, host: Ipv4Addr) {
        self.admitted.insert(peer, host);
        let hosts = self.hosts();
        self.guard().admit(hosts);
        self.open_up().await;
    }

    /// Stops admitting a peer's host; the device is removed with the last one.
    pub(crate) async fn bar(&mut self, peer: PeerName) {
        self.admitted.remove(&peer);
        let key = (Network::DEFAULT, peer.to_mac());
        if self.asked.remove(&peer).is_some() && !self.placed.contains_key(&key) {
            self.forget(key).await;
        }
        self.narrow().await;
    }

    /// Sends a frame to a peer's bridge. If the device had been removed and was recreated, returns the MACs that used
    /// it, which must be placed again.
    pub(crate) async fn send_probe(
        &mut self,
        peer: PeerName,
        to: Destination,
        frame: &[u8],
    ) -> Vec<Key> {
        self.open.take_if(|open| open.listener.is_finished());
        let was_open = self.open.is_some();
        if !was_open {
            self.asked.clear();
            self.open_up().await;
        }
        if let Err(error) = self.try_probe(peer, to, frame).await {
            debug!(%peer, "no probe sent: {error:#}");
            // The device is gone or was changed; the next probe restores it.
            self.open = None;
        }
        match was_open {
            true => Vec::new(),
            false => self.placed.keys().copied().collect(),
        }
    }

    async fn try_probe(
        &mut self,
        peer: PeerName,
        to: Destination,
        frame: &[u8],
    ) -> anyhow::Result<()> {
        let Some(open) = &self.open else {
            return Ok(());
        };
        if self.asked.get(&peer) != Some(&to) {
            vxlan::send_to(&self.netlink, &self.config.device, peer.to_mac(), to).await?;
            self.asked.insert(peer, to);
        }
        Ok(open.sender.send(open.index, frame)?)
    }

    /// Makes the kernel send a MAC's frames to a peer's host; if `pinned`, even when others send from that MAC.
    ///
    /// # Errors
    /// The kernel refused; its previous entry for the MAC stays in effect.
    pub(crate) async fn place(
        &mut self,
        key: Key,
        peer: PeerName,
        to: Destination,
        pinned: bool,
    ) -> anyhow::Result<()> {
        let (network, mac) = key;
        let name = self.device_of(network);
        let name = name.with_context(|| format!("network {network} has no VXLAN"))?;
        vxlan::send_to(&self.netlink, name, mac, to).await?;
        fdb::fdb_replace(&self.netlink, mac, name).await?;
        if pinned {
            fdb::fdb_pin(&self.netlink, mac, name).await?;
        }
        self.placed.insert(key, peer);
        self.inherited.macs.remove(&key);
        Ok(())
    }

    /// Removes a MAC from the VXLAN once the bridge no longer forwards it there.
    pub(crate) async fn unplace(&mut self, key: Key) {
        let was = self.placed.remove(&key).is_some();
        let (network, mac) = key;
        if self.inherited.macs.remove(&key) || was {
            if let Some(name) = self.device_of(network) {
                if let Err(error) = fdb::fdb_del(&self.netlink, mac, name).await {
                    debug!(%mac, %error, "no bridge entry removed");
                }
                self.forget(key).await;
            }
        }
    }

    /// The peer of a MAC routed through the VXLAN.
    pub(crate) fn owner(&self, key: Key) -> Option<PeerName> {
        self.placed.get(&key).copied()
    }

    /// The MACs of a peer that go by the VXLAN.
    pub(crate) fn placed_of(&self, peer: PeerName) -> Vec<Key> {
        let placed = self.placed.iter().filter(|(_, owner)| **owner == peer);
        placed.map(|(key, _)| *key).collect()
    }

    /// Whether an earlier run had the kernel forward this MAC, and its peer's datapath is still undecided.
    pub(crate) fn is_inherited(&self, key: Key, peer: PeerName) -> bool {
        self.inherited.macs.contains(&key) && !self.inherited.decided.contains(&peer)
    }

    /// Records that a peer's datapath has been decided.
    pub(crate) fn decide(&mut self, peer: PeerName) {
        if self.inherited.until.is_some() {
            self.inherited.decided.insert(peer);
        }
    }

    /// Removes an earlier run's unconfirmed state once it expires, and clears old failures.
    pub(crate) async fn maintain(&mut self, now: Instant) {
        if self.inherited.until.is_some_and(|until| now >= until) {
            for key in self.inherited.macs.clone() {
                self.unplace(key).await;
            }
            self.inherited = Inherited::default();
            self.narrow().await;
        }
        self.failure.take_if(|(_, until)| now >= *until);
    }

    /// Cleans up at shutdown.
    pub(crate) async fn stop(&mut self) {
        if self.guard.is_some() {
            self.close().await;
            self.settle().await;
        }
    }

    /// The guard, which is idle until its first command.
    fn guard(&mut self) -> &mut Guard {
        let port = self.config.port;
        self.guard.get_or_insert_with(|| Guard::start(port))
    }

    /// Waits for the guard, for a while.
    async fn settle(&mut self) {
        if timeout(GUARD_TIMEOUT, self.guard().settle()).await.is_err() {
            warn!("`nft` is slow: the firewall rules of the VXLAN port are not in force yet");
        }
    }

    /// Takes the device and its guard away.
    async fn close(&mut self) {
        self.open = None;
        self.admitted.clear();
        self.asked.clear();
        self.placed.clear();
        self.inherited = Inherited::default();
        if let Err(error) = vxlan::remove(&self.netlink, &self.config.device).await {
            // The guard stays, then.
            return debug!(%error, "the VXLAN is not removed");
        }
        if let Some(trouble) = self.guard().trouble() {
            self.failure = Some((trouble.to_string(), Instant::now() + INHERITED_LIFETIME));
        }
        self.guard().withdraw();
    }

    /// The VXLAN of a network. So far only the default one has any; the others' frames go sealed.
    fn device_of(&self, network: Network) -> Option<&str> {
        (network == Network::DEFAULT).then_some(self.config.device.as_str())
    }

    fn device(&self) -> VxlanConfig {
        VxlanConfig {
            name: self.config.device.clone(),
            network: Network::DEFAULT,
            port: self.config.port,
        }
    }

    async fn take_over(&mut self, now: Instant) -> anyhow::Result<()> {
        let name = self.config.device.clone();
        if !vxlan::is_there(&self.netlink, &self.device()).await? {
            anyhow::bail!("{name} differs from the requested configuration");
        }
        let entries = vxlan::entries(&self.netlink, &name).await?;
        self.inherited.hosts = guard::admitted().await;
        if self.inherited.hosts.is_empty() {
            // The guard was removed. Infer the hosts it admitted from where we sent frames.
            self.inherited.hosts = entries.iter().map(|(_, host)| *host).collect();
        }
        let macs = fdb::fdb_dump_extern(&self.netlink, &name).await?;
        self.inherited.macs = macs
            .into_iter()
            .map(|mac| (Network::DEFAULT, mac))
            .collect();
        self.inherited.until = Some(now + INHERITED_LIFETIME);
        let hosts = self.hosts();
        self.guard().admit(hosts);
        self.settle().await;
        if !self.guard().stands() {
            let trouble = self.guard().trouble().map(|trouble| trouble.to_string());
            anyhow::bail!(trouble.unwrap_or_else(|| "`nft` takes too long".to_owned()));
        }
        self.open = Some(self.make().await?);
        Ok(())
    }

    /// Makes the device if the guard stands and there is none.
    async fn open_up(&mut self) {
        if self.open.is_some() || !self.guard.as_ref().is_some_and(Guard::stands) {
            return;
        }
        match self.make().await {
            Ok(open) => self.open = Some(open),
            Err(error) => {
                warn!("no fast datapath: {error:#}");
                // A bridge that somebody removed is there again in a moment.
                let bridge = self.netlink.link_index(&self.config.bridge).await;
                let pause = bridge.map_or(Duration::ZERO, |_| INHERITED_LIFETIME);
                self.failure = Some((format!("{error:#}"), Instant::now() + pause));
                self.close().await;
            }
        }
    }

    async fn make(&self) -> anyhow::Result<Open> {
        let device = self.device();
        let index = vxlan::ensure_vxlan(&self.netlink, &device, &self.config.bridge).await?;
        let bridge = self.netlink.link_index(&self.config.bridge).await?;
        let receiver = PacketReceiver::open(bridge, PROBE_ETHERTYPE);
        let receiver = receiver.context("cannot listen on the bridge")?;
        let sender = PacketSender::new().context("cannot send packets")?;
        let listening = tokio::spawn(listen(receiver, self.inputs.clone()));
        Ok(Open {
            index,
            sender,
            listener: listening.abort_handle(),
        })
    }

    /// All hosts that may send.
    fn hosts(&self) -> BTreeSet<Ipv4Addr> {
        let admitted = self.admitted.values().copied();
        admitted
            .chain(self.inherited.hosts.iter().copied())
            .collect()
    }

    /// Updates the guard after a host may have lost its admission.
    async fn narrow(&mut self) {
        let hosts = self.hosts();
        if hosts.is_empty() {
            return self.close().await;
        }
        // On failure no host is admitted, which is safer than admitting the wrong one.
        self.guard().admit(hosts);
    }

    /// Forgets where a MAC is, unless it is the bridge of a peer that is probed.
    async fn forget(&self, (network, mac): Key) {
        if self.asked.keys().any(|peer| peer.to_mac() == mac) {
            return;
        }
        let Some(name) = self.device_of(network) else {
            return;
        };
        if let Err(error) = vxlan::forget(&self.netlink, name, mac).await {
            debug!(%mac, %error, "a MAC cannot be removed from the VXLAN");
        }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

/// Passes likely probes to the node. They are dropped if its mailbox is full; more will follow.
async fn listen(receiver: PacketReceiver, inputs: mpsc::Sender<Input>) {
    let mut buf = vec![0; MAX_PROBE];
    for count in 1.. {
        match receiver.next(&mut buf).await {
            Ok(len) => {
                let frame = buf.get(..len).unwrap_or_default().to_vec();
                let _ = inputs.try_send(Input::VxlanProbe(frame));
            }
            // The bridge is gone; the next probe we send starts a listener on the new one.
            Err(error) => return debug!(%error, "no probes can be received"),
        }
        if count % PROBE_BATCH == 0 {
            tokio::time::sleep(BATCH_PAUSE).await;
        }
    }
}
