//! Tests which connections are admitted or refused, and the status that both ends show.

use std::time::Duration;

use weft_wire::PeerUid;
use weft_wire::control::RefusalReason;

use super::net::{Net, config, psk, refusals, target};
use crate::{Config, ConnectionState, Event, PeerInfo, TargetState};

#[test]
fn one_connect_makes_an_established_connection_both_ends_agree_on() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(1);
    assert!(net.established(0, 1));
    let ours = &net.statuses(0)[0];
    assert_eq!((ours.state, ours.outbound), (ConnectionState::Established, true));
    assert_eq!(ours.address(), "10.0.0.2:6783");
    assert_eq!(ours.peer.as_ref().unwrap().1.as_str(), "n1");
    assert_eq!(ours.rtt, Some(Duration::from_millis(20)));
    assert_eq!(ours.info(), "");
    assert!(!net.statuses(1)[0].outbound);
    let targets = net.nodes[0].router.targets();
    assert_eq!(targets[0].state, TargetState::Connected);
    assert_eq!(net.nodes[0].router.routes().unicast[&net.nodes[1].name], net.nodes[1].name);
}

#[test]
fn a_release_before_0_5_0_is_refused_with_the_upgrade_step_whoever_dials() {
    for (version, is_refused) in [
        ("0.1.0", true),
        ("0.4.0", true),
        ("0.4.9-rc.1", true),
        ("0.5.0", false),
        ("0.10.0", false),
        ("1.0.0", false),
        ("nightly", false),
    ] {
        for (from, to) in [(0, "n1"), (1, "n0")] {
            let mut net = Net::new([config(0), Config { version: version.to_owned(), ..config(1) }]);
            net.connect(from, to);
            net.run_secs(1);
            assert_eq!(net.established(0, 1), !is_refused, "{version}");
            if !is_refused {
                continue;
            }
            for node in &net.nodes {
                assert_eq!(refusals(node)[0], "n1 runs a weft older than 0.5.0: upgrade it to 0.5.0 first");
            }
            assert_eq!(net.failure(0).reason.and_then(|reason| reason.refusal()), Some(RefusalReason::Version));
        }
    }
}

#[test]
fn simultaneous_dials_leave_one_connection_without_a_disconnect() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.connect(1, "n0");
    net.run_secs(1);
    assert!(net.established(0, 1));
    net.run_secs(600);
    assert!(net.established(0, 1));
    assert_eq!(net.pipes(), 2, "the two ends of one connection");
    for n in 0..2 {
        assert_eq!((net.disconnects(n), net.dials(n)), (0, 1));
        assert_eq!(net.statuses(n).len(), 1, "{:?}", net.statuses(n));
    }
    // The connection that the smaller key dialled is kept.
    let smaller = if key(0) < key(1) { 0 } else { 1 };
    assert!(net.statuses(smaller)[0].outbound);
    assert!(!net.statuses(1 - smaller)[0].outbound);
}

#[test]
fn a_dial_that_comes_later_never_replaces_an_established_connection() {
    for (first, second) in [(0, 1), (1, 0)] {
        let mut net = Net::of(2);
        net.connect(first, &format!("n{second}"));
        net.run_secs(5);
        net.connect(second, &format!("n{first}"));
        net.run_secs(100);
        assert!(net.established(0, 1));
        assert!(net.statuses(first)[0].outbound);
        assert_eq!((net.disconnects(0), net.disconnects(1)), (0, 0));
        assert_eq!(net.count(0, |event| matches!(event, Event::Connected { .. })), 1);
        assert_eq!((net.dials(0), net.dials(1)), (1, 1));
        assert_eq!(net.pipes(), 2);
    }
}

#[test]
fn a_second_target_of_a_connected_peer_is_not_dialled_again() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.connect(0, "10.0.0.2");
    net.run_secs(120);
    assert!(net.established(0, 1));
    assert_eq!((net.dials(0), net.pipes()), (2, 2));
    let states: Vec<_> = net.nodes[0].router.targets().iter().map(|t| t.state).collect();
    assert_eq!(states, [TargetState::Connected; 2]);
    assert_eq!(net.statuses(0).len(), 1);
}

