//! Addresses that containers of this host released, and that its next containers may reuse at once, even without a
//! lease.
//!
//! Docker frees a container's address when the container ends, and requests one when it starts again; after a
//! power cut it does both. The first host that is back may find no elector, and without a lease it gives out no
//! new addresses. But an address that was in use here is not new: for other peers it makes no difference
//! whether one container holds it all the time or several do one after the other. So for them these addresses
//! stay in use ([`ReleasedAddresses::in_use`]).
//!
//! With a lease, unused addresses go first, as always. For [`ADDRESS_REUSE_WINDOW_AFTER_RESTART`], released addresses
//! are remembered even with a lease, because restarting containers may ask for them.
//!
//! Invariant: this peer has owned each of them since a container held it, and no container holds it now.

use std::collections::BTreeSet;
use std::time::Instant;

use crate::addr::{Addr, Span, Subnet};
use crate::address_reuse::ADDRESS_REUSE_WINDOW_AFTER_RESTART;
use crate::allocations::HoldStatus;
use crate::allocator::replica::Replica;

/// The maximum number of released addresses that are remembered: as many as a /16 has. Any beyond that become ordinary
/// free addresses.
const MAX_RELEASED_ADDRESSES: usize = 65_536;

/// The addresses that containers of this host released, and that other peers still regard as in use.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReleasedAddresses {
    addrs: BTreeSet<Addr>,
    /// The end of the period after a restart in which released addresses are remembered even with a lease.
    window_end: Option<Instant>,
}

impl ReleasedAddresses {
    /// Starts the reuse window. Called when a saved state shows that containers ran here before.
    pub(crate) fn start_restart_window(&mut self, now: Instant) {
        self.window_end = Some(now + ADDRESS_REUSE_WINDOW_AFTER_RESTART);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.addrs.is_empty()
    }

    pub(crate) fn contains(&self, addr: Addr) -> bool {
        self.addrs.contains(&addr)
    }

    /// Returns a released address of a subnet that is not in `avoid`.
    pub(crate) fn pick(&self, subnet: Subnet, avoid: &BTreeSet<Addr>) -> Option<Addr> {
        self.addrs.iter().copied().find(|addr| Span::hosts(subnet).contains(*addr) && !avoid.contains(addr))
    }

    pub(crate) fn remove(&mut self, addr: Addr) {
        self.addrs.remove(&addr);
    }

    fn is_restarting(&self, now: Instant) -> bool {
        self.window_end.is_some_and(|until| now < until)
    }

    /// Remembers a settled address that a container released.
    pub(crate) fn remember(&mut self, addr: Addr) {
        if self.addrs.len() < MAX_RELEASED_ADDRESSES {
            self.addrs.insert(addr);
        }
    }

    /// Forgets the addresses that another peer now owns, and all while this peer is fenced, since any may have been
    /// taken over. Outside of the reuse window, also forgets those in the `usable` ranges, which become ordinary free
    /// addresses.
    pub(crate) fn prune(&mut self, replica: &Replica, usable: impl FnOnce() -> Vec<Span>, now: Instant) {
        if replica.listing.is_fenced {
            self.addrs.clear();
        }
        if self.addrs.is_empty() {
            return;
        }
        let usable = if self.is_restarting(now) { Vec::new() } else { usable() };
        self.addrs.retain(|addr| {
            let ours = replica.ring.as_ref().is_some_and(|ring| ring.owner_of(*addr) == Some(replica.config.us));
            ours && !usable.iter().any(|span| span.contains(*addr))
        });
    }

    /// Returns the addresses of the pool that other peers must regard as in use here: the settled and the released
    /// ones.
    pub(crate) fn in_use(&self, replica: &Replica) -> BTreeSet<Addr> {
        replica
            .allocations
            .iter()
            .filter(|(_, _, holding)| holding.hold == HoldStatus::Settled)
            .map(|(_, addr, _)| addr)
            .filter(|addr| replica.config.pool.contains(*addr))
            .chain(self.addrs.iter().copied())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use weft_wire::PeerName;

    use super::*;
    use crate::{
        Allocator, BootstrapMode, Config, ContainerId, Event, LeaseTimes, Listing, RequestId, RequestOutcome,
        SafetyRules, SavedPool,
    };

    /// One of three electors, started from its saved state with no other peer reachable.
    struct Host {
        allocator: Allocator,
        now: Instant,
        requests: u64,
        disk: Option<SavedPool>,
    }

    impl Host {
        #[expect(
            clippy::disallowed_methods,
            reason = "an Instant can only be had from the clock; all others are counted from it"
        )]
        fn start(disk: Option<SavedPool>) -> Self {
            let now = Instant::now();
            let allocator = Allocator::new(config(), disk.clone(), [1; 32], now).unwrap();
            Self { allocator, now, requests: 0, disk }
        }

