//! IP-to-MAC bindings that peers have registered, and proxy replies to address resolution requests.
//!
//! A container that wants to send to an address broadcasts a request for its MAC. Where the address
//! belongs to a container that a reachable peer has registered, the router answers by itself
//! ([`answer`]), and the request is not flooded. As with MACs, [`Bindings`] is the table of the
//! control side and [`BindingView`] the copy that threads read.
//!
//! An address claimed by several locations or MACs has no holder: the request is forwarded, and the
//! claimants may answer it.
//!
//! Invariants: at most [`MAX_ADDRESSES`] addresses, [`MAX_ADDRESSES_PER_LOCATION`] for one location, each
//! one that a single host can have; the view has an address exactly if there is one MAC in one
//! location for it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use weft_wire::resolution::{ResolutionReply, ResolutionRequest};
use weft_wire::{Frame, MacAddr, Network, PeerName};

use crate::frames::macs::table::{Location, count_of, decrement};
use crate::frames::macs::view::View;

/// The holder of an IP address: a MAC and its location.
pub type Holder = (Location, MacAddr);

/// An address that has exactly one holder, with its network and MAC.
pub type Registration = (Network, IpAddr, MacAddr);

type Key = (Network, IpAddr);

/// The bounded table of the IP addresses that are registered for each MAC.
#[derive(Debug, Default)]
pub struct Bindings {
    addresses: BTreeMap<(Location, Network, MacAddr), Box<[IpAddr]>>,
    /// The holders of each address, in order. Nearly all have one, for which a set would take five times the memory.
    holders: BTreeMap<Key, Vec<Holder>>,
    address_counts: BTreeMap<Location, usize>,
    sole_holders: Arc<SoleHolders>,
    /// The same addresses by their holders' locations, each list in order.
    by_location: BTreeMap<Location, Arc<Vec<Registration>>>,
}

/// The holder of each address that has exactly one.
type SoleHolders = HashMap<Key, Holder>;

impl Bindings {
    /// Records that `mac` at this location has exactly these addresses. Returns how many were
    /// rejected, because of a limit or because no single host can have them. We do not answer requests
    /// for those.
    pub fn bind(&mut self, network: Network, mac: MacAddr, location: Location, addresses: &[IpAddr]) -> usize {
        self.unbind(network, mac, location);
        let mut accepted = BTreeSet::new();
        for addr in addresses.iter().filter(|addr| is_host_address(**addr)) {
            let is_over_quota = count_of(&self.address_counts, location) >= MAX_ADDRESSES_PER_LOCATION;
            if is_over_quota || self.len() >= MAX_ADDRESSES || !accepted.insert(*addr) {
                continue;
            }
            *self.address_counts.entry(location).or_default() += 1;
            let key = (network, *addr);
            let holders = self.holders.entry(key).or_insert_with(|| Vec::with_capacity(1));
            holders.insert(holders.partition_point(|other| *other < (location, mac)), (location, mac));
            self.refresh(key);
        }
        let rejected = addresses.len() - accepted.len();
        if !accepted.is_empty() {
            self.addresses.insert((location, network, mac), accepted.into_iter().collect());
        }
        rejected
    }

    /// Removes all addresses of `mac` at this location.
    pub fn unbind(&mut self, network: Network, mac: MacAddr, location: Location) {
        let addresses = self.addresses.remove(&(location, network, mac));
        for addr in addresses.into_iter().flatten() {
            let key = (network, addr);
            if let Some(holders) = self.holders.get_mut(&key) {
                holders.retain(|other| *other != (location, mac));
                if holders.is_empty() {
                    self.holders.remove(&key);
                }
            }
            decrement(&mut self.address_counts, location);
            self.refresh(key);
        }
    }

    /// Returns the addresses of `mac` at this location, in order.
    pub fn addresses(&self, network: Network, mac: MacAddr, location: Location) -> impl Iterator<Item = IpAddr> {
        self.addresses.get(&(location, network, mac)).into_iter().flatten().copied()
    }

    /// Returns all holders of an address in a network.
    pub fn holders(&self, network: Network, addr: IpAddr) -> impl Iterator<Item = Holder> {
        self.holders.get(&(network, addr)).into_iter().flatten().copied()
    }

    /// Returns a snapshot of the table for the forwarding threads.
    pub fn view(&self) -> BindingView {
        BindingView { sole_holders: self.sole_holders.clone() }
    }