#[test]
fn a_wrong_password_shows_on_both_ends_and_retries_cause_no_lockout() {
    let mut net = Net::new([with_password(0, "one"), with_password(1, "two")]);
    net.connect(0, "n1");
    net.run_secs(1);
    let dialled = net.failure(0);
    assert_eq!(
        dialled.info(),
        "wrong password (peer says: the two passwords differ; both ends need the same --password)"
    );
    assert!(dialled.retry_at.is_some());
    let accepted = net.failure(1);
    assert_eq!(accepted.info(), "wrong password: the two passwords differ; both ends need the same --password");
    assert!(!accepted.outbound);
    net.run_secs(600);
    assert!(net.failure(0).info().starts_with("wrong password (peer says"), "{}", net.failure(0).info());
    assert!((5..=16).contains(&net.dials(0)), "{}", net.dials(0));
    assert_eq!(net.pipes(), 0);
}

#[test]
fn repeated_wrong_passwords_lock_the_address_out_for_a_while() {
    let mut net = Net::new([with_password(0, "one"), with_password(1, "two")]);
    for _ in 0..4 {
        // Each `weft connect` dials at once, without a back-off.
        net.connect(0, "n1");
        net.run_secs(1);
    }
    assert!(net.failure(0).info().contains("not answering after wrong passwords"), "{}", net.failure(0).info());
    assert!(refusals(&net.nodes[1]).last().unwrap().contains("10.0.0.1 is not answered for 30 s"));
    net.run_secs(31);
    net.connect(0, "n1");
    net.run_secs(1);
    assert!(net.failure(0).info().starts_with("wrong password"), "{}", net.failure(0).info());
}

#[test]
fn once_the_password_is_right_the_failure_is_forgotten() {
    let mut net = Net::new([with_password(0, "one"), with_password(1, "two")]);
    net.connect(0, "n1");
    net.run_secs(1);
    net.restart(0, Config { uid: PeerUid(7), ..with_password(0, "two") }, false);
    net.connect(0, "n1");
    net.run_secs(1);
    assert!(net.established(0, 1));
    assert_eq!((net.statuses(0).len(), net.statuses(1).len()), (1, 1));
}

#[test]
fn another_cluster_and_a_one_sided_password_are_reported_on_both_ends() {
    let other = Config { cluster: "other".to_owned(), ..config(1) };
    for (config1, words) in [(other, "other cluster"), (with_password(1, "two"), "password on one side only")] {
        let mut net = Net::new([config(0), config1]);
        net.nodes[0].router.start_pairing(Default::default());
        net.connect(0, "n1");
        net.run_secs(1);
        for n in 0..2 {
            assert!(net.failure(n).info().starts_with(words), "{}", net.failure(n).info());
        }
        net.run_secs(60);
        assert!(!net.established(0, 1));
    }
}

#[test]
fn overlapping_pools_are_refused_and_disjoint_ones_are_accepted() {
    let mut net = Net::new([config(0), with_pools(&["10.40.0.0/16"])]);
    net.connect(0, "n1");
    net.run_secs(1);
    for n in 0..2 {
        let info = net.failure(n).info();
        assert!(info.starts_with("address ranges differ") && info.contains("10.40.0.0/16"), "{info}");
    }
    for apart in [&[][..], &["10.32.0.0/12", "172.30.0.0/16"], &["10.48.0.0/12"]] {
        let mut net = Net::new([config(0), with_pools(apart)]);
        net.connect(0, "n1");
        net.run_secs(1);
        assert!(net.established(0, 1), "{apart:?}");
    }
}

