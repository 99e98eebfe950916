//! The owners of addresses in a network with certificates: the copy that the threads read.
//!
//! [`Claims`](super::claims::Claims) keeps it up to date, and `frames::sources` drops frames by it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use foldhash::fast::RandomState;
use weft_wire::{Network, PeerName};

use super::table::Location;

/// The rights of hosts to use addresses, according to the roster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rights {
    /// True if each MAC and address has one owner. Otherwise every claim is accepted, and no frame is checked.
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
    pub(super) addresses: Arc<HashMap<IpAddr, OwnersByNetwork, RandomState>>,
}

/// The owner of one address in each network that has it.
pub(super) type OwnersByNetwork = Arc<[(Network, Location)]>;

impl Owners {
    /// Returns whether the sources of frames are checked at all.
    pub fn is_enforced(&self) -> bool {
        self.rights.is_enforced
    }

    /// Returns whether another host has a scope.
    pub fn is_scoped(&self, host: PeerName) -> bool {
        self.rights.unscoped.as_ref().is_some_and(|unscoped| !unscoped.contains(&host))
    }

    /// Returns the hosts that own an address, in whatever network.
    pub fn of(&self, addr: IpAddr) -> impl Iterator<Item = Location> {
        self.in_networks(addr).iter().map(|(_, owner)| *owner)
    }

    /// Returns whether an address is published or reserved, so that some host may not use it.
    pub fn is_guarded(&self, addr: IpAddr) -> bool {
        self.addresses.contains_key(&addr) || self.is_reserved(addr)
    }

    /// Returns whether an address is that of a gateway or a service, while scopes are in use.
    pub fn is_reserved(&self, addr: IpAddr) -> bool {
        self.rights.reserved.contains_key(&addr)
    }

    /// Returns whether `host` may not use an address in this network, because it belongs to another host or is
    /// reserved.
    pub fn is_foreign(&self, network: Network, addr: IpAddr, host: PeerName) -> bool {
        self.is_taken(self.in_networks(addr), network, addr, host)
    }

    /// Returns whether `host` may not use an address that has these `owners`. Policies know an address without its
    /// network, so a scoped host may not use it if another host owns it in any network.
    pub(super) fn is_taken(
        &self,
        owners: &[(Network, Location)],
        network: Network,
        addr: IpAddr,
        host: PeerName,
    ) -> bool {
        let location = Location::Peer(host);
        if let Some((_, owner)) = owners.iter().find(|(owner_network, _)| *owner_network == network) {
            return *owner != location;
        }
        let is_reserved = self.rights.reserved.get(&addr).is_some_and(|hosts| !hosts.contains(&host));
        (is_reserved || owners.iter().any(|(_, owner)| *owner != location)) && self.is_scoped(host)
    }

    pub(super) fn in_networks(&self, addr: IpAddr) -> &[(Network, Location)] {
        self.addresses.get(&addr).map_or(&[], |owners| owners)
    }
}
