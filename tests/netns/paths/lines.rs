//! Lines as people have them: thin, with marking routers, jumbo frames, black holes, and a VPN beside them.

use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics};
use support::{ensure, eventually};

use crate::admission::joining::attach_container;
use crate::frames::traffic::assert_transfer;

/// Applies a rule to the packets that arrive at a node.
fn on_arrival(lab: &Lab, node: &str, rule: &str) {
    lab.sh(
        node,
        &format!("nft 'table ip line {{ chain in {{ type filter hook prerouting priority -400; {rule}; }}; }}'"),
    );
}

fn check_counted(lab: &Lab, node: &str) -> Result<(), String> {
    ensure(!lab.sh(node, "nft list table ip line").contains("packets 0 "), "no such packet")
}

#[test]
#[ignore = "needs root"]
fn a_mark_on_a_datagram_reaches_the_container() {
    let lab = Lab::up("marks", 2, 1, &[]);
    on_arrival(&lab, "host2", "iifname eth0 ip ecn ect0 ip ecn set ce");
    on_arrival(&lab, "c2", "udp dport 9 ip ecn ce counter");
    eventually("a mark arrives", PROPAGATION_TIMEOUT, || {
        lab.task("c1", &["udp-pour", &format!("{}:9", lab.address("c2")), "5", "0", "2"]);
        check_counted(&lab, "c2")
    });
    lab.assert_ping("c1", "c2");
}

#[test]
#[ignore = "needs root"]
fn data_streams_have_full_segments_unless_these_vanish() {
    for (name, verdict) in [("full-mss", "accept"), ("short-mss", "drop")] {
        let lab = Lab::bare(name, 2, 1);
        lab.sh("host1", "ip link set eth0 gso_max_segs 1; weft launch");
        on_arrival(&lab, "host2", &format!("iifname eth0 ip protocol tcp ip length > 1400 counter {verdict}"));
        lab.join("host2", &["--force-tcp"]);
        attach_container(&lab, 1);
        attach_container(&lab, 2);
        lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
        assert_transfer(&lab, "c1", "c2", "c2", "0.0.0.0:7000");
        check_counted(&lab, "host2").unwrap();
    }
}

#[test]
#[ignore = "needs root"]
fn pieces_use_jumbo_frames_although_the_containers_do_not() {
    let lab = Lab::up("jumbo-pieces", 2, 1, &[]);
    for host in ["host1", "host2"] {
        lab.sh("lan", &format!("ip link set {host} mtu 9000"));
        lab.sh(host, "ip link set eth0 mtu 9000");
    }
    eventually("several frames share a datagram", PROPAGATION_TIMEOUT * 3, || {
        assert_transfer(&lab, "c1", "c2", "c2", "0.0.0.0:7000");
        let counts = metrics(&lab, "host1");
        ensure(counts["weft_datagrams_sent_total"] * 2 < counts["weft_frames_captured_total"], "not yet")
    });
}

#[test]
#[ignore = "needs root"]
fn frames_leave_a_tunnel_for_the_lan_unless_that_is_excluded() {
    let lab = Lab::bare("beside-vpn", 2, 1);
    for (n, other) in [(1, 2), (2, 1)] {
        lab.sh(&format!("host{n}"), &format!("ip link add vpn up type vxlan id 9 dstport 4789 remote 198.18.0.{other}; ip addr add 100.90.0.{n}/24 dev vpn"));
    }
    lab.sh("host2", &lab.sh("host1", "weft launch >&2; weft invite --address 100.90.0.1"));
    for (command, address) in [("true", "198.18.0.1"), ("weft stop; weft launch --exclude-underlay eth0", "100.90.0.1")]
    {
        lab.sh("host2", command);
        eventually(address, PROPAGATION_TIMEOUT * 3, || {
            let paths = lab.exec("host2", &["weft", "host", "paths", "host1"]).stdout;
            ensure(paths.lines().any(|path| path.starts_with(address) && path.ends_with("in use")), paths)
        });
    }
    on_arrival(&lab, "host1", "iifname eth0 udp dport 6783 counter");
    attach_container(&lab, 1);
    attach_container(&lab, 2);
    lab.wait_for_ping("c2", "c1", PROPAGATION_TIMEOUT);
    assert_transfer(&lab, "c2", "c1", "c1", "0.0.0.0:7000");
    assert!(check_counted(&lab, "host1").is_err(), "a datagram took the excluded link");
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_flow_that_overfills_the_hosts_card_leaves_a_short_queue() {
        let lab = Lab::up("own-card", 2, 2, &[]);
        lab.sh("host1", "tc qdisc add dev eth0 root tbf rate 4mbit burst 16k limit 10m");
        lab.task("c1", &["udp-pour", &format!("{}:9", lab.address("c3")), "4000", "1000", "0"]);
        let queue: serde_json::Value = serde_json::from_str(&lab.sh("host1", "tc -s -j qdisc show dev eth0")).unwrap();
        assert!(queue[0]["backlog"].as_u64().unwrap() < 200_000, "{queue}");
        lab.assert_ping("c2", "c4");
    }
}
