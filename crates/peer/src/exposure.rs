//! The host's own addresses in the default network (`weft expose`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use tracing::warn;
use weft_api::{Cidr, types as api};
use weft_desired::Masqueraded;
use weft_wire::Network;

use crate::Ticket;
use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::state::{ExposedState, Sections};

/// The exposed addresses.
#[derive(Debug, Default)]
pub(crate) struct Exposure {
    /// An address has one prefix.
    addresses: Counted<BTreeMap<IpAddr, Options>>,
    /// What to go back to if the kernel refuses a command.
    undo: BTreeMap<Ticket, (IpAddr, Option<Options>)>,
    /// The addresses with which the bridge is registered as the host's interface.
    registered: Option<Vec<IpAddr>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Options {
    cidr: Cidr,
    masquerade: bool,
    /// Whether containers have it as their way to the outside.
    gateway: bool,
}

impl Exposure {
    pub(crate) fn new(state: &Sections) -> Self {
        let restore = |saved: &ExposedState| {
            let options =
                Options { cidr: saved.cidr.parse().ok()?, masquerade: saved.masquerade, gateway: saved.gateway };
            Some((options.cidr.addr(), options))
        };
        Self { addresses: Counted::new(state.exposed.iter().filter_map(restore).collect()), ..Self::default() }
    }

    /// Counts the changes of the addresses.
    pub(crate) fn changes(&self) -> u64 {
        self.addresses.changes()
    }

    pub(crate) fn save(&self, state: &mut Sections) {
        let saved = |options: &Options| ExposedState {
            cidr: options.cidr.to_string(),
            masquerade: options.masquerade,
            gateway: options.gateway,
        };
        state.exposed = self.addresses.values().map(saved).collect();
    }

    pub(crate) fn expose(&mut self, ticket: Ticket, request: &api::Expose) {
        let addr = request.cidr.addr();
        let before = self.addresses.get(&addr).copied();
        let options = Options {
            cidr: request.cidr,
            masquerade: request.masquerade,
            // The containers that use it as their gateway are still there.
            gateway: request.gateway || before.is_some_and(|before| before.gateway),
        };
        if before != Some(options) {
            self.addresses.insert(addr, options);
            self.undo.insert(ticket, (addr, before));
        }
    }

    pub(crate) fn hide(&mut self, cidr: Cidr) {
        self.addresses.remove(&cidr.addr());
    }

    /// Undoes a command that has ended, if it has failed.
    pub(crate) fn finish(&mut self, ticket: Ticket, has_failed: bool) {
        match self.undo.remove(&ticket) {
            Some((addr, Some(before))) if has_failed => self.addresses.insert(addr, before),
            Some((addr, None)) if has_failed => self.addresses.remove(&addr),
            Some(_) | None => None,
        };
    }

    pub(crate) fn is_exposed(&self) -> bool {
        !self.addresses.is_empty()
    }

    pub(crate) fn cidrs(&self) -> BTreeSet<Cidr> {
        self.addresses.values().map(|options| options.cidr).collect()
    }

    /// The addresses that containers use as their gateway.
    pub(crate) fn gateways(&self) -> impl Iterator<Item = Cidr> {
        self.addresses.values().filter(|options| options.gateway).map(|options| options.cidr)
    }

    pub(crate) fn masqueraded(&self) -> Vec<Masqueraded> {
        let masqueraded = self.addresses.values().filter(|options| options.masquerade);
        masqueraded.map(|options| Masqueraded { cidr: options.cidr, is_gateway: options.gateway }).collect()
    }

    /// Registers the bridge as the host's interface while the host is exposed or may carry a gateway. Requests for a
    /// gateway's address are answered by the host that has it, since a registration would lag when it moves. An
    /// `ingress` address does not move.
    pub(crate) fn register(
        &mut self,
        is_gateway: bool,
        ingress: impl Iterator<Item = IpAddr>,
        mesh: &mut Mesh,
        now: Instant,
    ) {
        let addresses = self.addresses.keys().copied().chain(ingress).take(api::Bind::MAX_ADDRESSES);
        let wanted = (is_gateway || self.is_exposed()).then(|| addresses.collect::<Vec<_>>());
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
