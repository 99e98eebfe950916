//! Tests of one allocator with scripted messages, for cases that the simulated cluster rarely produces.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use super::cluster::{config, name};
use crate::addr::Span;
use crate::message::{Denial, Message};
use crate::requests::RequestError;
use crate::ring::{MAX_ENTRIES, Ring, RingId, RingKind, SavedRing, Takeover};
use crate::{Addr, Allocator, BootstrapMode, ContainerId, Digest, Event, RequestId, RequestOutcome, Subnet};

/// An address that peer 1 owns.
const REMOTE_ADDR: &str = "10.0.0.200";

/// Returns the fixed instant at which all tests start.
#[expect(clippy::disallowed_methods, reason = "all times are counted from one")]
fn start() -> Instant {
    use std::sync::OnceLock;
    static START: OnceLock<Instant> = OnceLock::new();
    *START.get_or_init(Instant::now)
}

fn after(ms: u64) -> Instant {
    start() + Duration::from_millis(ms)
}

fn addr(text: &str) -> Addr {
    text.parse().unwrap()
}

fn pool() -> Subnet {
    "10.0.0.0/24".parse().unwrap()
}

/// Returns the allocator of peer 0, in a ring that peers 0 and 1 founded. Peers 1 and 2 are reachable.
fn allocator() -> Allocator {
    let config = config(0, pool(), BootstrapMode::Seed(vec![name(0), name(1)]), 1);
    let mut allocator = Allocator::new(config, None, [0; 32], start()).unwrap();
    allocator.set_reachable(BTreeSet::from([name(1), name(2)]), start());
    allocator.prime(RequestId(1), start());
    drain(&mut allocator);
    allocator
}

fn drain(allocator: &mut Allocator) -> Vec<Event> {
    std::iter::from_fn(|| allocator.poll_event()).collect()
}

fn sent(events: &[Event]) -> Vec<(PeerName, Message)> {
    let mut messages = Vec::new();
    for event in events {
        if let Event::Send { to, bytes } = event {
            messages.push((*to, Message::parse(bytes, pool()).unwrap()));
        }
    }
    messages
}

fn deliver(allocator: &mut Allocator, from: usize, message: &Message) -> Vec<Event> {
    deliver_at(allocator, from, message, start())
}

fn deliver_at(allocator: &mut Allocator, from: usize, message: &Message, now: Instant) -> Vec<Event> {
    let bytes = message.emit(pool());
    allocator.handle_message(name(from), &bytes, now).unwrap();
    drain(allocator)
}

fn deliver_ring(allocator: &mut Allocator, from: usize, ring: &Ring) -> Vec<Event> {
    let ring = Some(ring.clone());
    deliver(allocator, from, &Message::Ring { nonce: 0, ring })
}

fn claimants(allocator: &Allocator, addr: Addr) -> Vec<PeerName> {
    allocator.replica.ring.as_ref().unwrap().claimants(addr).collect()
}

/// Returns the neighbours whose barriers the events open.
fn opened(events: &[Event]) -> Vec<PeerName> {
    let mut neighbours = Vec::new();
    for event in events {
        if let Event::Synced { peer } = event {
            neighbours.push(*peer);
        }
    }
    neighbours
}

fn outcome(events: &[Event]) -> Option<Result<RequestOutcome, RequestError>> {
    for event in events {
        if let Event::Answer { result, .. } = event {
            return Some(result.clone());
        }
    }
    None
}

/// Makes a container hold an address, by claiming it.
fn hold(allocator: &mut Allocator, container: &str, addr: Addr) {
    let prefix = pool().prefix();
    let container = ContainerId::new(container).unwrap();
    allocator.claim(RequestId(99), container, addr, prefix, start());
    drain(allocator);
}

/// Returns the nonce of the last ring request sent to a peer.
fn last_sync_nonce(events: &[Event], peer: usize) -> Option<u32> {
    for (to, message) in sent(events).into_iter().rev() {
        if let Message::Sync { nonce, .. } = message
            && to == name(peer)
        {
            return Some(nonce);
        }
    }
    None
}

/// Returns peer 0's allocator, which holds one address, and a ring in which peer 2 has taken over all of peer 0's
/// ranges.
fn taken_over() -> (Allocator, Ring) {
    let mut allocator = allocator();
    hold(&mut allocator, "c", addr("10.0.0.1"));
    let mut ring = allocator.replica.ring.clone().unwrap();
    ring.take_over(name(0), name(2), Takeover::Operator);
    (allocator, ring)
}

