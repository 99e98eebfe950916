//! Requests and responses about peers, addresses, networks, names, passwords and settings.
//!
//! Requests reject unknown fields, so that a typo is an error rather than a silent default. Empty responses are
//! `204 No Content`; every error response carries a [`Refusal`].

mod passwords;

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};
use weft_wire::{MacAddr, NetworkKey, PeerName};

use crate::Cidr;
pub use passwords::{AddPassword, AddedPassword, PasswordInfo, Passwords, RemovePassword, Revoke, Revoked};
pub use weft_wire::container::{ContainerId, ContainerIdError, is_engine_id};

/// The prefix of the ids that hold addresses for endpoints of Docker networks.
pub const ENDPOINT_PREFIX: &str = "docker-endpoint:";

/// The default port of routers, TCP and UDP.
pub const DEFAULT_PORT: u16 = 6783;

/// The body of every response with a status of 400 or above.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The error message, with the values involved: lower case, no full stop.
    pub error: String,
    /// A suggestion for fixing the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// `POST /connect`: dial these peers, retrying until they answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Connect {
    /// The targets to dial, each as `HOST[:PORT]`.
    pub targets: Vec<String>,
    /// True if all other targets are forgotten.
    #[serde(default)]
    pub replace: bool,
}

/// `POST /forget`: stop dialling these targets; open connections stay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Forget {
    /// The targets to forget, each as the `HOST[:PORT]` that was given to `connect`.
    pub targets: Vec<String>,
}

/// The response to `POST /reset-prepare`, which hands this peer's address space to another peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandedOver {
    /// The peer that took over this peer's address space; `None` if no peer was available.
    #[serde(default)]
    pub heir: Option<PeerName>,
}

/// The response to `DELETE /peer/{peer}`, which takes over a dead peer's address space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenOver {
    /// The number of addresses that changed owner.
    pub addresses: u64,
}

/// `POST /ip/{container}`: allocate an address for a container. The router responds once an address is available.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Allocate {
    /// The subnet to allocate from, in any pool; `None` for the default subnet.
    #[serde(default)]
    pub subnet: Option<Cidr>,
}

/// `PUT /ip/{container}`: claim a specific address, chosen by the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Claim {
    /// The address and the prefix length of its subnet.
    pub cidr: Cidr,
}

/// The response to [`Allocate`] and [`Claim`]: the address that the container now holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    /// The container's address and the prefix length of its subnet.
    pub cidr: Cidr,
}

/// The response to `GET /ip/{container}` (the addresses that a container holds) and `DELETE /ip/{container}` (the
/// addresses that were freed).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// Addresses with the prefix lengths of their subnets, in ascending order.
    pub cidrs: Vec<Cidr>,
}

/// The response to `GET /holders/{ip}`: the containers of this host that hold an address.
///
/// At most one for an address in the pool; outside the pool, nothing prevents duplicates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holders {
    /// The containers' ids, in ascending order.
    pub containers: Vec<ContainerId>,
}

/// `PUT /pool`: ensure that addresses can be allocated from this subnet. Idempotent; other peers join automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddPool {
    /// The subnet; refused if a pool lies inside it.
    pub subnet: Cidr,
}

/// The response to [`AddPool`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// The pool that contains the subnet: the subnet itself, or a larger existing pool.
    pub pool: Cidr,
}

/// `DELETE /pool`: remove this pool from all peers now; otherwise it expires a day after its last use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemovePool {
    /// The pool, exactly as it was created.
    pub pool: Cidr,
}

/// Response to `GET /network` and `GET /network/{network}`: the parameters needed to attach a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The network's identifier, the same on all peers.
    pub key: NetworkKey,
    /// The number that currently identifies the network on the wire; 0 is the default network.
    pub number: u32,
    /// The bridge containers are put on.
    pub bridge: String,
    /// The MTU of every interface on the network, in bytes.
    pub mtu: u16,
    /// True if the kernel may carry the network's frames to other hosts (the fast datapath).
    pub fast: bool,
    /// The address at which containers reach the resolver; `None` if DNS is off.
    pub dns: Option<Ipv4Addr>,
    /// The domain names are in, with its trailing dot; none if DNS is off.
    pub domain: Option<String>,
    /// The subnet to allocate from by default: IPv4, or IPv6 if there is no IPv4 range; none if IPAM is off.
    pub default_subnet: Option<Cidr>,
    /// The subnet for an additional IPv6 address; none unless there are ranges of both families.
    #[serde(default)]
    pub default_subnet6: Option<Cidr>,
    /// The whole allocation range; none if IPAM is off.
    pub pool: Option<Cidr>,
    /// The host's own addresses on the network that containers may use as their gateway to the outside, see
    /// [`Expose::gateway`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gateways: Vec<Cidr>,
}

impl Network {
    /// Returns the subnets in which a container gets an address by default.
    pub fn default_subnets(&self) -> impl Iterator<Item = Cidr> + use<> {
        [self.default_subnet, self.default_subnet6].into_iter().flatten()
    }
}

/// `PUT /network/{network}/{user}`: this host joins the network, and stays in it while it has users.
///
/// A user is either a container, until it releases its last address, or a Docker network, until it is removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinNetwork {
    /// True if this user's containers send multicast into the network; stored for the code that attaches them.
    #[serde(default = "default_multicast")]
    pub multicast: bool,
}

