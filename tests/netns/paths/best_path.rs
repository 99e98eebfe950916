//! If two hosts can exchange packets at all, their containers can too, over the best available path.

use std::time::{Duration, Instant};

use support::lab::{Lab, PROPAGATION_TIMEOUT, connections, reach};
use support::programs::{built, last_release};
use support::{ensure, eventually};
use weft_api::report::Reach;

use crate::admission::joining::{attach_container, launch_release};
use crate::lifecycle::handover::{connection_terminations, resolve, start_steady, stop_without_failures};

const PASSWORD: &str = "--password=the-password-of-this-lab";
const HOSTS: [&str; 2] = ["host1", "host2"];

/// Makes host 2 drop the incoming packets that match.
fn drop_at_host2(lab: &Lab, matching: &str) {
    let chain = "add chain inet wall in { type filter hook input priority 0; }";
    let rules = format!("add table inet wall; {chain}; add rule inet wall in {matching} drop");
    lab.ok("host2", &["nft", &rules]);
}

fn stop_dropping(lab: &Lab) {
    lab.ok("host2", &["nft", "delete table inet wall"]);
}

/// Sends `bytes` bytes in each direction over a new TCP connection between two containers.
fn transfer(lab: &Lab, from: &str, to: &str, bytes: &str) {
    let server = lab.helper(to, &["tcp-serve", "0.0.0.0:7001"]);
    assert_eq!(lab.task(from, &["tcp-call", to, "7001", bytes]), server.wait());
}

/// Waits until both hosts send frames to each other over TCP, or over UDP if `is_tcp` is false.
fn wait_for_transport(lab: &Lab, is_tcp: bool) {
    eventually("both hosts have changed the transport", PROPAGATION_TIMEOUT * 2, || {
        let reports = HOSTS.map(|host| lab.report(host));
        let all = [connections(&reports[0], "host2"), connections(&reports[1], "host1")].concat();
        ensure(all.len() == 2 && all.iter().all(|connection| connection.over_tcp == is_tcp), format!("{all:?}"))
    });
}

#[test]
#[ignore = "needs root"]
fn a_connection_survives_fallback_to_tcp_restarts_and_the_return_to_udp() {
    let lab = Lab::up("fallback", 2, 1, &[]);
    let c2 = resolve(&lab, "c2");
    let sink = lab.helper("c2", &["flow-serve", "0.0.0.0:7000"]);
    let stream = lab.helper("c1", &["flow", &c2, "7000"]);
    drop_at_host2(&lab, "iifname eth0 meta l4proto udp");
    wait_for_transport(&lab, true);
    for command in [&["status"][..], &["host", "list"], &["trace", "netns:c1", "c2"], &["check"]] {
        let outcome = lab.exec("host1", &[&["weft"], command].concat());
        assert!(outcome.stdout.contains("open UDP port 6783"), "{command:?}: {outcome:?}");
    }
    lab.assert_pings("c1", "c2", 1, &["--size=30000"]);
    for host in HOSTS.repeat(3) {
        lab.ok(host, &["weft", "restart"]);
    }
    stop_dropping(&lab);
    wait_for_transport(&lab, false);
    eventually("the data stream is closed", PROPAGATION_TIMEOUT * 3, || {
        let open = lab.ok("host1", &["ss", "-Htn", "state", "established", "dst", "198.18.0.2"]);
        ensure(open.lines().count() == 1, open)
    });
    assert_eq!(stream.end(), sink.wait());
    assert_eq!(HOSTS.map(|host| connection_terminations(&lab, host)), [0; 2]);
}

#[test]
#[ignore = "needs root"]
fn frames_leave_a_lossy_link_for_a_detour() {
    for trust in [&[][..], &["--trusted-subnets", "198.18.0.0/24"]] {
        let lab = Lab::up("lossy", 3, 1, trust);
        let pings = start_steady(&lab, "c1", "ping", &resolve(&lab, "c2"));
        drop_at_host2(&lab, "ip saddr 198.18.0.1 meta l4proto udp numgen random mod 100 < 20");
        let started = Instant::now();
        eventually("frames take the detour", Duration::from_secs(90), || {
            let routes = [reach(&lab.report("host1"), "host2"), reach(&lab.report("host2"), "host1")];
            ensure(routes.iter().all(|route| matches!(route, Some(Reach::Via(_)))), format!("{routes:?}"))
        });
        println!("{trust:?}: left after {:?}", started.elapsed());
        drop(pings.helper.end());
        eventually("no ping is lost", PROPAGATION_TIMEOUT * 2, || {
            let stdout = lab.exec("c1", &["weft", "lab", "ping", "--count", "50", "c2"]).stdout;
            ensure(stdout.contains("50/50"), stdout)
        });
        let stdout = lab.ok("host1", &["weft", "trace", "host2"]);
        assert!(
            stdout.contains("host3") && (stdout.contains("loses packets") || stdout.contains("detour")),
            "{stdout}"
        );
        let paths = lab.sh("host1", "weft host paths host2");
        assert!(paths.starts_with("Frames go to host2 by way of host3"), "{paths}");
    }
}

