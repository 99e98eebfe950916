//! Fixed scenarios of path selection, each with the figure that the manual gives for it.

use weft_router::Rank;
use weft_wire::control::PathOptions;

use super::*;
use crate::handover::HandoverOutcome;
use crate::peer::Settings;

const UPLINK: Wire = Wire { from: 1, to: 0, nic: Nic::Uplink };
const LAN: Wire = Wire { nic: Nic::Lan, ..UPLINK };

/// Creates hosts on wires without jitter. `adapt` changes the settings of host 1.
fn hosts(seed: u64, count: usize, adapt: impl Fn(&mut Settings)) -> World {
    let mut world = World::new(seed);
    world.net.impairments.delay_ms = 1;
    for n in 0..count {
        let mut settings = Settings::new(n);
        if n == 1 {
            adapt(&mut settings);
        }
        world.add(settings);
    }
    world
}

fn set_both_ways(world: &mut World, wire: Wire, flaw: Flaw) {
    world.net.wires.flaws.extend([(wire, flaw), (wire.back(), flaw)]);
}

fn delayed(ms: u64) -> Flaw {
    Flaw { delay: Duration::from_millis(ms), ..Flaw::default() }
}

fn is_over_tcp(world: &World) -> [bool; 2] {
    [(0, 1), (1, 0)].map(|(from, to)| world.paths_between(from, to)[0].is_tcp)
}

fn terminations(world: &World) -> u64 {
    world.peers.iter().filter_map(|peer| peer.up.as_ref()).map(|up| up.status().counters().terminations).sum()
}

#[test]
fn links_and_routes_converge_to_the_best_paths_after_wires_change() {
    for seed in [0, 3] {
        paths(seed, Broken::Nothing);
    }
}

#[test]
fn a_link_stays_on_narrow_udp_and_moves_to_tcp_once_datagrams_of_the_base_size_are_dropped() {
    let mut traffic = Traffic::begin(hosts(1, 2, |_| {}));
    for (limit, needs_tcp) in [(550, false), (300, true)] {
        set_both_ways(&mut traffic.world, UPLINK, Flaw { limit: Some(limit), ..Flaw::default() });
        traffic.wait_until_best();
        assert_eq!(is_over_tcp(&traffic.world), [needs_tcp; 2]);
    }
}

#[test]
fn a_better_path_is_taken_within_thirty_seconds() {
    let flaws = [
        Flaw { is_dead: true, ..Flaw::default() },
        Flaw { udp_loss: 100, tcp_loss: 100, ..Flaw::default() },
        Flaw { blocks_udp: true, ..Flaw::default() },
        delayed(60),
    ];
    for (seed, flaw) in (0..).zip(flaws) {
        let mut world = hosts(seed, 2, |_| {});
        world.net.wires.lans.extend([(0, 0), (1, 0)]);
        set_both_ways(&mut world, UPLINK, delayed(10));
        let mut traffic = Traffic::begin(world);
        for flaw in [Flaw::default(), flaw, Flaw::default()] {
            set_both_ways(&mut traffic.world, LAN, flaw);
            let took = traffic.wait_until_best();
            println!("{flaw:?}: {took:?}");
            assert!(took <= Duration::from_secs(30), "{flaw:?}: {took:?}");
        }
        assert_eq!(terminations(&traffic.world), 0);
    }
}

#[test]
fn hosts_fall_back_to_tcp_and_return_without_losing_their_link() {
    for seed in 0..10 {
        let mut world = World::with_peers(seed, 2);
        world.connect(1, 0);
        world.settle();
        let direction = if seed % 2 == 0 { (0, 1) } else { (1, 0) };
        for is_cut in [true, false, true] {
            world.net.udp_cut.clear();
            if is_cut {
                world.net.udp_cut.insert(direction);
            }
            for _ in 0..600 {
                world.run_ms(100);
                assert!(world.frames_pass(0, 1), "{}", world.replay_hint());
            }
            assert_eq!(is_over_tcp(&world), [is_cut; 2]);
            assert_eq!(world.net.pipes.len(), if is_cut { 4 } else { 2 });
            world.exchange_frames();
        }
    }
}

