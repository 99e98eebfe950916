//! Tests which lanes are opened for frames.

use std::time::Duration;

use weft_wire::lane::{Lane, Lanes};

use super::net::Net;
use crate::{Event, Usage};

fn pair(blocked: Lanes) -> Net {
    let mut net = Net::of(2);
    net.lanes_blocked = blocked;
    net.connect(0, "n1");
    net.run_secs(5);
    net
}

/// Lets node 0 send frames on all lanes for this many seconds.
fn send(net: &mut Net, secs: u64) {
    let conn = *net.nodes[0].router.conns.peers.values().next().unwrap();
    let usage = Usage { lanes: Lanes::ALL_BUT_MAIN, ..Usage::default() };
    for _ in 0..2 * secs {
        net.nodes[0].router.handle_traffic(conn, usage, net.now);
        net.process_events(0);
        net.run(Duration::from_millis(500));
    }
}

fn probes(net: &Net) -> usize {
    net.count(0, |event| matches!(event, Event::SendProbe { probe, .. } if probe.lane != Lane::MAIN))
}

#[test]
fn lanes_open_before_any_frame_and_are_not_probed_while_idle() {
    let mut net = pair(Lanes::NONE);
    assert!(net.nodes.iter().all(|node| node.lanes == Lanes::ALL_BUT_MAIN));
    net.run_secs(600);
    assert_eq!(probes(&net), 7);
}

#[test]
fn lanes_stay_closed_behind_a_firewall_that_passes_only_the_main_lane() {
    let mut net = pair(Lanes::ALL_BUT_MAIN);
    send(&mut net, 600);
    assert_eq!(net.count(0, |event| matches!(event, Event::Lanes { .. })), 0);
    assert!(probes(&net) < 1000, "{}", probes(&net));
}

#[test]
fn a_lane_that_fails_alone_is_left_within_seconds_and_tried_again() {
    let mut net = pair(Lanes::NONE);
    let third = Lanes::of(Lane::new(3));
    send(&mut net, 5);
    net.lanes_blocked = third;
    send(&mut net, 4);
    assert_eq!(net.nodes[0].lanes, Lanes::ALL_BUT_MAIN.without(third));
    net.lanes_blocked = Lanes::NONE;
    send(&mut net, 7);
    assert_eq!(net.nodes[0].lanes, Lanes::ALL_BUT_MAIN);
}
