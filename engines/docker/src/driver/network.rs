//! The network driver: handles dockerd's calls about networks and endpoints.
//!
//! A container's MAC is derived from its IPv4 address, so neighbours with a cached entry still reach a container that
//! comes back with the same address. Any other MAC reaches them by an announcement.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use serde_json::{Value, json};
use tracing::{debug, info, warn};
use weft_api::endpoint::{Attach, Detach, Interface, Owner};
use weft_api::types::{JoinNetwork, UsedNetwork};
use weft_api::{CallError, Cidr, ContainerId};
use weft_attach::{IFNAME, addresses_of, is_ifname};
use weft_linux::container::attach::{InterfaceView, inspect};
use weft_linux::net::netns::NetNs;
use weft_plugin::{AddressSpace, Call, Role};
use weft_wire::{MacAddr, NetworkKey};

use super::dockerd::Dockerd;
use super::link::{VethPair, announce};
use super::network_options::{NetworkOptions, project_user, user, warn_of_ignored};
use super::protocol::{CreateEndpoint, CreateNetwork, EndpointRequest, NetworkRequest};
use super::{Driver, PluginError, gateway_bridge, own_name};

/// The IPv4 multicast subnet, 224.0.0.0/4, to which a container on weft gets a route.
const MULTICAST_SUBNET: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 0);

impl Driver {
    pub(super) async fn create_network(&self, request: CreateNetwork) -> Result<(), PluginError> {
        let options = NetworkOptions::from_request(&request.options)?;
        let router = self.router().await?;
        let default = router.network().await?;
        if let Some(asked) = options.mtu.clone()
            && asked != default.mtu.to_string()
        {
            return Err(PluginError::Mtu { asked, ours: default.mtu });
        }
        if options.is_fallback
            && let Some(project) = &options.project
        {
            // A project that some host runs on the driver must be able to start on the others until it is moved.
            let known = router.project_networks().await?;
            if !known.iter().any(|network| network.is_on_driver && network.project == *project) {
                return Err(PluginError::Unrecorded(project.clone()));
            }
        }
        for data in request.subnets().filter(|data| data.address_space.parse::<AddressSpace>().is_err()) {
            self.check_foreign_subnet(&data.pool, &options).await?;
        }

        let first_subnet = request.subnets().find_map(|data| data.pool.parse::<Cidr>().ok());
        let key = match self.role {
            // A swarm network has the same id on all nodes.
            Role::Swarm if options.name.is_none() => request.network.parse().map(NetworkKey::Swarm),
            Role::Swarm | Role::Host => options.key(first_subnet, &default),
        }?;
        let multicast = options.multicast;
        for user in options.users(&request.network, self.role)? {
            router.join_network(&key, &user, &JoinNetwork { multicast }).await?;
        }

        self.machine.call(Call::CreateNetwork(request.subnets().flat_map(|data| data.pool.parse()).collect())).await?;
        info!(network = request.network, %key, "Docker made a network");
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
        match report.all_pools().map(|pool| pool.range).find(|range| range.overlaps(subnet)) {
            Some(range) => Err(PluginError::SwarmSubnetInRange { subnet, range }),
            None => Ok(()),
        }
    }

    pub(super) async fn delete_network(&self, request: &NetworkRequest) -> Result<(), PluginError> {
        for user in [user(&request.network, self.role)?, project_user(&request.network)?] {
            self.router().await?.detach(&user, &Detach::All).await?;
        }
        info!(network = request.network, "Docker removed a network");
        Ok(())
    }

    /// Returns the router's network for a Docker network. An unknown one must not fall back to the default network, or
    /// its containers would join the wrong one.
    async fn network_of(&self, network: &str) -> Result<UsedNetwork, PluginError> {
        let router = self.router().await?;
        let used = router.networks_of(&user(network, self.role)?).await?;
        used.into_iter().next().ok_or_else(|| PluginError::UnknownNetwork(network.to_owned()))
    }

    pub(super) async fn create_endpoint(&self, request: &CreateEndpoint) -> Result<Value, PluginError> {
        warn_of_ignored(&request.options);
        let veth = VethPair::of(&request.endpoint)?;
        let router = self.router().await?;
        let network = self.network_of(&request.network).await?.network;
        let mac = match request.interface.mac_address.as_str() {
            "" => derive_mac(request),
            given => given.parse().map_err(|_| PluginError::Mac(given.to_owned()))?,
        };
        let addresses: Vec<Cidr> = [&request.interface.address, &request.interface.address_ipv6]
            .iter()
            .flat_map(|text| text.parse())
            .collect();

        // Docker reports the labels only once the container runs; until then every policy isolates it.
        let (holder, attach) = record(&request.endpoint, network.key, mac, &veth.host, &addresses)?;
        for note in router.attach(&holder, &attach).await?.notes {
            warn!(endpoint = request.endpoint, "{note}");
        }
        veth.create(&network.bridge, network.mtu, mac, &addresses).await?;
        // A router that has restarted meanwhile has dropped the interface from the record. The next one finds it.
        if let Err(refusal @ CallError::Refused { .. }) = router.attach(&holder, &attach.made(&[])).await {
            veth.remove().await?;
            return Err(refusal.into());
        }

        if let Err(error) = announce(&network.bridge, mac, &addresses).await {
            debug!(endpoint = request.endpoint, %error, "neighbours are not told of the endpoint's MAC");
        }
        // The response may contain only the fields that dockerd left empty.
        let interface =
            if request.interface.mac_address.is_empty() { json!({ "MacAddress": mac.to_string() }) } else { json!({}) };
        Ok(json!({ "Interface": interface }))
    }

