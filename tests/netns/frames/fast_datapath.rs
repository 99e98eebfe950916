//! The fast datapath: kernels exchange frames between hosts that trust the underlay, for as long as that works, and
//! nobody else can inject frames.

use std::thread;
use std::time::{Duration, Instant};

use support::lab::{Lab, PROPAGATION_TIMEOUT, connections, metrics};
use support::{ensure, eventually, in_time};
use weft_api::report::{Connection, Overlay};

/// The launch flag that trusts the virtual LAN of a lab.
pub(crate) const TRUST_LAN: [&str; 2] = ["--trusted-subnets", "198.18.0.0/15"];
const HOSTS: [&str; 2] = ["host1", "host2"];
/// The longest wait until frames leave a broken fast datapath: four seconds, plus a margin for a busy machine.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(8);
/// The longest wait until frames take a working fast datapath.
pub(crate) const FASTDP_TIMEOUT: Duration = Duration::from_secs(30);

#[test]
#[ignore = "needs root"]
fn the_next_command_finds_a_new_link_fast_and_a_killed_router_dead() {
    let lab = Lab::bare("next-line", 2, 0);
    let launch = format!("weft launch {}", TRUST_LAN.join(" "));
    lab.sh("host1", &format!("{launch} host2"));
    lab.sh("host2", &format!("{launch} host1; weft status connections | grep unencrypted"));
    lab.crash("host2");
    lab.sh("host1", "weft rmpeer host2");
}

#[test]
#[ignore = "needs root"]
fn unicast_frames_between_trusting_hosts_take_the_fast_datapath() {
    let lab = fast_lab("fastdp");
    let shown = lab.ok("host1", &["weft", "status", "connections"]);
    assert!(shown.contains("unencrypted fastdp"), "{shown}");
    let c2 = lab.ok("host1", &["weft", "dns-lookup", "c2"]);
    lab.wait_for_ping("c1", c2.trim(), PROPAGATION_TIMEOUT);

    let sent = vxlan_frames_sent(&lab, "host1").unwrap();
    let captured_before = frames_captured(&lab, "host1");
    lab.assert_pings("c1", c2.trim(), 50, &[]);
    assert!(vxlan_frames_sent(&lab, "host1").unwrap() - sent >= 50);
    let by_router = frames_captured(&lab, "host1") - captured_before;
    assert!(by_router < 10, "the router of host1 captured {by_router} frames");

    // Broadcasts go through the router.
    let listener = lab.helper("c2", &["frames-hear"]);
    let sent = vxlan_frames_sent(&lab, "host1").unwrap();
    lab.task("c1", &["frames-say", "ethwe", "100", "1"]);
    assert_eq!(listener.line(), "0");
    listener.end();
    // The few frames that the kernel sent meanwhile are probes.
    assert!(vxlan_frames_sent(&lab, "host1").unwrap() - sent < 20);
    assert_eq!(metrics(&lab, "host1")["weft_fastdp_connections"], 1);
}

/// Pings `to` from c1 repeatedly for `duration`, and returns the number of unanswered pings.
pub(super) fn count_lost_pings(lab: &Lab, to: &str, duration: Duration) -> u32 {
    let mut lost = 0;
    let deadline = Instant::now() + duration;
    while Instant::now() < deadline {
        lost += u32::from(lab.ping("c1", to).is_err());
        thread::sleep(Duration::from_millis(50));
    }
    lost
}

#[test]
#[ignore = "needs root"]
fn the_fast_datapath_recovers_from_deleted_or_downed_devices() {
    let lab = fast_lab("fastgone");
    let c2 = lab.ok("host1", &["weft", "dns-lookup", "c2"]);
    let ping = ["weft", "lab", "ping", "--count", "20", c2.trim()];
    for damage in ["ip link del weft-vx", "ip link set weft-vx down", "ip link del weft"] {
        lab.ok("host1", &["sh", "-ec", damage]);
        eventually(&format!("all goes by the kernel after {damage}"), FASTDP_TIMEOUT, || {
            // The VXLAN device may be missing at either reading, or be replaced between the two.
            let before = vxlan_frames_sent(&lab, "host1")?;
            lab.exec("c1", &ping);
            let sent = vxlan_frames_sent(&lab, "host1")?.saturating_sub(before);
            ensure(sent >= 20, format!("{sent} of 20"))
        });
        wait_for_overlay(&lab, Overlay::Fastdp, FASTDP_TIMEOUT);
    }
}

