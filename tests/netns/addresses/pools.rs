//! Several address pools: given at launch, created while routers run, and used by a router that has no range of its
//! own.

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use crate::host::firewalls::lan_address;

#[test]
#[ignore = "needs root"]
fn containers_get_addresses_of_the_pool_they_ask_for_on_every_host() {
    let lab = Lab::bare("pools", 3, 1);
    let ranges = "--ipalloc-range=10.32.0.0/16,172.30.0.0/24";
    lab.launch(2, &[ranges]);
    // A router without a range of its own uses the pools of the others.
    lab.join("host3", &["--ipalloc-range="]);
    for (host, name) in [("host1", "c1"), ("host2", "c2"), ("host3", "c3")] {
        let target = format!("netns:{name}");
        let attach = ["weft", "attach", "--name", name, "net:172.30.0.0/24", &target];
        let address = lab.ok(host, &attach);
        assert!(address.starts_with("172.30.0."), "{address}");
    }
    for (from, to) in [("c1", "c2"), ("c2", "c3"), ("c3", "c1")] {
        lab.wait_for_ping(from, to, PROPAGATION_TIMEOUT);
    }

    // A pool that is created on one router becomes known to all.
    let created = lab.task("host2", &["add-pool", "192.168.70.0/24"]);
    assert_eq!(created, ["192.168.70.0/24"]);
    let inside = lab.task("host2", &["add-pool", "172.30.0.64/26"]);
    assert_eq!(inside, ["172.30.0.0/24"]);
    let around = lab.task("host2", &["add-pool", "192.168.0.0/16"]);
    assert!(around[0].contains("overlaps"), "{around:?}");
    for (host, name) in [("host1", "c1"), ("host2", "c2"), ("host3", "c3")] {
        let target = format!("netns:{name}");
        eventually("the pool is known", PROPAGATION_TIMEOUT, || {
            let shown = lab.ok(host, &["weft", "status"]);
            ensure(shown.contains("192.168.70.0/24"), shown)
        });
        let address = lab.ok(host, &["weft", "attach", "net:192.168.70.0/24", &target]);
        assert!(address.starts_with("192.168.70."), "{address}");
    }

    // The addresses survive a relaunch.
    let holders = |host: &str| {
        let report = lab.report(host);
        let held = report.holders().map(|holder| holder.cidr.to_string());
        held.collect::<Vec<_>>()
    };
    let before = holders("host2");
    assert_eq!(before.len(), 2, "{before:?}");
    lab.ok("host2", &["weft", "stop"]);
    lab.ok("host2", &["weft", "launch", ranges, "host1"]);
    assert_eq!(holders("host2"), before);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT * 4);
    let detach = ["weft", "detach", "net:172.30.0.0/24", "netns:c2"];
    let detached = lab.ok("host2", &detach);
    assert!(detached.starts_with("172.30.0."), "{detached}");
    assert_eq!(holders("host2").len(), 1);
}

#[test]
#[ignore = "needs root"]
fn hosts_with_different_default_ranges_warn_unless_both_ranges_are_configured() {
    let lab = Lab::bare("differ", 2, 0);
    lab.ok("host1", &["weft", "launch"]);
    let token = lab.invite(&[]);
    let warning = "default range is 10.32.0.0/12 on host1 and 10.48.0.0/12 here";
    // A launch waits for its peers only for a moment, which a busy machine may miss.
    eventually("the launch warns", PROPAGATION_TIMEOUT, || {
        lab.exec("host2", &["weft", "stop"]);
        let launch = ["weft", "join", &token, "--ipalloc-range=10.48.0.0/12"];
        let stderr = lab.exec("host2", &launch).stderr;
        ensure(stderr.contains(warning), stderr)
    });
    eventually("the other host warns too", PROPAGATION_TIMEOUT, || {
        let shown = lab.ok("host1", &["weft", "status"]);
        ensure(shown.contains("is 10.48.0.0/12 on host2"), shown)
    });
    lab.ok("host2", &["weft", "stop"]);
    let both = "--ipalloc-range=10.48.0.0/12,10.32.0.0/12";
    lab.ok("host2", &["weft", "launch", both, "host1"]);
    eventually("host2 knows host1 and does not warn", PROPAGATION_TIMEOUT, || {
        let report = lab.report("host2");
        let peers = report.router.peers.iter();
        let known = peers.filter(|peer| peer.version.is_some()).count();
        let warns = report.warnings.iter().any(|text| text.contains("default range"));
        ensure(known == 2 && !warns, format!("{:?}", report.warnings))
    });
}

