//! Keeps the containers on Docker's gateway bridge apart, if weft has created that bridge.
//!
//! Docker would do so itself, but turns on `br_netfilter` for it, after which the frames of all the host's bridges meet
//! Docker's firewall. The tables have no owner, so they outlast the router and the plugin.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use nix::libc::{RTMGRP_IPV4_IFADDR, RTMGRP_IPV6_IFADDR};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use weft_api::Cidr;
pub use weft_rules::tables::gateway_bridge::{BRIDGE, Ipv6Limits};
use weft_rules::tables::gateway_bridge::{GatewayBridge, SEPARATION};

use super::sandboxes::SandboxAlias;
use crate::firewall::nftables::{self, Batches, TableWriter};
use crate::net::link_cache::LinkCache;
use crate::net::links::{alias_of, master_of, name_of, peer_namespace_of};
use crate::{Netlink, NetlinkError};

/// The interval at which all links are listed, in case the kernel has not announced a change.
const LINK_LIST_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after another program has changed the tables, since a firewall's reload is a burst of changes.
const SETTLE_TIME: Duration = Duration::from_millis(100);

/// The writer of the tables that keep the containers apart. It follows the bridge's ports.
pub struct Separation {
    netlink: Netlink,
    links: LinkCache,
    writers: [TableWriter; 2],
}

impl Separation {
    /// Starts to watch the host's links and the tables.
    ///
    /// # Errors
    /// A netlink socket cannot be opened.
    pub fn new() -> Result<Self, NetlinkError> {
        Ok(Self {
            netlink: Netlink::new()?,
            links: LinkCache::new(RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR, LINK_LIST_INTERVAL),
            writers: SEPARATION.map(TableWriter::watching),
        })
    }

    /// Writes or repairs the tables. Deletes them if there is no bridge, or if it needs none, which `None` stands for.
    ///
    /// # Errors
    /// The kernel refuses a table, or does not list its links.
    pub async fn write(&mut self, ipv6: Option<Ipv6Limits>) -> io::Result<()> {
        self.links.refresh(&self.netlink).await.map_err(io::Error::other)?;
        let bridge = match ipv6 {
            Some(ipv6) => self.observe(ipv6).await.map_err(io::Error::other)?,
            None => None,
        };
        let tables = bridge.map_or([None, None], |bridge| bridge.tables().map(Arc::new).map(Some));
        let batches = Batches::default();
        for (writer, table) in self.writers.iter_mut().zip(tables) {
            writer.sync_shared(table.as_ref(), &batches).map_err(io::Error::other)?;
        }
        // Closing the sockets takes milliseconds.
        spawn_blocking(|| drop(batches));
        Ok(())
    }

    /// Waits until a link has changed, or another program may have changed the tables.
    pub async fn changed(&mut self) {
        let [bridged, routed] = &mut self.writers;
        tokio::select! {
            () = self.links.changed() => return,
            () = bridged.disturbed() => {}
            () = routed.disturbed() => {}
        }
        sleep(SETTLE_TIME).await;
    }

    /// Reads the bridge from the kernel. A port is of the networks whose endpoints lead into the same namespace.
    async fn observe(&self, ipv6: Ipv6Limits) -> Result<Option<GatewayBridge>, NetlinkError> {
        let Some(index) = self.links.links().find(|link| name_of(link) == BRIDGE).map(|link| link.header.index) else {
            return Ok(None);
        };
        let mut bridge = GatewayBridge { ipv6, ..GatewayBridge::default() };
        bridge.subnets = self.netlink.list_addresses(BRIDGE).await?.into_iter().map(Cidr::subnet).collect();

        let mut by_namespace = BTreeMap::new();
        for port in self.links.links().filter(|link| master_of(link) == Some(index)) {
            bridge.ports.insert(name_of(port).to_owned());
            by_namespace.extend(peer_namespace_of(port).map(|id| (id, name_of(port))));
        }
        for link in self.links.links() {
            let network = alias_of(link).and_then(SandboxAlias::parse).and_then(|alias| alias.network);
            let port = peer_namespace_of(link).and_then(|id| by_namespace.get(&id));
            if let (Some(network), Some(port)) = (network, port) {
                bridge.networks.entry(network).or_default().insert((*port).to_owned());
            }
        }
        Ok(Some(bridge))
    }
}

impl fmt::Debug for Separation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Separation").finish_non_exhaustive()
    }
}

/// Returns whether the tables exist.
pub fn has_tables() -> bool {
    SEPARATION.into_iter().all(nftables::exists)
}

/// Checks that the kernel would take the tables.
///
/// # Errors
/// It would refuse one.
pub fn check_kernel() -> io::Result<()> {
    GatewayBridge::default().tables().iter().try_for_each(nftables::validate).map_err(io::Error::other)
}

/// Deletes the tables.
///
/// # Errors
/// The kernel refuses.
pub fn remove_tables() -> io::Result<()> {
    SEPARATION
        .into_iter()
        .filter(|id| nftables::exists(*id))
        .try_for_each(nftables::delete_table)
        .map_err(io::Error::other)
}
