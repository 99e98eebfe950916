//! IPv6 beside IPv4, and alone: addresses and names of containers, restarts, and exposed hosts.

use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics};
use support::{ensure, eventually};

const RANGES: &str = "--ipalloc-range=fd57:1::/64,10.32.0.0/16";

/// Returns the addresses, with prefix lengths, that a host's router has recorded for a container.
fn held_addresses(lab: &Lab, host: &str, container: &str) -> Vec<String> {
    let report = lab.report(host);
    report
        .holders()
        .filter(|holder| holder.container.as_str().contains(container))
        .map(|holder| holder.cidr.to_string())
        .collect()
}

/// Returns the sorted addresses to which a host's router resolves a name.
fn lookup(lab: &Lab, host: &str, name: &str) -> Vec<String> {
    let stdout = lab.exec(host, &["weft", "dns-lookup", name]).stdout;
    let mut all: Vec<_> = stdout.lines().map(str::to_owned).collect();
    all.sort();
    all
}

/// Returns the number of ARP requests and neighbour solicitations that a host's router has answered.
fn answered_solicitations(lab: &Lab, host: &str) -> u64 {
    metrics(lab, host)["weft_questions_answered_total"]
}

#[test]
#[ignore = "needs root"]
fn by_default_a_container_gets_an_address_of_each_family() {
    let lab = Lab::bare("dual", 2, 1);
    // Any order of ranges will do.
    lab.ok("host1", &["weft", "launch", RANGES]);
    let reversed_ranges = "--ipalloc-range=10.32.0.0/16,fd57:1::/64";
    lab.join("host2", &[reversed_ranges]);
    let mut all = Vec::new();
    for (host, name) in [("host1", "c1"), ("host2", "c2")] {
        let target = format!("netns:{name}");
        let stdout = lab.ok(host, &["weft", "attach", "--name", name, &target]);
        let addresses: Vec<_> = stdout.split_whitespace().map(str::to_owned).collect();
        assert_eq!(addresses.len(), 2, "{stdout}");
        assert!(addresses[0].starts_with("10.32."), "{stdout}");
        assert!(addresses[1].starts_with("fd57:1:"), "{stdout}");
        let shown = lab.ok(host, &["weft", "ps", &target]);
        assert!(addresses.iter().all(|addr| shown.contains(addr)), "{shown}");
        let status = lab.ok(host, &["weft", "status", "ipam"]);
        assert!(status.contains("fd57:1::/64: ready"), "{status}");
        all.push(addresses);
    }
    for (host, from, to, addresses) in [("host1", "c1", "c2", &all[1]), ("host2", "c2", "c1", &all[0])] {
        eventually("the name has both addresses", PROPAGATION_TIMEOUT, || {
            let found = lookup(&lab, host, to);
            ensure(found == *addresses, format!("{found:?} of {addresses:?}"))
        });
        lab.wait_for_ping6(from, &addresses[1], PROPAGATION_TIMEOUT);
        // The container that was pinged has solicited the sender's address in turn.
        assert!(answered_solicitations(&lab, host) > 0, "no solicitation was answered");
        lab.wait_for_ping(from, &addresses[0], PROPAGATION_TIMEOUT);
        lab.wait_for_ping6(from, to, PROPAGATION_TIMEOUT);
        lab.wait_for_ping(from, to, PROPAGATION_TIMEOUT);
    }

    // Both are kept over a restart, and freed together.
    let before = held_addresses(&lab, "host2", "c2");
    assert_eq!(before.len(), 2, "{before:?}");
    lab.ok("host2", &["weft", "stop"]);
    lab.ok("host2", &["weft", "launch", reversed_ranges, "host1"]);
    assert_eq!(held_addresses(&lab, "host2", "c2"), before);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT * 2);
    lab.wait_for_ping6("c1", "c2", PROPAGATION_TIMEOUT);
    let detached = lab.ok("host2", &["weft", "detach", "netns:c2"]);
    assert_eq!(detached.split_whitespace().count(), 2, "{detached}");
    assert_eq!(held_addresses(&lab, "host2", "c2"), [] as [&str; 0]);
    let links = lab.ok("c2", &["cat", "/proc/net/dev"]);
    assert!(!links.contains("ethwe"), "{links}");
}