#[test]
fn a_peer_with_an_older_ring_or_none_is_sent_ours() {
    let mut allocator = allocator();
    let older = allocator.replica.ring.clone();
    let mut newer = older.clone().unwrap();
    newer.take_over(name(1), name(2), Takeover::Owner);
    let events = deliver_ring(&mut allocator, 2, &newer);
    assert_eq!(sent(&events), []);
    assert!(matches!(events[0], Event::Persist(_)));
    let events = deliver(&mut allocator, 1, &Message::Ring { nonce: 0, ring: older });
    let [(to, Message::Ring { ring: Some(back), .. })] = &sent(&events)[..] else {
        panic!("{events:?}");
    };
    assert_eq!((*to, back.digest()), (name(1), newer.digest()));
    let events = deliver(&mut allocator, 1, &Message::Ring { nonce: 0, ring: None });
    assert_eq!(sent(&events).len(), 1);
}

#[test]
fn a_message_about_another_ring_is_answered_with_ours_and_does_nothing() {
    let mut allocator = allocator();
    let before = allocator.digest();
    let ring = RingId { kind: RingKind::Standalone, bits: 1 };
    let addrs = vec!["10.0.0.7".parse().unwrap()];
    let subnet = pool();
    for message in [Message::Space { ring, subnet }, Message::Claim { ring, addrs }] {
        let events = sent(&deliver(&mut allocator, 1, &message));
        assert!(matches!(events[..], [(to, Message::Ring { ring: Some(_), .. })] if to == name(1)));
    }
    assert_eq!(allocator.digest(), before);
}

#[test]
fn a_freed_address_is_granted_only_when_no_other_is_left() {
    for grants_small_shares in [false, true] {
        let config = config(0, pool(), BootstrapMode::Seed(vec![name(0)]), 1);
        let mut allocator = Allocator::new(config, None, [0; 32], start()).unwrap();
        allocator.set_reachable(BTreeSet::from([name(1)]), start());
        allocator.prime(RequestId(1), start());
        allocator.replica.listing.grants_small_shares = grants_small_shares;
        let former = addr("10.0.0.250");
        allocator.replica.allocations.give_out_last(former);

        let ring = |allocator: &Allocator| allocator.replica.ring.clone().unwrap();
        let request = Message::Space { ring: ring(&allocator).id(), subnet: pool() };
        for _ in 0..100 {
            deliver(&mut allocator, 1, &request);
            if ring(&allocator).owner_of(former) != Some(name(0)) {
                break;
            }
        }
        let hosts = (1..=254).map(|last| addr(&format!("10.0.0.{last}")));
        assert_eq!(hosts.filter(|host| ring(&allocator).owner_of(*host) == Some(name(0))).count(), 0);
    }
}

#[test]
fn a_claim_denial_is_accepted_only_from_the_owner() {
    let (mut allocator, ring) = taken_over();
    let id = ring.id();
    deliver_ring(&mut allocator, 2, &ring);
    assert_eq!(allocator.status().unsettled.len(), 1);
    let addrs = vec!["10.0.0.1".parse().unwrap()];
    let taken = Message::Taken { ring: id, addrs, why: Denial::InUse };
    assert_eq!(deliver(&mut allocator, 1, &taken), []);
    let events = deliver(&mut allocator, 2, &taken);
    assert!(matches!(events[0], Event::Persist(_)));
    assert!(matches!(&events[1], Event::Conflict { holder, .. } if *holder == name(2)));
    // A repeated message changes nothing.
    assert_eq!(deliver(&mut allocator, 2, &taken), []);
}

#[test]
fn no_new_address_is_given_while_one_is_unsettled() {
    let mut allocator = allocator();
    let mine = "10.0.0.1".parse().unwrap();
    allocator.claim(RequestId(2), ContainerId::new("c").unwrap(), mine, 24, start());
    drain(&mut allocator);
    let mut ring = allocator.replica.ring.clone().unwrap();
    ring.grant(Span::one(mine), name(0), name(2)).unwrap();
    let id = ring.id();
    let digest = ring.digest();
    deliver_ring(&mut allocator, 2, &ring);
    allocator.allocate(RequestId(3), ContainerId::new("d").unwrap(), None, start());
    assert_eq!(drain(&mut allocator), []);
    assert_eq!(allocator.digest(), digest);
    let taken = Message::Taken { ring: id, addrs: vec![mine], why: Denial::InUse };
    let events = deliver(&mut allocator, 2, &taken);
    assert!(events.iter().any(|event| matches!(event, Event::Answer { result: Ok(_), .. })), "{events:?}");
}

