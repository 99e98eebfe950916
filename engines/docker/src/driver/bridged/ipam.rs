//! The calls of the IPAM driver for Docker's bridges, where they differ from those for weft's own network driver.

use std::net::IpAddr;
use std::sync::atomic::Ordering;

use serde_json::{Value, json};
use weft_api::Cidr;
use weft_api::endpoint::Detach;
use weft_api::project::DockerBridge;
use weft_linux::Netlink;
use weft_linux::container::docker_ports;

use super::networks::default_gateway;
use super::{SUBNET_PREFIX, subnet_ranges};
use crate::driver::call::parse_body;
use crate::driver::choice::{Candidate, Origin};
use crate::driver::dockerd::Dockerd;
use crate::driver::ipam::{parse_address, parse_pool};
use crate::driver::pool::Pool;
use crate::driver::protocol::{RequestAddress, RequestPool};
use crate::driver::{Leases, Plugin, PluginError, PluginResponse};
use crate::runtime::record::DockerNetwork;

impl Plugin {
    /// Handles one request to the driver [`super::BRIDGE_IPAM`], as [`Plugin::answer`] does for the others.
    pub async fn answer_for_bridges(&self, path: &str, body: &[u8], caller: Option<u32>) -> PluginResponse {
        let call = path.trim_start_matches('/');
        self.bridged.dockerd.store(caller.unwrap_or(0), Ordering::Relaxed);
        self.respond(call, caller, async {
            Ok(Some(match call {
                "Plugin.Activate" => json!({ "Implements": ["IpamDriver"] }),
                // The MAC tells the request of a container from one for an auxiliary address.
                "IpamDriver.GetCapabilities" => json!({ "RequiresMACAddress": true, "RequiresRequestReplay": false }),
                "IpamDriver.RequestPool" => self.request_bridge_pool(&parse_body(body)?).await?,
                "IpamDriver.RequestAddress" => self.request_bridge_address(&parse_body(body)?).await?,
                "IpamDriver.ReleaseAddress" => {
                    remove_orphaned_port(&parse_body(body)?).await?;
                    return self.dispatch(call, body, caller).await;
                }
                _ => return self.dispatch(call, body, caller).await,
            }))
        })
        .await
    }

    async fn request_bridge_pool(&self, request: &RequestPool) -> Result<Value, PluginError> {
        let subnet: Cidr =
            request.pool.parse().map_err(|_| PluginError::NoSubnet(if request.v6 { "IPv6" } else { "IPv4" }))?;
        // Docker takes any given subnet, but this one was chosen by weft, and perhaps on another host.
        let is_chosen = subnet.prefix() == SUBNET_PREFIX && subnet_ranges().iter().any(|range| range.overlaps(subnet));
        if is_chosen && self.reserved_addresses.running_docker().is_some() {
            let routes = Netlink::new()?.routed_subnets().await?;
            if let Some(route) = routes.into_iter().find(|route| route.overlaps(subnet)) {
                return Err(PluginError::SubnetInUse { subnet, route });
            }
        }
        Ok(json!({ "PoolID": parse_pool(request, subnet)?.to_string(), "Pool": subnet, "Data": {} }))
    }

    async fn request_bridge_address(&self, request: &RequestAddress) -> Result<Value, PluginError> {
        let pool: Pool = request.pool_id.parse()?;
        let wanted = parse_address(&request.address)?;
        if let Some(addr) = wanted.filter(|addr| !pool.subnet.contains(*addr)) {
            return Err(PluginError::OutsideSubnet { addr, pool: Box::new(pool) });
        }
        let addr = if request.has_mac() {
            self.obtain(&pool, wanted, request.container()).await?
        } else {
            wanted.unwrap_or_else(|| default_gateway(pool.subnet, pool.range))
        };
        Ok(json!({ "Address": pool.with_prefix(addr), "Data": {} }))
    }

    async fn obtain(
        &self,
        pool: &Pool,
        wanted: Option<IpAddr>,
        container: Option<&str>,
    ) -> Result<IpAddr, PluginError> {
        let bridge = self.joined_bridge(pool.subnet).await?;
        let default = self.router().await?.network().await?;
        if bridge.mtu > default.mtu {
            return Err(PluginError::BridgeMtu { asked: bridge.mtu, ours: default.mtu });
        }
        let dockerd = self.bridged.dockerd();
        let starting = &dockerd.as_ref().map(Dockerd::starting).unwrap_or_default();
        if let Some(dockerd) = dockerd.as_ref().filter(|_| default.dns.is_some()) {
            self.redirect_starting(dockerd, starting, &bridge.network).await;
        }
        match wanted {
            Some(addr) if bridge.is_gateway(addr) => Err(PluginError::GatewayAddress(addr)),
            Some(addr) => {
                self.claim(pool, addr, false).await?;
                self.handle_assigned(addr, container.map(Candidate::named), true);
                Ok(addr)
            }
            None => {
                let may_be_for = |network: &DockerNetwork| network.name == bridge.network;
                let origin = Origin { container, starting, may_be_for: &may_be_for, dockerd: dockerd.as_ref() };
                self.allocate_unreserved(pool, &bridge, origin).await
            }
        }
    }

    /// Allocates addresses until one is not reserved, and then frees the others.
    async fn allocate_unreserved(
        &self,
        pool: &Pool,
        bridge: &DockerBridge,
        origin: Origin<'_>,
    ) -> Result<IpAddr, PluginError> {
        let mut passed_over = Vec::new();
        let allocated = loop {
            match self.allocate(pool, origin).await {
                Ok(addr) if bridge.is_gateway(addr) || bridge.reserved.contains(&addr) => passed_over.push(addr),
                allocated => break allocated,
            }
        };
        for addr in passed_over {
            Leases::of(&self.router).remove(addr).map_err(PluginError::Lease)?;
            for holder in self.router.holders(addr).await? {
                self.router.detach(&holder, &Detach::Addresses(vec![addr])).await?;
            }
            self.checks.request();
        }
        allocated
    }
}

/// Deletes a port that still has an address which Docker releases. After a crash, dockerd counts on the port ending with
/// its namespace, which weft's sockets keep for as long as the port exists.
async fn remove_orphaned_port(released: &RequestAddress) -> Result<(), PluginError> {
    let addr = parse_address(&released.address)?;
    let links = Netlink::new()?;
    for port in docker_ports::adopted(&links).await? {
        if port.alias.addresses.iter().any(|cidr| Some(cidr.addr()) == addr) {
            links.del_link(&port.name).await?;
        }
    }
    Ok(())
}
