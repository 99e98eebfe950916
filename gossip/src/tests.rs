//! Tests of several peers in one process, joined by a simulated switch, in virtual time.

mod forwarders;
mod hostile;
mod newcomers;
mod runs;
mod seals;
mod switch;

use std::time::Duration;

use switch::{Switch, link, name, record};

use crate::key::tests::info;
use crate::{Change, Entry, Gossip, Link, MAX_ENTRIES, PublishError, StartError, UNREACHABLE_TIMEOUT};

#[test]
fn two_peers_exchange_their_entries_right_after_connecting() {
    let mut switch = Switch::line(2);
    assert!(switch.until(1, 2, &record("c2", 2), true) < Duration::from_millis(200));
    assert!(switch.until(2, 1, &record("c1", 1), true) < Duration::from_millis(200));
    let peer_entry = Change::Published { peer: name(2), entry: Entry::Peer(info(1)) };
    let changes = switch.take_changes(1);
    assert_eq!(changes[..2], [Change::Live { peer: name(2) }, peer_entry]);
}

#[test]
fn all_peers_in_a_line_learn_of_each_other_within_a_second() {
    let mut switch = Switch::line(5);
    switch.run_secs(1);
    for n in 1..=5 {
        assert_eq!(switch.live_peers(n).len(), 4, "{n}");
    }
    switch.assert_quiet();
}

#[test]
fn a_change_crosses_a_line_of_five_in_a_quarter_of_a_second() {
    let mut switch = Switch::line(5);
    switch.run_secs(10);
    for entry in [record("web", 9), record("db", 10)] {
        switch.publish(1, &entry);
        let took = switch.until(5, 1, &entry, true);
        assert!(took < Duration::from_millis(250), "{took:?}");
    }
    switch.withdraw(1, &record("web", 9));
    let took = switch.until(5, 1, &record("web", 9), false);
    assert!(took < Duration::from_millis(250), "{took:?}");
    assert!(switch.knows(5, 1, &record("db", 10)));
}

#[test]
fn a_new_value_is_reported_once_even_if_published_twice() {
    let mut switch = Switch::line(2);
    switch.run_secs(1);
    let after = link(name(2), false);
    switch.take_changes(2);
    switch.publish(1, &after);
    switch.publish(1, &after);
    switch.until(2, 1, &after, true);
    assert_eq!(switch.take_changes(2), [Change::Published { peer: name(1), entry: after }]);
}

#[test]
fn entries_that_a_restarted_peer_keeps_are_never_withdrawn() {
    let mut switch = Switch::line(3);
    switch.run_secs(10);
    switch.kill(1);
    switch.run_secs(8);
    switch.take_changes(2);
    switch.take_changes(3);
    let added = record("new", 11);
    switch.start(1, 2, vec![record("c1", 1), added.clone()]);
    switch.connect(1, 2);
    switch.run_secs(60);
    for n in [2, 3] {
        let names = switch.take_changes(n).into_iter().filter(|change| match change {
            Change::Published { entry, .. } | Change::Withdrawn { entry, .. } => {
                matches!(entry, Entry::Name { .. })
            }
            Change::Live { .. } | Change::Dead { .. } | Change::Duplicate { .. } | Change::Superseded { .. } => {
                panic!("{change:?}")
            }
        });
        let entry = added.clone();
        let peer = name(1);
        assert_eq!(names.collect::<Vec<_>>(), [Change::Published { peer, entry }]);
    }
}

#[test]
fn entries_that_a_restarted_peer_dropped_are_withdrawn() {
    let mut switch = Switch::line(2);
    switch.run_secs(5);
    switch.kill(1);
    switch.start(1, 2, vec![]);
    switch.connect(1, 2);
    let took = switch.until(2, 1, &record("c1", 1), false);
    assert!(took < Duration::from_millis(200), "{took:?}");
    assert_eq!(switch.live_peers(2), [name(1)]);
}

/// Returns a DNS record whose name and container id look random, and are distinct for each `n`.
fn scattered_record(n: u32) -> Entry {
    Entry::Name {
        fqdn: format!("{:016x}", u64::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15)),
        container: format!("{:016x}", u64::from(n).wrapping_mul(0xd6e8_feb8_6659_fd93)),
        addr: (n + 0x0a20_0000).to_be_bytes().into(),
        primary: false,
    }
}