#[test]
fn each_address_of_a_claim_is_granted_or_denied_separately() {
    let mut allocator = allocator();
    let mine: Addr = "10.0.0.1".parse().unwrap();
    allocator.claim(RequestId(2), ContainerId::new("c").unwrap(), mine, 24, start());
    drain(&mut allocator);
    let ring = allocator.replica.ring.as_ref().unwrap().id();
    let free: Addr = "10.0.0.2".parse().unwrap();
    let addrs = vec![mine, free, addr(REMOTE_ADDR)];
    let events = deliver(&mut allocator, 2, &Message::Claim { ring, addrs });
    let [(_, Message::Ring { ring: Some(updated), .. }), (_, Message::Taken { addrs, why, .. })] = &sent(&events)[..]
    else {
        panic!("{events:?}");
    };
    assert_eq!(updated.owner_of(free), Some(name(2)));
    assert_eq!(updated.owner_of(mine), Some(name(0)));
    assert_eq!((&addrs[..], *why), (&[mine][..], Denial::InUse));
    assert!(matches!(events[0], Event::Persist(_)));
}

#[test]
fn malformed_messages_and_our_own_are_counted_and_change_nothing() {
    let mut allocator = allocator();
    let before = allocator.saved();
    let start_message = Message::Start.emit(pool());
    for (from, bytes) in [(1, &b"nonsense"[..]), (1, &[]), (0, &start_message)] {
        let result = allocator.handle_message(name(from), bytes, start());
        assert!(result.is_err());
        assert_eq!(drain(&mut allocator), []);
    }
    assert_eq!(allocator.status().malformed, 3);
    assert_eq!(allocator.saved(), before);
}

#[test]
fn a_merge_that_exceeds_the_entry_limit_is_refused() {
    let mut allocator = Allocator::new(
        config(0, "10.0.0.0/8".parse().unwrap(), BootstrapMode::Seed(vec![name(0)]), 1),
        None,
        [0; 32],
        start(),
    )
    .unwrap();
    allocator.prime(RequestId(1), start());
    let pool = allocator.replica.config.pool;
    let ours = allocator.replica.ring.clone().unwrap();
    let entry = ours.entries()[&pool.first()];

    // Two full rings with different tokens: one has the even offsets, the other the odd ones.
    for (parity, accepted) in [(0, true), (1, false)] {
        let mut entries = vec![(pool.first(), entry)];
        for n in 1..u128::try_from(MAX_ENTRIES).unwrap() {
            entries.push((Addr::from_bits(pool.first().to_bits() + 2 * n + parity), entry));
        }
        let ring = Some(Ring::from_parts(pool, SavedRing { entries, ..SavedRing::from_ring(&ours) }).unwrap());
        let bytes = Message::Ring { nonce: 0, ring }.emit(pool);
        let result = allocator.handle_message(name(1), &bytes, start());
        assert_eq!(result.is_ok(), accepted, "{result:?}");
    }
}

#[test]
fn an_awaited_peer_is_settled_only_once_its_ring_is_merged() {
    // A standalone ring is replaced by that of peers 0 and 1, which peer 1 sends.
    let config = config(5, pool(), BootstrapMode::Consensus(None), 0);
    let mut loser = Allocator::new(config, None, [0; 32], start()).unwrap();
    loser.prime(RequestId(1), start());
    loser.set_reachable(BTreeSet::from([name(2)]), start());
    drain(&mut loser);
    loser.handle_connected(name(1), start());
    let nonce = last_sync_nonce(&drain(&mut loser), 1).unwrap();
    let ring = allocator().replica.ring.unwrap();
    let answer = Message::Ring { nonce, ring: Some(ring.clone()) };
    let events = deliver(&mut loser, 1, &answer);
    let id = ring.id();
    let digest = ring.digest();
    let adopted = Message::Adopted { ring: id, digest };
    assert!(sent(&events).contains(&(name(1), adopted.clone())));
    assert!(sent(&events).contains(&(name(2), adopted)));

    let late = after(5000);
    assert_eq!(opened(&deliver_at(&mut loser, 1, &Message::Settled { ring: id, digest }, late)), []);
    let mut with_claim = ring;
    with_claim.claim(addr(REMOTE_ADDR), name(2)).unwrap();
    let events = deliver_at(&mut loser, 2, &Message::Settled { ring: id, digest: with_claim.digest() }, late);
    assert_eq!(opened(&events), []);
    assert_eq!(last_sync_nonce(&events, 2), Some(0), "peer 2 is asked for its ring");
    // Peer 2's claim is now known, and stays contested as long as the address's owner is reachable.
    let events = deliver_at(&mut loser, 2, &Message::Ring { nonce: 0, ring: Some(with_claim.clone()) }, late);
    assert_eq!(opened(&events), []);
    with_claim.withdraw(addr(REMOTE_ADDR), name(2));
    let ring = Some(with_claim);
    let events = deliver_at(&mut loser, 2, &Message::Ring { nonce: 0, ring }, late);
    assert_eq!(opened(&events), [name(1)]);
}

