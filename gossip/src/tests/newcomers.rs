//! Who joins learns all that is said, however much that is.

use std::time::Duration;

use super::switch::{Switch, name, record};

/// Some twenty messages full of changes: what two tell at the same time meets.
#[test]
fn a_newcomer_learns_all_from_two_without_waiting_for_a_tick() {
    let mut switch = Switch::apart(PEERS);
    for n in 1..=PEERS {
        for further in [1, 7] {
            switch.connect(n, 1 + (n - 1 + further) % PEERS);
        }
        for entry in 0..40 {
            switch.publish(n, &record(&format!("{entry}.{n:0>60}.{n:0>60}"), 1));
        }
    }
    switch.run_secs(30);
    for more in 0..8 {
        let newcomer = PEERS + 1 + more;
        switch.start(newcomer, 1, vec![]);
        let start = switch.now;
        switch.connect(newcomer, 1 + more * 5);
        switch.connect(newcomer, 90 + more * 3);
        let all = usize::from(newcomer - 1);
        while switch.known(newcomer).len() < all {
            switch.run(Duration::from_millis(10));
            let took = switch.now - start;
            assert!(took < Duration::from_millis(500), "newcomer {more}");
        }
        switch.run_secs(10);
    }
}

/// With few runs and with many, with either end beginning the comparison, and with lost messages.
#[test]
fn a_newcomer_has_caught_up_only_once_it_knows_all() {
    for (peers, loss) in [(3, 0), (3, 3), (70, 0), (70, 5)] {
        let mut switch = Switch::line(peers);
        for entry in 0..1000 {
            switch.publish(peers, &record(&format!("{entry}.{entry:0>60}"), 1));
        }
        switch.run_secs(10);
        switch.loss = loss;
        for newcomer in [0, peers + 1] {
            let all = |switch: &Switch| -> usize {
                let peers = switch.peers[&name(1)].table.peers.values();
                peers.flat_map(|entries| entries.keys()).count()
            };
            let known = all(&switch);
            switch.start(newcomer, 1, vec![]);
            switch.connect(newcomer, 1);
            switch.run_secs(if loss == 0 { 1 } else { 25 });
            let caught_up = &switch.peers[&name(newcomer)].table.caught_up;
            let [(with, entries)] = caught_up[..] else {
                panic!("{peers} peers, loss {loss}: {caught_up:?}");
            };
            assert_eq!(with, name(1));
            assert!(entries >= known, "{entries} of {known}, loss {loss}");
        }
    }
}

const PEERS: u16 = 120;