    /// Returns the addresses with exactly one holder: a sorted list for each location, which is shared until it changes.
    pub fn by_location(&self) -> impl Iterator<Item = &Arc<Vec<Registration>>> {
        self.by_location.values()
    }

    /// Returns the addresses with exactly one holder that are not on the default network, each with its network.
    pub fn on_other_networks(&self) -> impl Iterator<Item = (IpAddr, Network)> {
        // The default network sorts first.
        let others = self
            .by_location()
            .flat_map(|list| list.iter().rev().take_while(|(network, ..)| *network != Network::DEFAULT));
        others.map(|(network, addr, _)| (*addr, *network))
    }

    /// Returns the addresses in a network that only containers of other hosts have.
    pub fn of_remote_containers(&self, network: Network) -> impl Iterator<Item = IpAddr> {
        let from_first = self.holders.range((network, IpAddr::from([0; 4]))..);
        let remote = from_first.take_while(move |((other, _), _)| *other == network).filter(|(_, holders)| {
            holders.iter().all(|(location, mac)| location.peer().is_some_and(|host| host.to_mac() != *mac))
        });
        remote.map(|((_, addr), _)| *addr)
    }

    fn len(&self) -> usize {
        self.holders.len()
    }

    /// Updates the view of an address from the table.
    fn refresh(&mut self, key: Key) {
        let sole_holder = self.holders.get(&key).filter(|holders| holders.len() == 1).map(|holders| holders[0]);
        if self.sole_holders.get(&key).copied() == sole_holder {
            return;
        }
        let view = Arc::make_mut(&mut self.sole_holders);
        let former = match sole_holder {
            Some(holder) => view.insert(key, holder),
            None => view.remove(&key),
        };
        let (network, addr) = key;
        if let Some((location, mac)) = former {
            let list = Arc::make_mut(self.by_location.entry(location).or_default());
            list.retain(|other| *other != (network, addr, mac));
            if list.is_empty() {
                self.by_location.remove(&location);
            }
        }
        if let Some((location, mac)) = sole_holder {
            let list = Arc::make_mut(self.by_location.entry(location).or_default());
            list.insert(list.partition_point(|other| *other < (network, addr, mac)), (network, addr, mac));
        }
    }

    /// Asserts the invariants of the module.
    #[cfg(test)]
    fn check(&self) {
        assert!(self.len() <= MAX_ADDRESSES);
        let mut holders = BTreeMap::<_, Vec<_>>::new();
        let mut count = BTreeMap::new();
        for ((location, network, mac), addresses) in &self.addresses {
            assert!(!addresses.is_empty());
            for addr in addresses {
                let holder = (*location, *mac);
                holders.entry((*network, *addr)).or_default().push(holder);
                *count.entry(*location).or_default() += 1;
            }
        }
        assert_eq!(holders, self.holders);
        assert_eq!(count, self.address_counts);
        assert!(count.values().all(|n| *n <= MAX_ADDRESSES_PER_LOCATION));
        holders.retain(|_, holders| holders.len() == 1);
        assert_eq!(holders.len(), self.sole_holders.len());
        let listed = self.by_location.iter().flat_map(|(location, list)| {
            list.iter().map(|(network, addr, mac)| ((*network, *addr), (*location, *mac)))
        });
        assert_eq!(listed.collect::<SoleHolders>(), *self.sole_holders);
        assert_eq!(
            self.on_other_networks().count(),
            holders.keys().filter(|(network, _)| *network != Network::DEFAULT).count()
        );
        for (key, holder) in &*self.sole_holders {
            assert!(holders[key].contains(holder));
        }
    }
}

/// A snapshot of the IP-to-MAC bindings, shared by the forwarding threads.
#[derive(Debug, Clone, Default)]
pub struct BindingView {
    sole_holders: Arc<SoleHolders>,
}

impl BindingView {
    /// Returns the holder of an address, if it has exactly one.
    pub fn holder(&self, network: Network, addr: IpAddr) -> Option<Holder> {
        self.sole_holders.get(&(network, addr)).copied()
    }

    /// Returns every address with its network, in no order.
    pub fn networks(&self) -> impl Iterator<Item = (IpAddr, Network)> {
        self.sole_holders.keys().map(|(network, addr)| (*addr, *network))
    }

    /// Returns whether both views are snapshots of the same state of the table.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.sole_holders, &other.sole_holders)
    }
}

