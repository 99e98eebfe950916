//! Tests one end of the fast datapath against a scripted peer, on a virtual clock.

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

/// The states that a test can put the fast datapath into.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// One end does not trust the underlay.
    Untrusted,
    /// No probe has been acknowledged yet.
    Probing,
    Kernel,
    /// The kernel was in use, and probes are no longer acknowledged.
    FallenBack,
    /// The connection broke off while the kernel was in use.
    Held,
    /// The datapath is held, and the probes of a new connection are not acknowledged yet.
    HeldProbing,
}

/// The inputs that the transition table applies to each state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Input {
    ProbesAnswered,
    ProbesLost,
    PeerCloses,
    TrustEnds,
    SupportEnds,
    MtuDiffers,
    AddressMoves,
    AddressIsIpv6,
    NotEstablished,
    Breaks,
    EndsCleanly,
    Reconnects,
    AnotherRoute,
    AMinutePasses,
}

const STATES: [State; 6] =
    [State::Untrusted, State::Probing, State::Kernel, State::FallenBack, State::Held, State::HeldProbing];
const INPUTS: [Input; 14] = [
    Input::ProbesAnswered,
    Input::ProbesLost,
    Input::PeerCloses,
    Input::TrustEnds,
    Input::SupportEnds,
    Input::MtuDiffers,
    Input::AddressMoves,
    Input::AddressIsIpv6,
    Input::NotEstablished,
    Input::Breaks,
    Input::EndsCleanly,
    Input::Reconnects,
    Input::AnotherRoute,
    Input::AMinutePasses,
];

fn bring_to(state: State) -> World {
    let mut world = World::new();
    match state {
        State::Untrusted => {
            world.conditions.they_trust = false;
            world.connect();
        }
        State::Probing => {
            world.probes_pass = false;
            world.connect();
            world.run_ms(300);
        }
        State::Kernel => world = World::up(),
        State::FallenBack => {
            world = World::up();
            world.probes_pass = false;
            world.run_ms(10_000);
        }
        State::Held => {
            world = World::up();
            world.break_off(true);
        }
        State::HeldProbing => {
            world = World::up();
            world.break_off(true);
            world.run_ms(1000);
            world.probes_pass = false;
            world.connect();
            world.run_ms(100);
        }
    }
    world
}

/// Applies an input and lets six seconds pass; `None` if the input is impossible in this state.
fn apply(world: &mut World, input: Input) -> Option<()> {
    let needs_connection = match input {
        Input::Reconnects | Input::AnotherRoute | Input::AMinutePasses => false,
        Input::ProbesAnswered
        | Input::ProbesLost
        | Input::PeerCloses
        | Input::TrustEnds
        | Input::SupportEnds
        | Input::MtuDiffers
        | Input::AddressMoves
        | Input::AddressIsIpv6
        | Input::NotEstablished
        | Input::Breaks
        | Input::EndsCleanly => true,
    };
    if needs_connection && !world.connected {
        return None;
    }
    match input {
        Input::ProbesAnswered => world.probes_pass = true,
        Input::ProbesLost => world.probes_pass = false,
        Input::PeerCloses => world.receive(FastDatapathMessage::Closed("no".to_owned())),
        Input::TrustEnds => world.conditions.we_trust = false,
        Input::SupportEnds => world.support = Err("no nft".to_owned()),
        Input::MtuDiffers => world.conditions.their_mtu = 9000,
        Input::AddressMoves => world.conditions.addr = Some(ELSEWHERE.into()),
        Input::AddressIsIpv6 => world.conditions.addr = Some("2001:db8::2".parse().unwrap()),
        Input::NotEstablished => world.conditions.established = false,
        Input::Breaks => world.break_off(true),
        Input::EndsCleanly => world.break_off(false),
        Input::Reconnects => {
            world.probes_pass = true;
            world.connect();
        }
        Input::AnotherRoute => world.has_other_route = true,
        Input::AMinutePasses => world.run_ms(60_000),
    }
    if world.connected {
        world.update();
    }
    world.run_ms(6000);
    Some(())
}

