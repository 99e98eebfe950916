//! Networks with certificates: hosts are revoked, restored and confined, and the network key is lost or stolen.

use weft_api::report::Ipam;
use weft_api::roster::{Change, ReplaceKey};
use weft_api::trust::Lock;
use weft_api::types::Connect;
use weft_peer::{FailureKind, LastRun, SavedJournal};

use super::{Network, assert_says, policy, says, settings, settings_with_range};
use crate::peer::Settings;

#[test]
fn a_revocation_holds_for_a_host_that_was_down() {
    let mut network = Network::invited(3);
    let [admin, away, revoked] = [0, 1, 2].map(|n| network.attach(n, &format!("c{n}"), &[]));
    assert!(network.reaches(away, revoked));
    network.world.kill(1, false);
    network.run(0, |peer, now| peer.revoke_hosts(&["n2".to_owned()], now));
    network.start(1);
    network.settle();
    assert!(network.reaches(away, admin));
    let now = network.world.now_at(1);
    let listed = network.world.up(1).status().trust(now).revoked;
    assert_eq!(Vec::from_iter(listed.iter().map(|host| &host.nickname)), ["n2"]);

    network.world.stop(2);
    network.world.peers[2].settings.targets = vec![0, 1];
    network.start(2);
    network.settle();
    assert_says(&network.world.connection_errors(2), &["was revoked"]);
    assert!(!network.reaches(away, revoked));
}

#[test]
fn a_share_comes_with_the_join_grows_with_use_and_serves_a_host_that_boots_alone() {
    let mut network = Network::invited_with(2, |n| settings_with_range(n, "10.32.0.0/26"));
    assert_eq!(share(&network, 1), Some(4));
    for number in 0..3 {
        network.attach(1, &format!("early{number}"), &[]);
    }
    assert_eq!(share(&network, 1), Some(8));

    network.world.kill(0, false);
    network.world.stop(1);
    network.start(1);
    for number in 0..5 {
        network.attach(1, &format!("late{number}"), &[]);
    }
    network.settle();
    assert!(range(&network, 1).electors.is_empty());
    assert_says(&network.warnings(1), &["hosts that are down hold 56 addresses"]);
    assert_says(&network.problems(1), &["weft admin recover --replace"]);
}

#[test]
fn a_restored_host_works_alone_names_the_others_and_is_content_when_they_return_elsewhere() {
    let mut network = Network::invited(3);
    for n in 0..3 {
        network.attach(n, &format!("c{n}"), &[]);
    }
    // An invitation names its admin by address, and that target leads nowhere once the admin has moved.
    for n in 1..3 {
        network.world.peers[n].settings.targets.clear();
        let request = Connect { targets: vec!["10.0.0.1".to_owned()], replace: true };
        network.run(n, |peer, now| peer.connect(&request, now));
    }
    for n in 0..3 {
        network.world.stop(n);
    }
    network.world.peers[2].disk = network.world.peers[2].disk.backup();
    network.start(2);
    network.attach(2, "alone", &[]);
    network.settle();
    let problems = network.survey(2).problems;
    let lines = Vec::from_iter(problems.iter().map(|found| format!("{}: {}", found.hosts.join(", "), found.problem)));
    assert_says(&lines, &["n1: unreachable"]);
    assert!(!says(&lines, "forget"), "{lines:#?}");

    network.world.net.wires.moves.insert(0, 1);
    network.start(0);
    network.start(1);
    network.settle();
    network.assert_healthy(2);
}

#[test]
fn a_recovery_by_a_host_that_was_away_names_the_newer_policy_until_it_is_applied_again() {
    let mut network = Network::invited(3);
    network.apply(0, &[policy("older", "web")]);
    network.world.stop(1);
    network.apply(0, &[policy("newer", "web")]);
    network.world.kill(0, false);
    network.world.stop(2);
    network.start(1);
    let key = recover(&mut network, 1);
    network.start(2);
    network.settle();
    assert_says(&network.warnings(2), &["n1 does not trust"]);

    let said = network.consequences(2, &Change::TrustOnly(key.clone()));
    assert_says(&said, &["default/newer will be dropped"]);
    assert!(!says(&said, "older"), "{said:?}");
    trust_only(&mut network, 2, key);
    network.settle();
    let warnings = network.warnings(2);
    assert_eq!(warnings.iter().filter(|text| text.contains("default/newer was dropped")).count(), 1, "{warnings:#?}");
    network.apply(1, &[policy("newer", "web")]);
    assert!(!says(&network.warnings(2), "default/newer was dropped"));
}

