//! The Linux side of the node: the bridges, their TAP ports, the resolver's address, exposed addresses,
//! and bridge entries for remote MACs.
//!
//! A failure is logged once and stays among the warnings of the status until it is resolved. The
//! router continues without the failed part where that still makes sense.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::bail;
use tokio::sync::watch;
use tracing::{debug, warn};
use weft_api::Cidr;
use weft_engines::attach::HOST_PREFIX;
use weft_linux::Netlink;
use weft_linux::attach::OtherLink;
use weft_linux::bridge::{self, BridgeConfig};
use weft_linux::busy_resources::retry_while_busy;
use weft_linux::fdb;
use weft_linux::forward::{self, RuleChange};
use weft_linux::masquerade::{Exposed, Masqueraded};
use weft_linux::tap::{Tap, TapError};
use weft_linux::upkeep::{DesiredState, NetworkLinks, Upkeep};
use weft_linux::{bridge_link, ownership};
use weft_wire::{MacAddr, Network, NetworkKey};

use crate::config::Config;
use crate::state::{BindingState, ExposedState, Links};
use overlap::Overlaps;
use subnets::Subnets;
use weft_dataplane::Taps;

mod networks;
mod overlap;
mod resolver;
mod subnets;

/// The node's interface to the host.
pub(crate) struct Host {
    netlink: Netlink,
    /// The default network's bridge.
    bridge: String,
    /// The MAC and the MTU of every bridge.
    mac: MacAddr,
    mtu: u32,
    /// The router's TCP port.
    control_port: u16,
    /// Each network this host has, by its number at present.
    networks: BTreeMap<Network, Place>,
    /// The TAPs of the networks beside the default one.
    taps: Arc<Taps>,
    warnings: Vec<String>,
    /// Bridge entries from an earlier run that this run has not confirmed, and since when.
    unconfirmed: (Instant, BTreeSet<(Network, MacAddr)>),
    /// Lets frames through the host's packet filter.
    filter: forward::Guard,
    /// Restores links and addresses that were removed or changed.
    upkeep: Upkeep,
    overlaps: Overlaps,
    subnets: Subnets,
    /// It may carry gateways.
    is_gateway: bool,
}

/// A network on this host.
#[derive(Debug)]
struct Place {
    key: NetworkKey,
    links: Links,
}

impl Host {
    /// Brings bridge, TAP and addresses into the state the configuration asks for.
    ///
    /// # Errors
    /// Something essential to forwarding is unavailable: there is no TUN device, permission is denied, or another
    /// router uses the TAP.
    pub(crate) async fn set_up(
        config: &Config,
        exposed: &[ExposedState],
    ) -> anyhow::Result<(Self, Tap)> {
        let netlink = Netlink::new()?;
        let links = Links {
            bridge: config.host.bridge.clone(),
            tap: config.host.tap.clone(),
        };
        let vxlan = config.host.vxlan.clone();
        let upkeep = Upkeep::start(DesiredState {
            end_prefix: HOST_PREFIX.to_owned(),
            vxlan: Some((vxlan, links.bridge.clone())),
            joints: Some((
                links.bridge.clone(),
                config.state_dir.join(bridge_link::LIST),
            )),
            ..DesiredState::default()
        })?;
        let pools = config.ranges();
        // A socket of its own, so that nobody waits while a large routing table is read.
        let overlaps = Overlaps::watch(Netlink::new()?, &links.bridge, pools.clone());
        let mut host = Self {
            subnets: Subnets::watch(netlink.clone()).await,
            netlink,
            bridge: links.bridge.clone(),
            mac: config.name.to_mac(),
            mtu: config.mesh.mtu.into(),
            control_port: config.mesh.port,
            networks: BTreeMap::new(),
            taps: Arc::default(),
            warnings: Vec::new(),
            unconfirmed: (Instant::now(), BTreeSet::new()),
            filter: forward::Guard::start(),
            upkeep,
            overlaps,
            is_gateway: false,
        };
        let note = bridge::note(&links.bridge);
        let tap = host.bring_up(&links, &note, config.host.threads).await?;
        host.filter.add(&links.bridge);
        if pools.iter().any(|pool| pool.addr().is_ipv6()) {
            host.filter.expect_ipv6();
        }
        let key = NetworkKey::Default;
        host.networks.insert(Network::DEFAULT, Place { key, links });
        host.unconfirmed.1 = host.entries(Network::DEFAULT).await;
        if let Some(dns) = &config.dns {
            host.resolver_address(dns.address(), &pools).await?;
        }
        host.expose_again(exposed).await;
        Ok((host, tap))
    }

    /// Restores the host's exposed addresses. Any that cannot be assigned now are retried later, as if they had been
    /// removed.
    async fn expose_again(&self, exposed: &[ExposedState]) {
        let mut desired = self.upkeep.desired().await;
        let Some(switch) = desired.switches.get_mut(&self.bridge) else {
            return;
        };
        let cidrs = exposed.iter().map(|entry| entry.cidr.parse::<Cidr>());
        for cidr in cidrs.flatten() {
            let (addr, prefix) = (cidr.addr(), cidr.prefix());
            switch.addresses.insert(addr, prefix);
            let added = bridge::add_address(&self.netlink, &self.bridge, addr, prefix);
            if let Err(error) = added.await {
                debug!(%cidr, %error, "the host's exposed addresses are not restored yet");
            }
        }
        self.forward(exposed);
    }