#[test]
#[ignore = "needs root"]
fn lossy_udp_falls_back_to_tcp_and_check_reports_it() {
    let lab = Lab::up("lossy-udp", 2, 1, &[]);
    let _pings = start_steady(&lab, "c1", "ping", &resolve(&lab, "c2"));
    drop_at_host2(&lab, "iifname eth0 meta l4proto udp numgen random mod 100 < 40");
    wait_for_transport(&lab, true);
    eventually("the check names the loss", PROPAGATION_TIMEOUT * 2, || {
        let checked = lab.exec("host1", &["weft", "check"]).stdout;
        ensure(checked.contains("UDP loses packets"), checked)
    });
}

/// Gives both hosts a second network interface, and waits until weft has discovered its address by itself.
fn add_second_interfaces(lab: &Lab) {
    for (host, n) in HOSTS.into_iter().zip(1..) {
        let add = "ip link add side0 link eth0 up type macvlan mode bridge";
        lab.sh(host, &format!("{add}; ip addr add 192.0.2.{n}/24 dev side0"));
    }
    eventually("the second address is a candidate", PROPAGATION_TIMEOUT, || {
        let paths = lab.sh("host2", "weft host paths host1");
        ensure(paths.contains("192.0.2.1:6783"), paths)
    });
}

/// Waits until host2 sends its frames for host1 to `address`.
fn wait_for_address(lab: &Lab, address: &str, timeout: Duration) {
    eventually(&format!("frames go to {address}"), timeout, || {
        let listed = lab.sh("host2", "weft host list");
        ensure(listed.lines().any(|line| line.starts_with("host1") && line.contains(address)), listed)
    });
}

#[test]
#[ignore = "needs root"]
fn a_link_fails_over_to_a_second_interface_and_back_without_reconnecting() {
    let lab = Lab::up("second-link", 2, 1, &[]);
    add_second_interfaces(&lab);
    let _pings = start_steady(&lab, "c1", "ping", &resolve(&lab, "c2"));
    drop_at_host2(&lab, "ip saddr 198.18.0.1");
    wait_for_address(&lab, "192.0.2.1", PROPAGATION_TIMEOUT);
    lab.sh("host1", "weft dns add --name later netns:c1");
    lab.wait_for_ping("c2", "later", PROPAGATION_TIMEOUT);
    eventually("the lost address is named", PROPAGATION_TIMEOUT, || {
        let checked = lab.exec("host2", &["weft", "check"]).stdout;
        ensure(checked.contains("does not answer any more, so frames take another address"), checked)
    });
    stop_dropping(&lab);
    wait_for_address(&lab, "198.18.0.1", PROPAGATION_TIMEOUT * 4);
    assert_eq!(HOSTS.map(|host| connection_terminations(&lab, host)), [0; 2]);
}

/// Returns the number of established TCP connections from host1 to host2.
fn control_connections(lab: &Lab) -> usize {
    lab.ok("host1", &["ss", "-Htn", "state", "established", "dst", "198.18.0.2"]).lines().count()
}

/// Makes a firewall reject TCP between the routers with resets, and waits until their control connection is gone.
fn reset_control(lab: &Lab) {
    for host in HOSTS {
        let chain = "add chain inet cut in { type filter hook input priority 0; }";
        let rule = "add rule inet cut in iifname eth0 tcp flags & rst == 0 reject with tcp reset";
        lab.ok(host, &["nft", &format!("add table inet cut; {chain}; {rule}")]);
    }
    eventually("the control connection is gone", PROPAGATION_TIMEOUT * 2, || {
        ensure(control_connections(lab) == 0, "it is open")
    });
}

#[test]
#[ignore = "needs root"]
fn forced_tcp_is_no_fault_and_sends_no_datagram() {
    let lab = Lab::bare("force-tcp", 2, 1);
    drop_at_host2(&lab, "iifname eth0 udp dport 6783 counter");
    lab.sh("host1", "weft launch");
    lab.join("host2", &["--force-tcp"]);
    attach_container(&lab, 1);
    attach_container(&lab, 2);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    assert!(lab.sh("host1", "weft host paths host2").contains("ruled out by --force-tcp"));
    assert!(lab.sh("host2", "nft list table inet wall").contains("packets 0 "));
    lab.ok("host1", &["weft", "check"]);
}

#[test]
#[ignore = "needs root"]
fn an_advertised_host_name_is_resolved_and_an_unresolvable_one_is_reported() {
    let lab = Lab::bare("advertised-name", 2, 1);
    lab.sh("host1", "weft launch --advertise-address host1:7000");
    lab.join("host2", &["--advertise-address", "nowhere.invalid"]);
    eventually("the other host knows the address", PROPAGATION_TIMEOUT, || {
        let paths = lab.exec("host2", &["weft", "host", "paths", "host1"]).stdout;
        ensure(paths.contains("198.18.0.1:7000"), paths)
    });
    eventually("the status names the other name", PROPAGATION_TIMEOUT * 2, || {
        let status = lab.sh("host2", "weft status");
        ensure(status.contains("nowhere.invalid of --advertise-address has no address"), status)
    });
}

