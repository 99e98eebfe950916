//! Tests that malformed or malicious messages from a neighbour do no harm.

use std::time::Duration;

use super::switch::{Switch, link, name, record};
use crate::exchange::MAX_REPLIES_PER_TICK;
use crate::message::{Delta, KeyWrite, digest, pull};
use crate::run::{Progress, Run};
use crate::store::{MAX_KEYS, MAX_RUNS, MAX_STORE_BYTES};
use crate::{Change, Entry};

pub(super) fn run(n: u16, generation: u64) -> Run {
    Run { name: name(n), generation }
}

pub(super) fn progress(version: u64) -> Progress {
    Progress { version, collected: 0 }
}

fn delta(run: Run, since: u64, writes: &[(&str, Option<&str>, u64)]) -> Vec<u8> {
    let last = writes.last().map_or(since, |(_, _, version)| *version);
    let mut delta = Delta::default();
    let writes = writes.iter().map(|(key, value, version)| KeyWrite { key, value: *value, version: *version });
    assert!(delta.add(run, progress(last), since, writes).is_some());
    delta.into_bytes()
}

/// Delivers `messages` to peer 1 as if peer 2 had sent forged_run, and asserts that both peers still receive each
/// other's changes afterwards.
fn attacked(messages: &[Vec<u8>]) -> Switch {
    let mut switch = Switch::line(2);
    switch.run_secs(1);
    for message in messages {
        switch.forge(2, 1, message);
        switch.run(Duration::from_millis(5));
    }
    switch.run_secs(1);
    for (here, there) in [(1, 2), (2, 1)] {
        let entry = record("after", 1);
        switch.publish(here, &entry);
        let took = switch.until(there, here, &entry, true);
        assert!(took < Duration::from_secs(2), "{took:?}");
    }
    switch
}

#[test]
fn undecodable_messages_are_dropped_and_counted() {
    let real = delta(run(3, 1), 0, &[("peer", Some("x"), 1), ("a", None, 2)]);
    // Every truncation of a valid message.
    let mut messages: Vec<_> = (0..real.len()).map(|end| real[..end].to_vec()).collect();
    messages.extend([vec![0xff; 70_000], vec![]]);
    // The first three bytes are a valid delta without blocks.
    messages.retain(|message| message.len() != 3);
    let count = messages.len() as u64;
    let mut switch = attacked(&messages);
    assert_eq!(switch.peer(1).gossip.counters().undecodable, count);

    // Every single-bit error in the valid message.
    let flipped: Vec<_> = (0..real.len() * 8)
        .map(|bit| {
            let mut message = real.clone();
            message[bit / 8] ^= 1 << (bit % 8);
            message
        })
        .collect();
    attacked(&flipped);
}

#[test]
fn a_neighbour_cannot_overwrite_or_withdraw_our_entries() {
    let ours = run(1, 1);
    let forged = [
        delta(ours, 0, &[("peer", None, 1_000)]),
        delta(run(1, 99), 0, &[("peer", Some("x"), 1)]),
        digest(u64::MAX, &[(ours, progress(u64::MAX), true), (run(1, 7), progress(3), true)]),
        pull(&[(ours, progress(u64::MAX)), (run(77, 1), progress(0))]),
    ];
    let mut switch = attacked(&forged);
    assert_eq!(switch.peer(1).gossip.counters().refused, 1);
    assert!(switch.knows(2, 1, &record("c1", 1)));
}

#[test]
fn excess_keys_of_one_peer_are_refused_without_affecting_others() {
    let mut switch = Switch::line(2);
    let mut version = 0;
    while version < MAX_KEYS as u64 + 5_000 {
        let since = version;
        let keys: Vec<_> = (0..1_000).map(|n| format!("junk/{}", since + n)).collect();
        let writes: Vec<_> = keys
            .iter()
            .map(|key| {
                version += 1;
                (key.as_str(), Some(""), version)
            })
            .collect();
        switch.forge(2, 1, &delta(run(3, 1), since, &writes));
    }
    assert_eq!(switch.peer(1).gossip.counters().refused, 5_000);
    switch.publish(2, &record("after", 1));
    switch.until(1, 2, &record("after", 1), true);
}

