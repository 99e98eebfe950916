//! Compose projects and swarm stacks, which keep their names apart.
//!
//! A running container of the service `db` in the project `shop` is also called `db.shop`. While it exists, running or
//! not, it has a claim as well: a record of the name `shop.db._compose`. Being a record, the claim reaches all hosts and
//! outlasts restarts as names do.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};
use weft_wire::NetworkKey;

use crate::Cidr;
use crate::compose::{PROJECT_LABEL, Purpose};

/// The subdomain that holds the DNS records of all [`Claim`]s.
pub const CLAIMS: &str = "_compose";
/// The placeholder address in the DNS record of a [`Claim`].
pub const CLAIM_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The name of the [`ProjectNetwork`] that lists the routes of a host which new projects must avoid.
pub const HOST_NETWORK: &str = "host";

const STACK_LABEL: &str = "com.docker.stack.namespace";

/// Returns the Compose project or swarm stack of a container with these labels, in the form of one DNS label.
pub fn project_of(labels: &BTreeMap<String, String>) -> Option<String> {
    let of_compose = if Purpose::of(labels) == Purpose::Inherited { None } else { labels.get(PROJECT_LABEL) };
    as_dns_label(of_compose.or(labels.get(STACK_LABEL))?)
}

/// Returns the Compose project or swarm stack of a Docker network with these labels, in the form of one DNS label.
pub fn project_of_network(labels: &BTreeMap<String, String>) -> Option<String> {
    as_dns_label(labels.get(PROJECT_LABEL).or(labels.get(STACK_LABEL))?)
}

/// Returns `NAME.PROJECT` for a service that a container with these labels declares, or `NAME` if it is in no project.
pub fn in_project(name: &str, labels: &BTreeMap<String, String>) -> String {
    project_of(labels).map_or_else(|| name.to_owned(), |project| format!("{name}.{project}"))
}

fn as_dns_label(project: &str) -> Option<String> {
    if project.is_empty() {
        return None;
    }
    Some(project.to_ascii_lowercase().replace('.', "-"))
}

/// A Docker network of a Compose project, as one host has it. `PUT /project-networks` takes a list of all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ProjectNetwork {
    /// The name of the project; empty for a bridge that was created by hand.
    pub project: String,
    /// The name of the Docker network.
    pub name: String,
    /// The weft network that it uses; `None` if it has another driver.
    pub key: Option<NetworkKey>,
    /// The network's subnets, in order.
    pub subnets: Vec<Cidr>,
    /// True if the network has no way to the outside.
    pub internal: bool,
    /// True if the network is a bridge of Docker's that weft joins.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_bridged: bool,
    /// True if the network is a project network on weft's network driver. Release 0.5.0 sends this only for a project
    /// name without a record.
    #[serde(rename = "lacks_record", skip_serializing_if = "std::ops::Not::not")]
    pub is_on_driver: bool,
}

/// A bridge of Docker's that carries one of weft's networks on this host. `PUT /docker-bridges` takes a list of all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DockerBridge {
    /// The network that the bridge carries.
    pub key: NetworkKey,
    /// Docker's name for the network.
    pub network: String,
    /// The name of the bridge's interface.
    pub name: String,
    /// The host's addresses on the bridge, with the prefix lengths of their subnets. They are the same on all hosts.
    pub gateways: Vec<Cidr>,
    /// The addresses that no container gets without asking for them.
    pub reserved: Vec<IpAddr>,
    /// The MTU of the containers' interfaces.
    pub mtu: u16,
    /// True if Docker drops the frames that have an address outside the subnets.
    pub is_internal: bool,
    /// True if Docker drops all frames between the bridge's ports, as with `enable_icc=false`.
    pub keeps_ports_apart: bool,
}

impl DockerBridge {
    /// Describes a bridge without addresses.
    pub const fn new(key: NetworkKey, network: String, name: String) -> Self {
        Self {
            key,
            network,
            name,
            gateways: Vec::new(),
            reserved: Vec::new(),
            mtu: 0,
            is_internal: false,
            keeps_ports_apart: false,
        }
    }

    /// Returns the subnets of the bridge.
    pub fn subnets(&self) -> impl Iterator<Item = Cidr> {
        self.gateways.iter().map(|gateway| gateway.subnet())
    }

    /// Returns whether the host has this address on the bridge.
    pub fn is_gateway(&self, addr: IpAddr) -> bool {
        self.gateways.iter().any(|gateway| gateway.addr() == addr)
    }
}

/// A record that a Compose project or swarm stack has a service or alias with a given name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    /// The project, as [`project_of`] gives it.
    pub project: String,
    /// The name, in lower case and without the domain.
    pub name: String,
}

impl Claim {
    /// Reads the fully qualified name of a record; `None` if it is not a claim.
    pub fn parse(record: &str, domain: &str) -> Option<Self> {
        let in_domain = record.trim_end_matches('.').strip_suffix(domain.trim_matches('.'))?.strip_suffix('.')?;
        let claim = in_domain.strip_suffix(CLAIMS)?.strip_suffix('.')?;
        let (project, name) = claim.split_once('.')?;
        Some(Self { project: project.to_owned(), name: name.to_owned() })
    }

    /// Returns the name of the claim's DNS record, without a final dot.
    pub fn record(&self, domain: &str) -> String {
        let Self { project, name } = self;
        format!("{project}.{name}.{CLAIMS}.{}", domain.trim_matches('.'))
    }

    /// Returns `NAME.PROJECT.DOMAIN`, the name that only this project's containers have, without a final dot.
    pub fn qualified(&self, domain: &str) -> String {
        let Self { project, name } = self;
        format!("{name}.{project}.{}", domain.trim_matches('.'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_claim_round_trips_through_its_dns_name() {
        let labels = [(STACK_LABEL.to_owned(), "My.Shop".to_owned())].into();
        let claim = Claim { project: project_of(&labels).unwrap(), name: "db.main".to_owned() };
        let record = format!("{}.", claim.record("weft.local."));
        assert_eq!(Claim::parse(&record, "weft.local."), Some(claim.clone()));
        let qualified = claim.qualified("weft.local.");
        assert_eq!(qualified, "db.main.my-shop.weft.local");
        assert_eq!(Claim::parse(&qualified, "weft.local."), None);
    }
}
