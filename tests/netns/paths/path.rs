//! Paths with a smaller MTU than their links: long frames are fragmented, and an MTU black hole is detected.

use std::time::{Duration, Instant};

use support::lab::{Lab, PROPAGATION_TIMEOUT, connections, metrics, reach};
use support::{ensure, eventually, in_time};
use weft_api::report::Reach;

/// The longest wait until long frames pass again on a path that has started to drop long packets.
const BLACK_HOLE_TIMEOUT: Duration = Duration::from_secs(35);
/// The longest wait until frames leave a path that is cut: five seconds, plus one for a busy machine.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(6);
const HOSTS: [&str; 2] = ["host1", "host2"];

#[test]
#[ignore = "needs root"]
fn datagrams_and_streams_arrive_intact_over_a_narrow_path() {
    let lab = narrow_lab("narrow");
    drop_long_packets(&lab);
    let ping = ["weft", "lab", "ping", "--size", "10000", "c2"];
    eventually("large packets pass", BLACK_HOLE_TIMEOUT, || {
        let outcome = lab.exec("c1", &ping);
        ensure(outcome.code == Some(0), format!("{outcome:?}"))
    });
    let echo = lab.helper("c2", &["udp-echo", "0.0.0.0:7002"]);
    let reports = lab.task("c1", &["udp-lengths", "c2", "7002", "61"]);
    assert_eq!(reports, ["all came back"]);
    assert_eq!(echo.end(), [] as [String; 0]);
    assert_transfer(&lab);
}

#[test]
#[ignore = "needs root"]
fn frames_larger_than_the_links_between_the_hosts_pass() {
    let lab = Lab::up("jumbo", 2, 1, &["--mtu", "9000"]);
    // The links have an MTU of 1500 bytes, of which 1409 are left for a container's packet.
    for host in HOSTS {
        let found = eventually("the path MTU is discovered", PROPAGATION_TIMEOUT, || {
            let found = path_mtu(&lab, host);
            ensure(found.is_some_and(|mtu| mtu > 1400), format!("{found:?}")).map(|()| found)
        });
        assert!(found.is_some_and(|mtu| mtu <= 1409), "{host}: {found:?}");
    }
    for size in ["1500", "8972", "30000"] {
        lab.assert_pings("c1", "c2", 1, &["--size", size]);
    }
    assert_transfer(&lab);
    let metrics = metrics(&lab, "host1");
    assert!(metrics["weft_frames_split_total"] > 0);
    assert_eq!(metrics.get("weft_drops_total{reason=\"datagram_too_long\"}"), Some(&0));
}

#[test]
#[ignore = "needs root"]
fn a_host_with_two_addresses_replies_from_the_one_that_was_dialled() {
    let lab = Lab::bare("pairs", 2, 1);
    let second = "198.18.0.77";
    lab.ok("host1", &["ip", "address", "add", &format!("{second}/24"), "dev", "eth0"]);
    // host2 admits only UDP replies.
    let rules = "nft -f - <<E
add table inet strict
add chain inet strict input { type filter hook input priority 0; }
add rule inet strict input udp dport 6783 ct state new drop
E";
    lab.ok("host2", &["sh", "-c", rules]);
    lab.ok("host1", &["weft", "launch", "--no-discovery"]);
    lab.ok("host2", &["weft", "join", &lab.invite(&["--address", second]), "--no-discovery"]);
    for host in HOSTS {
        eventually("the hosts are connected", PROPAGATION_TIMEOUT, || {
            let shown = lab.ok(host, &["weft", "status", "connections"]);
            ensure(shown.contains("established"), shown)
        });
    }
}

/// Creates a lab whose hosts have segmentation offload switched off, so that packets cross the LAN at their size on a
/// real wire. Otherwise a rule on packet length would see them unsegmented.
fn narrow_lab(name: &str) -> Lab {
    let lab = Lab::up(name, 2, 1, &[]);
    for host in HOSTS {
        let off = ["tso", "off", "gso", "off", "tx-udp-segmentation", "off"];
        lab.ok(host, &[&["ethtool", "-K", "eth0"], &off[..]].concat());
    }
    lab
}

/// Makes the LAN drop all packets of more than 700 bytes.
fn drop_long_packets(lab: &Lab) {
    let rules = "nft -f - <<E
add table bridge narrow
add chain bridge narrow forward { type filter hook forward priority 0; }
add rule bridge narrow forward meta length > 700 drop
E";
    lab.ok("lan", &["sh", "-c", rules]);
}

