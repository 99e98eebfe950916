//! The network driver: networks, endpoints, and what a container's interface is like.
//!
//! A container's MAC is derived from its IPv4 address, so neighbours with a cached entry still reach a container that
//! comes back with the same address.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use serde_json::{Value, json};
use tracing::{debug, info, warn};
use weft_api::endpoint::{Attach, Detach, Interface, Owner};
use weft_api::types::{JoinNetwork, UsedNetwork};
use weft_api::{CallError, Cidr, ContainerId};
use weft_linux::container::attach::{InterfaceView, inspect};
use weft_linux::net::netns::NetNs;
use weft_wire::{MacAddr, NetworkKey};

use super::link::Ends;
use super::network_options::{NetworkOptions, user};
use super::pool::Space;
use super::protocol::{CreateEndpoint, CreateNetwork, OfEndpoint, OfNetwork};
use super::{Plugin, PluginError, Role};
use crate::attach::{IFNAME, addresses_of, is_ifname, overlap};

/// Multicast, to which a container on weft gets a route.
const MULTICAST: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 0);

impl Plugin {
    pub(super) async fn create_network(&self, asked: CreateNetwork) -> Result<(), PluginError> {
        let options = NetworkOptions::of_call(&asked.options)?;
        let router = self.router().await?;
        let default = router.network().await?;
        if let Some(asked) = options.mtu.clone() {
            if asked != default.mtu.to_string() {
                let ours = default.mtu;
                return Err(PluginError::Mtu { asked, ours });
            }
        }
        for data in asked.subnets().filter(|data| data.address_space.parse::<Space>().is_err()) {
            self.check_foreign_subnet(&data.pool, &options).await?;
        }
        let first = asked.subnets().find_map(|data| data.pool.parse::<Cidr>().ok());
        let key = match self.role {
            // All nodes are told this id.
            Role::Swarm if options.name.is_none() => asked.network.parse().map(NetworkKey::Swarm),
            Role::Swarm | Role::Host => options.key(first, &default),
        }?;
        let multicast = options.multicast;
        router.join_network(&key, &user(&asked.network, self.role)?, &JoinNetwork { multicast }).await?;
        for data in asked.subnets() {
            self.end_making(&data.pool);
        }
        info!(network = asked.network, %key, "Docker made a network");
        Ok(())
    }

    /// Accepts a subnet of Docker's own IPAM only where its addresses are unique: a swarm's manager assigns them for all
    /// nodes, the network is an Ethernet of its own, and weft gives out none of them.
    async fn check_foreign_subnet(&self, subnet: &str, options: &NetworkOptions) -> Result<(), PluginError> {
        if self.role == Role::Host {
            return Err(PluginError::ForeignIpam);
        }
        if options.name.is_some() {
            return Err(PluginError::SwarmIpamOnSharedNetwork);
        }
        let Ok(subnet) = subnet.parse::<Cidr>() else {
            return Ok(());
        };
        let report = self.router().await?.status().await?;
        match report.all_pools().map(|pool| pool.range).find(|range| overlap(*range, subnet)) {
            Some(range) => Err(PluginError::SwarmSubnetInRange { subnet, range }),
            None => Ok(()),
        }
    }

    pub(super) async fn delete_network(&self, gone: &OfNetwork) -> Result<(), PluginError> {
        let user = user(&gone.network, self.role)?;
        self.router().await?.detach(&user, &Detach::All).await?;
        info!(network = gone.network, "Docker removed a network");
        Ok(())
    }

    /// The router's network for a Docker network. An unknown one must not fall back to the default network, or its
    /// containers would join the wrong one.
    async fn network_of(&self, network: &str) -> Result<UsedNetwork, PluginError> {
        let router = self.router().await?;
        let used = router.networks_of(&user(network, self.role)?).await?;
        used.into_iter().next().ok_or_else(|| PluginError::UnknownNetwork(network.to_owned()))
    }

    pub(super) async fn create_endpoint(&self, asked: &CreateEndpoint) -> Result<Value, PluginError> {
        let ends = Ends::of(&asked.endpoint)?;
        let router = self.router().await?;
        let network = self.network_of(&asked.network).await?.network;
        let mac = match asked.interface.mac_address.as_str() {
            "" => mac(asked),
            given => given.parse().map_err(|_| PluginError::Mac(given.to_owned()))?,
        };
        let addresses = [&asked.interface.address, &asked.interface.address_ipv6];
        let addresses: Vec<Cidr> = addresses.iter().flat_map(|text| text.parse()).collect();
        // Docker reports the labels only once the container runs; until then every policy isolates it.
        let (holder, request) = record(&asked.endpoint, network.key, mac, &ends.host, &addresses)?;
        for note in router.attach(&holder, &request).await?.notes {
            warn!(endpoint = asked.endpoint, "{note}");
        }
        ends.make(&network.bridge, network.mtu, mac, &addresses).await?;
        // A router that has restarted meanwhile has dropped the interface from the record. The next one finds it.
        if let Err(refusal @ CallError::Refused { .. }) = router.attach(&holder, &request.made(&[])).await {
            ends.remove().await?;
            return Err(refusal.into());
        }
        // Only what dockerd left to us.
        let interface =
            if asked.interface.mac_address.is_empty() { json!({ "MacAddress": mac.to_string() }) } else { json!({}) };
        Ok(json!({ "Interface": interface }))
    }