/// Returns the proxy reply to a captured frame that asks for the MAC of an address. There is one only if the address is
/// registered at exactly one peer, that peer is reachable, and the MAC table has the MAC there too. The frame must be
/// one that `switch::decide_captured` would flood.
///
/// Requests from or for the resolver's address, which each host has for itself, get no reply. Neither do those from or
/// for an address that a local container uses although another container holds it.
pub fn answer(
    frame: &Frame<'_>,
    network: Network,
    bindings: &BindingView,
    view: &View<'_>,
    is_reachable: impl Fn(PeerName) -> bool,
) -> Option<ResolutionReply> {
    if bindings.sole_holders.is_empty() {
        return None;
    }
    let question = ResolutionRequest::parse(frame)?;
    let is_excluded = |addr: IpAddr| addr == view.dns || view.conflicts.binary_search(&addr).is_ok();
    if is_excluded(question.asker()) || is_excluded(question.target()) {
        return None;
    }
    let (location, mac) = bindings.holder(network, question.target())?;
    if view.macs.lookup(network, mac) != Some(location) || !location.peer().is_some_and(is_reachable) {
        return None;
    }
    Some(question.answer(mac))
}

/// Returns whether a single host can have this address on a network.
pub(super) fn is_host_address(addr: IpAddr) -> bool {
    let broadcast = matches!(addr, IpAddr::V4(addr) if addr.is_broadcast());
    !(broadcast || addr.is_multicast() || addr.is_unspecified() || addr.is_loopback())
}

