//! The router's record of a container on its host, and the three commands by which every engine maintains it.
//!
//! ```text
//!   Attach ──▶ the caller makes the interface ──▶ Attach again, with `is_made` ──▶ … ──▶ Detach
//!      └─ fails, is cancelled, or no interface comes: nothing remains                     └─ or the next Sync lacks it
//! ```

mod address;
mod owner;

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use weft_wire::{MacAddr, NetworkKey, PeerName};

pub use self::address::{AddressSpec, ParseAddressError};
pub use self::owner::Owner;
use crate::cni::PortMapping;
use crate::docker_ports::DockerPorts;
use crate::gateway::GatewayRoute;
use crate::policy::SetLabels;
use crate::restart::Attachment;
use crate::types::{AddName, Bind, Network};
use crate::{Cidr, ContainerId};

/// The request `PUT /endpoints/{container}`: obtains everything that a container needs from the router before it gets
/// an interface. Idempotent.
///
/// The router answers once the record is saved and the container's policies are in force. If it refuses, or the caller
/// disconnects first, the record is as it was before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Attach {
    /// The network to attach to. The host joins it if the container asks for addresses.
    pub network: NetworkKey,
    /// The addresses to obtain. A container that holds a matching address gets that one again.
    #[serde(default)]
    pub addresses: Vec<AddressSpec>,
    /// True if the host's kernel lacks IPv6, so that `net:default` gives no IPv6 address.
    #[serde(default)]
    pub without_ipv6: bool,
    /// The timeout for obtaining the addresses, in milliseconds, after which the router responds with 504; `None` for
    /// no timeout.
    #[serde(default)]
    pub timeout_ms: Option<u64>,
    /// The interface that is to get the addresses; none if they are only reserved.
    #[serde(default)]
    pub interface: Option<Interface>,
    /// True if the caller has created the interface. The router then rolls nothing back, and answers once the container
    /// can reach services.
    #[serde(default)]
    pub is_made: bool,
    /// The DNS names to register for the addresses.
    #[serde(default)]
    pub names: Names,
    /// The labels that policies select the container by.
    #[serde(default)]
    pub labels: SetLabels,
    /// The host's ports that lead to the container. Only attachments by CNI have any.
    #[serde(default)]
    pub ports: Vec<PortMapping>,
    /// The keys of a CNI network's configuration that the plugin ignored. The router's status warns about them.
    #[serde(default)]
    pub ignored_keys: Vec<String>,
    /// The options with which to attach the container again when its engine restarts it.
    #[serde(default)]
    pub at_restart: Option<Attachment>,
}

impl Attach {
    /// The HTTP status with which the router responds when [`Self::timeout_ms`] expires.
    pub const TIMED_OUT: u16 = 504;

    /// Creates a request for these addresses, without an interface, names or labels.
    pub fn new(network: NetworkKey, addresses: Vec<AddressSpec>) -> Self {
        Self {
            network,
            addresses,
            without_ipv6: false,
            timeout_ms: None,
            interface: None,
            is_made: false,
            names: Names::Unchanged,
            labels: SetLabels::default(),
            ports: Vec::new(),
            ignored_keys: Vec::new(),
            at_restart: None,
        }
    }

    /// Turns this request into the second one, which is sent once the container's interface exists with these
    /// addresses.
    #[must_use]
    pub fn made(mut self, addresses: &[Cidr]) -> Self {
        self.addresses = addresses.iter().copied().map(AddressSpec::Exact).collect();
        self.is_made = true;
        self
    }
}

/// A container's interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Interface {
    /// The MAC of the container's end.
    pub mac: MacAddr,
    /// The name of the host's end, a port of the bridge.
    pub port: String,
    /// The interface's addresses. In a request, the addresses that it has in addition to the requested ones.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
}

