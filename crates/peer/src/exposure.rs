//! The host's own addresses in the default network (`weft expose`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use tracing::warn;
use weft_api::{Cidr, types as api};
use weft_desired::Masqueraded;
use weft_wire::Network;

use crate::Ticket;
use crate::mesh::Mesh;
use crate::state::{ExposedState, Sections};

/// The exposed addresses.
#[derive(Debug, Default)]
pub(crate) struct Exposure {
    addresses: BTreeMap<Cidr, Options>,
    /// What to go back to if the kernel refuses a command.
    undo: BTreeMap<Ticket, (Cidr, Option<Options>)>,
    /// The addresses with which the bridge is registered as the host's interface.
    registered: Option<Vec<IpAddr>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Options {
    masquerade: bool,
    /// Whether containers have it as their way to the outside.
    gateway: bool,
}

impl Exposure {
    pub(crate) fn new(state: &Sections) -> Self {
        let restore = |saved: &ExposedState| {
            Some((
                saved.cidr.parse().ok()?,
                Options {
                    masquerade: saved.masquerade,
                    gateway: saved.gateway,
                },
            ))
        };
        Self {
            addresses: state.exposed.iter().filter_map(restore).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn save(&self, state: &mut Sections) {
        let saved = |(
            cidr,
            &Options {
                masquerade,
                gateway,
            },
        ): (&Cidr, _)| ExposedState {
            cidr: cidr.to_string(),
            masquerade,
            gateway,
        };
        state.exposed = self.addresses.iter().map(saved).collect();
    }

    pub(crate) fn expose(&mut self, ticket: Ticket, request: &api::Expose) {
        let before = self.addresses.get(&request.cidr).copied();
        let options = Options {
            masquerade: request.masquerade,
            // The containers that use it as their gateway are still there.
            gateway: request.gateway || before.is_some_and(|before| before.gateway),
        };
        if before != Some(options) {
            self.addresses.insert(request.cidr, options);
            self.undo.insert(ticket, (request.cidr, before));
        }
    }

    pub(crate) fn hide(&mut self, cidr: Cidr) {
        self.addresses.remove(&cidr);
    }

    /// A command has ended; returns whether it was one that had to be undone.
    pub(crate) fn finish(&mut self, ticket: Ticket, has_failed: bool) -> bool {
        let Some((cidr, before)) = self.undo.remove(&ticket).filter(|_| has_failed) else {
            return false;
        };
        match before {
            Some(before) => self.addresses.insert(cidr, before),
            None => self.addresses.remove(&cidr),
        };
        true
    }

    pub(crate) fn is_exposed(&self) -> bool {
        !self.addresses.is_empty()
    }

    pub(crate) fn cidrs(&self) -> BTreeSet<Cidr> {
        self.addresses.keys().copied().collect()
    }

    /// The addresses that containers use as their gateway.
    pub(crate) fn gateways(&self) -> impl Iterator<Item = Cidr> {
        self.addresses
            .iter()
            .filter(|(_, options)| options.gateway)
            .map(|(cidr, _)| *cidr)
    }

    pub(crate) fn masqueraded(&self) -> Vec<Masqueraded> {
        let masqueraded = self
            .addresses
            .iter()
            .filter(|(_, options)| options.masquerade);
        masqueraded
            .map(|(cidr, options)| Masqueraded {
                cidr: *cidr,
                is_gateway: options.gateway,
            })
            .collect()
    }

    /// Registers the bridge as the host's interface while the host is exposed or may carry a gateway. Requests for a
    /// gateway's address are answered by the host that has it, since a registration would lag when it moves.
    pub(crate) fn register(&mut self, is_gateway: bool, mesh: &mut Mesh, now: Instant) {
        let addresses = self
            .addresses
            .keys()
            .map(|cidr| cidr.addr())
            .take(api::Bind::MAX_ADDRESSES);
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
