//! Networks with a password: it is replaced, and hosts are revoked or forgotten, while some hosts are away.

use serde_json::json;
use weft_api::types::Forget;
use weft_gossip::Kind;
use weft_peer::{FailureKind, Input, PasswordOrigin};
use weft_router::Psk;

use super::{Network, assert_says, document, policy, settings};
use crate::commands::Request;

#[test]
fn a_host_that_was_away_learns_a_new_password_and_either_one_launches_a_host_after_the_removal() {
    let mut network = Network::with_password(3);
    let containers = [0, 1, 2].map(|n| network.attach(n, &format!("c{n}"), &[]));
    let new = password(2);
    network.world.stop(2);
    network.run(1, |peer, now| peer.add_password(new.clone(), PasswordOrigin::Generated, now));
    network.settle();
    assert_eq!(accepting_hosts(&network, 0), [2, 2]);

    network.start(2);
    network.settle();
    assert!(network.reaches(containers[0], containers[2]));
    assert_eq!(accepting_hosts(&network, 2), [3, 3]);

    network.run(0, |peer, now| peer.remove_password(&first_password().id().to_string(), false, now));
    let refusal = network.refusal(0, |peer, now| peer.remove_password(&new.id().to_string(), false, now));
    assert_eq!((refusal.kind, refusal.error.as_str()), (FailureKind::Taken, "it is the only one"));
    for password in [first_password(), new] {
        relaunch(&mut network, 1, password);
        network.settle();
        assert!(network.reaches(containers[0], containers[1]));
    }
}

#[test]
fn no_change_is_lost_when_all_hosts_are_launched_with_a_new_password() {
    let mut network = Network::with_password(3);
    network.apply(0, &[policy("db", "db")]);
    network.world.stop(0);
    network.apply(1, &[policy("late", "db")]);
    network.world.stop(1);
    network.world.stop(2);
    for n in [0, 2] {
        relaunch(&mut network, n, password(2));
    }
    network.settle();
    assert_eq!(network.objects(0), ["policy default/db", "policy default/late"]);
}

#[test]
fn hosts_that_missed_a_revocation_keep_their_own_changes_and_drop_those_of_the_revoked_host() {
    let [revoking, staying, revoked, away, also_away] = [0, 1, 2, 3, 4];
    let mut network = Network::with_password(5);
    let containers = [0, 1, 2, 3, 4].map(|n| network.attach(n, &format!("c{n}"), &[]));
    network.apply(revoking, &[policy("db", "db")]);
    let new = password(2);
    for n in [away, also_away] {
        network.world.stop(n);
        network.world.peers[n].settings.targets.push(revoked);
    }
    network.run(revoking, |peer, now| peer.revoke(&["n2".to_owned()], &new, false, now));
    for n in [away, also_away] {
        network.start(n);
    }
    network.settle();
    network.apply(away, &[policy("own", "db")]);
    assert_eq!(network.objects(revoked), ["policy default/db", "policy default/own"]);

    // The revoked host changes all that it can, and the hosts that were away follow it.
    let first = network.world.peers[revoking].name;
    let foreign_range = "10.50.0.0/16".parse().unwrap();
    for name in ["own", "db"] {
        network.remove(revoked, Kind::Policy, name);
    }
    let service = document("Service", "foreign", &json!({ "ports": [80], "labels": { "a": "b" } }));
    network.apply(revoked, &[policy("foreign", "db"), service]);
    network.run(revoked, |peer, now| peer.add_password(password(3), PasswordOrigin::Generated, now));
    network.run(revoked, |peer, now| peer.add_pool(foreign_range, now));
    network.run(revoked, |peer, now| peer.remove_peer(&first.to_string(), now));
    for n in [away, also_away] {
        assert_eq!(network.objects(n), ["policy default/foreign", "service foreign"]);
        let report = network.world.peers[n].up().status().report(network.world.now_at(n));
        assert!(report.all_pools().any(|pool| pool.range == foreign_range), "n{n}");
    }
    network.run(revoked, |peer, now| peer.revoke(&["n4".to_owned()], &password(4), false, now));

    // The two that were away connect to each other before they reach the rest of the network.
    for n in [away, also_away] {
        network.world.stop(n);
        network.world.net.cut.extend([(n, revoking), (revoking, n), (n, staying), (staying, n)]);
    }
    network.world.peers[also_away].settings.targets = vec![away];
    for n in [away, also_away] {
        relaunch(&mut network, n, new.clone());
    }
    network.apply(also_away, &[policy("later", "db")]);
    network.settle();
    assert_says(&network.objects(away), &["default/foreign", "default/later"]);
    network.world.net.heal();
    network.settle();
    network.settle();

    for n in [revoking, staying, away, also_away] {
        assert_eq!(network.objects(n), ["policy default/db", "policy default/later", "policy default/own"], "n{n}");
        assert_eq!(accepting_hosts(&network, n), [4], "n{n}");
        let report = network.world.peers[n].up().status().report(network.world.now_at(n));
        assert!(report.all_pools().all(|pool| pool.range != foreign_range), "n{n}");
        assert!(report.all_pools().flat_map(|pool| &pool.owners).any(|owner| owner.peer == first), "n{n}");
    }
    assert_says(&network.warnings(also_away), &["policy default/foreign"]);
    for n in [away, also_away] {
        assert!(network.reaches(containers[n], containers[revoking]), "n{n}");
    }

    // A launch with a mistyped password does not discard the saved ones.
    for password in [password(5), first_password()] {
        relaunch(&mut network, away, password);
    }
    network.settle();
    assert!(network.reaches(containers[away], containers[revoking]));
}

