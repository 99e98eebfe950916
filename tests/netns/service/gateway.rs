//! Gateways: connections to the outside leave from one address, whichever host is active, also after that host fails.
//!
//! host4 is the outside world: it has no router, and has an address that only a default route leads to.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{Helper, ensure, eventually, run};

/// The address of host4 that only a default route leads to.
pub(crate) const WORLD: &str = "203.0.113.1";
const PORT: &str = "7000";
/// The gateway's address on the virtual LAN.
const GATEWAY_ADDRESS: &str = "198.18.0.77";
/// The longest time for which new connections may fail after the active host dies, with a margin for a busy machine.
const FAILOVER_LIMIT: Duration = Duration::from_secs(10);

/// Creates a lab with admins on host1 to host3 and a server at [`WORLD`] on host4. Returns the lab and that server.
pub(crate) fn lab_with_world(name: &str, launch: &[&str]) -> (Lab, Helper) {
    let lab = Lab::bare(name, 4, 1);
    lab.launch(3, launch);
    lab.make_admin("host2");
    lab.make_admin("host3");
    for host in ["host1", "host2", "host3"] {
        let route = "ip route add default via 198.18.0.4";
        lab.ok(host, &["sh", "-c", route]);
    }
    let world = format!("ip addr add {WORLD}/32 dev lo");
    lab.ok("host4", &["sh", "-c", &world]);
    let server = lab.helper("host4", &["world-serve", PORT]);
    (lab, server)
}

/// Summarises the reports of a `world-knock` task: returns the source addresses that the server saw, and the longest
/// time without a successful connection after the first.
pub(crate) fn summarise_attempts(attempts: &[String]) -> (BTreeSet<String>, Duration) {
    let successes: Vec<(u64, &str)> = attempts
        .iter()
        .filter_map(|line| line.split_once(' '))
        .filter(|(_, address)| *address != "-")
        .map(|(millis, address)| (millis.parse().unwrap(), address))
        .collect();
    let addresses = successes.iter().map(|(_, address)| (*address).to_owned()).collect();
    let gaps = successes.windows(2).map(|pair| pair[1].0 - pair[0].0);
    // An outage that has not ended lasts until the last attempt.
    let last_attempt = attempts.last().and_then(|line| line.split(' ').next()?.parse::<u64>().ok());
    let last_gap = last_attempt.zip(successes.last()).map_or(u64::MAX, |(end, (millis, _))| end - millis);
    (addresses, Duration::from_millis(gaps.fold(last_gap, u64::max)))
}

#[test]
fn an_outage_that_never_ends_is_the_longest_gap() {
    let attempts = ["0 198.18.0.1", "100 198.18.0.1", "200 -", "60100 -"].map(str::to_owned);
    assert_eq!(summarise_attempts(&attempts).1, Duration::from_secs(60));
}

/// Waits until the gateway list on `seen_from` shows `host` as the active host.
fn wait_for_active_host(lab: &Lab, seen_from: &str, host: &str) {
    eventually(&format!("{host} is the active host"), PROPAGATION_TIMEOUT, || {
        let listed = lab.ok(seen_from, &["weft", "gateway", "list"]);
        ensure(listed.contains(&format!("carried by {host} ")), listed)
    });
}

/// Runs `weft lab cut` or `weft lab mend`, as `action` says, between a host and each other host.
pub(crate) fn cut_or_mend_wires(lab: &Lab, action: &str, host: &str) {
    for other in ["host1", "host2", "host3", "host4"] {
        if other != host {
            run(&mut lab.lab(action, &[host, other])).success();
        }
    }
}

/// Waits until the server at `to` sees new connections from the node `from` as coming from `address`.
#[track_caller]
fn wait_for_source_address(lab: &Lab, from: &str, (to, port): (&str, &str), address: &str) {
    eventually(&format!("{to} sees {from} as {address}"), PROPAGATION_TIMEOUT, || {
        let client = lab.helper(from, &["world-knock", to, port]);
        let first = client.line();
        ensure(first.ends_with(&format!(" {address}")), first)
    });
}

/// Gives hosts a second link, `side0`, to the world's subnet 10.9.0.0/16. host4 drops that subnet's packets on `eth0`.
fn add_second_link(lab: &Lab, hosts: &[u8]) {
    let edge = "add table ip edge; add chain ip edge in { type filter hook prerouting priority 0; }
        add rule ip edge in iifname eth0 ip saddr 10.9.0.0/16 drop; add rule ip edge in iifname eth0 ip daddr 10.9.0.0/16 drop";
    let link = "ip link add side0 up type vxlan id 9 dstport 4789";
    lab.sh("host4", &format!("{link} local 198.18.0.4; ip addr add 10.9.0.254/16 dev side0; nft '{edge}'"));
    for n in hosts {
        lab.sh(&format!("host{n}"), &format!("{link} remote 198.18.0.4; ip addr add 10.9.0.{n}/16 dev side0"));
    }
}

