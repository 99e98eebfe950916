//! One end of the fast datapath against a peer that does as it is told, on a virtual clock.

mod world;

use super::*;
use ring::hmac::{self, HMAC_SHA256};
use world::World;

const US: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
const PEER: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 2]);
const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 3);
const MTU: u16 = 1376;
const PORT: u16 = 6784;
const KEY: [u8; 32] = [7; 32];

/// Where the machine can be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// One of the two does not trust.
    WhySealed,
    /// Nothing was answered so far.
    Asking,
    Kernel,
    /// It was there, and probes are not answered any more.
    Fallen,
    /// The connection broke off.
    Held,
    /// It did, and there is a new one whose probes are not answered yet.
    HeldAsking,
}

/// What can happen there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Happening {
    ProbesAnswered,
    ProbesLost,
    PeerShuts,
    TrustEnds,
    SupportEnds,
    MtuDiffers,
    AddressMoves,
    AddressIsIpv6,
    NotEstablished,
    Breaks,
    EndsInOrder,
    Reconnects,
    AnotherWay,
    AMinutePasses,
}

const STATES: [State; 6] =
    [State::WhySealed, State::Asking, State::Kernel, State::Fallen, State::Held, State::HeldAsking];
const HAPPENINGS: [Happening; 14] = [
    Happening::ProbesAnswered,
    Happening::ProbesLost,
    Happening::PeerShuts,
    Happening::TrustEnds,
    Happening::SupportEnds,
    Happening::MtuDiffers,
    Happening::AddressMoves,
    Happening::AddressIsIpv6,
    Happening::NotEstablished,
    Happening::Breaks,
    Happening::EndsInOrder,
    Happening::Reconnects,
    Happening::AnotherWay,
    Happening::AMinutePasses,
];

fn bring_to(state: State) -> World {
    let mut world = World::new();
    match state {
        State::WhySealed => {
            world.conditions.they_trust = false;
            world.connect();
        }
        State::Asking => {
            world.in_use = false;
            world.connect();
            world.run_ms(300);
        }
        State::Kernel => world = World::up(),
        State::Fallen => {
            world = World::up();
            world.in_use = false;
            world.run_ms(10_000);
        }
        State::Held => {
            world = World::up();
            world.break_off(true);
        }
        State::HeldAsking => {
            world = World::up();
            world.break_off(true);
            world.run_ms(1000);
            world.in_use = false;
            world.connect();
            world.run_ms(100);
        }
    }
    world
}

/// Makes it happen and lets a moment pass; `None` where it cannot happen.
fn happen(world: &mut World, happening: Happening) -> Option<()> {
    let needs_connection = match happening {
        Happening::Reconnects | Happening::AnotherWay | Happening::AMinutePasses => false,
        Happening::ProbesAnswered
        | Happening::ProbesLost
        | Happening::PeerShuts
        | Happening::TrustEnds
        | Happening::SupportEnds
        | Happening::MtuDiffers
        | Happening::AddressMoves
        | Happening::AddressIsIpv6
        | Happening::NotEstablished
        | Happening::Breaks
        | Happening::EndsInOrder => true,
    };
    if needs_connection && !world.connected {
        return None;
    }
    match happening {
        Happening::ProbesAnswered => world.in_use = true,
        Happening::ProbesLost => world.in_use = false,
        Happening::PeerShuts => world.hear(FastDatapathMessage::Closed("no".to_owned())),
        Happening::TrustEnds => world.conditions.we_trust = false,
        Happening::SupportEnds => world.support = Err("no nft".to_owned()),
        Happening::MtuDiffers => world.conditions.their_mtu = 9000,
        Happening::AddressMoves => world.conditions.addr = Some(ELSEWHERE.into()),
        Happening::AddressIsIpv6 => world.conditions.addr = Some("2001:db8::2".parse().unwrap()),
        Happening::NotEstablished => world.conditions.established = false,
        Happening::Breaks => world.break_off(true),
        Happening::EndsInOrder => world.break_off(false),
        Happening::Reconnects => {
            world.in_use = true;
            world.connect();
        }
        Happening::AnotherWay => world.elsewhere = true,
        Happening::AMinutePasses => world.run_ms(60_000),
    }
    if world.connected {
        world.update();
    }
    world.run_ms(6000);
    Some(())
}

