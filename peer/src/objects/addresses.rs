//! The addresses that objects have in the network. The peer that owns their part of the range holds them, so that no
//! container gets one: the host that created an object may be gone for good.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tracing::debug;
use weft_api::Cidr;
use weft_gossip::Kind;
use weft_ipam::{Addr, Pools, RequestId};
use weft_wire::{ContainerId, ContainerIdError};

use crate::convert;
use crate::outbox::Outbox;

/// Returns the id under which the allocator holds an object's addresses. Fails only for a name that no valid object
/// has.
pub(crate) fn holder(kind: Kind, id: &str) -> Result<ContainerId, ContainerIdError> {
    ContainerId::new(format!("weft:{kind}:{id}"))
}

/// Returns whether an id is the [`holder`] of some object.
pub(crate) fn is_holder(id: &str) -> bool {
    let kind = id.strip_prefix("weft:").and_then(|id| id.split_once(':'));
    kind.is_some_and(|(kind, _)| Kind::ALL.iter().any(|known| known.to_string() == kind))
}

/// The addresses that this peer holds for something other than a container.
#[derive(Debug, Default)]
pub(crate) struct Reservations {
    /// The held addresses that nothing wanted at the last periodic reconciliation.
    orphans: BTreeSet<(ContainerId, Addr)>,
    /// The addresses of the objects in force, each with its holder.
    of_objects: BTreeSet<(ContainerId, Cidr)>,
    /// The allocation requests since the last periodic reconciliation, by holder and subnet.
    requests: BTreeMap<(ContainerId, Cidr), RequestId>,
    /// The number of requests that the allocator has answered.
    answers: u64,
}

impl Reservations {
    /// Records that the allocator has answered a request for which no command waits.
    pub(crate) fn handle_answer(&mut self) {
        self.answers += 1;
    }

    /// Counts the allocator's answers. After each, [`Self::obtain`] may find an address.
    pub(crate) fn answers(&self) -> u64 {
        self.answers
    }

    /// Returns the address that a holder has in a subnet. If it has none, requests one and returns `None`.
    pub(crate) fn obtain(
        &mut self,
        holder: ContainerId,
        subnet: Cidr,
        ipam: &mut Pools,
        outbox: &mut Outbox,
        now: Instant,
    ) -> Option<Cidr> {
        let held = ipam
            .lookup(&holder)
            .into_iter()
            .map(|(addr, prefix)| convert::cidr(addr, prefix))
            .find(|held| held.subnet() == subnet);
        if held.is_some() {
            return held;
        }
        if let Entry::Vacant(entry) = self.requests.entry((holder.clone(), subnet)) {
            let subnet = convert::subnet(subnet).ok()?;
            let request = RequestId(outbox.ticket().0);
            entry.insert(request);
            ipam.allocate(request, holder, Some(subnet), now);
        }
        None
    }

    /// Requests one particular address for a holder. Returns false, and does nothing, if the holder has made a request
    /// in that subnet since the last periodic reconciliation.
    pub(crate) fn claim(
        &mut self,
        holder: ContainerId,
        cidr: Cidr,
        ipam: &mut Pools,
        outbox: &mut Outbox,
        now: Instant,
    ) -> bool {
        let Entry::Vacant(entry) = self.requests.entry((holder.clone(), cidr.subnet())) else {
            return false;
        };
        let request = *entry.insert(RequestId(outbox.ticket().0));
        ipam.claim(request, holder, cidr.addr().into(), cidr.prefix(), now);
        true
    }

    /// Frees an address, and lets its holder request another at once.
    pub(crate) fn release(&mut self, holder: &ContainerId, cidr: Cidr, ipam: &mut Pools, now: Instant) {
        if ipam.free(holder, cidr.addr().into(), now).is_ok() {
            self.requests.remove(&(holder.clone(), cidr.subnet()));
        }
    }

    /// Sets the addresses of the objects in force, and frees those that objects have given up, so that they can be
    /// allocated again at once.
    pub(crate) fn set_object_addresses(
        &mut self,
        of_objects: BTreeSet<(ContainerId, Cidr)>,
        ipam: &mut Pools,
        now: Instant,
    ) {
        // An address that has passed to another object stays held until `reconcile` can claim it for that one.
        let in_use: BTreeSet<_> = of_objects.iter().map(|(_, cidr)| cidr.addr()).collect();
        for (id, cidr) in self.of_objects.iter().filter(|(_, cidr)| !in_use.contains(&cidr.addr())) {
            // The call fails for the many addresses that other peers hold.
            let _ = ipam.free(id, cidr.addr().into(), now);
        }
        // A host whose state is from a backup may own an address that it has yet to claim again.
        for (_, cidr) in of_objects.difference(&self.of_objects) {
            ipam.give_out_last(cidr.addr().into());
        }
        self.of_objects = of_objects;
    }

    /// Claims the `wanted` addresses in this host's part of the pool, frees the other addresses of objects, and cancels
    /// open requests so that they can be made again.
    pub(crate) fn reconcile(
        &mut self,
        wanted: impl Iterator<Item = (ContainerId, Cidr)>,
        ipam: &mut Pools,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        for request in std::mem::take(&mut self.requests).into_values() {
            ipam.cancel(request);
        }

        let wanted: BTreeMap<(ContainerId, Addr), u8> =
            wanted.map(|(holder, cidr)| ((holder, cidr.addr().into()), cidr.prefix())).collect();
        let orphans: BTreeSet<(ContainerId, Addr)> = ipam
            .holders()
            .filter(|(id, ..)| is_holder(id.as_str()))
            .map(|(id, addr, _)| (id.clone(), addr))
            .filter(|held| !wanted.contains_key(held))
            .collect();
        // An address is allocated just before its object exists, so it is freed only if found orphaned twice.
        for (id, addr) in orphans.intersection(&self.orphans) {
            // Freeing cannot fail, since the address was just found to be held.
            let _ = ipam.free(id, *addr, now);
        }
        self.orphans = orphans;

        for ((holder, addr), prefix) in wanted {
            let is_ours = ipam
                .iter()
                .flat_map(|pool| pool.usable_ranges(now))
                .any(|(first, last)| (first..=last).contains(&addr));
            if is_ours && !ipam.lookup(&holder).iter().any(|(held, _)| *held == addr) {
                debug!(%holder, %addr, "claiming the address of an object");
                // Nobody waits for the answer.
                ipam.claim(RequestId(outbox.ticket().0), holder, addr, prefix, now);
            }
        }
    }
}