#[test]
#[ignore = "needs root"]
fn a_host_is_active_only_while_it_has_a_working_route_to_the_subnet() {
    let (lab, _world) = lab_with_world("gateway-able", &[]);
    add_second_link(&lab, &[1, 2]);
    lab.sh("host3", "weft attach netns:c3; weft gateway add office --to 10.9.0.0/16 --host host1,host2");
    let office = ("10.9.0.254", PORT);
    wait_for_source_address(&lab, "c3", office, "10.9.0.1");
    lab.sh("host1", "ip link set side0 down");
    wait_for_source_address(&lab, "c3", office, "10.9.0.2");
    let wait_for_listing = |expected: &str| {
        eventually(expected, PROPAGATION_TIMEOUT, || {
            let listed = lab.sh("host3", "weft gateway list");
            ensure(listed.contains(expected), listed)
        });
    };
    wait_for_listing("host1 cannot carry it: only its default route");
    lab.sh("host2", "ip link set side0 down");
    wait_for_active_host(&lab, "host3", "host1");
    assert_eq!(lab.sh("host3", "weft gateway list").lines().count(), 1);
    lab.sh("host3", "weft gateway add office --to 10.9.0.0/16 --host host1,host2 --interface side0");
    wait_for_listing("would leave by eth0, and not by side0");

    // The route is in another table, as those of VPNs are.
    let vpn = "ip route add 203.0.113.0/24 via 198.18.0.4 table 52; ip rule add lookup 52; ip route del default";
    lab.sh("host1", vpn);
    lab.sh("host3", "weft gateway add office --to 203.0.113.0/24 --host host1,host2");
    wait_for_source_address(&lab, "c3", (WORLD, PORT), "198.18.0.1");
    let client = lab.helper("c3", &["world-knock", WORLD, PORT]);
    client.line();
    let mut attempts = vec![client.line()];
    run(&mut lab.lab("cut", &["host1", "host4"])).success();
    wait_for_source_address(&lab, "c3", (WORLD, PORT), "198.18.0.2");
    wait_for_listing("the next hop to 203.0.113.0/24, 198.18.0.4, does not answer");
    thread::sleep(Duration::from_secs(1));
    attempts.extend(client.end());
    println!("new connections failed for {:?} when the next hop was gone", summarise_attempts(&attempts).1);
}

#[test]
#[ignore = "needs root"]
fn a_gateway_address_is_claimed_only_if_free_and_follows_source_routing_rules() {
    let (lab, _world) = lab_with_world("gateway-address", &[]);
    add_second_link(&lab, &[1, 2]);
    for host in ["host1", "host2"] {
        lab.sh(host, "ip route add default via 10.9.0.254 table 100; ip rule add from 10.9.0.0/16 lookup 100");
    }
    let add = "weft gateway add out --for all --host host1,host2 --address";
    lab.sh("host3", &format!("weft attach netns:c3; {add} 10.9.0.77"));
    wait_for_source_address(&lab, "c3", (WORLD, PORT), "10.9.0.77");

    lab.sh("host3", &format!("{add} 10.9.0.254"));
    eventually("both hosts refuse the router's address", PROPAGATION_TIMEOUT * 2, || {
        for host in ["host1", "host2"] {
            assert!(!lab.sh(host, "ip addr").contains("10.9.0.254"));
        }
        let listed = lab.sh("host3", "weft gateway list");
        ensure(listed.matches("another machine answers for 10.9.0.254 on side0").count() == 2, listed)
    });
    lab.sh("host3", &format!("{add} 10.9.0.78"));
    wait_for_source_address(&lab, "c3", (WORLD, PORT), "10.9.0.78");
    assert!(!lab.sh("host1", "weft reset >&2; ip rule").contains("iif weft"));
}

