//! Containers on the Docker network that weft creates at launch, also while the router or dockerd is down.

use std::time::{Duration, Instant};

use support::bed::images::BUSYBOX;
use support::bed::{Bed, INTERNET, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::names::hosts;

/// Waits until the plugin has created Docker's network `weft`.
#[track_caller]
pub(crate) fn wait_for_weft_network(bed: &Bed, host: &str) {
    eventually("Docker has the network weft", PROPAGATION_TIMEOUT, || {
        let found = bed.on(host, &["docker", "network", "inspect", "weft"]);
        ensure(found.code == Some(0), format!("{found:?}"))
    });
}

/// Starts a container that sleeps forever, with these options of `docker run`.
#[track_caller]
pub(crate) fn start(bed: &Bed, host: &str, name: &str, more: &[&str]) {
    let begin = ["docker", "run", "-d", "--name", name];
    let program = [BUSYBOX, "sleep", "infinity"];
    bed.ok(host, &[&begin, more, program.as_slice()].concat());
}

/// Returns a container's IPv4 address on a Docker network.
#[track_caller]
pub(crate) fn address(bed: &Bed, host: &str, container: &str, network: &str) -> String {
    let format = format!("{{{{.NetworkSettings.Networks.{network}.IPAddress}}}}");
    let found = bed.ok(host, &["docker", "inspect", "-f", &format, container]);
    found.trim().to_owned()
}

/// Returns the addresses that the router holds for containers, with their holders, as JSON.
#[track_caller]
fn holders(bed: &Bed, host: &str) -> String {
    bed.ok(host, &["weft", "report", "--format", "{{ipam.holders}}"])
}

#[test]
fn the_network_made_at_launch_joins_the_containers_of_two_hosts() {
    let bed = hosts(2);
    // Creating the network allocates no address.
    for host in bed.names() {
        assert_eq!(holders(&bed, &host).trim(), "[]");
    }
    start(&bed, "node01", "app01", &["--net=weft", "-p", "8080:80"]);
    start(&bed, "node02", "app02", &["--net=weft"]);
    let there = address(&bed, "node01", "app01", "weft");
    bed.wait_for_ping("node02", "app02", &there);
    bed.wait_for_ping("node02", "app02", INTERNET);
    let inside = bed.ok("node01", &["docker", "exec", "app01", "ip", "addr"]);
    assert!(inside.contains("ethwe0"), "{inside}");
    assert!(inside.contains(&format!("{there}/12")), "{inside}");
    assert!(inside.contains("mtu 1376"), "{inside}");

    let serve = "echo hello > /index.html; httpd -h / -p 80";
    bed.ok("node01", &["docker", "exec", "app01", "sh", "-c", serve]);
    let url = "http://10.77.0.1:8080/index.html";
    let page = bed.ok("node02", &["busybox", "wget", "-q", "-O", "-", url]);
    assert_eq!(page.trim(), "hello");

    for (host, container) in [("node01", "app01"), ("node02", "app02")] {
        bed.ok(host, &["docker", "rm", "-f", container]);
        assert_eq!(holders(&bed, host).trim(), "[]");
        let links = bed.ok(host, &["ip", "-o", "link"]);
        assert!(!links.contains("weftp"), "{links}");
    }
}

#[test]
fn containers_come_back_on_their_network_after_crashes_of_dockerd_the_plugin_and_the_host() {
    let mut bed = hosts(2);
    start(&bed, "node01", "app01", &["--net=weft", "--restart=always"]);
    start(&bed, "node02", "app02", &["--net=weft", "--restart=always"]);
    let wait_for_recovery = |bed: &Bed| {
        eventually("app02 reaches app01", PROPAGATION_TIMEOUT, || {
            let there = address(bed, "node01", "app01", "weft");
            ensure(!there.is_empty(), "app01 has no address")?;
            bed.ping("node02", "app02", &there)
        });
        // The address from before is either freed or used again.
        eventually("one address is held", PROPAGATION_TIMEOUT, || {
            let held = holders(bed, "node01");
            ensure(held.matches("cidr").count() == 1, held)
        });
    };
    wait_for_recovery(&bed);
    bed.ok("node01", &["docker", "restart", "-t", "0", "app01"]);
    wait_for_recovery(&bed);
    bed.stop_docker("node01");
    bed.start_docker("node01");
    wait_for_recovery(&bed);
    // dockerd goes last: containerd, its child, ends with it and might be gone before its turn.
    bed.sh("node01", "kill -9 $(pgrep -x containerd) $(pgrep -x dockerd)");
    bed.start_docker("node01");
    wait_for_recovery(&bed);

    let plugins = "pgrep -f '^weft --socket .* plugin'";
    let before = bed.sh("node01", plugins);
    bed.sh("node01", &format!("kill -9 $({plugins})"));
    eventually("another plugin is there", PROPAGATION_TIMEOUT, || {
        let found = bed.on("node01", &["sh", "-c", plugins]);
        ensure(found.code == Some(0) && found.stdout != before, format!("{found:?}"))
    });
    bed.ok("node01", &["docker", "restart", "-t", "0", "app01"]);
    wait_for_recovery(&bed);

    bed.power_off("node01");
    bed.power_on("node01");
    bed.ok("node01", &["weft", "launch", "node02"]);
    bed.start_docker("node01");
    eventually("app02 reaches app01 after the loss of power", PROPAGATION_TIMEOUT, || {
        let there = address(&bed, "node01", "app01", "weft");
        ensure(!there.is_empty(), "app01 has no address")?;
        bed.ping("node02", "app02", &there)
    });
}

mod timed {
    use super::*;

    #[test]
    fn docker_run_fails_quickly_while_the_router_is_frozen_or_stopped_and_works_afterwards() {
        let bed = hosts(1);
        let host = "node01";
        start(&bed, host, "app01", &["--net=weft"]);
        let try_to_start = || {
            let begin = Instant::now();
            let run = ["docker", "run", "--rm", "--net=weft", BUSYBOX, "true"];
            let stderr = bed.on(host, &run).any_failure();
            assert!(begin.elapsed() < Duration::from_secs(20), "{stderr}");
            bed.ok(host, &["docker", "run", "--rm", BUSYBOX, "true"]);
            stderr
        };
        // The router is frozen and answers nothing, but dockerd must not wait for ever.
        let router = bed.ok(host, &["cat", "/run/weft/weft.pid"]);
        bed.ok(host, &["kill", "-STOP", router.trim()]);
        let stderr = try_to_start();
        // dockerd's call and the plugin's call to the router have the same time limit, so either may end first.
        let causes = ["took longer than 10s: see `weft status`", "does not answer within 10s: look at its log"];
        assert!(causes.iter().any(|cause| stderr.contains(cause)), "{stderr}");
        let stderr = try_to_start();
        assert!(stderr.contains("the router still does not answer after another 1s"), "{stderr}");
        bed.ok(host, &["docker", "rm", "-f", "app01"]);
        bed.ok(host, &["kill", "-CONT", router.trim()]);

        bed.ok(host, &["weft", "stop"]);
        let stderr = try_to_start();
        assert!(stderr.contains("start it with `weft launch`"), "{stderr}");
        bed.ok(host, &["weft", "launch"]);
        bed.ok(host, &["docker", "run", "--rm", "--net=weft", BUSYBOX, "true"]);
    }
}
