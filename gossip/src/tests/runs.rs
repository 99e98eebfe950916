//! Tests of several runs with one name: a peer that was restarted, cloned or restored from a backup.

use super::switch::{Switch, name, record};
use crate::key::tests::info;
use crate::{Change, Entry, Event, Gossip};

#[test]
fn a_newer_run_with_our_name_is_reported_repeatedly_while_it_is_alive() {
    let mut switch = Switch::line(4);
    switch.run_secs(1);
    // The clone has the name of peer 1 but an older generation, and receives peer 1's run from peer 4.
    let now = switch.now;
    let entries = vec![Entry::Peer(info(1))];
    let mut clone = Gossip::new(name(1), 0, entries, now).unwrap();
    clone.set_neighbours(&[name(4)].into(), now);
    let reports = count_duplicate_reports(&mut switch, &mut clone);
    assert!((2..=3).contains(&reports), "{reports} times in 40 s");

    // Peer 1 dies, so no peer has a link to the newer run any more.
    switch.kill(1);
    switch.run_secs(1);
    count_duplicate_reports(&mut switch, &mut clone);
    assert_eq!(count_duplicate_reports(&mut switch, &mut clone), 0);
}

/// Sends all of peer 4's runs to `clone` once a second for 40 seconds, and counts the duplicates that it reports.
fn count_duplicate_reports(switch: &mut Switch, clone: &mut Gossip) -> usize {
    let mut reports = 0;
    for _ in 0..40 {
        let bytes = switch.peer(4).gossip.full_delta();
        clone.handle_message(name(4), &bytes, switch.now);
        switch.run_secs(1);
        clone.handle_timeout(switch.now);
        while let Some(event) = clone.poll_event() {
            if matches!(event, Event::Change(Change::Duplicate { generation: 1, .. })) {
                reports += 1;
            }
        }
    }
    reports
}

#[test]
fn a_dead_newer_run_with_our_name_is_reported_if_a_neighbour_remembers_it() {
    let mut switch = Switch::new();
    switch.start(1, 5, vec![]);
    switch.start(2, 1, vec![]);
    switch.connect(1, 2);
    switch.run_secs(5);
    switch.kill(1);
    switch.run_secs(60);
    // The run that died was a clone. The original, with a lower generation, connects only now.
    switch.start(1, 1, vec![]);
    switch.connect(1, 2);
    switch.run_secs(10);
    assert!(switch.take_changes(1).iter().any(|change| matches!(change, Change::Duplicate { generation: 5, .. })));
}

#[test]
fn a_newer_run_with_our_name_that_has_left_is_reported_once() {
    let mut switch = Switch::new();
    switch.start(1, 5, vec![record("c1", 1)]);
    switch.start(2, 1, vec![]);
    switch.connect(1, 2);
    switch.run_secs(5);
    switch.withdraw_all(1);
    switch.run_secs(1);
    switch.kill(1);
    // Peer 1 is restored from a backup, and its clock is behind.
    switch.start(1, 2, vec![record("c1", 1)]);
    switch.connect(1, 2);
    switch.run_secs(20);
    let changes = switch.take_changes(1);
    let outrun: Vec<_> = changes.iter().filter(|change| matches!(change, Change::Superseded { .. })).collect();
    assert_eq!(outrun, [&Change::Superseded { generation: 5 }]);
    assert!(!switch.knows(2, 1, &record("c1", 1)));
    // A run with a higher generation is accepted.
    switch.kill(1);
    switch.start(1, 6, vec![record("c1", 1)]);
    switch.connect(1, 2);
    switch.run_secs(5);
    assert!(switch.knows(2, 1, &record("c1", 1)));
}

#[test]
fn a_run_with_a_generation_in_the_future_is_ignored() {
    let mut switch = Switch::new();
    for n in 1..=3 {
        switch.start(n, 5, vec![record(&format!("c{n}"), n as u8)]);
        switch.peer(n).gossip.set_max_generation(1_000);
    }
    switch.connect(1, 2);
    switch.connect(2, 3);
    switch.run_secs(5);
    // Peer 3 forges a run of peer 1 with the highest possible generation.
    let entries = vec![Entry::Peer(info(1))];
    let mut liar = Gossip::new(name(1), u64::MAX, entries, switch.now).unwrap();
    let lie = liar.full_delta();
    switch.forge(3, 2, &lie);
    switch.forge(2, 1, &lie);
    switch.run_secs(20);
    assert!(!switch.take_changes(1).iter().any(|change| matches!(change, Change::Duplicate { .. })));
    assert!(switch.knows(2, 1, &record("c1", 1)));
    switch.kill(1);
    switch.start(1, 6, vec![record("new", 9)]);
    switch.connect(1, 2);
    switch.run_secs(5);
    assert!(switch.knows(2, 1, &record("new", 9)));
    assert_eq!(liar.poll_event(), None);
}
