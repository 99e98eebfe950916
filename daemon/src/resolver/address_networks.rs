//! The networks of each address, so that the answer for a name has the addresses that the client can reach.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_router::frames::macs::bindings::BindingView;
use weft_router::networks::Networks;
use weft_wire::{Network, NetworkKey};

/// The networks of registered addresses. The resolver has the names of all networks, but a client reaches only its own.
#[derive(Debug, Clone, Default)]
pub(crate) struct AddressNetworks {
    bindings: BindingView,
    networks: BTreeMap<NetworkKey, Network>,
}

impl AddressNetworks {
    /// Creates a snapshot of the networks that addresses are in.
    pub(crate) fn new(bindings: BindingView, networks: &Networks) -> Self {
        let keys = std::iter::once(&NetworkKey::Default).chain(networks.keys());
        let numbered = keys.filter_map(|key| Some((key.clone(), networks.number(key)?)));
        Self { bindings, networks: numbered.collect() }
    }

    /// Returns the network in which a container has this address.
    pub(crate) fn of(&self, addr: IpAddr) -> Option<Network> {
        self.networks.values().copied().find(|network| self.bindings.holder(*network, addr).is_some())
    }

    /// Returns whether an address is known only in networks other than the client's.
    pub(crate) fn is_elsewhere(&self, client_network: &NetworkKey, addr: IpAddr) -> bool {
        let has_address = |number: &Network| self.bindings.holder(*number, addr).is_some();
        // Most addresses are in the client's own network, and there may be many other networks.
        !self.networks.get(client_network).is_some_and(has_address) && self.networks.values().any(has_address)
    }
}
