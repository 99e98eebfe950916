//! Tests that a new peer receives all published entries, however many there are.

use std::time::Duration;

use super::switch::{Switch, name, record};

/// The entries fill some twenty messages, and the transfers from the two neighbours overlap.
#[test]
fn a_new_peer_receives_all_runs_from_two_neighbours_without_waiting_for_a_tick() {
    let mut switch = Switch::apart(PEERS);
    for n in 1..=PEERS {
        for step in [1, 7] {
            switch.connect(n, 1 + (n - 1 + step) % PEERS);
        }
        for entry in 0..40 {
            switch.publish(n, &record(&format!("{entry}.{n:0>60}.{n:0>60}"), 1));
        }
    }
    switch.run_secs(30);
    for round in 0..8 {
        let newcomer = PEERS + 1 + round;
        switch.start(newcomer, 1, vec![]);
        let start = switch.now;
        switch.connect(newcomer, 1 + round * 5);
        switch.connect(newcomer, 90 + round * 3);
        let all = usize::from(newcomer - 1);
        while switch.live_peers(newcomer).len() < all {
            switch.run(Duration::from_millis(10));
            let took = switch.now - start;
            assert!(took < Duration::from_millis(500), "newcomer {round}");
        }
        switch.run_secs(10);
    }
}

/// Covers few runs and many, either end starting the comparison, and lost messages.
#[test]
fn a_new_peer_reports_caught_up_only_once_it_has_all_entries() {
    for (peers, loss) in [(3, 0), (3, 3), (70, 0), (70, 5)] {
        let mut switch = Switch::line(peers);
        for entry in 0..1000 {
            switch.publish(peers, &record(&format!("{entry}.{entry:0>60}"), 1));
        }
        switch.run_secs(10);
        switch.loss = loss;
        for newcomer in [0, peers + 1] {
            let expected = switch.peers[&name(1)].table.peers.values().flat_map(|entries| entries.keys()).count();
            switch.start(newcomer, 1, vec![]);
            switch.connect(newcomer, 1);
            switch.run_secs(if loss == 0 { 1 } else { 25 });
            let caught_up = &switch.peers[&name(newcomer)].table.caught_up;
            let [(with, entries)] = caught_up[..] else {
                panic!("{peers} peers, loss {loss}: {caught_up:?}");
            };
            assert_eq!(with, name(1));
            assert!(entries >= expected, "{entries} of {expected}, loss {loss}");
        }
    }
}

const PEERS: u16 = 120;