#[test]
#[ignore = "needs root"]
fn no_connection_is_made_through_the_overlay_itself() {
    let lab = Lab::up("own-bridge", 2, 1, &[]);
    let exposed = HOSTS.map(|host| lab.sh(host, "weft expose"));
    lab.sh("host1", &format!("weft connect {}", exposed[1].trim()));
    eventually("the target says why it fails", PROPAGATION_TIMEOUT, || {
        let listed = lab.sh("host1", "weft debug connections");
        ensure(listed.contains("leads into weft's own bridge"), listed)
    });
    assert!(!lab.sh("host1", "weft host paths host2").contains(exposed[1].trim()));
}

/// Returns the number of source ports among the long datagrams that reach host2 during 20 TCP transfers.
fn source_ports(lab: &Lab) -> usize {
    let rules = "add table inet seen; add set inet seen ports { type inet_service; flags dynamic; }
        add chain inet seen in { type filter hook input priority 10; }
        add rule inet seen in udp dport 6783 udp length > 1000 add @ports { udp sport }";
    lab.ok("host2", &["nft", rules]);
    for _ in 0..20 {
        transfer(lab, "c1", "c2", "20000");
    }
    let set = lab.sh("host2", "nft list set inet seen ports; nft delete table inet seen");
    set.split_once("elements").map_or(0, |(_, ports)| ports.split(',').count())
}

#[test]
#[ignore = "needs root"]
fn connections_are_spread_over_lanes_unless_a_firewall_passes_only_one() {
    let lab = Lab::up("lanes", 2, 1, &["--threads", "2"]);
    lab.ok("host1", &["weft", "restart"]);
    assert!(source_ports(&lab) >= 4);
    drop_at_host2(&lab, "udp dport 6783 udp sport != 6783");
    assert_eq!(source_ports(&lab), 1);
    assert_eq!(connection_terminations(&lab, "host1"), 0);
}

#[test]
#[ignore = "needs root and the last release"]
fn a_released_router_is_reached_beside_a_link_over_tcp() {
    let lab = Lab::bare("mixed-paths", 3, 1);
    drop_at_host2(&lab, "ip saddr 198.18.0.1 meta l4proto udp");
    for (n, program) in (1..).zip([built(), built(), &last_release()]) {
        let script = format!(
            "{program} launch {PASSWORD} host1; {program} attach netns:c{n}; {program} dns-add --name c{n} netns:c{n}"
        );
        lab.sh(&format!("host{n}"), &script);
    }
    wait_for_transport(&lab, true);
    for (from, to) in [("c1", "c2"), ("c2", "c3"), ("c3", "c1")] {
        lab.wait_for_ping(from, to, PROPAGATION_TIMEOUT);
        for _ in 0..3 {
            transfer(&lab, from, to, "1000000");
        }
    }
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn hosts_that_never_had_udp_lose_no_ping_when_they_restart() {
        let lab = Lab::bare("tcp-only", 2, 1);
        drop_at_host2(&lab, "iifname eth0 meta l4proto udp");
        lab.launch(2, &[]);
        attach_container(&lab, 1);
        attach_container(&lab, 2);
        lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
        let pings = start_steady(&lab, "c1", "ping", &resolve(&lab, "c2"));
        for host in HOSTS.repeat(3) {
            lab.ok(host, &["weft", "restart"]);
        }
        stop_without_failures(vec![pings]);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_reset_of_the_control_connection_loses_no_ping_and_gossip_goes_on() {
        let lab = Lab::up("reset", 2, 1, &[]);
        let pings = start_steady(&lab, "c1", "ping", &resolve(&lab, "c2"));
        reset_control(&lab);
        for host in HOSTS {
            lab.ok(host, &["weft", "restart"]);
        }
        lab.sh("host2", "weft dns add --name later netns:c2");
        lab.wait_for_ping("c1", "later", PROPAGATION_TIMEOUT);
        stop_without_failures(vec![pings]);
        assert_eq!(HOSTS.map(|host| connection_terminations(&lab, host)), [0; 2]);
    }

    #[test]
    #[ignore = "needs root and the last release"]
    fn a_tcp_link_of_the_last_release_is_handed_over_without_loss_and_can_change_paths() {
        let release = last_release();
        let lab = Lab::bare("paths-upgrade", 2, 1);
        drop_at_host2(&lab, "iifname eth0 meta l4proto udp");
        launch_release(&lab, &release, 2);
        for n in [1, 2] {
            lab.sh(&format!("host{n}"), &format!("{release} attach --name c{n} netns:c{n}"));
        }
        lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
        let pings = start_steady(&lab, "c1", "ping", &resolve(&lab, "c2"));
        for host in HOSTS {
            lab.ok(host, &["weft", "restart"]);
        }
        stop_dropping(&lab);
        wait_for_transport(&lab, false);
        eventually("the data stream is closed", PROPAGATION_TIMEOUT * 3, || {
            ensure(control_connections(&lab) == 1, "it is open")
        });
        reset_control(&lab);
        lab.sh("host2", "weft dns add --name later netns:c2");
        lab.wait_for_ping("c1", "later", PROPAGATION_TIMEOUT);
        stop_without_failures(vec![pings]);
    }
}