#[test]
#[ignore = "needs root"]
fn the_fast_datapath_is_not_used_on_a_path_too_narrow_for_full_frames() {
    let lab = fast_lab("fastnarrow");
    for host in HOSTS {
        let off = ["tso", "off", "gso", "off", "tx-udp-segmentation", "off"];
        lab.ok(host, &[&["ethtool", "-K", "eth0"], &off[..]].concat());
    }
    // Short frames still pass, so only full-sized probes can detect the fault.
    drop_on_lan(&lab, "meta length > 1400");
    wait_for_overlay(&lab, Overlay::Udp, FALLBACK_TIMEOUT);
    let reason = connection(&lab, "host1").info;
    assert!(reason.contains("1426 bytes"), "{reason}");
    let ping = ["weft", "lab", "ping", "--size", "1348", "c2"];
    eventually("full packets pass, in pieces", PROPAGATION_TIMEOUT * 2, || {
        let outcome = lab.exec("c1", &ping);
        ensure(outcome.code == Some(0), format!("{outcome:?}"))
    });
    stop_dropping(&lab);
    wait_for_overlay(&lab, Overlay::Fastdp, FASTDP_TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn forged_vxlan_packets_from_an_unknown_host_are_dropped() {
    let lab = Lab::bare("forged", 3, 1);
    lab.launch(2, &TRUST_LAN);
    lab.sh("host1", "weft attach netns:c1");
    lab.sh("host2", "weft attach netns:c2");
    wait_for_overlay(&lab, Overlay::Fastdp, FASTDP_TIMEOUT);
    let listener = lab.helper("c1", &["frames-hear"]);

    // host3 is on the same LAN, but is not a peer.
    lab.task("host3", &["vxlan-forge", "host1", "6784"]);
    thread::sleep(Duration::from_millis(300));
    assert_eq!(listener.end(), [] as [&str; 0]);

    // The same packets pass from an admitted host, which shows that the guard rule is what drops them.
    let listener = lab.helper("c1", &["frames-hear"]);
    lab.task("host2", &["vxlan-forge", "host1", "6784"]);
    assert_eq!(listener.line(), "forged 0");
    listener.end();

    // A flushed guard rule is restored soon.
    lab.ok("host1", &["nft", "flush", "ruleset"]);
    eventually("the guard is back", PROPAGATION_TIMEOUT, || {
        let rules = lab.ok("host1", &["nft", "list", "ruleset"]);
        let has_guard =
            rules.lines().any(|rule| rule.contains("udp dport 6784 ip saddr @fast") && rule.ends_with(" accept"));
        ensure(has_guard, rules)
    });
    let listener = lab.helper("c1", &["frames-hear"]);
    lab.task("host3", &["vxlan-forge", "host1", "6784"]);
    thread::sleep(Duration::from_millis(300));
    assert_eq!(listener.end(), [] as [&str; 0]);
}

#[test]
#[ignore = "needs root"]
fn vxlan_packets_from_a_container_that_spoofs_a_peers_address_are_dropped() {
    spoofing_fails(&Lab::up("within", 2, 2, &TRUST_LAN));
}

#[test]
#[ignore = "needs root"]
fn a_container_cannot_send_vxlan_packets_to_another_host_through_its_own() {
    let lab = Lab::up("through", 3, 1, &TRUST_LAN);
    wait_for_overlay(&lab, Overlay::Fastdp, FASTDP_TIMEOUT);
    // An engine's own network on host2, which masquerades as Docker's do, and a second address of host1.
    lab.sh("host1", "ip address add 198.18.0.77/32 dev eth0");
    lab.sh(
        "host2",
        "ip netns add guest; ip link add engine0 up type veth peer name eth0 netns guest
        ip address add 172.30.0.1/24 dev engine0; ip -n guest address add 172.30.0.2/24 dev eth0
        ip -n guest link set eth0 up; ip -n guest route add default via 172.30.0.1
        sysctl -w net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.engine0.rp_filter=0
        nft 'table ip engine { chain out { type nat hook postrouting priority 100; ip saddr 172.30.0.0/24 masquerade; }; }'",
    );
    lab.sh(
        "host1",
        "nft 'table ip seen { chain in { type filter hook prerouting priority -400; udp length 15 counter; }; }'",
    );
    let send = |port| {
        let each = format!("for to in 198.18.0.1 198.18.0.77; do echo forged >/dev/udp/$to/{port}; done");
        lab.ok("host2", &["ip", "netns", "exec", "guest", "bash", "-c", &each]);
    };
    send(6784);
    lab.sh("host2", "ip -n guest address add 198.18.0.3/32 dev eth0; ip -n guest route replace default via 172.30.0.1 src 198.18.0.3");
    send(6784);
    // Packets to any other port take the same way and arrive.
    send(6785);
    let seen = eventually("the last packets arrive", PROPAGATION_TIMEOUT, || {
        let seen = lab.sh("host1", "nft list table ip seen");
        ensure(!seen.contains("packets 0 ") && !seen.contains("packets 1 "), &seen).map(|()| seen)
    });
    assert!(seen.contains("packets 2 "), "{seen}");

    // A client that is no peer gets its answers from a published port, whatever its own port is.
    lab.sh(
        "host2",
        "ip -n guest route replace default via 172.30.0.1
        nft 'table ip engine { chain in { type nat hook prerouting priority -100; udp dport 7070 dnat to 172.30.0.2; }; }'
        ip netns exec guest nft 'table ip server { chain out { type filter hook output priority 0; udp sport set 7070; }; }'",
    );
    let as_client = "udp dport 7070 udp sport set 6784 ip saddr set 198.18.0.77";
    lab.sh(
        "host1",
        &format!("nft 'table ip client {{ chain out {{ type filter hook output priority -400; {as_client}; }}; }}'"),
    );
    eventually("the client gets an answer", PROPAGATION_TIMEOUT, || {
        lab.ok("host1", &["bash", "-c", "echo request >/dev/udp/198.18.0.2/7070"]);
        send(6784);
        let seen = lab.sh("host1", "nft list table ip seen");
        ensure(!seen.contains("packets 2 "), &seen)
    });
}

#[test]
#[ignore = "needs root"]
fn without_trust_at_both_ends_or_if_switched_off_frames_go_sealed_and_both_ends_say_why() {
    let lab = Lab::bare("sealed", 2, 1);
    let trust = &TRUST_LAN[..];
    let off = &[TRUST_LAN[0], TRUST_LAN[1], "--no-fastdp"][..];
    let cases: [(&[&str], &[&str], &str, &str); 2] = [
        (trust, &[], "trusted by us only", "trusted by the peer only"),
        (trust, off, "peer says: switched off (--no-fastdp)", "switched off (--no-fastdp)"),
    ];
    for (first, second, here, there) in cases {
        lab.ok("host1", &[&["weft", "launch"], first].concat());
        lab.join("host2", second);
        for (host, reason) in [("host1", here), ("host2", there)] {
            eventually(&format!("{host} says {reason:?}"), PROPAGATION_TIMEOUT, || {
                let shown = lab.ok(host, &["weft", "status", "connections"]);
                let has_reason = shown.contains("established") && shown.contains(&format!("no fastdp: {reason}"));
                ensure(has_reason, shown)
            });
        }
        let links = lab.ok("host2", &["ls", "/sys/class/net"]);
        assert!(!links.contains("weft-vx"), "{links}");
        for host in HOSTS {
            lab.ok(host, &["weft", "stop"]);
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_reset_removes_the_vxlan_device_and_its_firewall_rules() {
    let lab = fast_lab("fastreset");
    lab.ok("host1", &["weft", "reset"]);
    let links = lab.ok("host1", &["ls", "/sys/class/net"]);
    assert!(!links.contains("weft"), "{links}");
    let rules = lab.ok("host1", &["nft", "list", "ruleset"]);
    assert!(!rules.contains("weft"), "{rules}");
    eventually("host2 lets nobody in", PROPAGATION_TIMEOUT, || {
        let links = lab.ok("host2", &["ls", "/sys/class/net"]);
        let rules = lab.ok("host2", &["nft", "list", "ruleset"]);
        ensure(!links.contains("weft-vx") && !rules.contains("6784"), format!("{links}{rules}"))
    });
}

#[test]
#[ignore = "needs root"]
fn no_frame_is_damaged_or_duplicated_while_the_datapath_changes() {
    let lab = fast_lab("toandfro");
    let c2 = lab.ok("host1", &["weft", "dns-lookup", "c2"]);
    let server = lab.helper("c2", &["flow-serve", "0.0.0.0:7000"]);
    let flow = lab.helper("c1", &["flow", c2.trim(), "7000"]);
    let listener = lab.helper("c2", &["numbers-hear", "7001"]);
    let numbers = lab.helper("c1", &["numbers-say", c2.trim(), "7001"]);
    for _ in 0..3 {
        drop_on_lan(&lab, "udp dport 6784");
        wait_for_overlay(&lab, Overlay::Udp, FALLBACK_TIMEOUT);
        stop_dropping(&lab);
        wait_for_overlay(&lab, Overlay::Fastdp, FASTDP_TIMEOUT);
    }
    numbers.end();
    let counted = listener.end().concat();
    assert!(counted.ends_with(" came, 0 again, 0 damaged"), "{counted}");
    let sent = flow.end();
    assert_eq!(server.wait(), sent);
}

/// Asserts that VXLAN packets which c1 sends to its host with host 2's address do not reach c2.
fn spoofing_fails(lab: &Lab) {
    wait_for_overlay(lab, Overlay::Fastdp, FASTDP_TIMEOUT);
    let host_entry = lab.ok("host1", &["getent", "ahostsv4", "host2"]);
    let host2 = host_entry.split_whitespace().next().unwrap();
    // c1 sends to the address that its host has on the overlay.
    let exposed = lab.ok("host1", &["weft", "expose"]);
    let exposed = exposed.trim();
    lab.ok("c1", &["ip", "address", "add", host2, "dev", "lo"]);
    let route = ["ip", "route", "replace", exposed, "dev", "ethwe", "src", host2];
    lab.ok("c1", &route);
    let count = "nft -f - <<E
add table inet seen
add chain inet seen early { type filter hook prerouting priority -300; }
add rule inet seen early iifname weft udp dport 6784 counter
E";
    lab.ok("host1", &["sh", "-c", count]);
    let listener = lab.helper("c2", &["frames-hear"]);
    lab.task("c1", &["vxlan-forge", exposed, "6784"]);
    thread::sleep(Duration::from_millis(300));
    assert_eq!(listener.end(), [] as [&str; 0]);
    let seen = lab.ok("host1", &["nft", "list", "table", "inet", "seen"]);
    assert!(seen.contains("packets 20 "), "{seen}");
}

/// Creates a lab of two hosts with one container each, and waits until they use the fast datapath.
fn fast_lab(name: &str) -> Lab {
    let lab = Lab::up(name, 2, 1, &TRUST_LAN);
    wait_for_overlay(&lab, Overlay::Fastdp, FASTDP_TIMEOUT);
    lab
}

/// Waits until host1 and host2 both report that frames to the other use `overlay`.
pub(crate) fn wait_for_overlay(lab: &Lab, overlay: Overlay, timeout: Duration) {
    eventually(&format!("frames go by {overlay}"), timeout, || check_overlay(lab, overlay));
}

fn check_overlay(lab: &Lab, overlay: Overlay) -> Result<(), String> {
    let found = HOSTS.map(|host| connection(lab, host));
    ensure(found.iter().all(|found| found.overlay == Some(overlay)), format!("{found:?}"))
}

/// Waits until host1 or host2 has a connection to the other one, and returns it.
fn connection(lab: &Lab, host: &str) -> Connection {
    let other = if host == "host1" { "host2" } else { "host1" };
    let report = eventually(&format!("{host} has a connection"), PROPAGATION_TIMEOUT, || {
        let report = lab.report(host);
        let found = !connections(&report, other).is_empty();
        ensure(found, "none").map(|()| report)
    });
    connections(&report, other)[0].clone()
}

/// Returns the number of frames that a host's current VXLAN device has sent, or an error if the device is missing.
fn vxlan_frames_sent(lab: &Lab, host: &str) -> Result<u64, String> {
    let count = "/sys/class/net/weft-vx/statistics/tx_packets";
    let sent = lab.exec(host, &["cat", count]);
    sent.stdout.trim().parse().map_err(|_| sent.stderr)
}

fn frames_captured(lab: &Lab, host: &str) -> u64 {
    metrics(lab, host)["weft_frames_captured_total"]
}

/// Makes the LAN drop the packets that match an nftables expression.
pub(super) fn drop_on_lan(lab: &Lab, matching: &str) {
    let rules = format!(
        "nft -f - <<E
add table bridge narrow
add chain bridge narrow forward {{ type filter hook forward priority 0; }}
add rule bridge narrow forward {matching} drop
E"
    );
    lab.ok("lan", &["sh", "-c", &rules]);
}

pub(super) fn stop_dropping(lab: &Lab) {
    lab.ok("lan", &["nft", "delete", "table", "bridge", "narrow"]);
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn the_fast_datapath_loses_no_ping_over_a_router_crash_and_relaunch() {
        let lab = fast_lab("takeover");
        let c2 = lab.ok("host1", &["weft", "dns-lookup", "c2"]);
        let server = lab.helper("c2", &["flow-serve", "0.0.0.0:7000"]);
        let flow = lab.helper("c1", &["flow", c2.trim(), "7000"]);
        lab.wait_for_ping("c1", c2.trim(), PROPAGATION_TIMEOUT);
        let device = lab.ok("host2", &["cat", "/sys/class/net/weft-vx/ifindex"]);

        lab.crash("host2");
        let mut lost = count_lost_pings(&lab, c2.trim(), Duration::from_secs(3));
        lab.ok("host2", &[&["weft", "launch"], &TRUST_LAN[..]].concat());
        lost += count_lost_pings(&lab, c2.trim(), Duration::from_secs(10));
        assert_eq!(lost, 0, "pings while a router was dead, and after");
        wait_for_overlay(&lab, Overlay::Fastdp, FASTDP_TIMEOUT);
        let sent = flow.end();
        assert_eq!(server.wait(), sent);
        assert_eq!(lab.ok("host2", &["cat", "/sys/class/net/weft-vx/ifindex"]), device);
        let changes = metrics(&lab, "host1");
        assert_eq!(changes["weft_carrier_changes_total{carrier=\"sealed\"}"], 0);
    }

    #[test]
    #[ignore = "needs root"]
    fn frames_go_sealed_while_vxlan_is_blocked_and_return_afterwards() {
        let lab = fast_lab("fastcut");
        drop_on_lan(&lab, "udp dport 6784");
        in_time("frames go sealed", FALLBACK_TIMEOUT, || check_overlay(&lab, Overlay::Udp));
        lab.assert_ping("c1", "c2");
        let reason = connection(&lab, "host1").info;
        assert!(reason.contains("is UDP port 6784 open"), "{reason}");
        let shown = lab.ok("host1", &["weft", "status", "connections"]);
        assert!(shown.contains("encrypted   udp"), "{shown}");
        stop_dropping(&lab);
        wait_for_overlay(&lab, Overlay::Fastdp, FASTDP_TIMEOUT);
        lab.assert_ping("c1", "c2");
        for host in HOSTS {
            let changes = metrics(&lab, host);
            assert_eq!(changes["weft_carrier_changes_total{carrier=\"sealed\"}"], 1, "{host}");
            assert_eq!(changes["weft_carrier_changes_total{carrier=\"fastdp\"}"], 2, "{host}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_mac_flood_from_a_container_does_not_disable_the_fast_datapath() {
        let lab = fast_lab("flooded");
        let flood = lab.helper("c1", &["flood", "macs", "ethwe", "20000"]);
        // The pings last longer than the detection of a broken fast datapath takes.
        lab.ok("c2", &["weft", "lab", "ping", "--count", "400", "c1"]);
        flood.end();
        for host in HOSTS {
            let fallbacks = metrics(&lab, host)["weft_carrier_changes_total{carrier=\"sealed\"}"];
            assert_eq!(fallbacks, 0, "{host}");
        }
    }
}