#[test]
fn a_restart_with_more_entries_than_fit_one_message_withdraws_nothing() {
    let names: Vec<Entry> = (0..6000).map(scattered_record).collect();
    let mut switch = Switch::new();
    switch.start(1, 1, names.clone());
    switch.start(2, 1, vec![]);
    switch.connect(1, 2);
    let took = switch.until(2, 1, &scattered_record(5999), true);
    assert!(took < Duration::from_secs(1), "{took:?}");
    switch.run_secs(1);
    let (_, bytes) = switch.take_traffic();
    assert!(bytes < 700_000, "{bytes} bytes for 6000 names");
    switch.kill(1);
    switch.run_secs(5);
    switch.take_changes(2);
    switch.start(1, 2, names);
    switch.connect(1, 2);
    switch.until(2, 1, &Entry::Peer(info(2)), true);
    switch.assert_quiet();
    assert!(!switch.take_changes(2).iter().any(|change| matches!(change, Change::Withdrawn { .. })));
}

#[test]
fn an_unreachable_peer_is_dead_after_fifteen_seconds() {
    let mut switch = Switch::line(3);
    switch.run_secs(30);
    switch.kill(1);
    for n in [2, 3] {
        switch.take_changes(n);
    }
    let took = switch.until(3, 1, &record("c1", 1), false);
    assert!(took > UNREACHABLE_TIMEOUT && took < UNREACHABLE_TIMEOUT + Duration::from_secs(2), "{took:?}");
    switch.run_secs(1);
    for n in [2, 3] {
        assert_eq!(switch.take_changes(n).last(), Some(&Change::Dead { peer: name(1) }));
    }
    switch.run_secs(900);
    for n in [2, 3] {
        assert_eq!(switch.take_changes(n), []);
    }
    switch.assert_quiet();
}

#[test]
fn a_peer_that_leaves_is_gone_at_once_and_needs_no_answer() {
    let mut switch = Switch::line(3);
    switch.run_secs(10);
    // From here on peer 1 receives nothing.
    switch.cut_one_way(2, 1);
    switch.withdraw_all(1);
    let took = switch.until(3, 1, &record("c1", 1), false);
    assert!(took < Duration::from_millis(150), "{took:?}");
    assert_eq!(switch.live_peers(3), [name(2)]);
    switch.kill(1);
    switch.run_secs(1);
    switch.take_changes(3);
    switch.run_secs(900);
    assert_eq!(switch.take_changes(3), []);
}

#[test]
fn a_peer_that_left_may_come_back() {
    let mut switch = Switch::line(2);
    switch.run_secs(5);
    switch.withdraw_all(1);
    switch.until(2, 1, &record("c1", 1), false);
    switch.kill(1);
    switch.start(1, 2, vec![record("c1", 1)]);
    switch.connect(1, 2);
    let took = switch.until(2, 1, &record("c1", 1), true);
    assert!(took < Duration::from_millis(200), "{took:?}");
}

#[test]
fn both_sides_converge_after_a_long_partition() {
    for parted in [30, 400] {
        let mut switch = Switch::line(4);
        switch.run_secs(10);
        switch.cut(2, 3);
        switch.run_secs(parted);
        switch.withdraw(1, &record("c1", 1));
        switch.publish(1, &record("late", 12));
        assert_eq!(switch.live_peers(4), [name(3)]);
        switch.run_secs(parted);
        switch.connect(2, 3);
        let took = switch.until(4, 1, &record("late", 12), true);
        assert!(took < Duration::from_secs(1), "{took:?}");
        assert!(!switch.knows(4, 1, &record("c1", 1)));
        switch.until(1, 4, &record("c4", 4), true);
        switch.assert_quiet();
    }
}

#[test]
fn a_new_peer_does_not_learn_of_dead_peers() {
    let mut switch = Switch::line(3);
    switch.run_secs(10);
    switch.kill(1);
    switch.run_secs(20);
    switch.start(9, 1, vec![]);
    switch.connect(9, 3);
    switch.run_secs(30);
    assert_eq!(switch.live_peers(9), [name(2), name(3)]);
}

#[test]
fn stale_entries_of_a_reconnecting_peer_do_not_revive_a_dead_peer() {
    let mut switch = Switch::mesh(4);
    switch.run_secs(5);
    for n in 1..=3 {
        switch.cut(n, 4);
    }
    switch.run_secs(1);
    switch.kill(1);
    switch.run_secs(60);
    assert_eq!(switch.live_peers(4), []);
    for n in 2..=4 {
        switch.take_changes(n);
    }
    switch.connect(2, 4);
    // Peer 3 has no new entries, so only an advertisement can make it reachable again.
    for (here, there) in [(4, 3), (3, 4)] {
        let took = switch.until(here, there, &Entry::Peer(info(1)), true);
        assert!(took < Duration::from_millis(500), "{took:?}");
    }
    switch.run_secs(30);
    for n in 2..=4 {
        assert!(!switch.take_changes(n).contains(&Change::Live { peer: name(1) }), "at {n}");
    }
    switch.assert_quiet();
}

