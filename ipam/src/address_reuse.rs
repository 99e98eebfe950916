//! The order and the timers by which a freed address is reused.
//!
//! The allocator has no reuse delay, only an order: addresses that were never used go first, then the freed ones,
//! oldest first ([`FreedAddresses`]). Stale neighbour and DNS caches thus point at nobody for as long as possible.
//! If no other address is left, a freed one is reused at once. Other peers are granted freed addresses last too.
//!
//! Two timers affect reuse:
//!
//! * [`ADDRESS_REUSE_WINDOW_AFTER_RESTART`], for restarting containers; see `allocator/reuse_without_lease.rs`.
//! * The quarantine of a dead peer's addresses after a takeover; see `quarantine.rs`. Its length is in
//!   `lease_rules.rs`.
//!
//! Docker's driver, in the crate `weft-docker`, also holds on to released addresses before it frees them here.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::addr::{Addr, Span};

/// The time after a router's restart in which every freed address stays reusable on this host, even without a lease.
/// Ten minutes leave a container engine time to restart its containers after a boot.
pub(crate) const ADDRESS_REUSE_WINDOW_AFTER_RESTART: Duration = Duration::from_mins(10);

/// The maximum number of freed addresses that are remembered in order to be reused last: as many as a /16 has.
/// Older ones are treated as never used.
const MAX_FREED_ADDRESSES: usize = 65_536;

/// The freed addresses of a pool, in the order in which they were freed.
#[derive(Debug, Clone, Default)]
pub(crate) struct FreedAddresses {
    sequence_by_addr: BTreeMap<Addr, u64>,
    addr_by_sequence: BTreeMap<u64, Addr>,
    last_sequence: u64,
}

impl FreedAddresses {
    /// Records an address as the one that was freed last.
    pub(crate) fn push(&mut self, addr: Addr) {
        self.last_sequence += 1;
        self.sequence_by_addr.insert(addr, self.last_sequence);
        self.addr_by_sequence.insert(self.last_sequence, addr);

        if self.sequence_by_addr.len() > MAX_FREED_ADDRESSES
            && let Some((_, oldest)) = self.addr_by_sequence.pop_first()
        {
            self.sequence_by_addr.remove(&oldest);
        }
    }

    /// Forgets an address that is in use again.
    pub(crate) fn remove(&mut self, addr: Addr) {
        if let Some(sequence) = self.sequence_by_addr.remove(&addr) {
            self.addr_by_sequence.remove(&sequence);
        }
    }

    pub(crate) fn contains(&self, addr: Addr) -> bool {
        self.sequence_by_addr.contains_key(&addr)
    }

    /// Returns the freed addresses of a range, in ascending order.
    pub(crate) fn within(&self, span: Span) -> impl Iterator<Item = Addr> + use<'_> {
        span.ends()
            .into_iter()
            .flat_map(|(first, last)| self.sequence_by_addr.range(first..=last))
            .map(|(addr, _)| *addr)
    }

    pub(crate) fn oldest_first(&self) -> impl Iterator<Item = Addr> + use<'_> {
        self.addr_by_sequence.values().copied()
    }
}
