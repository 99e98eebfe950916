//! The bridges and TAPs of this host's networks, and the host's addresses on them.
//!
//! Links are created when their network is first desired and removed when it no longer is. In between, [`repair`]
//! undoes what other programs do to them. They have an alias that marks them as weft's, so that other links are left
//! alone and `weft reset` finds ours.

pub(super) mod access;
mod docker_bridges;
mod faults;
mod interfaces;
mod repair;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::debug;
use weft_api::Cidr;
use weft_rules::tables::docker_bridges::{bridge_veth, vxlan_beside};
use weft_rules::{self as desired, LinkNames, ReconcileFault, Report, Subject, Versioned};
use weft_wire::NetworkKey;

use super::reconciler::{Outcome, Pace, Reconcile, Reports, error_for};
use super::{Context, KernelConfig, StartError, Taps, publish};
use crate::sockets::tap::{Tap, TapError};
use crate::switch::bridge::{self, BridgeConfig};
use crate::switch::overlap::routes_to;
use crate::switch::ownership;
use crate::system::busy_resources::retry_while_busy;
use crate::{Netlink, NetlinkError};
use access::AccessRoutes;
use docker_bridges::{DockerLink, Gate};
use repair::Repairs;

/// The networks that are up.
pub(super) type Switches = BTreeMap<NetworkKey, Switch>;

/// The links and addresses of one network on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Switch {
    pub(super) bridge: BridgeConfig,
    /// The bridge of Docker's that has the TAP and the containers in place of weft's own.
    pub(super) docker: Option<DockerLink>,
    /// The router's port on the bridge.
    pub(super) tap: String,
    /// The name of the port for the fast datapath, which exists only while that is in use.
    pub(super) vxlan: String,
    /// The alias of the network's links, which marks them as weft's.
    pub(super) alias: String,
    /// The host's own addresses. Of two that differ only in their prefixes, the later one wins.
    exposed: Vec<Cidr>,
    /// The number of repairs after which the bridge may have lost its entries for remote MACs.
    pub(super) resets: u64,
}

impl Switch {
    /// Describes the links of a network that have these names.
    pub(super) fn new(config: &KernelConfig, key: &NetworkKey, names: &LinkNames) -> Self {
        let default = &config.links.bridge;
        let (vxlan, alias) = if *key == NetworkKey::Default {
            (config.vxlan.clone(), bridge::default_network_alias(default))
        } else {
            (vxlan_beside(&names.bridge), format!("{}{key}", bridge::network_alias_prefix(default)))
        };
        Self {
            bridge: BridgeConfig { name: names.bridge.clone(), mac: config.mac, mtu: config.mtu },
            docker: None,
            tap: names.tap.clone(),
            vxlan,
            alias,
            exposed: Vec::new(),
            resets: 0,
        }
    }

    /// Creates the links, or adopts existing ones. A predecessor may be forwarding with the TAP that is `inherited`.
    pub(super) async fn bring_up(
        &self,
        netlink: &Netlink,
        queues: NonZeroUsize,
        inherited: Option<Arc<Tap>>,
    ) -> Result<Arc<Tap>, StartError> {
        ownership::refuse_foreign(netlink, &self.bridge, &self.tap).await?;
        bridge::ensure_bridge(netlink, &self.bridge).await?;
        netlink.set_alias(&self.bridge.name, &self.alias).await?;

        let tap = match inherited {
            Some(tap) if tap.name() == self.tap && tap.queues().len() == queues.get() => tap,
            unusable => {
                if let Some(tap) = unusable {
                    netlink.del_link(tap.name()).await?;
                }
                Arc::new(
                    retry_while_busy(
                        |error| matches!(error, TapError::Busy(_)),
                        || Tap::with_queues(&self.tap, queues),
                    )
                    .await?,
                )
            }
        };
        netlink.set_alias(&self.tap, &self.alias).await?;
        bridge::enslave_tap(netlink, &self.tap, self.bridge_of_ports()).await?;
        Ok(tap)
    }

    /// Returns the name of the bridge that has the TAP and the containers.
    pub(super) fn bridge_of_ports(&self) -> &str {
        self.docker.as_ref().map_or(&self.bridge.name, |docker| &docker.name)
    }

