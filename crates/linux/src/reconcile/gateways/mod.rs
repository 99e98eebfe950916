//! A host's part of gateways: their addresses, which this host has while it carries them.
//!
//! ```text
//!   containers ── weft bridge: inner address ── this host ── uplink: outer address ── the world
//! ```
//!
//! This part checks the uplink every second and assigns the addresses of the gateways that this host carries.
//!
//! Invariant: these addresses expire after [`LIFETIME`], and each check renews them. A host whose router died thus
//! releases them by itself, leaving the host that takes over as their only holder.

mod uplink;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, warn};
use weft_desired::{GatewayInstance, GatewayStatus, Report, Versioned};
use weft_wire::resolution::announcement;

use super::Context;
use super::driver::{Outcome, Pace, Reconcile, Reports};
use crate::bridge::allow_ipv6;
use crate::forward::ipv4;
use crate::packet::PacketSender;
use crate::{Netlink, NetlinkError, link_local};
use uplink::HostRoutes;

/// An address that a link has for a while.
type TemporaryAddress = (String, IpAddr, u8);

/// The part for gateways' addresses.
pub(super) struct Gateways {
    netlink: Netlink,
    reports: Reports,
    bridge: String,
    /// Kept open, since closing one takes long.
    sender: Option<PacketSender>,
    temporary: BTreeSet<TemporaryAddress>,
    /// What could not be opened and why, and until when it is left to other hosts.
    failed: BTreeMap<String, (Instant, String)>,
    /// The statuses that were reported last, and for which version.
    reported: (u64, BTreeMap<String, GatewayStatus>),
}

impl Reconcile for Gateways {
    type Spec = Vec<GatewayInstance>;
    const PACE: Pace = Pace::every(RENEW_INTERVAL);

    async fn reconcile(&mut self, instances: &Versioned<Self::Spec>) -> Outcome {
        let statuses = match self.renew(instances).await {
            Ok(statuses) => (instances.version(), statuses),
            Err(error) => return Outcome::of([error]),
        };
        if self.reported != statuses {
            self.reports
                .send(Report::Gateways(statuses.1.clone()))
                .await;
            self.reported = statuses;
        }
        Outcome {
            next: instances.is_empty().then(|| Instant::now() + IDLE_INTERVAL),
            ..Outcome::default()
        }
    }

    fn describe(&self, why: &str) -> String {
        format!("gateways cannot be maintained: {why}")
    }
}

impl Gateways {
    pub(super) fn new(
        Context {
            config,
            netlink,
            reports,
        }: Context,
    ) -> Self {
        Self {
            netlink,
            reports,
            bridge: config.links.bridge.clone(),
            sender: None,
            temporary: BTreeSet::new(),
            failed: BTreeMap::new(),
            reported: Default::default(),
        }
    }

    /// Checks the uplinks, renews the addresses of active gateways and removes all others.
    async fn renew(
        &mut self,
        instances: &[GatewayInstance],
    ) -> Result<BTreeMap<String, GatewayStatus>, NetlinkError> {
        let mut found = BTreeMap::new();
        let mut temporary = BTreeSet::new();
        let mut families = BTreeMap::new();
        for instance in instances {
            let (name, inner) = (
                &instance.gateway.spec().name,
                instance.gateway.inner().addr(),
            );
            let is_ipv4 = inner.is_ipv4();
            let seen = match families.entry(is_ipv4) {
                Entry::Occupied(seen) => seen.into_mut(),
                Entry::Vacant(unseen) => {
                    unseen.insert(HostRoutes::read(&self.netlink, &self.bridge, is_ipv4).await?)
                }
            };
            let has_address = seen.has_temporary(inner);
            let done = match seen.uplink(&instance.gateway) {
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
            found.insert(
                name.clone(),
                GatewayStatus {
                    trouble,
                    has_address,
                },
            );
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
        self.failed.retain(|name, _| found.contains_key(name));
        Ok(found)
    }

    /// Adds or renews both addresses on the host.
    async fn open(
        &mut self,
        instance: &GatewayInstance,
        uplink: &str,
        temporary: &mut BTreeSet<TemporaryAddress>,
    ) -> Result<(), String> {
        let inner = instance.gateway.inner();
        if inner.addr().is_ipv4() {
            ipv4::switch_on().map_err(|error| {
                format!("this host does not forward packets, and cannot be told to ({error}): run `sysctl -w net.ipv4.ip_forward=1`")
            })?;
        } else {
            allow_ipv6(&self.bridge);
        }
        let inner = (self.bridge.clone(), inner.addr(), inner.prefix());
        let outer = instance.gateway.spec().address.map(|addr| {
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
/// The interval of a host without gateways, which has nothing to check.
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);
/// How long a gateway that could not be opened is left to other hosts: each attempt breaks the connections of one that
/// works.
const OPEN_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The lifetime of an address that is not renewed: longer than a router restart, but shorter than an acceptable wait
/// for failover.
const LIFETIME: Duration = Duration::from_secs(8);