#[test]
fn a_peer_that_restarts_unnoticed_receives_all_entries_at_once() {
    for n in [1, 3] {
        let mut switch = Switch::line(3);
        switch.run_secs(10);
        switch.restart_unnoticed(n, 2, 2);
        let other = 4 - n;
        let entry = record(&format!("c{other}"), other as u8);
        let took = switch.until(n, other, &entry, true);
        assert!(took < Duration::from_millis(200), "{took:?}");
        let took = switch.until(other, n, &Entry::Peer(info(2)), true);
        assert!(took < Duration::from_millis(200), "{took:?}");
    }
}

#[test]
fn anti_entropy_repairs_lost_messages() {
    let mut switch = Switch::line(4);
    switch.loss = 3;
    for n in 0..40 {
        switch.publish(1, &record("x", n));
        switch.run(Duration::from_millis(70));
        switch.withdraw(1, &record("x", n));
    }
    let last = record("last", 1);
    switch.publish(1, &last);
    let took = switch.until(4, 1, &last, true);
    assert!(took < Duration::from_secs(40), "{took:?}");
    switch.loss = 0;
    switch.assert_quiet();
    assert_eq!(switch.peers[&name(4)].table.peers[&name(1)].len(), 4);
}

/// Peers 1 and 3 have only a relayed link, so peer 2 must forward their changes.
#[test]
fn a_relayed_link_is_not_used_for_gossip_or_reachability() {
    let mut switch = Switch::line(3);
    for (here, there) in [(1, 3), (3, 1)] {
        let Entry::Link(to, link) = link(name(there), true) else { unreachable!("`link` returns a link entry") };
        switch.publish(here, &Entry::Link(to, Link { relayed: true, ..link }));
    }
    switch.run_secs(20);
    let entry = record("web", 9);
    switch.publish(1, &entry);
    let took = switch.until(3, 1, &entry, true);
    assert!(took < Duration::from_millis(250), "{took:?}");
    // A relayed link does not make a peer reachable either.
    switch.cut(1, 2);
    switch.run(UNREACHABLE_TIMEOUT + Duration::from_secs(3));
    assert_eq!(switch.live_peers(3), [name(2)]);
}

#[test]
fn a_large_sparse_mesh_finds_one_missed_change_with_little_traffic() {
    let mut switch = Switch::apart(120);
    for n in 1..=120_u16 {
        for step in [1, 17, 53] {
            switch.connect(n, 1 + (n - 1 + step) % 120);
        }
    }
    switch.run_secs(5);
    for n in 1..=120 {
        assert_eq!(switch.live_peers(n).len(), 119, "{n}");
    }
    switch.assert_quiet();

    // Peer 120 loses all messages, so it learns of the change only by comparing checksums.
    let entry = record("x", 1);
    for other in 1..=120 {
        switch.cut_one_way(other, 120);
    }
    switch.publish(7, &entry);
    switch.run_secs(2);
    assert!(!switch.knows(120, 7, &entry));
    switch.take_traffic();
    for other in [119, 103, 67, 1, 17, 53] {
        switch.connect(other, 120);
    }
    switch.until(120, 7, &entry, true);
    switch.run_secs(1);
    let (_, bytes) = switch.take_traffic();
    assert!(bytes < 30_000, "{bytes} bytes to find one change");
}

#[test]
fn an_oversized_entry_is_not_published() {
    let mut switch = Switch::line(2);
    let now = switch.now;
    let mut big = info(1);
    big.addresses = vec![([10, 0, 0, 1], 1).into(); 2000];
    for entry in [record(&"x".repeat(2000), 1), Entry::Peer(big)] {
        let refused = switch.peer(1).gossip.publish(&entry, now);
        assert!(matches!(refused, Err(PublishError::Entry(_))), "{refused:?}");
    }
    switch.publish(1, &record("ok", 1));
    switch.until(2, 1, &record("ok", 1), true);
    assert!(switch.knows(2, 1, &Entry::Peer(info(1))));
}

