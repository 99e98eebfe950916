//! Names for network-wide addresses, such as those of services, rather than for a container.
//!
//! Every peer derives them locally, so they are not published. They shadow a container of the same name.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::Name;

/// Names and their addresses, the same on all peers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FixedNames {
    names: BTreeMap<Name, Vec<IpAddr>>,
    addresses: BTreeMap<IpAddr, Name>,
}

impl FixedNames {
    /// The addresses of a name, if it is one of these.
    pub fn lookup(&self, name: &Name) -> Option<&[IpAddr]> {
        self.names.get(name).map(Vec::as_slice)
    }

    /// The name of an address, if it has one of these.
    pub(crate) fn reverse(&self, addr: IpAddr) -> Option<&Name> {
        self.addresses.get(&addr)
    }
}

impl FromIterator<(Name, Vec<IpAddr>)> for FixedNames {
    fn from_iter<T: IntoIterator<Item = (Name, Vec<IpAddr>)>>(names: T) -> Self {
        let mut fixed = Self::default();
        for (name, addresses) in names {
            let reverse = addresses.iter().map(|addr| (*addr, name.clone()));
            fixed.addresses.extend(reverse);
            fixed.names.insert(name, addresses);
        }
        fixed
    }
}