/// Returns the expected outcome: whether the kernel forwards frames to the peer's original address, and which address
/// is admitted.
fn expected(state: State, input: Input) -> (bool, Option<Ipv4Addr>) {
    use Input as H;
    use State as S;
    let uses_kernel = match (state, input) {
        (S::Untrusted, _) => false,
        // A kernel that was in use when the connection broke off stays in use for a minute, unless there is another
        // route.
        (S::Kernel, H::Breaks) | (S::Held, H::Reconnects) => true,
        (S::Held, H::AnotherRoute | H::AMinutePasses) => false,
        // While there is a connection, only acknowledged probes bring the kernel into use.
        (S::Probing | S::FallenBack, H::ProbesAnswered | H::Reconnects) => true,
        (S::HeldProbing, H::ProbesAnswered | H::Reconnects) => true,
        (S::Kernel, H::ProbesAnswered | H::Reconnects | H::AnotherRoute | H::AMinutePasses) => true,
        (S::HeldProbing, H::Breaks) => true,
        // The probes prove the kernel's path, whatever becomes of the routers' own datagrams.
        (S::Kernel, H::NotEstablished) => true,
        (S::Probing | S::Kernel | S::FallenBack | S::Held | S::HeldProbing, _) => false,
    };
    let admitted = match (state, input) {
        (S::Untrusted, _) => None,
        (_, H::TrustEnds | H::SupportEnds | H::MtuDiffers | H::AddressIsIpv6) => None,
        (_, H::EndsCleanly) => None,
        (_, H::AddressMoves) => Some(ELSEWHERE),
        (S::Held, H::AMinutePasses) => None,
        (S::Probing | S::Kernel | S::FallenBack | S::Held | S::HeldProbing, _) => Some(HOST),
    };
    (uses_kernel, admitted)
}

#[test]
fn every_state_transition_matches_the_table() {
    let mut seen = 0;
    for state in STATES {
        for input in INPUTS {
            let mut world = bring_to(state);
            if apply(&mut world, input).is_none() {
                continue;
            }
            seen += 1;
            let found = (world.uses_kernel(), world.admitted);
            let expected = expected(state, input);
            assert_eq!(found, expected, "{state:?}, {input:?}: {}", world.text());
            let kernel = world.fast.status() == DatapathStatus::Kernel;
            let moved = input == Input::AddressMoves;
            assert!(kernel == found.0 || moved, "{state:?}, {input:?}");
        }
    }
    assert_eq!(seen, 5 * INPUTS.len() + 3);
}

#[test]
fn the_kernel_is_used_after_three_acks_on_an_established_link() {
    let mut world = World::new();
    world.conditions.established = false;
    world.connect();
    world.run_ms(5000);
    assert!(world.switches.is_empty());
    assert_eq!(world.text(), "not proven yet");
    world.conditions.established = true;
    world.update();
    assert!(world.uses_kernel());
    let mut quick = World::new();
    quick.connect();
    quick.run_ms(215);
    assert!(quick.uses_kernel(), "three probes 100 ms apart, and a round trip");
}

#[test]
fn no_offer_is_sent_before_the_address_is_proven() {
    let mut world = World::new();
    world.conditions.addr = None;
    world.connect();
    world.run_ms(5000);
    assert_eq!((world.sent_messages.len(), world.sent, world.admitted), (0, 0, None));
    world.conditions.addr = Some(HOST.into());
    world.update();
    world.run_ms(1000);
    assert!(world.uses_kernel());
}

#[test]
fn a_cut_path_is_left_within_four_seconds_and_used_again_once_restored() {
    let mut world = World::up();
    world.run_ms(60_000);
    for _ in 0..3 {
        let cut = world.now - world.start;
        world.probes_pass = false;
        world.run_ms(4000);
        assert!(!world.uses_kernel());
        assert!(world.text().contains("1426 bytes"), "{}", world.text());
        assert!(world.switches.last().unwrap().0 - cut > Duration::from_secs(2));
        world.run_ms(120_000);
        world.probes_pass = true;
        world.run_ms(6000);
        assert!(world.uses_kernel());
        world.run_ms(61_000);
    }
}

#[test]
fn the_kernel_stays_in_use_with_twenty_per_cent_loss() {
    let mut world = World::new();
    world.loses_every = Some(5);
    world.connect();
    world.run_ms(3_600_000);
    assert!(world.uses_kernel());
    assert_eq!(world.switches.len(), 1);
}

#[test]
fn a_flapping_path_is_damped() {
    let mut world = World::up();
    for _ in 0..60 {
        world.probes_pass = false;
        world.run_ms(5000);
        world.probes_pass = true;
        world.run_ms(5000);
    }
    // Switching at every change would make 120.
    assert!(world.switches.len() < 12, "{}", world.switches.len());
    world.run_ms(60_000);
    assert!(world.uses_kernel());
}

