//! Ways out of the network: one address for connections to the outside, whatever host carries it, and what happens when that
//! host fails.
//!
//! Host 4 is the world: it has no router, and an address that only a default route leads to.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use support::lab::{Lab, SOON};
use support::{Helper, ensure, eventually, run};

pub(crate) const WORLD: &str = "203.0.113.1";
const PORT: &str = "7000";
/// The gateway's address on the virtual LAN.
const OUTER: &str = "198.18.0.77";
/// New connections have to work again after this long. The issue is a host's death; this machine may be busy.
const MOST: Duration = Duration::from_secs(10);

/// Three hosts in a network and the world, with a container on each host.
pub(crate) fn lab(name: &str, launch: &[&str]) -> (Lab, Helper) {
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
pub(crate) fn outcome(knocks: &[String]) -> (BTreeSet<String>, Duration) {
    let knocks = knocks.iter().filter_map(|line| line.split_once(' '));
    let worked = knocks.filter(|(_, address)| *address != "-");
    let worked: Vec<(u64, &str)> = worked.map(|(at, a)| (at.parse().unwrap(), a)).collect();
    let gaps = worked.windows(2).map(|pair| pair[1].0 - pair[0].0);
    let longest = Duration::from_millis(gaps.max().unwrap_or(u64::MAX));
    (worked.iter().map(|(_, addr)| (*addr).to_owned()).collect(), longest)
}

fn carried_by(lab: &Lab, seen_from: &str, host: &str) {
    eventually(&format!("{host} carries it"), SOON, || {
        let listed = lab.ok(seen_from, &["weft", "gateway", "list"]);
        ensure(listed.contains(&format!("carried by {host} ")), listed)
    });
}

/// Cuts a host off from all others, or mends that.
pub(crate) fn wires(lab: &Lab, word: &str, host: &str) {
    for other in ["host1", "host2", "host3", "host4"] {
        if other != host {
            run(&mut lab.lab(word, &[host, other])).success();
        }
    }
}

#[test]
fn connections_leave_by_one_address_whichever_host_fails() {
    let (lab, _world) = lab("gateway", &[]);
    let add = "weft gateway add out --address 198.18.0.77 --host host1,host2 --for out=yes";
    let added = lab.exec("host3", &["sh", "-c", add]);
    assert!(added.stderr.contains("no container uses out"), "{added:?}");
    assert!(added.stdout.contains("carried by host1"), "{}", added.stdout);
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
    eventually("policies hold", SOON, || ensure(goes("c1").is_err() && goes("c3").is_err(), "they get out"));
    lab.ok("host1", &["weft", "policy", "remove", "shut"]);
    eventually("c3 gets out again", SOON, || goes("c3"));
    lab.ok("host2", &["weft", "gateway", "remove", "out"]);
    eventually("nobody has it any more", SOON, || {
        let left = lab.ok("host1", &["sh", "-c", "ip addr; nft list ruleset"]);
        ensure(!left.contains(OUTER) && !left.contains("weft_gateway"), left)
    });
    eventually("the container's routes are gone", SOON, || {
        let rules = lab.ok("c3", &["ip", "rule"]);
        ensure(!rules.contains("6783"), rules)
    });
}

#[test]
fn subnets_behind_hosts_are_reached_by_either_family() {
    let ranges = "--ipalloc-range=10.32.0.0/16,fd57:1::/64";
    let (lab, _world) = lab("gateway-office", &[ranges]);
    let office =
        "ip addr add 10.9.0.1/32 dev lo; ip addr add fd09::1/128 dev lo; ip addr add fd98::4/64 dev eth0 nodad";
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
            ensure(addresses == [address.to_owned()].into(), format!("{addresses:?}"))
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
        (&["out"][..], "--label all"),
        (&["out", "--for=all"], "--host"),
        (&["o t", "--to=10.8.0.0/16", "--host=host1"], "not a valid gateway name"),
        (&["in", "--to=10.32.0.0/24", "--host=host1"], "leads out"),
        (&["out", "--for=all", "--address=198.18.0.1"], "host1 has"),
        (&["out", "--for=all", "--address=198.18.0.2"], "host2 has"),
    ] {
        let add = [&["weft", "gateway", "add"], words].concat();
        let refused = lab.exec("host1", &add);
        assert!(refused.code != Some(0) && refused.stderr.contains(said), "{refused:?}");
    }
}

