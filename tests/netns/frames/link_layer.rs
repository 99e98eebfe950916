//! The network is an Ethernet: any frame type passes, and what is flooded is delivered once.

use std::collections::BTreeMap;
use std::time::Duration;

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually, volume};

#[test]
#[ignore = "needs root"]
fn frames_of_an_unknown_ethertype_reach_all_other_containers_once() {
    let lab = Lab::up("odd", 3, 1, &[]);
    let listeners = ["c2", "c3"].map(|container| lab.helper(container, &["frames-hear"]));
    lab.task("c1", &["frames-say", "ethwe", "200", "2"]);
    for (listener, container) in listeners.into_iter().zip(["c2", "c3"]) {
        let first = listener.line();
        assert_eq!(first, "0", "{container} missed the first frame, or frames were reordered");
        wait_for_duplicates();
        let received = [vec![first], listener.end()].concat();
        let expected: Vec<_> = (0..200).map(|number| number.to_string()).collect();
        assert_eq!(received, expected, "heard at {container}");
    }
}

#[test]
#[ignore = "needs root"]
fn frames_of_every_kind_arrive_unchanged_with_or_without_vlan_tags() {
    let lab = Lab::up("kinds", 2, 1, &[]);
    let mtu = lab.ok("c1", &["cat", "/sys/class/net/ethwe/mtu"]);
    let echo = lab.helper("c2", &["machine-echo"]);
    let count = (2000 * volume()).to_string();
    let reports = lab.task("c1", &["machine-call", &count, mtu.trim()]);
    let [line] = reports.as_slice() else {
        panic!("{reports:?}");
    };
    let [back, "of", sent, ..] = line.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{line}");
    };
    assert_eq!(back, sent, "{line}");
    assert_eq!(echo.end(), [] as [&str; 0]);
}

/// Sleeps long enough for a duplicate of a frame to arrive by another route.
fn wait_for_duplicates() {
    std::thread::sleep(Duration::from_millis(300));
}

/// Returns how often each frame number was received.
fn count_copies(received: Vec<String>) -> BTreeMap<String, u32> {
    let mut copies = BTreeMap::new();
    for number in received {
        *copies.entry(number).or_default() += 1;
    }
    copies
}

#[test]
#[ignore = "needs root"]
fn a_router_learns_the_macs_of_containers_behind_a_peer() {
    let lab = Lab::up("macs", 2, 1, &[]);
    let mac = lab.mac("c2");
    eventually("host1 learns where c2 is", PROPAGATION_TIMEOUT, || {
        let report = lab.report("host1");
        let found = report.router.macs.iter().any(|entry| entry.mac == mac && entry.nickname == "host2");
        ensure(found, format!("no {mac} in {:?}", report.router.macs))
    });
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn nothing_is_delivered_twice_while_a_third_router_restarts() {
        let lab = Lab::up("floods", 3, 1, &[]);
        let listeners = ["c2", "c3"].map(|container| lab.helper(container, &["frames-hear"]));
        let sender = lab.helper("c1", &["frames-say", "ethwe", "1000", "5"]);
        lab.crash("host3");
        lab.ok("host3", &["weft", "launch"]);
        lab.wait_for_ping("c1", "c3", PROPAGATION_TIMEOUT);
        sender.wait();
        wait_for_duplicates();
        let [at_host2, at_host3] = listeners.map(|listener| count_copies(listener.end()));
        for (container, copies) in [("c2", &at_host2), ("c3", &at_host3)] {
            let twice: Vec<_> = copies.iter().filter(|(_, count)| **count > 1).collect();
            assert!(twice.is_empty(), "delivered more than once at {container}: {twice:?}");
        }
        assert_eq!(at_host2.len(), 1000, "frames between two hosts got lost because a third one restarted");
        assert!(at_host3.contains_key("999"), "the host that restarted hears again; it heard {}", at_host3.len());
    }
}