#[test]
fn a_held_peer_that_reconnects_keeps_the_kernel_datapath() {
    let mut world = World::up();
    world.break_off(true);
    world.run_ms(20_000);
    world.connect();
    world.run_ms(10_000);
    assert_eq!((world.switches.len(), world.confirmed), (1, 1));
    assert!(world.uses_kernel());
    // The new connection has a new probe key.
    let keys: Vec<_> =
        world.sent_messages.iter().filter(|message| matches!(message, FastDatapathMessage::Open { .. })).collect();
    assert_eq!(keys.len(), 2);
    assert_ne!(keys[0], keys[1]);
}

#[test]
fn a_probe_is_acknowledged_once_and_only_if_full_size_and_authentic() {
    let mut world = World::up();
    let Some(FastDatapathMessage::Open { key, .. }) = world.sent_messages.first().cloned() else {
        panic!("{:?}", world.sent_messages);
    };
    let full_len = VxlanProbe::len_for(MTU);
    let mut deliver = |probe: VxlanProbe, tag: [u8; TAG_LEN]| {
        world.fast.handle_vxlan_probe(probe, &tag, MTU);
        world.fast.poll_effect()
    };
    assert_eq!(deliver(probe(1, full_len), sign(probe(1, full_len), &key)), Some(ack(1)));
    assert_eq!(deliver(probe(1, full_len), sign(probe(1, full_len), &key)), None, "a replay");
    assert_eq!(deliver(probe(2, full_len), sign(probe(2, full_len), &KEY)), None, "another key");
    assert_eq!(deliver(probe(3, full_len), sign(probe(2, full_len), &key)), None, "another number");
    assert_eq!(deliver(probe(4, full_len - 1), sign(probe(4, full_len - 1), &key)), None, "cut short");
    assert_eq!(deliver(probe(5, full_len), sign(probe(5, full_len), &key)), Some(ack(5)));
    assert_eq!(deliver(probe(4, full_len), sign(probe(4, full_len), &key)), None, "overtaken");
}

fn probe(number: u64, len: u16) -> VxlanProbe {
    VxlanProbe { sender: PEER, number, len }
}

fn sign(probe: VxlanProbe, key: &[u8]) -> [u8; TAG_LEN] {
    let tag = hmac::sign(&hmac::Key::new(HMAC_SHA256, key), &probe.signed());
    tag.as_ref().try_into().unwrap()
}

fn ack(number: u64) -> Effect {
    Effect::Send(ConnId(1), FastDatapathMessage::ProbeAck(number))
}

#[test]
fn duplicate_acks_and_acks_for_unsent_probes_are_ignored() {
    let mut world = World::new();
    world.probes_pass = false;
    world.connect();
    for number in [0, 1, 1, 1, 99, 100, 101, u64::MAX] {
        world.receive(FastDatapathMessage::ProbeAck(number));
    }
    assert!(world.switches.is_empty());
}

#[test]
fn the_status_explains_each_unmet_precondition() {
    type Change = fn(&mut World);
    let cases: [(Change, &str); 7] = [
        (|world| (world.conditions.we_trust, world.conditions.they_trust) = (false, false), ""),
        (|world| world.conditions.we_trust = false, "by the peer only"),
        (|world| world.conditions.they_trust = false, "by us only"),
        (|world| world.support = Err("no nft".to_owned()), "no nft"),
        (|world| world.conditions.their_mtu = 9000, "--mtu is 1376 here and 9000 there"),
        (|world| world.conditions.addr = Some("2001:db8::2".parse().unwrap()), "IPv4"),
        (|world| world.receive(FastDatapathMessage::Closed("no nft".to_owned())), "peer says: no nft"),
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
fn the_peer_is_sent_the_reason_only_if_it_expects_an_offer() {
    let mut world = World::new();
    world.support = Err("no nft".to_owned());
    world.connect();
    world.update();
    assert_eq!(world.sent_messages, [FastDatapathMessage::Closed("no nft".to_owned())]);
    // A peer that does not trust the underlay expects no offer.
    let mut alone = World::new();
    alone.conditions.they_trust = false;
    alone.connect();
    assert_eq!(alone.sent_messages, []);
}
