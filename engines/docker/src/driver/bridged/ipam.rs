//! The calls of the IPAM driver for Docker's bridges, where they differ from those for weft's own network driver.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};
use weft_api::Cidr;
use weft_linux::Netlink;
use weft_plugin::{Origin, Pool, Refusal, Reply, Request, Sightings};

use super::networks::default_gateway;
use super::{SUBNET_PREFIX, subnet_ranges};
use crate::driver::call::parse_body;
use crate::driver::ipam::{parse_address, parse_pool, response};
use crate::driver::protocol::{RequestAddress, RequestPool};
use crate::driver::{Driver, PluginError, PluginResponse, before_docker_29};

impl Driver {
    /// Handles one request to the driver [`super::BRIDGE_IPAM`], as [`Driver::answer`] does for the others.
    pub(crate) async fn answer_for_bridges(&self, path: &str, body: &[u8], caller: Option<u32>) -> PluginResponse {
        let call = path.trim_start_matches('/');
        self.bridged.dockerd.store(caller.unwrap_or(0), Ordering::Relaxed);
        self.respond(call, caller, async {
            Ok(Some(match call {
                "Plugin.Activate" => json!({ "Implements": ["IpamDriver"] }),
                // The MAC tells the request of a container from one for an auxiliary address.
                "IpamDriver.GetCapabilities" => json!({ "RequiresMACAddress": true, "RequiresRequestReplay": false }),
                "IpamDriver.RequestPool" => self.request_bridge_pool(&parse_body(body)?).await?,
                "IpamDriver.RequestAddress" => self.request_bridge_address(&parse_body(body)?).await?,
                "IpamDriver.ReleaseAddress" => self.release_address(parse_body(body)?, caller, true).await?,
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
        if is_chosen && self.running_docker().is_some() {
            let routes = Netlink::new()?.routed_subnets().await?;
            if let Some(route) = routes.into_iter().find(|route| route.overlaps(subnet)) {
                return Err(PluginError::SubnetInUse { subnet, route });
            }
        }
        Ok(response(Reply::Pool(parse_pool(request, subnet)?)))
    }

    async fn request_bridge_address(&self, request: &RequestAddress) -> Result<Value, PluginError> {
        let pool: Pool = request.pool_id.parse()?;
        let wanted = parse_address(&request.address)?;
        if let Some(addr) = wanted.filter(|addr| !pool.subnet.contains(*addr)) {
            return Err(Refusal::OutsideSubnet(addr, pool.subnet).into());
        }
        if !request.has_mac() {
            let addr = wanted.unwrap_or_else(|| default_gateway(pool.subnet, pool.range));
            return Ok(response(Reply::Address(Cidr::of(addr, pool.subnet.prefix()))));
        }

        let bridge = self.joined_bridge(pool.subnet).await?;
        let default = self.router().await?.network().await?;
        if bridge.mtu > default.mtu {
            return Err(PluginError::BridgeMtu { asked: bridge.mtu, ours: default.mtu });
        }
        if let Some(addr) = wanted.filter(|addr| bridge.is_gateway(*addr)) {
            return Err(PluginError::GatewayAddress(addr));
        }
        let dockerd = self.bridged.dockerd();
        if let Some(dockerd) = &dockerd
            && default.dns.is_some()
        {
            self.redirect_starting(dockerd, &bridge.network).await;
        }
        let origin = match (request.container(), &dockerd) {
            (Some(name), _) => Origin::Named(name.to_owned()),
            (None, Some(dockerd)) if wanted.is_none() => {
                Origin::Unnamed(before_docker_29::sightings(dockerd, |network| network.name == bridge.network))
            }
            (None, _) => Origin::Unnamed(Sightings::new()),
        };
        let mut reserved = bridge.reserved;
        reserved.extend(bridge.gateways.iter().map(|gateway| gateway.addr()));
        self.obtain(Request { pool, wanted, origin, reserved }).await
    }
}