#[test]
fn a_host_that_joins_by_a_stolen_and_replaced_key_is_refused_by_the_others() {
    let mut network = Network::invited(3);
    let key = recover(&mut network, 1);
    network.run(1, |peer, now| peer.revoke_hosts(&["n0".to_owned()], now));
    trust_only(&mut network, 2, key);
    network.settle();

    let token = network.world.invite(0, false);
    let newcomer = network.world.install(Settings { psk: None, ..settings(3).to(0).to(1) });
    network.world.join(newcomer, 0, &token).unwrap();
    network.settle();
    assert_says(&network.world.connection_errors(newcomer), &["is not valid"]);
    assert_eq!(network.world.up(1).mesh().reachable(), [network.world.peers[2].name].into());
}

#[test]
fn the_loss_of_the_only_network_key_is_named_until_it_is_mended() {
    let mut network = Network::invited(2);
    let now = network.world.now_at(0);
    network.world.up(0).open_journal(SavedJournal::default(), LastRun::Stopped, now);
    network.run(0, |peer, now| peer.add_admin("n1", now));
    let key = network.world.up(0).export_key().unwrap();
    network.run(1, |peer, now| peer.unlock(&key, now));
    network.run(0, |peer, now| peer.lock(Lock { saved: true }, now));
    network.assert_healthy(0);

    network.world.stop(1);
    network.settle();
    let problems = network.problems(0);
    assert_says(&problems, &["weft admin unlock --keep"]);
    assert!(!says(&problems, "host remove"), "{problems:#?}");
    assert!(network.survey(0).remedies.contains_key(&network.world.peers[1].name));

    network.run(0, |peer, now| peer.remove_peer("n1", now));
    let events = network.world.up(0).events(0);
    assert!(events.iter().any(|event| event.subject == "n1" && event.text == "was removed"), "{events:#?}");
    network.assert_codes(0, &["key_lost"]);
    network.run(0, |peer, now| peer.unlock(&key, now));
    network.run(0, |peer, now| peer.revoke_hosts(&["n1".to_owned()], now));
    network.assert_codes(0, &["revoked_host_has_key"]);
}

#[test]
fn only_an_admin_gives_a_scope_and_only_to_a_known_member_which_then_cannot_become_an_admin() {
    let mut network = Network::invited(2);
    for (n, host, namespace, kind, reason) in [
        (0, "n0", "web", FailureKind::Taken, "is an admin"),
        (0, "n1", "Web", FailureKind::Bad, "\"Web\""),
        (0, "n9", "web", FailureKind::Missing, "n9"),
        (1, "n1", "prod", FailureKind::Taken, "no admin"),
    ] {
        let refusal = network.refusal(n, |peer, now| peer.set_scope(host, &[namespace.to_owned()], now));
        assert!(refusal.kind == kind && refusal.error.contains(reason), "{refusal:?}");
    }
    network.run(0, |peer, now| peer.set_scope("n1", &["web".to_owned()], now));
    let refusal = network.refusal(0, |peer, now| peer.add_admin("n1", now));
    assert_eq!(refusal.kind, FailureKind::Taken);
    assert_says(refusal.hint.as_slice(), &["--none"]);
}

#[test]
fn a_host_with_a_scope_does_not_get_the_nickname_of_another() {
    let mut network = Network::invited(2);
    network.run(0, |peer, now| peer.set_scope("n1", &["web".to_owned()], now));
    network.world.stop(1);
    "n0".clone_into(&mut network.world.peers[1].settings.nickname);
    network.start(1);
    network.settle();
    assert_says(&network.problems(0), &["n1 has a scope, and does not get the nickname \"n0\""]);

    network.run(0, |peer, now| peer.set_scope("n1", &[], now));
    let now = network.world.now_at(0);
    assert!(network.world.up(0).status().roster(now).hosts.iter().all(|host| host.namespaces.is_empty()));
}

/// Returns a host's view of the default range.
fn range(network: &Network, n: usize) -> Ipam {
    network.world.peers[n].up().status().report(network.world.now_at(n)).ipam.unwrap()
}

/// Returns the number of addresses that a host owns in the default range.
fn share(network: &Network, n: usize) -> Option<u64> {
    let name = network.world.peers[n].name;
    range(network, n).owners.into_iter().find(|owner| owner.peer == name).map(|owner| owner.addresses)
}

/// Runs `weft admin recover --replace`, and returns the new public key.
fn recover(network: &mut Network, n: usize) -> String {
    let secret = network.world.seed_bytes();
    network.run(n, |peer, now| peer.replace_keys(&ReplaceKey::Recover, &secret, now)).public_key
}

/// Runs the line that a recovery prints.
fn trust_only(network: &mut Network, n: usize, key: String) {
    let secret = network.world.seed_bytes();
    network.run(n, |peer, now| peer.replace_keys(&ReplaceKey::Trust(key), &secret, now));
}
