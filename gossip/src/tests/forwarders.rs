//! Tests of which peers forward a change, and how many messages that takes.

use std::time::Duration;

use super::switch::{Switch, link, name, record};
use crate::key::tests::info;
use crate::{Entry, Gossip};

#[test]
fn in_a_full_mesh_a_change_is_sent_once_to_each_peer() {
    let mut switch = Switch::mesh(8);
    switch.run_secs(10);
    for n in 1..=8 {
        assert_eq!(switch.live_peers(n).len(), 7);
    }
    switch.assert_quiet();
    switch.publish(1, &record("x", 1));
    for n in 2..=8 {
        switch.until(n, 1, &record("x", 1), true);
    }
    switch.run(Duration::from_millis(100));
    let (messages, _) = switch.take_traffic();
    // A tick may fall into this time, at which each of the eight peers sends its checksum to up to two others.
    assert!(messages <= 7 + 16, "{messages} messages for one change");
}

#[test]
fn a_run_received_in_parts_is_not_forwarded_to_the_neighbours_of_its_senders() {
    let mut switch = Switch::mesh(4);
    switch.settle_until_after_a_tick();
    let now = crate::clock::start();
    let mut far = Gossip::new(name(5), 1, vec![Entry::Peer(info(5))], now).unwrap();
    let first_part = far.full_delta();
    far.publish(&record("x", 1), now).unwrap();
    let both = far.full_delta();
    switch.take_traffic();
    switch.forge(2, 1, &first_part);
    switch.forge(3, 1, &both);
    switch.run(Duration::from_millis(200));
    assert_eq!(switch.peer(1).gossip.store.progress(far.us), far.store.progress(far.us));
    let (messages, _) = switch.take_traffic();
    assert_eq!(messages, 0, "peer 1 should leave forwarding to peers 2 and 3");
}

#[test]
fn three_common_neighbours_forward_a_change_and_others_replace_lost_ones() {
    let mut switch = eight_between();
    let messages = count_messages_for_one_change(&mut switch);
    assert_eq!(messages, 8 + 3);
    for between in 2..=8 {
        switch.cut(between, 10);
        switch.run_secs(1);
        assert_forwarded_quickly(&mut switch, 1, 10, &record("y", between as u8));
    }
}

#[test]
fn only_some_neighbours_forward_the_change_of_a_distant_peer() {
    let mut switch = Switch::apart(10);
    switch.connect(1, 2);
    for between in 3..=9 {
        for other in [2, 10].into_iter().chain(between + 1..=9) {
            switch.connect(between, other);
        }
    }
    let messages = count_messages_for_one_change(&mut switch);
    assert!(messages < 1 + 7 + 7, "{messages} messages: only some peers should forward to peer 10");
}

/// Peers with a link to the author take precedence as forwarders, which saves the change one hop.
#[test]
fn the_neighbours_of_the_author_forward_its_change_first() {
    let mut switch = Switch::apart(20);
    switch.connect(1, 2);
    switch.connect(2, 20);
    for other in 3..=19 {
        switch.connect(2, other);
        switch.connect(other, 20);
    }
    switch.run_secs(10);
    let entry = record("x", 1);
    switch.publish(1, &entry);
    switch.until(3, 1, &entry, true);
    switch.run(Duration::from_millis(5));
    assert!(switch.knows(20, 1, &entry), "peer 2 should forward to peers 3 and 20 at once");
}

/// One end may not know yet that the link is broken, and the control connection may be as dead as the datagram path.
#[test]
fn a_change_is_forwarded_around_a_link_that_is_not_established() {
    let mut switch = Switch::mesh(3);
    switch.settle_until_after_a_tick();
    switch.cut_silently(1, 2);
    let entry = link(name(2), false);
    switch.publish(1, &entry);
    let took = switch.until(2, 1, &entry, true);
    assert!(took < Duration::from_millis(100), "{took:?}");
}

#[test]
fn a_peer_whose_link_is_not_established_is_not_relied_on_to_forward() {
    let mut switch = eight_between();
    for between in 2..=8 {
        switch.cut_silently(between, 10);
        switch.publish(between, &link(name(10), false));
        switch.settle_until_after_a_tick();
        assert_forwarded_quickly(&mut switch, 1, 10, &record("x", between as u8));
    }
}

#[test]
fn a_change_is_forwarded_to_a_peer_whose_link_to_the_sender_is_not_established() {
    let mut switch = Switch::mesh(3);
    switch.start(4, 1, vec![]);
    switch.connect(1, 4);
    switch.run_secs(1);
    switch.cut_silently(1, 2);
    switch.publish(1, &link(name(2), false));
    switch.settle_until_after_a_tick();
    assert_forwarded_quickly(&mut switch, 4, 2, &record("x", 1));
}

/// Creates ten peers, of which peers 2 to 9 are each connected to peers 1 and 10.
fn eight_between() -> Switch {
    let mut switch = Switch::apart(10);
    for between in 2..=9 {
        switch.connect(1, between);
        switch.connect(between, 10);
    }
    switch
}

/// Publishes an entry at `from`, and asserts that it reaches `to` by forwarding, long before checksums are compared.
fn assert_forwarded_quickly(switch: &mut Switch, from: u16, to: u16, entry: &Entry) {
    switch.publish(from, entry);
    let took = switch.until(to, from, entry, true);
    assert!(took < Duration::from_millis(200), "{took:?}");
}

/// Publishes an entry at peer 1, asserts that it reaches peer 10, and returns the number of messages sent.
fn count_messages_for_one_change(switch: &mut Switch) -> usize {
    switch.settle_until_after_a_tick();
    switch.take_traffic();
    switch.publish(1, &record("x", 1));
    switch.run(Duration::from_millis(200));
    assert!(switch.knows(10, 1, &record("x", 1)));
    let (messages, _) = switch.take_traffic();
    messages
}
