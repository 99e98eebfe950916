//! Properties of all rings, and examples of the first division.

use proptest::prelude::*;

use super::*;

fn peer(n: u8) -> PeerName {
    PeerName::from_bytes([2, 0, 0, 0, 0, n])
}

fn pool() -> Subnet {
    "10.0.0.0/26".parse().unwrap()
}

fn addr(host: u128) -> Addr {
    Addr::from_bits(pool().first().to_bits() + host)
}

fn span(start: u128, end: u128) -> Span {
    let base = Span::of(pool()).start;
    Span { start: base + start, end: base + end }
}

fn standalone() -> Ring {
    let id = RingId { kind: RingKind::Standalone, bits: 1 };
    Ring::bootstrap(pool(), id, &BTreeSet::from([peer(1)]))
}

fn any_entries() -> impl Strategy<Value = Vec<(Addr, Entry)>> {
    let entry =
        (0..3_u32, 0..4_u32, 1..4_u8, 0..3_u32, 0..5_u32).prop_map(|(decision, version, owner, stamp, free)| Entry {
            decision,
            version,
            owner: peer(owner),
            stamp,
            free,
        });
    proptest::collection::btree_map(0..64_u32, entry, 0..12).prop_map(|mut entries| {
        entries.entry(0).or_insert(Entry { decision: 0, version: 0, owner: peer(1), stamp: 0, free: 0 });
        entries.into_iter().map(|(token, entry)| (addr(token.into()), entry)).collect()
    })
}

fn any_claims() -> impl Strategy<Value = Vec<(Addr, PeerName, Claim)>> {
    let claim = (0..3_u32, any::<bool>());
    proptest::collection::btree_map((0..64_u32, 1..4_u8), claim, 0..6).prop_map(|map| {
        map.into_iter().map(|((at, by), (stamp, held))| (addr(at.into()), peer(by), Claim { stamp, held })).collect()
    })
}

fn any_ring() -> impl Strategy<Value = Ring> {
    let decisions = proptest::collection::vec((0..64_u128, 1..20_u128, 1..4_u8), 0..3);
    (any_entries(), any_claims(), decisions).prop_map(|(entries, claims, decisions)| {
        let mut ring = ring_of(entries, claims).unwrap();
        // A decision takes whole ranges.
        for (number, (start, len, new_owner)) in (1..).zip(decisions) {
            let wanted = span(start, (start + len).min(64));
            let ranges: Vec<_> = ring.ranges().map(|(range, _)| range).collect();
            let taken: Vec<_> = ranges.into_iter().filter(|range| range.overlaps(wanted)).collect();
            ring.enact(number, &BTreeSet::from([peer(new_owner)]), &taken, peer(new_owner), true);
        }
        ring
    })
}

fn parts(entries: Vec<(Addr, Entry)>, claims: Vec<(Addr, PeerName, Claim)>) -> SavedRing {
    SavedRing { entries, claims, ..SavedRing::from_ring(&standalone()) }
}

fn ring_of(entries: Vec<(Addr, Entry)>, claims: Vec<(Addr, PeerName, Claim)>) -> Result<Ring, RingError> {
    Ring::from_parts(pool(), parts(entries, claims))
}

fn claimants(ring: &Ring, addr: Addr) -> Vec<PeerName> {
    ring.claimants(addr).collect()
}

fn merged(a: &Ring, b: &Ring) -> Ring {
    let mut ring = a.clone();
    ring.merge(b);
    ring
}

#[test]
fn a_ring_id_round_trips_through_text() {
    for kind in RingKind::ALL {
        let id = RingId { kind, bits: 0x57 };
        assert_eq!(id.to_string().parse(), Ok(id));
    }
    for text in ["", "lone", "57", "other:00000000000000000000000000000057", "lone:57"] {
        assert!(text.parse::<RingId>().is_err(), "{text}");
    }
}