#[test]
fn a_peer_cannot_publish_more_than_the_entry_limit() {
    let now = crate::clock::start();
    let mut entries: Vec<_> = (0..MAX_ENTRIES).map(|n| record(&n.to_string(), 1)).collect();
    let mut gossip = Gossip::new(name(1), 1, entries.clone(), now).unwrap();
    let refused = gossip.publish(&record("more", 1), now);
    assert_eq!(refused, Err(PublishError::TooMany));
    gossip.publish(&record("0", 1), now).unwrap();
    gossip.withdraw(&record("0", 1).topic(), now);
    gossip.publish(&record("more", 1), now).unwrap();
    entries.push(record("a", 1));
    let refused = Gossip::new(name(1), 1, entries, now).err();
    assert!(matches!(refused, Some(StartError::TooMany(_))));
    let long = vec![record(&"a".repeat(3000), 1)];
    let refused = Gossip::new(name(1), 1, long, now).err();
    assert!(matches!(refused, Some(StartError::Entry(_))));
}

#[test]
fn a_link_published_by_only_one_end_does_not_make_a_peer_reachable() {
    let mut switch = Switch::line(3);
    switch.run_secs(1);
    // Peer 4 claims a link to peer 2, which peer 2 does not publish. Its only real link is to peer 3.
    switch.start(4, 1, vec![link(name(2), true)]);
    switch.publish(2, &link(name(5), true));
    switch.connect(4, 3);
    switch.run_secs(1);
    assert_eq!(switch.live_peers(1), [name(2), name(3), name(4)]);
    switch.withdraw(3, &link(name(4), true));
    switch.run_secs(20);
    assert_eq!(switch.live_peers(1), [name(2), name(3)]);
    assert_eq!(switch.live_peers(3), [name(1), name(2), name(4)], "its neighbour sees it");
}

#[test]
fn a_new_peer_receives_different_runs_from_each_neighbour() {
    let mut switch = Switch::new();
    let text = "x".repeat(200);
    for n in 1..=80 {
        switch.start(n, 1, (0..30).map(|k| record(&format!("{text}{k}"), 1)).collect());
        if n > 1 {
            switch.connect(n, n - 1);
            switch.connect(n, 1 + n / 3);
        }
    }
    switch.run_secs(20);
    switch.start(900, 1, vec![]);
    switch.take_traffic();
    for n in [10, 30, 50, 70] {
        switch.connect(900, n);
    }
    switch.run_secs(1);
    assert_eq!(switch.live_peers(900).len(), 80);
    let (_, bytes) = switch.take_traffic();
    let all = 80 * 30 * 250;
    assert!(bytes < 3 * all, "{bytes} bytes for {all}");
    switch.assert_quiet();
}

/// Peers publish, withdraw, disconnect, die and restart at random, with message loss, and are then all connected.
#[test]
fn a_cluster_converges_after_random_changes_partitions_and_restarts() {
    for seed in 1..=10_u64 {
        let mut random = seed;
        let mut pick = move |below: u64| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (random >> 33) % below
        };
        let mut switch = Switch::line(8);
        let mut generations = [1; 9];
        for _ in 0..60 {
            let n = 1 + pick(8) as u16;
            let other = 1 + pick(8) as u16;
            let entry = record(&format!("x{}", pick(4)), 1);
            let is_up = switch.peers.contains_key(&name(n));
            match pick(6) {
                0 if is_up => switch.publish(n, &entry),
                1 if is_up => switch.withdraw(n, &entry),
                2 if is_up && n != other && switch.peers.contains_key(&name(other)) => match pick(2) {
                    0 => switch.cut(n, other),
                    _ => switch.connect(n, other),
                },
                3 if is_up => switch.kill(n),
                3 => {
                    let generation = &mut generations[usize::from(n)];
                    *generation += 1;
                    switch.start(n, *generation, vec![record("again", 1)]);
                }
                _ => switch.loss = pick(4) * 2,
            }
            switch.run(Duration::from_millis(pick(9_000)));
        }

        switch.loss = 0;
        for n in 1..=8 {
            if !switch.peers.contains_key(&name(n)) {
                let generation = generations[usize::from(n)] + 1;
                switch.start(n, generation, vec![]);
            }
        }
        for n in 1..8 {
            switch.connect(n, n + 1);
        }
        switch.run_secs(20);
        for n in 1..=8 {
            for other in (1..=8).filter(|other| *other != n) {
                let published = switch.peer(other).gossip.published_entries();
                let shown = switch.peers[&name(n)].table.peers.get(&name(other)).cloned();
                assert_eq!(shown, Some(published), "seed {seed}: {other} at {n}");
            }
        }
        switch.assert_quiet();
    }
}
