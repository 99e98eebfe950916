//! A host's part of gateways: their addresses, which this host has while it carries them.
//!
//! ```text
//!   containers ── weft bridge: inner address ── this host ── uplink: outer address ── the world
//! ```
//!
//! One task checks the uplink every second and assigns the addresses of the gateways that this host carries.
//!
//! Invariant: these addresses expire after [`LIFETIME`], and each check renews them. A host whose router died thus
//! releases them by itself, leaving the host that takes over as their only holder.

pub mod routes;
mod uplink;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};
use weft_wire::resolution::announcement;

use crate::bridge::allow_ipv6;
use crate::forward::ipv4;
use crate::link_local;
use crate::packet::PacketSender;
use crate::watch_channel::send_if_new;
use crate::{Netlink, NetlinkError};
use uplink::HostRoutes;

pub use uplink::UplinkSpec;

/// A gateway that this host may carry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    /// Where it leads, and by which address.
    pub way: UplinkSpec,
    /// Its address in the network, and the prefix of its subnet.
    pub inner: (IpAddr, u8),
    /// Whether this host carries it.
    pub is_active: bool,
    /// Whether to announce the addresses to neighbours, because another host has or had them.
    pub announces: bool,
}

/// A gateway's status on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceStatus {
    /// Why this host cannot carry it, if so.
    pub trouble: Option<String>,
    /// Whether the host has its inner address.
    pub has: bool,
}

type Instances = BTreeMap<String, Instance>;

/// Keeps the addresses of this host's gateways up to date until it is dropped.
#[derive(Debug)]
pub struct Reconciler {
    instances: watch::Sender<Instances>,
    found: watch::Receiver<BTreeMap<String, InstanceStatus>>,
    _task: JoinSet<()>,
}

impl Reconciler {
    /// Starts maintaining gateways for the containers on this bridge. Call this on a tokio runtime.
    pub fn start(netlink: Netlink, bridge: &str) -> Self {
        let (instances, desired) = watch::channel(Instances::new());
        let (told, found) = watch::channel(BTreeMap::new());
        let worker = Worker {
            netlink,
            bridge: bridge.to_owned(),
            sender: None,
            temporary: BTreeSet::new(),
            failed: BTreeMap::new(),
        };
        Self {
            instances,
            found,
            _task: JoinSet::from_iter([worker.keep(desired, told)]),
        }
    }

    /// Sets the gateways of this host, by name.
    pub fn set(&self, instances: Instances) {
        send_if_new(&self.instances, instances);
    }

    /// A gateway's status at the last check; `None` before the first.
    pub fn found(&self, name: &str) -> Option<InstanceStatus> {
        self.found.borrow().get(name).cloned()
    }
}

/// An address that a link has for a while.
type TemporaryAddress = (String, IpAddr, u8);

/// The background task.
struct Worker {
    netlink: Netlink,
    bridge: String,
    /// Kept open, since closing one takes long.
    sender: Option<PacketSender>,
    temporary: BTreeSet<TemporaryAddress>,
    /// What could not be opened and why, and until when it is left to other hosts.
    failed: BTreeMap<String, (Instant, String)>,
}

impl Worker {
    async fn keep(
        mut self,
        mut desired: watch::Receiver<Instances>,
        told: watch::Sender<BTreeMap<String, InstanceStatus>>,
    ) {
        loop {
            let instances = desired.borrow_and_update().clone();
            if instances.is_empty() && self.temporary.is_empty() {
                told.send_replace(BTreeMap::new());
                if desired.changed().await.is_err() {
                    return;
                }
                continue;
            }
            match self.look(&instances).await {
                Ok(found) => drop(told.send_replace(found)),
                Err(error) => {
                    warn!(%error, "gateways cannot be maintained");
                    sleep(RENEW_INTERVAL).await;
                }
            }
            if let Ok(Err(_)) = timeout(RENEW_INTERVAL, desired.changed()).await {
                return;
            }
        }
    }