/// Returns the MTU that host1 or host2 reports for its connection to the other one.
fn path_mtu(lab: &Lab, host: &str) -> Option<u16> {
    let report = lab.report(host);
    connections(&report, other_host(host)).into_iter().find_map(|connection| connection.mtu)
}

fn other_host(host: &str) -> &'static str {
    if host == "host1" { "host2" } else { "host1" }
}

/// Sends a megabyte from c1 to c2 and back over TCP; both ends compare every byte.
fn assert_transfer(lab: &Lab) {
    let bytes = (1 << 20).to_string();
    let server = lab.helper("c2", &["tcp-serve", "0.0.0.0:7000"]);
    let reports = lab.task("c1", &["tcp-call", "c2", "7000", &bytes]);
    assert_eq!(reports, [format!("{bytes} bytes")]);
    assert_eq!(server.wait(), [format!("{bytes} bytes")]);
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn traffic_recovers_soon_on_a_path_that_silently_drops_long_packets() {
        let lab = narrow_lab("swallow");
        // No frame is fragmented at the start, while the path passes full-sized datagrams.
        for host in HOSTS {
            assert_eq!(path_mtu(&lab, host), Some(1376), "{host}");
            assert_eq!(metrics(&lab, host)["weft_frames_split_total"], 0, "{host}");
        }
        lab.assert_pings("c1", "c2", 1, &["--size=1348"]);

        drop_long_packets(&lab);
        let started = Instant::now();
        let ping = ["weft", "lab", "ping", "--size", "1348", "c2"];
        in_time("a full packet passes", BLACK_HOLE_TIMEOUT, || {
            let outcome = lab.exec("c1", &ping);
            ensure(outcome.code == Some(0), format!("{outcome:?}"))
        });
        println!("found out after {:?}", started.elapsed());
        // Pings pass as soon as fragments do; finding the largest fragment size takes a moment longer.
        eventually("the size that passes is found", PROPAGATION_TIMEOUT, || {
            let found = HOSTS.map(|host| path_mtu(&lab, host));
            ensure(found.iter().all(|mtu| matches!(mtu, Some(600..=609))), format!("{found:?}"))
        });
        for host in HOSTS {
            let metrics = metrics(&lab, host);
            assert!(metrics["weft_frames_split_total"] > 0, "{host}");
            assert!(metrics["weft_frames_joined_total"] > 0, "{host}");
        }
        assert_transfer(&lab);
        assert!(HOSTS.iter().all(|host| lab.report(host).router.connections.len() == 1));

        // Once the path is repaired, the full MTU is discovered again.
        lab.ok("lan", &["nft", "delete", "table", "bridge", "narrow"]);
        eventually("long packets are tried again", Duration::from_secs(50), || {
            lab.ping("c1", "c2")?;
            let found = HOSTS.map(|host| path_mtu(&lab, host));
            ensure(found == [Some(1376); 2], format!("{found:?}"))
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_path_that_is_cut_under_traffic_is_left_within_seconds() {
        let lab = Lab::up("left", 3, 1, &[]);
        // First drop only the datagrams, which leaves the control connection intact; then drop everything.
        for matching in ["udp dport 6783", "meta length > 0"] {
            lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
            let rules = format!(
                "nft -f - <<E
add table bridge narrow
add chain bridge narrow forward {{ type filter hook forward priority 0; }}
add rule bridge narrow forward iifname host1 oifname host2 {matching} drop
add rule bridge narrow forward iifname host2 oifname host1 {matching} drop
E"
            );
            lab.ok("lan", &["sh", "-c", &rules]);
            let started = Instant::now();
            let ping = ["weft", "lab", "ping", "--timeout", "200", "c2"];
            in_time("the third host relays the frames", FAILOVER_TIMEOUT, || {
                let outcome = lab.exec("c1", &ping);
                ensure(outcome.code == Some(0), format!("{outcome:?}"))
            });
            println!("{matching}: left after {:?}", started.elapsed());
            assert!(matches!(reach(&lab.report("host1"), "host2"), Some(Reach::Via(_))));
            lab.ok("lan", &["nft", "delete", "table", "bridge", "narrow"]);
            eventually("the path is taken again", PROPAGATION_TIMEOUT * 3, || {
                let found = HOSTS.map(|host| reach(&lab.report(host), other_host(host)));
                ensure(found == [Some(Reach::Direct); 2], format!("{found:?}"))
            });
        }
    }
}
