//! Docker networks on several hosts are separate Ethernet segments, and honour the options of `docker network create`.

use support::bed::images::BUSYBOX;
use support::bed::{Bed, INTERNET, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::groups::{self, Member};

/// Starts three hosts with Docker and connected routers.
#[track_caller]
fn hosts() -> Bed {
    let bed = Bed::up(3);
    bed.launch(&[]);
    bed
}

/// Creates a Docker network with weft's driver on one host.
#[track_caller]
fn create_network(bed: &Bed, host: &str, name: &str, options: &str) {
    let create = "docker network create -d weft --ipam-driver weft";
    bed.sh(host, &format!("{create} {options} {name}"));
}

/// Starts a container that sleeps forever on a network.
#[track_caller]
fn start(bed: &Bed, host: &str, name: &str, network: &str, more: &str) {
    let line = format!("docker run -d --name {name} --net={network} {more} {BUSYBOX} sleep infinity");
    bed.sh(host, &line);
}

/// Returns an address field, such as `IPAddress`, of a container's settings on a network.
#[track_caller]
fn address(bed: &Bed, host: &str, container: &str, network: &str, field: &str) -> String {
    let format = format!("{{{{.NetworkSettings.Networks.{network}.{field}}}}}");
    let found = bed.ok(host, &["docker", "inspect", "-f", &format, container]);
    found.trim().to_owned()
}

#[track_caller]
fn assert_unreachable(bed: &Bed, host: &str, container: &str, to: &str) {
    let reached = bed.ping(host, container, to).is_ok();
    assert!(!reached, "{container} reaches {to}, which is on another network");
}

#[test]
fn networks_are_isolated_and_a_container_on_two_reaches_both() {
    let bed = hosts();
    // One subnet for both, so that it is not the addresses that keep them apart.
    let blue = "-o weft.network=blue --subnet 10.50.0.0/16 --ip-range 10.50.1.0/24";
    let green = "-o weft.network=green --subnet 10.50.0.0/16 --ip-range 10.50.2.0/24";
    let apart = "--subnet 10.60.0.0/16";
    for host in bed.names() {
        create_network(&bed, &host, "blue", blue);
        create_network(&bed, &host, "green", green);
        create_network(&bed, &host, "apart", apart);
    }
    for (host, number) in [("node01", 1), ("node02", 2), ("node03", 3)] {
        for network in ["blue", "green", "apart"] {
            start(&bed, host, &format!("{network}{number}"), network, "");
        }
    }
    let address_on = |number: u8, network: &str| {
        let host = format!("node0{number}");
        let name = format!("{network}{number}");
        address(&bed, &host, &name, network, "IPAddress")
    };
    for network in ["blue", "green", "apart"] {
        bed.wait_for_ping("node01", &format!("{network}1"), &address_on(2, network));
        bed.wait_for_ping("node02", &format!("{network}2"), &address_on(3, network));
    }
    for (from, to) in [("blue", "green"), ("green", "blue"), ("apart", "blue")] {
        for number in [1, 2] {
            assert_unreachable(&bed, "node01", &format!("{from}1"), &address_on(number, to));
        }
    }

    let mut members = Vec::new();
    for number in 1..=3 {
        for network in ["blue", "green"] {
            let host = format!("node0{number}");
            let name = format!("{network}{number}");
            let address = address_on(number, network).parse().unwrap();
            members.push(Member::join(&bed, &host, &name, network, address));
        }
    }
    groups::assert_each_receives_only_its_own_network(&members, [10, 50, 255, 255].into());

    bed.ok("node03", &["docker", "network", "connect", "apart", "blue3"]);
    bed.wait_for_ping("node03", "blue3", &address_on(1, "blue"));
    bed.wait_for_ping("node03", "blue3", &address_on(1, "apart"));
    assert_unreachable(&bed, "node01", "blue1", &address_on(1, "apart"));
    bed.ok("node03", &["docker", "network", "disconnect", "apart", "blue3"]);
    assert_unreachable(&bed, "node03", "blue3", &address_on(1, "apart"));
    bed.wait_for_ping("node03", "blue3", &address_on(1, "blue"));

    // The networks stay separate after a crash of the router.
    bed.sh("node02", "kill -9 $(cat /run/weft/weft.pid)");
    bed.ok("node02", &["weft", "launch", "node01"]);
    bed.wait_for_ping("node01", "blue1", &address_on(2, "blue"));
    assert_unreachable(&bed, "node01", "green1", &address_on(2, "blue"));

    // Broadcasts on a network that only node01 has do not reach the other hosts, which would count them.
    create_network(&bed, "node01", "lone", "--subnet 10.70.0.0/16");
    start(&bed, "node01", "lone1", "lone", "");
    bed.ping("node01", "lone1", "10.70.9.9").unwrap_err();
    let drops = bed.ok("node03", &["weft", "report", "--format", "{{router.drops}}"]);
    assert!(!drops.contains("unknown_network"), "{drops}");
    bed.ok("node01", &["docker", "rm", "-f", "lone1"]);
    bed.ok("node01", &["docker", "network", "rm", "lone"]);

    let bridges = || bed.ok("node01", &["ip", "-o", "link", "show", "type", "bridge"]);
    assert_eq!(bridges().matches(": weft-").count(), 3, "{}", bridges());
    bed.ok("node01", &["docker", "rm", "-f", "green1"]);
    bed.ok("node01", &["docker", "network", "rm", "green"]);
    assert_eq!(bridges().matches(": weft-").count(), 2, "{}", bridges());
}

#[test]
fn network_create_options_take_effect_and_unsupported_ones_are_refused() {
    let bed = hosts();
    let options = "--subnet 10.60.0.0/16 --ip-range 10.60.4.0/24 --gateway 10.60.255.254 --aux-address spare=10.60.4.9";
    for host in ["node01", "node02"] {
        create_network(&bed, host, "chosen", options);
        create_network(&bed, host, "inner", "--internal --subnet 10.61.0.0/16");
        create_network(&bed, host, "six", "--ipv6 --subnet 10.62.0.0/16 --subnet fd57:1::/64 -o weft.multicast=false");
    }
    start(&bed, "node01", "one", "chosen", "--ip 10.60.7.7 -p 8080:80");
    start(&bed, "node02", "two", "chosen", "");
    let two = address(&bed, "node02", "two", "chosen", "IPAddress");
    assert!(two.starts_with("10.60.4.") && two != "10.60.4.9", "{two}");
    bed.wait_for_ping("node02", "two", "10.60.7.7");
    let taken = bed.on("node02", &["docker", "run", "--rm", "--net=chosen", "--ip=10.60.7.7", BUSYBOX, "true"]);
    let stderr = taken.any_failure();
    assert!(stderr.contains("10.60.7.7"), "{stderr}");

    // Docker's gateway bridge provides the route to the outside and the published ports.
    bed.wait_for_ping("node01", "one", INTERNET);
    bed.sh("node01", "docker exec one sh -c 'echo hello > /index.html; httpd -h / -p 80'");
    let url = "http://10.77.0.1:8080/index.html";
    let page = bed.ok("node02", &["busybox", "wget", "-q", "-O", "-", url]);
    assert_eq!(page.trim(), "hello");

    start(&bed, "node01", "in1", "inner", "");
    start(&bed, "node02", "in2", "inner", "");
    bed.wait_for_ping("node01", "in1", &address(&bed, "node02", "in2", "inner", "IPAddress"));
    assert_unreachable(&bed, "node01", "in1", INTERNET);

    start(&bed, "node01", "six1", "six", "");
    start(&bed, "node02", "six2", "six", "");
    let six = address(&bed, "node02", "six2", "six", "GlobalIPv6Address");
    eventually("six1 pings six2", PROPAGATION_TIMEOUT, || {
        let ping = ["docker", "exec", "six1", "ping", "-6", "-c", "1", "-w", "1", &six];
        let pinged = bed.on("node01", &ping);
        ensure(pinged.code == Some(0), format!("{pinged:?}"))
    });
    // The IPv6 address comes from weft's pool, so no other container can get it.
    let held = bed.ok("node02", &["weft", "report"]);
    assert!(held.contains(&format!("{six}/64")), "{six} is not in {held}");
    let ip6 = format!("--ip6={six}");
    let run = ["docker", "run", "--rm", "--net=six", &ip6, BUSYBOX, "true"];
    let stderr = bed.on("node01", &run).any_failure();
    assert!(stderr.contains(&six), "{stderr}");
    let routes = bed.ok("node01", &["docker", "exec", "six1", "ip", "route"]);
    assert!(!routes.contains("224.0.0.0"), "{routes}");

    for (option, why) in [("com.docker.network.driver.mtu=9000", "--mtu 9000"), ("weft.colour=blue", "weft.colour")] {
        let create = ["docker", "network", "create", "-d", "weft", "--ipam-driver=weft"];
        let wrong = [&create[..], &["-o", option, "wrong"]].concat();
        let stderr = bed.on("node01", &wrong).any_failure();
        assert!(stderr.contains(why), "{stderr}");
    }
}
