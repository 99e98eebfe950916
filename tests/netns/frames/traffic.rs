//! Traffic between containers on different hosts: pings by name, large pings, TCP and UDP in both directions, broadcast
//! and multicast.

use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics};
use support::{ensure, eventually, volume};

#[test]
#[ignore = "needs root"]
fn containers_on_two_hosts_exchange_pings_and_tcp_streams_over_both_families() {
    let lab = Lab::up("traffic", 2, 1, &[]);
    for (from, to) in [("c1", "c2"), ("c2", "c1"), ("c1", "c2.weft.local"), ("c2", "c1.weft.local")] {
        lab.assert_ping(from, to);
    }
    // Ten times what one Ethernet frame holds.
    for (from, to) in [("c1", "c2"), ("c2", "c1")] {
        lab.assert_pings(from, to, 3, &["--size", "10000"]);
    }
    for (from, to) in [("c1", "c2"), ("c2", "c1")] {
        assert_transfer(&lab, from, to, to, "0.0.0.0:7000");
        link_local(&lab, from);
        assert_transfer(&lab, from, to, &link_local(&lab, to), "[::]:7000");
    }
}

/// A super-frame is sealed once and sent in pieces. After a piece is lost, the following ones are sent with parity.
#[test]
#[ignore = "needs root"]
fn a_stream_arrives_whole_over_a_path_that_loses_datagrams() {
    let lab = Lab::up("lossy", 2, 1, &[]);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    let lost = || metrics(&lab, "host2")["weft_drops_total{reason=\"fragment_lost\"}"];
    assert_transfer(&lab, "c1", "c2", "c2", "0.0.0.0:7000");
    assert_eq!(lost(), 0);
    // Send each datagram separately on the wire, so that single datagrams are lost.
    let rules = "ip link set eth0 gso_max_segs 1
nft add table inet lossy
nft 'add chain inet lossy in { type filter hook prerouting priority -400; }'
nft add rule inet lossy in udp dport 6783 numgen random mod 500 == 0 drop";
    for host in ["host1", "host2"] {
        lab.ok(host, &["sh", "-ec", rules]);
    }
    eventually("a loss is noticed", PROPAGATION_TIMEOUT, || {
        assert_transfer(&lab, "c1", "c2", "c2", "0.0.0.0:7000");
        ensure(lost() > 0, "not yet")
    });
    // The timeout outlasts the period in which frames are sent singly, in case the path seems too lossy at first.
    eventually("a piece is rebuilt", PROPAGATION_TIMEOUT * 4, || {
        assert_transfer(&lab, "c1", "c2", "c2", "0.0.0.0:7000");
        ensure(metrics(&lab, "host2")["weft_pieces_repaired_total"] > 0, "not yet")
    });
}

/// Returns whether the kernel accepts TCP packets of more than 64 KiB from a TAP.
fn has_big_tcp() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let mut numbers = release.split(['.', '-']).map(|n| n.parse::<u32>().unwrap());
    (numbers.next(), numbers.next()) >= (Some(6), Some(6))
}

/// Each connection is assigned to a random thread, so many connections reveal a thread that does not work.
#[test]
#[ignore = "needs root"]
fn several_threads_forward_all_flows_after_restarts_and_the_loss_of_the_tap() {
    let lab = Lab::up("threads", 3, 1, &["--threads", "3"]);
    let assert_threads_forward = |threads: usize| {
        // A thread that has waited for work may end between the listing and the read.
        let script = format!("cat /proc/{}/task/*/comm || true", lab.router_pid("host1"));
        let names = lab.ok("host1", &["sh", "-c", &script]);
        assert_eq!(names.matches("weft-frames").count(), threads, "{names}");
        for other in ["c2", "c3"] {
            lab.wait_for_ping("c1", other, PROPAGATION_TIMEOUT * 2);
            for _ in 0..3 {
                assert_transfer(&lab, "c1", other, other, "0.0.0.0:7000");
            }
        }
    };
    assert_threads_forward(3);
    lab.ok("host1", &["ip", "link", "del", "weft-tap"]);
    assert_threads_forward(3);
    for threads in [1, 2] {
        lab.ok("host1", &["weft", "stop"]);
        lab.ok("host1", &["weft", "launch", "--threads", &threads.to_string()]);
        assert_threads_forward(threads);
    }
}

#[test]
#[ignore = "needs root"]
fn datagrams_of_every_length_arrive_unchanged() {
    let lab = Lab::up("lengths", 2, 1, &[]);
    link_local(&lab, "c1");
    for (listen_address, to) in [("0.0.0.0:7002", "c2".to_owned()), ("[::]:7002", link_local(&lab, "c2"))] {
        let echo = lab.helper("c2", &["udp-echo", listen_address]);
        let step = if volume() > 1 { "1" } else { "61" };
        let reports = lab.task("c1", &["udp-lengths", &to, "7002", step]);
        assert_eq!(reports, ["all came back"], "{to}");
        assert_eq!(echo.end(), [] as [String; 0]);
    }
}

