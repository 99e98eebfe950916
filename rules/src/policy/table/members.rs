//! The sets in which policies' rules look containers up. Policies with the same query share a set.

use std::hash::{BuildHasher, RandomState};

use crate::nft::{Ip, Key, Name, Set, Type, Value};
use crate::policy::container::{PeerSelector, named_port};
use crate::policy::{ContainerList, Namespaces, PolicyContainer, PolicyProtocol};

/// A query over all containers, whose result is the content of one nftables set.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Query {
    /// The addresses of the containers that a selector chooses.
    Peers(PeerSelector, Ip),
    /// The addresses of the containers that have a named port, each with its number.
    PortByAddress(PortName, Ip),
    /// The interfaces of the local containers that have a named port, each with its number.
    PortByInterface(PortName),
}

/// A named port, to which each container may give a different number.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct PortName {
    pub(super) name: String,
    pub(super) protocol: PolicyProtocol,
}

impl Query {
    /// Returns the name of the query's set, which does not depend on the set's members.
    pub(super) fn name(&self, hasher: &RandomState) -> Name {
        let kind = match self {
            Self::Peers(..) => "peers",
            Self::PortByAddress(..) | Self::PortByInterface(_) => "ports",
        };
        format!("{kind}_{:016x}", hasher.hash_one(self)).into()
    }

    /// Returns whether the members of the query's set depend on the labels of namespaces.
    pub(super) fn reads_namespace_labels(&self) -> bool {
        matches!(self, Self::Peers(selector, _) if selector.reads_namespace_labels())
    }

    /// Returns whether a container has elements in the query's set.
    pub(super) fn has(&self, container: &PolicyContainer, namespaces: &Namespaces) -> bool {
        !self.keys(container, namespaces).is_empty()
    }

    /// Builds the query's set from these containers.
    pub(super) fn set(&self, containers: &ContainerList, namespaces: &Namespaces) -> Set {
        let mut set = match self {
            Self::Peers(_, ip) => Set::new([Type::Addr(*ip)]),
            Self::PortByAddress(_, ip) => Set::new([Type::Addr(*ip), Type::Port]),
            Self::PortByInterface(_) => Set::new([Type::Ifname, Type::Port]),
        };
        for key in containers.iter().flat_map(|container| self.keys(container, namespaces)) {
            set.insert(key);
        }
        set
    }

    /// Returns the elements that one container contributes to the query's set.
    fn keys(&self, container: &PolicyContainer, namespaces: &Namespaces) -> Vec<Key> {
        let Some(labels) = &container.labels else {
            return Vec::new();
        };
        match self {
            Self::Peers(selector, ip) => {
                let mut addresses = addresses_of(container, *ip).peekable();
                // Matching the selector costs more than finding that there is no address of this version.
                if addresses.peek().is_none() || !selector.selects(labels, namespaces) {
                    return Vec::new();
                }
                addresses.map(|addr| vec![addr]).collect()
            }
            Self::PortByAddress(port, ip) => match named_port(labels, &port.name, port.protocol) {
                Some(number) => addresses_of(container, *ip).map(|addr| vec![addr, number.into()]).collect(),
                None => Vec::new(),
            },
            Self::PortByInterface(port) => {
                let Some(interface) = &container.port else {
                    return Vec::new();
                };
                match named_port(labels, &port.name, port.protocol) {
                    Some(number) => vec![vec![interface.into(), number.into()]],
                    None => Vec::new(),
                }
            }
        }
    }
}

/// Returns a container's addresses of one IP version.
fn addresses_of(container: &PolicyContainer, ip: Ip) -> impl Iterator<Item = Value> {
    container.addresses.iter().copied().filter(move |addr| Ip::of(*addr) == ip).map(Value::from)
}
