//! Underlays of different kinds: hosts with several addresses, with either family, and with addresses that change.

use std::time::{Duration, Instant};

use support::lab::{Lab, PROPAGATION_TIMEOUT, connections};
use support::{ensure, eventually};

#[test]
#[ignore = "needs root"]
fn a_target_name_is_resolved_at_each_attempt_and_all_its_addresses_are_dialled() {
    let lab = Lab::bare("names", 2, 1);
    lab.ok("host1", &["weft", "launch", "host2"]);
    set_hosts(&lab, "198.18.0.77 elsewhere");
    lab.ok("host2", &["weft", "launch", "elsewhere"]);
    eventually("the unused address is dialled", PROPAGATION_TIMEOUT, || {
        let shown = lab.ok("host2", &["weft", "status", "connections"]);
        ensure(shown.contains("198.18.0.77"), shown)
    });
    // The name now has three unused addresses and the right one.
    let dead = "198.18.0.77 elsewhere\n198.18.0.78 elsewhere\n198.18.0.79 elsewhere";
    set_hosts(&lab, &format!("{dead}\n198.18.0.1 elsewhere"));
    eventually("host2 is connected", PROPAGATION_TIMEOUT * 3, || check_established(&lab, "host2", "host1"));
}

#[test]
#[ignore = "needs root"]
fn the_underlay_may_be_of_ipv6_or_of_both_families() {
    let lab = Lab::bare("six", 3, 1);
    for (host, v6) in [("host1", "fd00:6::1/64"), ("host2", "fd00:6::2/64"), ("host3", "fd00:6::3/64")] {
        lab.task(host, &["add-address", "eth0", v6]);
    }
    // host3 has only IPv6; host1 and host2 have both families.
    lab.task("host3", &["del-address", "eth0", "198.18.0.3/24"]);
    lab.ok("host1", &["weft", "launch"]);
    lab.join("host2", &[]);
    lab.join("host3", &[]);
    for (n, host) in [(1, "host1"), (2, "host2"), (3, "host3")] {
        let name = format!("c{n}");
        let target = format!("netns:c{n}");
        lab.ok(host, &["weft", "attach", "--name", &name, &target]);
    }
    for (from, to) in [("c1", "c3"), ("c2", "c1"), ("c2", "c3")] {
        lab.wait_for_ping(from, to, PROPAGATION_TIMEOUT * 2);
    }
    // host2 and host3 discover each other through host1, and connect over IPv6, the only family that both have.
    eventually("host2 and host3 are connected", PROPAGATION_TIMEOUT * 3, || check_established(&lab, "host3", "host2"));
    // Until host2 dials, host3 may have a link relayed by host1, because it cannot reach the IPv4 address that host1
    // sees for host2.
    eventually("all connections of host3 are of IPv6", PROPAGATION_TIMEOUT * 3, || {
        let report = lab.report("host3");
        let all = &report.router.connections;
        ensure(all.iter().all(|connection| connection.address.starts_with('[')), format!("{all:?}"))
    });
}

#[test]
#[ignore = "needs root"]
fn hosts_without_a_common_family_are_no_problem_while_a_third_relays() {
    let lab = Lab::bare("families", 3, 0);
    lab.task("host1", &["add-address", "eth0", "fd00:6::1/64"]);
    lab.task("host3", &["add-address", "eth0", "fd00:6::3/64"]);
    lab.task("host3", &["del-address", "eth0", "198.18.0.3/24"]);
    lab.ok("host1", &["weft", "launch"]);
    lab.join("host2", &[]);
    lab.join("host3", &[]);
    eventually("the two try in vain to reach each other", PROPAGATION_TIMEOUT * 3, || {
        let shown = ["host2", "host3"].map(|host| lab.sh(host, "weft debug connections")).concat();
        ensure(shown.contains("waiting for a UDP heartbeat") && shown.matches("established").count() == 2, shown)
    });
    lab.sh("host1", "weft check");
}

#[test]
#[ignore = "needs root"]
fn peers_dial_the_advertised_address() {
    let lab = Lab::bare("advert", 3, 0);
    // host2 advertises an address in a second subnet, which it shares only with host3.
    lab.task("host2", &["add-address", "eth0", "10.99.0.2/24"]);
    lab.task("host3", &["add-address", "eth0", "10.99.0.3/24"]);
    lab.ok("host1", &["weft", "launch"]);
    lab.join("host2", &["--advertise-address", "10.99.0.2"]);
    eventually("host2 is there", PROPAGATION_TIMEOUT, || check_established(&lab, "host1", "host2"));
    lab.join("host3", &[]);
    eventually("host3 is connected", PROPAGATION_TIMEOUT * 2, || {
        check_established(&lab, "host3", "host2")?;
        let report = lab.report("host3");
        let found = connections(&report, "host2");
        let uses_advertised = found.iter().any(|connection| connection.address.starts_with("10.99.0.2:"));
        ensure(uses_advertised || !found.iter().any(|connection| connection.outbound), format!("{found:?}"))
    });
}

/// Replaces `/etc/hosts` on host2 with `localhost` and these lines.
fn set_hosts(lab: &Lab, lines: &str) {
    let script = format!("printf '127.0.0.1 localhost\n{lines}\n' > /etc/hosts");
    lab.ok("host2", &["sh", "-ec", &script]);
}

/// Succeeds if `host` has an established connection to the peer with this nickname.
pub(crate) fn check_established(lab: &Lab, host: &str, nickname: &str) -> Result<(), String> {
    let report = lab.report(host);
    let found = connections(&report, nickname);
    let state = weft_api::report::ConnectionState::Established;
    let is_up = found.iter().any(|connection| connection.state == state);
    ensure(is_up, format!("{:?}", report.router.connections))
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_host_whose_address_changes_is_reachable_again_within_seconds() {
        let lab = Lab::up("roam", 3, 1, &[]);
        lab.task("host2", &["del-address", "eth0", "198.18.0.2/24"]);
        lab.task("host2", &["add-address", "eth0", "198.18.0.99/24"]);
        let moved = Instant::now();
        for (from, to) in [("c2", "c1"), ("c3", "c2"), ("c1", "c2")] {
            lab.wait_for_ping(from, to, PROPAGATION_TIMEOUT * 2);
        }
        let took = moved.elapsed();
        println!("followed after {took:?}");
        assert!(took < Duration::from_secs(20), "{took:?}");
        for host in ["host1", "host3"] {
            eventually("the new address is known", PROPAGATION_TIMEOUT * 2, || {
                let report = lab.report(host);
                let found = connections(&report, "host2");
                let uses_new_address = found.iter().any(|connection| connection.address.starts_with("198.18.0.99:"));
                ensure(uses_new_address, format!("{found:?}"))
            });
        }
    }
}
