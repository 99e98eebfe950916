//! Ways out of the network: one address for connections to the outside, whatever host carries it, and what happens when that
//! host fails.
//!
//! Host 4 is the world: it has no router, and an address that only a default route leads to.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use super::support::{Helper, Lab, SOON, ensure, eventually, possible, run};

const WORLD: &str = "203.0.113.1";
const PORT: &str = "7000";
/// The gateway's address on the virtual LAN.
const OUTER: &str = "198.18.0.77";
/// New connections have to work again after this long. The issue is a host's death; this machine may be busy.
const MOST: Duration = Duration::from_secs(10);

/// Three hosts in a network and the world, with a container on each host.
fn lab(name: &str, launch: &[&str]) -> (Lab, Helper) {
    let lab = Lab::bare(name, 4, 1);
    lab.ok("host1", &[&["weft", "launch"], launch].concat());
    for host in ["host2", "host3"] {
        lab.ok(host, &[&["weft", "launch", "host1"], launch].concat());
    }
    for host in ["host1", "host2", "host3"] {
        let route = "ip route add default via 198.18.0.4";
        lab.ok(host, &["sh", "-c", route]);
    }
    let world = format!("ip addr add {WORLD}/32 dev lo");
    lab.ok("host4", &["sh", "-c", &world]);
    let serving = lab.helper("host4", &["world-serve", PORT]);
    (lab, serving)
}

/// What came of new connections: their addresses, and the longest time without one that worked.
fn outcome(knocks: &[String]) -> (BTreeSet<String>, Duration) {
    let knocks = knocks.iter().filter_map(|line| line.split_once(' '));
    let worked = knocks.filter(|(_, address)| *address != "-");
    let worked: Vec<(u64, &str)> = worked.map(|(at, a)| (at.parse().unwrap(), a)).collect();
    let gaps = worked.windows(2).map(|pair| pair[1].0 - pair[0].0);
    let longest = Duration::from_millis(gaps.max().unwrap_or(u64::MAX));
    (
        worked.iter().map(|(_, addr)| (*addr).to_owned()).collect(),
        longest,
    )
}

fn carried_by(lab: &Lab, seen_from: &str, host: &str) {
    eventually(&format!("{host} carries it"), SOON, || {
        let listed = lab.ok(seen_from, &["weft", "gateway", "list"]);
        ensure(listed.contains(&format!("carried by {host} ")), listed)
    });
}

/// Cuts a host off from all others, or mends that.
fn wires(lab: &Lab, word: &str, host: &str) {
    for other in ["host1", "host2", "host3", "host4"] {
        if other != host {
            run(&mut lab.lab(word, &[host, other])).success();
        }
    }
}

#[test]
fn connections_leave_by_one_address_whichever_host_fails() {
    if !possible() {
        return;
    }
    let (lab, _world) = lab("gateway", &[]);
    let add = "weft gateway add out --address 198.18.0.77 --host host1,host2 --for out=yes";
    let added = lab.exec("host3", &["sh", "-c", add]);
    assert!(added.said.contains("no container uses out"), "{added:?}");
    assert!(
        added.printed.contains("carried by host1"),
        "{}",
        added.printed
    );
    for (host, container) in [("host1", "c1"), ("host3", "c3")] {
        let target = format!("netns:{container}");
        lab.ok(host, &["weft", "attach", "--label=out=yes", &target]);
    }
    lab.ok("host2", &["weft", "attach", "netns:c2"]);

    // The router dies, and its host goes on.
    let knocking = lab.helper("c3", &["world-knock", WORLD, PORT]);
    let staying = lab.helper("c3", &["world-stay", WORLD, PORT]);
    thread::sleep(Duration::from_secs(1));
    lab.crash("host1");
    carried_by(&lab, "host3", "host2");
    thread::sleep(MOST);
    let (addresses, router_died) = outcome(&knocking.end());
    let stayed = staying.end();
    assert_eq!(addresses, [OUTER.to_owned()].into());
    let left = lab.ok("host1", &["ip", "addr"]);
    assert!(!left.contains(OUTER), "{left}");

    // It is back, and has the gateway again.
    lab.ok("host1", &["weft", "launch"]);
    carried_by(&lab, "host3", "host1");
    let knocking = lab.helper("c3", &["world-knock", WORLD, PORT]);
    thread::sleep(Duration::from_secs(1));
    wires(&lab, "cut", "host1");
    carried_by(&lab, "host3", "host2");
    thread::sleep(MOST);
    wires(&lab, "mend", "host1");
    carried_by(&lab, "host2", "host1");
    thread::sleep(Duration::from_secs(3));
    let (addresses, host_died) = outcome(&knocking.end());
    assert_eq!(addresses, [OUTER.to_owned()].into());
    println!(
        "new connections failed for {router_died:?} when the router died, {host_died:?} when its host did; an open one: {stayed:?}"
    );
    assert!(router_died < MOST && host_died < MOST);

    // Who is not selected has no way out, and who no longer is neither.
    let goes = |container: &str| {
        let tried = lab.exec(container, &["weft", "lab", "ping", WORLD]);
        ensure(tried.code == Some(0), format!("{tried:?}"))
    };
    eventually("c1 gets out by its own host", SOON, || goes("c1"));
    assert!(goes("c2").is_err());
    let shut = r#"{ "metadata": { "name": "shut" }, "spec": { "podSelector": { "matchLabels": { "out": "yes" } }, "policyTypes": ["Egress"] } }"#;
    let apply = format!("echo '{shut}' | weft policy apply -");
    lab.ok("host1", &["sh", "-c", &apply]);
    eventually("policies hold", SOON, || {
        ensure(goes("c1").is_err() && goes("c3").is_err(), "they get out")
    });
    lab.ok("host1", &["weft", "policy", "remove", "shut"]);
    eventually("c3 gets out again", SOON, || goes("c3"));
    lab.ok("host2", &["weft", "gateway", "remove", "out"]);
    eventually("nobody has it any more", SOON, || {
        let left = lab.ok("host1", &["sh", "-c", "ip addr; nft list ruleset"]);
        ensure(
            !left.contains(OUTER) && !left.contains("weft_gateway"),
            left,
        )
    });
    eventually("the container's routes are gone", SOON, || {
        let rules = lab.ok("c3", &["ip", "rule"]);
        ensure(!rules.contains("6783"), rules)
    });
}