#[test]
fn an_idle_link_is_called_lossy_for_a_minute_after_its_repair_or_for_five_after_long_loss() {
    for (seed, lossy_secs, tcp_loss, limit) in
        [(1, 60, 0, 60), (2, 300, 100, 60), (3, 7200, 0, 300), (4, 7200, 100, 300)]
    {
        let mut world = Traffic::begin(hosts(seed, 2, |_| {})).world;
        world.run_secs(120);
        set_both_ways(&mut world, UPLINK, Flaw { udp_loss: 100, tcp_loss, ..Flaw::default() });
        world.run_secs(lossy_secs);
        assert!([0, 1].iter().any(|n| world.connection_errors(*n).concat().contains("UDP loses")), "{seed}");
        set_both_ways(&mut world, UPLINK, Flaw::default());
        world.run_secs(limit);
        assert_eq!([0, 1].map(|n| world.connection_errors(n).concat()), ["", ""], "{seed}");
    }
}

#[test]
fn udp_that_answers_again_is_not_reported_as_blocked_during_its_hold_down() {
    let mut world = World::with_peers(1, 2);
    world.connect(1, 0);
    world.settle();
    // Each relapse doubles the hold-down, so that the last one outlasts the pause between two probes.
    for repaired_secs in [120, 120, 20] {
        world.net.udp_cut.insert((0, 1));
        world.run_secs(15);
        assert!(world.connection_errors(0).concat().contains("open UDP port"));
        world.net.udp_cut.clear();
        world.run_secs(repaired_secs);
    }
    assert!(world.paths_between(0, 1).iter().any(|path| !path.is_tcp && matches!(path.rank, Rank::HeldDown(_))));
    assert_eq!(world.connection_errors(0), [""; 0]);
}

#[test]
fn hosts_that_never_had_udp_keep_their_stream_over_handovers_and_get_another_when_it_breaks() {
    let mut world = World::with_peers(1, 2);
    world.net.udp_cut.extend([(0, 1), (1, 0)]);
    world.connect(1, 0);
    assert!(world.settle() < Duration::from_secs(4));
    let pipes: Vec<_> = world.net.pipes.keys().copied().collect();
    for n in [0, 1, 0, 1] {
        assert!(world.hand_over(n, HandoverOutcome::Done));
        world.exchange_frames();
        world.run_secs(40);
        assert!(world.net.pipes.keys().eq(&pipes));
    }
    for _ in 0..10 {
        world.break_a_pipe();
        world.run_secs(1);
        world.settle();
        assert_eq!(is_over_tcp(&world), [true; 2]);
    }
}

#[test]
fn floods_avoid_a_lossy_link() {
    let mut traffic = Traffic::begin(hosts(2, 3, |_| {}));
    let lossy = Flaw { udp_loss: 130, tcp_loss: 130, ..Flaw::default() };
    traffic.world.net.wires.flaws.insert(Wire { from: 1, to: 2, nic: Nic::Uplink }, lossy);
    traffic.wait_until_best();
    for _ in 0..20 {
        traffic.world.exchange_frames();
    }
}

#[test]
fn a_reset_of_the_control_connection_loses_no_frame_and_no_gossip() {
    for seed in 0..10 {
        let Traffic { mut world, containers } = Traffic::begin(hosts(seed, 2, |_| {}));
        let mut sent = Vec::new();
        for tick in 0..300 {
            if tick == 20 {
                world.launch(0);
                world.run_ms(seed * 5);
                world.break_a_pipe();
            }
            if tick == 150 {
                assert!(world.hand_over(usize::from(seed % 2 == 0), HandoverOutcome::Done));
            }
            let from = tick % 2;
            let to = 1 - from;
            sent.push((world.send_frame(containers[from], Some(containers[to])).unwrap(), to));
            world.run_ms(10);
        }
        assert!(sent.iter().all(|(frame, to)| world.model.deliveries(*frame, *to, world.peers[*to].run) == 1));
        world.launch(1);
        world.run_secs(300);
        world.settle();
        assert_eq!((terminations(&world), world.net.pipes.len()), (0, 0));
    }
}

