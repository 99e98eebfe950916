//! Attaching and detaching containers, and their addresses and names, as the README describes them.

use std::process::Stdio;

use nix::sys::signal::Signal;
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually, finish, signal};

#[test]
#[ignore = "needs root"]
fn containers_are_attached_listed_and_detached() {
    let lab = Lab::up("attach", 2, 2, &[]);
    // c1 and c2 are on host1, c3 and c4 on host2; `lab up` has attached them.
    let listed = lab.ok("host1", &["weft", "ps", "netns:c1"]);
    let line = listed.trim();
    let [target, mac, address] = line.split(' ').collect::<Vec<_>>()[..] else {
        panic!("not a line of target, MAC, address: {listed}");
    };
    assert!(target.ends_with("c1"), "{listed}");
    assert_eq!(lab.mac("c1").to_string(), mac);
    assert_eq!(mtu(&lab, "c1"), "1376");
    let all = lab.ok("host1", &["weft", "ps"]);
    assert_eq!(all.lines().count(), 3, "the host, c1 and c2: {all}");

    // With a second address the container answers at both.
    let stdout = lab.ok("host1", &["weft", "attach", "ip:10.47.1.1/12", "netns:c1"]);
    assert!(stdout.contains("10.47.1.1"), "{stdout}");
    lab.wait_for_ping("c3", "10.47.1.1", PROPAGATION_TIMEOUT);
    let (first, _) = address.split_once('/').unwrap();
    lab.assert_ping("c3", first);
    // Attaching the same address again changes nothing.
    let before = lab.ok("host1", &["weft", "ps"]);
    lab.ok("host1", &["weft", "attach", "ip:10.47.1.1/12", "netns:c1"]);
    assert_eq!(lab.ok("host1", &["weft", "ps"]), before);

    let detach = ["weft", "detach", "ip:10.47.1.1/12", "netns:c1"];
    assert_eq!(lab.ok("host1", &detach), "10.47.1.1\n");
    lab.assert_ping("c3", first);
    lab.assert_blocked("c3", "10.47.1.1");

    lab.ok("host1", &["weft", "detach", "netns:c1"]);
    let links = lab.ok("c1", &["cat", "/proc/net/dev"]);
    assert!(!links.contains("ethwe"), "{links}");
    let listed = lab.ok("host1", &["weft", "ps"]);
    assert!(!listed.contains("netns:/run/netns/c1"), "{listed}");
    for host in ["host1", "host2"] {
        eventually(&format!("{host} forgets the name"), PROPAGATION_TIMEOUT, || {
            let outcome = lab.exec(host, &["weft", "dns-lookup", "c1"]);
            ensure(outcome.code == Some(4), format!("{outcome:?}"))
        });
    }
    // The freed address can be claimed again at once.
    let again = format!("ip:{address}");
    let attach = ["weft", "attach", "--name", "again", &again, "netns:c1"];
    assert_eq!(lab.ok("host1", &attach).trim(), first);
    lab.wait_for_ping("c4", "again", PROPAGATION_TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn reattaching_an_address_replaces_its_prefix_and_an_overlapping_subnet_is_refused() {
    let lab = Lab::up("prefix", 1, 1, &[]);
    for wrong_then_right in ["10.41.8.5/24", "10.41.8.5/12"] {
        lab.ok("host1", &["weft", "attach", wrong_then_right, "netns:c1"]);
    }
    let shown_addresses = || lab.ok("c1", &["ip", "-o", "-4", "addr", "show", "dev", "ethwe"]);
    assert_eq!(shown_addresses().matches("10.41.8.5").count(), 1, "{}", shown_addresses());
    lab.ok("host1", &["weft", "detach", "10.41.8.5/12", "netns:c1"]);
    assert!(!shown_addresses().contains("10.41.8.5"), "{}", shown_addresses());

    // An address is refused if it overlaps a subnet of another interface of the container.
    let docker = "ip link add eth0 type bridge; ip link set eth0 up; ip addr add 172.17.0.5/16 dev eth0";
    lab.ok("c1", &["sh", "-ec", docker]);
    let refused = lab.exec("host1", &["weft", "attach", "172.17.0.9/16", "netns:c1"]);
    let stderr = refused.failure(1);
    assert!(stderr.contains("172.17.0.0/16 through eth0"), "{stderr}");
}

fn mtu(lab: &Lab, container: &str) -> String {
    let mtu = lab.ok(container, &["cat", "/sys/class/net/ethwe/mtu"]);
    mtu.trim().to_owned()
}

#[test]
#[ignore = "needs root"]
fn a_container_has_the_bandwidth_that_was_asked_for_last() {
    let lab = Lab::up("bandwidth", 1, 1, &[]);
    for (rate, shown) in [("50M", "rate 50Mbit"), ("1Gbit", "rate 1Gbit")] {
        lab.ok("host1", &["weft", "attach", "--bandwidth", rate, "netns:c1"]);
        let queues = ["c1", "host1"].map(|node| lab.ok(node, &["tc", "qdisc"]));
        assert!(queues.iter().all(|all| all.matches(shown).count() == 1), "{queues:?}");
    }
    let refused = lab.exec("host1", &["weft", "attach", "--bandwidth", "fast", "netns:c1"]);
    assert!(refused.stderr.contains("such as 500k"), "{refused:?}");
}

#[test]
#[ignore = "needs root"]
fn invalid_attach_and_detach_requests_fail_with_a_helpful_error() {
    let lab = Lab::up("errors", 2, 1, &[]);
    let held = lab.ok("host1", &["weft", "dns-lookup", "c1"]);
    let taken = format!("ip:{}/12", held.trim());
    let holder = lab.report("host1").router.name.to_string();
    let before = lab.ok("host2", &["weft", "ps"]);
    let cases: [(&[&str], &str); 9] = [
        (&["attach", "169.254.67.83/16", "netns:c2"], "the address of the resolver"),
        (&["attach", "127.0.0.1/8", "netns:c2"], "loopback"),
        (&["attach", "netns:nobody"], "`ip netns add nobody`"),
        (&["attach", "netns:/run/nobody"], "/run/nobody"),
        (&["attach", "pid:999999"], "999999"),
        (&["attach", "nobody"], "dockerd is not running"),
        // The peer whose container has it is named.
        (&["attach", &taken, "netns:c2"], &holder),
        (&["attach", "net:127.0.0.0/24", "netns:c2"], "127.0.0.0/24"),
        (&["detach", "net:192.0.2.0/24", "netns:c2"], "it holds"),
    ];
    for (arguments, expected) in cases {
        let arguments = [&["weft"], arguments].concat();
        let outcome = lab.exec("host2", &arguments);
        assert_eq!(outcome.code, Some(1), "{arguments:?}: {outcome:?}");
        let stderr = outcome.stderr;
        assert!(stderr.contains(expected), "{arguments:?} says {stderr}");
        assert_eq!(stderr.trim().lines().count(), 1, "{arguments:?} says {stderr}");
    }

    // A malformed argument is a usage error, which may have another exit code and several lines.
    let malformed = lab.exec("host2", &["weft", "attach", "ip:10.32.0.300/12", "netns:c2"]);
    assert!(malformed.code.is_some_and(|code| code != 0), "{malformed:?}");
    assert!(malformed.stderr.contains("10.32.0.300"), "{malformed:?}");
    assert_eq!(lab.ok("host2", &["weft", "ps"]), before, "nothing changed");
    lab.assert_ping("c2", "c1");
}

#[test]
#[ignore = "needs root"]
fn expose_attaches_the_host_and_hide_detaches_it() {
    let lab = Lab::up("expose", 2, 1, &[]);
    let address = lab.ok("host1", &["weft", "expose", "--name", "gate"]);
    let address = address.trim();
    lab.wait_for_ping("c2", "gate", PROPAGATION_TIMEOUT);
    lab.wait_for_ping("c1", "gate", PROPAGATION_TIMEOUT);
    let c2 = lab.ok("host1", &["weft", "dns-lookup", "c2"]);
    lab.assert_ping("host1", c2.trim());
    let listed = lab.ok("host1", &["weft", "ps"]);
    assert!(listed.contains(address), "{listed}");
    assert_eq!(lab.ok("host1", &["weft", "hide"]).trim(), address);
    lab.assert_blocked("c2", address);
    let listed = lab.ok("host1", &["weft", "ps"]);
    assert!(!listed.contains(address), "{listed}");
}

#[test]
#[ignore = "needs root"]
fn names_are_added_looked_up_and_removed() {
    let lab = Lab::up("names", 2, 1, &[]);
    let c2 = lab.ok("host2", &["weft", "dns-lookup", "c2"]);
    let wait_for_lookup = |name: &str, expected: &[&str]| {
        eventually(&format!("{name} is {expected:?} on host1"), PROPAGATION_TIMEOUT, || {
            let outcome = lab.exec("host1", &["weft", "dns-lookup", name]);
            let mut found: Vec<_> = outcome.stdout.lines().collect();
            found.sort_unstable();
            let code = if expected.is_empty() { 4 } else { 0 };
            ensure(found == expected && outcome.code == Some(code), format!("{outcome:?}"))
        });
    };
    lab.ok("host2", &["weft", "dns-add", "--name", "second", "netns:c2"]);
    wait_for_lookup("second", &[c2.trim()]);
    wait_for_lookup("second.weft.local", &[c2.trim()]);
    lab.wait_for_ping("c1", "second", PROPAGATION_TIMEOUT);

    // A name may have several addresses.
    for address in ["192.0.2.1", "192.0.2.2"] {
        lab.ok("host2", &["weft", "dns-add", address, "--name", "printer"]);
    }
    wait_for_lookup("printer", &["192.0.2.1", "192.0.2.2"]);
    let shown = lab.ok("host1", &["weft", "status", "dns"]);
    assert!(shown.contains("printer"), "{shown}");
    lab.ok("host2", &["weft", "dns-remove", "192.0.2.1", "--name", "printer"]);
    wait_for_lookup("printer", &["192.0.2.2"]);
    lab.ok("host2", &["weft", "dns-remove", "--name", "second", "netns:c2"]);
    wait_for_lookup("second", &[]);
    wait_for_lookup("c2", &[c2.trim()]);

    // A container has its name at each address.
    lab.ok("host2", &["weft", "attach", "10.99.0.5/24", "netns:c2"]);
    wait_for_lookup("c2", &[c2.trim(), "10.99.0.5"]);
    let first = format!("{}/12", c2.trim());
    lab.ok("host2", &["weft", "detach", &first, "netns:c2"]);
    wait_for_lookup("c2", &["10.99.0.5"]);

    // Names of a host that leaves go with it.
    lab.ok("host2", &["weft", "reset"]);
    wait_for_lookup("printer", &[]);
    wait_for_lookup("c2", &[]);
}

#[test]
#[ignore = "needs root"]
fn an_exited_process_frees_its_address_and_a_recreated_namespace_gets_its_own_back() {
    let lab = Lab::up("ended", 1, 1, &[]);
    let lookup = |name: &str| lab.exec("host1", &["weft", "dns-lookup", name]).stdout;
    let wait_until_gone = |name: &str| {
        eventually(&format!("{name} no longer resolves"), PROPAGATION_TIMEOUT * 4, || {
            let found = lookup(name);
            ensure(found.is_empty(), found)
        });
    };

    let start = "unshare -n sleep 1000 >/dev/null 2>&1 &
        until grep -qx sleep /proc/$!/comm; do sleep 0.05; done; echo $!";
    let pid = lab.ok("host1", &["sh", "-ec", start]);
    let target = format!("pid:{}", pid.trim());
    let address = lab.ok("host1", &["weft", "attach", "--name", "service", &target]);
    assert_eq!(lookup("service"), address);
    lab.ok("host1", &["sh", "-c", &format!("kill {pid}")]);
    wait_until_gone("service");
    let report = lab.report("host1");
    assert!(!report.holders().any(|holder| holder.cidr.addr().to_string() == address.trim()));

    lab.ok("host1", &["ip", "netns", "add", "own"]);
    let attach = ["weft", "attach", "netns:own"];
    let address = lab.ok("host1", &[&attach[..], &["--name", "own"]].concat());
    lab.ok("host1", &["ip", "netns", "del", "own"]);
    wait_until_gone("own");
    lab.ok("host1", &["ip", "netns", "add", "own"]);
    assert_eq!(lab.ok("host1", &attach), address);
    assert_eq!(lookup("own"), address);
    lab.ok("host1", &["ip", "netns", "del", "own"]);
}

#[test]
#[ignore = "needs root"]
fn an_attach_waits_on_a_full_range_until_it_is_cancelled_or_an_address_is_freed() {
    // Eight addresses; the first and the last are not given out.
    let lab = Lab::bare("full", 2, 8);
    lab.launch(2, &["--ipalloc-range", "10.32.0.0/29"]);
    let mut given: Vec<_> =
        (1..=6).map(|number| lab.ok("host1", &["weft", "attach", &format!("netns:c{number}")])).collect();
    given.sort();
    let all: Vec<_> = (1..=6).map(|last| format!("10.32.0.{last}\n")).collect();
    assert_eq!(given, all);

    let waiting = start_attach(&lab);
    eventually("the status shows the pending request and its reason", PROPAGATION_TIMEOUT, || {
        let pending = lab.report("host1").ipam.unwrap().pending;
        let found =
            pending.iter().any(|request| request.container.to_string().contains("c7") && !request.waits_for.is_empty());
        ensure(found, format!("{pending:?}"))
    });
    let shown = lab.ok("host1", &["weft", "status", "ipam"]);
    assert!(shown.contains("c7 wants"), "{shown}");
    signal(waiting.id(), Signal::SIGTERM);
    assert_ne!(finish(waiting, "weft attach").code, Some(0));
    eventually("nothing waits any more", PROPAGATION_TIMEOUT, || {
        let ipam = lab.report("host1").ipam.unwrap();
        ensure(ipam.pending.is_empty() && ipam.active == 6, format!("{ipam:?}"))
    });
    let links = lab.ok("c7", &["cat", "/proc/net/dev"]);
    assert!(!links.contains("ethwe"), "{links}");

    // A pending request gets the next address that is freed.
    let waiting = start_attach(&lab);
    eventually("the request is pending again", PROPAGATION_TIMEOUT, || {
        let pending = lab.report("host1").ipam.unwrap().pending;
        ensure(!pending.is_empty(), "nothing waits")
    });
    let freed = lab.ok("host1", &["weft", "detach", "netns:c3"]);
    assert_eq!(finish(waiting, "weft attach").success(), freed);
}

/// Starts `weft attach` for c7 on host1 without waiting for it.
fn start_attach(lab: &Lab) -> std::process::Child {
    let mut command = lab.command("host1", &["weft", "attach", "netns:c7"]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().unwrap()
}
