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

/// The id under which an object's addresses are held. It fails only for a name that no valid object has.
pub(crate) fn holder(kind: Kind, id: &str) -> Result<ContainerId, ContainerIdError> {
    ContainerId::new(format!("weft:{kind}:{id}"))
}

/// Whether an id is the [`holder`] of some object.
pub(crate) fn is_holder(id: &str) -> bool {
    let kind = id.strip_prefix("weft:").and_then(|id| id.split_once(':'));
    kind.is_some_and(|(kind, _)| Kind::ALL.iter().any(|known| known.to_string() == kind))
}

/// The addresses that this peer holds for something other than a container.
#[derive(Debug, Default)]
pub(crate) struct Reservations {
    /// Those that nothing wanted at the last review.
    orphans: BTreeSet<(ContainerId, Addr)>,
    /// Those of the objects in force.
    of_objects: BTreeSet<(ContainerId, Cidr)>,
    /// The requests since then, by holder and subnet.
    asked: BTreeMap<(ContainerId, Cidr), RequestId>,
    /// How many requests the allocator has answered.
    answers: u64,
}

impl Reservations {
    /// The allocator has answered a request for which no command waits.
    pub(crate) fn handle_answer(&mut self) {
        self.answers += 1;
    }

    /// Counts the answers, after which [`Self::obtain`] may find an address.
    pub(crate) fn answers(&self) -> u64 {
        self.answers
    }

    /// The address that a holder has in a subnet. If it has none, one is asked for.
    pub(crate) fn obtain(
        &mut self,
        holder: ContainerId,
        subnet: Cidr,
        ipam: &mut Pools,
        outbox: &mut Outbox,
        now: Instant,
    ) -> Option<Cidr> {
        let mut held = ipam.lookup(&holder).into_iter().map(|(addr, prefix)| convert::cidr(addr, prefix));
        let held = held.find(|held| held.subnet() == subnet);
        if let (None, Entry::Vacant(unasked), Ok(subnet)) =
            (held, self.asked.entry((holder.clone(), subnet)), convert::subnet(subnet))
        {
            ipam.allocate(*unasked.insert(RequestId(outbox.ticket().0)), holder, Some(subnet), now);
        }
        held
    }

    /// Frees the addresses that objects have given up, so that they can be asked for again at once.
    pub(crate) fn follow(&mut self, of_objects: BTreeSet<(ContainerId, Cidr)>, ipam: &mut Pools, now: Instant) {
        for (id, cidr) in self.of_objects.difference(&of_objects) {
            // Most are held by other peers.
            let _ = ipam.free(id, cidr.addr().into(), now);
        }
        self.of_objects = of_objects;
    }

    /// Claims the `wanted` addresses in this host's part of the range, frees all others, and lets requests be made again.
    pub(crate) fn review(
        &mut self,
        wanted: impl Iterator<Item = (ContainerId, Cidr)>,
        ipam: &mut Pools,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        for request in std::mem::take(&mut self.asked).into_values() {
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
            // It is held: it was found a moment ago.
            let _ = ipam.free(id, *addr, now);
        }
        self.orphans = orphans;
        for ((holder, addr), prefix) in wanted {
            let is_ours = ipam
                .iter()
                .flat_map(|pool| pool.usable_ranges(now))
                .any(|(first, last)| (first..=last).contains(&addr));
            if is_ours && !ipam.lookup(&holder).iter().any(|(held, _)| *held == addr) {
                debug!(%holder, %addr, "holding its address");
                // Nobody waits for the answer.
                ipam.claim(RequestId(outbox.ticket().0), holder, addr, prefix, now);
            }
        }
    }
}
