//! Tests the fast datapath between two routers.

use std::net::IpAddr;

use super::net::{Net, config};
use crate::{Config, Datapath, DatapathStatus, Event, FastDatapathEvent};

fn trusting(n: u8) -> Config {
    Config { trusted: vec!["10.0.0.0/24".parse().unwrap()], ..config(n) }
}

fn net(configs: impl IntoIterator<Item = Config>) -> Net {
    let mut net = Net::new(configs);
    for n in 0..net.nodes.len() {
        net.nodes[n].router.set_fast_datapath(Ok(6784), net.now);
    }
    net
}

/// Creates two nodes that trust the underlay, and whose kernels forward their frames.
fn up() -> Net {
    let mut net = net([trusting(0), trusting(1)]);
    net.connect(0, "n1");
    net.run_secs(3);
    assert!(net.established(0, 1));
    assert!(uses_kernel(&net, 0, 1) && uses_kernel(&net, 1, 0));
    net
}

fn uses_kernel(net: &Net, from: usize, to: usize) -> bool {
    let IpAddr::V4(addr) = net.nodes[to].addr.ip() else {
        return false;
    };
    let kernel = Datapath::Kernel { addr, port: 6784 };
    net.nodes[from].datapaths.get(&net.nodes[to].name) == Some(&kernel)
}

fn datapath_status(net: &Net, n: usize) -> DatapathStatus {
    net.statuses(n)[0].datapath_status.clone()
}

#[test]
fn trusting_peers_use_the_fast_datapath_and_report_it() {
    let net = up();
    assert_eq!((datapath_status(&net, 0), datapath_status(&net, 1)), (DatapathStatus::Kernel, DatapathStatus::Kernel));
}

#[test]
fn trust_at_one_end_is_not_enough_and_both_show_it() {
    let mut net = net([trusting(0), config(1)]);
    net.connect(0, "n1");
    net.run_secs(10);
    assert!(net.established(0, 1));
    for (n, words) in [(0, "trusted by us only"), (1, "trusted by the peer only")] {
        let DatapathStatus::Sealed(Some(why)) = datapath_status(&net, n) else {
            panic!("{:?}", datapath_status(&net, n));
        };
        assert!(why.starts_with(words), "{why}");
        assert!(net.nodes[n].admitted.is_empty());
    }
}

#[test]
fn without_trust_the_status_gives_no_reason_for_sealed_frames() {
    let mut net = net([config(0), config(1)]);
    net.connect(0, "n1");
    net.run_secs(10);
    assert_eq!(datapath_status(&net, 0), DatapathStatus::Sealed(None));
    assert!(net.nodes[0].admitted.is_empty());
}

#[test]
fn a_blocked_vxlan_port_affects_only_one_direction() {
    let mut net = up();
    net.vxlan_blocked.insert(1);
    net.run_secs(5);
    assert!(!uses_kernel(&net, 0, 1) && uses_kernel(&net, 1, 0));
    net.vxlan_blocked.clear();
    net.run_secs(10);
    assert!(uses_kernel(&net, 0, 1) && uses_kernel(&net, 1, 0));
    assert!(net.established(0, 1));
}

#[test]
fn a_host_without_fast_datapath_support_reports_the_reason_to_its_peer() {
    let mut net = up();
    net.nodes[1].router.set_fast_datapath(Err("no nft".to_owned()), net.now);
    net.process_events(1);
    net.run_secs(1);
    assert_eq!(datapath_status(&net, 0), DatapathStatus::Sealed(Some("peer says: no nft".to_owned())));
    assert_eq!(datapath_status(&net, 1), DatapathStatus::Sealed(Some("no nft".to_owned())));
    assert!(net.nodes[1].admitted.is_empty());
    net.nodes[1].router.set_fast_datapath(Ok(6784), net.now);
    net.process_events(1);
    net.run_secs(3);
    assert!(uses_kernel(&net, 0, 1) && uses_kernel(&net, 1, 0));
}

#[test]
fn the_fast_datapath_survives_a_router_crash_and_restart() {
    let mut net = up();
    let name = net.nodes[1].name;
    let before = net.nodes[0].admitted.clone();
    net.nodes[1].alive = false;
    net.restart(1, trusting(1), false);
    net.run_secs(30);
    assert!(!net.nodes[0].router.connected().contains(&name));
    assert!(uses_kernel(&net, 0, 1));
    assert_eq!(net.nodes[0].admitted, before);
    net.nodes[1].alive = true;
    net.nodes[1].router.set_fast_datapath(Ok(6784), net.now);
    net.connect(1, "n0");
    net.run_secs(15);
    assert!(net.established(0, 1));
    assert!(uses_kernel(&net, 0, 1) && uses_kernel(&net, 1, 0));
    let fallbacks = net.count(0, |event| {
        matches!(event, Event::FastDatapath { event: FastDatapathEvent::Use { datapath: Datapath::Router, .. }, .. })
    });
    assert_eq!(fallbacks, 0);
}

#[test]
fn the_fast_datapath_to_a_dead_router_ends_after_a_minute() {
    let mut net = up();
    net.nodes[1].alive = false;
    net.restart(1, trusting(1), false);
    net.run_secs(62);
    assert!(!uses_kernel(&net, 0, 1));
    assert!(net.nodes[0].admitted.is_empty());
}

#[test]
fn a_clean_shutdown_ends_the_fast_datapath_at_once() {
    let mut net = up();
    net.nodes[1].router.shutdown(net.now);
    net.process_events(1);
    net.run_secs(1);
    assert!(!uses_kernel(&net, 0, 1));
    assert!(net.nodes[0].admitted.is_empty());
}
