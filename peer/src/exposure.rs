//! The host's own addresses in the default network (`weft attach --host`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use tracing::warn;
use weft_api::{Cidr, types as api};
use weft_rules::Masqueraded;
use weft_wire::Network;

use crate::Ticket;
use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::state::{ExposedState, Sections};

/// The addresses that the host itself has in the default network.
#[derive(Debug, Default)]
pub(crate) struct Exposure {
    /// The exposed addresses, keyed without their prefix lengths, so that an address has only one.
    addresses: Counted<BTreeMap<IpAddr, ExposedAddress>>,
    /// The address that each pending command has changed, with the earlier settings to restore if the command fails.
    undo: BTreeMap<Ticket, (IpAddr, Option<ExposedAddress>)>,
    /// The addresses with which the bridge is registered as the host's interface.
    registered: Option<Vec<IpAddr>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ExposedAddress {
    cidr: Cidr,
    masquerade: bool,
    /// True if containers use the address as their gateway to the outside.
    gateway: bool,
}

impl Exposure {
    pub(crate) fn new(state: &Sections) -> Self {
        let mut addresses = BTreeMap::new();
        for saved in &state.exposed {
            if let Ok(cidr) = saved.cidr.parse::<Cidr>() {
                addresses
                    .insert(cidr.addr(), ExposedAddress { cidr, masquerade: saved.masquerade, gateway: saved.gateway });
            }
        }
        Self { addresses: Counted::new(addresses), ..Self::default() }
    }

    /// Counts the changes of the addresses.
    pub(crate) fn changes(&self) -> u64 {
        self.addresses.changes()
    }

    pub(crate) fn save(&self, state: &mut Sections) {
        state.exposed = self
            .addresses
            .values()
            .map(|exposed| ExposedState {
                cidr: exposed.cidr.to_string(),
                masquerade: exposed.masquerade,
                gateway: exposed.gateway,
            })
            .collect();
    }

    /// Adds an address or changes its settings. Returns false if it is exposed in this way already.
    pub(crate) fn expose(&mut self, ticket: Ticket, request: &api::Expose) -> bool {
        let addr = request.cidr.addr();
        let before = self.addresses.get(&addr).copied();
        let exposed = ExposedAddress {
            cidr: request.cidr,
            masquerade: request.masquerade,
            // The containers that use it as their gateway are still there.
            gateway: request.gateway || before.is_some_and(|before| before.gateway),
        };
        if before == Some(exposed) {
            return false;
        }
        self.addresses.insert(addr, exposed);
        self.undo.insert(ticket, (addr, before));
        true
    }

    pub(crate) fn hide(&mut self, cidr: Cidr) {
        self.addresses.remove(&cidr.addr());
    }

    /// Completes a command: if it has failed, restores the address that it changed.
    pub(crate) fn finish(&mut self, ticket: Ticket, has_failed: bool) {
        let Some((addr, before)) = self.undo.remove(&ticket) else {
            return;
        };
        if has_failed {
            match before {
                Some(before) => self.addresses.insert(addr, before),
                None => self.addresses.remove(&addr),
            };
        }
    }

    pub(crate) fn is_exposed(&self) -> bool {
        !self.addresses.is_empty()
    }

    pub(crate) fn cidrs(&self) -> BTreeSet<Cidr> {
        self.addresses.values().map(|exposed| exposed.cidr).collect()
    }

    /// Returns the addresses that containers use as their gateway.
    pub(crate) fn gateways(&self) -> impl Iterator<Item = Cidr> {
        self.addresses.values().filter(|exposed| exposed.gateway).map(|exposed| exposed.cidr)
    }

    pub(crate) fn masqueraded(&self) -> Vec<Masqueraded> {
        self.addresses
            .values()
            .filter(|exposed| exposed.masquerade)
            .map(|exposed| Masqueraded { cidr: exposed.cidr, is_gateway: exposed.gateway })
            .collect()
    }

    /// Registers the bridge as the host's interface while the host is exposed or is a candidate for a gateway. A
    /// gateway's address is not registered, since the registration would lag when the address moves: the active host
    /// answers requests for it. An `ingress` address does not move, and is registered.
    pub(crate) fn register(&mut self, is_gateway: bool, ingress: &[IpAddr], mesh: &mut Mesh, now: Instant) {
        let addresses = self.addresses.keys().chain(ingress).copied().take(api::Bind::MAX_ADDRESSES);
        let wanted: Option<Vec<IpAddr>> =
            if is_gateway || self.is_exposed() { Some(addresses.collect()) } else { None };
        if wanted == self.registered {
            return;
        }
        let key = (Network::DEFAULT, mesh.name().to_mac());
        self.registered.clone_from(&wanted);
        match wanted {
            None => mesh.unregister_mac(key, now),
            Some(addresses) => {
                if let Err(error) = mesh.register_mac(key, addresses, now) {
                    warn!(%error, "other peers do not know the host's MAC");
                }
            }
        }
    }
}
