//! Faults of the machine a router is launched on: each gets a clear error that says what to do, and
//! nothing is lost.

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

#[test]
#[ignore = "needs root"]
fn a_failed_launch_names_its_cause_and_loses_no_state() {
    let lab = Lab::up("faults", 2, 1, &[]);
    let held = lab.ok("host2", &["weft", "ps"]);
    let name = lab.report("host2").router.name;
    lab.ok("host2", &["weft", "stop"]);

    let squatter = lab.helper("host2", &["udp-hear", "-", "6783"]);
    assert_launch_fails(&lab, &["weft", "launch"], "6783");
    squatter.end();

    // The TUN device is missing and cannot be created.
    let no_tun = "mount -t tmpfs -o ro,nodev none /dev/net && weft launch";
    assert_launch_fails(&lab, &["sh", "-c", no_tun], "/dev/net/tun");
    lab.ok("host2", &["umount", "/dev/net"]);

    let state = "/var/lib/weft/state.json";
    let whole = lab.ok("host2", &["cat", state]);
    let half = &whole[..whole.len() / 2];
    let write = |text: &str| lab.ok("host2", &["sh", "-c", "printf %s \"$0\" > $1", text, state]);
    write(half);
    assert_launch_fails(&lab, &["weft", "launch"], state);
    assert_eq!(lab.ok("host2", &["cat", state]), half, "it was touched");
    write(&whole);

    // With all faults repaired, the router has its former name and addresses.
    lab.ok("host2", &["weft", "launch", "host1"]);
    assert_eq!(lab.report("host2").router.name, name);
    assert_eq!(lab.ok("host2", &["weft", "ps"]), held);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
}

/// Asserts that a launch on host2 exits with 1, prints one error line that names `culprit`, and leaves no router
/// running.
#[track_caller]
fn assert_launch_fails(lab: &Lab, launch: &[&str], culprit: &str) {
    let stderr = lab.exec("host2", launch).failure(1);
    let errors: Vec<_> = stderr.lines().filter(|line| line.contains("error:")).collect();
    assert_eq!(errors.len(), 1, "{stderr}");
    assert!(errors[0].contains(culprit), "{stderr}");
    let status = lab.exec("host2", &["weft", "status"]);
    assert!(status.stderr.contains("not running"), "{status:?}");
}

#[test]
#[ignore = "needs root"]
fn an_unresolvable_target_is_reported_and_other_peers_stay_reachable() {
    let lab = Lab::up("nowhere", 2, 1, &[]);
    lab.ok("host1", &["weft", "connect", "no-such-host"]);
    eventually("the status shows why there is no connection", PROPAGATION_TIMEOUT, || {
        let shown = lab.ok("host1", &["weft", "status", "connections"]);
        let has_reason =
            shown.lines().any(|line| line.contains("cannot resolve no-such-host") && line.contains("retry"));
        ensure(has_reason, shown)
    });
    lab.assert_ping("c1", "c2");
    lab.ok("host1", &["weft", "forget", "no-such-host"]);
    eventually("the forgotten target is not dialled again", PROPAGATION_TIMEOUT, || {
        let shown = lab.ok("host1", &["weft", "status", "connections"]);
        ensure(!shown.contains("no-such-host"), shown)
    });
    assert_eq!(lab.report("host1").router.targets, [] as [&str; 0]);
}

#[test]
#[ignore = "needs root"]
fn a_frozen_peer_does_not_block_traffic_to_others() {
    let lab = Lab::up("stuck", 3, 1, &[]);
    lab.wait_for_ping("c1", "c3", PROPAGATION_TIMEOUT);
    let address = lab.ok("host1", &["weft", "dns-lookup", "c3"]);
    let pid = lab.router_pid("host3");
    lab.ok("host3", &["sh", "-c", &format!("kill -STOP {pid}")]);
    let noise = lab.helper("c1", &["udp-noise", address.trim(), "7001", "20000"]);
    let bytes = (8 << 20).to_string();
    let server = lab.helper("c2", &["tcp-serve", "0.0.0.0:7000"]);
    let reports = lab.task("c1", &["tcp-call", "c2", "7000", &bytes]);
    assert_eq!(reports, [format!("{bytes} bytes")]);
    server.wait();
    noise.wait();
    lab.ok("host3", &["sh", "-c", &format!("kill -CONT {pid}")]);
    lab.wait_for_ping("c1", "c3", PROPAGATION_TIMEOUT * 2);
}
