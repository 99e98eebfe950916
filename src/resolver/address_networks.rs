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
    /// Where addresses are at present.
    pub(crate) fn new(bindings: BindingView, networks: &Networks) -> Self {
        let keys = std::iter::once(&NetworkKey::Default).chain(networks.keys());
        let numbered = keys.filter_map(|key| Some((key.clone(), networks.number(key)?)));
        Self { bindings, networks: numbered.collect() }
    }

    /// Whether an address is known to be in other networks than this one only.
    pub(crate) fn is_elsewhere(&self, asker: &NetworkKey, addr: IpAddr) -> bool {
        let has = |number: &Network| self.bindings.holder(*number, addr).is_some();
        // Most are in the asker's own network, and there may be many others.
        !self.networks.get(asker).is_some_and(has) && self.networks.values().any(has)
    }
}
