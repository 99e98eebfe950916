//! The router's record of a container on its host, and the three commands by which every engine keeps it.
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
use crate::gateway::GatewayRoute;
use crate::policy::SetLabels;
use crate::restart::Attachment;
use crate::types::{AddName, Bind, Network};
use crate::{Cidr, ContainerId};

/// `PUT /endpoints/{container}`: all that a container needs of the router before it gets an interface. Idempotent.
///
/// The router answers once the record is saved and the container's policies are in force. If it refuses, or the caller
/// disconnects first, the record is as it was before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Attach {
    /// The network. The host joins it for a container that asks for addresses.
    pub network: NetworkKey,
    /// The addresses to obtain. A container that holds a matching address gets that one again.
    #[serde(default)]
    pub addresses: Vec<AddressSpec>,
    /// Whether the host's kernel lacks IPv6, so that `net:default` gives no address of that family.
    #[serde(default)]
    pub without_ipv6: bool,
    /// How long the addresses may take, in milliseconds, before the router refuses with 504; none = without end.
    #[serde(default)]
    pub timeout_ms: Option<u64>,
    /// The interface that is to get the addresses; none if they are only reserved.
    #[serde(default)]
    pub interface: Option<Interface>,
    /// Whether the caller has made the interface. The router then takes nothing back, and answers once the container
    /// reaches services.
    #[serde(default)]
    pub is_made: bool,
    /// The names of the addresses.
    #[serde(default)]
    pub names: Names,
    /// The labels that policies select the container by.
    #[serde(default)]
    pub labels: SetLabels,
    /// The host's ports that lead to the container. Only attachments by CNI have any.
    #[serde(default)]
    pub ports: Vec<PortMapping>,
    /// The keys of a CNI network's configuration that the plugin has ignored, for the status to name.
    #[serde(default)]
    pub ignored_keys: Vec<String>,
    /// How to attach the container again when its engine restarts it.
    #[serde(default)]
    pub at_restart: Option<Attachment>,
}

impl Attach {
    /// The status of the refusal after [`Self::timeout_ms`].
    pub const TIMED_OUT: u16 = 504;

    /// A request for these addresses and nothing else.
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

    /// The request that follows this one when the container has its interface with these addresses.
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
    /// Its addresses; in a request, those that it has beside the requested ones.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
}

impl Interface {
    /// An interface with these ends and addresses.
    pub fn new(mac: MacAddr, port: String, addresses: Vec<IpAddr>) -> Self {
        Self { mac, port, addresses }
    }

    /// The binding of this interface once it has the `obtained` addresses too.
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
    /// None. A stopped container gets its earlier names back.
    #[default]
    Unchanged,
    /// A name that the user chose. It replaces those from before a stop, and the attach fails if it is invalid.
    Chosen(String),
    /// The engine's names, the one for reverse lookups first. Invalid ones are skipped. If the engine has none, the
    /// addresses get the names that the container has.
    OfEngine(Vec<String>),
}

/// Answer to [`Attach`].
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
    /// What went wrong without failing the attach, for the user.
    pub notes: Vec<String>,
}

impl Attached {
    /// The answer for a container that has nothing in this network yet.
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

/// `DELETE /endpoints/{container}`: what a container gives up. The caller removes the interface first. The command waits
/// for no other host, and succeeds even if there is no such record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Detach {
    /// The record ends, with all that it has.
    All,
    /// These addresses go, with their names. An interface goes with its last address.
    Addresses(Vec<IpAddr>),
    /// The container has stopped. It keeps its addresses, and gets its names back with its next interface.
    Stop {
        /// The names, fully qualified, that the router need not keep, because the engine gives them at each start.
        of_engine: Vec<String>,
    },
    /// The caller could not make the interface, so the last [`Attach`] is taken back.
    Undo {
        /// The addresses that the container held before, by which a router that has restarted since tells the new ones.
        keep: Vec<IpAddr>,
    },
}

/// `PUT /endpoints`: all that an engine has now.
///
/// A record of these owners that has no interface ends if the engine has lacked it for [`Owner::grace`], and loses its
/// names if it has been stopped that long. The router decides only when an engine reports, so one that is down loses nothing.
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
    /// The records whose end the engine has announced a moment ago. They get no grace.
    pub just_ended: Vec<ContainerId>,
    /// The services that the labels of Docker's containers declare, whether those run or not.
    pub declared: Vec<String>,
}

impl Sync {
    /// The report of an engine that has nothing of these owners.
    pub fn new(owners: impl Into<Vec<Owner>>) -> Self {
        Self { owners: owners.into(), ..Self::default() }
    }
}

/// Answer to [`Sync`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Synced {
    /// Docker's containers that run and hold addresses, but have had no interface for their grace.
    pub unplugged: Vec<ContainerId>,
    /// When the next grace ends, in milliseconds. The engine should report again then.
    pub again_in_ms: Option<u64>,
}

/// Answer to `GET /endpoints`: the records of this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Endpoints {
    /// The name of this host's router.
    pub peer: PeerName,
    /// The default network.
    pub network: Network,
    /// The ranges of which this host gives out no new address at present, because it lacks a lease.
    pub fenced: Vec<Cidr>,
    /// The records, in the order of their ids.
    pub endpoints: Vec<Endpoint>,
}

impl Endpoints {
    /// The records of a host.
    pub fn new(peer: PeerName, network: Network, fenced: Vec<Cidr>, endpoints: Vec<Endpoint>) -> Self {
        Self { peer, network, fenced, endpoints }
    }

    /// The record with this id.
    pub fn get(&self, id: &ContainerId) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.id == *id)
    }

    /// The records of one owner.
    pub fn of(&self, owner: Owner) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().filter(move |endpoint| endpoint.owner == owner)
    }

    /// The names of all records.
    pub fn names(&self) -> impl Iterator<Item = &AddName> {
        self.endpoints.iter().flat_map(|endpoint| &endpoint.names)
    }

    /// Whether no new address can be had in the range of this one.
    pub fn is_fenced(&self, addr: IpAddr) -> bool {
        self.fenced.iter().any(|range| range.contains(addr))
    }
}

/// One record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Endpoint {
    /// The id under which it is kept.
    pub id: ContainerId,
    /// Who decides when it ends.
    pub owner: Owner,
    /// The addresses that it holds.
    pub addresses: Vec<Cidr>,
    /// Its interfaces, one for each network.
    pub interfaces: Vec<Interface>,
    /// The names that resolve to it, fully qualified and without a final dot.
    pub names: Vec<AddName>,
    /// The host's ports that lead to it.
    pub ports: Vec<PortMapping>,
    /// Whether it has an interface but no known labels, so that every policy isolates it.
    pub lacks_labels: bool,
}

impl Endpoint {
    /// A record that has nothing.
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
