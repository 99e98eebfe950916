//! Tests which claim wins a MAC or an address, and that the outcome does not depend on how it was reached.

use proptest::prelude::*;
use weft_wire::MacAddr;

use super::*;

const NET: Network = Network::DEFAULT;
/// The hosts from this number on have scopes.
const FIRST_SCOPED: u8 = 3;

#[derive(Debug, Default)]
struct FakeWitness {
    unreachable: Option<u8>,
    allocator: Option<u8>,
}

impl ClaimContext for FakeWitness {
    fn is_reachable(&self, host: PeerName) -> bool {
        self.unreachable.map(name) != Some(host)
    }

    fn allocator_of(&self, _: IpAddr) -> Option<Location> {
        self.allocator.map(at)
    }
}

#[test]
fn an_address_that_another_host_has_just_withdrawn_counts_as_won() {
    let mut claims = enforced();
    let witness = FakeWitness::default();
    claims.set(key(2), at(2), &[address(1)], &witness);
    claims.remove(key(2), at(2), &witness);
    assert_eq!(claims.set(key(1), at(1), &[address(1)], &witness), Some(vec![granted(1)]));
    assert_eq!(claims.refused().count(), 0);

    claims.remove(key(1), at(1), &witness);
    assert_eq!(claims.set(key(1), at(1), &[address(1)], &witness), Some(vec![Grant { won: Vec::new(), ..granted(1) }]));
}

#[test]
fn the_first_claimant_keeps_a_mac_until_it_withdraws_or_is_unreachable() {
    let mut claims = enforced();
    let witness = FakeWitness::default();
    assert_eq!(claims.set(key(1), at(2), &[address(1)], &witness), Some(vec![Grant { won: Vec::new(), ..granted(2) }]));
    assert_eq!(claims.set(key(1), at(1), &[address(1)], &witness), Some(vec![]));
    assert!(claims.refused().eq([(at(1), key(1), None)]));
    assert_eq!(
        claims.recheck_contested(&FakeWitness { unreachable: Some(2), ..witness }).unwrap(),
        [withdrawn(2), granted(1)]
    );
    assert_eq!(claims.recheck_contested(&witness).unwrap(), [withdrawn(1), granted(2)]);
    assert_eq!(claims.remove(key(1), at(2), &witness), [withdrawn(2), granted(1)]);
}

#[test]
fn claiming_an_address_early_or_cutting_its_host_off_wins_a_scoped_host_nothing() {
    for (victim, allocator) in [(0, None), (1, None), (4, Some(4))] {
        let mut claims = enforced();
        let witness = FakeWitness { unreachable: None, allocator };
        claims.set(key(9), at(3), &[address(1)], &witness);
        claims.set(key(1), at(victim), &[address(1)], &witness);
        claims.recheck_contested(&FakeWitness { unreachable: Some(victim), allocator });
        assert!(claims.owners().of(address(1)).eq([at(victim)]), "{victim}");
        assert!(claims.refused().eq([(at(3), key(9), Some(address(1)))]));
    }
}

#[test]
fn only_hosts_without_a_scope_use_one_address_in_two_networks() {
    let mut claims = enforced();
    let witness = FakeWitness::default();
    for host in 1..=3 {
        claims.set((Network::from_bytes([0, 0, host]), key(1).1), at(host), &[address(1)], &witness);
    }
    assert!(claims.owners().of(address(1)).eq([at(1), at(2)]));
}

#[test]
fn the_claims_of_one_host_are_bounded() {
    let mut claims = enforced();
    let witness = FakeWitness::default();
    for number in 0..=MAX_CLAIMS_PER_LOCATION {
        let [.., high, low] = number.to_be_bytes();
        let addresses = [address(1), [10, 1, high, low].into(), [10, 2, high, low].into(), [10, 3, high, low].into()];
        let grants = claims.set((NET, MacAddr::from_bytes([2, 0, 0, 0, high, low])), at(3), &addresses, &witness);
        assert_eq!(grants.is_some(), number < MAX_CLAIMS_PER_LOCATION);
    }
    assert_eq!(claims.addresses.values().flatten().count(), MAX_ADDRESSES_PER_LOCATION);
    assert_eq!(claims.addresses[&address(1)].len(), MAX_MACS_PER_ADDRESS);
}

proptest! {
    #[test]
    fn incremental_grants_match_a_full_recomputation_and_removal_leaves_no_state(
        steps in prop::collection::vec((0..5_u8, 0..3_u8, prop::option::of(0..3_u8), 0..9_u8, 0..9_u8), 0..40),
    ) {
        let mut claims = enforced();
        let mut table = BTreeMap::new();
        for (host, mac, claimed, unreachable, allocator) in steps {
            let witness = FakeWitness { unreachable: Some(unreachable), allocator: Some(allocator) };
            let mut grants = claims.recheck_contested(&witness).unwrap_or_default();
            grants.extend(match claimed {
                Some(number) => claims.set(key(mac), at(host), &[address(number)], &witness).unwrap(),
                None => claims.remove(key(mac), at(host), &witness),
            });
            table.extend(grants.into_iter().map(|grant| ((grant.key, grant.at), grant.addresses)));
            let owners = claims.owners.addresses.clone();
            let keys = claims.macs.keys().copied().collect();
            let addresses = (0..3).map(address).collect();
            prop_assert_eq!(claims.resolve(keys, addresses, &witness), []);
            prop_assert_eq!(&owners, &claims.owners.addresses);
            let remote = table.iter().filter(|((claimed_key, at), granted)| {
                *claimed_key == key(mac) && at.peer().is_some() && granted.is_some()
            });
            prop_assert!(remote.count() <= 1);
        }
        for (key, at) in (0..3).flat_map(|mac| (0..5).map(move |host| (key(mac), at(host)))) {
            claims.remove(key, at, &FakeWitness::default());
        }
        prop_assert!(claims.macs.is_empty() && claims.addresses.is_empty() && claims.contested.is_empty());
        prop_assert!(claims.mac_counts.is_empty() && claims.address_counts.is_empty());
        prop_assert!(claims.owners.addresses.is_empty());
    }
}

fn granted(host: u8) -> Grant {
    Grant { key: key(1), at: at(host), addresses: Some(vec![address(1)]), won: vec![address(1)] }
}

fn withdrawn(host: u8) -> Grant {
    Grant { key: key(1), at: at(host), addresses: None, won: Vec::new() }
}

fn enforced() -> Claims {
    let mut claims = Claims::default();
    let unscoped = Some((0..FIRST_SCOPED).map(name).collect());
    claims.set_rights(Rights { is_enforced: true, unscoped, ..Rights::default() }, &FakeWitness::default());
    claims
}

fn name(host: u8) -> PeerName {
    PeerName::from_bytes([6, 0, 0, 0, 0, host])
}

/// Returns the location of a numbered host. Host 0 is the local one.
fn at(host: u8) -> Location {
    if host == 0 { Location::Local } else { Location::Peer(name(host)) }
}

fn key(number: u8) -> Key {
    (NET, MacAddr::from_bytes([2, 0, 0, 0, 1, number]))
}

fn address(number: u8) -> IpAddr {
    [10, 32, 0, number].into()
}