    /// Returns the addresses that the bridge should have, each with one prefix length.
    fn addresses(&self) -> BTreeMap<IpAddr, Cidr> {
        self.exposed.iter().map(|cidr| (cidr.addr(), *cidr)).collect()
    }
}

/// The part of the reconciler that maintains bridges, TAPs and the host's addresses on them.
pub(super) struct Links {
    config: Arc<KernelConfig>,
    netlink: Netlink,
    reports: Reports,
    ranges: watch::Receiver<Versioned<Vec<Cidr>>>,
    switches: Switches,
    /// The channel that publishes `switches` to the parts that work on the bridges.
    published: watch::Sender<Versioned<Switches>>,
    /// The open TAPs. Invariant: after the first run, there is one for each network except the default one, and no
    /// other.
    taps: watch::Sender<Taps>,
    /// The networks whose links cannot be created, with the reason and the time of the next attempt.
    failed: BTreeMap<NetworkKey, (String, Instant)>,
    /// Warnings about links that could not be removed, by their names.
    removal_errors: BTreeMap<String, String>,
    repairs: Repairs,
    gate: Gate,
    access: AccessRoutes,
    /// The bridges of Docker that exist behind the gate, by their networks.
    docker_links: BTreeMap<NetworkKey, DockerLink>,
    /// The version of the desired state at the last run; 0 before the first.
    version: u64,
    /// The host's addresses as last reported.
    addresses: Option<Vec<Cidr>>,
}

impl Links {
    /// Creates the part. The default network's links must be up already.
    pub(super) fn new(
        Context { config, netlink, reports }: Context,
        ranges: watch::Receiver<Versioned<Vec<Cidr>>>,
        published: watch::Sender<Versioned<Switches>>,
        taps: watch::Sender<Taps>,
    ) -> Self {
        let default = Switch::new(&config, &NetworkKey::Default, &config.links);
        Self {
            repairs: Repairs::new(config.clone(), netlink.clone()),
            config,
            netlink,
            reports,
            ranges,
            switches: Switches::from([(NetworkKey::Default, default)]),
            published,
            taps,
            failed: BTreeMap::new(),
            removal_errors: BTreeMap::new(),
            gate: Gate::default(),
            access: AccessRoutes::default(),
            docker_links: BTreeMap::new(),
            version: 0,
            addresses: None,
        }
    }

    /// Removes the links of networks that are no longer desired, and creates those of new ones.
    async fn set_networks(&mut self, networks: &BTreeMap<NetworkKey, Vec<LinkNames>>) {
        let removed: Vec<NetworkKey> = self
            .switches
            .keys()
            .filter(|key| **key != NetworkKey::Default && !networks.contains_key(key))
            .cloned()
            .collect();
        for key in removed {
            self.taps.send_modify(|taps| drop(taps.remove(&key)));
            if let Some(switch) = self.switches.remove(&key) {
                self.remove(&switch).await;
            }
        }

        self.failed.retain(|key, (_, retry)| networks.contains_key(key) && Instant::now() < *retry);
        for (key, candidates) in networks {
            if self.switches.contains_key(key) || self.failed.contains_key(key) {
                continue;
            }
            let joined = self.join(key, candidates).await;
            if let Err(message) = &joined {
                let retry = Instant::now() + NETWORK_JOIN_RETRY_DELAY;
                self.failed.insert(key.clone(), (message.clone(), retry));
            }
            self.reports.send(Report::Network(key.clone(), joined)).await;
        }
        self.taps.send_modify(|taps| taps.retain(|key, _| self.switches.contains_key(key)));
    }

