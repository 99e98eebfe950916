//! An endpoint's interface: a veth pair created in the host's namespace, with one end on the bridge. dockerd moves the
//! other end into the container.
//!
//! Both names are derived from the endpoint's id, so an end left behind by a crash can be found. The host's end has
//! weft's usual prefix, so `weft reset` finds it too.
//!
//! The alias of the host's end lists the endpoint's addresses, and is a [`SandboxAlias`] once a container has joined.
//! The alias of the container's end records what Docker will configure, so that it can be restored.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use tokio::task::spawn_blocking;
use weft_api::Cidr;
use weft_attach::HOST_PREFIX;
use weft_linux::container::attach::by_engine::{expect_addresses, expect_routes};
use weft_linux::container::sandboxes::SandboxAlias;
use weft_linux::sockets::packet::PacketSender;
use weft_linux::switch::fdb::fdb_pin;
use weft_linux::{Netlink, NetlinkError};
use weft_plugin::Role;
use weft_wire::MacAddr;
use weft_wire::resolution::announcement;

use super::PluginError;

/// The name prefix of the container's end of a veth pair while it is still in the host's namespace.
const GUEST_PREFIX: &str = "weftpg";
/// The number of hex digits of an endpoint's id in its veth names: all that fit, 36 bits.
const ID_DIGITS: usize = 9;

/// The names of both ends of an endpoint's veth pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VethPair {
    pub(super) host: String,
    pub(super) guest: String,
}

impl VethPair {
    /// Derives the veth names from a Docker endpoint id.
    pub(super) fn of(endpoint: &str) -> Result<Self, PluginError> {
        let digits = endpoint.get(..ID_DIGITS).unwrap_or(endpoint);
        if digits.is_empty() || !digits.bytes().all(|c| c.is_ascii_alphanumeric()) {
            return Err(PluginError::Endpoint(endpoint.to_owned()));
        }
        Ok(Self { host: format!("{HOST_PREFIX}{digits}"), guest: format!("{GUEST_PREFIX}{digits}") })
    }

    /// Creates the veth pair, replacing any existing one. The alias of the host's end lists the endpoint's addresses,
    /// so they are known to be in use for as long as the interface exists.
    pub(super) async fn create(
        &self,
        bridge: &str,
        mtu: u16,
        mac: MacAddr,
        addresses: &[Cidr],
    ) -> Result<(), PluginError> {
        let links = Netlink::new()?;
        if !links.exists(bridge).await? {
            return Err(PluginError::NoBridge(bridge.to_owned()));
        }
        links.del_link(&self.host).await?;
        links.add_veth(&self.host, &self.guest).await?;
        if let Err(error) = self.configure(&links, bridge, mtu, mac, addresses).await {
            // If the deletion fails too, the pair is replaced by the next attempt or removed with the endpoint.
            let _ = links.del_link(&self.host).await;
            return Err(error.into());
        }
        Ok(())
    }

    /// Sets up both ends of a new veth pair and adds the host's end to the bridge.
    async fn configure(
        &self,
        links: &Netlink,
        bridge: &str,
        mtu: u16,
        mac: MacAddr,
        addresses: &[Cidr],
    ) -> Result<(), NetlinkError> {
        let texts: Vec<String> = addresses.iter().map(Cidr::to_string).collect();
        links.set_alias(&self.host, &texts.join(" ")).await?;
        for end in [&self.host, &self.guest] {
            links.set_mtu(end, mtu.into()).await?;
        }
        links.disable_ipv6_address_generation(&self.host).await?;
        links.allow_big_tcp(&self.host).await;
        links.set_master(&self.host, bridge).await?;
        links.set_up(&self.host).await?;
        expect_addresses(links, &self.guest, mac, mtu.into(), addresses).await?;
        fdb_pin(links, mac, &self.host).await
    }