        fn answer(&mut self) -> Option<RequestOutcome> {
            let mut answer = None;
            while let Some(event) = self.allocator.poll_event() {
                match event {
                    Event::Persist(saved) => self.disk = Some(saved),
                    Event::Answer { result, .. } => answer = Some(result.unwrap()),
                    Event::Send { .. }
                    | Event::Announce { .. }
                    | Event::Joined(_)
                    | Event::Forget(_)
                    | Event::Synced { .. }
                    | Event::Conflict { .. } => {}
                }
            }
            answer
        }

        fn allocate(&mut self, container: &str) -> Option<Addr> {
            self.requests += 1;
            let id = RequestId(self.requests);
            let container = ContainerId::new(container).unwrap();
            self.allocator.allocate(id, container, None, self.now);
            let answer = self.answer();
            self.allocator.cancel(id);
            match answer? {
                RequestOutcome::Address { addr, .. } => Some(addr),
                other @ (RequestOutcome::Claimed | RequestOutcome::Primed | RequestOutcome::Removed) => {
                    panic!("{other:?}")
                }
            }
        }

        fn claim(&mut self, container: &str, addr: Addr) -> bool {
            self.requests += 1;
            let id = RequestId(self.requests);
            let container = ContainerId::new(container).unwrap();
            self.allocator.claim(id, container, addr, 24, self.now);
            let answer = self.answer();
            self.allocator.cancel(id);
            answer.is_some()
        }

        fn in_use(&self) -> BTreeSet<Addr> {
            self.allocator.released.in_use(&self.allocator.replica)
        }

        fn free(&mut self, container: &str, addr: Addr) {
            let container = ContainerId::new(container).unwrap();
            self.allocator.free(&container, addr, self.now).unwrap();
        }
    }

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }

    fn config() -> Config {
        let pool = "10.32.0.0/24".parse().unwrap();
        Config {
            us: peer(1),
            pool,
            default_subnet: pool,
            init: BootstrapMode::Seed((1..=3).map(peer).collect()),
            targets: 2,
            shared: false,
            times: LeaseTimes::DEFAULT,
            rules: SafetyRules::ALL,
            uptime: Duration::ZERO,
        }
    }

    /// Returns a host that has restarted after a power cut, and the addresses that its containers `a` and `b` held.
    fn power_cut() -> (Host, [Addr; 2]) {
        let mut alone = config();
        alone.rules = SafetyRules::breaking(crate::Rule::Lease);
        let mut before = Host::start(None);
        before.allocator = Allocator::new(alone, None, [1; 32], before.now).unwrap();
        let held = ["a", "b"].map(|container| before.allocate(container).unwrap());
        (Host::start(before.disk), held)
    }

    #[test]
    fn after_a_power_cut_previously_held_addresses_are_reused_without_a_lease() {
        let (mut host, [a, b]) = power_cut();
        assert_eq!(host.allocate("a"), Some(a), "the container still holds its address");
        assert!(host.claim("b", b));
        assert_eq!(host.allocate("new"), None, "an unused address needs a lease");
        host.free("a", a);
        host.free("b", b);
        assert!(!host.claim("b-again", Addr::from_bits(b.to_bits() + 1)));
        assert!(host.claim("b-again", b));
        assert_eq!(host.allocate("a-again"), Some(a));
        assert_eq!(host.allocate("new"), None);
        host.now += ADDRESS_REUSE_WINDOW_AFTER_RESTART * 2;
        host.free("a-again", a);
        assert_eq!(host.allocate("the-third"), Some(a), "without a lease, reuse works after the window too");
        let mut again = Host::start(host.disk);
        assert_eq!(again.allocate("the-third"), Some(a));
    }

    #[test]
    fn a_fenced_peer_reuses_no_address() {
        let (mut host, [a, b]) = power_cut();
        host.free("a", a);
        host.allocator.set_listing(Listing { is_fenced: true, ..Listing::default() }, host.now);
        host.free("b", b);

        assert_eq!(host.allocate("new"), None);
        assert!(!host.claim("a-again", a));
        assert!(!host.claim("b-again", b));
    }

    #[test]
    fn with_a_lease_unused_addresses_go_first_right_after_a_start() {
        let (mut host, [a, _]) = power_cut();
        for n in [2, 3] {
            host.allocator.take_over(peer(n), host.now);
        }
        host.free("a", a);
        assert_ne!(host.allocate("new").unwrap(), a);
    }

    #[test]
    fn a_released_address_is_reported_as_in_use_until_there_is_a_lease() {
        let (mut host, [a, b]) = power_cut();
        let before = host.in_use();
        host.free("a", a);
        assert_eq!(host.in_use(), before);
        assert_eq!(before, BTreeSet::from([a, b]));
        // The other electors are removed, so this peer needs no acknowledgement.
        host.now += ADDRESS_REUSE_WINDOW_AFTER_RESTART;
        for n in [2, 3] {
            host.allocator.take_over(peer(n), host.now);
        }
        assert_eq!(host.in_use(), BTreeSet::from([b]));
        assert_ne!(host.allocate("new"), Some(a), "with a lease, a freed address is reused last");
    }
}