#[test]
fn a_second_peer_with_the_same_name_is_refused_while_the_first_is_connected() {
    let namesake = Config { name: config(1).name, ..config(2) };
    let mut net = Net::new([config(0), config(1), namesake]);
    net.connect(1, "n0");
    net.run_secs(1);
    net.connect(2, "n0");
    net.run_secs(30);
    assert!(net.established(0, 1));
    assert_eq!(net.disconnects(0), 0);
    let info = net.failure(2).info();
    assert!(info.starts_with("name clash (peer says: with 10.0.0.2:"), "{info}");
    assert!(net.failure(0).info().starts_with("name clash: with 10.0.0.2:"));
}

#[test]
fn a_peer_with_our_own_name_is_refused() {
    let mut net = Net::new([config(0), Config { name: config(0).name, ..config(1) }]);
    net.connect(0, "n1");
    net.run_secs(1);
    assert!(net.failure(0).info().starts_with("name clash"), "{}", net.failure(0).info());
    assert!(net.failure(1).info().starts_with("name clash"), "{}", net.failure(1).info());
}

#[test]
fn of_two_clones_the_one_that_started_first_keeps_its_connections() {
    for (earlier, later) in [(1, 2), (2, 1)] {
        let [first, second] = [1, 2].map(|n| Config {
            uid: PeerUid(n as u64),
            started: if n == earlier { 1000 } else { 2000 },
            ..config(1)
        });
        let mut net = Net::new([config(0), first, second]);
        net.connect(1, "n0");
        net.run_secs(2);
        assert!(net.established(0, 1));
        net.connect(2, "n0");
        net.run_secs(3);
        let message = refusals(&net.nodes[later]).first().cloned().unwrap();
        assert!(message.starts_with("with 10.0.0."), "{message}");
        let status = net.statuses(earlier);
        assert_eq!(status[0].state, ConnectionState::Established, "{status:?}");
        net.run_secs(300);
        assert_eq!(net.statuses(earlier)[0].state, ConnectionState::Established);
        let connected = net.count(later, |event| matches!(event, Event::Connected { .. }));
        assert_eq!(connected, usize::from(later == 1), "nobody is told it was connected who was not");
        let changes = net.disconnects(0);
        assert_eq!(changes, usize::from(later == 1), "it settles at once and for good");
    }
}

#[test]
fn two_clones_refuse_each_other() {
    let mut net = Net::new([config(0), Config { uid: PeerUid(9), ..config(0) }]);
    net.connect(0, "n1");
    net.run_secs(1);
    for n in 0..2 {
        assert!(net.failure(n).info().contains("reset --identity"), "{}", net.failure(n).info());
    }
}

#[test]
fn an_address_that_leads_to_ourselves_is_kept_and_dialled_once_a_minute() {
    let mut net = Net::of(1);
    net.connect(0, "n0");
    net.run_secs(50);
    assert_eq!(net.dials(0), 1);
    // The address is retried, since it may have moved to another host.
    net.run_secs(550);
    let dials = net.dials(0);
    assert!((8..=10).contains(&dials), "{dials}");
    let failure = net.failure(0);
    assert!(failure.info().starts_with("cannot connect to ourselves"), "{}", failure.info());
    assert_eq!(failure.retry_at, None);
    assert_eq!(net.nodes[0].router.targets()[0].state, TargetState::Suspended);
    net.connect(0, "n0");
    assert_eq!(net.dials(0), dials + 1);
}

#[test]
fn a_connection_over_the_limit_is_refused_and_existing_ones_stay() {
    let limited = Config { conn_limit: 1, ..config(0) };
    let mut net = Net::new([limited, config(1), config(2)]);
    net.connect(1, "n0");
    net.run_secs(1);
    net.connect(2, "n0");
    net.connect(0, "n2");
    net.run_secs(60);
    assert!(net.established(0, 1));
    assert!(!net.established(0, 2));
    assert!(net.failure(2).info().starts_with("connection limit reached (peer says"), "{}", net.failure(2).info());
    assert_eq!(net.dials(0), 0, "no use in dialling what would be refused");
    // The slot becomes free when the first peer leaves.
    net.nodes[1].router.shutdown(net.now);
    net.process_events(1);
    net.nodes[1].alive = false;
    net.run_secs(90);
    assert!(net.established(0, 2));
}