    /// Brings a network up. After an error, the links that were created are removed again.
    async fn join(&mut self, key: &NetworkKey, candidates: &[LinkNames]) -> Result<LinkNames, String> {
        let names = match candidates {
            [saved] => saved,
            _ => self.first_free_names(key, candidates).await?,
        };
        let switch = Switch { docker: self.docker_links.get(key).cloned(), ..Switch::new(&self.config, key, names) };
        let inherited = self.taps.borrow().get(key).cloned();
        // Replacing a predecessor's TAP for another number of queues would lose frames.
        let queues =
            inherited.as_ref().and_then(|tap| NonZeroUsize::new(tap.queues().len())).unwrap_or(self.config.tap_queues);
        match switch.bring_up(&self.netlink, queues, inherited).await {
            Ok(tap) => {
                self.taps.send_modify(|taps| drop(taps.insert(key.clone(), tap)));
                self.switches.insert(key.clone(), switch);
                Ok(names.clone())
            }
            Err(error) => {
                self.remove(&switch).await;
                Err(format!("this host cannot be in the network {key}: {error}"))
            }
        }
    }

    /// Returns the first candidate names that are unused, or used only by this network's own links.
    async fn first_free_names<'a>(
        &self,
        key: &NetworkKey,
        candidates: &'a [LinkNames],
    ) -> Result<&'a LinkNames, String> {
        for names in candidates {
            let own_alias = Switch::new(&self.config, key, names).alias;
            let mut is_free = true;
            for link in [&names.bridge, &names.tap] {
                let alias = self
                    .netlink
                    .alias(link)
                    .await
                    .map_err(|error| format!("cannot read the links of this host: {error}"))?;
                is_free &= alias.is_none_or(|alias| alias == own_alias);
            }
            if is_free {
                return Ok(names);
            }
        }
        let first = candidates.first().and_then(|names| names.bridge.rsplit_once('-'));
        let prefix = first.map_or("weft", |(prefix, _)| prefix);
        Err(format!(
            "all link names that the network {key} can use on this host are taken: remove unused links named {prefix}-…"
        ))
    }

    /// Deletes a network's TAP and bridge if weft created them, even if containers are attached.
    async fn remove(&mut self, switch: &Switch) {
        let [veth, _] = bridge_veth(&switch.bridge.name);
        for link in [&veth, &switch.tap, &switch.bridge.name] {
            if let Err(error) = ownership::remove(&self.netlink, link).await {
                let message = format!("the link {link} is no longer needed, but cannot be removed: {error}");
                self.removal_errors.insert(link.clone(), message);
            } else {
                self.removal_errors.remove(link);
            }
        }
    }

    /// Writes the tables for Docker's bridges, and then looks for those bridges.
    async fn find_docker_bridges(&mut self, spec: &desired::Links) -> Result<(), String> {
        let bridges = &spec.docker_bridges;
        self.gate.write(bridges, self.config.mac, self.version == 0).map_err(|error| error.to_string())?;
        let found = docker_bridges::find(&self.netlink, bridges).await.map_err(|error| error.to_string())?;
        if found != self.docker_links {
            self.docker_links = found;
            // A bridge with a name of the user's is known as Docker's only now.
            self.addresses = None;
        }
        Ok(())
    }

    async fn join_docker_bridges(&mut self) -> Result<(), String> {
        let mut result = Ok(());
        for (key, switch) in &mut self.switches {
            result = result.and(switch.join_docker(&self.netlink, self.docker_links.get(key).cloned()).await);
        }
        result.map_err(|error| error.to_string())
    }

    /// Adds and removes the host's own addresses.
    async fn set_exposed(&mut self, desired: &BTreeSet<Cidr>) -> Vec<ReconcileFault> {
        let Some(switch) = self.switches.get_mut(&NetworkKey::Default) else {
            return Vec::new();
        };
        let netlink = &self.netlink;
        let bridge = &switch.bridge.name;
        let mut errors = Vec::new();
        for cidr in desired {
            if switch.exposed.contains(cidr) {
                continue;
            }

            let ranges = self.ranges.borrow().clone();
            if self.version == 0 {
                // An earlier run has accepted it. If it cannot be added now, it is repaired like one that was removed.
                if let Err(error) = bridge::add_address(netlink, bridge, *cidr).await {
                    debug!(%cidr, %error, "the host's exposed addresses are not restored yet");
                }
            } else if let Err(message) = refuse_shadowing(netlink, bridge, *cidr, &ranges).await {
                errors.push(error_for(Subject::Exposed, &message));
                continue;
            } else if let Err(error) = bridge::add_address(netlink, bridge, *cidr).await {
                errors.push(error_for(Subject::Exposed, &error));
                continue;
            }
            switch.exposed.push(*cidr);
        }

        let (kept, removed): (Vec<Cidr>, Vec<Cidr>) = switch.exposed.iter().partition(|cidr| desired.contains(cidr));
        switch.exposed = kept;
        for cidr in removed {
            if switch.addresses().contains_key(&cidr.addr()) {
                continue;
            }
            if let Err(error) = bridge::remove_address(netlink, bridge, cidr.addr()).await {
                errors.push(error_for(Subject::Exposed, &error));
                switch.exposed.push(cidr);
            }
        }
        errors
    }
}

