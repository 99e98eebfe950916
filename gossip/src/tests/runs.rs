//! Several runs with one name: a peer that was restarted, copied or put back.

use super::switch::{Switch, name, record};
use crate::key::tests::info;
use crate::{Change, Entry, Event, Gossip};

#[test]
fn another_run_with_our_name_is_told_of_while_it_lives() {
    let mut switch = Switch::line(4);
    switch.run_secs(1);
    // What the first one says in a newer run comes to the third, which was started with its name.
    let now = switch.now;
    let entries = vec![Entry::Peer(info(1))];
    let mut clone = Gossip::new(name(1), 0, entries, now).unwrap();
    let duplicates = |clone: &mut Gossip| {
        let events = std::iter::from_fn(|| clone.poll_event()).collect::<Vec<_>>();
        let is_duplicate = |e: &&Event| matches!(e, Event::Change(Change::Duplicate { generation: 1, .. }));
        events.iter().filter(is_duplicate).count()
    };
    let told = |switch: &mut Switch, clone: &mut Gossip| {
        let mut all = 0;
        for _ in 0..40 {
            let now = switch.now;
            let bytes = switch.peer(4).gossip.everything();
            clone.handle_message(name(4), &bytes, now);
            switch.run_secs(1);
            clone.handle_timeout(switch.now);
            all += duplicates(clone);
        }
        all
    };
    clone.set_neighbours(&[name(4)].into(), now);
    let often = told(&mut switch, &mut clone);
    assert!((2..=3).contains(&often), "{often} times in 40 s");
    // Nobody has a connection with it any more.
    switch.kill(1);
    switch.run_secs(1);
    told(&mut switch, &mut clone);
    assert_eq!(told(&mut switch, &mut clone), 0);
}

#[test]
fn a_newer_run_with_our_name_that_is_gone_is_heard_of_from_whoever_remembers_it() {
    let mut switch = Switch::new();
    switch.start(1, 5, vec![]);
    switch.start(2, 1, vec![]);
    switch.connect(1, 2);
    switch.run_secs(5);
    switch.kill(1);
    switch.run_secs(60);
    // The one whose copy that was had been out of reach all the while.
    switch.start(1, 1, vec![]);
    switch.connect(1, 2);
    switch.run_secs(10);
    let is_duplicate = |change: &Change| matches!(change, Change::Duplicate { generation: 5, .. });
    assert!(switch.take_changes(1).iter().any(is_duplicate));
}

#[test]
fn a_run_that_left_and_has_a_greater_number_than_ours_is_told_of_once() {
    let mut switch = Switch::new();
    switch.start(1, 5, vec![record("c1", 1)]);
    switch.start(2, 1, vec![]);
    switch.connect(1, 2);
    switch.run_secs(5);
    switch.withdraw_all(1);
    switch.run_secs(1);
    switch.kill(1);
    // Its disk was put back, and its clock is behind.
    switch.start(1, 2, vec![record("c1", 1)]);
    switch.connect(1, 2);
    switch.run_secs(20);
    let changes = switch.take_changes(1);
    let outrun = changes.iter().filter(|c| matches!(c, Change::Outrun { .. }));
    let outrun: Vec<_> = outrun.collect();
    assert_eq!(outrun, [&Change::Outrun { generation: 5 }]);
    assert!(!switch.knows(2, 1, &record("c1", 1)));
    // A newer run is heard.
    switch.kill(1);
    switch.start(1, 6, vec![record("c1", 1)]);
    switch.connect(1, 2);
    switch.run_secs(5);
    assert!(switch.knows(2, 1, &record("c1", 1)));
}

#[test]
fn a_run_whose_number_no_clock_has_given_hides_nobody() {
    let mut switch = Switch::new();
    for n in 1..=3 {
        switch.start(n, 5, vec![record(&format!("c{n}"), n as u8)]);
        switch.peer(n).gossip.set_latest(1_000);
    }
    switch.connect(1, 2);
    switch.connect(2, 3);
    switch.run_secs(5);
    // The third says of the first what is not so.
    let entries = vec![Entry::Peer(info(1))];
    let mut liar = Gossip::new(name(1), u64::MAX, entries, switch.now).unwrap();
    let lie = liar.everything();
    switch.forge(3, 2, &lie);
    switch.forge(2, 1, &lie);
    switch.run_secs(20);
    assert!(!switch.take_changes(1).iter().any(|c| matches!(c, Change::Duplicate { .. })));
    assert!(switch.knows(2, 1, &record("c1", 1)));
    switch.kill(1);
    switch.start(1, 6, vec![record("new", 9)]);
    switch.connect(1, 2);
    switch.run_secs(5);
    assert!(switch.knows(2, 1, &record("new", 9)));
    assert_eq!(liar.poll_event(), None);
}