#[test]
fn a_dead_router_is_disconnected_within_a_second_and_a_half() {
    let mut world = Traffic::begin(hosts(1, 2, |_| {})).world;
    world.kill(1, false);
    world.run_ms(1500);
    assert!(world.peers[0].up().router().connected().is_empty());
}

#[test]
fn hosts_behind_nats_stay_linked_without_the_public_host() {
    let mut world = hosts(1, 3, |_| {});
    world.net.wires.behind_nat.extend([1, 2]);
    let mut traffic = Traffic::begin(world);
    traffic.wait_until_best();
    let world = &mut traffic.world;
    world.kill(0, true);
    // Longer than keys and names live without a control connection.
    world.run_secs(600);
    world.launch(1);
    world.settle();
    assert_eq!(world.route(1, 2), Ok(vec![1, 2]));
}

#[test]
fn no_route_leads_through_a_host_that_does_not_relay_and_through_a_metered_one_only_as_a_last_resort() {
    let dead = Flaw { is_dead: true, ..Flaw::default() };
    let direct = Wire { from: 0, to: 2, nic: Nic::Uplink };
    for relays in [false, true] {
        let mut world = hosts(1, 3, |settings| {
            settings.relays = relays;
            settings.path_options.is_metered = relays;
        });
        set_both_ways(&mut world, direct, delayed(150));
        let mut traffic = Traffic::begin(world);
        for _ in 0..20 {
            traffic.round();
        }
        assert_eq!(traffic.world.route(0, 2), Ok(vec![0, 2]));
        set_both_ways(&mut traffic.world, direct, dead);
        for _ in 0..10 {
            traffic.round();
        }
        assert_eq!(traffic.world.route(0, 2).ok(), relays.then(|| vec![0, 1, 2]));
        assert_eq!(traffic.world.route(2, 1), Ok(vec![2, 1]));
    }
}

#[test]
fn either_end_can_force_tcp_at_launch_or_by_a_handover() {
    for forcing in [0, 1] {
        let mut world = Traffic::begin(hosts(1, 2, |_| {})).world;
        for is_tcp_only in [true, false] {
            world.peers[forcing].settings.path_options.is_tcp_only = is_tcp_only;
            assert!(world.hand_over(forcing, HandoverOutcome::Done));
            world.run_secs(30);
            assert_eq!(is_over_tcp(&world), [is_tcp_only; 2]);
            assert_eq!(world.paths_between(0, 1).iter().any(|path| path.rank == Rank::Forbidden), is_tcp_only);
            world.exchange_frames();
        }
        assert_eq!(terminations(&world), 0);
    }
    let mut world = hosts(1, 2, |settings| settings.path_options.is_tcp_only = true);
    world.connect(1, 0);
    assert!(world.settle() < Duration::from_secs(1));
    assert_eq!(is_over_tcp(&world), [true; 2]);
}