impl Reconcile for Links {
    type Spec = desired::Links;
    const PACE: Pace = Pace { settle: Duration::from_millis(300), ..Pace::every(repair::LINK_CHECK_INTERVAL) };

    async fn reconcile(&mut self, spec: &Versioned<desired::Links>) -> Outcome {
        if spec.version() != self.version {
            self.failed.clear();
        }
        let found = self.find_docker_bridges(spec).await;
        self.set_networks(&spec.networks).await;
        let mut outcome =
            Outcome::with_errors(self.failed.values().map(|(message, _)| message).chain(self.removal_errors.values()));
        outcome.errors.extend(self.set_exposed(&spec.exposed).await);
        self.version = spec.version();
        let is_guarded = found.is_ok();
        if let Err(why) = found.and(self.join_docker_bridges().await) {
            outcome.errors.push(error_for(
                Subject::Host,
                &format!("Docker's bridges are not joined, so no container starts on them: {why}"),
            ));
        }

        match self.repairs.run(&mut self.switches).await {
            Ok(errors) => outcome.errors.extend(errors),
            Err(error) => {
                let message = format!("this host's links cannot be checked: {error}");
                outcome.errors.push(error_for(Subject::Host, &message));
            }
        }
        publish(&self.published, self.switches.clone());

        if is_guarded && let Err(error) = self.access.reconcile(&self.netlink, &self.switches, spec).await {
            let message = format!("this host may not reach the containers of its projects on other hosts: {error}");
            outcome.errors.push(error_for(Subject::Host, &message));
        }

        match host_addresses(&self.netlink).await {
            Ok(addresses) if self.addresses.as_ref() == Some(&addresses) => {}
            Ok(addresses) => {
                self.addresses = Some(addresses.clone());
                self.reports.send(Report::Addresses(addresses)).await;
                self.report_interfaces().await;
            }
            Err(error) => debug!(%error, "the host's addresses cannot be read"),
        }
        outcome
    }

    async fn disturbed(&mut self) {
        tokio::select! {
            () = self.repairs.disturbed() => {}
            () = self.gate.disturbed() => {}
        }
    }
}

/// Refuses an address that would shadow one of the host's own routes. An overlap between weft's ranges and a route
/// through a gateway has a warning already.
async fn refuse_shadowing(netlink: &Netlink, bridge: &str, cidr: Cidr, ranges: &[Cidr]) -> Result<(), String> {
    let addr = cidr.addr();
    let is_in_weft_range = ranges.iter().any(|range| range.contains(addr));
    let routes = routes_to(netlink, addr, bridge).await.map_err(|error| error.to_string())?;
    match routes.iter().find(|route| route.on_link || !is_in_weft_range) {
        Some(route) => Err(format!(
            "{addr} belongs to the host's own network {route}, which it could not reach any more: choose an address of another subnet"
        )),
        None => Ok(()),
    }
}

/// Returns the addresses that lead to this host.
pub(super) async fn host_addresses(netlink: &Netlink) -> Result<Vec<Cidr>, NetlinkError> {
    netlink.addresses_except(IPVS_LINK).await
}

/// The link on which kube-proxy puts the addresses of all Services. They lead to pods and not to this host.
const IPVS_LINK: &str = "kube-ipvs0";
/// The pause between two attempts to bring a network up, each of which creates and removes links.
const NETWORK_JOIN_RETRY_DELAY: Duration = Duration::from_secs(30);