#[test]
fn a_revoked_host_stays_out_after_a_restart_and_under_a_new_name() {
    let mut network = Network::with_password(4);
    network.run(0, |peer, now| peer.revoke(&["n3".to_owned()], &password(2), false, now));
    network.world.peers[3].settings.targets = vec![0, 1, 2];
    for is_reset in [false, true] {
        network.world.stop(3);
        if is_reset {
            network.world.lose_disk(3);
        }
        network.start(3);
        network.world.run_secs(5);
        assert_says(&network.world.connection_errors(3), &["wrong password"]);
        assert!(network.world.up(3).mesh().links().info().is_empty());
        // Wrong passwords lock an address out for a while.
        network.world.stop(3);
        network.settle();
    }
}

#[test]
fn a_revocation_takes_the_addresses_over_although_its_caller_is_gone_at_once() {
    let mut network = Network::with_password(3);
    for n in 0..3 {
        network.attach(n, &format!("c{n}"), &[]);
    }
    let revoked = network.world.peers[2].name;
    let now = network.world.now_at(0);
    let pending = network.world.up(0).revoke(&["n2".to_owned()], &password(2), false, now).unwrap();
    network.world.up(0).requests.insert(pending.ticket, (Request::Other, false));
    network.world.dispatch(0, Input::Cancel(pending.ticket));
    network.settle();

    for n in [0, 1] {
        let report = network.world.peers[n].up().status().report(network.world.now_at(n));
        assert!(report.all_pools().flat_map(|pool| &pool.owners).all(|owner| owner.peer != revoked), "n{n}");
        network.assert_healthy(n);
    }
}

#[test]
fn the_outcome_of_a_revocation_counts_the_addresses_and_the_hosts_with_the_new_password() {
    let mut network = Network::with_password(3);
    network.attach(2, "c2", &[]);
    let mut hosts = network.run(0, |peer, now| peer.revoke(&["n2".to_owned()], &password(2), false, now)).gone;
    assert!(!network.world.up(0).is_taking_over(&hosts));

    let staying = network.world.peers[1].name;
    hosts.push(staying);
    let outcome = network.run(0, |peer, _| peer.report_takeover(&hosts));
    assert!(outcome.addresses > 0);
    assert_eq!((outcome.switched, outcome.remaining), (2, vec![staying]));
}

#[test]
fn without_a_roster_a_former_neighbour_is_not_dialled() {
    let mut network = Network::with_password(2);
    network.run(1, |peer, now| peer.forget(&Forget { targets: vec!["n0".to_owned()] }, now));
    network.world.stop(1);
    network.world.stop(0);
    assert!(network.world.peers[0].disk.known_hosts.contains_key(&network.world.peers[1].name));
    network.start(0);
    for _ in 0..60 {
        network.world.run_secs(1);
        assert!(network.world.up(0).router().connections().is_empty());
    }
}

fn first_password() -> Psk {
    settings(0).psk.unwrap()
}

/// Returns one of several passwords, of which the first has the number 1.
fn password(number: u8) -> Psk {
    Psk::from_bytes([number; 32].into())
}

/// Stops a host if it runs, and launches it with this password.
fn relaunch(network: &mut Network, n: usize, password: Psk) {
    network.world.stop(n);
    network.world.peers[n].settings.psk = Some(password);
    network.start(n);
}

/// Returns the number of hosts that accept each of a host's passwords.
fn accepting_hosts(network: &Network, n: usize) -> Vec<usize> {
    network.world.peers[n].up().status().passwords().passwords.iter().map(|password| password.hosts).collect()
}