/// Whether the kernel carries frames to the peer's old address after that, and who is let in.
fn expected(state: State, happening: Happening) -> (bool, Option<Ipv4Addr>) {
    use Happening as H;
    use State as S;
    let carried = match (state, happening) {
        (S::WhySealed, _) => false,
        // Where it was when the connection broke off, it goes on for a minute, unless there is better.
        (S::Kernel, H::Breaks) | (S::Held, H::Reconnects) => true,
        (S::Held, H::AnotherWay | H::AMinutePasses) => false,
        // On a connection nothing counts but answers.
        (S::Asking | S::Fallen, H::ProbesAnswered | H::Reconnects) => true,
        (S::HeldAsking, H::ProbesAnswered | H::Reconnects) => true,
        (S::Kernel, H::ProbesAnswered | H::Reconnects | H::AnotherWay | H::AMinutePasses) => true,
        (S::HeldAsking, H::Breaks) => true,
        // It is proven by probes, whatever becomes of the routers' own datagrams.
        (S::Kernel, H::NotEstablished) => true,
        (S::Asking | S::Kernel | S::Fallen | S::Held | S::HeldAsking, _) => false,
    };
    let admitted = match (state, happening) {
        (S::WhySealed, _) => None,
        (_, H::TrustEnds | H::SupportEnds | H::MtuDiffers | H::AddressIsIpv6) => None,
        (_, H::EndsInOrder) => None,
        (_, H::AddressMoves) => Some(ELSEWHERE),
        (S::Held, H::AMinutePasses) => None,
        (S::Asking | S::Kernel | S::Fallen | S::Held | S::HeldAsking, _) => Some(HOST),
    };
    (carried, admitted)
}

#[test]
fn every_transition_is_as_the_table_says() {
    let mut seen = 0;
    for state in STATES {
        for happening in HAPPENINGS {
            let mut world = bring_to(state);
            if happen(&mut world, happening).is_none() {
                continue;
            }
            seen += 1;
            let found = (world.by_kernel(), world.admitted);
            let expected = expected(state, happening);
            assert_eq!(found, expected, "{state:?}, {happening:?}: {}", world.text());
            let kernel = world.fast.status() == DatapathStatus::Kernel;
            let moved = happening == Happening::AddressMoves;
            assert!(kernel == found.0 || moved, "{state:?}, {happening:?}");
        }
    }
    assert_eq!(seen, 5 * HAPPENINGS.len() + 3);
}

#[test]
fn it_takes_three_answers_and_frames_that_may_flow() {
    let mut world = World::new();
    world.conditions.established = false;
    world.connect();
    world.run_ms(5000);
    assert!(world.carried.is_empty());
    assert_eq!(world.text(), "not proven yet");
    world.conditions.established = true;
    world.update();
    assert!(world.by_kernel());
    let mut quick = World::new();
    quick.connect();
    quick.run_ms(215);
    assert!(quick.by_kernel(), "three probes 100 ms apart, and a round trip");
}

#[test]
fn nothing_is_said_before_the_address_is_proven() {
    let mut world = World::new();
    world.conditions.addr = None;
    world.connect();
    world.run_ms(5000);
    assert_eq!((world.our_offer.len(), world.sent, world.admitted), (0, 0, None));
    world.conditions.addr = Some(HOST.into());
    world.update();
    world.run_ms(1000);
    assert!(world.by_kernel());
}

#[test]
fn a_cut_is_noticed_within_four_seconds_and_its_end_too() {
    let mut world = World::up();
    world.run_ms(60_000);
    for _ in 0..3 {
        let cut = world.now - world.start;
        world.in_use = false;
        world.run_ms(4000);
        assert!(!world.by_kernel());
        assert!(world.text().contains("1426 bytes"), "{}", world.text());
        assert!(world.carried.last().unwrap().0 - cut > Duration::from_secs(2));
        world.run_ms(120_000);
        world.in_use = true;
        world.run_ms(6000);
        assert!(world.by_kernel());
        world.run_ms(61_000);
    }
}

#[test]
fn on_a_way_that_loses_one_in_five_it_stays() {
    let mut world = World::new();
    world.loses = Some(5);
    world.connect();
    world.run_ms(3_600_000);
    assert!(world.by_kernel());
    assert_eq!(world.carried.len(), 1);
}

#[test]
fn a_way_that_comes_and_goes_is_not_taken_each_time() {
    let mut world = World::up();
    for _ in 0..60 {
        world.in_use = false;
        world.run_ms(5000);
        world.in_use = true;
        world.run_ms(5000);
    }
    // To and fro each time would be 120.
    assert!(world.carried.len() < 12, "{}", world.carried.len());
    world.run_ms(60_000);
    assert!(world.by_kernel());
}

