//! The overlay addresses of gateways and services. The peer that owns their part of the address range holds them, so
//! that no container gets one.
//!
//! The host that created them may be gone for good, and other peers may own their addresses by now.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tracing::debug;
use weft_api::{Cidr, ContainerId, ContainerIdError};
use weft_ipam::Addr;

use super::Node;

/// An address, and the id that it is held under.
pub(super) type InnerAddress = (String, Addr);

/// The id that holds a gateway's address.
pub(crate) fn gateway_holder(name: &str) -> Result<ContainerId, ContainerIdError> {
    ContainerId::new(format!("{GATEWAY}{name}"))
}

/// The id that holds a service's addresses.
pub(crate) fn service_holder(name: &str) -> Result<ContainerId, ContainerIdError> {
    ContainerId::new(format!("{SERVICE}{name}"))
}

impl Node {
    /// Claims the addresses of gateways and services in this host's part of the range, and frees those of removed ones.
    pub(super) fn hold_inner_addresses(&mut self, now: Instant) {
        let wanted = self.inner_addresses();
        self.give_orphans_back(&wanted, now);
        for ((id, addr), prefix) in wanted {
            let holder = weft_ipam::ContainerId::new(&id);
            let held = self.peer.ipam.lookup(&holder);
            let ranges = || self.peer.ipam.iter().flat_map(|a| a.usable_ranges(now));
            let is_ours = ranges().any(|(first, last)| (first..=last).contains(&addr));
            if is_ours && !held.iter().any(|(has, _)| *has == addr) {
                debug!(id, %addr, "holding its address");
                // Nobody waits for the answer.
                let request = self.own_request();
                self.peer.ipam.claim(request, holder, addr, prefix, now);
            }
        }
    }

    /// All such addresses, with their prefix lengths.
    fn inner_addresses(&self) -> BTreeMap<InnerAddress, u8> {
        let gateways = self.gateways.shared.all().map(|gateway| {
            let id = format!("{GATEWAY}{}", gateway.spec().name);
            (id, gateway.inner())
        });
        let services = self.services.shared.all().flat_map(|service| {
            let id = format!("{SERVICE}{}", service.spec().name);
            let addresses = service.spec().addresses.iter();
            addresses.map(move |cidr| (id.clone(), *cidr))
        });
        let held = |(id, cidr): (String, Cidr)| ((id, Addr::from(cidr.addr())), cidr.prefix());
        gateways.chain(services).map(held).collect()
    }

    /// An address is allocated just before its object exists, so it is freed only if found orphaned twice.
    fn give_orphans_back(&mut self, wanted: &BTreeMap<InnerAddress, u8>, now: Instant) {
        let is_inner = |id: &str| id.starts_with(GATEWAY) || id.starts_with(SERVICE);
        let holders = self.peer.ipam.holders();
        let held = holders.map(|(id, addr, _)| (id.as_str().to_owned(), addr));
        let gone = held.filter(|held| is_inner(&held.0) && !wanted.contains_key(held));
        let gone: BTreeSet<InnerAddress> = gone.collect();
        for (id, addr) in gone.intersection(&self.orphans) {
            let id = weft_ipam::ContainerId::new(id);
            // It is held: it was found a moment ago.
            let _ = self.peer.ipam.free(&id, *addr, now);
        }
        self.orphans = gone;
    }
}

const GATEWAY: &str = "weft:gateway:";
const SERVICE: &str = "weft:service:";