#[test]
fn subnets_behind_hosts_are_reached_by_either_family() {
    if !possible() {
        return;
    }
    let ranges = "--ipalloc-range=10.32.0.0/16,fd57:1::/64";
    let (lab, _world) = lab("gateway-office", &[ranges]);
    let office = "ip addr add 10.9.0.1/32 dev lo; ip addr add fd09::1/128 dev lo; ip addr add fd98::4/64 dev eth0 nodad";
    lab.ok("host4", &["sh", "-c", office]);
    for (host, number) in [("host1", 1), ("host2", 2)] {
        let routes = format!(
            "ip addr add fd98::{number}/64 dev eth0 nodad; ip route add 10.9.0.0/16 via 198.18.0.4; ip route add fd09::/64 via fd98::4; sysctl -w net.ipv6.conf.all.forwarding=1"
        );
        lab.ok(host, &["sh", "-c", &routes]);
    }
    lab.ok("host3", &["weft", "attach", "netns:c3"]);
    for (name, to) in [("office", "10.9.0.0/16"), ("office6", "fd09::/64")] {
        let add = ["weft", "gateway", "add", name, "--to", to];
        let added = lab.ok("host3", &[&add[..], &["--host=host1,host2"]].concat());
        assert!(added.contains("carried by host1"), "{added}");
        assert!(added.contains("1 container"), "{added}");
    }
    let seen_as = |to: &str, address: &str| {
        let what = format!("the office sees c3 as {address}");
        eventually(&what, SOON, || {
            let knocking = lab.helper("c3", &["world-knock", to, PORT]);
            thread::sleep(Duration::from_millis(300));
            let (addresses, _) = outcome(&knocking.end());
            ensure(
                addresses == [address.to_owned()].into(),
                format!("{addresses:?}"),
            )
        });
    };
    seen_as("10.9.0.1", "198.18.0.1");
    seen_as("[fd09::1]", "fd98::1");
    assert!(lab.ping("c3", WORLD).is_err());

    // A host that has lost its way there makes way, and says so.
    let knocking = lab.helper("c3", &["world-knock", "10.9.0.1", PORT]);
    thread::sleep(Duration::from_secs(1));
    lab.ok("host1", &["ip", "route", "del", "10.9.0.0/16"]);
    lab.ok("host1", &["ip", "route", "del", "default"]);
    carried_by(&lab, "host3", "host2");
    seen_as("10.9.0.1", "198.18.0.2");
    let (_, failed) = outcome(&knocking.end());
    println!("new connections failed for {failed:?} when the carrier's route was gone");
    assert!(failed < MOST);
    seen_as("[fd09::1]", "fd98::1");
    let status = lab.ok("host1", &["weft", "status"]);
    let why = "host1 cannot carry it: this host has no route to 10.9.0.0/16";
    assert!(status.contains(why), "{status}");

    // Any host in the subnet of its address will do, if no host is named.
    let any = ["weft", "gateway", "add", "any", "--address=198.18.0.78"];
    let any = lab.ok("host3", &[&any[..], &["--for=all"]].concat());
    assert!(any.contains("carried by host"), "{any}");
    seen_as(WORLD, "198.18.0.78");

    // What makes no sense is refused, with what to do.
    for (words, said) in [
        (&["out"][..], "--for all"),
        (&["out", "--for=all"], "--host"),
        (
            &["o t", "--to=10.8.0.0/16", "--host=host1"],
            "not a valid gateway name",
        ),
        (&["in", "--to=10.32.0.0/24", "--host=host1"], "leads out"),
        (&["out", "--for=all", "--address=198.18.0.1"], "host1 has"),
        (&["out", "--for=all", "--address=198.18.0.2"], "host2 has"),
    ] {
        let add = [&["weft", "gateway", "add"], words].concat();
        let refused = lab.exec("host1", &add);
        assert!(
            refused.code != Some(0) && refused.said.contains(said),
            "{refused:?}"
        );
    }
}