proptest! {
    #[test]
    fn merging_does_not_depend_on_order_grouping_or_repetition(
        a in any_ring(), b in any_ring(), c in any_ring(),
    ) {
        prop_assert_eq!(merged(&a, &b), merged(&b, &a));
        prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
        prop_assert_eq!(merged(&a, &a), a.clone());
        prop_assert_eq!(merged(&merged(&a, &b), &b), merged(&a, &b));
    }

    #[test]
    fn every_address_has_one_owner_after_any_merge(a in any_ring(), b in any_ring()) {
        let ring = merged(&a, &b);
        prop_assert_eq!(ring.owners().values().sum::<u128>(), pool().size());
        for host in 0..64 {
            let owner = ring.owner_of(addr(host)).unwrap();
            let owns = ring.owned_by(owner).iter().any(|range| range.contains(addr(host)));
            prop_assert!(owns);
        }
    }

    #[test]
    fn free_space_hints_do_not_change_the_digest(mut ring in any_ring(), free in 0..64_u128) {
        let before = ring.digest();
        ring.set_free(peer(1), |_| free);
        prop_assert_eq!(ring.digest(), before);
    }

    #[test]
    fn a_grant_moves_exactly_its_range(
        mut ring in any_ring(), start in 0..64_u128, len in 1..64_u128,
    ) {
        let given = span(start, (start + len).min(64));
        let before = ring.clone();
        let ours = before.owned_by(peer(1)).iter().any(|range| range.intersect(given) == given);
        prop_assert_eq!(ring.grant(given, peer(1), peer(9)).is_ok(), ours);
        for host in 0..64 {
            let moved = ours && given.contains(addr(host));
            let owner = if moved { Some(peer(9)) } else { before.owner_of(addr(host)) };
            prop_assert_eq!(ring.owner_of(addr(host)), owner);
        }
        prop_assert_eq!(merged(&before, &ring).owners(), ring.owners());
    }

    #[test]
    fn founders_get_aligned_ranges_whose_sizes_differ_by_at_most_a_factor_of_two(count in 1..20_u8) {
        let founders: BTreeSet<_> = (1..=count).map(peer).collect();
        let ring = Ring::bootstrap(pool(), standalone().id, &founders);
        let sizes: Vec<_> = ring.ranges().map(|(range, _)| range.size()).collect();
        let min = sizes.iter().min().unwrap();
        let max = sizes.iter().max().unwrap();
        prop_assert!(max / min <= 2);
        prop_assert_eq!(ring.owners().len(), usize::from(count));
        for (span, _) in ring.ranges() {
            prop_assert!(span.size().is_power_of_two());
            prop_assert_eq!(span.start % span.size(), 0);
        }
    }
}

#[test]
fn three_founders_get_two_quarters_and_a_half() {
    let founders = BTreeSet::from([peer(1), peer(2), peer(3)]);
    let ring = Ring::bootstrap(pool(), standalone().id, &founders);
    assert_eq!(ring.owned_by(peer(1)), [span(0, 16)]);
    assert_eq!(ring.owned_by(peer(2)), [span(16, 32)]);
    assert_eq!(ring.owned_by(peer(3)), [span(32, 64)]);
}

#[test]
fn a_seeded_ring_depends_on_the_names_alone() {
    let names = BTreeSet::from([peer(2), peer(1)]);
    let ring = Ring::seeded(pool(), &names);
    assert_eq!(ring, Ring::seeded(pool(), &names));
    assert_ne!(ring.id(), Ring::seeded(pool(), &BTreeSet::from([peer(1)])).id());
    assert!(ring.id() < standalone().id());
}

#[test]
fn more_founders_than_addresses_leave_some_without_space() {
    let pool: Subnet = "10.0.0.0/30".parse().unwrap();
    let founders: BTreeSet<_> = (1..=9).map(peer).collect();
    let ring = Ring::bootstrap(pool, standalone().id, &founders);
    assert_eq!(ring.owners().values().sum::<u128>(), 4);
}

#[test]
fn an_operator_takeover_outranks_the_dead_peers_last_grant() {
    let mut unseen = standalone();
    unseen.grant(span(0, 64), peer(1), peer(2)).unwrap();
    let mut taken = standalone();
    assert_eq!(taken.take_over(peer(1), peer(3), Takeover::Operator), pool().size());
    assert_eq!(merged(&unseen, &taken).owned_by(peer(3)), [Span::of(pool())]);
}

#[test]
fn a_range_that_was_handed_over_counts_as_free_until_its_owner_reports() {
    let free = |ring: &Ring| ring.ranges().map(|(span, entry)| entry.free_in(span)).sum::<u128>();
    let mut ring = standalone();
    ring.take_over(peer(1), peer(2), Takeover::Owner);
    assert_eq!(free(&ring), pool().size());
    ring.set_free(peer(2), |_| 0);
    assert_eq!(free(&ring), 0);
}

