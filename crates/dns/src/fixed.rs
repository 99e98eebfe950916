//! Names for network-wide addresses, such as those of services, rather than for a container.
//!
//! Every peer derives them locally, so they are not published. They shadow containers of the same name, except their
//! namesakes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::Name;

/// Names and their addresses, the same on all peers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FixedNames {
    names: BTreeMap<Name, FixedName>,
    addresses: BTreeMap<IpAddr, Name>,
}

/// What a fixed name stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FixedName {
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// The addresses of the containers that keep the same name.
    pub namesakes: Vec<IpAddr>,
}

impl FixedNames {
    /// What a name stands for, if it is one of these.
    pub(crate) fn lookup(&self, name: &Name) -> Option<&FixedName> {
        self.names.get(name)
    }

    /// The names that have namesakes, each with one of their addresses.
    pub fn namesakes(&self) -> impl Iterator<Item = (&Name, IpAddr)> {
        self.names.iter().flat_map(|(name, fixed)| fixed.namesakes.iter().map(move |addr| (name, *addr)))
    }

    /// The name of an address, if it has one of these.
    pub(crate) fn reverse(&self, addr: IpAddr) -> Option<&Name> {
        self.addresses.get(&addr)
    }
}

impl FromIterator<(Name, FixedName)> for FixedNames {
    fn from_iter<T: IntoIterator<Item = (Name, FixedName)>>(names: T) -> Self {
        let mut fixed = Self::default();
        for (name, meaning) in names {
            let reverse = meaning.addresses.iter().map(|addr| (*addr, name.clone()));
            fixed.addresses.extend(reverse);
            fixed.names.insert(name, meaning);
        }
        fixed
    }
}