#[test]
fn a_peer_that_restarts_after_closing_tcp_reconnects_at_the_first_dial() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(120);
    net.restart(1, Config { uid: PeerUid(999), ..config(1) }, false);
    net.run_secs(3);
    assert!(net.established(0, 1));
    assert_eq!(net.disconnects(0), 1);
}

#[test]
fn a_peer_that_restarts_without_closing_tcp_is_admitted_once_its_old_run_stays_silent() {
    for dialler in [0, 1] {
        let mut net = Net::of(2);
        net.connect(0, "n1");
        net.run_secs(62);
        // The clock of the machine went back: it must not matter.
        net.restart(1, Config { uid: PeerUid(1), started: 5, ..config(1) }, true);
        net.run(Duration::from_millis(500));
        net.connect(1, "n0");
        if dialler == 0 {
            net.nodes[1].router.forget(&[target("n0")], net.now);
            net.nodes[1].log.clear();
            net.run_secs(25);
        } else {
            net.run_secs(7);
        }
        assert!(net.established(0, 1), "{:?}", net.statuses(0));
    }
}

#[test]
fn a_connection_reset_at_one_end_only_is_established_again() {
    for dialler in [0, 1] {
        let mut net = Net::of(2);
        net.connect(dialler, &format!("n{}", 1 - dialler));
        net.run_secs(62);
        net.reset_one_end(dialler);
        net.run_secs(10);
        assert!(net.established(0, 1), "{:?}", net.statuses(dialler));
    }
}

#[test]
fn forgetting_a_target_stops_its_dials_and_keeps_its_connection() {
    let mut net = Net::of(3);
    net.connect(0, "n1");
    net.run_secs(1);
    net.cut.insert((0, 2));
    net.connect(0, "n2");
    net.run_secs(5);
    assert!(net.failure(0).info().starts_with("no answer from n2"));
    net.nodes[0].router.forget(&[target("n1"), target("n2")], net.now);
    net.process_events(0);
    assert!(net.nodes[0].router.targets().is_empty());
    let dials = net.dials(0);
    net.run_secs(200);
    assert!(net.established(0, 1));
    assert_eq!(net.dials(0), dials);
    assert_eq!(net.statuses(0).len(), 1);
    assert_eq!(net.count(0, |event| *event == Event::TargetsChanged), 3);
}

#[test]
fn replacing_targets_drops_the_others() {
    let mut net = Net::of(3);
    net.connect(0, "n1");
    net.nodes[0].router.connect(&[target("n2")], true, net.now);
    net.process_events(0);
    let targets = net.nodes[0].router.targets();
    assert_eq!(targets.iter().map(|t| t.target.to_string()).collect::<Vec<_>>(), ["n2"]);
    net.run_secs(5);
    assert!(!net.established(0, 1), "its dial was under way");
    assert!(net.established(0, 2));
}

#[test]
fn a_flood_of_connections_from_one_host_does_not_keep_others_out() {
    let mut net = Net::of(2);
    let mut taken = 0;
    for n in 0..500_u16 {
        let from = std::net::SocketAddr::from(([192, 0, 2, 1], 1000 + n));
        taken += usize::from(net.nodes[1].router.handle_accepted(from, net.now).is_some());
        net.process_events(1);
    }
    assert!(taken <= 20, "{taken}");
    net.connect(0, "n1");
    net.run_secs(1);
    assert!(net.established(0, 1));
    net.run_secs(15);
    assert_eq!(net.statuses(1).len(), 1, "those that said nothing are gone without a trace");
}

#[test]
fn discovery_makes_one_connection_between_each_pair_of_peers() {
    let mut net = Net::of(6);
    net.gossip_addresses();
    net.run_secs(30);
    for a in 0..6 {
        for b in (0..6).filter(|b| *b != a) {
            assert!(net.established(a, b), "{a} {b}: {:?}", net.statuses(a));
        }
        assert_eq!(net.disconnects(a), 0);
    }
    assert_eq!(net.pipes(), 6 * 5);
    let dials: usize = (0..6).map(|n| net.dials(n)).sum();
    net.run_secs(300);
    assert_eq!((0..6).map(|n| net.dials(n)).sum::<usize>(), dials);
    assert!(dials < 20, "{dials} dials for 15 connections");
}