#[test]
#[ignore = "needs root"]
fn ipv6_addresses_and_subnets_can_be_requested_and_invalid_ones_are_refused() {
    let lab = Lab::bare("asked6", 2, 1);
    lab.launch(2, &[RANGES]);
    let attach =
        |host: &str, address: &str, target: &str| lab.ok(host, &["weft", "attach", address, target]).trim().to_owned();
    assert_eq!(attach("host1", "ip:fd57:1::7/64", "netns:c1"), "fd57:1::7");
    let inside = attach("host2", "net:fd57:1::/96", "netns:c2");
    assert!(inside.starts_with("fd57:1::"), "{inside}");
    lab.wait_for_ping6("c2", "fd57:1::7", PROPAGATION_TIMEOUT);
    let taken = ["weft", "attach", "ip:fd57:1::7/64", "netns:c2"];
    let stderr = lab.exec("host2", &taken).stderr;
    assert!(stderr.contains("in use there"), "{stderr}");
    let first = ["weft", "attach", "ip:fd57:1::/64", "netns:c2"];
    let stderr = lab.exec("host2", &first).stderr;
    assert!(stderr.contains("stands for the routers"), "{stderr}");

    // Expose the host. Its address may lie outside c2's /96, so c2 first gets the default subnets too.
    lab.ok("host2", &["weft", "attach", "netns:c2"]);
    let exposed = lab.ok("host1", &["weft", "expose"]);
    let exposed: Vec<_> = exposed.split_whitespace().collect();
    assert_eq!(exposed.len(), 2, "{exposed:?}");
    lab.wait_for_ping6("c2", exposed[1], PROPAGATION_TIMEOUT);
    assert_eq!(lab.ok("host1", &["weft", "hide"]).split_whitespace().count(), 2);

    for (range, expected) in
        [("fe80::/64", "link-local"), ("ff02::/16", "multicast"), ("fd57::/127", "fewer than 4"), ("::/0", "IPv4")]
    {
        lab.ok("host2", &["weft", "stop"]);
        let range = format!("--ipalloc-range={range}");
        let stderr = lab.exec("host2", &["weft", "launch", &range, "host1"]).stderr;
        assert!(stderr.contains(expected), "{stderr}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_cluster_may_have_ipv6_addresses_alone() {
    let lab = Lab::bare("only6", 2, 1);
    lab.launch(2, &["--ipalloc-range=fd57:1::/64"]);
    let mut addresses = Vec::new();
    for (host, name) in [("host1", "c1"), ("host2", "c2")] {
        let target = format!("netns:{name}");
        let address = lab.ok(host, &["weft", "attach", "--name", name, &target]);
        assert!(address.starts_with("fd57:1:"), "{address}");
        addresses.push(address.trim().to_owned());
    }
    lab.wait_for_ping6("c1", &addresses[1], PROPAGATION_TIMEOUT);
    lab.wait_for_ping6("c2", &addresses[0], PROPAGATION_TIMEOUT);
    eventually("the name is known", PROPAGATION_TIMEOUT, || {
        let found = lookup(&lab, "host1", "c2");
        ensure(found == addresses[1..], format!("{found:?}"))
    });
}

#[test]
#[ignore = "needs root"]
fn a_host_with_ipv6_disabled_by_sysctl_can_still_be_exposed() {
    let lab = Lab::bare("hardened6", 1, 1);
    let sh_in_own_mounts = |script: &str| lab.ok("host1", &["unshare", "-m", "sh", "-ec", script]);
    let switch_off = "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6";
    sh_in_own_mounts(switch_off);
    sh_in_own_mounts("weft launch --ipalloc-range=fd57:1::/64");
    let exposed = lab.ok("host1", &["weft", "expose"]);
    lab.ok("host1", &["weft", "attach", "netns:c1"]);
    lab.wait_for_ping6("c1", exposed.trim(), PROPAGATION_TIMEOUT);
    // Disable IPv6 again, as reapplying the sysctl settings would.
    sh_in_own_mounts(switch_off);
    lab.wait_for_ping6("c1", exposed.trim(), PROPAGATION_TIMEOUT);

    // If the router cannot write the setting, the address appears once somebody else enables IPv6.
    sh_in_own_mounts(&format!("weft stop; {switch_off}"));
    sh_in_own_mounts(
        "mount --bind /proc/sys /proc/sys; mount -o remount,bind,ro /proc/sys
        weft launch --ipalloc-range=fd57:1::/64",
    );
    eventually("the status reports that IPv6 is disabled", PROPAGATION_TIMEOUT, || {
        let status = lab.ok("host1", &["weft", "status"]);
        ensure(status.contains("IPv6 is switched off"), status)
    });
    sh_in_own_mounts("echo 0 >/proc/sys/net/ipv6/conf/weft/disable_ipv6");
    lab.wait_for_ping6("c1", exposed.trim(), PROPAGATION_TIMEOUT);
}
