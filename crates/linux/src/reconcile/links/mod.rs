//! The bridges and TAPs of this host's networks, and the host's addresses on them.
//!
//! Links are made when their network is first desired and removed when it no longer is. In between, [`repair`] undoes
//! what other programs do to them. They carry a note that marks them as weft's, so that other links are left alone and
//! `weft reset` finds ours.

mod cards;
mod faults;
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
use weft_desired::{self as desired, LinkNames, Report, Subject, Trouble, Versioned};
use weft_wire::NetworkKey;

use super::driver::{Outcome, Pace, Reconcile, Reports, trouble};
use super::{Context, KernelConfig, StartError, Taps, publish};
use crate::sockets::tap::{Tap, TapError};
use crate::switch::bridge::{self, BridgeConfig};
use crate::switch::overlap::routes_to;
use crate::switch::ownership;
use crate::system::busy_resources::retry_while_busy;
use crate::{Netlink, NetlinkError};
use repair::Repairs;

/// The networks that are up.
pub(super) type Switches = BTreeMap<NetworkKey, Switch>;

/// The links and addresses of one network on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Switch {
    pub(super) bridge: BridgeConfig,
    /// The router's port on the bridge.
    pub(super) tap: String,
    /// What is written at both, so that they are known to be weft's.
    note: String,
    /// The host's own addresses. Of two that differ only in their prefixes, the later one counts.
    exposed: Vec<Cidr>,
    /// How often the bridge may have lost its entries for remote MACs.
    pub(super) resets: u64,
}

impl Switch {
    /// The links of a network under these names.
    pub(super) fn new(config: &KernelConfig, key: &NetworkKey, names: &LinkNames) -> Self {
        let default = &config.links.bridge;
        Self {
            bridge: BridgeConfig { name: names.bridge.clone(), mac: config.mac, mtu: config.mtu },
            tap: names.tap.clone(),
            note: if *key == NetworkKey::Default {
                bridge::note(default)
            } else {
                format!("{}{key}", bridge::note_of(default))
            },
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
        netlink.set_note(&self.bridge.name, &self.note).await?;
        let is_busy = |error: &_| matches!(error, TapError::Busy(_));
        let tap = match inherited {
            Some(tap) if tap.name() == self.tap && tap.queues().len() == queues.get() => tap,
            unfit => {
                if let Some(tap) = unfit {
                    netlink.del_link(tap.name()).await?;
                }
                Arc::new(retry_while_busy(is_busy, || Tap::with_queues(&self.tap, queues)).await?)
            }
        };
        netlink.set_note(&self.tap, &self.note).await?;
        bridge::enslave_tap(netlink, &self.tap, &self.bridge.name).await?;
        Ok(tap)
    }

    /// The addresses that the bridge should have, each with one prefix length.
    fn addresses(&self) -> BTreeMap<IpAddr, Cidr> {
        let exposed = self.exposed.iter();
        exposed.map(|cidr| (cidr.addr(), *cidr)).collect()
    }
}

/// The part for links.
pub(super) struct Links {
    config: Arc<KernelConfig>,
    netlink: Netlink,
    reports: Reports,
    ranges: watch::Receiver<Versioned<Vec<Cidr>>>,
    switches: Switches,
    /// The same, for the parts that work on the bridges.
    published: watch::Sender<Versioned<Switches>>,
    /// Invariant: after the first run, it has a TAP for each network beside the default one, and no other.
    taps: watch::Sender<Taps>,
    /// The networks whose links cannot be made, with the reason and the time of the next attempt.
    failed: BTreeMap<NetworkKey, (String, Instant)>,
    /// Warnings about links that could not be removed, by their names.
    unremoved: BTreeMap<String, String>,
    repairs: Repairs,
    /// The version of the last run, and the host's addresses as last reported.
    version: u64,
    addresses: Option<Vec<Cidr>>,
}

impl Links {
    /// The default network's links are up already.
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
            unremoved: BTreeMap::new(),
            version: 0,
            addresses: None,
        }
    }

    /// Removes and makes the links of networks.
    async fn set_networks(&mut self, networks: &BTreeMap<NetworkKey, Vec<LinkNames>>) {
        let is_gone = |key: &&NetworkKey| **key != NetworkKey::Default && !networks.contains_key(key);
        let gone: Vec<NetworkKey> = self.switches.keys().filter(is_gone).cloned().collect();
        for key in gone {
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
            if let Err(why) = &joined {
                let retry = Instant::now() + JOIN_RETRY;
                self.failed.insert(key.clone(), (why.clone(), retry));
            }
            self.reports.send(Report::Network(key.clone(), joined)).await;
        }
        self.taps.send_modify(|taps| taps.retain(|key, _| self.switches.contains_key(key)));
    }

    /// Brings a network up. After an error, what was made is removed again.
    async fn join(&mut self, key: &NetworkKey, candidates: &[LinkNames]) -> Result<LinkNames, String> {
        let names = match candidates {
            [saved] => saved,
            _ => self.free_names(key, candidates).await?,
        };
        let switch = Switch::new(&self.config, key, names);
        let inherited = self.taps.borrow().get(key).cloned();
        match switch.bring_up(&self.netlink, NonZeroUsize::MIN, inherited).await {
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

    /// The first names that no links have but the network's own.
    async fn free_names<'a>(&self, key: &NetworkKey, candidates: &'a [LinkNames]) -> Result<&'a LinkNames, String> {
        for names in candidates {
            let own = Switch::new(&self.config, key, names).note;
            let mut is_free = true;
            for link in [&names.bridge, &names.tap] {
                let note = self.netlink.note(link).await;
                let note = note.map_err(|e| format!("cannot look at the links of this host: {e}"))?;
                is_free &= note.is_none_or(|note| note == own);
            }
            if is_free {
                return Ok(names);
            }
        }
        let first = candidates.first().and_then(|c| c.bridge.rsplit_once('-'));
        let prefix = first.map_or("weft", |(prefix, _)| prefix);
        Err(format!(
            "there are links already with each name that the network {key} may have here, such as {prefix}-…: remove those that nobody uses"
        ))
    }

    /// Deletes those of a network's links that weft made, whatever is attached to them.
    async fn remove(&mut self, switch: &Switch) {
        for link in [&switch.tap, &switch.bridge.name] {
            if let Err(error) = ownership::remove(&self.netlink, link).await {
                let why = format!("the link {link} is no longer needed, but cannot be removed: {error}");
                self.unremoved.insert(link.clone(), why);
            } else {
                self.unremoved.remove(link);
            }
        }
    }

    /// Adds and removes the host's own addresses.
    async fn set_exposed(&mut self, desired: &BTreeSet<Cidr>) -> Vec<Trouble> {
        let Some(switch) = self.switches.get_mut(&NetworkKey::Default) else {
            return Vec::new();
        };
        let (netlink, bridge) = (&self.netlink, &switch.bridge.name);
        let mut troubles = Vec::new();
        for cidr in desired {
            if switch.exposed.contains(cidr) {
                continue;
            }
            let add = bridge::add_address(netlink, bridge, *cidr);
            let ranges = self.ranges.borrow().clone();
            if self.version == 0 {
                // An earlier run has accepted it. If it cannot be added now, it is repaired like one that was removed.
                if let Err(error) = add.await {
                    debug!(%cidr, %error, "the host's exposed addresses are not restored yet");
                }
            } else if let Err(why) = refuse_shadowing(netlink, bridge, *cidr, &ranges).await {
                troubles.push(trouble(Subject::Exposed, &why));
                continue;
            } else if let Err(error) = add.await {
                troubles.push(trouble(Subject::Exposed, &error));
                continue;
            }
            switch.exposed.push(*cidr);
        }
        let (stay, gone): (Vec<Cidr>, Vec<Cidr>) = switch.exposed.iter().partition(|cidr| desired.contains(cidr));
        switch.exposed = stay;
        for cidr in gone {
            if switch.addresses().contains_key(&cidr.addr()) {
                continue;
            }
            if let Err(error) = bridge::remove_address(netlink, bridge, cidr.addr()).await {
                troubles.push(trouble(Subject::Exposed, &error));
                switch.exposed.push(cidr);
            }
        }
        troubles
    }
}

