//! Tests that, with certificates, a forwarding peer can withhold a run but cannot alter it.

use std::sync::Arc;

use weft_trust::{Admin, Authority, Member, Role, SigningKey, Subject, verify};

use super::hostile::{progress, run};
use super::switch::{Switch, name, record};
use crate::Entry;
use crate::message::{Delta, KeyWrite};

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

/// Creates peers 1 to `count` in a line, each with a certificate.
fn line(count: u8) -> Switch {
    let mut switch = Switch::apart(count.into());
    for n in 1..=count {
        certify(&mut switch, n, &[]);
    }
    for n in 1..u16::from(count) {
        switch.connect(n, n + 1);
    }
    switch.run_secs(1);
    switch
}

/// Returns the delta in which peer 2 would forward peer 1's writes after `since`, altered by `change`.
fn tampered(switch: &mut Switch, since: u64, change: impl FnOnce(&mut Vec<KeyWrite<'_>>, &mut u64)) -> Vec<u8> {
    let state = switch.peer(2).gossip.store.get(run(1, 1)).unwrap();
    let mut writes: Vec<_> = state.writes_since(progress(since)).1.collect();
    let mut version = state.progress().version;
    change(&mut writes, &mut version);
    let mut delta = Delta::default();
    delta.add(run(1, 1), progress(version), since, writes.into_iter()).unwrap();
    delta.into_bytes()
}

/// Creates a line in which peer 3 has missed that peer 1 replaced the record `old` by `new`. Also returns the version
/// of peer 1's run that peer 3 has.
fn line_with_missed_change() -> (Switch, u64) {
    let mut switch = line(3);
    switch.publish(1, &record("old", 1));
    switch.until(3, 1, &record("old", 1), true);
    switch.cut_silently(2, 3);
    switch.withdraw(1, &record("old", 1));
    switch.publish(1, &record("new", 2));
    switch.until(2, 1, &record("new", 2), true);
    let version = switch.peer(3).gossip.store.progress(run(1, 1)).version;
    (switch, version)
}

#[test]
fn a_delta_with_an_altered_or_omitted_entry_or_a_forged_version_is_rejected() {
    let changes: [fn(&mut Vec<KeyWrite<'_>>, &mut u64); 6] = [
        |_, _| (),
        |writes, _| writes.retain(|write| write.value.is_some()),
        |writes, _| writes.retain(|write| !write.key.contains("new")),
        |writes, _| writes[1].value = Some("x"),
        |_, version| *version += 100,
        |writes, version| {
            *version += 100;
            writes.last_mut().unwrap().version = *version;
        },
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let (mut switch, version) = line_with_missed_change();
        let message = tampered(&mut switch, version, change);
        switch.forge(2, 3, &message);
        let is_accepted = switch.peer(3).gossip.store.progress(run(1, 1)).version != version;
        assert_eq!(is_accepted, index == 0, "{index}");
        switch.connect(2, 3);
        switch.until(3, 1, &record("new", 2), true);
        assert!(!switch.knows(3, 1, &record("old", 1)));
    }
}

fn numbered_record(n: u32) -> Entry {
    Entry::Name {
        fqdn: format!("{n:040x}"),
        container: format!("{n:016x}"),
        addr: (n + 0x0a20_0000).to_be_bytes().into(),
        primary: false,
    }
}

#[test]
fn a_run_that_spans_many_messages_is_accepted_once_its_seal_arrives() {
    let mut switch = line(3);
    for n in 0..3000 {
        switch.publish(1, &numbered_record(n));
    }
    switch.until(3, 1, &numbered_record(2999), true);
    switch.start(4, 1, vec![]);
    certify(&mut switch, 4, &[]);
    switch.connect(3, 4);
    assert!(switch.until(4, 1, &numbered_record(0), true).as_secs() < 1);
    assert!(switch.knows(4, 1, &numbered_record(2999)));
    switch.assert_quiet();
}

#[test]
fn a_peer_without_a_certificate_or_with_a_revoked_one_is_not_shown() {
    let mut switch = line(3);
    switch.start(4, 1, vec![]);
    switch.connect(3, 4);
    certify(&mut switch, 3, &[1]);
    switch.run_secs(30);
    assert_eq!(switch.live_peers(3), [name(2)]);
}
