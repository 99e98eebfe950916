//! With certificates, whoever passes a run on can only hold it back.

use std::sync::Arc;

use weft_trust::{Admin, Authority, Member, Role, SigningKey, Subject, verify};

use super::hostile::{known, run};
use super::switch::{Switch, name, record};
use crate::Entry;
use crate::message::{Delta, Set};

fn member(n: u8, revoked: &[u16]) -> Arc<Member> {
    let [root, key] = [0, n].map(|n| SigningKey::derive(&[n; 32]));
    let subject = Subject { name: name(n.into()), static_key: [n; 32], signing_key: key.public() };
    let authority = Authority {
        network_keys: [root.public()].into(),
        revoked: revoked.iter().copied().map(name).collect(),
        ..Authority::default()
    };
    let certificate = Admin::network_key(root).certify(subject, Role::Member);
    Arc::new(Member { key, certificate, authority, is_enforced: true, verify })
}

fn certify(switch: &mut Switch, n: u8, revoked: &[u16]) {
    let now = switch.now;
    switch.peer(n.into()).gossip.set_member(member(n, revoked), now);
}

/// Peers 1 to `count` in a line.
fn line(count: u8) -> Switch {
    let mut switch = Switch::apart(count.into());
    (1..=count).for_each(|n| certify(&mut switch, n, &[]));
    (1..count.into()).for_each(|n| switch.connect(n, n + 1));
    switch.run_secs(1);
    switch
}

/// What peer 2 has of peer 1 beyond a version, as it would pass that on, after a change.
fn tampered(switch: &mut Switch, since: u64, change: impl FnOnce(&mut Vec<Set<'_>>, &mut u64)) -> Vec<u8> {
    let state = switch.peer(2).gossip.store.get(run(1, 1)).unwrap();
    let (mut sets, mut version) = (Vec::from_iter(state.writes_since(known(since)).1), state.known().version);
    change(&mut sets, &mut version);
    let mut delta = Delta::default();
    delta.add(run(1, 1), known(version), since, sets.into_iter()).unwrap();
    delta.into_bytes()
}

/// Peer 3 has missed that 1 has replaced the name `old` by `new`; returns the version that it knows.
fn behind() -> (Switch, u64) {
    let mut switch = line(3);
    switch.publish(1, &record("old", 1));
    switch.until(3, 1, &record("old", 1), true);
    switch.cut_silently(2, 3);
    switch.withdraw(1, &record("old", 1));
    switch.publish(1, &record("new", 2));
    switch.until(2, 1, &record("new", 2), true);
    let version = switch.peer(3).gossip.store.known(run(1, 1)).version;
    (switch, version)
}

#[test]
fn no_entry_can_be_changed_or_left_out_and_no_version_made_up() {
    let changes: [fn(&mut Vec<Set<'_>>, &mut u64); 6] = [
        |_, _| (),
        |sets, _| sets.retain(|set| set.value.is_some()),
        |sets, _| sets.retain(|set| !set.key.contains("new")),
        |sets, _| sets[1].value = Some("x"),
        |_, version| *version += 100,
        |sets, version| {
            *version += 100;
            sets.last_mut().unwrap().version = *version;
        },
    ];
    for (place, change) in changes.into_iter().enumerate() {
        let (mut switch, version) = behind();
        let message = tampered(&mut switch, version, change);
        switch.forge(2, 3, &message);
        let is_taken = switch.peer(3).gossip.store.known(run(1, 1)).version != version;
        assert_eq!(is_taken, place == 0, "{place}");
        switch.connect(2, 3);
        switch.until(3, 1, &record("new", 2), true);
        assert!(!switch.knows(3, 1, &record("old", 1)));
    }
}

#[test]
fn a_run_of_many_messages_counts_when_its_seal_has_come() {
    let many = |n: u32| Entry::Name {
        fqdn: format!("{n:040x}"),
        container: format!("{n:016x}"),
        addr: (n + 0x0a20_0000).to_be_bytes().into(),
        primary: false,
    };
    let mut switch = line(3);
    (0..3000).for_each(|n| switch.publish(1, &many(n)));
    switch.until(3, 1, &many(2999), true);
    switch.start(4, 1, vec![]);
    certify(&mut switch, 4, &[]);
    switch.connect(3, 4);
    assert!(switch.until(4, 1, &many(0), true).as_secs() < 1);
    assert!(switch.knows(4, 1, &many(2999)));
    switch.assert_rest();
}

#[test]
fn a_peer_without_a_certificate_or_with_a_revoked_one_is_not_shown() {
    let mut switch = line(3);
    switch.start(4, 1, vec![]);
    switch.connect(3, 4);
    certify(&mut switch, 3, &[1]);
    switch.run_secs(30);
    assert_eq!(switch.known(3), [name(2)]);
}