impl Reconcile for Links {
    type Spec = desired::Links;
    const PACE: Pace = Pace { settle: Duration::from_millis(300), ..Pace::every(repair::MAX_AGE) };

    async fn reconcile(&mut self, spec: &Versioned<desired::Links>) -> Outcome {
        if spec.version() != self.version {
            self.failed.clear();
        }
        self.set_networks(&spec.networks).await;
        let mut outcome = Outcome::of(self.failed.values().map(|(why, _)| why).chain(self.unremoved.values()));
        outcome.trouble.extend(self.set_exposed(&spec.exposed).await);
        self.version = spec.version();
        match self.repairs.run(&mut self.switches).await {
            Ok(troubles) => outcome.trouble.extend(troubles),
            Err(error) => {
                let why = format!("this host's links cannot be checked: {error}");
                outcome.trouble.push(trouble(Subject::Host, &why));
            }
        }
        publish(&self.published, self.switches.clone());
        match host_addresses(&self.netlink).await {
            Ok(addresses) if self.addresses.as_ref() == Some(&addresses) => {}
            Ok(addresses) => {
                self.addresses = Some(addresses.clone());
                self.reports.send(Report::Addresses(addresses)).await;
                self.report_cards().await;
            }
            Err(error) => debug!(%error, "the host's addresses cannot be read"),
        }
        outcome
    }

    async fn disturbed(&mut self) {
        self.repairs.disturbed().await;
    }
}

/// Refuses an address that would shadow one of the host's own routes. An overlap between weft's ranges and a route
/// through a gateway has a warning already.
async fn refuse_shadowing(netlink: &Netlink, bridge: &str, cidr: Cidr, ranges: &[Cidr]) -> Result<(), String> {
    let addr = cidr.addr();
    let is_ours = ranges.iter().any(|range| range.contains(addr));
    let routes = routes_to(netlink, addr, bridge).await;
    let routes = routes.map_err(|error| error.to_string())?;
    match routes.iter().find(|route| route.on_link || !is_ours) {
        Some(route) => Err(format!(
            "{addr} belongs to the host's own network {route}, which it could not reach any more: choose an address of another subnet"
        )),
        None => Ok(()),
    }
}

/// The addresses that lead to this host.
pub(super) async fn host_addresses(netlink: &Netlink) -> Result<Vec<Cidr>, NetlinkError> {
    netlink.addresses_except(IPVS_LINK).await
}

/// Where kube-proxy puts the addresses of all Services, which lead to pods and not to this host.
const IPVS_LINK: &str = "kube-ipvs0";
/// The pause between two attempts to bring a network up, each of which makes and removes links.
const JOIN_RETRY: Duration = Duration::from_secs(30);