#[test]
fn an_owner_grants_no_address_to_one_peer_that_another_claims() {
    let mut allocator = allocator();
    let claimed = addr("10.0.0.7");
    let mut ring = allocator.replica.ring.clone().unwrap();
    ring.claim(claimed, name(2)).unwrap();
    deliver_ring(&mut allocator, 2, &ring);
    let ring = ring.id();
    let claim = Message::Claim { ring, addrs: vec![claimed] };
    let events = sent(&deliver(&mut allocator, 1, &claim));
    assert!(matches!(events[..], [(_, Message::Taken { .. })]), "{events:?}");
    let events = sent(&deliver(&mut allocator, 2, &claim));
    assert!(matches!(events[..], [(_, Message::Ring { .. })]), "{events:?}");
    let owner = allocator.replica.ring.unwrap().owner_of(claimed);
    assert_eq!(owner, Some(name(2)));
}

#[test]
fn of_two_claimants_the_smaller_name_is_granted_the_address() {
    let mut allocator = allocator();
    let claimed = addr("10.0.0.7");
    let mut ring = allocator.replica.ring.clone().unwrap();
    ring.claim(claimed, name(2)).unwrap();
    ring.claim(claimed, name(1)).unwrap();
    deliver_ring(&mut allocator, 2, &ring);
    let ring = ring.id();
    let addrs = vec![claimed];
    let claim = Message::Claim { ring, addrs };
    let events = sent(&deliver(&mut allocator, 2, &claim));
    assert!(matches!(events[..], [(_, Message::Taken { .. })]), "{events:?}");
    deliver(&mut allocator, 1, &claim);
    let owner = allocator.replica.ring.unwrap().owner_of(claimed);
    assert_eq!(owner, Some(name(1)));
}

#[test]
fn an_owned_address_that_a_reachable_peer_claims_is_not_allocated() {
    let mut allocator = allocator();
    let mut ring = allocator.replica.ring.clone().unwrap();
    for host in 1..127 {
        let claimed = Addr::from_bits(pool().first().to_bits() + host);
        ring.claim(claimed, name(2)).unwrap();
    }
    deliver_ring(&mut allocator, 2, &ring);
    let wanted = ContainerId::new("c").unwrap();
    allocator.allocate(RequestId(2), wanted.clone(), None, start());
    let free = Ok(RequestOutcome::Address { addr: addr("10.0.0.127"), prefix: 24 });
    assert_eq!(outcome(&drain(&mut allocator)), Some(free));
    let seven = addr("10.0.0.7");
    allocator.claim(RequestId(3), wanted.clone(), seven, 24, start());
    let refused = Err(RequestError::InUse { addr: seven, peer: name(2) });
    assert_eq!(outcome(&drain(&mut allocator)), Some(refused));
    // The claim of an unreachable peer is ignored.
    allocator.set_reachable(BTreeSet::from([name(1)]), start());
    allocator.claim(RequestId(4), wanted, seven, 24, start());
    assert_eq!(outcome(&drain(&mut allocator)), Some(Ok(RequestOutcome::Claimed)));
}

#[test]
fn a_new_claim_reaches_the_neighbour_before_its_barrier_opens() {
    let (mut allocator, ring) = taken_over();
    allocator.set_reachable(BTreeSet::from([name(1)]), start());
    deliver_ring(&mut allocator, 1, &ring);
    allocator.handle_connected(name(1), start());
    let first = last_sync_nonce(&drain(&mut allocator), 1).unwrap();
    let events = deliver(&mut allocator, 1, &Message::Same { nonce: first });
    assert_eq!(opened(&events), [], "the owner may be reachable");
    let mut now = after(3000);
    allocator.handle_timeout(now);
    let events = drain(&mut allocator);
    assert!(matches!(events[0], Event::Persist(_)));
    let mine = addr("10.0.0.1");
    assert_eq!(claimants(&allocator, mine), [name(0)]);
    let second = last_sync_nonce(&events, 1).unwrap();
    now += Duration::from_millis(100);
    let events = deliver_at(&mut allocator, 1, &Message::Same { nonce: first }, now);
    assert_eq!(opened(&events), []);
    now += Duration::from_millis(100);
    let events = deliver_at(&mut allocator, 1, &Message::Same { nonce: second }, now);
    assert_eq!(opened(&events), [], "other peers may not have received the claim");
    now = after(6000);
    allocator.handle_timeout(now);
    assert_eq!(opened(&drain(&mut allocator)), [name(1)]);
    // The owner is back and keeps the address.
    allocator.set_reachable(BTreeSet::from([name(1), name(2)]), now);
    let messages = sent(&drain(&mut allocator));
    let [(to, Message::Claim { ring, addrs })] = &messages[..] else {
        panic!("{messages:?}");
    };
    assert_eq!((*to, &addrs[..]), (name(2), &[mine][..]));
    let taken = Message::Taken { ring: *ring, addrs: addrs.clone(), why: Denial::InUse };
    deliver_at(&mut allocator, 2, &taken, now);
    assert_eq!(claimants(&allocator, mine), []);
    assert_eq!(allocator.status().conflicts.len(), 1);
}

