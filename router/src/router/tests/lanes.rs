//! Which lanes frames may take.

use std::time::Duration;

use weft_wire::lane::{Lane, Lanes};

use super::net::Net;
use crate::{Event, Usage};

fn pair(shut: Lanes) -> Net {
    let mut net = Net::of(2);
    net.lanes_shut = shut;
    net.connect(0, "n1");
    net.run_secs(5);
    net
}

/// Node 0 sends frames of all flows for so many seconds.
fn send(net: &mut Net, secs: u64) {
    let conn = *net.nodes[0].router.conns.peers.values().next().unwrap();
    let usage = Usage { lanes: Lanes::FURTHER, ..Usage::default() };
    for _ in 0..2 * secs {
        net.nodes[0].router.handle_traffic(conn, usage, net.now);
        net.work(0);
        net.run(Duration::from_millis(500));
    }
}

fn probes(net: &Net) -> usize {
    net.count(0, |event| matches!(event, Event::SendProbe { probe, .. } if probe.lane != Lane::MAIN))
}

#[test]
fn lanes_are_open_before_any_frame_and_cost_nothing_at_rest() {
    let mut net = pair(Lanes::NONE);
    assert!(net.nodes.iter().all(|node| node.lanes == Lanes::FURTHER));
    net.run_secs(600);
    assert_eq!(probes(&net), 7);
}

#[test]
fn behind_a_firewall_that_passes_one_flow_no_other_is_ever_used() {
    let mut net = pair(Lanes::FURTHER);
    send(&mut net, 600);
    assert_eq!(net.count(0, |event| matches!(event, Event::Lanes { .. })), 0);
    assert!(probes(&net) < 1000, "{}", probes(&net));
}

#[test]
fn a_lane_that_fails_alone_is_left_within_seconds_and_tried_again() {
    let (mut net, third) = (pair(Lanes::NONE), Lanes::of(Lane::new(3)));
    send(&mut net, 5);
    net.lanes_shut = third;
    send(&mut net, 4);
    assert_eq!(net.nodes[0].lanes, Lanes::FURTHER.without(third));
    net.lanes_shut = Lanes::NONE;
    send(&mut net, 7);
    assert_eq!(net.nodes[0].lanes, Lanes::FURTHER);
}