    async fn look(
        &mut self,
        instances: &Instances,
    ) -> Result<BTreeMap<String, InstanceStatus>, NetlinkError> {
        let mut found = BTreeMap::new();
        let mut temporary = BTreeSet::new();
        let mut families = BTreeMap::new();
        for (name, instance) in instances {
            let is_ipv4 = instance.inner.0.is_ipv4();
            let seen = match families.entry(is_ipv4) {
                Entry::Occupied(seen) => seen.into_mut(),
                Entry::Vacant(unseen) => {
                    unseen.insert(HostRoutes::look(&self.netlink, &self.bridge, is_ipv4).await?)
                }
            };
            let has = seen.has_temporary(instance.inner.0);
            let uplink = seen.uplink(&instance.way, instance.inner.0);
            let done = match uplink {
                Ok(uplink) if instance.is_active => {
                    let opened = self.open(instance, &uplink, &mut temporary).await;
                    if let Err(why) = &opened {
                        let failure = (Instant::now() + OPEN_RETRY_DELAY, why.clone());
                        self.failed.insert(name.clone(), failure);
                    }
                    opened
                }
                Ok(_) => match self.failed.get(name) {
                    Some((until, why)) if Instant::now() < *until => Err(why.clone()),
                    _ => Ok(()),
                },
                Err(why) => Err(why),
            };
            let trouble = done.err();
            found.insert(name.clone(), InstanceStatus { trouble, has });
        }
        for gone in self.temporary.difference(&temporary) {
            let (link, addr, prefix) = gone;
            if let Err(error) = self.netlink.del_address(link, *addr, *prefix).await {
                debug!(%addr, link, %error, "a gateway's address stays until it expires");
            }
        }
        let has_changed = self.temporary != temporary;
        self.temporary = temporary;
        if has_changed {
            if let Err(error) = link_local::reconcile(&self.netlink, &self.bridge).await {
                debug!(%error, "the bridge's link-local address is left to the next repair");
            }
        }
        self.failed.retain(|name, _| instances.contains_key(name));
        Ok(found)
    }

    /// Adds or renews both addresses on the host.
    async fn open(
        &mut self,
        instance: &Instance,
        uplink: &str,
        temporary: &mut BTreeSet<TemporaryAddress>,
    ) -> Result<(), String> {
        match instance.inner.0.is_ipv4() {
            true => ipv4::switch_on().map_err(|error| {
                format!("this host does not forward packets, and cannot be told to ({error}): run `sysctl -w net.ipv4.ip_forward=1`")
            })?,
            false => allow_ipv6(&self.bridge),
        }
        let inner = (self.bridge.clone(), instance.inner.0, instance.inner.1);
        let outer = instance.way.address.map(|addr| {
            let whole = if addr.is_ipv4() { 32 } else { 128 };
            (uplink.to_owned(), addr, whole)
        });
        for address in [Some(inner), outer].into_iter().flatten() {
            let (link, addr, prefix) = &address;
            let given = self
                .netlink
                .add_temporary_address(link, *addr, *prefix, LIFETIME);
            given.await.map_err(|error| error.to_string())?;
            let is_new = !self.temporary.contains(&address);
            if is_new || instance.announces {
                if let Err(error) = self.announce(link, *addr).await {
                    warn!(%addr, link, %error, "a gateway's address is not announced to the LAN");
                }
            }
            temporary.insert(address);
        }
        Ok(())
    }

    async fn announce(&mut self, link: &str, addr: IpAddr) -> io::Result<()> {
        let link = self.netlink.link(link).await.map_err(io::Error::other)?;
        let Some(mac) = crate::links::mac_of(&link) else {
            // A point-to-point link has no neighbours to tell.
            return Ok(());
        };
        let sender = match self.sender.take() {
            Some(sender) => sender,
            None => PacketSender::new()?,
        };
        let sent = sender.send(link.header.index, &announcement(mac, addr));
        self.sender = Some(sender);
        sent
    }
}

/// How often addresses are renewed and uplinks checked.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long a gateway that could not be opened is left to other hosts: each attempt breaks the connections of one that
/// works.
const OPEN_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The lifetime of an address that is not renewed: longer than a router restart, but shorter than an acceptable wait
/// for failover.
pub const LIFETIME: Duration = Duration::from_secs(8);

#[cfg(test)]
mod tests;