/// Hosts that lack processor time see all their links as slow.
#[test]
fn a_delay_on_all_links_adds_little_traffic_and_changes_most_costs_only_if_it_lasts() {
    const HOSTS: usize = 16;
    const LINKS: usize = HOSTS * (HOSTS - 1);
    let mut world = Traffic::begin(hosts(1, HOSTS, |_| {})).world;
    world.run_secs(30);
    let start = world.net.traffic.bytes;
    world.run_secs(15);
    let idle_bytes = world.net.traffic.bytes - start;

    for (from, to) in world.ordered_pairs() {
        world.net.wires.flaws.insert(Wire { from, to, nic: Nic::Uplink }, delayed(10));
    }
    let start = world.net.traffic.bytes;
    world.run_secs(15);
    let bytes = world.net.traffic.bytes - start;
    assert!(bytes < 8 * idle_bytes, "{bytes} bytes, and {idle_bytes} when idle");
    // The links that notice it first still have the full rate.
    assert!(costly_links(&world) < LINKS / 4);

    world.run_secs(30);
    assert_eq!(costly_links(&world), LINKS);
}

#[test]
fn no_link_takes_tcp_when_a_delay_on_all_links_ends() {
    let mut world = Traffic::begin(hosts(1, 12, |_| {})).world;
    for (from, to) in world.ordered_pairs() {
        world.net.wires.flaws.insert(Wire { from, to, nic: Nic::Uplink }, delayed(50));
    }
    world.run_secs(40);
    world.net.wires.flaws.clear();
    for _ in 0..60 {
        world.run_secs(1);
        for (from, to) in world.ordered_pairs() {
            assert!(!world.paths_between(from, to)[0].is_tcp, "from {from} to {to}");
        }
    }
    assert_eq!(costly_links(&world), 0);
}

fn costly_links(world: &World) -> usize {
    let links = world.peers.iter().flat_map(|peer| peer.up().router().own_links().into_values());
    links.filter(|link| link.cost > 0).count()
}

/// Measures both directions of one link, with all headers, over an hour that begins ten minutes after the last frame.
#[test]
#[ignore = "needs time"]
fn an_idle_link_costs_under_forty_megabytes_a_day_and_a_metered_one_under_ten() {
    let far = delayed(25);
    let cases = [
        ("clean", Flaw::default(), 1),
        ("far", far, 1),
        ("jitter", far, 30),
        ("3 % loss", Flaw { udp_loss: 15, tcp_loss: 15, ..far }, 1),
        ("12 % loss", Flaw { udp_loss: 60, tcp_loss: 60, ..far }, 1),
        ("40 % loss of UDP", Flaw { udp_loss: 225, ..far }, 1),
        ("narrow", Flaw { limit: Some(1200), ..far }, 1),
        ("UDP blocked", Flaw { blocks_udp: true, ..far }, 1),
    ];
    for (case, flaw, jitter) in cases {
        for (is_metered, most) in [(false, 40), (true, 10)] {
            let mut world =
                hosts(1, 2, |settings| settings.path_options = PathOptions { is_metered, is_tcp_only: false });
            world.net.impairments.delay_ms = jitter;
            // Each host has a second address that the other cannot reach.
            world.net.wires.lans.extend([(0, 0), (1, 1)]);
            set_both_ways(&mut world, UPLINK, flaw);
            let mut world = Traffic::begin(world).world;
            world.skips_checks = true;
            world.run_secs(600);
            let before = world.net.traffic.bytes;
            world.run_secs(3600);
            let megabytes = (world.net.traffic.bytes - before) as f64 * 24.0 / 1e6;
            println!("{case}, metered {is_metered}: {megabytes:.1} MB a day");
            assert!(megabytes < f64::from(most), "{case}, metered {is_metered}: {megabytes:.1} MB a day");
            assert_eq!(terminations(&world), 0);
        }
    }
}

#[test]
fn among_equally_near_paths_the_one_that_carries_whole_packets_wins() {
    let mut world = hosts(1, 2, |_| {});
    world.net.wires.lans.extend([(0, 0), (1, 0)]);
    set_both_ways(&mut world, UPLINK, Flaw { limit: Some(1200), ..Flaw::default() });
    let mut traffic = Traffic::begin(world);
    traffic.wait_until_best();
    assert_eq!(traffic.world.paths_between(1, 0)[0].address, traffic.world.net.wires.address(0, Nic::Lan));
}