    /// Handles `Join`. The response names no gateway, so dockerd gives the container a second interface on its own
    /// gateway bridge, which has the default route and the published ports.
    pub(super) async fn join(&self, request: &EndpointRequest) -> Result<Value, PluginError> {
        let veth = VethPair::of(&request.endpoint)?;
        let is_of_project = !self.router().await?.networks_of(&project_user(&request.network)?).await?.is_empty();
        let network = gateway_bridge::short_id(&request.network);
        let Some((has_other_endpoint, addresses)) =
            veth.join(&request.sandbox, network, self.role, is_of_project).await?
        else {
            return Err(PluginError::NoEndpoint(request.endpoint.clone()));
        };
        let others = existing_interfaces(&request.sandbox).await;
        refuse_same_subnet(&others, &addresses)?;
        if self.role == Role::Host {
            let has_ipv6 = addresses.iter().any(|cidr| cidr.addr().is_ipv6());
            self.gateway_bridge.prepare(self.running_docker().as_deref(), has_ipv6).await?;
        }

        let UsedNetwork { network, multicast } = self.network_of(&request.network).await?;
        let is_first = !has_other_endpoint && others.is_empty();
        let mut routes = Vec::new();
        if is_first {
            veth.expect_routes(multicast, network.dns, is_of_project).await?;
            routes.extend(multicast.then(|| on_link(MULTICAST_SUBNET, 4)));
            routes.extend(network.dns.map(|dns| on_link(dns, 32)));
            routes.extend(is_of_project.then(|| on_link(Ipv4Addr::BROADCAST, 32)));
        } else {
            veth.expect_routes(false, None, is_of_project).await?;
        }
        // dockerd appends a number to the prefix.
        let prefix = if is_of_project { "eth" } else { IFNAME };
        let interface = json!({ "SrcName": veth.guest, "DstPrefix": prefix });
        Ok(json!({ "InterfaceName": interface, "StaticRoutes": routes }))
    }

    /// Handles `EndpointOperInfo`, from Docker 28 on the last call before a container's first process starts.
    pub(super) async fn finish_join(&self, request: &EndpointRequest, dockerd: Option<u32>) -> Result<(), PluginError> {
        let Some(alias) = VethPair::of(&request.endpoint)?.sandbox().await? else {
            return Ok(());
        };
        if let Some((dockerd, first)) = dockerd.and_then(Dockerd::of).zip(alias.addresses.first()) {
            own_name::mend(&dockerd, first.addr());
        }
        Ok(())
    }

    /// Handles both `Leave` and `DeleteEndpoint`: whichever comes first deletes the interface.
    pub(super) async fn remove_endpoint(&self, request: &EndpointRequest) -> Result<(), PluginError> {
        VethPair::of(&request.endpoint)?.remove().await?;
        let holder = holder(&request.endpoint)?;
        let detached = async { Ok::<_, PluginError>(self.router().await?.detach(&holder, &Detach::All).await?) };
        if let Err(error) = detached.await {
            // The router finds out by itself that the interface is gone.
            debug!(endpoint = request.endpoint, %error, "cannot notify the router that the endpoint was removed");
        }
        Ok(())
    }
}

/// Returns the weft interfaces that a running container already has, for example from `weft attach`.
///
/// They have the same routes as a new endpoint, and dockerd refuses duplicate routes. A starting container has no
/// namespace yet; its other endpoints are known from the aliases of their host ends.
async fn existing_interfaces(sandbox: &str) -> Vec<InterfaceView> {
    match NetNs::open(Path::new(sandbox)) {
        Ok(ns) => inspect(&ns, IFNAME).await.unwrap_or_default(),
        Err(_) => Vec::new(),
    }
}

/// Fails if an attached interface is already in one of these subnets. dockerd would refuse the route without saying
/// why.
fn refuse_same_subnet(others: &[InterfaceView], addresses: &[Cidr]) -> Result<(), PluginError> {
    let attached = others.iter().filter(|view| is_ifname(&view.name));
    match attached.flat_map(addresses_of).find(|existing| addresses.iter().any(|wanted| existing.overlaps(*wanted))) {
        Some(existing) => Err(PluginError::SameSubnet(existing)),
        None => Ok(()),
    }
}

/// Returns an on-link route in the format of a `Join` response.
fn on_link(network: Ipv4Addr, prefix: u8) -> Value {
    json!({ "Destination": format!("{network}/{prefix}"), "RouteType": 1, "NextHop": "" })
}

/// Returns the id of the router's record for a Docker endpoint.
fn holder(endpoint: &str) -> Result<ContainerId, PluginError> {
    Owner::DockerEndpoint.id(endpoint).map_err(|_| PluginError::Endpoint(endpoint.to_owned()))
}

/// Returns the id of an endpoint's record and the request that creates it. The request allocates nothing: dockerd
/// reserved the addresses before it named the endpoint.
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

/// Derives a locally administered MAC from an endpoint's IPv4 address, or else from its id.
fn derive_mac(request: &CreateEndpoint) -> MacAddr {
    let address = request.interface.address.parse::<Cidr>().map(Cidr::addr);
    let [a, b, c, d] = match address {
        Ok(IpAddr::V4(addr)) => addr.octets(),
        Ok(IpAddr::V6(_)) | Err(_) => {
            // FNV-1a, 32 bits.
            let mut hash: u32 = 0x811c_9dc5;
            for byte in request.endpoint.bytes() {
                hash = (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
            }
            hash.to_be_bytes()
        }
    };
    MacAddr::from_bytes([0x02, 0x57, a, b, c, d])
}