    /// Records the container's sandbox in the alias of the host's end. Returns whether the sandbox already has another
    /// weft endpoint, and this endpoint's addresses; or `None` if the veth pair does not exist.
    pub(super) async fn join(
        &self,
        sandbox: &str,
        network: String,
        role: Role,
        is_of_project: bool,
    ) -> Result<Option<(bool, Vec<Cidr>)>, PluginError> {
        let links = Netlink::new()?;
        let Some(alias) = links.alias(&self.host).await? else {
            return Ok(None);
        };
        let addresses: Vec<Cidr> = addresses_in_alias(&alias).collect();
        if sandbox.is_empty() {
            return Ok(Some((false, addresses)));
        }

        let sandbox_prefix = format!("{sandbox} ");
        let sandbox_ports = links.list_links_by_alias_prefix(&sandbox_prefix).await?;
        for end in sandbox_ports.iter().filter(|end| **end != self.host) {
            // dockerd would refuse a second route to the subnet, without saying what to do about it.
            let other = links.alias(end).await?.unwrap_or_default();
            if let Some(existing) =
                addresses_in_alias(&other).find(|existing| addresses.iter().any(|new| existing.overlaps(*new)))
            {
                return Err(PluginError::NetworksOverlap(existing.subnet()));
            }
        }

        if !alias.starts_with(&sandbox_prefix) {
            let joined = SandboxAlias {
                key: sandbox.to_owned(),
                addresses: addresses.clone(),
                is_local: role == Role::Host,
                is_of_project,
                network: Some(network),
                mac: None,
            };
            links.set_alias(&self.host, &joined.to_string()).await?;
        }
        Ok(Some((sandbox_ports.iter().any(|end| *end != self.host), addresses)))
    }

    /// Records in the alias of the container's end which routes Docker will add, so that they can be restored if lost.
    pub(super) async fn expect_routes(
        &self,
        multicast: bool,
        dns: Option<Ipv4Addr>,
        is_of_project: bool,
    ) -> Result<(), PluginError> {
        Ok(expect_routes(&Netlink::new()?, &self.guest, multicast, dns, is_of_project).await?)
    }

    /// Returns the endpoint's sandbox and addresses, once a container has joined.
    pub(super) async fn sandbox(&self) -> Result<Option<SandboxAlias>, PluginError> {
        Ok(Netlink::new()?.alias(&self.host).await?.as_deref().and_then(SandboxAlias::parse))
    }

    /// Deletes the veth pair, whichever namespace the container's end is in.
    pub(super) async fn remove(&self) -> Result<(), PluginError> {
        Ok(Netlink::new()?.del_link(&self.host).await?)
    }
}

/// Tells the neighbours on all hosts which MAC these addresses have, since they may know that of a former holder.
pub(super) async fn announce(bridge: &str, mac: MacAddr, addresses: &[Cidr]) -> anyhow::Result<()> {
    let index = Netlink::new()?.link_index(bridge).await?;
    let sender = PacketSender::new()?;
    let sent = addresses.iter().try_for_each(|cidr| sender.send(index, &announcement(mac, cidr.addr())));
    // Closing a packet socket takes milliseconds.
    spawn_blocking(|| drop(sender));
    Ok(sent?)
}

/// Returns the name of the host's end of an endpoint's veth pair, or `None` if the endpoint id is invalid.
pub fn host_end(endpoint: &str) -> Option<String> {
    Some(VethPair::of(endpoint).ok()?.host)
}

/// Returns the addresses of the endpoints of weft's driver, read from the aliases of their interfaces.
pub(super) async fn addresses_of_ports() -> Result<BTreeSet<IpAddr>, NetlinkError> {
    let aliases = Netlink::new()?.list_aliases(HOST_PREFIX).await?;
    let addresses = aliases.iter().flat_map(|alias| addresses_in_alias(alias));
    Ok(addresses.map(Cidr::addr).collect())
}

/// Deletes the veth pairs with these addresses that are in no container. dockerd forgets one if it crashes before it has
/// stored the endpoint.
pub(crate) async fn remove_unused_pairs(addresses: &BTreeSet<IpAddr>) -> Result<(), NetlinkError> {
    let links = Netlink::new()?;
    for guest in links.list_links(GUEST_PREFIX).await? {
        let host = guest.replacen(GUEST_PREFIX, HOST_PREFIX, 1);
        let alias = links.alias(&host).await?;
        if alias.is_some_and(|alias| addresses_in_alias(&alias).any(|cidr| addresses.contains(&cidr.addr()))) {
            links.del_link(&host).await?;
        }
    }
    Ok(())
}

fn addresses_in_alias(alias: &str) -> impl Iterator<Item = Cidr> {
    alias.split(' ').filter_map(|word| word.parse().ok())
}