impl Default for JoinNetwork {
    fn default() -> Self {
        Self { multicast: true }
    }
}

fn default_multicast() -> bool {
    true
}

/// One network of a user; see [`JoinNetwork`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedNetwork {
    /// The network.
    pub network: Network,
    /// The value of [`JoinNetwork::multicast`] with which the user joined.
    pub multicast: bool,
}

/// The response to `GET /networks/{user}`: the networks that a user is in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedNetworks {
    /// The user's networks, sorted by key; may be empty.
    pub networks: Vec<UsedNetwork>,
}

/// The response to `GET /networks`: the containers and Docker networks that use networks on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkUsers {
    /// All users, in ascending order.
    pub users: Vec<ContainerId>,
}

/// `PUT /name`: add a DNS record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddName {
    /// A name in the domain, or a bare label.
    pub name: String,
    /// The container that owns the name; the record is removed with it.
    pub container: ContainerId,
    /// The address that the name resolves to.
    pub addr: IpAddr,
}

/// `DELETE /name`: remove this peer's DNS records that match every given field.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveNames {
    /// The name that records must have; `None` for any.
    #[serde(default)]
    pub name: Option<String>,
    /// The container that records must belong to; `None` for any.
    #[serde(default)]
    pub container: Option<ContainerId>,
    /// The address that records must have; `None` for any.
    #[serde(default)]
    pub addr: Option<IpAddr>,
    /// If true, only the suspended records of stopped containers are removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspended: bool,
}

/// The response to [`RemoveNames`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedNames {
    /// The number of records that were removed.
    pub removed: u64,
}

/// The response to `GET /name/{name}`: the addresses that a name resolves to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// At least one address; an unknown name is refused with 404.
    pub addresses: Vec<IpAddr>,
}

/// `PUT /binding`: register the MAC and all addresses of a container's interface, so that other peers know its location
/// before it sends anything. Idempotent.
///
/// The binding is dropped when the container's last address is freed, or when the port has been missing for a while.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bind {
    /// The container that has the interface.
    pub container: ContainerId,
    /// The network that the interface is on.
    pub network: NetworkKey,
    /// The interface's MAC.
    pub mac: MacAddr,
    /// The host's end of the interface, a port of the bridge; it need not exist yet.
    pub port: String,
    /// The interface's addresses, at most [`Bind::MAX_ADDRESSES`].
    pub addresses: Vec<IpAddr>,
}

impl Bind {
    /// Maximum number of addresses per interface.
    pub const MAX_ADDRESSES: usize = 64;
}

/// `DELETE /binding`: a container no longer has an interface. Succeeds even if none was bound.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unbind {
    /// The container that had the interface.
    pub container: ContainerId,
}

/// `POST /expose`: give the host itself an address on the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expose {
    /// An address that [`ContainerId::EXPOSE`] holds, and its subnet's prefix length.
    pub cidr: Cidr,
    /// True if traffic between the subnet and the rest of the world is masqueraded.
    pub masquerade: bool,
    /// True if the host becomes the containers' gateway to the outside. They then see the real source address of
    /// clients that connect through a published port or a service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gateway: bool,
}

/// `DELETE /expose`: remove an exposed address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hide {
    /// The address as it was exposed.
    pub cidr: Cidr,
}

/// The verbosity of a router's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogLevel {
    /// Logs only errors.
    Error,
    /// Logs errors and warnings.
    Warning,
    /// Logs errors, warnings and state changes.
    Info,
    /// Logs everything that helps with debugging.
    Debug,
}

/// `PUT /log-level`: change the router's log level until it exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetLogLevel {
    /// The least severe level that is logged.
    pub level: LogLevel,
}

/// The settings that the router was started with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Every setting of `weft launch`.
    pub settings: Vec<Setting>,
}

/// `PUT /settings/{name}`: a value that applies until the router is reloaded or restarted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeSetting {
    /// The new value as it would be typed, with commas in a list; empty for the default.
    pub value: String,
}

/// A setting of the router, with its value and the value's source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// The long flag without its dashes, or `peers`.
    pub name: String,
    /// The value as it would be typed, with commas in a list. For a password, it shows only whether one is set.
    pub value: String,
    /// The value's source: `default`, `the network`, `command line`, "weft set", a variable, or a key with the path of
    /// the configuration file.
    pub from: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_field_is_an_error() {
        let misspelt = r#"{"targets": ["host1"], "repalce": true}"#;
        assert!(serde_json::from_str::<Connect>(misspelt).is_err());
    }

    #[test]
    fn optional_fields_may_be_omitted() {
        assert_eq!(serde_json::from_str::<Allocate>("{}").unwrap(), Allocate::default());
        assert_eq!(serde_json::from_str::<RemoveNames>("{}").unwrap(), RemoveNames::default());
        let handed: HandedOver = serde_json::from_str("{}").unwrap();
        assert_eq!(handed.heir, None);
        let join: JoinNetwork = serde_json::from_str("{}").unwrap();
        assert_eq!(join, JoinNetwork::default());
    }
}