#[test]
#[ignore = "needs root"]
fn a_container_of_an_exposed_host_keeps_its_published_port_and_hides_its_address() {
    let (lab, _world) = lab_with_world("gateway-exposed", &[]);
    let exposed =
        r#"{"cniVersion": "1.0.0", "name": "weft", "type": "weft-cni", "isDefaultGateway": true, "ipMasq": true}"#;
    let attach = format!(
        "weft setup cni --bin-dir /run/bin --conf-dir /run/conf >&2; [ ! -d /proc/sys/net/bridge ] || sysctl -qw net.bridge.bridge-nf-call-iptables=1
        echo '{exposed}' | CNI_COMMAND=ADD CNI_CONTAINERID=c3 CNI_NETNS=/run/netns/c3 CNI_IFNAME=eth0 CNI_PATH=/run/bin /run/bin/weft-cni"
    );
    let result: serde_json::Value = serde_json::from_str(&lab.sh("host3", &attach)).unwrap();
    let own = result["ips"][0]["address"].as_str().unwrap().split('/').next().unwrap();
    let port = format!(
        "add chain ip own in {{ type nat hook prerouting priority -100; }}; add rule ip own in tcp dport 8080 dnat to {own}:{PORT}"
    );
    lab.sh("host3", &format!("nft 'add table ip own; {port}'"));
    let count = "add chain ip own in { type filter hook prerouting priority -400; }; add rule ip own in ip saddr 10.32.0.0/12 counter";
    lab.sh("host4", &format!("nft 'add table ip own; {count}'"));
    let _server = lab.helper("c3", &["world-serve", PORT]);
    // A segment that belongs to no connection is not translated, so it must not leave with the container's address.
    let stray = format!("nft 'add table ip own; add chain ip own out {{ type filter hook output priority 0; }}; add rule ip own out tcp dport 9 tcp flags set fin'
        timeout 0.3 bash -c ': </dev/tcp/{WORLD}/9' || true");
    wait_for_source_address(&lab, "c3", (WORLD, PORT), "198.18.0.3");
    lab.sh("c3", &stray);
    lab.sh("host3", &format!("weft gateway add out --for all --host host1 --address {GATEWAY_ADDRESS}"));
    wait_for_source_address(&lab, "c3", (WORLD, PORT), GATEWAY_ADDRESS);
    wait_for_source_address(&lab, "host4", ("198.18.0.3", "8080"), "198.18.0.4");
    lab.sh("c3", &stray);
    assert!(lab.sh("host4", "nft list chain ip own in").contains("packets 0"));
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn connections_keep_the_gateway_address_when_the_active_host_fails() {
        let (lab, _world) = lab_with_world("gateway", &[]);
        let add = "weft gateway add out --address 198.18.0.77 --host host1,host2 --for out=yes";
        let added = lab.exec("host3", &["sh", "-c", add]);
        assert!(added.stderr.contains("no container uses out"), "{added:?}");
        assert!(added.stdout.contains("carried by host1"), "{}", added.stdout);
        for (host, container) in [("host1", "c1"), ("host3", "c3")] {
            let target = format!("netns:{container}");
            lab.ok(host, &["weft", "attach", "--label=out=yes", &target]);
        }
        lab.ok("host2", &["weft", "attach", "netns:c2"]);

        // The router crashes, but its host stays up.
        let client = lab.helper("c3", &["world-knock", WORLD, PORT]);
        let open_connection = lab.helper("c3", &["world-stay", WORLD, PORT]);
        thread::sleep(Duration::from_secs(1));
        lab.crash("host1");
        wait_for_active_host(&lab, "host3", "host2");
        thread::sleep(FAILOVER_LIMIT);
        let (addresses, router_died) = summarise_attempts(&client.end());
        let open_connection_report = open_connection.end();
        assert_eq!(addresses, [GATEWAY_ADDRESS.to_owned()].into());
        let left = lab.ok("host1", &["ip", "addr"]);
        assert!(!left.contains(GATEWAY_ADDRESS), "{left}");

        // The router is relaunched and becomes active again. Then its whole host is cut off.
        lab.ok("host1", &["weft", "launch"]);
        wait_for_active_host(&lab, "host3", "host1");
        let client = lab.helper("c3", &["world-knock", WORLD, PORT]);
        thread::sleep(Duration::from_secs(1));
        cut_or_mend_wires(&lab, "cut", "host1");
        wait_for_active_host(&lab, "host3", "host2");
        thread::sleep(FAILOVER_LIMIT);
        cut_or_mend_wires(&lab, "mend", "host1");
        wait_for_active_host(&lab, "host2", "host1");
        thread::sleep(Duration::from_secs(3));
        let (addresses, host_died) = summarise_attempts(&client.end());
        assert_eq!(addresses, [GATEWAY_ADDRESS.to_owned()].into());
        println!(
            "new connections failed for {router_died:?} when the router died, {host_died:?} when its host did; an open one: {open_connection_report:?}"
        );
        assert!(router_died < FAILOVER_LIMIT && host_died < FAILOVER_LIMIT);

        // A container cannot use the gateway if it is not selected, or if a policy denies its egress.

        eventually("c1 gets out by its own host", PROPAGATION_TIMEOUT, || lab.ping("c1", WORLD));
        lab.assert_no_route("c2", WORLD);
        let deny_egress = r#"{ "metadata": { "name": "shut" }, "spec": { "podSelector": { "matchLabels": { "out": "yes" } }, "policyTypes": ["Egress"] } }"#;
        let apply = format!("echo '{deny_egress}' | weft policy apply -");
        lab.ok("host1", &["sh", "-c", &apply]);
        eventually("policies hold", PROPAGATION_TIMEOUT, || {
            lab.check_blocked("c1", WORLD).and(lab.check_blocked("c3", WORLD))
        });
        lab.ok("host1", &["weft", "policy", "remove", "shut"]);
        eventually("c3 gets out again", PROPAGATION_TIMEOUT, || lab.ping("c3", WORLD));
        lab.ok("host2", &["weft", "gateway", "remove", "out"]);
        eventually("the gateway's address and rules are gone", PROPAGATION_TIMEOUT, || {
            let left = lab.ok("host1", &["sh", "-c", "ip addr; nft list ruleset"]);
            ensure(!left.contains(GATEWAY_ADDRESS) && !left.contains("weft_gateway"), left)
        });
        eventually("the container's routes are gone", PROPAGATION_TIMEOUT, || {
            let rules = lab.ok("c3", &["ip", "rule"]);
            ensure(!rules.contains("6783"), rules)
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn subnets_behind_hosts_are_reached_by_either_family() {
        let ranges = "--ipalloc-range=10.32.0.0/16,fd57:1::/64";
        let (lab, _world) = lab_with_world("gateway-office", &[ranges]);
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
        let wait_for_source = |to: &str, address: &str| {
            let what = format!("the office sees c3 as {address}");
            eventually(&what, PROPAGATION_TIMEOUT, || {
                let client = lab.helper("c3", &["world-knock", to, PORT]);
                thread::sleep(Duration::from_millis(300));
                let (addresses, _) = summarise_attempts(&client.end());
                ensure(addresses == [address.to_owned()].into(), format!("{addresses:?}"))
            });
        };
        wait_for_source("10.9.0.1", "198.18.0.1");
        wait_for_source("[fd09::1]", "fd98::1");
        lab.assert_no_route("c3", WORLD);

        // A host that loses its route to the subnet hands the gateway over, and reports why.
        let client = lab.helper("c3", &["world-knock", "10.9.0.1", PORT]);
        thread::sleep(Duration::from_secs(1));
        lab.ok("host1", &["ip", "route", "del", "10.9.0.0/16"]);
        lab.ok("host1", &["ip", "route", "del", "default"]);
        wait_for_active_host(&lab, "host3", "host2");
        wait_for_source("10.9.0.1", "198.18.0.2");
        let (_, failed) = summarise_attempts(&client.end());
        println!("new connections failed for {failed:?} when the active host's route was gone");
        assert!(failed < FAILOVER_LIMIT);
        wait_for_source("[fd09::1]", "fd98::1");
        let status = lab.ok("host1", &["weft", "status"]);
        let reason = "host1 cannot carry it: this host has no route to 10.9.0.0/16";
        assert!(status.contains(reason), "{status}");

        // If no host is named, any host in the subnet of the gateway's address can be active.
        let any = ["weft", "gateway", "add", "any", "--address=198.18.0.78"];
        let any = lab.ok("host3", &[&any[..], &["--for=all"]].concat());
        assert!(any.contains("carried by host"), "{any}");
        wait_for_source(WORLD, "198.18.0.78");

        // Invalid gateways are refused with advice.
        for (arguments, expected) in [
            (&["out"][..], "--label all"),
            (&["out", "--for=all"], "--host"),
            (&["o t", "--to=10.8.0.0/16", "--host=host1"], "not a valid gateway name"),
            (&["in", "--to=10.32.0.0/24", "--host=host1"], "leads out"),
            (&["out", "--for=all", "--address=198.18.0.1"], "host1 has"),
            (&["out", "--for=all", "--address=198.18.0.2"], "host2 has"),
        ] {
            let add = [&["weft", "gateway", "add"], arguments].concat();
            let refused = lab.exec("host1", &add);
            assert!(refused.code != Some(0) && refused.stderr.contains(expected), "{refused:?}");
        }
    }
}