    /// The subnets this host is in.
    pub(crate) fn subnets(&self) -> Vec<weft_wire::Cidr> {
        self.subnets.now()
    }

    /// The host's addresses on all its links, as they were some seconds ago.
    pub(crate) fn addresses(&self) -> BTreeSet<IpAddr> {
        self.subnets.addresses()
    }

    /// This host's netlink handle.
    pub(crate) fn netlink(&self) -> Netlink {
        self.netlink.clone()
    }

    /// Messages about what does not work.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let filter = self.filter.trouble().map(|trouble| trouble.to_string());
        let warnings = self.warnings.iter().cloned().chain(filter);
        let warnings = warnings.chain(self.upkeep.trouble());
        warnings.chain(self.overlaps.warnings())
    }

    /// Notes something for the log and the status, once.
    pub(crate) fn warn(&mut self, warning: String) {
        if !self.warnings.contains(&warning) {
            warn!("{warning}");
            self.warnings.push(warning);
        }
    }

    /// Creates a network's links or reconciles existing ones, and maintains them from then on.
    async fn bring_up(
        &self,
        links: &Links,
        note: &str,
        queues: NonZeroUsize,
    ) -> anyhow::Result<Tap> {
        let config = BridgeConfig {
            name: links.bridge.clone(),
            mac: self.mac,
            mtu: self.mtu,
        };
        ownership::refuse_foreign(&self.netlink, &config, &links.tap).await?;
        bridge::ensure_bridge(&self.netlink, &config).await?;
        self.netlink.set_note(&links.bridge, note).await?;
        let busy = |error: &_| matches!(error, TapError::Busy(_));
        let tap = retry_while_busy(busy, || Tap::with_queues(&links.tap, queues)).await?;
        self.netlink.set_note(&links.tap, note).await?;
        bridge::enslave_tap(&self.netlink, &links.tap, &links.bridge).await?;
        let switch = NetworkLinks {
            bridge: config,
            tap: links.tap.clone(),
            note: note.to_owned(),
            addresses: BTreeMap::new(),
            remote: BTreeSet::new(),
        };
        let mut desired = self.upkeep.desired().await;
        desired.switches.insert(links.bridge.clone(), switch);
        Ok(tap)
    }

    /// The TAPs of the non-default networks; the map is replaced only when they change.
    pub(crate) fn taps(&self) -> Arc<Taps> {
        self.taps.clone()
    }

    /// Adds a bridge entry that sends frames for this MAC only to us, instead of flooding them to every container.
    pub(crate) async fn add_remote_mac(&mut self, network: Network, mac: MacAddr) {
        self.unconfirmed.1.remove(&(network, mac));
        let Some(links) = self.links(network) else {
            return;
        };
        if let Some(switch) = self.upkeep.desired().await.switches.get_mut(&links.bridge) {
            switch.remote.insert(mac);
        }
        if let Err(error) = fdb::fdb_replace(&self.netlink, mac, &links.tap).await {
            debug!(%mac, %network, %error, "no bridge entry");
        }
    }

    /// Removes such an entry.
    pub(crate) async fn forget_remote_mac(&mut self, network: Network, mac: MacAddr) {
        self.unconfirmed.1.remove(&(network, mac));
        let Some(links) = self.links(network) else {
            return;
        };
        if let Some(switch) = self.upkeep.desired().await.switches.get_mut(&links.bridge) {
            switch.remote.remove(&mac);
        }
        if let Err(error) = fdb::fdb_del(&self.netlink, mac, &links.tap).await {
            debug!(%mac, %network, %error, "no bridge entry removed");
        }
    }

    /// Gives the host an address in the network. `all` is every exposed address, this one included.
    ///
    /// # Errors
    /// The kernel refuses, or the address would shadow one of the host's own routes. Overlap between weft's ranges and
    /// a route through a gateway has already caused a warning.
    pub(crate) async fn expose(
        &mut self,
        cidr: Cidr,
        all: &[ExposedState],
    ) -> anyhow::Result<RuleChange> {
        let ours = self.overlaps.is_ours(cidr);
        let routes =
            weft_linux::overlap::routes_to(&self.netlink, cidr.addr(), &self.bridge).await?;
        if let Some(route) = routes.iter().find(|route| route.on_link || !ours) {
            bail!(
                "{} belongs to the host's own network {route}, which it could not reach any more: choose an address of another subnet",
                cidr.addr()
            );
        }
        let (addr, prefix) = (cidr.addr(), cidr.prefix());
        let mut desired = self.upkeep.desired().await;
        bridge::add_address(&self.netlink, &self.bridge, addr, prefix).await?;
        if let Some(switch) = desired.switches.get_mut(&self.bridge) {
            switch.addresses.insert(addr, prefix);
        }
        drop(desired);
        Ok(self.forward(all))
    }

    /// Removes an exposed address. `all` is every remaining address.
    pub(crate) async fn hide(
        &mut self,
        cidr: Cidr,
        all: &[ExposedState],
    ) -> anyhow::Result<RuleChange> {
        let mut desired = self.upkeep.desired().await;
        if let Some(switch) = desired.switches.get_mut(&self.bridge) {
            switch.addresses.remove(&cidr.addr());
        }
        bridge::remove_address(&self.netlink, &self.bridge, cidr.addr()).await?;
        drop(desired);
        Ok(self.forward(all))
    }

    /// Whether the rules for what is exposed are in place.
    pub(crate) fn is_exposing(&self) -> bool {
        self.filter.is_exposing()
    }

    /// Allows or stops gateway forwarding; returns whether that is a change. `all` is every exposed address.
    pub(crate) fn be_gateway(&mut self, is_gateway: bool, all: &[ExposedState]) -> bool {
        let is_new = std::mem::replace(&mut self.is_gateway, is_gateway) != is_gateway;
        if is_new {
            self.forward(all);
        }
        is_new
    }

    /// Enables forwarding and NAT for the exposed addresses.
    fn forward(&self, all: &[ExposedState]) -> RuleChange {
        let masqueraded = all.iter().filter(|exposed| exposed.masquerade);
        let masqueraded = masqueraded.filter_map(|exposed| {
            let cidr = exposed.cidr.parse::<Cidr>().ok()?;
            Some(Masqueraded {
                addr: cidr.addr(),
                prefix: cidr.prefix(),
                is_gateway: exposed.gateway,
            })
        });
        let exposed = (!all.is_empty() || self.is_gateway).then(|| Exposed {
            bridge: self.bridge.clone(),
            control_port: self.control_port,
            masqueraded: masqueraded.collect(),
        });
        self.filter.expose(exposed)
    }

    /// Entries from an earlier run stay in use while peers reconnect; removes those not confirmed in time.
    pub(crate) async fn drop_unconfirmed(&mut self, now: Instant) {
        let (since, macs) = &mut self.unconfirmed;
        if now.saturating_duration_since(*since) < CONFIRMED_WITHIN {
            return;
        }
        for (network, mac) in std::mem::take(macs) {
            self.forget_remote_mac(network, mac).await;
        }
    }

    /// The names of all containers' host-side interfaces, attached to a bridge or not; `None` if they cannot be listed.
    pub(crate) async fn ports(&self) -> Option<BTreeSet<String>> {
        let ends = self.netlink.list_links(HOST_PREFIX).await;
        let unknown = |error: &_| debug!(%error, "cannot list the containers' veth interfaces");
        Some(ends.inspect_err(unknown).ok()?.into_iter().collect())
    }

    /// The host-side interfaces of live containers, which are recreated if deleted.
    pub(crate) fn kept_ports(&self) -> watch::Receiver<BTreeSet<String>> {
        self.upkeep.kept()
    }

    /// Containers' interfaces to other networks, by the containers' ports, if they have changed since the last call.
    pub(crate) fn changed_other_links(&mut self) -> Option<BTreeMap<String, Vec<OtherLink>>> {
        self.upkeep.changed_other_links()
    }

    /// Preserves the container interfaces that are bound to these ports.
    pub(crate) fn count_on<'a>(&self, bindings: impl Iterator<Item = &'a BindingState>) {
        let ports = bindings.map(|binding| binding.port.clone());
        self.upkeep.count_on(ports.collect());
    }

    /// Which MACs the bridges have learned by themselves, and the numbers of their ports.
    pub(crate) async fn learned_ports(&self) -> BTreeMap<(Network, MacAddr), u32> {
        let mut all = BTreeMap::new();
        for (network, Place { links, .. }) in &self.networks {
            let learned = fdb::fdb_dump_learned(&self.netlink, &links.bridge).await;
            let unknown = |error: &_| debug!(%error, "cannot read a bridge's learned MACs");
            let learned = learned.inspect_err(unknown).unwrap_or_default();
            for (mac, port) in learned {
                all.insert((*network, mac), port);
            }
        }
        all
    }

    /// The entries that this or an earlier router added to a network's bridge.
    async fn entries(&self, network: Network) -> BTreeSet<(Network, MacAddr)> {
        let Some(links) = self.links(network) else {
            return BTreeSet::new();
        };
        let entries = fdb::fdb_dump_extern(&self.netlink, &links.tap).await;
        let unknown = |error: &_| debug!(%error, "cannot read a bridge's entries");
        let entries = entries.inspect_err(unknown).unwrap_or_default();
        entries.into_iter().map(|mac| (network, mac)).collect()
    }

    /// Starts warning about host routes that overlap a pool, and about anything that drops its packets.
    pub(crate) fn check_overlap(&mut self, pool: Cidr) {
        self.overlaps.add(pool);
        if pool.addr().is_ipv6() {
            self.filter.expect_ipv6();
        }
    }

    /// Stops checking a removed pool for overlaps.
    pub(crate) fn forget_overlap(&self, pool: Cidr) {
        self.overlaps.remove(pool);
    }
}

/// How long entries of an earlier run may wait to be confirmed.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(10);