#[test]
fn a_range_at_the_maximum_version_cannot_be_granted() {
    let entry = Entry { decision: 0, version: u32::MAX, owner: peer(1), stamp: 0, free: 0 };
    let mut ring = ring_of(vec![(addr(0), entry)], vec![]).unwrap();
    let granted = ring.grant(span(0, 1), peer(1), peer(2));
    assert_eq!(granted, Err(GrantError::Full));
}

#[test]
fn a_ring_with_invalid_tokens_or_founders_is_refused() {
    fn validate(founders: &[PeerName], tokens: &[u128]) -> Result<(), RingError> {
        let entry = Entry { decision: 0, version: 1, owner: peer(1), stamp: 0, free: 0 };
        let entries = tokens.iter().map(|token| (addr(*token), entry)).collect();
        Ring::from_parts(pool(), SavedRing { founders: founders.to_vec(), ..parts(entries, vec![]) })?;
        Ok(())
    }

    let founders = [peer(1)];
    assert_eq!(validate(&founders, &[0, 5]), Ok(()));
    assert_eq!(validate(&founders, &[]), Err(RingError::Start));
    assert_eq!(validate(&founders, &[1]), Err(RingError::Start));
    assert_eq!(validate(&founders, &[0, 64]), Err(RingError::Outside(addr(64))));
    assert_eq!(validate(&founders, &[0, 6, 5]), Err(RingError::Order(addr(5))));
    assert_eq!(validate(&founders, &[0, 5, 5]), Err(RingError::Order(addr(5))));
    assert_eq!(validate(&[], &[0]), Err(RingError::Founders));
    assert_eq!(validate(&[peer(1); 2], &[0]), Err(RingError::Founders));
}

#[test]
fn a_claim_lasts_until_its_claimant_withdraws_it() {
    let mut ring = standalone();
    ring.claim(addr(3), peer(2)).unwrap();
    ring.claim(addr(3), peer(1)).unwrap();
    ring.claim(addr(4), peer(1)).unwrap();
    assert_eq!(claimants(&ring, addr(3)), [peer(1), peer(2)]);
    let before = ring.clone();
    ring.withdraw(addr(3), peer(1));
    ring.withdraw(addr(3), peer(3));
    assert_eq!(claimants(&merged(&before, &ring), addr(3)), [peer(2)]);
    assert_ne!(before.digest(), ring.digest());
    ring.claim(addr(3), peer(1)).unwrap();
    assert_eq!(claimants(&merged(&before, &ring), addr(3)), [peer(1), peer(2)]);
}

#[test]
fn claims_outside_the_pool_or_out_of_order_are_refused() {
    fn validate(hosts_and_claimants: &[(u128, u8)]) -> Result<(), RingError> {
        let claim = Claim { stamp: 1, held: true };
        let entry = *standalone().entries().values().next().unwrap();
        let claims = hosts_and_claimants.iter().map(|(host, claimant)| (addr(*host), peer(*claimant), claim)).collect();
        ring_of(vec![(addr(0), entry)], claims)?;
        Ok(())
    }

    assert_eq!(validate(&[(1, 1), (1, 2), (2, 1)]), Ok(()));
    assert_eq!(validate(&[(64, 1)]), Err(RingError::Outside(addr(64))));
    assert_eq!(validate(&[(1, 2), (1, 1)]), Err(RingError::Order(addr(1))));
    assert_eq!(validate(&[(1, 1), (1, 1)]), Err(RingError::Order(addr(1))));
}

#[test]
fn a_takeover_voids_the_dead_peers_unseen_grants() {
    let mut unseen = standalone();
    unseen.grant(span(16, 32), peer(1), peer(2)).unwrap();
    let mut taken = standalone();
    let electors = BTreeSet::from([peer(3)]);
    taken.enact(1, &electors, &[span(0, 64)], peer(3), true);
    assert_eq!(merged(&unseen, &taken).owned_by(peer(3)), [Span::of(pool())]);
    assert_eq!(merged(&taken, &unseen), merged(&unseen, &taken));
    // The new owner grants part of it, and that stays.
    taken.grant(span(16, 24), peer(3), peer(4)).unwrap();
    assert_eq!(merged(&unseen, &taken).owned_by(peer(4)), [span(16, 24)]);
    assert_eq!(merged(&unseen, &taken).electorate().electors(), electors);
}
