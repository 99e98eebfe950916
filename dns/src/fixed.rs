//! Names for network-wide addresses, such as those of services, rather than for a container.
//!
//! Every peer derives them locally, so they are not published. A fixed name shadows the containers of the same name,
//! except those that are listed as its namesakes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_wire::Subnet;

use crate::Name;

/// The names of network-wide addresses, such as those of services. They are the same on all peers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FixedNames {
    names: BTreeMap<Name, FixedName>,
    addresses: BTreeMap<IpAddr, Name>,
    declared: BTreeMap<Name, Vec<ProjectService>>,
}

/// A service that a project declares, under a name that other projects may declare too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectService {
    /// The project; empty for the service of the containers that are in none.
    pub project: String,
    /// The subnets whose clients reach the service.
    pub subnets: Vec<Subnet>,
    /// The addresses that the name has in the project, which are none until the service runs.
    pub meaning: FixedName,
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
    /// Adds the service of a project. It is also called `NAME.PROJECT`, unless `is_taken` is true for that name.
    pub fn declare(&mut self, name: Name, service: ProjectService, is_taken: impl Fn(&Name) -> bool) {
        let addresses = &service.meaning.addresses;
        self.addresses.extend(addresses.iter().map(|addr| (*addr, name.clone())));
        if let Some(qualified) = name.within(&service.project)
            && !addresses.is_empty()
            && !is_taken(&qualified)
        {
            let meaning = FixedName { addresses: addresses.clone(), namesakes: Vec::new() };
            self.names.entry(qualified).or_insert(meaning);
        }
        self.declared.entry(name).or_default().push(service);
    }

    /// Returns the services that projects declare under a name.
    pub fn declared(&self, name: &Name) -> &[ProjectService] {
        self.declared.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the addresses of a name for a client that is in no project and in any subnet; `None` if it is not fixed.
    pub(crate) fn addresses_of(&self, name: &Name) -> Option<Vec<IpAddr>> {
        let running = self.declared(name).iter().filter(|service| !service.meaning.addresses.is_empty());
        self.lookup(name).map(FixedName::all).or_else(|| unambiguous(&Vec::from_iter(running)))
    }

    /// Returns the addresses of a name, if it is a fixed name.
    pub(crate) fn lookup(&self, name: &Name) -> Option<&FixedName> {
        self.names.get(name)
    }

    /// Returns each fixed name that containers share, once for each address of such a container.
    pub fn namesakes(&self) -> impl Iterator<Item = (&Name, IpAddr)> {
        let declared = self.declared.iter().flat_map(|(name, all)| all.iter().map(move |one| (name, &one.meaning)));
        self.names
            .iter()
            .chain(declared)
            .flat_map(|(name, fixed)| fixed.namesakes.iter().map(move |addr| (name, *addr)))
    }

    /// Returns the fixed name of an address, if it has one.
    pub(crate) fn reverse(&self, addr: IpAddr) -> Option<&Name> {
        self.addresses.get(&addr)
    }
}

impl FixedName {
    /// Returns the addresses that the name stands for, and those of its namesakes.
    pub(crate) fn all(&self) -> Vec<IpAddr> {
        [self.addresses.as_slice(), &self.namesakes].concat()
    }
}

/// Returns the addresses that a name has for a client outside the projects of these services: those of the only one, or of
/// the one without a project, or else none. Returns `None` if there is no service.
pub(crate) fn unambiguous(services: &[&ProjectService]) -> Option<Vec<IpAddr>> {
    let chosen = match services {
        [] => return None,
        [only] => Some(only),
        _ => services.iter().find(|service| service.project.is_empty()),
    };
    Some(chosen.map_or_default(|service| service.meaning.all()))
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
