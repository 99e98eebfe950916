//! The JSON requests that dockerd sends to a network driver and an IPAM driver.
//!
//! The form is libnetwork's remote driver protocol as Docker 20.10 and later speak it: `POST` to
//! `/<Interface>.<Call>`, often with no body at all. Fields that the plugin does not need are left out, and unknown
//! ones are ignored, since newer daemons add some.

use serde::Deserialize;
use serde_json::{Map, Value};
use weft_attach::docker_client::model::or_default;

/// The options of a request, as an arbitrary JSON object.
pub(crate) type Options = Map<String, Value>;

/// The body of `IpamDriver.RequestPool`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct RequestPool {
    /// The name of the plugin's local or global address space.
    pub(crate) address_space: String,
    /// The requested subnet; empty if the plugin is to choose.
    pub(crate) pool: String,
    /// The part of the subnet that addresses come from (`--ip-range`); may be empty.
    pub(crate) sub_pool: String,
    /// True if an IPv6 subnet is requested.
    pub(crate) v6: bool,
}

/// The body of `IpamDriver.ReleasePool`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReleasePool {
    #[serde(rename = "PoolID")]
    pub(crate) pool_id: String,
}

/// The body of `IpamDriver.RequestAddress` and `IpamDriver.ReleaseAddress`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct RequestAddress {
    #[serde(rename = "PoolID")]
    pub(crate) pool_id: String,
    /// The address, without a prefix length; empty if the plugin is to choose.
    #[serde(rename = "Address", default)]
    pub(crate) address: String,
    #[serde(rename = "Options", default, deserialize_with = "or_default")]
    pub(crate) options: Options,
}

impl RequestAddress {
    /// Returns whether the address is for the network's gateway and not for a container.
    pub(crate) fn is_gateway(&self) -> bool {
        self.options.get("RequestAddressType").and_then(Value::as_str) == Some("com.docker.network.gateway")
    }

    /// Returns whether the request names a MAC, as that of a container does for a driver that requires it.
    pub(crate) fn has_mac(&self) -> bool {
        self.options.contains_key("com.docker.network.endpoint.macaddress")
    }

    /// Returns the name of the container that asks, which dockerd gives from version 29 on.
    pub(crate) fn container(&self) -> Option<&str> {
        self.options.get("com.docker.network.endpoint.name")?.as_str()
    }
}

/// The body of `NetworkDriver.CreateNetwork`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct CreateNetwork {
    #[serde(rename = "NetworkID")]
    pub(crate) network: String,
    #[serde(rename = "IPv4Data", default, deserialize_with = "or_default")]
    pub(crate) ipv4: Vec<IpamData>,
    #[serde(rename = "IPv6Data", default, deserialize_with = "or_default")]
    pub(crate) ipv6: Vec<IpamData>,
    #[serde(rename = "Options", default, deserialize_with = "or_default")]
    pub(crate) options: Options,
}

impl CreateNetwork {
    /// Returns the network's subnets, IPv4 before IPv6.
    pub(crate) fn subnets(&self) -> impl Iterator<Item = &IpamData> {
        self.ipv4.iter().chain(&self.ipv6)
    }
}

/// One subnet of a network, as its IPAM driver assigned it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct IpamData {
    pub(crate) address_space: String,
    pub(crate) pool: String,
}

/// The body of a request that only names a network, such as `NetworkDriver.DeleteNetwork`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct NetworkRequest {
    #[serde(rename = "NetworkID")]
    pub(crate) network: String,
}

/// The body of `NetworkDriver.CreateEndpoint`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct CreateEndpoint {
    #[serde(rename = "NetworkID")]
    pub(crate) network: String,
    #[serde(rename = "EndpointID")]
    pub(crate) endpoint: String,
    /// The addresses and MAC that dockerd has already chosen for the endpoint.
    #[serde(rename = "Interface", default, deserialize_with = "or_default")]
    pub(crate) interface: Interface,
    /// The options of `--driver-opt`, beside those that dockerd carries out itself.
    #[serde(rename = "Options", default, deserialize_with = "or_default")]
    pub(crate) options: Options,
}

/// An endpoint's addresses. A field is empty if dockerd has not chosen a value.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Interface {
    /// The IPv4 address, with its prefix length.
    pub(crate) address: String,
    /// The IPv6 address, with its prefix length.
    #[serde(rename = "AddressIPv6")]
    pub(crate) address_ipv6: String,
    pub(crate) mac_address: String,
}

/// The body of `NetworkDriver.Join`, `Leave` and `DeleteEndpoint`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct EndpointRequest {
    #[serde(rename = "NetworkID")]
    pub(crate) network: String,
    #[serde(rename = "EndpointID")]
    pub(crate) endpoint: String,
    /// The path of the container's network namespace; sent only with `Join`.
    #[serde(rename = "SandboxKey", default, deserialize_with = "or_default")]
    pub(crate) sandbox: String,
}