impl Interface {
    /// Creates an interface from the container's MAC, the name of the host's end and the addresses.
    pub fn new(mac: MacAddr, port: String, addresses: Vec<IpAddr>) -> Self {
        Self { mac, port, addresses }
    }

    /// Returns the [`Bind`] request for this interface, with the `obtained` addresses added to its own.
    ///
    /// # Errors
    /// A binding cannot have that many addresses, and an interface without one would escape its policies.
    pub fn binding(
        &self,
        container: &ContainerId,
        network: &NetworkKey,
        obtained: &[Cidr],
    ) -> Result<Bind, TooManyAddresses> {
        let mut addresses = self.addresses.clone();
        addresses.extend(obtained.iter().map(|cidr| cidr.addr()));
        addresses.sort_unstable();
        addresses.dedup();
        if addresses.len() > Bind::MAX_ADDRESSES {
            return Err(TooManyAddresses(addresses.len()));
        }
        let port = self.port.clone();
        Ok(Bind { container: container.clone(), network: network.clone(), mac: self.mac, port, addresses })
    }
}

/// An interface would have more addresses than [`Bind::MAX_ADDRESSES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "an interface has at most {most} addresses, and this one would have {0}: ask for fewer, or remove some with `weft detach`",
    most = Bind::MAX_ADDRESSES
)]
pub struct TooManyAddresses(usize);

/// The names that an [`Attach`] registers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Names {
    /// No new names. A stopped container gets its earlier names back.
    #[default]
    Unchanged,
    /// A name that the user chose. It replaces the names from before the container stopped, and the request fails if it
    /// is invalid.
    Chosen(String),
    /// The names from the container engine; the first is used for reverse lookups. Invalid names are skipped. If the
    /// list is empty, the addresses get the container's existing names.
    OfEngine(Vec<String>),
}

/// The response to [`Attach`]: the parameters for the container's interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Attached {
    /// The network, with the bridge, MTU and resolver for the interface.
    pub network: Network,
    /// The addresses in the order of the request, without repetition.
    pub addresses: Vec<Cidr>,
    /// The names that were registered.
    pub names: Vec<String>,
    /// The container's routes through gateways.
    pub routes: Vec<GatewayRoute>,
    /// The labels that an operator had given the container before.
    pub former_labels: BTreeMap<String, String>,
    /// Warnings for the user about steps that failed without failing the whole request.
    pub notes: Vec<String>,
}

impl Attached {
    /// Creates a response without addresses, names or routes.
    pub fn new(network: Network) -> Self {
        Self {
            network,
            addresses: Vec::new(),
            names: Vec::new(),
            routes: Vec::new(),
            former_labels: BTreeMap::new(),
            notes: Vec::new(),
        }
    }
}

/// The request `DELETE /endpoints/{container}`: deletes a container's record, or a part of it. The caller removes the
/// interface first. The request waits for no other host, and succeeds even if there is no such record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Detach {
    /// Deletes the whole record.
    All,
    /// Frees these addresses and removes their names. An interface is removed from the record with its last address.
    Addresses(Vec<IpAddr>),
    /// The container has stopped. It keeps its addresses, and gets its names back with its next interface.
    Stop {
        /// The fully qualified names that the router need not keep, because the engine provides them at each start.
        of_engine: Vec<String>,
    },
    /// Rolls back the last [`Attach`], because the caller could not create the interface.
    Undo {
        /// The addresses that the container held before the `Attach`. A router that has restarted since then needs them
        /// to identify the new addresses.
        keep: Vec<IpAddr>,
    },
}

