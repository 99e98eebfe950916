//! Names for network-wide addresses, such as those of services, rather than for a container.
//!
//! Every peer derives them locally, so they are not published. A fixed name shadows the containers of the same name,
//! except those that are listed as its namesakes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::Name;

/// The names of network-wide addresses, such as those of services. They are the same on all peers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FixedNames {
    names: BTreeMap<Name, FixedName>,
    addresses: BTreeMap<IpAddr, Name>,
}

/// The addresses that a fixed name, such as that of a service, resolves to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FixedName {
    /// The network-wide addresses that the name stands for.
    pub addresses: Vec<IpAddr>,
    /// The addresses of the containers that have the same name and are not shadowed.
    pub namesakes: Vec<IpAddr>,
}

impl FixedNames {
    /// Returns the addresses of a name, if it is a fixed name.
    pub(crate) fn lookup(&self, name: &Name) -> Option<&FixedName> {
        self.names.get(name)
    }

    /// Returns each fixed name that containers share, once for each address of such a container.
    pub fn namesakes(&self) -> impl Iterator<Item = (&Name, IpAddr)> {
        self.names.iter().flat_map(|(name, fixed)| fixed.namesakes.iter().map(move |addr| (name, *addr)))
    }

    /// Returns the fixed name of an address, if it has one.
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