fn sh(lab: &Lab, place: &str, script: &str) -> String {
    lab.ok(place, &["sh", "-ec", script])
}

/// Waits until new connections from a place are seen as coming from an address.
#[track_caller]
pub(crate) fn seen_as(lab: &Lab, from: &str, (to, port): (&str, &str), address: &str) {
    eventually(&format!("{to} sees {from} as {address}"), SOON, || {
        let knocking = lab.helper(from, &["world-knock", to, port]);
        let first = knocking.line();
        ensure(first.ends_with(&format!(" {address}")), first)
    });
}

/// Gives hosts a second link, `side0`, to the world's subnet 10.9.0.0/16. What belongs on it passes no other.
fn second_link(lab: &Lab, hosts: &[u8]) {
    let edge = "add table ip edge; add chain ip edge in { type filter hook prerouting priority 0; }
        add rule ip edge in iifname eth0 ip saddr 10.9.0.0/16 drop; add rule ip edge in iifname eth0 ip daddr 10.9.0.0/16 drop";
    let link = "ip link add side0 up type vxlan id 9 dstport 4789";
    sh(lab, "host4", &format!("{link} local 198.18.0.4; ip addr add 10.9.0.254/16 dev side0; nft '{edge}'"));
    for n in hosts {
        sh(lab, &format!("host{n}"), &format!("{link} remote 198.18.0.4; ip addr add 10.9.0.{n}/16 dev side0"));
    }
}

#[test]
fn a_host_carries_only_while_packets_would_leave_it_the_right_way() {
    let (lab, _world) = lab("gateway-able", &[]);
    second_link(&lab, &[1, 2]);
    sh(&lab, "host3", "weft attach netns:c3; weft gateway add office --to 10.9.0.0/16 --host host1,host2");
    let office = ("10.9.0.254", PORT);
    seen_as(&lab, "c3", office, "10.9.0.1");
    sh(&lab, "host1", "ip link set side0 down");
    seen_as(&lab, "c3", office, "10.9.0.2");
    let says = |what: &str| {
        eventually(what, SOON, || {
            let listed = sh(&lab, "host3", "weft gateway list");
            ensure(listed.contains(what), listed)
        });
    };
    says("host1 cannot carry it: only its default route");
    sh(&lab, "host2", "ip link set side0 down");
    carried_by(&lab, "host3", "host1");
    assert_eq!(sh(&lab, "host3", "weft gateway list").lines().count(), 1);
    sh(&lab, "host3", "weft gateway add office --to 10.9.0.0/16 --host host1,host2 --interface side0");
    says("would leave by eth0, and not by side0");

    // The route is in another table, as those of VPNs are.
    let vpn = "ip route add 203.0.113.0/24 via 198.18.0.4 table 52; ip rule add lookup 52; ip route del default";
    sh(&lab, "host1", vpn);
    sh(&lab, "host3", "weft gateway add office --to 203.0.113.0/24 --host host1,host2");
    seen_as(&lab, "c3", (WORLD, PORT), "198.18.0.1");
    let knocking = lab.helper("c3", &["world-knock", WORLD, PORT]);
    knocking.line();
    let mut knocks = vec![knocking.line()];
    run(&mut lab.lab("cut", &["host1", "host4"])).success();
    seen_as(&lab, "c3", (WORLD, PORT), "198.18.0.2");
    says("the next hop to 203.0.113.0/24, 198.18.0.4, does not answer");
    thread::sleep(Duration::from_secs(1));
    knocks.extend(knocking.end());
    println!("new connections failed for {:?} when the next hop was gone", outcome(&knocks).1);
}

