//! Tells the router which bridges to join, and keeps the addresses of their gateways from being given out.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::debug;
use weft_api::Cidr;
use weft_api::endpoint::{Detach, Owner};
use weft_api::project::DockerBridge;
use weft_attach::docker_client::Docker;
use weft_attach::docker_client::model::Network;
use weft_linux::Netlink;
use weft_linux::container::docker_ports::has_gate;
use weft_linux::switch::docker_bridges::joined;
use weft_wire::NetworkKey;

use crate::driver::gateway_bridge::short_id;
use crate::driver::holders::reserve;
use crate::driver::{Driver, MTU_OPTION, NETWORK_OPTION, PluginError, is_bridged};

/// The option that lists the addresses which only containers get that ask for them, separated by commas.
pub const FIXED_OPTION: &str = "weft.fixed";
/// The ranges in which weft chooses the subnets of projects, each with its prefix length. Docker's own pools leave the
/// first out, and firewall rules for 172.16.0.0/12 cover it. The second is for hosts that route all of the first.
pub const SUBNET_RANGES: [(Ipv4Addr, u8); 2] = [(Ipv4Addr::new(172, 16, 0, 0), 16), (Ipv4Addr::new(10, 67, 0, 0), 16)];
/// The prefix length of the subnets that weft chooses in [`SUBNET_RANGES`]. A bridge has at most 1,023 ports.
pub const SUBNET_PREFIX: u8 = 22;

/// The MTU of a bridge without that option.
const DOCKER_MTU: u16 = 1500;
/// The start of the ids of the records that hold the addresses of gateways, after that of their owner.
const RESERVATION: &str = "bridge-";
/// The time for which another host may hold up the reservation of an address.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that the router may take to join a bridge, which leaves some of the call's time for the address.
const JOIN_TIMEOUT: Duration = Duration::from_secs(8);
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns [`SUBNET_RANGES`] as subnets.
pub(in crate::driver) fn subnet_ranges() -> [Cidr; 2] {
    SUBNET_RANGES.map(|(first, prefix)| Cidr::of(first.into(), prefix))
}

impl Driver {
    /// Returns the bridge with this subnet, once the router has joined it. A starting dockerd answers no questions, so
    /// the router remembers the bridges.
    pub(super) async fn joined_bridge(&self, subnet: Cidr) -> Result<DockerBridge, PluginError> {
        let links = Netlink::new()?;
        let deadline = Instant::now() + JOIN_TIMEOUT;
        let mut is_reported = false;
        while Instant::now() < deadline {
            let joined = joined(&links).await?;
            let mut known = self.router().await?.docker_bridges().await?;
            known.retain(|bridge| joined.contains(&bridge.name) && bridge.subnets().any(|own| own == subnet));
            if let Some(bridge) = known.pop()
                && has_gate()
            {
                return Ok(bridge);
            }
            if !is_reported && let Some(docker) = self.running_docker() {
                self.report_bridges(&docker).await?.remove(&subnet).map_or(Ok(()), Err)?;
                is_reported = true;
            } else {
                sleep(JOIN_POLL_INTERVAL).await;
            }
        }
        Err(PluginError::NotJoined(subnet))
    }

    /// Brings the router's bridges and its reservations for them up to date with Docker.
    pub(crate) async fn check_bridges(&self, docker: &Docker) -> anyhow::Result<()> {
        self.report_bridges(docker).await?;
        self.reserve_own_addresses(&docker.networks_with(is_bridged).await?).await
    }

    /// Reports Docker's bridges to the router. Returns why it has left some out, by their first subnets.
    async fn report_bridges(&self, docker: &Docker) -> Result<BTreeMap<Cidr, PluginError>, PluginError> {
        let _reporting = self.bridged.reporting.lock().await;
        let mut networks = docker.networks_with(is_bridged).await.map_err(anyhow::Error::from)?;
        networks.sort_by(|first, second| first.created.cmp(&second.created));
        let mut bridges = Vec::new();
        let mut refusals = BTreeMap::new();
        for network in networks {
            match describe(&network, &bridges) {
                Ok(bridge) => bridges.push(bridge),
                Err(error) => refusals.extend(network.subnets().first().map(|subnet| (*subnet, error))),
            }
        }
        self.router.set_docker_bridges(&bridges).await?;
        Ok(refusals)
    }

