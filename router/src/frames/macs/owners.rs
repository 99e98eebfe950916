//! Which host may use which address, in a network with certificates: the copy that the threads read.
//!
//! [`Claims`](super::claims::Claims) keeps it up to date, and `frames::sources` drops frames by it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use foldhash::fast::RandomState;
use weft_wire::{Network, PeerName};

use super::table::Location;

/// What the roster says of the rights of hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rights {
    /// Whether a MAC or an address has one owner. Otherwise every claim counts, and no frame is checked.
    pub is_enforced: bool,
    /// The hosts without a scope; `None` if no host has one.
    pub unscoped: Option<BTreeSet<PeerName>>,
    /// The addresses of gateways and services, each with the only scoped hosts that may use it.
    pub reserved: BTreeMap<IpAddr, BTreeSet<PeerName>>,
}

/// The owners of all published addresses. A copy is cheap.
#[derive(Debug, Clone, Default)]
pub struct Owners {
    pub(super) rights: Arc<Rights>,
    pub(super) addresses: Arc<HashMap<IpAddr, InNetworks, RandomState>>,
}

/// The owner of one address in each network that has it.
pub(super) type InNetworks = Arc<[(Network, Location)]>;

impl Owners {
    /// Whether frames are checked at all.
    pub fn is_enforced(&self) -> bool {
        self.rights.is_enforced
    }

    /// Whether another host has a scope.
    pub fn is_scoped(&self, host: PeerName) -> bool {
        self.rights.unscoped.as_ref().is_some_and(|unscoped| !unscoped.contains(&host))
    }

    /// The hosts that own an address, in whatever network.
    pub fn of(&self, addr: IpAddr) -> impl Iterator<Item = Location> {
        self.in_networks(addr).iter().map(|(_, owner)| *owner)
    }

    /// Whether some host may not use this address.
    pub fn is_guarded(&self, addr: IpAddr) -> bool {
        self.addresses.contains_key(&addr) || self.is_reserved(addr)
    }

    /// Whether an address is that of a gateway or a service, while scopes are in use.
    pub fn is_reserved(&self, addr: IpAddr) -> bool {
        self.rights.reserved.contains_key(&addr)
    }

    /// Whether an address belongs to somebody other than this host.
    pub fn is_foreign(&self, network: Network, addr: IpAddr, host: PeerName) -> bool {
        self.is_taken(self.in_networks(addr), network, addr, host)
    }

    /// The same, if the address has these `owners`. Policies know an address without its network, so a scoped host must
    /// keep off it in all networks.
    pub(super) fn is_taken(
        &self,
        owners: &[(Network, Location)],
        network: Network,
        addr: IpAddr,
        host: PeerName,
    ) -> bool {
        let at = Location::Peer(host);
        if let Some((_, owner)) = owners.iter().find(|(of, _)| *of == network) {
            return *owner != at;
        }
        let is_reserved = self.rights.reserved.get(&addr).is_some_and(|hosts| !hosts.contains(&host));
        (is_reserved || owners.iter().any(|(_, owner)| *owner != at)) && self.is_scoped(host)
    }

    pub(super) fn in_networks(&self, addr: IpAddr) -> &[(Network, Location)] {
        self.addresses.get(&addr).map_or(&[], |owners| owners)
    }
}
