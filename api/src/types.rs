//! All requests and responses except the report, in the order of the paths in `routes`.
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

/// The body of every answer with a status of 400 or above.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// What was wrong, with the values: lower case, no full stop.
    pub error: String,
    /// What to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// `POST /connect`: dial these peers, retrying until they answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Connect {
    /// `HOST[:PORT]` each, as typed.
    pub targets: Vec<String>,
    /// Whether all other targets are dropped.
    #[serde(default)]
    pub replace: bool,
}

/// `POST /forget`: stop dialling these; live connections stay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Forget {
    /// `HOST[:PORT]` each, as given to `connect`.
    pub targets: Vec<String>,
}

/// Answer to `POST /reset-prepare`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandedOver {
    /// The peer that took our address space; none if no peer was available.
    #[serde(default)]
    pub heir: Option<PeerName>,
}

/// Answer to `DELETE /peer/{peer}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenOver {
    /// How many addresses changed owner.
    pub addresses: u64,
}

/// `POST /ip/{container}`: an address for a container; answered when there is one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Allocate {
    /// The subnet it must come from, in any pool; none = the default subnet.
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

/// Answer to an allocation or a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    /// The container's address and the prefix length of its subnet.
    pub cidr: Cidr,
}

/// Answer to `GET /ip/{container}` (what it holds) and `DELETE /ip/{container}` (what it held).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// Addresses with the prefix lengths of their subnets, in ascending order.
    pub cidrs: Vec<Cidr>,
}

/// Answer to `GET /holders/{ip}`: which containers of this host hold an address.
///
/// At most one for an address in the pool; outside the pool, nothing prevents duplicates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holders {
    /// In ascending order.
    pub containers: Vec<ContainerId>,
}

/// `PUT /pool`: ensure that addresses can be allocated from this subnet. Idempotent; other peers join automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddPool {
    /// The subnet; refused if a pool lies inside it.
    pub subnet: Cidr,
}

/// Answer to `PUT /pool`.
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
    /// Its identifier on all peers.
    pub key: NetworkKey,
    /// Its number on the wire at present; 0 is the default network.
    pub number: u32,
    /// The bridge containers are put on.
    pub bridge: String,
    /// MTU of every interface on it, in bytes.
    pub mtu: u16,
    /// Whether the kernel may carry its frames to other hosts (the fast datapath).
    pub fast: bool,
    /// Where containers reach the resolver; none if DNS is off.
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
    /// The subnets in which a container gets an address by default.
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
    /// Whether this user's containers send multicast into the network; stored for the code that attaches them.
    #[serde(default = "yes")]
    pub multicast: bool,
}

impl Default for JoinNetwork {
    fn default() -> Self {
        Self { multicast: true }
    }
}

fn yes() -> bool {
    true
}

/// One network of a user; see [`JoinNetwork`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedNetwork {
    /// The network.
    pub network: Network,
    /// The value given when the user joined.
    pub multicast: bool,
}

/// Answer to `GET /networks/{user}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedNetworks {
    /// Sorted by key; may be empty.
    pub networks: Vec<UsedNetwork>,
}

/// Answer to `GET /networks`: who uses which network on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkUsers {
    /// All users, in ascending order.
    pub users: Vec<ContainerId>,
}

/// `PUT /name`: add a record.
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

/// `DELETE /name`: remove this peer's records that match every given field.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveNames {
    /// Records with this name; none = any.
    #[serde(default)]
    pub name: Option<String>,
    /// Records of this container; none = any.
    #[serde(default)]
    pub container: Option<ContainerId>,
    /// Records with this address; none = any.
    #[serde(default)]
    pub addr: Option<IpAddr>,
    /// Only the suspended records of stopped containers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspended: bool,
}

/// Answer to `DELETE /name`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedNames {
    /// How many records were removed.
    pub removed: u64,
}

/// Answer to `GET /name/{name}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// At least one address; an unknown name is refused with 404.
    pub addresses: Vec<IpAddr>,
}

/// `PUT /binding`: a container's interface has this MAC and these addresses, and no others. Other peers
/// know where it is before it sends anything. Idempotent.
///
/// The binding is dropped when the container's last address is freed, or when the port has been missing for a while.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bind {
    /// Whose interface it is.
    pub container: ContainerId,
    /// The network it is on.
    pub network: NetworkKey,
    /// Its MAC.
    pub mac: MacAddr,
    /// The host's end of it, a port of the bridge; it need not exist yet.
    pub port: String,
    /// Its addresses, at most [`Bind::MAX_ADDRESSES`].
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
    /// Whose interface it was.
    pub container: ContainerId,
}

/// `POST /expose`: give the host itself an address on the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expose {
    /// An address that [`ContainerId::EXPOSE`] holds, and its subnet's prefix length.
    pub cidr: Cidr,
    /// Whether traffic between the subnet and the rest of the world is masqueraded.
    pub masquerade: bool,
    /// Whether the host becomes the containers' gateway to the outside. They then see the real source address of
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

/// How much a router logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogLevel {
    /// Errors only.
    Error,
    /// Also warnings.
    Warning,
    /// Also state changes.
    Info,
    /// Everything that helps with debugging.
    Debug,
}

/// The router's new log level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetLogLevel {
    /// Lines of this level and above.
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
    /// As it would be typed, lists with commas; empty for the default.
    pub value: String,
}

/// One setting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// The long flag without its dashes, or `peers`.
    pub name: String,
    /// As it would be typed, lists with commas; for a password, only that one is set.
    pub value: String,
    /// `default`, `command line`, `weft set`, a variable, or a key with the path of the configuration file.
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
    fn what_may_be_left_out_may_be_left_out() {
        assert_eq!(serde_json::from_str::<Allocate>("{}").unwrap(), Allocate::default());
        assert_eq!(serde_json::from_str::<RemoveNames>("{}").unwrap(), RemoveNames::default());
        let handed: HandedOver = serde_json::from_str("{}").unwrap();
        assert_eq!(handed.heir, None);
        let join: JoinNetwork = serde_json::from_str("{}").unwrap();
        assert_eq!(join, JoinNetwork::default());
    }
}