    /// No gateway is in the answer: so dockerd gives the container a second interface to its own gateway bridge, which has
    /// the default route and the published ports.
    pub(super) async fn join(&self, asked: &OfEndpoint) -> Result<Value, PluginError> {
        let ends = Ends::of(&asked.endpoint)?;
        let joined = ends
            .join(&asked.sandbox, self.role)
            .await?
            .ok_or_else(|| PluginError::NoEndpoint(asked.endpoint.clone()))?;
        let (on_weft, addresses) = joined;
        let others = interfaces(&asked.sandbox).await;
        refuse_same_subnet(&others, &addresses)?;
        let UsedNetwork { network, multicast } = self.network_of(&asked.network).await?;
        let mut routes = Vec::new();
        if !on_weft && others.is_empty() {
            ends.expect_routes(multicast, network.dns).await?;
            if multicast {
                routes.push(on_link(MULTICAST, 4));
            }
            routes.extend(network.dns.map(|dns| on_link(dns, 32)));
        }
        // dockerd puts a number behind the name.
        let interface = json!({ "SrcName": ends.guest, "DstPrefix": IFNAME });
        Ok(json!({ "InterfaceName": interface, "StaticRoutes": routes }))
    }

    /// `Leave` and `DeleteEndpoint` alike: whichever comes takes the interface away.
    pub(super) async fn remove_endpoint(&self, gone: &OfEndpoint) -> Result<(), PluginError> {
        Ends::of(&gone.endpoint)?.remove().await?;
        let holder = holder(&gone.endpoint)?;
        let detached = async { Ok::<_, PluginError>(self.router().await?.detach(&holder, &Detach::All).await?) };
        if let Err(error) = detached.await {
            // The router finds out by itself that the interface is gone.
            debug!(endpoint = gone.endpoint, %error, "cannot notify the router that the endpoint was removed");
        }
        Ok(())
    }
}

/// The interfaces on weft of a container that runs, as by `weft attach`. Such a one brings the same routes as
/// one of ours, and dockerd takes none twice. Only a container that runs has a namespace so early; which of Docker's
/// own interfaces it has is noted at their ends.
async fn interfaces(sandbox: &str) -> Vec<InterfaceView> {
    match NetNs::open(Path::new(sandbox)) {
        Ok(ns) => inspect(&ns, IFNAME).await.unwrap_or_default(),
        Err(_) => Vec::new(),
    }
}

/// dockerd would refuse the route to a subnet that an attached container is in, and not say why.
fn refuse_same_subnet(others: &[InterfaceView], addresses: &[Cidr]) -> Result<(), PluginError> {
    let attached = others.iter().filter(|view| is_ifname(&view.name));
    let is_same = |has: &Cidr| addresses.iter().any(|wanted| overlap(*has, *wanted));
    match attached.flat_map(addresses_of).find(is_same) {
        Some(has) => Err(PluginError::SameSubnet(has)),
        None => Ok(()),
    }
}

/// A route to what is on the link itself.
fn on_link(network: Ipv4Addr, prefix: u8) -> Value {
    json!({ "Destination": format!("{network}/{prefix}"), "RouteType": 1, "NextHop": "" })
}

/// The id under which the router knows an endpoint's interface.
fn holder(endpoint: &str) -> Result<ContainerId, PluginError> {
    Owner::DockerEndpoint.id(endpoint).map_err(|_| PluginError::Endpoint(endpoint.to_owned()))
}

/// The id of an endpoint's record, and the request for it. Its addresses were reserved before dockerd named it.
pub(super) fn record(
    endpoint: &str,
    network: NetworkKey,
    mac: MacAddr,
    port: &str,
    addresses: &[Cidr],
) -> Result<(ContainerId, Attach), PluginError> {
    let mut request = Attach::new(network, Vec::new());
    request.interface = Some(Interface::new(mac, port.to_owned(), addresses.iter().map(|cidr| cidr.addr()).collect()));
    Ok((holder(endpoint)?, request))
}

/// A MAC for an endpoint: locally administered, from its IPv4 address, or else its id.
fn mac(asked: &CreateEndpoint) -> MacAddr {
    let address = asked.interface.address.parse::<Cidr>().map(Cidr::addr);
    let [a, b, c, d] = match address {
        Ok(IpAddr::V4(addr)) => addr.octets(),
        Ok(IpAddr::V6(_)) | Err(_) => {
            // FNV-1a, 32 bits.
            let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
            asked.endpoint.bytes().fold(0x811c_9dc5, mix).to_be_bytes()
        }
    };
    MacAddr::from_bytes([0x02, 0x57, a, b, c, d])
}
