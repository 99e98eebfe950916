//! The IPAM driver: reads dockerd's requests for subnets and addresses, which the plugin's machine decides.

use std::net::IpAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::timeout;
use weft_api::Cidr;
use weft_plugin::{Call, Origin, Pool, Reply, Request, Sightings};

use super::dockerd::Dockerd;
use super::network_options::user;
use super::protocol::{ReleasePool, RequestAddress, RequestPool};
use super::{Driver, PluginError, before_docker_29, own_name};

/// The part of a call's time limit that is left for reporting that no address could be allocated.
const ALLOCATION_TIMEOUT_MARGIN: Duration = Duration::from_millis(250);

impl Driver {
    /// Passes a call to the machine, and puts the reply into the form that dockerd expects.
    pub(super) async fn decide(&self, call: Call) -> Result<Value, PluginError> {
        Ok(response(self.machine.call(call).await?))
    }

    pub(super) async fn request_pool(&self, request: RequestPool) -> Result<Value, PluginError> {
        let is_default = request.pool.is_empty();
        let subnet = if is_default {
            self.default_subnet(request.v6).await?
        } else {
            request.pool.parse().map_err(anyhow::Error::from)?
        };
        self.decide(Call::RequestPool { pool: parse_pool(&request, subnet)?, is_default }).await
    }

    pub(super) async fn release_pool(&self, released: ReleasePool) -> Result<Value, PluginError> {
        match released.pool_id.parse() {
            Ok(pool) => self.decide(Call::ReleasePool(pool)).await,
            // dockerd must be able to remove any network.
            Err(_) => Ok(response(Reply::Done)),
        }
    }

    pub(super) async fn request_address(
        &self,
        request: RequestAddress,
        caller: Option<u32>,
    ) -> Result<Value, PluginError> {
        let pool = request.pool_id.parse()?;
        let wanted = parse_address(&request.address)?;
        let origin = if request.is_gateway() {
            Origin::Gateway
        } else if let Some(name) = request.container() {
            Origin::Named(name.to_owned())
        } else if wanted.is_none()
            && let Some(dockerd) = caller.and_then(Dockerd::of)
        {
            let users = self.router().await?.network_users().await?;
            Origin::Unnamed(before_docker_29::sightings(&dockerd, |network| {
                user(&network.id, self.role).is_ok_and(|id| users.contains(&id))
            }))
        } else {
            Origin::Unnamed(Sightings::new())
        };
        self.obtain(Request { pool, wanted, origin, reserved: Vec::new() }).await
    }

    /// Obtains an address, and names the range if it has none in time.
    pub(super) async fn obtain(&self, request: Request) -> Result<Value, PluginError> {
        if request.wanted.is_some() {
            return self.decide(Call::RequestAddress(request)).await;
        }
        let limit = self.time_limit.saturating_sub(ALLOCATION_TIMEOUT_MARGIN);
        let no_address = PluginError::NoAddress { range: request.pool.range, limit };
        timeout(limit, self.decide(Call::RequestAddress(request))).await.map_err(|_| no_address)?
    }

    pub(super) async fn release_address(
        &self,
        request: RequestAddress,
        caller: Option<u32>,
        is_bridged: bool,
    ) -> Result<Value, PluginError> {
        let pool = request.pool_id.parse()?;
        let Some(addr) = parse_address(&request.address)? else {
            return Ok(response(Reply::Done));
        };
        if let (Some(dockerd), IpAddr::V4(addr)) = (caller.and_then(Dockerd::of), addr) {
            own_name::remove(&dockerd, addr);
        }
        self.decide(Call::ReleaseAddress { pool, addr, is_bridged }).await
    }

    /// Returns the subnet for a network that is created without `--subnet`.
    async fn default_subnet(&self, v6: bool) -> Result<Cidr, PluginError> {
        let network = self.router().await?.network().await?;
        let subnet = network.default_subnets().find(|subnet| subnet.addr().is_ipv6() == v6);
        subnet.ok_or(if v6 { PluginError::NoPool6 } else { PluginError::NoPool })
    }
}

/// Returns the body of the response to dockerd.
pub(super) fn response(reply: Reply) -> Value {
    match reply {
        Reply::Done => json!({}),
        Reply::Pool(pool) => json!({ "PoolID": pool.to_string(), "Pool": pool.subnet, "Data": {} }),
        Reply::Address(cidr) => json!({ "Address": cidr, "Data": {} }),
    }
}

/// Returns a new pool with this subnet, and the address space and range of a request.
pub(super) fn parse_pool(request: &RequestPool, subnet: Cidr) -> Result<Pool, PluginError> {
    let range = match request.sub_pool.as_str() {
        "" => None,
        text => Some(text.parse().map_err(anyhow::Error::from)?),
    };
    Ok(Pool::new(request.address_space.parse()?, subnet, range, getrandom::u32()?)?)
}

/// Parses the optional address in a request. dockerd leaves out the prefix length; one that is present is ignored.
pub(super) fn parse_address(text: &str) -> Result<Option<IpAddr>, PluginError> {
    let addr = text.split_once('/').map_or(text, |(addr, _)| addr);
    if addr.is_empty() {
        return Ok(None);
    }
    addr.parse().map(Some).map_err(|_| PluginError::Address(text.to_owned()))
}