/// Single requests are sent in datagrams of their own, and the short requests of a burst in bundles.
#[test]
#[ignore = "needs root"]
fn alternating_requests_and_bursts_are_echoed_intact_and_in_order() {
    let lab = Lab::up("requests", 2, 1, &["--threads", "2"]);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    let _echo = lab.helper("c2", &["udp-echo", "0.0.0.0:7002"]);
    for _ in 0..volume() {
        let reports = lab.task("c1", &["udp-requests", "c2", "7002"]);
        assert_eq!(reports, ["all came back"]);
    }
    let counts = metrics(&lab, "host1");
    assert!(
        counts["weft_datagrams_sent_total"] < counts["weft_frames_captured_total"],
        "nothing was bundled: {counts:?}"
    );
}

/// Waits until a container's link-local IPv6 address has passed duplicate address detection, and returns it with the
/// zone `%ethwe`.
pub(crate) fn link_local(lab: &Lab, container: &str) -> String {
    eventually("a link-local address", PROPAGATION_TIMEOUT, || {
        let all = lab.ok(container, &["cat", "/proc/net/if_inet6"]);
        let mut lines = all.lines().map(|line| line.split_whitespace().collect());
        // Address, index, length, scope, flags (IFA_F_PERMANENT alone), link.
        let line = lines.find(|line: &Vec<_>| line[4..] == ["80", "ethwe"]);
        let digits = line.ok_or(all.clone())?[0];
        let address = u128::from_str_radix(digits, 16).map_err(|error| error.to_string())?;
        Ok::<_, String>(format!("{}%ethwe", std::net::Ipv6Addr::from(address)))
    })
}

/// Sends eight megabytes, times [`volume`], from the container `from` to a server in `container` and back; both ends
/// compare every byte.
pub(crate) fn assert_transfer(lab: &Lab, from: &str, container: &str, to: &str, listen_address: &str) {
    let bytes = ((8 << 20) * volume()).to_string();
    let server = lab.helper(container, &["tcp-serve", listen_address]);
    let reports = lab.task(from, &["tcp-call", to, "7000", &bytes]);
    assert_eq!(reports, [format!("{bytes} bytes")]);
    assert_eq!(server.wait(), [format!("{bytes} bytes")]);
}

#[test]
#[ignore = "needs root"]
fn broadcast_and_multicast_from_one_container_reach_all_others() {
    let lab = Lab::up("groups", 3, 1, &[]);
    for (group, to) in [("-", "255.255.255.255"), ("239.1.2.3", "239.1.2.3")] {
        // 255.255.255.255 needs a route that containers lack, so use the subnet's broadcast address.
        let to = if group == "-" { broadcast_address(&lab) } else { to.to_owned() };
        let listeners = ["c1", "c3"].map(|container| lab.helper(container, &["udp-hear", group, "7001"]));
        lab.task("c2", &["udp-say", &to, "7001", "hello"]);
        for listener in listeners {
            assert_eq!(listener.line(), "hello", "{group}");
            assert_eq!(listener.end(), [] as [String; 0], "{group} delivered more than once");
        }
    }
}

fn broadcast_address(lab: &Lab) -> String {
    let report = lab.report("host1");
    let range = report.ipam.unwrap().range.to_string();
    assert_eq!(range, "10.32.0.0/12", "the lab's range");
    "10.47.255.255".to_owned()
}

#[test]
#[ignore = "needs root"]
fn an_attached_container_has_routes_to_the_resolver_and_to_multicast_groups() {
    let lab = Lab::up("routes", 1, 2, &[]);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    let routes = lab.ok("c1", &["cat", "/proc/net/route"]);
    // The kernel prints 224.0.0.0 and 169.254.67.83 in hex, with the bytes reversed.
    for destination in ["000000E0", "5343FEA9"] {
        let has_route = routes.lines().any(|line| line.starts_with("ethwe") && line.contains(destination));
        assert!(has_route, "no route to {destination} in\n{routes}");
    }
    // The C library would report a temporary failure if the resolver did not answer.
    let failure = lab.ping("c1", "nobody").unwrap_err();
    assert!(failure.contains("Name or service not known"), "{failure}");
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_container_gets_big_tcp_packets_unless_that_is_switched_off() {
        let lab = Lab::up("bigtcp", 2, 1, &[]);
        lab.ok("host1", &["weft", "stop"]);
        lab.ok("host1", &["weft", "launch", "--no-big-tcp"]);
        lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT * 2);
        let big = |host| metrics(&lab, host)["weft_big_tcp_packets_total"];
        // The rate limit's burst is smaller than one such packet, so the kernel segments them in the second round.
        for rate in [&[][..], &["--bandwidth", "50mbit"]] {
            lab.ok("host2", &[&["weft", "attach", "netns:c2"], rate].concat());
            let before = big("host2");
            eventually("super-frames are joined", PROPAGATION_TIMEOUT * 2, || {
                assert_transfer(&lab, "c1", "c2", "c2", "0.0.0.0:7000");
                ensure(big("host2") > before || !has_big_tcp(), "not yet")
            });
        }
        assert_eq!(big("host1"), 0);
    }
}