#[test]
fn who_is_held_goes_on_without_a_word_when_it_is_back() {
    let mut world = World::up();
    world.break_off(true);
    world.run_ms(20_000);
    world.connect();
    world.run_ms(10_000);
    assert_eq!((world.carried.len(), world.confirmed), (1, 1));
    assert!(world.by_kernel());
    // With a new key, and the old one is of no use.
    let open = |message: &&FastDatapathMessage| matches!(message, FastDatapathMessage::Open { .. });
    let keys: Vec<_> = world.our_offer.iter().filter(open).collect();
    assert_eq!(keys.len(), 2);
    assert_ne!(keys[0], keys[1]);
}

#[test]
fn a_probe_is_answered_once_and_only_if_it_is_whole_and_meant_for_us() {
    let mut world = World::up();
    let Some(FastDatapathMessage::Open { key, .. }) = world.our_offer.first().cloned() else {
        panic!("{:?}", world.our_offer);
    };
    let sign = |probe: VxlanProbe, key: &[u8]| -> [u8; TAG_LEN] {
        let tag = hmac::sign(&hmac::Key::new(HMAC_SHA256, key), &probe.signed());
        tag.as_ref().try_into().unwrap()
    };
    let probe = |number, len| VxlanProbe { sender: PEER, number, len };
    let whole = VxlanProbe::len_for(MTU);
    let mut take = |probe: VxlanProbe, tag: [u8; TAG_LEN]| {
        world.fast.handle_vxlan_probe(probe, &tag, MTU);
        world.fast.poll_effect()
    };
    let handle_ack = |number| Some(Effect::Send(ConnId(1), FastDatapathMessage::ProbeAck(number)));
    assert_eq!(take(probe(1, whole), sign(probe(1, whole), &key)), handle_ack(1));
    assert_eq!(take(probe(1, whole), sign(probe(1, whole), &key)), None, "a replay");
    assert_eq!(take(probe(2, whole), sign(probe(2, whole), &KEY)), None, "another key");
    assert_eq!(take(probe(3, whole), sign(probe(2, whole), &key)), None, "another number");
    assert_eq!(take(probe(4, whole - 1), sign(probe(4, whole - 1), &key)), None, "cut short");
    assert_eq!(take(probe(5, whole), sign(probe(5, whole), &key)), handle_ack(5));
    assert_eq!(take(probe(4, whole), sign(probe(4, whole), &key)), None, "overtaken");
}

#[test]
fn answers_to_what_was_not_asked_count_for_nothing() {
    let mut world = World::new();
    world.in_use = false;
    world.connect();
    for number in [0, 1, 1, 1, 99, 100, 101, u64::MAX] {
        world.hear(FastDatapathMessage::ProbeAck(number));
    }
    assert!(world.carried.is_empty());
}

#[test]
fn each_reason_is_said_in_words() {
    type Change = fn(&mut World);
    let cases: [(Change, &str); 7] = [
        (|w| (w.conditions.we_trust, w.conditions.they_trust) = (false, false), ""),
        (|w| w.conditions.we_trust = false, "by the peer only"),
        (|w| w.conditions.they_trust = false, "by us only"),
        (|w| w.support = Err("no nft".to_owned()), "no nft"),
        (|w| w.conditions.their_mtu = 9000, "--mtu is 1376 here and 9000 there"),
        (|w| w.conditions.addr = Some("2001:db8::2".parse().unwrap()), "IPv4"),
        (|w| w.hear(FastDatapathMessage::Closed("no nft".to_owned())), "peer says: no nft"),
    ];
    for (change, text) in cases {
        let mut world = World::new();
        world.connect();
        change(&mut world);
        world.update();
        world.run_ms(1);
        assert!(world.text().contains(text), "{:?}: {text}", world.text());
        assert_eq!(world.text().is_empty(), text.is_empty());
    }
}

#[test]
fn the_peer_is_told_why_if_it_waits_for_us() {
    let mut world = World::new();
    world.support = Err("no nft".to_owned());
    world.connect();
    world.update();
    assert_eq!(world.our_offer, [FastDatapathMessage::Closed("no nft".to_owned())]);
    // One that does not trust us does not wait.
    let mut alone = World::new();
    alone.conditions.they_trust = false;
    alone.connect();
    assert_eq!(alone.our_offer, []);
}
