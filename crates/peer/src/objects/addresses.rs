//! The addresses that objects have in the network. The peer that owns their part of the range holds them, so that no
//! container gets one: the host that created an object may be gone for good.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tracing::debug;
use weft_gossip::Kind;
use weft_ipam::{Addr, ContainerId, Pools, RequestId};

use super::Objects;
use crate::outbox::Outbox;

/// The id under which an object's addresses are held.
pub fn holder(kind: Kind, id: &str) -> String {
    format!("weft:{kind}:{id}")
}

/// Whether an id is the [`holder`] of some object.
pub(crate) fn is_holder(id: &str) -> bool {
    let kind = id.strip_prefix("weft:").and_then(|id| id.split_once(':'));
    kind.is_some_and(|(kind, _)| Kind::ALL.iter().any(|known| known.to_string() == kind))
}

/// The addresses whose objects were gone at the last review.
#[derive(Debug, Default)]
pub(crate) struct Reservations {
    orphans: BTreeSet<(String, Addr)>,
}

impl Reservations {
    /// Claims the addresses of objects in this host's part of the range, and frees those of removed ones.
    pub(crate) fn review(
        &mut self,
        objects: &Objects,
        ipam: &mut Pools,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        let wanted: BTreeMap<(String, Addr), u8> = objects
            .addresses()
            .map(|(holder, cidr)| ((holder, cidr.addr().into()), cidr.prefix()))
            .collect();
        let orphans: BTreeSet<(String, Addr)> = ipam
            .holders()
            .filter(|(id, ..)| is_holder(id.as_str()))
            .map(|(id, addr, _)| (id.as_str().to_owned(), addr))
            .filter(|held| !wanted.contains_key(held))
            .collect();
        // An address is allocated just before its object exists, so it is freed only if found orphaned twice.
        for (id, addr) in orphans.intersection(&self.orphans) {
            // It is held: it was found a moment ago.
            let _ = ipam.free(&ContainerId::new(id), *addr, now);
        }
        self.orphans = orphans;
        for ((id, addr), prefix) in wanted {
            let holder = ContainerId::new(&id);
            let is_ours = ipam
                .iter()
                .flat_map(|pool| pool.usable_ranges(now))
                .any(|(first, last)| (first..=last).contains(&addr));
            if is_ours && !ipam.lookup(&holder).iter().any(|(held, _)| *held == addr) {
                debug!(id, %addr, "holding its address");
                // Nobody waits for the answer.
                ipam.claim(RequestId(outbox.ticket().0), holder, addr, prefix, now);
            }
        }
    }
}
