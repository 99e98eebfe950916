//! The sets in which policies' rules look containers up. Policies that ask the same share a set.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use crate::nft::{Ip, Key, Name, Set, Type, Value};
use crate::policy::container::{PeerSelector, named_port};
use crate::policy::{Container, Namespaces, PolicyProtocol};

/// What a set holds.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Query {
    /// The addresses of the containers that a selector chooses.
    Peers(PeerSelector, Ip),
    /// The addresses of the containers that have a named port, each with its number.
    PortByAddress(PortName, Ip),
    /// The interfaces of the local containers that have a named port, each with its number.
    PortByInterface(PortName),
}

/// A port that each container may give another number.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct PortName {
    pub(super) name: String,
    pub(super) protocol: PolicyProtocol,
}

impl Query {
    /// The name of its set, which does not depend on the members.
    pub(super) fn name(&self, hasher: &RandomState) -> Name {
        let kind = match self {
            Self::Peers(..) => "peers",
            Self::PortByAddress(..) | Self::PortByInterface(_) => "ports",
        };
        format!("{kind}_{:016x}", hasher.hash_one(self)).into()
    }

    /// Whether the labels of namespaces decide who is in its set.
    pub(super) fn reads_namespace_labels(&self) -> bool {
        matches!(self, Self::Peers(selector, _) if selector.reads_namespace_labels())
    }

    /// Whether a container has elements in its set.
    pub(super) fn has(&self, container: &Container, namespaces: &Namespaces) -> bool {
        !self.keys(container, namespaces).is_empty()
    }

    /// Its set among these containers.
    pub(super) fn set(&self, containers: &[Arc<Container>], namespaces: &Namespaces) -> Set {
        let mut set = match self {
            Self::Peers(_, ip) => Set::new([Type::Addr(*ip)]),
            Self::PortByAddress(_, ip) => Set::new([Type::Addr(*ip), Type::Port]),
            Self::PortByInterface(_) => Set::new([Type::Ifname, Type::Port]),
        };
        for key in containers.iter().flat_map(|one| self.keys(one, namespaces)) {
            set.insert(key);
        }
        set
    }

    fn keys(&self, container: &Container, namespaces: &Namespaces) -> Vec<Key> {
        let Some(labels) = &container.labels else {
            return Vec::new();
        };
        let addresses = |ip: Ip| {
            let all = container.addresses.iter().copied();
            all.filter(move |addr| Ip::of(*addr) == ip).map(Value::from)
        };
        let number = |port: &PortName| named_port(labels, &port.name, port.protocol);
        match self {
            Self::Peers(selector, ip) => {
                addresses(*ip).filter(|_| selector.selects(labels, namespaces)).map(|addr| vec![addr]).collect()
            }
            Self::PortByAddress(port, ip) => {
                addresses(*ip).filter_map(|addr| Some(vec![addr, number(port)?.into()])).collect()
            }
            Self::PortByInterface(port) => container
                .port
                .iter()
                .filter_map(|interface| Some(vec![interface.into(), number(port)?.into()]))
                .collect(),
        }
    }
}