/// The most addresses in the table; it bounds the memory (about 15 MB) and what copying the view costs.
pub const MAX_ADDRESSES: usize = 65_536;
/// The most addresses at one location, so that one misbehaving host cannot fill the table: a few for
/// each port of a Linux bridge.
pub const MAX_ADDRESSES_PER_LOCATION: usize = 4096;

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proptest::prelude::*;

    use super::*;
    use crate::clock::start;
    use crate::frames::macs::table::{ClaimKind, MacTable, MacView};

    #[test]
    fn an_address_has_a_holder_until_it_is_unbound() {
        let mut table = Bindings::default();
        assert_eq!(table.bind(NET, mac(1), at(1), &[ip(1), ip(2)]), 0);
        assert_eq!(table.view().holder(NET, ip(2)), Some((at(1), mac(1))));
        assert_eq!(table.view().holder(OTHER_NET, ip(2)), None);
        let addresses: Vec<_> = table.addresses(NET, mac(1), at(1)).collect();
        assert_eq!(addresses, [ip(1), ip(2)]);
        table.bind(NET, mac(1), at(1), &[ip(1)]);
        assert_eq!(table.view().holder(NET, ip(2)), None);
        table.unbind(NET, mac(1), at(1));
        assert_eq!(table.len(), 0);
        table.check();
    }

    #[test]
    fn an_address_bound_twice_has_no_holder_until_one_is_unbound() {
        let mut table = Bindings::default();
        table.bind(NET, mac(1), at(1), &[ip(1)]);
        table.bind(NET, mac(2), at(2), &[ip(1)]);
        assert_eq!(table.view().holder(NET, ip(1)), None);
        table.unbind(NET, mac(1), at(1));
        assert_eq!(table.view().holder(NET, ip(1)), Some((at(2), mac(2))));
        table.check();
    }

    #[test]
    fn non_host_addresses_and_addresses_over_the_limit_are_rejected() {
        let mut table = Bindings::default();
        let odd = ["0.0.0.0", "224.0.0.1", "255.255.255.255", "127.0.0.1", "::", "::1", "ff02::1"]
            .map(|addr| addr.parse().unwrap());
        assert_eq!(table.bind(NET, mac(1), at(1), &odd), odd.len());
        let many: Vec<_> = (0..=MAX_ADDRESSES_PER_LOCATION).map(ip).collect();
        assert_eq!(table.bind(NET, mac(1), at(1), &many), 1);
        assert_eq!(table.bind(NET, mac(2), at(1), &[ip(9)]), 1);
        assert_eq!(table.bind(NET, mac(2), at(2), &[ip(70_000)]), 0);
        table.check();
    }

    #[test]
    fn a_registered_address_of_a_reachable_peer_gets_a_proxy_reply() {
        let fixture = Fixture::new();
        let answer = fixture.ask(ip(1), ip(2)).unwrap();
        assert_eq!(answer.bytes()[6..12], mac(2).to_bytes());
        assert_eq!(answer.bytes()[..6], mac(1).to_bytes());
    }

    #[test]
    fn unknown_local_unreachable_and_disputed_addresses_get_no_proxy_reply() {
        let fixture = Fixture::new();
        let unknown = fixture.ask(ip(1), ip(99));
        let ours = fixture.ask(ip(1), ip(1));
        let local = fixture.ask(ip(1), ip(3));
        let unreachable = fixture.ask(ip(1), ip(4));
        let moved = fixture.ask(ip(1), ip(5));
        let disputed = fixture.ask(ip(1), ip(6));
        let silenced = fixture.ask(ip(6), ip(2));
        let resolver = fixture.ask(ip(1), DNS.into());
        let answers = [unknown, ours, local, unreachable, moved, disputed, silenced, resolver];
        assert_eq!(answers, [None; 8]);
    }

    /// Bindings for a few addresses: 3 is on this host, 2 at a peer, 4 at an unreachable peer, 5 at a peer where its
    /// MAC is not, and 6 at a peer although a local container uses it.
    struct Fixture {
        bindings: BindingView,
        macs: MacView,
    }

    impl Fixture {
        fn new() -> Self {
            let mut bindings = Bindings::default();
            let mut macs = MacTable::default();
            let locations = [(2, at(1)), (3, Location::Local), (4, at(4)), (5, at(1)), (6, at(1))];
            for (n, location) in locations {
                bindings.bind(NET, mac(n), location, &[ip(n)]);
                let seen = if n == 5 { at(2) } else { location };
                macs.claim(NET, mac(n), seen, ClaimKind::Registered, start());
            }
            bindings.bind(NET, mac(9), at(1), &[IpAddr::V4(DNS)]);
            macs.claim(NET, mac(9), at(1), ClaimKind::Registered, start());
            Self { bindings: bindings.view(), macs: macs.view() }
        }

        fn ask(&self, asker: IpAddr, target: IpAddr) -> Option<ResolutionReply> {
            let (IpAddr::V4(asker), IpAddr::V4(target)) = (asker, target) else {
                panic!("IPv4 only");
            };
            let parts = [
                &[0xff; 6][..],
                &mac(1).to_bytes(),
                &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1],
                &mac(1).to_bytes(),
                &asker.octets(),
                &[0; 6],
                &target.octets(),
            ];
            let bytes = parts.concat();
            let owners = &crate::frames::macs::owners::Owners::default();
            let view = View { us: peer(0), macs: &self.macs, owners, dns: DNS, conflicts: &[ip(6)] };
            let frame = Frame::new_checked(&bytes).unwrap();
            answer(&frame, NET, &self.bindings, &view, |at| at != peer(4))
        }
    }

    proptest! {
        #[test]
        fn the_table_and_its_view_agree_whatever_happens(steps in prop::collection::vec(step(), 0..60)) {
            let mut table = Bindings::default();
            for step in steps {
                match step {
                    Step::Bind(n, location, addresses) => {
                        let addresses: Vec<_> = addresses.into_iter().map(ip).collect();
                        table.bind(NET, mac(n), location, &addresses);
                    }
                    Step::Unbind(n, location) => table.unbind(NET, mac(n), location),
                }
                table.check();
            }
        }
    }

    #[derive(Debug, Clone)]
    enum Step {
        Bind(usize, Location, Vec<usize>),
        Unbind(usize, Location),
    }

    fn location() -> impl Strategy<Value = Location> {
        prop_oneof![Just(Location::Local), (0..3_usize).prop_map(at)]
    }

    fn step() -> impl Strategy<Value = Step> {
        let addresses = prop::collection::vec(0..6_usize, 0..4);
        prop_oneof![
            6 => (0..4_usize, location(), addresses).prop_map(|(n, at, addresses)| Step::Bind(n, at, addresses)),
            2 => (0..4_usize, location()).prop_map(|(n, at)| Step::Unbind(n, at)),
        ]
    }

    const NET: Network = Network::DEFAULT;
    const OTHER_NET: Network = Network::from_bytes([0, 0, 1]);
    const DNS: Ipv4Addr = Ipv4Addr::new(169, 254, 67, 83);

    fn mac(n: usize) -> MacAddr {
        MacAddr::from_bytes([2, 0, 0, 0, (n >> 8) as u8, n as u8])
    }

    fn ip(n: usize) -> IpAddr {
        Ipv4Addr::from_bits(0x0a20_0000 + n as u32).into()
    }

    fn peer(n: usize) -> PeerName {
        PeerName::from_bytes([2, 1, 0, 0, 0, n as u8])
    }

    fn at(n: usize) -> Location {
        Location::Peer(peer(n))
    }
}