#[test]
fn an_address_is_taken_only_if_it_is_free_and_leaves_as_the_host_does_from_it() {
    let (lab, _world) = lab("gateway-address", &[]);
    second_link(&lab, &[1, 2]);
    for host in ["host1", "host2"] {
        sh(&lab, host, "ip route add default via 10.9.0.254 table 100; ip rule add from 10.9.0.0/16 lookup 100");
    }
    let add = "weft gateway add out --for all --host host1,host2 --address";
    sh(&lab, "host3", &format!("weft attach netns:c3; {add} 10.9.0.77"));
    seen_as(&lab, "c3", (WORLD, PORT), "10.9.0.77");

    sh(&lab, "host3", &format!("{add} 10.9.0.254"));
    eventually("both hosts refuse the router's address", SOON * 2, || {
        for host in ["host1", "host2"] {
            assert!(!sh(&lab, host, "ip addr").contains("10.9.0.254"));
        }
        let listed = sh(&lab, "host3", "weft gateway list");
        ensure(listed.matches("another machine answers for 10.9.0.254 on side0").count() == 2, listed)
    });
    sh(&lab, "host3", &format!("{add} 10.9.0.78"));
    seen_as(&lab, "c3", (WORLD, PORT), "10.9.0.78");
    assert!(!sh(&lab, "host1", "weft reset >&2; ip rule").contains("iif weft"));
}

#[test]
fn a_container_of_an_exposed_host_keeps_its_published_port_and_hides_its_address() {
    let (lab, _world) = lab("gateway-exposed", &[]);
    let exposed =
        r#"{"cniVersion": "1.0.0", "name": "weft", "type": "weft-cni", "isDefaultGateway": true, "ipMasq": true}"#;
    let attach = format!(
        "weft setup cni --bin-dir /run/bin --conf-dir /run/conf >&2; [ ! -d /proc/sys/net/bridge ] || sysctl -qw net.bridge.bridge-nf-call-iptables=1
        echo '{exposed}' | CNI_COMMAND=ADD CNI_CONTAINERID=c3 CNI_NETNS=/run/netns/c3 CNI_IFNAME=eth0 CNI_PATH=/run/bin /run/bin/weft-cni"
    );
    let result: serde_json::Value = serde_json::from_str(&sh(&lab, "host3", &attach)).unwrap();
    let own = result["ips"][0]["address"].as_str().unwrap().split('/').next().unwrap();
    let port = format!(
        "add chain ip own in {{ type nat hook prerouting priority -100; }}; add rule ip own in tcp dport 8080 dnat to {own}:{PORT}"
    );
    sh(&lab, "host3", &format!("nft 'add table ip own; {port}'"));
    let count = "add chain ip own in { type filter hook prerouting priority -400; }; add rule ip own in ip saddr 10.32.0.0/12 counter";
    sh(&lab, "host4", &format!("nft 'add table ip own; {count}'"));
    let _server = lab.helper("c3", &["world-serve", PORT]);
    // A segment that no connection has is not translated.
    let stray = format!("nft 'add table ip own; add chain ip own out {{ type filter hook output priority 0; }}; add rule ip own out tcp dport 9 tcp flags set fin'
        timeout 0.3 bash -c ': </dev/tcp/{WORLD}/9' || true");
    seen_as(&lab, "c3", (WORLD, PORT), "198.18.0.3");
    sh(&lab, "c3", &stray);
    sh(&lab, "host3", &format!("weft gateway add out --for all --host host1 --address {OUTER}"));
    seen_as(&lab, "c3", (WORLD, PORT), OUTER);
    seen_as(&lab, "host4", ("198.18.0.3", "8080"), "198.18.0.4");
    sh(&lab, "c3", &stray);
    assert!(sh(&lab, "host4", "nft list chain ip own in").contains("packets 0"));
}
