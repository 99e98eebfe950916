//! Who wins a MAC or an address, and that the outcome does not depend on how it was reached.

use proptest::prelude::*;
use weft_wire::MacAddr;

use super::*;

const NET: Network = Network::DEFAULT;
/// The hosts from this number on have scopes.
const FIRST_SCOPED: u8 = 3;

#[derive(Debug, Default)]
struct Known {
    unreachable: Option<u8>,
    allocator: Option<u8>,
}

impl Witness for Known {
    fn is_reachable(&self, host: PeerName) -> bool {
        self.unreachable.map(name) != Some(host)
    }

    fn allocator_of(&self, _: IpAddr) -> Option<Location> {
        self.allocator.map(at)
    }
}

#[test]
fn the_first_keeps_a_mac_and_its_address_until_it_withdraws_or_cannot_be_reached() {
    let (mut claims, known) = (enforced(), Known::default());
    let granted = |host| Grant { key: key(1), at: at(host), addresses: Some(vec![address(1)]), won: vec![address(1)] };
    let withdrawn = |host| Grant { key: key(1), at: at(host), addresses: None, won: Vec::new() };
    assert_eq!(claims.set(key(1), at(2), &[address(1)], &known), Some(vec![Grant { won: Vec::new(), ..granted(2) }]));
    assert_eq!(claims.set(key(1), at(1), &[address(1)], &known), Some(vec![]));
    assert!(claims.refused().eq([(at(1), key(1), None)]));
    assert_eq!(claims.review(&Known { unreachable: Some(2), ..known }).unwrap(), [withdrawn(2), granted(1)]);
    assert_eq!(claims.review(&known).unwrap(), [withdrawn(1), granted(2)]);
    assert_eq!(claims.remove(key(1), at(2), &known), [withdrawn(2), granted(1)]);
}

#[test]
fn claiming_an_address_early_or_cutting_its_host_off_wins_a_scoped_host_nothing() {
    for (victim, allocator) in [(0, None), (1, None), (4, Some(4))] {
        let (mut claims, known) = (enforced(), Known { unreachable: None, allocator });
        claims.set(key(9), at(3), &[address(1)], &known);
        claims.set(key(1), at(victim), &[address(1)], &known);
        claims.review(&Known { unreachable: Some(victim), allocator });
        assert!(claims.owners().of(address(1)).eq([at(victim)]), "{victim}");
        assert!(claims.refused().eq([(at(3), key(9), Some(address(1)))]));
    }
}

#[test]
fn only_hosts_without_a_scope_use_one_address_in_two_networks() {
    let (mut claims, known) = (enforced(), Known::default());
    for host in 1..=3 {
        claims.set((Network::from_bytes([0, 0, host]), key(1).1), at(host), &[address(1)], &known);
    }
    assert!(claims.owners().of(address(1)).eq([at(1), at(2)]));
}

#[test]
fn the_claims_of_one_host_are_bounded() {
    let (mut claims, known) = (enforced(), Known::default());
    for number in 0..=MAX_CLAIMS_PER_LOCATION {
        let [.., high, low] = number.to_be_bytes();
        let addresses = [address(1), [10, 1, high, low].into(), [10, 2, high, low].into(), [10, 3, high, low].into()];
        let grants = claims.set((NET, MacAddr::from_bytes([2, 0, 0, 0, high, low])), at(3), &addresses, &known);
        assert_eq!(grants.is_some(), number < MAX_CLAIMS_PER_LOCATION);
    }
    assert_eq!(claims.addresses.values().flatten().count(), MAX_ADDRESSES_PER_LOCATION);
    assert_eq!(claims.addresses[&address(1)].len(), MAX_TWINS);
}

proptest! {
    #[test]
    fn the_grants_so_far_add_up_to_those_of_a_full_review_and_nothing_is_left_in_the_end(
        steps in prop::collection::vec((0..5_u8, 0..3_u8, prop::option::of(0..3_u8), 0..9_u8, 0..9_u8), 0..40),
    ) {
        let (mut claims, mut table) = (enforced(), BTreeMap::new());
        for (host, mac, claimed, unreachable, allocator) in steps {
            let known = Known { unreachable: Some(unreachable), allocator: Some(allocator) };
            let mut grants = claims.review(&known).unwrap_or_default();
            grants.extend(match claimed {
                Some(number) => claims.set(key(mac), at(host), &[address(number)], &known).unwrap(),
                None => claims.remove(key(mac), at(host), &known),
            });
            table.extend(grants.into_iter().map(|grant| ((grant.key, grant.at), grant.addresses)));
            let owners = claims.owners.addresses.clone();
            let (keys, addresses) = (claims.macs.keys().copied().collect(), (0..3).map(address).collect());
            prop_assert_eq!(claims.settle(keys, addresses, &known), []);
            prop_assert_eq!(&owners, &claims.owners.addresses);
            let remote = table.iter().filter(|((of, at), all)| *of == key(mac) && at.peer().is_some() && all.is_some());
            prop_assert!(remote.count() <= 1);
        }
        for (key, at) in (0..3).flat_map(|mac| (0..5).map(move |host| (key(mac), at(host)))) {
            claims.remove(key, at, &Known::default());
        }
        prop_assert!(claims.macs.is_empty() && claims.addresses.is_empty() && claims.contested.is_empty());
        prop_assert!(claims.mac_counts.is_empty() && claims.address_counts.is_empty());
        prop_assert!(claims.owners.addresses.is_empty());
    }
}

fn enforced() -> Claims {
    let mut claims = Claims::default();
    let unscoped = Some((0..FIRST_SCOPED).map(name).collect());
    claims.set_rights(Rights { is_enforced: true, unscoped, ..Rights::default() }, &Known::default());
    claims
}

fn name(host: u8) -> PeerName {
    PeerName::from_bytes([6, 0, 0, 0, 0, host])
}

/// Host 0 is this one.
fn at(host: u8) -> Location {
    if host == 0 { Location::Local } else { Location::Peer(name(host)) }
}

fn key(number: u8) -> Key {
    (NET, MacAddr::from_bytes([2, 0, 0, 0, 1, number]))
}

fn address(number: u8) -> IpAddr {
    [10, 32, 0, number].into()
}