#[test]
fn of_two_reachable_claimants_the_larger_name_loses_the_address() {
    for (other, kept) in [(7, true), (2, false)] {
        let config = config(5, pool(), BootstrapMode::Consensus(None), 0);
        let mut allocator = Allocator::new(config, None, [0; 32], start()).unwrap();
        hold(&mut allocator, "c", addr(REMOTE_ADDR));
        allocator.set_reachable(BTreeSet::from([name(other)]), start());
        let mut ring = self::allocator().replica.ring.unwrap();
        ring.claim(addr(REMOTE_ADDR), name(other)).unwrap();
        deliver_ring(&mut allocator, other, &ring);
        allocator.handle_timeout(after(3000));
        allocator.handle_timeout(after(3001));
        let conflicts = allocator.status().conflicts;
        let lost: Vec<_> = conflicts.iter().map(|conflict| (conflict.addr, conflict.holder)).collect();
        let expected = [(addr(REMOTE_ADDR), name(other))];
        assert_eq!(lost, if kept { &[][..] } else { &expected });
        let ring = allocator.replica.ring.unwrap();
        assert_eq!(ring.is_claimed_by(addr(REMOTE_ADDR), name(5)), kept);
    }
}

#[test]
fn a_claim_of_an_unknown_peer_keeps_a_new_barrier_closed_for_the_grace_period() {
    let mut allocator = allocator();
    let mut ring = allocator.replica.ring.clone().unwrap();
    ring.claim(addr("10.0.0.7"), name(9)).unwrap();
    deliver_ring(&mut allocator, 1, &ring);
    allocator.handle_connected(name(1), start());
    let nonce = last_sync_nonce(&drain(&mut allocator), 1).unwrap();
    let events = deliver(&mut allocator, 1, &Message::Same { nonce });
    assert_eq!(opened(&events), []);
    let mut events = Vec::new();
    let mut at = start();
    while opened(&events).is_empty() && at < after(5000) {
        (at, _) = allocator.poll_timeout().unwrap();
        allocator.handle_timeout(at);
        events.extend(drain(&mut allocator));
    }
    assert_eq!((opened(&events), at), (vec![name(1)], after(3000)));
}

#[test]
fn a_reply_from_an_earlier_connection_opens_no_barrier() {
    let mut allocator = allocator();
    allocator.handle_connected(name(1), start());
    let nonce = last_sync_nonce(&drain(&mut allocator), 1).unwrap();
    let bytes = Message::Same { nonce }.emit(pool());
    allocator.handle_message(name(1), &bytes, start()).unwrap();
    allocator.handle_disconnected(name(1), start());
    allocator.handle_connected(name(1), start());
    assert_eq!(opened(&drain(&mut allocator)), []);
}

#[test]
fn a_rings_digest_differs_from_the_none_digest() {
    assert_ne!(allocator().digest(), Digest::NONE);
}

#[test]
fn handing_over_drops_all_holdings_and_fails_pending_requests() {
    let mut allocator = allocator();
    hold(&mut allocator, "c", addr("10.0.0.1"));
    allocator.claim(RequestId(2), ContainerId::new("d").unwrap(), addr(REMOTE_ADDR), 24, start());
    drain(&mut allocator);
    assert_eq!(allocator.hand_over(&[].into(), start()), Some(name(1)));
    let events = drain(&mut allocator);
    assert_eq!(outcome(&events), Some(Err(RequestError::HandedOver)));
    assert_eq!(allocator.holders().count(), 0);
    let Event::Persist(saved) = &events[0] else {
        panic!("{events:?}");
    };
    assert_eq!(saved.allocations, []);
}