#[test]
#[ignore = "needs root"]
fn a_host_whose_targets_are_its_own_unreachable_addresses_bootstraps_alone() {
    let lab = Lab::bare("itself", 1, 1);
    let host = lan_address(&lab, "host1");
    // Neither target reaches the router: `localhost` is a loopback address, and nothing routes the public address back
    // to the host.
    let public = "203.0.113.9";
    let launch = ["weft", "launch", "--host", &host, "--advertise-address", public];
    lab.ok("host1", &[&launch[..], &["localhost", public]].concat());
    lab.ok("host1", &["weft", "attach", "--timeout", "20s", "netns:c1"]);
}

#[test]
#[ignore = "needs root"]
fn a_mistyped_range_is_removed_from_all_hosts() {
    let lab = Lab::bare("mistyped", 2, 1);
    lab.launch(2, &[]);
    lab.ok("host2", &["ip", "route", "add", "10.66.1.0/24", "dev", "eth0"]);
    let remove = ["weft", "network", "remove-range", "10.66.0.0/16"];
    let unknown = lab.exec("host2", &remove);
    assert!(unknown.stderr.contains("weft network ranges"), "{unknown:?}");
    lab.ok("host1", &["weft", "attach", "net:10.66.0.0/16", "netns:c1"]);
    let has_range = |host: &str| lab.ok(host, &["weft", "status"]).contains("10.66.0.0/16");
    eventually("host2 warns that the range overlaps its route", PROPAGATION_TIMEOUT, || {
        let shown = lab.ok("host2", &["weft", "status"]);
        ensure(shown.contains("10.66.0.0/16 overlaps"), shown)
    });
    for host in ["host1", "host2"] {
        let refused = lab.exec(host, &remove);
        assert_ne!(refused.code, Some(0), "{refused:?}");
        assert!(has_range("host1") && has_range("host2"));
    }
    lab.ok("host1", &["weft", "detach", "net:10.66.0.0/16", "netns:c1"]);
    lab.ok("host2", &remove);
    eventually("the range is gone, and its warning", PROPAGATION_TIMEOUT, || {
        ensure(!has_range("host1") && !has_range("host2"), "not yet")
    });
}

#[test]
#[ignore = "needs root"]
fn a_route_into_the_range_is_warned_of_though_it_comes_after_the_launch() {
    let lab = Lab::bare("inway", 1, 0);
    let warning = "10.32.0.0/12 overlaps the host's route";
    let stderr = lab.exec("host1", &["weft", "launch"]).stderr;
    assert!(!stderr.contains(warning), "{stderr}");
    lab.ok("host1", &["ip", "addr", "add", "10.40.0.5/16", "dev", "eth0"]);
    eventually("the status warns", PROPAGATION_TIMEOUT * 4, || {
        let shown = lab.ok("host1", &["weft", "status"]);
        ensure(shown.contains(warning), shown)
    });
    // A launch does not wait until the routes are read.
    eventually("a launch warns", PROPAGATION_TIMEOUT, || {
        lab.ok("host1", &["weft", "stop"]);
        let stderr = lab.exec("host1", &["weft", "launch"]).stderr;
        ensure(stderr.contains(warning), stderr)
    });
}

#[test]
#[ignore = "needs root"]
fn a_launch_leaves_time_to_join_a_bridge_of_dockers_before_it_warns_of_its_route() {
    let lab = Lab::bare("joining", 1, 0);
    let routes = "ip link add br-0123456789ab up type bridge; ip addr add 10.40.0.1/16 dev br-0123456789ab
        ip addr add 10.41.0.1/16 dev eth0";
    lab.ok("host1", &["sh", "-ec", routes]);
    lab.ok("host1", &["weft", "launch"]);
    // The findings of one check are logged in the order of their subnets.
    let logged = ["sh", "-c", "grep -oP 'WARN .* overlaps .* through \\K[^:]+' /var/lib/weft/weft.log"];
    eventually("both routes are warned of", PROPAGATION_TIMEOUT, || {
        let links = lab.exec("host1", &logged).stdout;
        ensure(links == "eth0\nbr-0123456789ab\n", links)
    });
}

#[test]
#[ignore = "needs root"]
fn after_a_power_cut_the_first_host_back_gives_its_containers_their_addresses_again() {
    let hosts = ["host1", "host2", "host3"];
    // Only a network without a roster needs leases.
    let lab = Lab::without_certificates("cut", 3, 1, &[]);
    let before = lab.ok("host1", &["weft", "attach", "netns:c1"]);
    eventually("all hosts are electors", PROPAGATION_TIMEOUT, || {
        let electors = lab.report("host1").ipam.unwrap().electors;
        ensure(electors.len() == 3, format!("{electors:?}"))
    });
    for host in hosts {
        lab.crash(host);
    }
    lab.ok("host1", &["weft", "launch", "host2", "host3"]);
    // Release the address and request one again, as Docker does for its containers after a reboot.
    lab.ok("host1", &["weft", "detach", "netns:c1"]);
    let again = lab.ok("host1", &["weft", "attach", "netns:c1"]);
    assert_eq!(again, before);
}