#[test]
fn discovery_tries_the_next_address_when_one_leads_to_another_peer() {
    let mut net = Net::of(3);
    let info = PeerInfo { addresses: vec![net.nodes[1].addr, net.nodes[2].addr], ..PeerInfo::default() };
    for connected in [false, true] {
        // In the first round the wrong address makes a new connection; in the second it duplicates that connection.
        let peer = net.nodes[2].name;
        net.nodes[0].router.handle_peer_info(peer, info.clone(), net.now);
        net.process_events(0);
        net.run_secs(30);
        assert!(net.established(0, 1) && net.established(0, 2), "{connected}");
        net.nodes[0].router.handle_peer_gone(peer, net.now);
        net.cut.insert((0, 2));
        net.run_secs(30);
        net.cut.clear();
        assert!(!net.established(0, 2));
    }
}

#[test]
fn discovery_keeps_to_the_limit_and_can_be_switched_off() {
    let mut net = Net::new([Config { conn_limit: 2, ..config(0) }, config(1), config(2), config(3)]);
    net.gossip_addresses();
    net.run_secs(100);
    assert_eq!(net.nodes[0].router.connected().len(), 2);
    assert!(net.established(1, 2) && net.established(2, 3) && net.established(1, 3));

    let mut net = Net::new((0..3).map(|n| Config { discovery: false, ..config(n) }));
    net.gossip_addresses();
    net.run_secs(100);
    assert_eq!(net.pipes(), 0);
}

#[test]
fn refusals_are_counted_by_their_reason() {
    let mut net = Net::new([with_password(0, "one"), with_password(1, "two")]);
    net.connect(0, "n1");
    net.run_secs(1);
    for (n, is_dialler) in [(0, true), (1, false)] {
        let refusals = net.count(n, |event| {
            matches!(event, Event::Refused { reason: RefusalReason::WrongPassword, by_peer, .. } if *by_peer == is_dialler)
        });
        assert_eq!(refusals, 1, "node {n}");
    }
}

#[test]
fn a_wrong_password_is_not_reported_once_the_peers_are_connected() {
    let mut net = Net::new([with_password(0, "old"), with_password(1, "new")]);
    net.connect(0, "n1");
    net.run_secs(60);
    assert!(net.failure(0).info().contains("password"));
    let both = ["old", "new"].into_iter().filter_map(psk);
    net.nodes[0].router.set_passwords(both.collect());
    net.connect(1, "n0");
    for _ in 0..100 {
        net.run_secs(1);
        let states: Vec<_> = net.statuses(0).iter().map(|status| status.state).collect();
        assert!(net.established(0, 1) && states.len() == 1, "{states:?}");
    }
}

fn with_pools(pools: &[&str]) -> Config {
    Config { pools: pools.iter().map(|pool| (*pool).to_owned()).collect(), ..config(1) }
}

fn with_password(n: u8, password: &str) -> Config {
    Config { psks: psk(password).into_iter().collect(), ..config(n) }
}

fn key(n: u8) -> [u8; 32] {
    *config(n).identity.public()
}

#[test]
fn a_connection_that_works_in_one_direction_only_is_replaced_by_a_new_one() {
    for (dialler, other) in [(0, 1), (1, 0)] {
        for blocked_direction in [(0, 1), (1, 0)] {
            let mut net = Net::of(2);
            net.connect(dialler, &format!("n{other}"));
            net.run_secs(10);
            net.dropped_directions.insert(blocked_direction);
            net.connect(dialler, &format!("10.0.0.{}", other + 1));
            net.run_secs(3);
            let connected = [0, 1].map(|n| net.count(n, |event| matches!(event, Event::Connected { .. })));
            assert_eq!(connected, [2; 2], "{dialler} {blocked_direction:?}");
        }
    }
}