/// The request `PUT /endpoints`: an engine's complete list of current records, from which the router finds stale ones.
///
/// A record of these owners that has no interface is deleted once it has been missing from the lists for
/// [`Owner::grace`], and loses its names once it has been stopped for that long. The router decides only when an engine
/// reports, so an engine that is down loses no records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Sync {
    /// The owners whose records the lists cover.
    pub owners: Vec<Owner>,
    /// The records that are in use.
    pub running: Vec<ContainerId>,
    /// The records that may be used again.
    pub stopped: Vec<ContainerId>,
    /// The records whose removal the engine has just announced. They get no grace period.
    pub just_ended: Vec<ContainerId>,
    /// The services that the labels of Docker's containers declare, whether those run or not.
    /// A name is followed by a dot and the container's project, if that is in one.
    pub declared: Vec<String>,
    /// The ports that Docker publishes, for all its running containers that have any.
    pub ports: Vec<DockerPorts>,
}

impl Sync {
    /// Creates a request in which the engine has no records of these owners.
    pub fn new(owners: impl Into<Vec<Owner>>) -> Self {
        Self { owners: owners.into(), ..Self::default() }
    }
}

/// The response to [`Sync`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Synced {
    /// The running Docker containers that hold addresses, but have had no interface for their whole grace period.
    pub unplugged: Vec<ContainerId>,
    /// The milliseconds until the next grace period ends. The engine should send another [`Sync`] then.
    pub again_in_ms: Option<u64>,
}

/// The response to `GET /endpoints`: the records of this host's containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Endpoints {
    /// The name of this host's router.
    pub peer: PeerName,
    /// The default network.
    pub network: Network,
    /// The ranges from which this host currently allocates no new address, because it lacks a lease.
    pub fenced: Vec<Cidr>,
    /// The records, in the order of their ids.
    pub endpoints: Vec<Endpoint>,
}

impl Endpoints {
    /// Creates the response from a host's records.
    pub fn new(peer: PeerName, network: Network, fenced: Vec<Cidr>, endpoints: Vec<Endpoint>) -> Self {
        Self { peer, network, fenced, endpoints }
    }

    /// Returns the record with this id.
    pub fn get(&self, id: &ContainerId) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.id == *id)
    }

    /// Returns the records of one owner.
    pub fn of(&self, owner: Owner) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().filter(move |endpoint| endpoint.owner == owner)
    }

    /// Returns the DNS names of all records.
    pub fn names(&self) -> impl Iterator<Item = &AddName> {
        self.endpoints.iter().flat_map(|endpoint| &endpoint.names)
    }

    /// Returns the ids of one owner's records that must be kept: those with an address that is in use, or that a
    /// container may have to reclaim because no other can be allocated.
    pub fn needed(&self, owner: Owner, is_used: impl Fn(IpAddr) -> bool) -> Vec<ContainerId> {
        self.of(owner)
            .filter(|record| record.addresses.iter().any(|cidr| is_used(cidr.addr()) || self.is_fenced(cidr.addr())))
            .map(|record| record.id.clone())
            .collect()
    }

    /// Returns whether `addr` lies in a range from which this host currently allocates no new address.
    pub fn is_fenced(&self, addr: IpAddr) -> bool {
        self.fenced.iter().any(|range| range.contains(addr))
    }
}

/// The router's record of one local container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Endpoint {
    /// The id under which the record is stored.
    pub id: ContainerId,
    /// The owner, which decides when the record is deleted.
    pub owner: Owner,
    /// The addresses that the container holds.
    pub addresses: Vec<Cidr>,
    /// The container's interfaces, one for each network.
    pub interfaces: Vec<Interface>,
    /// The names that resolve to the container, fully qualified and without a final dot.
    pub names: Vec<AddName>,
    /// The host's ports that lead to the container.
    pub ports: Vec<PortMapping>,
    /// True if the container has an interface but no known labels, so that every policy isolates it.
    pub lacks_labels: bool,
}

impl Endpoint {
    /// Creates an empty record, whose owner is derived from the id.
    pub fn new(id: ContainerId) -> Self {
        Self {
            owner: Owner::of(id.as_str()),
            id,
            addresses: Vec::new(),
            interfaces: Vec::new(),
            names: Vec::new(),
            ports: Vec::new(),
            lacks_labels: false,
        }
    }
}