#[test]
fn runs_beyond_the_limit_are_refused_and_counted() {
    let mut switch = Switch::line(2);
    switch.run_secs(1);
    for n in 0..MAX_RUNS as u16 + 10 {
        switch.forge(2, 1, &delta(run(100 + n, 1), 0, &[("peer", Some("x"), 1)]));
    }
    assert_eq!(switch.peer(1).gossip.counters().refused, 12);
    switch.publish(2, &record("after", 1));
    switch.until(1, 2, &record("after", 1), true);
    // The forged peers are unreachable, so they are forgotten.
    switch.run_secs(400);
    assert_eq!(switch.live_peers(1), [name(2)]);
    switch.start(3, 1, vec![]);
    switch.connect(3, 2);
    switch.run_secs(1);
    assert_eq!(switch.live_peers(1), [name(2), name(3)]);
}

#[test]
fn unreadable_entries_are_skipped_and_counted() {
    let mut switch = Switch::line(2);
    switch.run_secs(1);
    let forged_run = run(3, 1);
    let (peer_key, peer_value) = Entry::Peer(crate::key::tests::info(1)).encode().unwrap();
    let (key, value) = link(name(2), true).encode().unwrap();
    let writes = [
        ("colour/red", Some("x"), 1),
        ("ring/%", Some("x"), 2),
        (key.as_str(), Some(value.as_str()), 3),
        (peer_key.as_str(), Some(peer_value.as_str()), 4),
    ];
    switch.publish(2, &link(name(3), true));
    switch.run_secs(1);
    switch.forge(2, 1, &delta(forged_run, 0, &writes));
    switch.run_secs(1);
    let shown = &switch.peers[&name(1)].table.peers[&name(3)];
    assert_eq!(shown.len(), 2);
    assert_eq!(switch.peer(1).gossip.counters().ignored, 2);
    switch.take_changes(1);
    switch.forge(2, 1, &delta(forged_run, 4, &[(key.as_str(), Some("nonsense"), 5)]));
    switch.run_secs(1);
    let gone = Change::Withdrawn { peer: name(3), entry: link(name(2), true) };
    assert_eq!(switch.take_changes(1)[0], gone);
}

#[test]
fn replies_to_a_neighbour_are_rate_limited() {
    let mut switch = Switch::line(2);
    switch.run_secs(1);
    let sent = switch.peer(1).gossip.counters().sent;
    for _ in 0..MAX_REPLIES_PER_TICK + 100 {
        switch.forge(2, 1, &pull(&[(run(1, 1), progress(0))]));
    }
    let counters = switch.peer(1).gossip.counters();
    assert_eq!(counters.sent - sent, u64::from(MAX_REPLIES_PER_TICK));
    assert_eq!(counters.throttled, 100);
    // A request is throttled even if it would have had no reply.
    switch.forge(2, 1, &pull(&[(run(77, 1), progress(0))]));
    assert_eq!(switch.peer(1).gossip.counters().throttled, 101);
    switch.run_secs(2);
    switch.forge(2, 1, &pull(&[(run(1, 1), progress(0))]));
    assert_eq!(switch.peer(1).gossip.counters().throttled, 101);
}

#[test]
fn entries_beyond_the_memory_limit_are_refused() {
    let mut switch = Switch::line(2);
    let value = "x".repeat(crate::MAX_VALUE);
    for n in 0..MAX_STORE_BYTES as u64 / (3 * value.len() as u64) + 100 {
        let keys: Vec<_> = (1..=3).map(|key| format!("junk/{n}/{key}")).collect();
        let writes: Vec<_> =
            keys.iter().zip(n * 3 + 1..).map(|(key, version)| (key.as_str(), Some(value.as_str()), version)).collect();
        switch.forge(2, 1, &delta(run(3, 1), n * 3, &writes));
    }
    assert!(switch.peer(1).gossip.counters().refused > 50);
    switch.publish(1, &record("after", 1));
    switch.until(2, 1, &record("after", 1), true);
    // The forged peer is unreachable, so it is forgotten and the store has capacity again.
    switch.run_secs(400);
    switch.publish(2, &record("later", 1));
    switch.until(1, 2, &record("later", 1), true);
}