    /// Holds the addresses that Docker keeps for itself, so that no service gets one. One host holds each for all.
    async fn reserve_own_addresses(&self, networks: &[Network]) -> anyhow::Result<()> {
        let mut missing: BTreeSet<Cidr> =
            networks.iter().flat_map(|network| [gateways(network), auxiliary(network)]).flatten().collect();
        let prefix = Owner::DockerReserved.id(RESERVATION)?;
        for record in self.router.endpoints().await?.of(Owner::DockerReserved) {
            if record.id.as_str().starts_with(prefix.as_str())
                && !record.addresses.iter().any(|cidr| missing.remove(cidr))
            {
                self.router.detach(&record.id, &Detach::All).await?;
            }
        }
        for cidr in missing {
            let holder = Owner::DockerReserved.id(&format!("{RESERVATION}{}", cidr.addr()))?;
            let reserved = async {
                self.joined_bridge(cidr.subnet()).await?;
                self.router.add_pool(cidr.subnet()).await?;
                anyhow::Ok(reserve(&self.router, &holder, cidr, Some(RESERVATION_TIMEOUT)).await?)
            };
            if let Err(error) = reserved.await {
                debug!(%cidr, %error, "an address of Docker's is left to another host");
            }
        }
        Ok(())
    }
}

/// Returns the key by which all hosts know a network: its name, unless an option gives another.
pub(in crate::driver) fn key_of(network: &Network) -> Result<NetworkKey, PluginError> {
    Ok(NetworkKey::named(network.options.get(NETWORK_OPTION).unwrap_or(&network.name))?)
}

/// Returns the address that Docker's own allocator gives a gateway: the first of the range that a host may have.
pub(super) fn default_gateway(subnet: Cidr, range: Cidr) -> IpAddr {
    let first = match subnet.addr() {
        IpAddr::V4(addr) => Ipv4Addr::from_bits(addr.to_bits() | 1).into(),
        IpAddr::V6(addr) => Ipv6Addr::from_bits(addr.to_bits() | 1).into(),
    };
    range.addr().max(first)
}

fn describe(network: &Network, older: &[DockerBridge]) -> Result<DockerBridge, PluginError> {
    if network.driver != "bridge" {
        return Err(PluginError::NoBridgeDriver(network.driver.clone()));
    }
    let known = [NETWORK_OPTION, FIXED_OPTION];
    if let Some(name) = network.options.keys().find(|name| name.starts_with("weft.") && !known.contains(&name.as_str()))
    {
        let wanted = "left out: Docker's bridge takes only weft.network and weft.fixed";
        return Err(PluginError::Option { name: name.clone(), wanted });
    }
    let key = key_of(network)?;
    let option = |name: &str| network.options.get(name).map(String::as_str).filter(|value| !value.is_empty());
    if option(NETWORK_OPTION) == Some("default") || older.iter().any(|bridge| bridge.key == key) {
        let wanted = "neither `default` nor the name of another network on a bridge of this host";
        return Err(PluginError::Option { name: NETWORK_OPTION.to_owned(), wanted });
    }

    let name = option("com.docker.network.bridge.name").map(str::to_owned);
    let mut bridge =
        DockerBridge::new(key, network.name.clone(), name.unwrap_or_else(|| format!("br-{}", short_id(&network.id))));
    bridge.gateways = gateways(network);
    bridge.reserved = auxiliary(network).into_iter().map(Cidr::addr).collect();
    bridge.reserved.extend(option(FIXED_OPTION).unwrap_or_default().split(',').flat_map(str::parse::<IpAddr>));
    bridge.mtu = option(MTU_OPTION).and_then(|mtu| mtu.parse().ok()).filter(|mtu| *mtu > 0).unwrap_or(DOCKER_MTU);
    let has_icc = option("com.docker.network.bridge.enable_icc").is_none_or(|value| value.starts_with(['t', 'T', '1']));
    bridge.keeps_ports_apart = !has_icc;
    bridge.is_internal = network.internal;
    Ok(bridge)
}

fn gateways(network: &Network) -> Vec<Cidr> {
    let gateways = network.ipam.config.iter().filter_map(|pool| {
        let subnet: Cidr = pool.subnet.as_deref()?.parse().ok()?;
        let default = default_gateway(subnet, pool.range.parse().unwrap_or(subnet));
        Some(Cidr::of(pool.gateway.parse().unwrap_or(default), subnet.prefix()))
    });
    gateways.collect()
}

fn auxiliary(network: &Network) -> Vec<Cidr> {
    let addresses = network.ipam.config.iter().flat_map(|pool| pool.auxiliary.values()).flat_map(|text| text.parse());
    let subnets = network.subnets();
    addresses
        .filter_map(|addr| Some(Cidr::of(addr, subnets.iter().find(|subnet| subnet.contains(addr))?.prefix())))
        .collect()
}
